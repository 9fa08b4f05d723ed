//! Regression tests for known lease bugs. `#n` is an issue of etcd.

use std::time::Duration;

use api::LeaseId;
use backend::{Backend, MemBackend};
use etcd_rs_lease::{Checkpoint, Error, Lessor, Options};

fn primary(backend: &MemBackend) -> Lessor {
    let lessor = Lessor::open(backend, Options::default()).unwrap();
    lessor.promote(Duration::ZERO, Duration::ZERO);
    lessor
}

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// #20615: to have a checkpoint cleared, a renewal released the lock between looking up the lease and
/// refreshing it. If a revocation was applied in between, the client was told that its lease was alive. Here
/// the renewal starts again after the checkpoint is cleared.
#[test]
fn a_lease_revoked_while_its_checkpoint_is_cleared_cannot_be_renewed() {
    let backend = MemBackend::new();
    let lessor = primary(&backend);
    let id = LeaseId::new(1);
    let mut tx = backend.begin();
    lessor.grant(&mut tx, id, 1000, at(0)).unwrap();
    lessor.checkpoint(&mut tx, Checkpoint { id, remaining_ttl: 700 }, at(300));

    assert!(matches!(lessor.renew(id, at(301)), Err(Error::Checkpointed(_))));
    lessor.revoke(&mut tx, id).unwrap();
    lessor.checkpoint(&mut tx, Checkpoint { id, remaining_ttl: 0 }, at(302));
    assert!(matches!(lessor.renew(id, at(302)), Err(Error::NotFound(_))));
    assert!(!lessor.contains(id), "a late checkpoint does not recreate the lease");
    backend.commit(tx).unwrap();
    assert!(Lessor::open(&backend, Options::default()).unwrap().is_empty());
}

/// An expired lease may be revoked at any moment, so a renewal must fail.
#[test]
fn an_expired_lease_cannot_be_renewed() {
    let backend = MemBackend::new();
    let lessor = primary(&backend);
    lessor.grant(&mut backend.begin(), LeaseId::new(1), 10, at(0)).unwrap();
    assert!(matches!(lessor.renew(LeaseId::new(1), at(10)), Err(Error::Expired(_))));
    assert_eq!(lessor.expired(at(10), 1), [LeaseId::new(1)]);
    assert!(matches!(lessor.renew(LeaseId::new(1), at(10)), Err(Error::Expired(_))));
    // A new primary may extend the lease, because its revocation was never committed.
    lessor.demote();
    lessor.promote(at(11), at(1));
    assert_eq!(lessor.renew(LeaseId::new(1), at(11)).unwrap(), 10);
}

/// A renewal read the clock, was delayed, and ran after the lease had been returned as expired. The client
/// was told that its lease was alive, and then the revocation was applied.
#[test]
fn a_delayed_renewal_of_a_lease_returned_as_expired_fails() {
    let backend = MemBackend::new();
    let lessor = primary(&backend);
    lessor.grant(&mut backend.begin(), LeaseId::new(1), 10, at(0)).unwrap();
    assert_eq!(lessor.expired(at(10), 1), [LeaseId::new(1)]);
    assert!(matches!(lessor.renew(LeaseId::new(1), at(9)), Err(Error::Expired(_))));
}

/// #9395, #13294, #15247: an old leader that did not know of its deposition kept revoking leases.
#[test]
fn a_demoted_member_returns_no_expired_leases_or_checkpoints() {
    let backend = MemBackend::new();
    let lessor = primary(&backend);
    lessor.grant(&mut backend.begin(), LeaseId::new(1), 1000, at(0)).unwrap();
    lessor.demote();
    assert!(lessor.expired(at(5000), 10).is_empty());
    assert!(lessor.checkpoints_due(at(5000), 10).is_empty());
    assert_eq!(lessor.next_expiry(), None);
}

/// #12105: revoking 900,000 leases that expired together took ten minutes. Here all due leases are returned
/// at once, in batches.
#[test]
fn leases_that_expire_together_are_all_returned_without_delay() {
    let backend = MemBackend::new();
    let lessor = primary(&backend);
    let mut tx = backend.begin();
    for id in 1..=20_000 {
        lessor.grant(&mut tx, LeaseId::new(id), 10, at(0)).unwrap();
    }
    let mut seen = 0;
    loop {
        let batch = lessor.expired(at(10), 1000);
        if batch.is_empty() {
            break;
        }
        assert_eq!(batch.len(), 1000);
        for id in batch {
            lessor.revoke(&mut tx, id).unwrap();
            seen += 1;
        }
    }
    assert_eq!((seen, lessor.len(), lessor.next_expiry()), (20_000, 0, None));
}

/// #9496: after an election all clients reconnect at about the same time; without spreading, all leases then
/// expired together.
#[test]
fn a_new_primary_spreads_the_expiries_of_many_leases() {
    let backend = MemBackend::new();
    let lessor = Lessor::open(&backend, Options::default()).unwrap();
    let mut tx = backend.begin();
    for id in 1..=3000 {
        lessor.grant(&mut tx, LeaseId::new(id), 10, at(0)).unwrap();
    }
    lessor.promote(at(100), at(1));
    let due: Vec<usize> = (110..=116).map(|second| lessor.expired(at(second), 10_000).len()).collect();
    assert_eq!(due, [0, 750, 750, 750, 750, 0, 0]);
}

/// With the retry interval set to the maximum, to disable retries, adding it to the clock overflowed and
/// caused a panic.
#[test]
fn an_expired_lease_is_returned_once_if_retries_are_disabled() {
    let backend = MemBackend::new();
    let options = Options { revoke_retry: Duration::MAX, ..Options::default() };
    let lessor = Lessor::open(&backend, options).unwrap();
    lessor.promote(at(0), Duration::ZERO);
    lessor.pause(at(1));
    assert!(lessor.resume(at(2)));
    lessor.grant(&mut backend.begin(), LeaseId::new(1), 10, at(3)).unwrap();
    assert_eq!(lessor.expired(at(13), 10), [LeaseId::new(1)]);
    assert!(lessor.expired(at(1_000_000), 10).is_empty());
    assert_eq!(lessor.next_expiry(), Some(Duration::MAX));
}

/// A snapshot replaces all leases; queue entries of the old ones must not remain.
#[test]
fn a_reset_removes_leases_that_are_not_in_the_snapshot() {
    let old = MemBackend::new();
    let new = MemBackend::new();
    let lessor = primary(&old);
    lessor.grant(&mut old.begin(), LeaseId::new(1), 10, at(0)).unwrap();
    let mut tx = new.begin();
    Lessor::open(&new, Options::default()).unwrap().grant(&mut tx, LeaseId::new(2), 20, at(0)).unwrap();
    new.commit(tx).unwrap();
    lessor.reset(&new, [(LeaseId::new(1), "without a lease"), (LeaseId::new(2), "kept")]).unwrap();
    assert_eq!(lessor.leases(), [LeaseId::new(2)]);
    assert_eq!(lessor.keys(LeaseId::new(2)).unwrap(), ["kept"]);
    assert!(lessor.expired(at(100), 10).is_empty(), "not primary after a reset");
    lessor.promote(at(100), at(0));
    assert_eq!(lessor.expired(at(120), 10), [LeaseId::new(2)]);
}
