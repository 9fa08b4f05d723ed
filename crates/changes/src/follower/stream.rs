//! Reads the watch, checks its revisions, and puts each poll behind the revision that the poll has seen.
//!
//! etcd sends a late watcher 1,000 revisions every 100 ms, so one watch never catches up with more than 10,000 writes a
//! second. While the stream is behind an etcd, further watches therefore start 1,000 revisions apart. Each is read up to
//! the start of the next one, until one starts in the future and so is never late.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::etcdserverpb::WatchResponse;
use api::mvccpb::Event;
use client::DirectWatch;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::poller::{Poll, Received};
use super::source::{CALL_TIMEOUT, Source};
use super::{Clock, Update, within};
use crate::{Discontinuity, Error, Lease, Position, Record, Result, Revision};

/// Responses that have already arrived are handled together up to this size, so that their lookups run in parallel.
const BATCH_BYTES: usize = 1 << 20;
/// How long the watch may send nothing while the member has later revisions.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of revisions that etcd sends a late watcher at a time.
const STRIDE: i64 = 1000;
/// The number of watches that are not read yet. Their HTTP/2 windows together must be less than the connection's.
const AHEAD_MAX: usize = 4;

pub(super) struct Stream {
    source: Source,
    watch: DirectWatch,
    /// The watches that follow `watch`, each with its first revision.
    ahead: VecDeque<(i64, DirectWatch)>,
    /// The member's revision in the last response.
    newest: i64,
    clock: Clock,
    /// The revisions up to this position are only compared.
    start: Position,
    /// The last complete revision from the watch.
    revision: i64,
    /// What was passed on, for the poller.
    received: Arc<Received>,
    /// The events of a response that came in fragments, while their revision is incomplete.
    partial: Vec<Event>,
    /// Whether the last response had the member's current revision.
    is_current: bool,
    /// The TTLs that were looked up since the last poll. They are not kept longer, because an id can be granted again.
    ttls: BTreeMap<i64, i64>,
    /// The polls that wait for their revision.
    waiting: VecDeque<Poll>,
    /// When the watch last sent a revision or a fragment, or no poll waited.
    progressed: Instant,
    updates: Vec<Update>,
}

impl Stream {
    /// Opens the watch at the revision `first`.
    pub(super) async fn open(source: Source, start: Position, first: i64, clock: Clock) -> Result<Self> {
        let watch = watch_from(&source, first).await.map_err(|error| ended(error, first, &start))?;
        Ok(Self {
            received: Arc::new(Received::new(start.revision)),
            source,
            watch,
            ahead: VecDeque::new(),
            newest: 0,
            clock,
            start,
            revision: first - 1,
            partial: Vec::new(),
            is_current: false,
            ttls: BTreeMap::new(),
            waiting: VecDeque::new(),
            progressed: Instant::now(),
            updates: Vec::new(),
        })
    }

    pub(super) fn received(&self) -> Arc<Received> {
        Arc::clone(&self.received)
    }

    /// Sends updates until the first error, or until the follower is dropped.
    pub(super) async fn run(
        mut self,
        mut polls: mpsc::Receiver<Result<Poll>>,
        updates: mpsc::Sender<Result<Update>>,
    ) {
        loop {
            let result = tokio::select! {
                response = self.watch.next() => self.take_responses(response).await,
                Some(poll) = polls.recv() => poll.and_then(|poll| self.take_poll(poll)),
            };
            let has_failed = result.is_err();
            for update in std::mem::take(&mut self.updates).into_iter().map(Ok).chain(result.err().map(Err)) {
                if updates.send(update).await.is_err() {
                    return;
                }
            }
            if has_failed {
                return;
            }
        }
    }

    /// Handles this response and those that have arrived behind it. The revisions before an error are passed on.
    async fn take_responses(&mut self, first: client::Result<WatchResponse>) -> Result<()> {
        let mut revisions = Vec::new();
        let mut bytes = 0;
        let mut result = Ok(());
        let mut next = Some(first);
        while let Some(response) = next.take() {
            bytes += response.as_ref().map_or(0, WatchResponse::encoded_len);
            result = match response {
                Ok(response) => self.take_response(response, &mut revisions).await,
                Err(error) => Err(ended(error, self.revision + 1, &self.start)),
            };
            if result.is_ok() && bytes < BATCH_BYTES {
                next = self.watch.next().now_or_never();
            }
        }
        self.add_leases(&mut revisions).await?;
        for revision in revisions {
            let number = revision.revision;
            self.received.revision.store(number, Ordering::Relaxed);
            self.received.leases().extend(revision.leases.iter().map(|lease| (lease.id, lease.ttl)));
            self.push(Record::Revision(revision));
            self.release(number);
        }
        // A poll may have waited for the comparison alone.
        if result.is_ok() {
            self.release(self.revision);
            self.watch_ahead().await;
        }
        result
    }

    async fn watch_ahead(&mut self) {
        if !self.source.is_etcd || self.newest - self.revision < STRIDE {
            return;
        }
        let last = self.ahead.back().map_or(self.revision + 1, |(first, _)| *first);
        let source = &self.source;
        let starts = (1..).map(|count| last + count * STRIDE).take(AHEAD_MAX - self.ahead.len());
        let watches =
            starts.map(|first| watch_from(source, first).map(move |watch| Some((first, watch.ok()?))));
        // Without them the stream is only slower.
        self.ahead.extend(join_all(watches).await.into_iter().flatten());
    }

