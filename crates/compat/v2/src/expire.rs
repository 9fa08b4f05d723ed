//! Directories with a time to live.
//!
//! A file is attached to its lease, and so disappears with it. The content of a directory has leases of its
//! own or none, and must disappear at the same moment. So the lease deletes only a key in the directory, and
//! then the directory is deleted in one transaction.

use std::collections::BTreeMap;

use api::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest};
use api::mvccpb::event::EventType;
use futures_util::StreamExt as _;

use crate::error::Refusal;
use crate::member::Member;
use crate::node::{Action, Change, Stored, now};
use crate::path::{NodePath, Place, keys, place};
use crate::stats::Counters;
use crate::view::{Consistency, View, revision};
use crate::watch::occurrences;
use crate::write::{commit, delete, put, unchanged};

/// The number of keys that are read at once.
const PAGE: i64 = 1000;

/// Deletes directories whose lease has ended, until the member refuses a call or ends the watch. Several
/// members may do this at the same time.
pub(crate) async fn expire_directories<M: Member>(member: &M, counters: &Counters) -> Result<(), Refusal> {
    let (key, range_end) = keys();
    let from = revision(member).await? + 1;
    let mut responses = member.watch(key, range_end, from).await?;
    for directory in leaseless(member).await? {
        expire(member, &directory).await?;
    }
    while let Some(response) = responses.next().await.filter(|response| !response.canceled) {
        for event in &response.events {
            let Some(kv) = event.kv.as_ref().filter(|_| event.r#type() == EventType::Delete) else {
                continue;
            };
            if let Some(Place::Lease(directory)) = place(&kv.key) {
                expire(member, &directory).await?;
            }
        }
        let expired = occurrences(&response.events, now()).into_iter();
        counters.expired(expired.filter(|occurrence| occurrence.event.action == Action::Expire).count());
    }
    Ok(())
}

/// Returns the directories whose lease ended while this member did not watch.
async fn leaseless<M: Member>(member: &M) -> Result<Vec<NodePath>, Refusal> {
    let mut leases = BTreeMap::new();
    let (mut key, range_end) = keys();
    loop {
        let page = RangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            limit: PAGE,
            serializable: true,
            ..RangeRequest::default()
        };
        let answer: RangeResponse = member.call("/etcdserverpb.KV/Range", page).await?;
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
