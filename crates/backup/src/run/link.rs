//! The link to one member of a source that takes writes, and the chain that its records belong to.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use api::etcdrs::v1::StandbyStatusRequest;
use api::etcdserverpb::{AlarmMember, AlarmType};
use changes::{Follower, Position, Source, Update};
use client::Client;
use state::raise;
use state::standby::Fence;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::audit::Tail;
use super::jobs::Jobs;
use super::open_chain::last_position;
use crate::name::ChainId;
use crate::times::SKEW_MILLIS;
use crate::{Error, Result, times};

/// The timeout of a call for the status. A store that is down delays the watch by as much.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// etcd blocks its writes while it hashes its history. A database of this size takes some milliseconds.
const ETCD_HASHED_BYTES_MAX: i64 = 1 << 20;
/// A source that is this many revisions ahead was restored with `--bump-revision`, which looks like a compaction.
const BUMP_MIN: i64 = 100_000_000;

/// Where a link begins.
#[derive(Debug)]
pub(super) enum Origin {
    /// In the open chain.
    Chain(Position, Option<Tail>),
    /// In a new chain.
    After(Option<Predecessor>),
}

/// The chain before a new one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Predecessor {
    pub(super) chain: ChainId,
    /// The last revision of the chain and its time, unless the source may have another history now.
    pub(super) end: Option<(i64, i64)>,
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) endpoint: String,
    pub(super) source: Source,
    pub(super) follower: Follower,
    /// The chain that begins with this link.
    pub(super) new_chain: Option<ChainId>,
    /// The size of the member's database at its last status.
    database_bytes: Arc<AtomicI64>,
    /// Ends when the source is fenced.
    fence: JoinSet<()>,
}

impl Link {
    /// Requests the member's `HashKV`, unless that would delay its writes.
    pub(super) fn request_hash(&self) {
        if !self.source.is_etcd() || self.database_bytes.load(Ordering::Relaxed) <= ETCD_HASHED_BYTES_MAX {
            self.follower.request_hash();
        }
    }

    /// The next update. Dropping the future loses nothing.
    pub(super) async fn next(&mut self) -> Result<Update> {
        tokio::select! {
            update = self.follower.next() => Ok(update?),
            _ = self.fence.join_next() => Err(fenced(&self.endpoint)),
        }
    }
}

impl Jobs {
    /// Opens the link with this number, at the next endpoint.
    pub(super) async fn open(self, number: usize, origin: Origin) -> Result<Box<Link>> {
        if number > 0 {
            tokio::time::sleep(self.tick).await;
        }
        let endpoints = self.client.endpoints();
        Box::pin(self.link(endpoints[number % endpoints.len()].clone(), origin)).await.map(Box::new)
    }

    async fn link(&self, endpoint: String, origin: Origin) -> Result<Link> {
        let source = Source::connect(&self.client, &endpoint).await?;
        let client = source.client().clone();
        let tick = self.tick;
        let database_bytes = Arc::new(AtomicI64::new(i64::MAX));
        if is_fenced(&client, &database_bytes).await {
            return Err(fenced(&endpoint));
        }
        if !source.is_etcd() && has_been_standby(&client).await {
            self.tenure.note_standby();
        }
        // A store that fails must not stop the watch. An upload then makes up for the check.
        if !self.tenure.has_been_standby()
            && let Ok(Ok(chains)) = timeout(CALL_TIMEOUT, self.backup.store.chains()).await
            && let Err(refusal @ Error::Occupied(_)) = self.check_location(source.cluster(), &chains).await
        {
            return Err(refusal);
        }
        self.tenure.covers(i64::MAX)?;
        let (follower, new_chain) = match origin {
            Origin::Chain(own, tail) => {
                // Another process may have saved more. The source must have that history, too.
                let saved = async { last_position(&self.backup, tail?).await.ok()? };
                let saved = timeout(CALL_TIMEOUT, saved).await.ok().flatten().map(|(position, ..)| position);
                let position = saved.filter(|saved| saved.revision > own.revision).unwrap_or(own);
                (Follower::open(&self.client, &endpoint, Some(position), tick).await?, None)
            }
            Origin::After(predecessor) => {
                let follower = Follower::open(&self.client, &endpoint, None, tick).await?;
                let chains =
                    timeout(CALL_TIMEOUT, self.backup.store.chains()).await.ok().and_then(Result::ok);
                let chain = next_chain(predecessor, follower.start(), chains.as_deref(), times::now());
                (follower, Some(chain))
            }
        };
        let mut fence = JoinSet::new();
        let bytes = Arc::clone(&database_bytes);
        fence.spawn(async move {
            while !is_fenced(&client, &bytes).await {
                tokio::time::sleep(tick).await;
            }
        });
        Ok(Link { endpoint, source, follower, new_chain, database_bytes, fence })
    }
}

