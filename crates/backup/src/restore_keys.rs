//! Writes the keys of one prefix from a restored state into a running cluster.

use std::collections::VecDeque;
use std::time::Duration;

use api::mvccpb::KeyValue;
use api::{LeaseId, status};
use bytes::Bytes;
use client::{Client, Compare, Delete, Op, Put, Txn};
use futures_util::{StreamExt as _, stream};
use mvcc::RangeOptions;

use crate::{Restored, Result};

/// The number of keys that are read at a time, from each side.
const PAGE_KEYS: u16 = 256;
/// The number of writes in flight. With the largest values they fit into a member's 64 MiB for proposals.
const IN_FLIGHT: usize = 32;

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
    /// The timeout of each call.
    pub timeout: Duration,
}

impl KeyOptions {
    /// Options that only compare the keys with this prefix.
    pub fn new(prefix: impl Into<Bytes>) -> Self {
        let (prefix, timeout) = (prefix.into(), Duration::from_secs(5));
        Self { prefix, delete_newer: false, write: false, unchanged_since: i64::MAX, timeout }
    }

    async fn within<T>(&self, call: impl IntoFuture<Output = client::Result<T>>) -> client::Result<T> {
        tokio::time::timeout(self.timeout, call.into_future())
            .await
            .unwrap_or(Err(client::Error::DeadlineExceeded))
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
    /// Compares the keys with a prefix with those of a cluster, and reports each in the order of the keys. Each write is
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
        let reader = self.replica.reader();
        let mut range = RangeOptions::prefix(options.prefix.clone());
        range.limit = PAGE_KEYS.into();
        let mut pages = client.get(options.prefix.clone()).prefix().pages(PAGE_KEYS.into());
        let (mut old, mut live) = (VecDeque::<KeyValue>::new(), VecDeque::<KeyValue>::new());
        let (mut has_more_old, mut has_more_live) = (true, true);
        while has_more_old || has_more_live {
            if has_more_old && old.is_empty() {
                let page = reader.range(&range)?;
                (old, has_more_old) = (page.key_values()?.into(), page.more);
                range.key = old.back().map(|last| [&last.key[..], &[0]].concat().into()).unwrap_or_default();
            }
            if has_more_live && live.is_empty() {
                let page = options.within(pages.next()).await?;
                has_more_live = page.is_some();
                live.extend(page.into_iter().flat_map(|page| page.kvs));
            }
            let mut pairs = Vec::new();
            while !(old.is_empty() && has_more_old || live.is_empty() && has_more_live)
                && let Some(key) =
                    [old.front(), live.front()].into_iter().flatten().map(|kv| kv.key.clone()).min()
            {
                let take = |side: &mut VecDeque<KeyValue>| {
                    side.front().is_some_and(|kv| kv.key == key).then(|| side.pop_front())?
                };
                let (old, live) = (take(&mut old), take(&mut live));
                pairs.push((key, old, live));
            }
            let restores = stream::iter(pairs).map(|(key, old, live)| async {
                (key.clone(), restore(client, options, key, old, live).await)
            });
            let (mut results, mut failure) = (restores.buffered(IN_FLIGHT), None);
            while let Some((key, result)) = results.next().await {
                match result {
                    Ok(outcome) => report(&key, outcome),
                    Err(error) => failure = failure.or(Some(error)),
                }
            }
            failure.map_or(Ok(()), Err)?;
        }
        Ok(())
    }
}

async fn restore(
    client: &Client,
    options: &KeyOptions,
    key: Bytes,
    old: Option<KeyValue>,
    live: Option<KeyValue>,
) -> client::Result<KeyOutcome> {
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
    if live.as_ref().is_some_and(|live| live.mod_revision > options.unchanged_since) {
        return Ok(KeyOutcome::Conflict);
    }
    if !options.write {
        return Ok(outcome);
    }
    let unchanged = Compare::mod_revision(key).equal(live.map_or(0, |live| live.mod_revision));
    match options.within(client.txn(Txn::new().when([unchanged]).then([write]))).await {
        Ok(response) => Ok(if response.succeeded { outcome } else { KeyOutcome::Conflict }),
        Err(error) if error.is(status::LEASE_NOT_FOUND) => Ok(KeyOutcome::LeaseEnded),
        Err(error) if error.is(status::REQUEST_TOO_LARGE) => Ok(KeyOutcome::TooLarge),
        Err(error) => Err(error),
    }
}
