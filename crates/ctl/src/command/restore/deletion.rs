//! Finds the deletion that `undelete --prefix` undoes, in the past events of a watch.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Instant;

use client::{Client, Error, FilterType, Pages};

use crate::command::Session;
use crate::command::history::{Replay, since_compaction};
use crate::command::key_range::KeyRange;
use crate::failure::{Failure, Result};
use crate::go::quote;
use crate::output::err_line;

/// The number of keys in the first page of a listing.
const PAGE_KEYS: u32 = 10_000;

/// The deletions that are undone.
#[derive(Clone, Copy, Debug)]
pub(super) enum Scope {
    Latest,
    At(i64),
    /// This revision and all later ones.
    Since(i64),
}

/// The keys with the prefix that the revisions of a [`Scope`] have deleted.
#[derive(Debug, Default)]
pub(super) struct Deletion {
    /// The first revision of the scope.
    pub(super) revision: i64,
    /// Each key with the last revision in the scope that has deleted it.
    pub(super) keys: BTreeMap<Vec<u8>, i64>,
    /// The deleted keys that a later revision has deleted again.
    pub(super) deleted_again: BTreeSet<Vec<u8>>,
    /// The keys that other revisions have deleted, each with the last such revision.
    pub(super) others: BTreeMap<Vec<u8>, i64>,
}

impl Deletion {
    /// Keeps only the other keys that will still be missing when this deletion is undone.
    pub(super) async fn narrow_others(
        &mut self,
        session: &Session,
        client: &Client,
        prefix: &[u8],
    ) -> Result {
        self.others.retain(|key, _| !self.keys.contains_key(key));
        if !self.others.is_empty() {
            each_key(session, client, &KeyRange::prefix(prefix), 0, |key| _ = self.others.remove(key))
                .await?;
        }
        Ok(())
    }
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
        let latest = self.latest.get_or_insert_default();
        if latest.revision != revision {
            let ended = std::mem::replace(&mut latest.revision, revision);
            if latest.keys.len() > 1 {
                self.earlier = Some((ended, latest.keys.len()));
            }
            latest.others.extend(std::mem::take(&mut latest.keys));
        }
        latest.keys.insert(key, revision);
    }
}

pub(super) async fn find(
    session: &Session,
    client: &Client,
    prefix: &[u8],
    scope: Scope,
) -> Result<Deletion> {
    match scope {
        Scope::Latest => latest(session, client, prefix).await,
        Scope::At(revision) => within(session, client, prefix, revision..=revision).await,
        Scope::Since(revision) => within(session, client, prefix, revision..=i64::MAX).await,
    }
}

