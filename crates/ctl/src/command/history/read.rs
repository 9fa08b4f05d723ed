//! Reads the history of a key with requests that every etcd v3 server answers.
//!
//! A watch that starts in the past gets every event since the last compaction. What the key was at that
//! revision is read before.

use std::collections::VecDeque;

use api::etcdserverpb::ResponseHeader;
use api::mvccpb::{Event, KeyValue};
use client::Client;

use super::replay::{Replay, since_compaction};
use super::{Session, value};

/// The history of a key.
#[derive(Debug, Default)]
pub(in crate::command) struct History {
    /// From the read of the current value.
    pub(in crate::command) header: ResponseHeader,
    /// The latest changes, oldest first. The first one may be the state at the compacted revision.
    pub(in crate::command) events: VecDeque<Event>,
    /// The number of older changes that the limit has left out.
    pub(in crate::command) left_out: usize,
    /// The key-value pair before the first of `events`, if the limit has left it out.
    pub(in crate::command) before: Option<KeyValue>,
    /// The revision up to which the history was compacted; 0 if it never was.
    pub(in crate::command) compacted: i64,
}

impl History {
    /// The mod revision of the latest event.
    fn end(&self) -> i64 {
        self.events.back().and_then(|event| event.kv.as_ref()).map_or(0, |kv| kv.mod_revision)
    }

    fn extend(&mut self, events: impl Iterator<Item = Event>, limit: usize) {
        for event in events {
            self.events.push_back(event);
            if self.events.len() > limit {
                self.before = self.events.pop_front().as_ref().and_then(value);
                self.left_out += 1;
            }
        }
    }
}

/// Reads the history of a key up to now, and keeps the latest `limit` changes, which must be at least one.
pub(in crate::command) async fn read(
    session: &Session,
    client: &Client,
    key: &[u8],
    limit: usize,
) -> client::Result<History> {
    since_compaction(async |compacted| read_since(session, client, key, limit, compacted).await).await
}

async fn read_since(
    session: &Session,
    client: &Client,
    key: &[u8],
    limit: usize,
    compacted: i64,
) -> client::Result<History> {
    let key = key.to_vec();
    let mut replay = Replay::open(session, client.watch(key.clone()).start_revision(compacted + 1)).await?;
    let mut history = History { compacted, ..Default::default() };
    if compacted != 0 {
        let start = session.within(client.get(key.clone()).revision(compacted)).await?;
        history.extend(start.kvs.into_iter().map(|kv| Event { kv: Some(kv), ..Default::default() }), limit);
    }
    let now = session.within(client.get(key)).await?;
    history.header = now.header.unwrap_or_default();
    let until = history.header.revision;
    let last = now.kvs.first().map(|kv| kv.mod_revision);
    // The last change of a key that exists is known. Otherwise the server has to report its progress, which
    // it only does for a watch that has begun.
    while until > compacted && last.is_none_or(|last| history.end() < last) {
        let response = replay.next(last.is_none()).await?;
        let has_passed = replay.has_passed(&response, until);
        // Changes after the read of the current value are left out.
        let up_to_now = |event: &Event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision <= until);
        history.extend(response.events.into_iter().filter(up_to_now), limit);
        let ends_deleted = history.events.back().is_none_or(|event| value(event).is_none());
        if last.is_none() && has_passed && ends_deleted {
            break;
        }
    }
    Ok(history)
}
