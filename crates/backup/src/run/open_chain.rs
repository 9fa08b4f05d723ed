//! The chain that is being written: its open segment, and when it needs a snapshot.

use std::time::Duration;

use changes::{Position, Record, UsersVersion};

use super::Monitor;
use crate::name::{ChainId, Kind, Name, Object};
use crate::seal::Sealer;
use crate::segment::SegmentHeader;
use crate::{Backup, Error, Result, blocking, times};

/// A segment is sealed when its records have this size. A restore has several segments in memory.
const SEGMENT_BYTES: usize = 4 << 20;
/// An idle source gets a segment after this many milliseconds, which shows that the backup was running.
const IDLE_MILLIS: i64 = 600_000;
/// Segments of less than this size are replayed in seconds, and do not call for a snapshot.
const REPLAY_BYTES_MIN: u64 = 64 << 20;

#[derive(Debug)]
pub(super) struct OpenChain {
    pub(super) id: ChainId,
    /// The position behind the last record.
    pub(super) position: Position,
    /// The position before the open segment.
    start: Position,
    /// The encoded records of the open segment.
    records: Vec<u8>,
    /// Whether the open segment has more than idle observations.
    is_changed: bool,
    /// Whether the next observation is saved even if it is idle.
    wants_observation: bool,
    /// The last snapshot in the store, and the users in it if they are known.
    snapshot: Option<(Object, Option<UsersVersion>)>,
    /// The size of the segments since the last snapshot.
    replay_bytes: u64,
    observed_users: Option<UsersVersion>,
    is_broken: bool,
}

impl OpenChain {
    /// A new chain.
    pub(super) fn new(position: Position) -> Self {
        Self {
            id: ChainId::random(position.cluster),
            start: position.clone(),
            position,
            records: Vec::new(),
            is_changed: false,
            wants_observation: true,
            snapshot: None,
            replay_bytes: 0,
            observed_users: None,
            is_broken: false,
        }
    }

    /// The newest chain in the store, if it can be continued.
    pub(super) async fn newest(backup: &Backup, monitor: &Monitor) -> Result<Option<Self>> {
        let catalog = backup.store.catalog().await?;
        let Some(chain) = catalog.chains.iter().rfind(|chain| !times::is_future(chain.last_time())) else {
            return Ok(None);
        };
        let Some(route) = chain.snapshots.last().map(|snapshot| chain.route(snapshot)) else {
            return Ok(None);
        };
        monitor.saved(route.end.revision, route.end.time);
        monitor.update(|status| status.snapshot_time = route.snapshot.name.until);
        let last = route.segments.iter().max_by_key(|segment| (segment.name.last, segment.name.until));
        let Some(last) = last.filter(|last| last.name.last == route.end.revision) else { return Ok(None) };
        let read = async {
            route.gap().map_or(Ok(()), Err)?;
            let segment = backup.segment(last).await?;
            Ok((segment.header.users, segment.end()?))
        };
        match read.await {
            Ok((users, position)) => Ok(Some(Self {
                id: chain.id,
                snapshot: Some((route.snapshot, users)),
                replay_bytes: route.segments.iter().map(|segment| segment.bytes).sum(),
                ..Self::new(position)
            })),
            Err(Error::Broken { problem, .. }) => {
                monitor.warn(&format!("a new chain begins, because {problem}"));
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    pub(super) fn add(&mut self, record: &Record) {
        assert!(self.position.advance(record), "a follower yields its records in order");
        record.write(&mut self.records);
        if let Record::Observation(observation) = record {
            self.is_changed |= std::mem::take(&mut self.wants_observation) || !observation.is_idle();
            self.observed_users = observation.users.or(self.observed_users);
        } else {
            // A restore to a time finds a revision only by the observation behind it.
            (self.is_changed, self.wants_observation) = (true, true);
        }
    }

    pub(super) const fn is_changed(&self) -> bool {
        self.is_changed
    }

    pub(super) const fn has_records(&self) -> bool {
        !self.records.is_empty()
    }

    pub(super) const fn is_full(&self) -> bool {
        self.records.len() >= SEGMENT_BYTES
    }

    /// Whether the open segment is worth saving at the end of an interval.
    pub(super) const fn is_due(&self) -> bool {
        self.is_changed || self.position.time - self.start.time >= IDLE_MILLIS
    }

    /// Turns the open segment into an object, and opens the next.
    pub(super) async fn seal(&mut self, backup: &Backup) -> (Name, Vec<u8>) {
        self.position.forget_old();
        let start = std::mem::replace(&mut self.start, self.position.clone());
        let (last, until) = (self.position.revision, self.position.time);
        let name = Name {
            chain: self.id,
            start: start.revision,
            since: start.time,
            last,
            until,
            kind: Kind::Segment,
        };
        let header = SegmentHeader { start, users: self.snapshot.and_then(|(_, users)| users) };
        let (records, mut sealer) =
            (std::mem::take(&mut self.records), Sealer::new(&backup.keys, &name.to_string()));
        let object = blocking(move || sealer.push(&header.with(&records), true)).await;
        self.is_changed = false;
        self.replay_bytes += object.len() as u64;
        (name, object)
    }

    pub(super) const fn has_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Whether users or roles have changed since the last snapshot.
    pub(super) fn lacks_users(&self) -> bool {
        self.observed_users.is_some() && self.observed_users != self.snapshot.and_then(|(_, users)| users)
    }

    /// Why the chain needs a snapshot, if it does.
    pub(super) fn needs_snapshot(&self, interval: Duration) -> Option<&'static str> {
        let Some((snapshot, _)) = self.snapshot else { return Some("the chain is new") };
        [
            (self.is_broken, "objects of the chain are missing"),
            (self.lacks_users(), "users or roles have changed"),
            (self.position.time - snapshot.name.until >= times::millis(interval), "the last one is old"),
            (
                self.replay_bytes > snapshot.bytes.max(REPLAY_BYTES_MIN),
                "the changes have outgrown the last one",
            ),
        ]
        .into_iter()
        .find_map(|(holds, reason)| holds.then_some(reason))
    }

    pub(super) const fn snapshot_received(&mut self) {
        (self.replay_bytes, self.is_broken) = (0, false);
    }

    pub(super) const fn snapshot_saved(&mut self, snapshot: Object, users: UsersVersion) {
        // The next segment tells a later `run` which users are saved.
        (self.snapshot, self.wants_observation) = (Some((snapshot, Some(users))), true);
    }

    pub(super) const fn mark_broken(&mut self) {
        self.is_broken = true;
    }
}