/// The latest deletion. If that deleted a single key, the user may mean an earlier deletion of several keys. A
/// wrong guess would bring back keys that were deleted on purpose, so the user has to choose.
async fn latest(session: &Session, client: &Client, prefix: &[u8]) -> Result<Deletion> {
    let range = &KeyRange::prefix(prefix);
    let until = current_revision(session, client, range, 0).await?;
    let read = async |compacted| {
        let mut candidates = Candidates::default();
        scan(session, client, range, compacted + 1, until, |at, key| candidates.add(at, key)).await?;
        Ok((compacted, candidates))
    };
    let (compacted, Candidates { latest, earlier }) = since_compaction(read).await?;
    let prefix = quote(prefix);
    match (latest, earlier) {
        (Some(Deletion { revision, keys, .. }), Some((earlier, count))) if keys.len() == 1 => {
            Err(Failure::error(format!(
                "choose a deletion: --rev={earlier} deleted {count} keys; --rev={revision} is the latest and \
                 deleted only {}; --since={earlier} undoes both and all between",
                keys.keys().next().map(|key| quote(key)).unwrap_or_default()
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

/// The deletions of some revisions.
async fn within(
    session: &Session,
    client: &Client,
    prefix: &[u8],
    revisions: RangeInclusive<i64>,
) -> Result<Deletion> {
    let revision = *revisions.start();
    let explained = |error| failure(error, revision);
    let range = &KeyRange::prefix(prefix);
    let until = current_revision(session, client, range, revision - 1).await.map_err(explained)?;
    let read = async |compacted| {
        let mut deletion = Deletion { revision, ..Default::default() };
        let add = |at, key| {
            if revisions.contains(&at) {
                deletion.keys.insert(key, at);
            } else if deletion.keys.contains_key(&key) {
                deletion.deleted_again.insert(key);
            } else {
                deletion.others.insert(key, at);
            }
        };
        scan(session, client, range, compacted + 1, until, add).await?;
        Ok((compacted < revision).then_some(deletion))
    };
    let deletion = since_compaction(read).await?.ok_or_else(|| compacted(revision))?;
    if deletion.keys.is_empty() {
        let later = if *revisions.end() > revision { " and later ones" } else { "" };
        return Err(Failure::error(format!(
            "revision {revision}{later} deleted no key with prefix {}",
            quote(prefix)
        )));
    }
    Ok(deletion)
}

/// Explains the error of a request for the values that `revision` has deleted.
pub(super) fn failure(error: Error, revision: i64) -> Failure {
    if error.is(api::status::COMPACTED) || error.compact_revision().is_some() {
        return compacted(revision);
    }
    error.into()
}

fn compacted(revision: i64) -> Failure {
    Failure::error(format!("the values before revision {revision} are compacted"))
}

/// Calls `each` with the keys of a range at a revision; 0 stands for the current one.
pub(in crate::command) async fn each_key(
    session: &Session,
    client: &Client,
    range: &KeyRange,
    revision: i64,
    mut each: impl FnMut(&[u8]),
) -> client::Result<()> {
    let keys = client.get(range.start.clone()).range_end(range.end.clone()).keys_only().revision(revision);
    let mut pages = keys.pages(PAGE_KEYS).byte_budget(Pages::BYTE_BUDGET);
    let mut started = Instant::now();
    while let Some(page) = session.next_page(&mut pages).await? {
        page.kvs.iter().for_each(|kv| each(&kv.key));
        // etcd counts the rest of the range under a lock, so its writes get as much time as the pages.
        tokio::time::sleep(started.elapsed()).await;
        started = Instant::now();
    }
    Ok(())
}

/// The current revision of the store. The request fails if the user cannot read the range at `revision`.
pub(in crate::command) async fn current_revision(
    session: &Session,
    client: &Client,
    range: &KeyRange,
    revision: i64,
) -> client::Result<i64> {
    let count = client.get(range.start.clone()).range_end(range.end.clone()).count_only().revision(revision);
    Ok(session.within(count).await?.header.unwrap_or_default().revision)
}

/// Calls `each` with the revision and the key of each delete from the revision `from` up to and including `until`.
pub(in crate::command) async fn scan(
    session: &Session,
    client: &Client,
    range: &KeyRange,
    from: i64,
    until: i64,
    mut each: impl FnMut(i64, Vec<u8>),
) -> client::Result<()> {
    if from > until {
        return Ok(());
    }
    let watch = client
        .watch(range.start.clone())
        .range_end(range.end.clone())
        .start_revision(from)
        .filter(FilterType::Noput);
    let mut replay = Replay::open(session, watch.fragment()).await?;
    loop {
        let response = match replay.next(true).await {
            // A server is silent while it passes over a long history of puts. That is no error while it responds.
            Err(Error::DeadlineExceeded) => {
                current_revision(session, client, range, 0).await?;
                err_line("The server is still reading the history.");
                continue;
            }
            response => response?,
        };
        let deleted = response.events.iter().filter_map(|event| event.kv.as_ref());
        deleted.filter(|kv| kv.mod_revision <= until).for_each(|kv| each(kv.mod_revision, kv.key.to_vec()));
        if replay.has_passed(&response, until) {
            return Ok(());
        }
    }
}
