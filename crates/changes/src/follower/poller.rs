//! Polls for what a watch does not show. Calls that may take long run beside the polls.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::Clock;
use super::source::Source;
use crate::scan::within_scan;
use crate::{Discontinuity, HistoryHash, LeaseList, Observation, QuotaList, Result, Snapshot, UsersVersion};

/// `AuthStatus` is an entry in etcd's log, so only every fifth poll asks for it.
const USERS_ROUNDS: usize = 5;
/// Each poll lists up to this many leases. More leases are listed less often, and beside the polls.
const LEASES_PER_ROUND: usize = 1000;
const LEASE_ROUNDS_MAX: usize = 60;

/// The granted TTLs of leases, by their ids.
type Ttls = BTreeMap<i64, i64>;

/// What the watch has passed on.
#[derive(Debug)]
pub(super) struct Received {
    pub(super) revision: AtomicI64,
    leases: Mutex<Ttls>,
}

impl Received {
    pub(super) fn new(revision: i64) -> Self {
        Self { revision: revision.into(), leases: Mutex::default() }
    }

    /// The leases of the puts since the last list. An id may have been granted again after its lookup, so the next
    /// list checks these TTLs.
    pub(super) fn leases(&self) -> MutexGuard<'_, Ttls> {
        self.leases.lock()
    }
}

/// What the reader of the stream asks for.
#[derive(Debug)]
pub(super) enum Request {
    Snapshot(File),
    Hash,
}

/// The result of one poll.
#[derive(Debug)]
pub(super) struct Poll {
    /// The observation belongs behind this revision. Its time is not set yet.
    pub(super) revision: i64,
    pub(super) observation: Observation,
    /// A snapshot that was complete before the poll began.
    pub(super) snapshot: Option<Result<Snapshot>>,
}

/// The result of a call that ran beside the polls.
enum Finished {
    Leases(Result<LeaseList>),
    Hash(Option<HistoryHash>),
    Snapshot(Result<Snapshot>),
}

pub(super) struct Poller {
    source: Source,
    clock: Clock,
    received: Arc<Received>,
    calls: JoinSet<Finished>,
    round: usize,
    /// The round that lists the leases next; `None` while they are listed.
    lease_round: Option<usize>,
    compacted: i64,
    /// What the observations have reported.
    reported: Reported,
}

#[derive(Default)]
struct Reported {
    compacted: Option<i64>,
    leases: Option<Ttls>,
    quotas: Option<QuotaList>,
    users: Option<UsersVersion>,
}

/// Stores and returns a value if it differs from the known one.
fn changed<T: Clone + PartialEq>(known: &mut Option<T>, value: Option<T>) -> Option<T> {
    let value = value.filter(|value| known.as_ref() != Some(value))?;
    Some(known.insert(value).clone())
}

impl Poller {
    pub(super) fn new(source: Source, clock: Clock, received: Arc<Received>, compacted: i64) -> Self {
        let calls = JoinSet::new();
        let reported = Reported::default();
        Self { source, clock, received, calls, round: 0, lease_round: Some(0), compacted, reported }
    }

    /// Polls until the stream has ended, which it does at the first error.
    pub(super) async fn run(
        mut self,
        tick: Duration,
        mut requests: mpsc::UnboundedReceiver<Request>,
        polls: mpsc::Sender<Result<Poll>>,
    ) {
        let mut ticks = tokio::time::interval(tick);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut revision = 0;
        loop {
            ticks.tick().await;
            let poll = self.poll().await;
            revision = poll.as_ref().map_or(revision, |poll| poll.revision);
            if polls.send(poll).await.is_err() {
                return;
            }
            while let Ok(request) = requests.try_recv() {
                self.start(request, revision);
            }
            self.round += 1;
        }
    }

    async fn poll(&mut self) -> Result<Poll> {
        let mut observation = Observation::default();
        let mut snapshot = None;
        while let Some(finished) = self.calls.try_join_next() {
            match finished.map_err(|_| client::Error::Closed)? {
                Finished::Leases(list) => observation.leases = self.listed(list?),
                Finished::Hash(hash) => observation.hash = hash,
                Finished::Snapshot(result) => snapshot = Some(result),
            }
        }
        if self.lease_round.take_if(|round| *round <= self.round).is_some() {
            let source = self.source.clone();
            let known = self.reported.leases.clone();
            let are_few = known.as_ref().is_some_and(|known| known.len() < LEASES_PER_ROUND);
            let used = std::mem::take(&mut *self.received.leases());
            let list = async move { list_leases(&source, &known.unwrap_or_default(), &used).await };
            if are_few {
                observation.leases = self.listed(list.await?);
            } else {
                self.calls.spawn(async move { Finished::Leases(list.await) });
            }
        }
        // The reader compares the users of a snapshot with the observed ones, which must not be older.
        if self.round.is_multiple_of(USERS_ROUNDS) || snapshot.is_some() {
            observation.users = changed(&mut self.reported.users, self.source.users().await?);
        }
        observation.quotas = changed(&mut self.reported.quotas, self.source.quotas().await?);
        let received = self.received.revision.load(Ordering::Relaxed);
        let revision = self.source.revision().await?;
        if revision < received {
            return Err(Discontinuity::Restored(received).into());
        }
        self.source.check_backlog(revision - self.received.revision.load(Ordering::Relaxed))?;
        self.compacted = self.source.compacted(self.compacted, revision).await?;
        observation.compacted = changed(&mut self.reported.compacted, Some(self.compacted));
        Ok(Poll { revision, observation, snapshot })
    }

    /// Takes a list of leases, and returns it if it has changed.
    fn listed(&mut self, list: LeaseList) -> Option<LeaseList> {
        self.lease_round = Some(self.round + 1 + (list.ids.len() / LEASES_PER_ROUND).min(LEASE_ROUNDS_MAX));
        let has_same_ids = self.reported.leases.as_ref().is_some_and(|known| known.keys().eq(&list.ids));
        let known = self.reported.leases.get_or_insert_default();
        known.retain(|id, _| list.ids.binary_search(id).is_ok());
        known.extend(list.granted.iter().map(|lease| (lease.id, lease.ttl)));
        (!has_same_ids || !list.granted.is_empty()).then_some(list)
    }

    fn start(&mut self, request: Request, revision: i64) {
        let client = self.source.client.clone();
        let clock = self.clock.clone();
        self.calls.spawn(async move {
            match request {
                Request::Snapshot(file) => Finished::Snapshot(Snapshot::receive(&client, &clock, file).await),
                Request::Hash => {
                    let response = within_scan(&client, client.hash_kv(revision)).await.ok();
                    let hash = response.map(|response| HistoryHash {
                        revision,
                        compacted: response.compact_revision,
                        hash: response.hash,
                    });
                    Finished::Hash(hash)
                }
            }
        });
    }
}

/// Lists the leases, with the TTL of those that are not `known`, or were `used` and have another TTL now. A lease that
/// has ended meanwhile is left out.
async fn list_leases(source: &Source, known: &Ttls, used: &Ttls) -> Result<LeaseList> {
    let mut ids = source.lease_ids().await?;
    let wanted = ids.iter().copied().filter(|id| !known.contains_key(id) || used.contains_key(id)).collect();
    let (mut granted, ended): (Vec<_>, Vec<_>) =
        source.leases(wanted).await?.into_iter().partition(|lease| lease.ttl > 0);
    granted.retain(|lease| [known, used].iter().any(|ttls| ttls.get(&lease.id) != Some(&lease.ttl)));
    ids.retain(|id| ended.binary_search_by_key(id, |lease| lease.id).is_err());
    Ok(LeaseList { ids, granted })
}
