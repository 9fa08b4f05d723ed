//! How the keys of a workload are spread over prefixes, watchers and connections.

use std::fmt;

use anyhow::{Context, Result};
use api::etcdserverpb as pb;
use bytes::Bytes;
use futures_util::future::try_join_all;

use super::Change;
use crate::load::faults::members::client_address;
use crate::messages::{self, WATCH, framed, skim_watch_response};
use crate::streams::Streams;

/// The number of keys. Each count divides it.
pub(super) const KEYS: u64 = 6000;
/// The prefix of all keys.
pub(super) const ROOT: &str = "/r/";
const COUNTS: [u64; 2] = [30, 1000];
/// The number of watchers of each prefix in [`Spread::Overlaps`].
const OVERLAPPING: u64 = 10;

/// What a shape has many of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Spread {
    /// All watchers watch the first prefix, on one stream.
    Watchers,
    /// Each prefix has a stream or a request of its own, on one connection.
    Prefixes,
    /// Each prefix has a connection of its own.
    Connections,
    /// Each prefix has several streams, on one connection. Each omits one more of the first keys.
    Overlaps,
}

/// The keys are divided evenly into `count` prefixes.
#[derive(Debug, Clone, Copy)]
pub(super) struct CostShape {
    pub(super) spread: Spread,
    pub(super) count: u64,
}

/// Where a watcher begins, and how many events it must get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WatchStart {
    revision: i64,
    events: u64,
}

impl CostShape {
    /// With so few prefixes, each watcher matches a large part of the history. They must resume before all changes.
    pub(super) const OVERLAPS: Self = Self { spread: Spread::Overlaps, count: 12 };

    pub(super) fn all() -> impl Iterator<Item = Self> {
        let spreads = [Spread::Watchers, Spread::Prefixes, Spread::Connections];
        let many = spreads.into_iter().flat_map(|spread| COUNTS.map(|count| Self { spread, count }));
        [Self { spread: Spread::Prefixes, count: 1 }].into_iter().chain(many)
    }

    pub(super) fn connections(self) -> u64 {
        if self.spread == Spread::Connections { self.count } else { 1 }
    }

    pub(super) fn key(self, number: u64) -> Bytes {
        format!("{}{number:06}", prefix_text(number % self.count)).into()
    }

    /// The prefix that a watcher watches.
    fn watched(self, watcher: u64) -> u64 {
        if self.spread == Spread::Watchers { 0 } else { watcher % self.count }
    }

    /// The number of keys that a watcher omits at the start of its prefix.
    const fn omitted(self, watcher: u64) -> u64 {
        watcher / self.count
    }

    /// The start of each watcher. Each begins `gap` revisions after the one before it.
    pub(super) fn resumptions(self, first: i64, gap: u64, changes: &[Change]) -> Result<Vec<WatchStart>> {
        let mut revisions = vec![Vec::new(); self.count.try_into()?];
        for change in changes {
            revisions[usize::try_from(change.prefix)?].push(change.revision);
        }
        let start = |watcher| {
            let revision = first + i64::try_from(watcher * gap)?;
            let changed = &revisions[usize::try_from(self.watched(watcher))?];
            let events = u64::try_from(changed.iter().filter(|changed| **changed >= revision).count())?;
            Ok(WatchStart { revision, events: events - self.omitted(watcher) })
        };
        let watchers = if self.spread == Spread::Overlaps { OVERLAPPING * self.count } else { self.count };
        (0..watchers).map(start).collect()
    }
}

impl fmt::Display for CostShape {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.spread, self.count) {
            (_, 1) => write!(formatter, "single"),
            (Spread::Watchers, count) => write!(formatter, "watchers-{count}"),
            (Spread::Prefixes, count) => write!(formatter, "prefixes-{count}"),
            (Spread::Connections, count) => write!(formatter, "connections-{count}"),
            (Spread::Overlaps, _) => write!(formatter, "overlapping"),
        }
    }
}

pub(super) fn prefix_text(prefix: u64) -> String {
    format!("{ROOT}{prefix:04}/")
}

/// The number of a key's prefix.
pub(super) fn prefix_of(key: &[u8]) -> Option<u64> {
    str::from_utf8(key).ok()?.strip_prefix(ROOT)?.split('/').next()?.parse().ok()
}

