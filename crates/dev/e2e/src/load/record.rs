//! The record of a load, and its consistency check.

use std::collections::{BTreeMap, BTreeSet};

use api::etcdserverpb as pb;

use super::archive;
use super::keeper::Kept;
use super::watching::Seen;
use super::{ALL, CALLED, END, messages};
use crate::linear::{self, Call, Event, Violation};
use crate::{Cluster, Session, Watcher, eventually, get, put, revision};

/// Everything that the clients, watchers and keepers of a load recorded.
#[derive(Debug)]
pub struct Record {
    calls: Vec<Call>,
    seen: Vec<Seen>,
    kept: Vec<Kept>,
    archive: archive::ArchivedEvents,
    last: i64,
}

/// A violation of etcd's guarantees.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Failure {
    /// The responses are not linearizable.
    #[error("not linearizable: {0}")]
    Linear(#[from] Violation),
    /// Two members have different histories.
    #[error("the histories of the first member that runs and of member {member} differ: {difference:?}")]
    Histories {
        /// The other member's number.
        member: usize,
        /// The first difference.
        difference: Box<Difference>,
    },
    /// Two members have different hashes of their histories.
    #[error("the members' hashes of their histories differ: {hashes:?}")]
    Hashes {
        /// The hash of each running member.
        hashes: BTreeMap<usize, u32>,
    },
    /// A watcher missed events, or received wrong ones.
    #[error("watcher {name} received wrong events: {difference:?}")]
    Watch {
        /// The watcher.
        name: String,
        /// The first difference between its events and the history.
        difference: Box<Difference>,
    },
    /// The events of one revision were split over two responses.
    #[error("watcher {name} received revision {revision} in two parts")]
    Halves {
        /// The watcher.
        name: String,
        /// The revision.
        revision: i64,
    },
    /// A lease expired too early.
    #[error("the lease of {key} expired at least {early_ms} ms early")]
    Lease {
        /// The key that was attached to it.
        key: String,
        /// How much too early at least, in milliseconds.
        early_ms: u64,
    },
}

/// The first difference between two histories.
#[derive(Debug)]
pub struct Difference {
    /// The number of equal events before it.
    pub same: usize,
    /// The next event of the first history.
    pub one: Option<Event>,
    /// The next event of the second history.
    pub other: Option<Event>,
}

impl Record {
    pub(super) fn new(
        calls: Vec<Call>,
        seen: Vec<Seen>,
        kept: Vec<Kept>,
        archive: archive::ArchivedEvents,
        last: i64,
    ) -> Self {
        Self { calls, seen, kept, archive, last }
    }

    /// The number of calls with a response, and of all calls.
    pub fn answered(&self) -> (usize, usize) {
        (self.calls.iter().filter(|call| call.returned.is_some()).count(), self.calls.len())
    }

    /// The number of streams that the watchers used.
    pub fn streams(&self) -> usize {
        self.seen.iter().map(|seen| seen.streams).sum()
    }

    /// Checks the cluster like [`check`](Self::check).
    ///
    /// # Panics
    /// On any failure.
    pub async fn holds(&self, cluster: &Cluster) {
        if let Err(failure) = self.check(cluster).await {
            panic!("{failure}");
        }
    }

    /// Checks the cluster. All its members must run.
    ///
    /// # Errors
    /// The first failure.
    pub async fn check(&self, cluster: &Cluster) -> Result<(), Failure> {
        let mut history = self.common_history(cluster).await?;
        self.common_hash(cluster).await?;
        history.retain(|event| event.key.starts_with(ALL));
        for seen in &self.seen {
            told_everything(seen, &history, self.last)?;
        }
        self.leases_last()?;
        history.retain(|event| event.key.starts_with(CALLED));
        let deliveries = self.seen.iter().flat_map(|seen| &seen.deliveries);
        let told: Vec<_> =
            deliveries.filter_map(|delivery| Some((delivery.at, delivery.events.last()?.revision))).collect();
        linear::check(&self.calls, &history, &told)?;
        Ok(())
    }

