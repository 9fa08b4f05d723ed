//! Directories with a time to live.
//!
//! A file is attached to its lease, and so disappears with it. The content of a directory has leases of its
//! own or none, and must disappear at the same moment. So the lease deletes only a key in the directory, and
//! then the directory is deleted in one transaction.

use std::collections::BTreeMap;
use std::time::Duration;

use api::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest};
use tokio::sync::mpsc;

use crate::error::Refusal;
use crate::member::Member;
use crate::node::{Action, Change, Stored};
use crate::path::{NodePath, Place, keys, place};
use crate::view::{Consistency, PAGE_KEYS, RANGE, View, page};
use crate::write::{commit, delete, put, unchanged};

/// The pause after the member has refused a call.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Deletes expired directories until the channel is closed. Several members may do this at the same time.
pub(crate) async fn expire_directories<M: Member>(
    member: &M,
    mut expired: mpsc::UnboundedReceiver<NodePath>,
) {
    // Each attempt begins with a search, which finds the directory of the failed attempt again.
    while let Err(refusal) = expire_all(member, &mut expired).await {
        tracing::warn!(%refusal, "cannot delete expired directories of the v2 API; trying again");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Deletes the directories whose lease has ended, and then those that it receives, until the member refuses a call.
async fn expire_all<M: Member>(
    member: &M,
    expired: &mut mpsc::UnboundedReceiver<NodePath>,
) -> Result<(), Refusal> {
    for directory in leaseless(member).await? {
        expire(member, &directory).await?;
    }
    while let Some(directory) = expired.recv().await {
        expire(member, &directory).await?;
    }
    Ok(())
}

/// Returns the directories whose lease ended while this member did not watch.
async fn leaseless<M: Member>(member: &M) -> Result<Vec<NodePath>, Refusal> {
    let mut leases = BTreeMap::new();
    let (mut key, range_end) = keys();
    loop {
        let range =
            RangeRequest { serializable: true, ..page(member, (key, range_end.clone()), 0, PAGE_KEYS) };
        let answer: RangeResponse = member.call(RANGE, range).await?;
        for kv in &answer.kvs {
            match place(&kv.key) {
                Some(Place::Directory(path)) if Stored::new(path.clone(), true, kv).lease != 0 => {
                    leases.insert(path, false);
                }
                Some(Place::Lease(path)) => _ = leases.insert(path, true),
                _ => {}
            }
        }
        match answer.kvs.last().filter(|_| answer.more) {
            Some(last) => key = [&last.key[..], b"\0"].concat().into(),
            None => break,
        }
    }
    Ok(leases.into_iter().filter(|(_, has_lease)| !has_lease).map(|(path, _)| path).collect())
}

/// Deletes a directory with its content, if it has a lease that has ended.
async fn expire<M: Member>(member: &M, path: &NodePath) -> Result<(), Refusal> {
    let Some(parent) = path.parent() else { return Ok(()) };
    let mut consistency = Consistency::Local;
    loop {
        let view = View::read(member, &parent, Some(path), consistency).await?;
        let Some(node) = view.node.filter(|node| node.dir && node.lease != 0) else { return Ok(()) };
        let change = Change { action: Action::Expire.into(), name: path.name().to_owned(), refresh: false };
        let txn = TxnRequest {
            compare: vec![unchanged(path.directory(), node.revision), unchanged(path.lease(), 0)],
            success: vec![delete(path.subtree()), put(parent.event(), &change, 0)],
            failure: Vec::new(),
        };
        let answer = commit(member, txn).await?;
        // If it failed from the current state, the directory has a new lease.
        if answer.succeeded || consistency == Consistency::Linearizable {
            return Ok(());
        }
        consistency = Consistency::Linearizable;
    }
}
