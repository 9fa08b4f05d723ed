//! Keeps the leases of a fenced source alive, because their holders cannot.
//!
//! The time of leases runs on behind the fence of an etcd. A lease that has run out there cannot be renewed, and ends
//! together with the fence. A renewal never shortens a lease, so late and repeated ones are safe.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use api::{LeaseId, status};
use changes::Source;
use futures_util::stream::{self, BoxStream, FuturesUnordered};
use futures_util::{FutureExt as _, StreamExt as _, future};

use super::{Standby, within};
use crate::grpc::Failure;

/// The number of leases that one call renews. etcd handles them one after the other.
const RENEWED_MAX: usize = 32;
const CALLS_IN_FLIGHT: usize = 16;
/// A longer lease outlasts a fence.
const SHORT_LEASE_SECONDS: i64 = 300;
/// The renewal of a lease that has run out gets no response, and must not hold up the others.
const RENEWAL_TIMEOUT: Duration = Duration::from_millis(500);

impl Standby {
    /// The leader of the source if it has one of these URLs. Another member of an etcd opens a connection to its leader
    /// for each renewal.
    pub(super) async fn leader_of(&self, source: &Source, urls: &[String]) -> Source {
        let mut others = FuturesUnordered::new();
        for url in urls {
            let dialer = self.link.dialer.clone();
            let url = url.clone();
            let cluster = source.cluster();
            let other = async move {
                let other = dialer.connect(&url).await.ok()?;
                (other.cluster() == cluster && leads(&other).await).then_some(other)
            };
            others.push(other.boxed());
        }
        let found = async {
            if leads(source).await {
                return None;
            }
            loop {
                if let Some(leader) = others.next().await? {
                    return Some(leader);
                }
            }
        };
        tokio::time::timeout(self.tick, found).await.ok().flatten().unwrap_or_else(|| source.clone())
    }

    /// The leases of this cluster up to a TTL, by the power of two below their TTL.
    fn leases_by_ttl(&self, ttl_max: i64) -> BTreeMap<u64, Vec<LeaseId>> {
        let lessor = &self.member.lessor;
        let mut classes = BTreeMap::<_, Vec<_>>::new();
        for id in lessor.leases() {
            if let Some(ttl) = lessor.granted_ttl(id).filter(|ttl| *ttl <= ttl_max) {
                classes.entry(1 << ttl.max(1).ilog2()).or_default().push(id);
            }
        }
        classes
    }

    /// Renews each short lease about four times in its TTL.
    pub(super) async fn keep_leases(&self, source: &Source) -> Infallible {
        let mut classes = Vec::new();
        for (seconds, ids) in self.leases_by_ttl(SHORT_LEASE_SECONDS) {
            classes.push(keep(source.clone(), ids, Duration::from_secs(seconds) / 4));
        }
        future::join_all(classes).await;
        future::pending().await
    }

    /// Renews all leases of this cluster once, the shortest first. Returns one that the source lacks.
    pub(super) async fn renew_all(&self, source: &Source) -> Result<Option<i64>, Failure> {
        let ids: Vec<_> = self.leases_by_ttl(i64::MAX).into_values().flatten().collect();
        let mut calls = renew(source.clone(), &ids, RENEWED_MAX, self.request_timeout);
        let mut lost = None;
        while let Some(renewed) = calls.next().await {
            // The renewal waits for a revocation, which the fence refuses.
            if renewed == Err(status::TIMEOUT.into()) {
                return Err(Failure::precondition(
                    "leases have run out at the source. Restart its members, which gives each lease its full TTL, and \
                     repeat `standby follow` at once",
                ));
            }
            lost = lost.or(renewed?);
        }
        Ok(lost)
    }
}

async fn leads(source: &Source) -> bool {
    source
        .client()
        .status()
        .await
        .is_ok_and(|status| status.leader == status.header.unwrap_or_default().member_id)
}

async fn keep(source: Source, ids: Vec<LeaseId>, interval: Duration) {
    loop {
        let next = tokio::time::sleep(interval);
        let mut calls = renew(source.clone(), &ids, 1, RENEWAL_TIMEOUT);
        while calls.next().await.is_some() {}
        next.await;
    }
}

/// Renews leases in parallel calls. Each call yields a lease that the source lacks.
fn renew(
    source: Source,
    ids: &[LeaseId],
    per_call: usize,
    timeout: Duration,
) -> BoxStream<'static, Result<Option<i64>, Failure>> {
    let chunks: Vec<_> = ids.chunks(per_call).map(<[_]>::to_vec).collect();
    stream::iter(chunks)
        .map(move |ids| call(source.clone(), ids, timeout))
        .buffer_unordered(CALLS_IN_FLIGHT)
        .boxed()
}

async fn call(source: Source, ids: Vec<LeaseId>, timeout: Duration) -> Result<Option<i64>, Failure> {
    let renewed = within(timeout, source.client().lease_keep_alive_each(&ids)).await?;
    Ok(renewed.iter().find(|lease| lease.ttl <= 0).map(|lease| lease.id))
}
