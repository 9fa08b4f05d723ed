//! Software transactional memory: code that reads and writes keys as if it were alone.
//!
//! Writes are collected and sent as one transaction, which compares what was read. If another client has
//! changed it meanwhile, the code runs again with the new values.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use api::LeaseId;
use api::etcdserverpb::TxnResponse;
use api::etcdserverpb::response_op::Response;
use api::mvccpb::KeyValue;
use bytes::Bytes;

use crate::{Client, Compare, Delete, Error, Get, Op, Put, Result, Txn};

/// How a transaction may be affected by others that run at the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    /// As [`Serializable`](Self::Serializable). In addition, the transaction runs again if a key that it
    /// writes, but did not read, has changed since its first read.
    #[default]
    SerializableSnapshot,
    /// All reads are of the revision of the first one, and nothing that was read may have changed at the end.
    Serializable,
    /// Reads may be of different revisions, but nothing that was read may have changed at the end.
    RepeatableReads,
    /// Reads return some committed value, which may have changed at the end. The transaction runs once.
    ReadCommitted,
}

impl Isolation {
    fn reads_one_revision(self) -> bool {
        matches!(self, Self::SerializableSnapshot | Self::Serializable)
    }
}

impl Client {
    /// Runs code that reads and writes keys, and commits its writes together if nothing that it has read was
    /// changed by others. Otherwise the code runs again. It must therefore have no other effects.
    ///
    /// The code may return errors of your own. Where the compiler cannot infer their type, end it with
    /// `Ok::<_, Error>(())`.
    ///
    /// ```no_run
    /// # async fn example(client: etcd_rs_client::Client) -> etcd_rs_client::Result<()> {
    /// let swap = client.stm(async |keys| {
    ///     let a = keys.get("a").await?;
    ///     let b = keys.get("b").await?;
    ///     keys.put("a", b.unwrap_or_default());
    ///     keys.put("b", a.unwrap_or_default());
    ///     Ok(())
    /// });
    /// swap.await
    /// # }
    /// ```
    ///
    /// # Cancel safety
    /// Not cancel safe: all writes or none may have taken effect.
    ///
    /// # Errors
    /// The error of the code, which writes nothing then, or any of [`Error`]. After
    /// [`Code::Unavailable`](crate::Code::Unavailable) or [`Error::DeadlineExceeded`] the writes may have
    /// taken effect.
    pub async fn stm<T, E, F>(&self, code: impl FnMut(Stm) -> F) -> Result<T, E>
    where
        E: From<Error>,
        F: Future<Output = Result<T, E>>,
    {
        self.stm_with(Isolation::default(), code).await
    }

    /// Like [`stm`](Self::stm), with another isolation level.
    ///
    /// # Cancel safety
    /// As [`stm`](Self::stm).
    ///
    /// # Errors
    /// As [`stm`](Self::stm).
    pub async fn stm_with<T, E, F>(
        &self,
        isolation: Isolation,
        mut code: impl FnMut(Stm) -> F,
    ) -> Result<T, E>
    where
        E: From<Error>,
        F: Future<Output = Result<T, E>>,
    {
        let mut state = AccessSets::default();
        loop {
            let state_of_attempt = Arc::new(Mutex::new(state));
            let stm = Stm { client: self.clone(), isolation, state: state_of_attempt };
            let outcome = code(stm.clone()).await;
            if stm.state().is_compacted {
                state = AccessSets::default();
                continue;
            }
            let value = outcome?;
            match stm.commit().await? {
                None => return Ok(value),
                Some(again) => state = again,
            }
        }
    }
}

/// The keys as a transaction sees them. Created by [`Client::stm`].
#[derive(Clone, Debug)]
pub struct Stm {
    client: Client,
    isolation: Isolation,
    /// Locked only for single reads and writes.
    state: Arc<Mutex<AccessSets>>,
}

/// What a transaction has read and written so far.
#[derive(Debug, Default)]
struct AccessSets {
    /// The revision of all reads; 0 before the first one.
    revision: i64,
    reads: BTreeMap<Bytes, Option<KeyValue>>,
    writes: BTreeMap<Bytes, Write>,
    /// Values that were read when the previous attempt failed. They count as read only when they are used.
    prefetched: BTreeMap<Bytes, Option<KeyValue>>,
    /// Whether the revision of the reads was compacted, so that the code must run again.
    is_compacted: bool,
}

#[derive(Clone, Debug)]
enum Write {
    Put(Bytes, LeaseId),
    Delete,
}

