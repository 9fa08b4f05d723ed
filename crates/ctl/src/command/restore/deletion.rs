//! Finds the deletion that `undelete --prefix` undoes, in the past events of a watch.

use client::{Client, FilterType};

use crate::command::Session;
use crate::command::history::{Replay, since_compaction};
use crate::failure::{Failure, Outcome};
use crate::go::quote;

/// The keys with the prefix that one revision has deleted.
#[derive(Debug)]
pub(super) struct Deletion {
    pub(super) revision: i64,
    pub(super) keys: Vec<Vec<u8>>,
}

/// The deletions that may be meant.
#[derive(Debug, Default)]
struct Candidates {
    latest: Option<Deletion>,
    /// The revision and the number of keys of the latest earlier deletion of several keys.
    earlier: Option<(i64, usize)>,
}

impl Candidates {
    fn add(&mut self, revision: i64, key: Vec<u8>) {
        if let Some(ended) = self.latest.take_if(|latest| latest.revision != revision)
            && ended.keys.len() > 1
        {
            self.earlier = Some((ended.revision, ended.keys.len()));
        }
        self.latest.get_or_insert(Deletion { revision, keys: Vec::new() }).keys.push(key);
    }
}

/// The latest deletion. If that deleted a single key, the user may mean an earlier deletion of several keys. A
/// wrong guess would bring back keys that were deleted on purpose, so the user has to choose.
pub(super) async fn latest(session: &Session, client: &Client, prefix: &[u8]) -> Outcome<Deletion> {
    let until = current_revision(session, client, prefix, 0).await?;
    let read = async |compacted| Ok((compacted, scan(session, client, prefix, compacted + 1, until).await?));
    let (compacted, Candidates { latest, earlier }) = since_compaction(read).await?;
    let prefix = quote(prefix);
    match (latest, earlier) {
        (Some(Deletion { revision, keys }), Some((earlier, count))) if keys.len() == 1 => {
            Err(Failure::error(format!(
                "choose a deletion: --rev={earlier} deleted {count} keys; --rev={revision} is the latest and \
                 deleted only {}",
                quote(&keys[0])
            )))
        }
        (Some(latest), _) => Ok(latest),
        (None, _) if compacted == 0 => {
            Err(Failure::error(format!("no key with prefix {prefix} was ever deleted")))
        }
        (None, _) => Err(Failure::error(format!(
            "no key with prefix {prefix} was deleted after revision {compacted}, and older revisions are compacted"
        ))),
    }
}

/// The deletion at a revision.
pub(super) async fn at(
    session: &Session,
    client: &Client,
    prefix: &[u8],
    revision: i64,
) -> Outcome<Deletion> {
    let read = async {
        if current_revision(session, client, prefix, revision - 1).await? < revision {
            return Ok(None);
        }
        Ok(scan(session, client, prefix, revision, revision).await?.latest)
    };
    read.await.map_err(|error| failure(error, revision))?.ok_or_else(|| {
        Failure::error(format!("revision {revision} deleted no key with prefix {}", quote(prefix)))
    })
}

/// Explains the error of a request for the values that `revision` has deleted.
pub(super) fn failure(error: client::Error, revision: i64) -> Failure {
    if error.is(api::status::COMPACTED) || error.compact_revision().is_some() {
        return Failure::error(format!("the values before revision {revision} are compacted"));
    }
    error.into()
}

/// The current revision of the store. The request fails if the user cannot read the prefix at `revision`.
async fn current_revision(
    session: &Session,
    client: &Client,
    prefix: &[u8],
    revision: i64,
) -> client::Result<i64> {
    let count = client.get(prefix.to_vec()).prefix().count_only().revision(revision);
    Ok(session.within(count).await?.header.unwrap_or_default().revision)
}

/// Reads the deletions from the revision `from` up to and including `until`.
async fn scan(
    session: &Session,
    client: &Client,
    prefix: &[u8],
    from: i64,
    until: i64,
) -> client::Result<Candidates> {
    let mut candidates = Candidates::default();
    if from > until {
        return Ok(candidates);
    }
    let watch = client.watch(prefix.to_vec()).prefix().start_revision(from).filter(FilterType::Noput);
    let mut replay = Replay::open(session, watch.fragment()).await?;
    loop {
        let response = replay.next(true).await?;
        let deleted = response.events.iter().filter_map(|event| event.kv.as_ref());
        for kv in deleted.filter(|kv| kv.mod_revision <= until) {
            candidates.add(kv.mod_revision, kv.key.to_vec());
        }
        if replay.has_passed(&response, until) {
            return Ok(candidates);
        }
    }
}
