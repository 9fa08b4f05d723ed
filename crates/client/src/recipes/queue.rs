//! A queue: each item is given to one worker, in the order of arrival.
//!
//! An item is a key. A worker takes it by deleting it, in a transaction that fails if another worker was
//! faster.

use api::etcdserverpb::TxnResponse;
use api::etcdserverpb::response_op::Response;
use api::mvccpb::KeyValue;
use bytes::Bytes;

use crate::concurrency::candidate::{unique_key, unique_time};
use crate::error::is_transient;
use crate::retry::{Backoff, Repeat};
use crate::{Client, Compare, Delete, Error, FilterType, Put, Result, SortOrder, SortTarget, Txn};

/// How many keys a worker reads at once. If other workers take the first ones, it tries the next.
const CANDIDATES: i64 = 16;

impl Client {
    /// The queue with this name.
    #[must_use]
    pub fn queue(&self, name: impl Into<Bytes>) -> Queue {
        Queue { client: self.clone(), name: name.into() }
    }
}

/// A queue with any number of writers and workers, which lasts longer than all of them.
///
/// Delivery is at most once: `dequeue` removes the item, so it is lost if the worker crashes.
#[derive(Clone, Debug)]
pub struct Queue {
    client: Client,
    name: Bytes,
}

impl Queue {
    /// Adds an item at the end.
    ///
    /// # Cancel safety
    /// Not cancel safe: the item may have been added, or may be added shortly after.
    ///
    /// # Errors
    /// Any of [`Error`]. After [`Code::Unavailable`](crate::Code::Unavailable) or
    /// [`Error::DeadlineExceeded`] the item may have been added.
    pub async fn enqueue(&self, value: impl Into<Bytes>) -> Result<()> {
        let value = value.into();
        // Fails only if another client added an item in the same nanosecond.
        while !self.client.txn(create(unique_key(&self.name), value.clone())).await?.succeeded {}
        Ok(())
    }

    /// Removes the first item and returns it. Waits while the queue is empty.
    ///
    /// # Cancel safety
    /// Cancel safe: if the dropped call has removed an item, a background task puts it back, at the end of the queue.
    ///
    /// # Errors
    /// Any of [`Error`]. After [`Code::Unavailable`](crate::Code::Unavailable) or
    /// [`Error::DeadlineExceeded`] an item may have been removed without being returned.
    pub async fn dequeue(&self) -> Result<Bytes> {
        // Go's recipe reads all keys that begin with the name, and so takes the items of `jobs2` for items of
        // `jobs`.
        take(&self.client, [&self.name[..], b"/"].concat().into(), SortTarget::Mod).await
    }
}

/// Creates an item, unless its key exists.
fn create(key: Bytes, value: Bytes) -> Txn {
    Txn::new().when([Compare::version(key.clone()).equal(0)]).then([Put::new(key, value)])
}

/// Removes the first key with this prefix in the given order, and returns its value. Waits while there is
/// none.
pub(super) async fn take(client: &Client, prefix: Bytes, order: SortTarget) -> Result<Bytes> {
    loop {
        let first = client.get(prefix.clone()).prefix().keys_only().limit(CANDIDATES);
        let found = first.sort(order, SortOrder::Ascend).await?;
        let revision = found.header.map_or(0, |header| header.revision);
        let is_empty = found.kvs.is_empty();
        for kv in found.kvs {
            if let Some(item) = claim(client, kv, order).await? {
                return Ok(item.accept());
            }
        }
        if is_empty {
            let added = client.watch(prefix.clone()).prefix().filter(FilterType::Nodelete);
            added.start_revision(revision + 1).first_event().await?;
        }
    }
}

/// Deletes the key, unless it has changed. Returns `None` if another worker was faster.
async fn claim(client: &Client, kv: KeyValue, order: SortTarget) -> Result<Option<Item>> {
    let runtime = &client.core.runtime;
    let client = client.clone();
    // A task goes on if the caller is dropped. Otherwise the item could be deleted from the queue and lost.
    let claiming = runtime.spawn(async move {
        let is_there = Compare::mod_revision(kv.key.clone()).equal(kv.mod_revision);
        let txn = Txn::new().when([is_there]).then([Delete::new(kv.key).prev_kv()]);
        let removed = removed(client.txn(txn).await?);
        Ok(removed.map(|kv| Item { client, kv, order, accepted: false }))
    });
    claiming.await.map_err(|_| Error::Closed)?
}

fn removed(response: TxnResponse) -> Option<KeyValue> {
    match response.responses.into_iter().next()?.response? {
        Response::ResponseDeleteRange(deleted) => deleted.prev_kvs.into_iter().next(),
        _ => None,
    }
}

/// An item that was removed from the queue. If it is dropped before [`accept`](Self::accept), it is put back.
struct Item {
    client: Client,
    kv: KeyValue,
    order: SortTarget,
    accepted: bool,
}

impl Item {
    fn accept(mut self) -> Bytes {
        self.accepted = true;
        std::mem::take(&mut self.kv.value)
    }
}

impl Drop for Item {
    fn drop(&mut self) {
        if self.accepted {
            return;
        }
        let KeyValue { key, value, .. } = std::mem::take(&mut self.kv);
        let key = if self.order == SortTarget::Key { unique_neighbour(&key) } else { key };
        self.client.core.runtime.spawn(put_back(self.client.clone(), key, value));
    }
}

/// A new key that sorts next to this one. A priority queue reuses the numbers of removed items, so the key itself
/// may belong to another item.
fn unique_neighbour(key: &[u8]) -> Bytes {
    let last_part = key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
    let end =
        key[last_part..].iter().position(|byte| *byte == b'-').map_or(key.len(), |dash| last_part + dash);
    [&key[..end], format!("-{}", unique_time()).as_bytes()].concat().into()
}

async fn put_back(client: Client, key: Bytes, value: Bytes) {
    let mut backoff = Backoff::new();
    loop {
        // If a response is lost and another worker takes the item at once, a repetition adds it again. That
        // is less likely, and less harmful, than losing it.
        match client.txn_as(Repeat::Harmless, create(key.clone(), value.clone())).await {
            Err(error) if is_transient(&error) => backoff.pause().await,
            _ => return,
        }
    }
}