    /// Checks that no lease expired early. The exact time is unknown; the keeper or a watcher learned of it
    /// later.
    fn leases_last(&self) -> Result<(), Failure> {
        for kept in &self.kept {
            let deliveries = self.seen.iter().flat_map(|seen| &seen.deliveries);
            let ends = |event: &Event| event.key == kept.key && event.found.is_none();
            let watched = deliveries.filter(|delivery| delivery.events.iter().any(ends)).map(|end| end.at);
            if let Some(ended) = watched.chain(kept.gone).min()
                && ended < kept.promised
            {
                let early_ms = (kept.promised - ended) / 1_000_000;
                return Err(Failure::Lease { key: kept.key.clone(), early_ms });
            }
        }
        Ok(())
    }

    /// The history that all members share, including the archived part.
    async fn common_history(&self, cluster: &Cluster) -> Result<Vec<Event>, Failure> {
        let mut first: Option<Vec<Event>> = None;
        for member in cluster.running() {
            let history = history(&cluster.session(member), self.archive.compacted + 1, self.last).await;
            match &first {
                None => first = Some(history),
                Some(first) => {
                    if let Some(difference) = difference(first, &history) {
                        return Err(Failure::Histories { member, difference });
                    }
                }
            }
        }
        let mut all = self.archive.events.clone();
        all.extend(first.unwrap_or_default());
        Ok(all)
    }

    /// Checks that all members have the same hash up to the last revision.
    async fn common_hash(&self, cluster: &Cluster) -> Result<(), Failure> {
        let mut hashes = BTreeMap::new();
        for member in cluster.running() {
            let request = pb::HashKvRequest { revision: self.last };
            let hash = eventually("a hash", async || {
                let answer = cluster.session(member).maintenance().hash_kv(request).await;
                answer.ok().map(|answer| answer.into_inner().hash)
            });
            hashes.insert(member, hash.await);
        }
        let distinct: BTreeSet<&u32> = hashes.values().collect();
        if distinct.len() > 1 { Err(Failure::Hashes { hashes }) } else { Ok(()) }
    }
}

/// Writes the last event of the history, and returns its revision.
pub(super) async fn end_of_history(cluster: &Cluster) -> i64 {
    let written = eventually("a last write", async || {
        let member = *cluster.running().first()?;
        cluster.session(member).kv().put(put(END, "end")).await.ok()
    });
    revision(written.await.into_inner().header.as_ref())
}

/// Waits until the key of an expired lease is deleted.
pub(super) async fn is_gone(cluster: &Cluster, key: &str) {
    eventually("the expiry of an abandoned lease", async || {
        let member = *cluster.running().first()?;
        let answer = cluster.session(member).kv().range(get(key)).await.ok()?;
        (answer.into_inner().count == 0).then_some(())
    })
    .await;
}

/// The events of a member between two revisions.
pub(super) async fn history(session: &Session, first: i64, last: i64) -> Vec<Event> {
    let all = pb::WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        start_revision: first,
        ..Default::default()
    };
    let (mut watcher, _) = Watcher::open_by(session, all).await;
    let mut events: Vec<Event> = Vec::new();
    while events.last().is_none_or(|event| event.revision < last) {
        let response = watcher.next().await;
        assert!(!response.canceled, "{response:?}");
        events.extend(response.events.iter().map(messages::event));
    }
    events.retain(|event| event.revision <= last);
    events
}

fn difference(one: &[Event], other: &[Event]) -> Option<Box<Difference>> {
    let same = one.iter().zip(other).take_while(|(one, other)| one == other).count();
    let one = one.get(same).cloned();
    let other = other.get(same).cloned();
    (one.is_some() || other.is_some()).then(|| Box::new(Difference { same, one, other }))
}

/// Checks that a watcher received every event once and in order, with all events of a revision in one
/// response. Events after the last revision are ignored, because leases may expire later.
fn told_everything(seen: &Seen, history: &[Event], last: i64) -> Result<(), Failure> {
    let told = seen.deliveries.iter().flat_map(|delivery| delivery.events.clone());
    let told: Vec<Event> = told.take_while(|event| event.revision <= last).collect();
    if let Some(difference) = difference(&told, history) {
        return Err(Failure::Watch { name: seen.name.clone(), difference });
    }
    let mut revisions = BTreeSet::new();
    for delivery in &seen.deliveries {
        let here: BTreeSet<i64> = delivery.events.iter().map(|event| event.revision).collect();
        if let Some(revision) = here.intersection(&revisions).next() {
            return Err(Failure::Halves { name: seen.name.clone(), revision: *revision });
        }
        revisions.extend(here);
    }
    Ok(())
}
