//! Writes that time out while there is no leader. None of them may take effect when there is one again,
//! because it would overwrite newer writes of other clients.

use std::collections::BTreeSet;
use std::time::Duration;

use api::etcdserverpb::StatusRequest;
use futures_util::future::join_all;
use tonic::Request;

use super::{FaultTarget, find};
use crate::{Cluster, eventually, pairs, put, range};

/// The timeout of these writes.
const WRITE_TIMEOUT: Duration = Duration::from_millis(300);
/// More writes than a member proposes at once.
const WRITES: usize = 12;

/// Suspends all other members, lets writes to the remaining one time out, and checks that none of them takes
/// effect later.
pub(super) async fn strand(cluster: &Cluster, target: FaultTarget) {
    let awake = find(cluster, target).await;
    let mut others = cluster.running();
    others.retain(|other| *other != awake);
    others.iter().for_each(|other| cluster[*other].signal("STOP"));
    eventually("a member that knows of no leader", async || {
        let status = cluster[awake].maintenance().status(StatusRequest {}).await.ok()?;
        (status.into_inner().leader == 0).then_some(())
    })
    .await;
    let refused = join_all((0..WRITES).map(|number| gives_up(cluster, awake, number))).await;
    others.iter().for_each(|other| cluster[*other].signal("CONT"));
    assert!(refused.into_iter().all(|refused| refused), "a write was acknowledged without a quorum");

    for number in 0..WRITES {
        write_newer(cluster, others[0], number).await;
    }
    // A member proposes its writes in order. When these are done, no older one is pending.
    for number in WRITES..2 * WRITES {
        write_newer(cluster, awake, number).await;
    }
    let all = range("stranded/", "stranded0");
    let found = eventually("a read", async || cluster[awake].kv().range(all.clone()).await.ok()).await;
    let newer: Vec<_> = (0..2 * WRITES).map(|number| format!("stranded/{number}=newer")).collect();
    let found: BTreeSet<_> = pairs(&found.into_inner().kvs).into_iter().collect();
    assert_eq!(found, newer.into_iter().collect(), "a write took effect after its timeout");
}

/// Sends a write that must fail. Every second client sends its deadline to the server. Returns whether the
/// write failed.
async fn gives_up(cluster: &Cluster, member: usize, number: usize) -> bool {
    let mut request = Request::new(put(&format!("stranded/{number}"), "too late"));
    if number.is_multiple_of(2) {
        request.set_timeout(WRITE_TIMEOUT);
    }
    let mut kv = cluster[member].kv();
    !matches!(tokio::time::timeout(WRITE_TIMEOUT, kv.put(request)).await, Ok(Ok(_)))
}

async fn write_newer(cluster: &Cluster, member: usize, number: usize) {
    let request = put(&format!("stranded/{number}"), "newer");
    eventually("a write", async || cluster[member].kv().put(request.clone()).await.ok()).await;
}
