//! Writes the keys of one prefix from a restored state into a running cluster.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use api::mvccpb::KeyValue;
use api::{LeaseId, status};
use bytes::Bytes;
use client::{Client, Compare, Delete, Op, Pages, Put, Txn};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;
use mvcc::RangeOptions;
use tokio::time::timeout;

use crate::{Restored, Result};

/// The number of keys that are listed at a time, without their values: from the restored state, and from the cluster.
const PAGE_KEYS: u16 = 256;
const LIVE_PAGE_KEYS: u32 = 10_000;
/// The number of keys in flight. Only their values are in memory.
const IN_FLIGHT: usize = 16;

/// Which keys to restore, and how.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct KeyOptions {
    /// The prefix; all keys if it is empty.
    pub prefix: Bytes,
    /// Whether to delete the keys that the restored state does not have.
    pub delete_newer: bool,
    /// Whether to write. Otherwise the outcomes are what would happen.
    pub write: bool,
    /// Keys that were put after this revision of the cluster stay as they are.
    pub unchanged_since: i64,
    /// The keys that the cluster has had at that revision or later. If one is missing, a client has deleted it meanwhile,
    /// and it stays deleted.
    pub existed: BTreeSet<Vec<u8>>,
    /// The timeout of each call.
    pub timeout: Duration,
}

impl KeyOptions {
    /// Options that only compare the keys with this prefix.
    pub fn new(prefix: impl Into<Bytes>) -> Self {
        let prefix = prefix.into();
        let timeout = Duration::from_secs(5);
        Self {
            prefix,
            delete_newer: false,
            write: false,
            unchanged_since: i64::MAX,
            existed: BTreeSet::new(),
            timeout,
        }
    }

    async fn within<T>(&self, call: impl IntoFuture<Output = client::Result<T>>) -> client::Result<T> {
        timeout(self.timeout, call.into_future()).await.unwrap_or(Err(client::Error::DeadlineExceeded))
    }
}

/// What has happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum KeyOutcome {
    /// The cluster has the same value and lease.
    Unchanged,
    /// The cluster did not have the key.
    Created,
    /// The cluster had another value or lease.
    Updated,
    /// The restored state does not have the key, and it was deleted.
    Deleted,
    /// The restored state does not have the key, and it stays.
    Newer,
    /// The key's lease has ended. Without the lease, a lock would be held for ever.
    LeaseEnded,
    /// Another client changed the key after it was compared, or after [`KeyOptions::unchanged_since`].
    Conflict,
    /// The value fitted into a put, but does not fit into a transaction.
    TooLarge,
}

impl Restored {
    /// Whether the restored state has a key with this prefix.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn has_prefix(&self, prefix: Bytes) -> Result<bool> {
        let mut range = RangeOptions::prefix(prefix);
        range.limit = 1;
        range.keys_only = true;
        Ok(!self.replay.reader().range(&range)?.key_values()?.is_empty())
    }

    /// Compares the restored keys under a prefix with a cluster's keys, and reports each in key order. Each write is
    /// a transaction of its own, so a call that has failed can be repeated.
    ///
    /// # Errors
    /// A call to the cluster failed. The writes that are known to have succeeded were reported.
    pub async fn restore_keys(
        &self,
        client: &Client,
        options: &KeyOptions,
        mut report: impl FnMut(&[u8], KeyOutcome),
    ) -> Result<()> {
        let reader = self.replay.reader();
        let mut range = RangeOptions::prefix(options.prefix.clone());
        range.limit = PAGE_KEYS.into();
        range.keys_only = true;
        loop {
            let page = reader.range(&range)?;
            let mut old: VecDeque<Bytes> = page.key_values()?.into_iter().map(|kv| kv.key).collect();
            let next = old.back().filter(|_| page.more).map(|last| Bytes::from([&last[..], &[0]].concat()));
            // etcd counts the whole range of a page under a lock, so the range ends where the restored page ends.
            let end = next.clone().unwrap_or_else(|| range.range_end.clone());
            let start = if range.key.is_empty() { Bytes::from_static(&[0]) } else { range.key.clone() };
            let mut pages = client
                .get(start)
                .range_end(end)
                .keys_only()
                .pages(LIVE_PAGE_KEYS)
                .byte_budget(Pages::BYTE_BUDGET);
            while let Some(live) = timeout(pages.timeout(options.timeout), pages.next())
                .await
                .map_err(|_| client::Error::DeadlineExceeded)??
            {
                let count = live.kvs.last().map_or(0, |last| old.partition_point(|key| *key <= last.key));
                let mut keys: Listing = old.drain(..count).map(|key| (key, None)).collect();
                keys.extend(live.kvs.into_iter().map(|kv| (kv.key.clone(), Some(kv))));
                restore_all(client, options, &reader, keys, &mut report).await?;
            }
            let missing = old.into_iter().map(|key| (key, None)).collect();
            restore_all(client, options, &reader, missing, &mut report).await?;
            let Some(next) = next else { return Ok(()) };
            range.key = next;
        }
    }
}