impl Stm {
    fn state(&self) -> MutexGuard<'_, AccessSets> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The value of a key; `None` if it does not exist. Includes the writes of this transaction.
    ///
    /// # Errors
    /// Any of [`Error`]. The code should return it.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>> {
        let key = key.into();
        match self.state().writes.get(&key) {
            Some(Write::Put(value, _)) => return Ok(Some(value.clone())),
            Some(Write::Delete) => return Ok(None),
            None => {}
        }
        Ok(self.read(key).await?.map(|kv| kv.value))
    }

    /// The mod revision of a key; 0 if it does not exist. Ignores the writes of this transaction.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn revision(&self, key: impl Into<Bytes>) -> Result<i64> {
        Ok(self.read(key.into()).await?.map_or(0, |kv| kv.mod_revision))
    }

    /// Reads several keys in one request, so that [`get`](Self::get) need not ask for each.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn prefetch<K: Into<Bytes>>(&self, keys: impl IntoIterator<Item = K>) -> Result<()> {
        self.fetch(keys.into_iter().map(Into::into).collect()).await
    }

    /// Sets the value of a key.
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.put_with_lease(key, value, LeaseId::NONE);
    }

    /// Sets the value of a key, and attaches the key to a lease.
    pub fn put_with_lease(&self, key: impl Into<Bytes>, value: impl Into<Bytes>, lease: LeaseId) {
        self.state().writes.insert(key.into(), Write::Put(value.into(), lease));
    }

    /// Deletes a key.
    pub fn delete(&self, key: impl Into<Bytes>) {
        self.state().writes.insert(key.into(), Write::Delete);
    }

    async fn read(&self, key: Bytes) -> Result<Option<KeyValue>> {
        self.fetch(vec![key.clone()]).await?;
        Ok(self.state().reads.get(&key).cloned().flatten())
    }

    /// Adds the keys to those that were read.
    async fn fetch(&self, mut keys: Vec<Bytes>) -> Result<()> {
        while !self.try_fetch(&mut keys).await? {}
        Ok(())
    }

    /// Returns false if a concurrent read has chosen another revision for the transaction.
    async fn try_fetch(&self, keys: &mut Vec<Bytes>) -> Result<bool> {
        let revision = {
            let AccessSets { revision, reads, prefetched, .. } = &mut *self.state();
            keys.retain(|key| match prefetched.remove(key) {
                Some(kv) => {
                    reads.insert(key.clone(), kv);
                    false
                }
                None => !reads.contains_key(key),
            });
            if self.isolation.reads_one_revision() { *revision } else { 0 }
        };
        if keys.is_empty() {
            return Ok(true);
        }
        let gets = keys.iter().map(|key| self.get_at(key.clone(), revision));
        let response = self.client.txn(Txn::new().then(gets)).await;
        let mut state = self.state();
        let response = response.inspect_err(|error| state.is_compacted = error.is(api::status::COMPACTED))?;
        let newest = response.header.as_ref().map_or(0, |header| header.revision);
        if state.revision == 0 {
            state.revision = newest;
        } else if self.isolation.reads_one_revision() && revision == 0 && newest != state.revision {
            return Ok(false);
        }
        for (key, kv) in keys.drain(..).zip(values(response)) {
            // Another call may have read the key meanwhile, and its caller has that value.
            state.reads.entry(key).or_insert(kv);
        }
        Ok(true)
    }

    fn get_at(&self, key: Bytes, revision: i64) -> Get {
        let get = Get::new(key).revision(revision);
        // The end of the transaction compares the values, or needs none that are up to date. A member that
        // lags behind may not have the revision of the first read yet, though.
        if self.isolation.reads_one_revision() { get } else { get.serializable() }
    }

    /// Sends the writes. If another client has changed what was read, returns the state for the next attempt.
    async fn commit(&self) -> Result<Option<AccessSets>> {
        let (keys, txn) = {
            let state = self.state();
            let keys: Vec<Bytes> = state.reads.keys().cloned().collect();
            let writes = state.writes.iter().map(|(key, write)| write.op(key.clone()));
            let txn = Txn::new().when(state.conflicts(self.isolation)).then(writes);
            (keys.clone(), txn.otherwise(keys.into_iter().map(Get::new)))
        };
        let response = self.client.txn(txn).await?;
        if response.succeeded {
            return Ok(None);
        }
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let prefetched = keys.into_iter().zip(values(response)).collect();
        Ok(Some(AccessSets { revision, prefetched, ..AccessSets::default() }))
    }
}

impl AccessSets {
    /// What must be true for the writes to take effect.
    fn conflicts(&self, isolation: Isolation) -> Vec<Compare> {
        if isolation == Isolation::ReadCommitted {
            return Vec::new();
        }
        let unchanged = |(key, kv): (&Bytes, &Option<KeyValue>)| {
            Compare::mod_revision(key.clone()).equal(kv.as_ref().map_or(0, |kv| kv.mod_revision))
        };
        let mut conflicts: Vec<Compare> = self.reads.iter().map(unchanged).collect();
        if isolation == Isolation::SerializableSnapshot && self.revision != 0 {
            let only_written = self.writes.keys().filter(|key| !self.reads.contains_key(*key));
            let since = self.revision + 1;
            conflicts.extend(only_written.map(|key| Compare::mod_revision(key.clone()).less(since)));
        }
        conflicts
    }
}

impl Write {
    fn op(&self, key: Bytes) -> Op {
        match self {
            Self::Put(value, lease) => Put::new(key, value.clone()).lease(*lease).into(),
            Self::Delete => Delete::new(key).into(),
        }
    }
}

/// The responses to reads of single keys.
fn values(response: TxnResponse) -> impl Iterator<Item = Option<KeyValue>> {
    response.responses.into_iter().map(|response| match response.response {
        Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
        _ => None,
    })
}