/// The watchers of a shape.
pub(super) struct Watchers(Vec<WatchConnection>);

struct WatchConnection {
    streams: Streams,
    /// The number of watchers that the member has not confirmed yet.
    unconfirmed: u64,
    /// The number of events that each call of [`Watchers::receive`] awaits.
    events: u64,
}

impl Watchers {
    /// Creates watchers that get one event for each change of a key from now on.
    pub(super) async fn live(shape: CostShape, prev_kv: bool) -> Result<Self> {
        let starts = vec![WatchStart { revision: 0, events: KEYS / shape.count }; shape.count.try_into()?];
        let mut watchers = Self::open(shape, prev_kv, &starts).await?;
        try_join_all(watchers.0.iter_mut().map(|connection| connection.receive(0))).await?;
        Ok(watchers)
    }

    /// Connects. The requests are sent by [`receive`](Self::receive).
    pub(super) async fn open(shape: CostShape, prev_kv: bool, starts: &[WatchStart]) -> Result<Self> {
        let mut connections = Vec::new();
        let mut watcher = 0;
        for starts in starts.chunks(starts.len() / usize::try_from(shape.connections())?) {
            let mut streams = Streams::connect(client_address(0)).await?;
            let mut shared = None;
            for start in starts {
                let create = messages::watch_with_previous(&prefix_text(shape.watched(watcher)));
                let key = if shape.omitted(watcher) > 0 { shape.key(watcher) } else { create.key.clone() };
                let create =
                    pb::WatchCreateRequest { key, start_revision: start.revision, prev_kv, ..create };
                let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
                let stream =
                    streams.open_or_send(shared, WATCH, &framed(&pb::WatchRequest { request_union }))?;
                shared = (shape.spread == Spread::Watchers).then_some(stream);
                watcher += 1;
            }
            let events = starts.iter().map(|start| start.events).sum();
            connections.push(WatchConnection { streams, unconfirmed: starts.len().try_into()?, events });
        }
        Ok(Self(connections))
    }

    /// Waits until each watcher exists and has got its events.
    pub(super) async fn receive(&mut self) -> Result<()> {
        try_join_all(self.0.iter_mut().map(|connection| connection.receive(connection.events)))
            .await
            .map(drop)
    }

    /// Adds a watcher with previous values to the first connection, so that all requests arrive together. Waits until that
    /// watcher has an event, and discards those of the others.
    pub(super) async fn first_event_beside(&mut self, prefix: &str, start_revision: i64) -> Result<()> {
        let create = pb::WatchCreateRequest { start_revision, ..messages::watch_with_previous(prefix) };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        let streams = &mut self.0[0].streams;
        let mut has_event = false;
        let own = streams.open(WATCH, &framed(&pb::WatchRequest { request_union }))?;
        while !has_event {
            let take = |stream, response: &[u8]| {
                let (events, _) =
                    skim_watch_response(response, |_| Some(())).context("a damaged response")?;
                has_event |= stream == own && events > 0;
                Ok(())
            };
            streams.turn(take).await?;
        }
        Ok(())
    }
}

impl WatchConnection {
    async fn receive(&mut self, mut missing: u64) -> Result<()> {
        while self.unconfirmed > 0 || missing > 0 {
            let take = |_, response: &[u8]| {
                let (events, is_created) =
                    skim_watch_response(response, |_| Some(())).context("a damaged response")?;
                self.unconfirmed = self.unconfirmed.saturating_sub(is_created.into());
                missing = missing.checked_sub(events).context("a watcher got too many events")?;
                Ok(())
            };
            self.streams.turn(take).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_shape_delivers_one_event_for_each_key() {
        for shape in CostShape::all() {
            let change = |number: u64| Change {
                prefix: prefix_of(&shape.key(number)).unwrap(),
                revision: 10 + number.cast_signed(),
            };
            let changes: Vec<_> = (0..KEYS).map(change).collect();
            let events = |gap| {
                shape.resumptions(10, gap, &changes).unwrap().iter().map(|start| start.events).sum::<u64>()
            };
            assert_eq!(events(0), KEYS, "{shape}");
            assert_eq!(events(3) < KEYS, shape.count > 1, "{shape}");
        }
    }
}
