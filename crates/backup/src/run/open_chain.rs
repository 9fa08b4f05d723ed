//! The chain that is being written: its open segment, and when it needs a snapshot.

use std::time::Duration;

use changes::{Position, Record, UsersVersion};
use tokio::time::Instant;

use super::Monitor;
use super::audit::{Audit, Tail};
use crate::catalog::{Chain, Route};
use crate::name::{ChainId, Kind, Name, Object};
use crate::retention::Retention;
use crate::seal::Sealer;
use crate::segment::SegmentHeader;
use crate::{Backup, Error, Result, blocking, times};

/// A segment is sealed when its records have this size. A restore has several segments in memory.
const SEGMENT_BYTES: usize = 4 << 20;
/// An idle source gets a segment after this many milliseconds, which shows that the backup was running.
const IDLE_MILLIS: i64 = 600_000;
/// Segments of less than this size are replayed in seconds, and do not call for a snapshot.
const REPLAY_BYTES_MIN: u64 = 64 << 20;
/// The age rises if no audit has succeeded for this long, or if a change of users has waited this long for a snapshot.
const TRUST: Duration = Duration::from_secs(60);

/// Waits for an observation that has all changes from before its own start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Countdown {
    since: i64,
    left: u8,
}

impl Countdown {
    /// The polls of the next two observations may have begun already.
    pub(super) fn start() -> Self {
        Self { since: times::now(), left: 3 }
    }

    pub(super) fn observe(&mut self, time: i64) {
        self.left = self.left.saturating_sub((time > self.since).into());
    }

    pub(super) const fn is_over(self) -> bool {
        self.left == 0
    }
}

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
    /// Whether the last sealed segment says that the writer has stopped.
    has_hold: bool,
    /// Whether the next observation is saved even if it is idle.
    wants_observation: bool,
    /// What the store has taken; `None` before the first snapshot.
    pub(super) tail: Option<Tail>,
    /// The users in the last snapshot, if they are known.
    saved_users: Option<UsersVersion>,
    /// The size of the segments since the last snapshot.
    replay_bytes: u64,
    pub(super) observed_users: Option<UsersVersion>,
    /// When the users were last known to be saved.
    users_saved_at: Instant,
    /// When the store was last known to have the tail; `None` if that is in doubt.
    pub(super) audited: Option<Instant>,
    /// Whether the source has had the history of this chain.
    pub(super) is_confirmed: bool,
    /// A position that another process has saved, and the observations within which the source must reach it.
    foreign: Option<(Position, Countdown)>,
}

impl OpenChain {
    /// A new chain.
    pub(super) fn new(id: ChainId, position: Position) -> Self {
        Self {
            id,
            start: position.clone(),
            position,
            records: Vec::new(),
            is_changed: false,
            has_hold: false,
            wants_observation: true,
            tail: None,
            saved_users: None,
            replay_bytes: 0,
            observed_users: None,
            users_saved_at: Instant::now(),
            audited: None,
            is_confirmed: false,
            foreign: None,
        }
    }

