//! Applies lease grants, revocations and checkpoints.

use api::LeaseId;
use api::etcdserverpb::{LeaseCheckpointRequest, LeaseGrantRequest};
use api::status;
use mvcc::WriteTxn;

use super::Context;
use crate::{ApplyResult, Error, Event, Output};

pub(super) fn grant(cx: Context<'_>, txn: &mut WriteTxn<'_>, request: &LeaseGrantRequest) -> ApplyResult {
    let id = LeaseId::new(request.id);
    match cx.state.lessor.grant(txn.tx(), id, request.ttl, (cx.lease_now)()) {
        Ok(ttl) => {
            cx.observer.notify(Event::LeaseGranted(ttl));
            // As in `kv::put`, the lease is granted although the client gets this error.
            if cx.state.quota.exceeded() {
                return Err(status::NO_SPACE);
            }
            Ok(Output::LeaseGrant { revision: txn.revision(), id: request.id, ttl })
        }
        Err(lease::Error::Exists(_)) => Err(status::LEASE_EXIST),
        Err(lease::Error::TtlTooLarge(_)) => Err(status::LEASE_TTL_TOO_LARGE),
        Err(_) => Err(status::LEASE_NOT_FOUND),
    }
}

pub(super) fn revoke(cx: Context<'_>, txn: &mut WriteTxn<'_>, id: i64) -> Result<Output, Error> {
    let keys = cx.state.lessor.revoke(txn.tx(), LeaseId::new(id)).map_err(|_| status::LEASE_NOT_FOUND)?;
    cx.observer.notify(Event::LeaseRevoked);
    delete_keys(cx, txn, id, keys).map(Output::Revision)
}

/// Deletes the keys of an ended lease in one revision, and returns the revision of the store.
fn delete_keys(
    cx: Context<'_>,
    txn: &mut WriteTxn<'_>,
    id: i64,
    keys: Vec<bytes::Bytes>,
) -> Result<i64, Error> {
    txn.delete_keys(keys)?;
    let revision = txn.end_request();
    if let Some(causes) = cx.causes {
        causes.end_lease(id, revision);
    }
    Ok(revision)
}

/// Revokes expired leases, each with its own revision, as if clients had revoked them.
pub(super) fn expire(cx: Context<'_>, txn: &mut WriteTxn<'_>, ids: &[i64]) -> Result<Output, Error> {
    for id in ids {
        // The lease may have been revoked since the proposal.
        if let Ok(keys) = cx.state.lessor.revoke(txn.tx(), LeaseId::new(*id)) {
            cx.observer.notify(Event::LeaseExpired);
            delete_keys(cx, txn, *id, keys)?;
        }
    }
    Ok(Output::Revision(txn.revision()))
}

pub(super) fn checkpoint(
    cx: Context<'_>,
    txn: &mut WriteTxn<'_>,
    request: &LeaseCheckpointRequest,
) -> Output {
    for checkpoint in &request.checkpoints {
        // A checkpoint for a lease that no longer exists has no effect.
        let checkpoint =
            lease::Checkpoint { id: LeaseId::new(checkpoint.id), remaining_ttl: checkpoint.remaining_ttl };
        cx.state.lessor.checkpoint(txn.tx(), checkpoint, (cx.lease_now)());
    }
    Output::Revision(txn.revision())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use api::etcdserverpb::LeaseCheckpoint;
    use backend::MemBackend;

    use super::*;
    use crate::ReplicatedState;
    use crate::command::Command;
    use crate::testing::Member;

    const LEASE: LeaseId = LeaseId::new(7);

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// Two members that apply the same entries. One is the leader from 0 s on, and there is a lease of 1000
    /// s.
    struct Pair {
        leader: Member,
        follower: Member,
        /// The follower's disk, from which a restart can be simulated.
        disk: Arc<MemBackend>,
    }

    impl Pair {
        fn new() -> Self {
            let disk = Arc::default();
            let leader = Member::new(1, &Arc::default());
            let follower = Member::new(2, &disk);
            leader.state.lessor.promote(at(0), at(1));
            let mut pair = Self { leader, follower, disk };
            pair.apply(&Command::lease_grant(&LeaseGrantRequest { ttl: 1000, id: LEASE.get() }));
            pair
        }

        fn apply(&mut self, command: &Command) {
            self.leader.apply(1, command.entry());
            self.follower.apply(1, command.entry());
        }

        /// The checkpoints that the leader proposes, every five minutes by default.
        fn checkpoints_due(&self, now: Duration) -> LeaseCheckpointRequest {
            let due = self.leader.state.lessor.checkpoints_due(now, 10);
            let checkpoints =
                due.iter().map(|due| LeaseCheckpoint { id: due.id.get(), remaining_ttl: due.remaining_ttl });
            LeaseCheckpointRequest { checkpoints: checkpoints.collect() }
        }
    }

    /// The remaining TTL in seconds, as reported by a leader.
    fn left(state: &ReplicatedState, now: Duration) -> i64 {
        state.lessor.time_to_live(LEASE, now, false).unwrap().remaining_ttl
    }

    /// etcd #9395: a leader change reset the TTL of leases, so with frequent changes a lease never expired.
    #[test]
    fn a_leader_change_does_not_extend_a_lease() {
        let mut pair = Pair::new();
        let due = pair.checkpoints_due(at(400));
        assert_eq!(due.checkpoints.len(), 1);
        pair.apply(&Command::lease_checkpoint(&due));
        assert!((600..=601).contains(&left(&pair.leader.state, at(400))));

        pair.leader.state.lessor.demote();
        pair.follower.state.lessor.promote(at(410), at(1));
        let inherited = left(&pair.follower.state, at(410));
        assert!((600..=602).contains(&inherited), "{inherited}");
        // A restarted member also knows the remaining TTL.
        let restarted = Member::new(2, &pair.disk).state;
        restarted.lessor.promote(at(5), at(1));
        assert!((600..=602).contains(&left(&restarted, at(5))));
        // A renewal restores the full TTL, which the next leader must learn from a checkpoint.
        let renewed = pair.follower.state.lessor.renew(LEASE, at(420));
        assert!(matches!(renewed, Err(lease::Error::Checkpointed(_))), "{renewed:?}");
        let checkpoints = vec![LeaseCheckpoint { id: LEASE.get(), remaining_ttl: 0 }];
        pair.apply(&Command::lease_checkpoint(&LeaseCheckpointRequest { checkpoints }));
        assert_eq!(pair.follower.state.lessor.renew(LEASE, at(420)).unwrap(), 1000);
        pair.leader.state.lessor.promote(at(430), at(1));
        assert!(left(&pair.leader.state, at(430)) >= 1000);
    }

    /// A lease was renewed while a checkpoint with its previous remaining TTL was being replicated. The next
    /// leader used that checkpoint, and the lease expired earlier than its client had been told.
    #[test]
    fn a_renewal_overrides_a_checkpoint_in_flight() {
        let mut pair = Pair::new();
        let stale = pair.checkpoints_due(at(400));
        assert_eq!(pair.leader.state.lessor.renew(LEASE, at(400)).unwrap(), 1000);
        pair.apply(&Command::lease_checkpoint(&stale));
        pair.apply(&Command::lease_checkpoint(&pair.checkpoints_due(at(400))));
        pair.follower.state.lessor.promote(at(401), at(1));
        assert!(left(&pair.follower.state, at(401)) >= 1000);
    }
}
