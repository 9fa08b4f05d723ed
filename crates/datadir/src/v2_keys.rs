//! Writes the v2 store of an etcd up to 3.5 into the state of a new member.

use std::sync::Arc;
use std::time::Duration;

use api::LeaseId;
use backend::Backend;

use crate::error::Result;
use crate::{Identity, open_for_replay};

/// The first ID for leases of v2 nodes. etcd chooses IDs at random, and clients small ones.
const FIRST_LEASE: i64 = 0x7632_0000_0000_0000;

/// Adds the keys, users and roles of the v2 API in one revision. Its clients remember indexes, which are
/// revisions here, so the revision rises to the last index if it is lower. Returns the revision and the number
/// of keys.
pub(crate) fn add(old: &v2::Replay, identity: Identity, backend: Arc<dyn Backend>) -> Result<(i64, u64)> {
    mvcc::raise_revision(&*backend, old.index() - 1)?;
    let machine = open_for_replay(backend, identity)?;
    let state = Arc::clone(machine.state());
    let mut store = machine.into_store();
    let mut txn = store.write();
    let mut lease = FIRST_LEASE;
    let grant = |ttl| loop {
        lease += 1;
        let granted = state.lessor.grant(txn.tx(), LeaseId::new(lease), ttl, Duration::ZERO);
        if !matches!(granted, Err(lease::Error::Exists(_))) {
            break lease;
        }
    };
    for put in old.finish(grant) {
        txn.put(put.key, put.value, LeaseId::new(put.lease))?;
    }
    txn.end_request();
    txn.commit()?;
    Ok((state.reader.revision(), state.reader.keys()))
}