    async fn take_response(&mut self, response: WatchResponse, revisions: &mut Vec<Revision>) -> Result<()> {
        let Some(first) = response.events.first().map(revision_of) else { return Ok(()) };
        let is_current = response.header.is_some_and(|header| header.revision <= first);
        let is_from_history = !(std::mem::replace(&mut self.is_current, is_current) && is_current);
        // An old etcd serves a watch from exactly the compacted revision, but without that revision's deletes.
        if self.source.is_before_3_6 && is_from_history && self.source.is_compacted(first - 1).await? {
            return Err(overtaken(first, &self.start));
        }
        self.newest = response.header.map_or(0, |header| header.revision);
        let end = self.ahead.front().map_or(i64::MAX, |(first, _)| *first);
        let reaches_end = response.events.last().is_some_and(|last| revision_of(last) >= end);
        for event in response.events.into_iter().take_while(|event| revision_of(event) < end) {
            if self.partial.last().is_some_and(|last| revision_of(last) != revision_of(&event)) {
                self.complete(revisions)?;
            }
            self.partial.push(event);
        }
        if response.fragment && !reaches_end {
            self.progressed = Instant::now();
            return Ok(());
        }
        self.complete(revisions)?;
        if self.revision + 1 == end
            && let Some((_, next)) = self.ahead.pop_front()
        {
            self.watch = next;
            self.is_current = false;
        } else if self.revision >= self.newest {
            self.ahead.clear();
        }
        Ok(())
    }

    /// Makes a revision of the partial events.
    fn complete(&mut self, revisions: &mut Vec<Revision>) -> Result<()> {
        let number = self.partial.first().map_or(0, revision_of);
        let revision = Revision::new(number, std::mem::take(&mut self.partial));
        if number != self.revision + 1 {
            return Err(Discontinuity::Skipped(self.revision + 1).into());
        }
        if self.start.contradicts(&revision) {
            return Err(Discontinuity::Restored(number).into());
        }
        self.revision = number;
        self.progressed = Instant::now();
        if number > self.start.revision {
            revisions.push(revision);
        }
        Ok(())
    }

    async fn add_leases(&mut self, revisions: &mut [Revision]) -> Result<()> {
        let named = |revision: &Revision| -> BTreeSet<i64> {
            revision
                .events
                .iter()
                .filter_map(|event| Some(event.kv.as_ref()?.lease))
                .filter(|id| *id != 0)
                .collect()
        };
        let unknown: BTreeSet<i64> =
            revisions.iter().flat_map(named).filter(|id| !self.ttls.contains_key(id)).collect();
        let found = self.source.leases(unknown.into_iter().collect()).await?;
        self.ttls.extend(found.into_iter().map(|lease| (lease.id, lease.ttl)));
        for revision in revisions {
            revision.leases = named(revision).into_iter().map(|id| Lease::new(id, self.ttls[&id])).collect();
        }
        self.ttls.retain(|_, ttl| *ttl > 0);
        Ok(())
    }

    fn take_poll(&mut self, mut poll: Poll) -> Result<()> {
        if self.waiting.is_empty() {
            self.progressed = Instant::now();
        } else if self.progressed.elapsed() > STALL_TIMEOUT {
            return Err(Error::Stalled(self.revision));
        }
        // All records so far were received before this time, and so was the revision of the poll.
        poll.observation.time = self.clock.stamp();
        self.ttls.clear();
        self.waiting.push_back(poll);
        self.release(self.revision);
        Ok(())
    }

    /// Passes on the polls that have seen at most this revision.
    fn release(&mut self, revision: i64) {
        while self.waiting.front().is_some_and(|poll| poll.revision <= revision)
            && let Some(poll) = self.waiting.pop_front()
        {
            self.push(Record::Observation(poll.observation.into()));
            let check = |snapshot: crate::Snapshot| match snapshot.revision {
                found if (self.start.revision..=revision).contains(&found) => Ok(snapshot),
                found => Err(Error::Snapshot(format!(
                    "the snapshot has revision {found}, and the watch {revision}"
                ))),
            };
            let snapshot = poll.snapshot.map(|result| Update::Snapshot(result.and_then(check)));
            self.updates.extend(snapshot);
        }
    }

    fn push(&mut self, record: Record) {
        match self.updates.last_mut() {
            Some(Update::Records(records)) => records.push(record),
            _ => self.updates.push(Update::Records(vec![record])),
        }
    }
}

/// etcd measures a fragment again for each event that it adds, so it needs minutes to split the delete of a large range.
async fn watch_from(source: &Source, first: i64) -> client::Result<DirectWatch> {
    let watch = source.client.watch("").prefix().start_revision(first);
    within(CALL_TIMEOUT, if source.is_etcd { watch } else { watch.fragment() }.direct()).await
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// The error of a watch that has ended before the revision `next`.
fn ended(error: client::Error, next: i64, start: &Position) -> Error {
    match error.compact_revision() {
        Some(_) => overtaken(next, start),
        None => error.into(),
    }
}

/// The error of a stream whose next revision is compacted.
fn overtaken(next: i64, start: &Position) -> Error {
    if next <= start.revision { Error::Interrupted(next) } else { Discontinuity::Compacted(next).into() }
}