/// The id of a new chain. `chains` are those in the store, if it has responded. In doubt the lineage is a new one,
/// which only keeps more objects.
fn next_chain(
    predecessor: Option<Predecessor>,
    start: &Position,
    chains: Option<&[ChainId]>,
    now: i64,
) -> ChainId {
    let is_free = |lineage: &u16| !chains.unwrap_or_default().iter().any(|chain| chain.lineage() == *lineage);
    let next = predecessor.map_or(0, |predecessor| predecessor.chain.lineage().wrapping_add(1));
    // A stream starts before the current revision. Another process may have seen the source change its history.
    let goes_on = |predecessor: &Predecessor| {
        predecessor.chain.cluster == start.cluster
            && predecessor.end.is_some_and(|end| may_follow(end, start.revision, now))
            && is_free(&next)
    };
    let lineage = predecessor.filter(goes_on).map(|predecessor| predecessor.chain.lineage());
    match lineage.or_else(|| chains.and((next..=u16::MAX).find(is_free))) {
        Some(lineage) => ChainId::in_lineage(start.cluster, lineage),
        None => ChainId::random(start.cluster),
    }
}

/// Whether ordinary writes lead from the end of a chain to a revision. A raise by the clock is small if it follows another one
/// closely. It shows by a revision that has caught up with the clock.
fn may_follow((last, time): (i64, i64), revision: i64, now: i64) -> bool {
    let raised = time - raise::EPOCH_MILLIS - SKEW_MILLIS..=now - raise::EPOCH_MILLIS + SKEW_MILLIS;
    (-1..BUMP_MIN).contains(&(revision - last)) && !raised.contains(&revision)
}

/// The status lists the alarms as text. Unlike the call for alarms, it is no entry in the source's log.
/// The status also has the size of the database, which this function notes.
async fn is_fenced(client: &Client, database_bytes: &AtomicI64) -> bool {
    let Ok(Ok(status)) = timeout(CALL_TIMEOUT, client.status()).await else { return false };
    database_bytes.store(status.db_size, Ordering::Relaxed);
    let corrupt = status.errors.iter().filter(|text| text.contains("CORRUPT"));
    let mut ids = corrupt.flat_map(|text| text.split([':', ' '])).filter_map(|word| word.parse().ok());
    ids.any(|member_id| Fence::of(&AlarmMember { member_id, alarm: AlarmType::Corrupt.into() }).is_some())
}

async fn has_been_standby(client: &Client) -> bool {
    let status = timeout(CALL_TIMEOUT, client.standby_status(StandbyStatusRequest::default())).await;
    matches!(status, Ok(Ok(status)) if status.tag != 0)
}

fn fenced(endpoint: &str) -> Error {
    Error::Invalid(format!("{endpoint} is fenced; --endpoints must name the cluster that takes the writes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_history_that_goes_on_keeps_its_lineage() {
        let chains = [3, 4].map(|lineage| ChainId::in_lineage(7, lineage));
        let lineage = |revision: Option<i64>, cluster, count| {
            let predecessor = Predecessor { chain: chains[0], end: revision.map(|revision| (revision, 0)) };
            next_chain(Some(predecessor), &Position::new(cluster, 9, 0), Some(&chains[..count]), 0).lineage()
        };
        assert_eq!(lineage(Some(10), 7, 1), 3);
        assert_eq!([lineage(Some(11), 7, 1), lineage(None, 7, 1), lineage(Some(10), 8, 1)], [4; 3]);
        assert_eq!(lineage(Some(10), 7, 2), 5);
        assert_eq!(lineage(Some(9 - BUMP_MIN), 7, 1), 4);
    }

    #[test]
    fn a_second_raise_by_the_clock_is_no_compaction() {
        const HOUR: i64 = 3_600_000;
        let first_raise = 32_000_000_000;
        let end = (first_raise + 500, raise::EPOCH_MILLIS + first_raise + HOUR);
        let now = end.1 + HOUR;
        assert!(may_follow(end, first_raise + 200_000, now));
        assert!(!may_follow(end, first_raise + HOUR + 10_000, now));
        assert!(may_follow((2 * first_raise, end.1), 2 * first_raise + 200_000, now));
    }
}