/// Keys, each with what the cluster has listed for it.
type Listing = BTreeMap<Bytes, Option<KeyValue>>;

async fn restore_all(
    client: &Client,
    options: &KeyOptions,
    reader: &mvcc::Reader,
    keys: Listing,
    report: &mut impl FnMut(&[u8], KeyOutcome),
) -> Result<()> {
    let mut keys = keys.into_iter();
    let mut in_flight = FuturesOrdered::new();
    let mut failure = None;
    loop {
        // After a failure, only the calls in flight are awaited.
        while failure.is_none()
            && in_flight.len() < IN_FLIGHT
            && let Some((key, live)) = keys.next()
        {
            in_flight
                .push_back(async move { (key.clone(), restore(client, options, reader, key, live).await) });
        }
        match in_flight.next().await {
            Some((key, Ok(outcome))) => report(&key, outcome),
            Some((_, Err(error))) => failure = failure.or(Some(error)),
            None => return failure.map_or(Ok(()), Err),
        }
    }
}

async fn restore(
    client: &Client,
    options: &KeyOptions,
    reader: &mvcc::Reader,
    key: Bytes,
    mut live: Option<KeyValue>,
) -> Result<KeyOutcome> {
    let old = reader.get(key.clone())?;
    let listed = live.as_ref().map(|live| live.mod_revision);
    if old.is_some() && live.is_some() {
        live = options.within(client.get(key.clone())).await?.kvs.pop();
    }
    let (outcome, write): (_, Op) = match (old, &live) {
        (Some(old), Some(live)) if (&old.value, old.lease) == (&live.value, live.lease) => {
            return Ok(KeyOutcome::Unchanged);
        }
        (Some(old), _) => {
            let lease = LeaseId::new(old.lease);
            if !lease.is_none() && options.within(client.lease_time_to_live(lease, false)).await?.ttl < 0 {
                return Ok(KeyOutcome::LeaseEnded);
            }
            let outcome = if live.is_some() { KeyOutcome::Updated } else { KeyOutcome::Created };
            (outcome, Put::new(old.key, old.value).lease(lease).into())
        }
        (None, _) if options.delete_newer => (KeyOutcome::Deleted, Delete::new(key.clone()).into()),
        (None, _) => return Ok(KeyOutcome::Newer),
    };
    drop(live);
    if listed.map_or_else(|| options.existed.contains(&key[..]), |put| put > options.unchanged_since) {
        return Ok(KeyOutcome::Conflict);
    }
    if !options.write {
        return Ok(outcome);
    }
    let unchanged = Compare::mod_revision(key).equal(listed.unwrap_or(0));
    match options.within(client.txn(Txn::new().when([unchanged]).then([write]))).await {
        Ok(response) => Ok(if response.succeeded { outcome } else { KeyOutcome::Conflict }),
        Err(error) if error.is(status::LEASE_NOT_FOUND) => Ok(KeyOutcome::LeaseEnded),
        Err(error) if error.is(status::REQUEST_TOO_LARGE) => Ok(KeyOutcome::TooLarge),
        Err(error) => Err(error.into()),
    }
}
