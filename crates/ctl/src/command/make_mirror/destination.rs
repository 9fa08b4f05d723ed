//! Writes to the destination cluster.

use std::collections::HashSet;

use api::mvccpb::event::EventType;
use api::mvccpb::{Event, KeyValue};
use client::{Client, Delete, Op, Put, Result, Txn};
use futures_util::{StreamExt as _, stream};

use super::persist::persist;
use super::{MirrorPlan, Tally};

/// The number of concurrent puts during the initial copy. Each key occurs once, so their order does not
/// matter.
const WRITES: usize = 32;

/// Writes to the destination and retries until each write succeeds.
pub(super) struct Destination<'a> {
    client: Client,
    mapping: Mapping,
    max_txn_ops: usize,
    tally: &'a Tally,
}

impl<'a> Destination<'a> {
    pub(super) fn new(client: Client, plan: &MirrorPlan, tally: &'a Tally) -> Self {
        let mapping = Mapping { from: plan.prefix.clone(), to: plan.dest_prefix.clone() };
        Self { client, mapping, max_txn_ops: plan.max_txn_ops, tally }
    }

    /// The source revision up to which all changes are applied.
    pub(super) fn revision(&self) -> i64 {
        self.tally.revision.get()
    }

    /// Records that all changes up to this source revision are applied.
    pub(super) fn reached(&self, revision: i64) {
        self.tally.revision.set(self.revision().max(revision));
    }

    /// Puts keys, each at a revision of its own.
    pub(super) async fn put(&self, kvs: Vec<KeyValue>) -> Result<()> {
        let mut writes = stream::iter(kvs).map(|kv| self.put_one(kv)).buffer_unordered(WRITES);
        while let Some(written) = writes.next().await {
            written?;
            self.tally.add(1);
        }
        Ok(())
    }

    async fn put_one(&self, kv: KeyValue) -> Result<()> {
        let key = self.mapping.key(&kv.key);
        persist(async || self.client.put(key.clone(), kv.value.clone()).await).await.map(drop)
    }

    /// Applies events. The events of one source revision become one transaction, unless they exceed
    /// `max_txn_ops`.
    pub(super) async fn apply(&self, events: &[Event]) -> Result<()> {
        for revision in events.chunk_by(|one, next| revision(one) == revision(next)) {
            let last = last_of_each_key(revision);
            self.tally.add(revision.len() - last.len());
            for ops in last.chunks(self.max_txn_ops) {
                let txn: Vec<Op> = ops.iter().map(|event| self.mapping.op(event)).collect();
                persist(async || self.client.txn(Txn::new().then(txn.clone())).await).await?;
                self.tally.add(ops.len());
            }
            self.reached(self::revision(&revision[0]));
        }
        Ok(())
    }
}

/// A revision may change a key twice, as a delete of all keys and a put do. The destination would reject both changes in
/// one transaction.
fn last_of_each_key(events: &[Event]) -> Vec<&Event> {
    let mut keys = HashSet::new();
    let is_last = |event: &&Event| keys.insert(event.kv.as_ref().map(|kv| kv.key.clone()));
    let mut last = Vec::from_iter(events.iter().rev().filter(is_last));
    last.reverse();
    last
}

fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// Replaces the prefix of the keys.
struct Mapping {
    from: String,
    to: String,
}

impl Mapping {
    fn key(&self, key: &[u8]) -> Vec<u8> {
        let rest = key.strip_prefix(self.from.as_bytes()).unwrap_or(key);
        [self.to.as_bytes(), rest].concat()
    }

    fn op(&self, event: &Event) -> Op {
        let kv = event.kv.clone().unwrap_or_default();
        let key = self.key(&kv.key);
        match event.r#type() {
            EventType::Put => Put::new(key, kv.value).into(),
            EventType::Delete => Delete::new(key).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_prefix_is_replaced() {
        let mapping = |from: &str, to: &str| Mapping { from: from.to_owned(), to: to.to_owned() };
        assert_eq!(mapping("a/", "b/").key(b"a/a/x"), b"b/a/x");
        assert_eq!(mapping("", "b/").key(b"x\xff"), b"b/x\xff");
        assert_eq!(mapping("a", "").key(b"ax"), b"x");
        assert_eq!(mapping("a", "").key(b"a"), b"");
    }
}
