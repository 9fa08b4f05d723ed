//! A keeper of a load: it renews a lease with a key through any member, and records how long the lease was
//! promised to live.

use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb as pb;

use super::{LEASED, Members, Shared};
use crate::linear::Moment;
use crate::random::Source;
use crate::{Session, Target};

/// The time to live of the leases in seconds; a member may grant more. It is longer for a real etcd: after a
/// pause of this length, its leader may revoke a lease that was renewed through another one (etcd #15247).
pub(super) const fn ttl(target: Target) -> i64 {
    match target {
        Target::Real => 15,
        Target::InProcess | Target::Binary => 3,
    }
}

const CALL_TIMEOUT: Duration = Duration::from_millis(700);
/// The pause between two renewals.
const REST: Duration = Duration::from_millis(400);

/// The record of a lease.
#[derive(Debug)]
pub(super) struct Kept {
    /// The key that is attached to the lease.
    pub(super) key: String,
    /// The lease must not expire before this time. Each promise is counted from the start of the request.
    pub(super) promised: Moment,
    /// When the keeper learned that the lease had expired; `None` if it did not.
    pub(super) gone: Option<Moment>,
    /// Whether the keeper stopped renewing the lease, so that it must expire.
    pub(super) abandoned: bool,
}

/// Keeps leases alive. With a source, abandons some of them.
pub(super) async fn run(
    shared: Arc<Shared>,
    number: usize,
    ttl: i64,
    mut source: Option<Source>,
) -> Vec<Kept> {
    let mut members = Members::new(shared.clone(), number);
    let mut kept = Vec::new();
    for attempt in 0.. {
        if shared.is_over() {
            break;
        }
        // Use a new key each time: a failed attempt may have attached the old one to a lease that is not
        // renewed.
        let key = format!("{LEASED}{number}/{attempt}");
        match grant(&shared, &members.session(), ttl, &key).await {
            Some((id, promised)) => {
                let mut lease = Kept { key, promised, gone: None, abandoned: false };
                let renewals = source.as_mut().map_or(u64::MAX, |source| 1 + source.below(10));
                keep(&shared, &mut members, id, &mut lease, renewals).await;
                kept.push(lease);
            }
            None => {
                members.next();
                tokio::time::sleep(REST).await;
            }
        }
    }
    kept
}

/// Grants a lease and attaches a key to it.
async fn grant(shared: &Shared, session: &Session, ttl: i64, key: &str) -> Option<(i64, Moment)> {
    let called = shared.now();
    let mut leases = session.lease();
    let request = pb::LeaseGrantRequest { ttl, id: 0 };
    let granted =
        tokio::time::timeout(CALL_TIMEOUT, leases.lease_grant(request)).await.ok()?.ok()?.into_inner();
    let put = pb::PutRequest { lease: granted.id, ..crate::put(key, "kept") };
    let mut kv = session.kv();
    tokio::time::timeout(CALL_TIMEOUT, kv.put(put)).await.ok()?.ok()?;
    Some((granted.id, called + nanoseconds(granted.ttl)))
}

/// Renews a lease until it expires, the load ends, or the number of renewals is reached.
async fn keep(shared: &Shared, members: &mut Members, id: i64, lease: &mut Kept, renewals: u64) {
    for renewal in 0.. {
        if shared.is_over() {
            return;
        }
        if renewal == renewals {
            lease.abandoned = true;
            return;
        }
        let called = shared.now();
        match tokio::time::timeout(CALL_TIMEOUT, renew(&members.session(), id)).await {
            Ok(Some(0)) => {
                lease.gone = Some(shared.now());
                return;
            }
            Ok(Some(ttl)) => lease.promised = lease.promised.max(called + nanoseconds(ttl)),
            // Another member may know whether the lease still exists.
            Ok(None) | Err(_) => members.next(),
        }
        tokio::time::sleep(REST).await;
    }
}

/// Renews a lease, and returns its time to live in seconds; 0 if it has expired.
async fn renew(session: &Session, id: i64) -> Option<i64> {
    let request = pb::LeaseKeepAliveRequest { id };
    let mut leases = session.lease();
    let mut answers = leases.lease_keep_alive(tokio_stream::once(request)).await.ok()?.into_inner();
    Some(answers.message().await.ok()??.ttl)
}

fn nanoseconds(seconds: i64) -> Moment {
    seconds.unsigned_abs() * 1_000_000_000
}