    /// Continues a chain of an outline, if its end can be read. The first audit reads the rest.
    pub(super) async fn resume(backup: &Backup, chain: &Chain, monitor: &Monitor) -> Result<Option<Self>> {
        let Some((&snapshot, earlier)) = chain.snapshots.split_last() else { return Ok(None) };
        // A process that fails at each start must not look fresh.
        monitor.reset(0, chain.last_time());
        monitor.update(|status| status.snapshot_time = snapshot.name.until);
        let tail =
            Tail { snapshot, floor: earlier.last().map_or(0, |object| object.name.start), end: chain.end() };
        match last_position(backup, tail).await {
            Ok(found) => Ok(found.map(|(position, saved_users, route)| Self {
                tail: Some(tail),
                saved_users,
                replay_bytes: route.segments.iter().map(|segment| segment.bytes).sum(),
                ..Self::new(chain.id, position)
            })),
            Err(Error::Broken { problem, .. }) => {
                monitor.warn(&format!("a new chain begins, because {problem}"));
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Goes on at the start of a new link, which is ahead if another process has saved more.
    pub(super) fn skip_to(&mut self, start: &Position) {
        if start.revision > self.position.revision {
            self.start = start.clone();
            self.position = start.clone();
            self.wants_observation = true;
            self.records.clear();
        }
    }

    pub(super) fn add(&mut self, record: &Record) {
        assert!(self.position.advance(record), "a follower yields its records in order");
        record.write(&mut self.records);
        if let Record::Observation(observation) = record {
            self.is_changed |= std::mem::take(&mut self.wants_observation) || !observation.is_idle();
            self.observed_users = observation.users.or(self.observed_users);
            self.is_confirmed = true;
            if !self.lacks_users() {
                self.users_saved_at = Instant::now();
            }
            if let Some((_, countdown)) = &mut self.foreign {
                countdown.observe(observation.time);
            }
        } else {
            // A restore to a time finds a revision only by the observation behind it.
            self.is_changed = true;
            self.wants_observation = true;
        }
    }

    pub(super) const fn is_changed(&self) -> bool {
        self.is_changed
    }

    pub(super) const fn has_records(&self) -> bool {
        !self.records.is_empty()
    }

    /// Whether a stop must seal another segment. That may be empty, if the source was lost before the stop.
    pub(super) const fn lacks_last_segment(&self) -> bool {
        self.has_records() || (self.is_confirmed && self.has_snapshot() && !self.has_hold)
    }

    pub(super) const fn is_full(&self) -> bool {
        self.records.len() >= SEGMENT_BYTES
    }

    /// Whether the open segment is worth saving at the end of an interval.
    pub(super) const fn is_due(&self) -> bool {
        self.is_changed || self.position.time - self.start.time >= IDLE_MILLIS
    }

    /// Turns the open segment into an object, and opens the next.
    pub(super) async fn seal(
        &mut self,
        backup: &Backup,
        retention: Option<Retention>,
        hold_millis: Option<i64>,
    ) -> (Name, Vec<u8>) {
        self.position.forget_old();
        let start = std::mem::replace(&mut self.start, self.position.clone());
        let last = self.position.revision;
        let until = self.position.time;
        let name = Name {
            chain: self.id,
            start: start.revision,
            since: start.time,
            last,
            until,
            kind: Kind::Segment,
        };
        let header = SegmentHeader { start, users: self.saved_users, retention, hold_millis };
        let records = std::mem::take(&mut self.records);
        let mut sealer = Sealer::new(&backup.keys, &name.to_string());
        let object = blocking(move || sealer.push(&header.with(&records), true)).await;
        self.is_changed = false;
        self.has_hold = hold_millis.is_some();
        self.replay_bytes += object.len() as u64;
        (name, object)
    }

    pub(super) const fn has_snapshot(&self) -> bool {
        self.tail.is_some()
    }

    /// Whether users or roles have changed since the last snapshot.
    pub(super) fn lacks_users(&self) -> bool {
        self.observed_users.is_some() && self.observed_users != self.saved_users
    }

    /// Why the chain needs a snapshot, if it does.
    pub(super) fn needs_snapshot(&self, interval: Duration) -> Option<&'static str> {
        let Some(Tail { snapshot, .. }) = self.tail else { return Some("the chain is new") };
        [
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
        self.replay_bytes = 0;
    }

    pub(super) fn snapshot_saved(&mut self, snapshot: Object, users: UsersVersion) {
        if self.tail.is_none() {
            self.audited = Some(Instant::now());
        }
        self.tail.get_or_insert(Tail { snapshot, floor: 0, end: snapshot.name.end() }).snapshot = snapshot;
        // The next segment tells a later `run` which users are saved.
        self.saved_users = Some(users);
        self.users_saved_at = Instant::now();
        self.wants_observation = true;
    }

    pub(super) fn take_audit(&mut self, audit: Audit) {
        self.audited = Some(Instant::now());
        // The next segment of this process closes the gap.
        self.wants_observation |= audit.has_gap;
        self.tail = self.tail.map(|tail| Tail { floor: audit.floor, ..tail });
        self.foreign = self.foreign.take().or(audit.foreign.map(|position| (position, Countdown::start())));
    }

    /// Whether another process has saved revisions in this chain that the source does not have.
    pub(super) fn has_diverged(&mut self) -> bool {
        let own = &self.position;
        let due =
            self.foreign.take_if(|(other, countdown)| other.revision <= own.revision || countdown.is_over());
        due.is_some_and(|(other, _)| other.revision > own.revision || own.first_difference(&other).is_some())
    }

    pub(super) fn is_audited(&self) -> bool {
        self.audited.is_some_and(|audited| audited.elapsed() < TRUST)
    }

    /// Whether what the store has taken may be reported as saved.
    pub(super) fn is_trusted(&self) -> bool {
        self.is_audited() && !(self.lacks_users() && self.users_saved_at.elapsed() > TRUST)
    }
}

/// The position at the end of a chain, the users of its writer's last snapshot, and the route. `None` if no segment
/// reaches the end.
pub(super) async fn last_position(
    backup: &Backup,
    tail: Tail,
) -> Result<Option<(Position, Option<UsersVersion>, Route)>> {
    let (route, _) = tail.route(backup).await?;
    let last = route.segments.iter().max_by_key(|segment| (segment.name.last, segment.name.until));
    let Some(last) = last.filter(|last| last.name.last == route.end.revision) else { return Ok(None) };
    let segment = backup.segment(last).await?;
    let users = segment.header.users;
    Ok(Some((segment.end()?, users, route)))
}
