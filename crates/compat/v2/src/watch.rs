//! Watches: translates the changed keys of a revision into events of v2 nodes, and selects those that a
//! client waits for.

use api::etcdserverpb::{RangeRequest, RangeResponse, WatchResponse};
use api::mvccpb::event::EventType;
use api::mvccpb::{Event as KeyEvent, KeyValue};
use api::status::COMPACTED;
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::ready;
use futures_util::stream::{BoxStream, iter};
use prost::Message as _;

use crate::error::{Error, Number};
use crate::member::Member;
use crate::node::{Action, Change, Event, Stored, now};
use crate::path::{NodePath, Place, place};
use crate::view::revision;
use crate::write::removed;

/// Starts to watch a node, and what is below it with `recursive`. Returns the revision of the current state
/// with the events as lines.
pub(crate) async fn watch<M: Member>(
    member: &M,
    path: &NodePath,
    recursive: bool,
    from: u64,
) -> Result<(i64, BoxStream<'static, Bytes>), Error> {
    let current = revision(member).await?;
    let from = if from == 0 { current + 1 } else { i64::try_from(from).unwrap_or(i64::MAX) };
    let (key, range_end) = if recursive { path.subtree() } else { (path.file(), Bytes::new()) };
    if (2..=current).contains(&from) {
        // Deletions at the revision of a compaction may be missing, so the one before must still be there.
        let (key, range_end) = (key.clone(), range_end.clone());
        let probe = RangeRequest {
            key: key.clone(),
            revision: from - 1,
            serializable: true,
            ..RangeRequest::default()
        };
        match member.call::<_, RangeResponse>("/etcdserverpb.KV/Range", probe).await {
            Err(refusal) if refusal.text == COMPACTED.text() => {
                let oldest = oldest(member.watch(key, range_end, from - 1).await?).await;
                let cause = format!("the requested history has been cleared [{oldest}/{from}]");
                return Err(Error::new(Number::HistoryCleared, cause, current));
            }
            probed => drop(probed?),
        }
    }
    let responses = member.watch(key, range_end, from).await?;
    let path = path.clone();
    let events = responses
        .take_while(|response| ready(!response.canceled))
        .flat_map(|response| iter(occurrences(&response.events, now())))
        .filter(move |occurrence| ready(occurrence.concerns(&path, recursive)))
        .map(|occurrence| occurrence.event.line());
    Ok((current, events.boxed()))
}

/// The first revision whose changes are complete, from a watch that is cancelled because it asked for older
/// ones.
async fn oldest(mut responses: BoxStream<'static, WatchResponse>) -> i64 {
    while let Some(response) = responses.next().await {
        if response.canceled {
            return response.compact_revision + 1;
        }
    }
    0
}

/// A change of a node.
#[derive(Debug)]
pub(crate) struct Occurrence {
    pub(crate) event: Event,
    path: NodePath,
    /// The nodes below it that were deleted with it.
    gone: Vec<NodePath>,
}

impl Occurrence {
    /// Whether a watcher of `path` is told.
    fn concerns(&self, path: &NodePath, recursive: bool) -> bool {
        if self.event.refresh {
            return false;
        }
        let is_visible_below = || path.relative(&self.path).is_some_and(|below| !below.contains("/_"));
        self.path == *path || (recursive && is_visible_below()) || self.gone.contains(path)
    }
}

/// Returns what happened in these revisions.
pub(crate) fn occurrences(events: &[KeyEvent], now: i64) -> Vec<Occurrence> {
    let revision = |event: &KeyEvent| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
    let revisions = events.chunk_by(|one, next| revision(one) == revision(next));
    revisions.flat_map(|events| in_revision(events, revision(&events[0]), now)).collect()
}

/// A key of a node before and after a change.
struct Changed<'a> {
    path: NodePath,
    dir: bool,
    /// `None` if the key was deleted.
    after: Option<&'a KeyValue>,
    before: Option<&'a KeyValue>,
}

fn in_revision(events: &[KeyEvent], revision: i64, now: i64) -> Vec<Occurrence> {
    let (mut change, mut nodes) = (None, Vec::new());
    for event in events {
        let Some(kv) = &event.kv else { continue };
        let after = (event.r#type() == EventType::Put).then_some(kv);
        let before = event.prev_kv.as_ref();
        match place(&kv.key) {
            Some(Place::File(path)) => nodes.push(Changed { path, dir: false, after, before }),
            Some(Place::Directory(path)) => nodes.push(Changed { path, dir: true, after, before }),
            Some(Place::Event(directory)) => {
                let decoded = after.and_then(|kv| Change::decode(kv.value.clone()).ok());
                change = decoded.map(|decoded| (directory, decoded)).or(change);
            }
            Some(Place::Lease(_)) | None => {}
        }
    }
    let Some((directory, change)) = change else {
        // A lease has ended, or a client of the v3 API has changed the keys.
        return nodes.into_iter().map(|node| by_others(node, revision, now)).collect();
    };
    let path = directory.child(&change.name);
    let (own, below): (Vec<_>, Vec<_>) = nodes.into_iter().partition(|node| node.path == path);
    let event = Event { refresh: change.refresh, ..event(change.action(), &path, &own, revision, now) };
    let gone = below.into_iter().filter(|node| node.after.is_none()).map(|node| node.path).collect();
    vec![Occurrence { event, path, gone }]
}

fn by_others(node: Changed<'_>, revision: i64, now: i64) -> Occurrence {
    let had_lease = node.before.is_some_and(|before| before.lease != 0);
    let action = match node.after {
        Some(_) => Action::Set,
        None if had_lease => Action::Expire,
        None => Action::Delete,
    };
    let event = event(action, &node.path, std::slice::from_ref(&node), revision, now);
    Occurrence { event, path: node.path, gone: Vec::new() }
}

/// The event for a change of the keys of one node: its file, its directory, or both if one replaces the
/// other.
fn event(action: Action, path: &NodePath, keys: &[Changed<'_>], revision: i64, now: i64) -> Event {
    let stored = |kv: &KeyValue, dir| Stored::new(path.clone(), dir, kv);
    let before = keys.iter().find_map(|key| Some(stored(key.before?, key.dir)));
    let after = keys.iter().find_map(|key| Some(stored(key.after?, key.dir)));
    let node = after.map_or_else(
        || {
            let (dir, created) = before.as_ref().map_or((false, 0), |node| (node.dir, node.created));
            removed(path, action, dir, revision, created)
        },
        |node| Stored { modified: revision, ..node }.view(now),
    );
    let prev_node = before.map(|node| node.view(now));
    Event { action, node: Some(node), prev_node, refresh: false }
}
