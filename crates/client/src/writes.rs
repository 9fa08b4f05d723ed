//! Keeps a client's writes to one key in order, even if their callers are dropped.
//!
//! Dropping a call does not recall its request, so the server could apply the request after the next one. The
//! writes of locks, elections and barriers therefore run as tasks, and the next write waits for the response.

use std::collections::BTreeMap;
use std::time::Duration;

use api::etcdserverpb::TxnResponse;
use bytes::Bytes;
use tokio::sync::{oneshot, watch};

use crate::{Client, Error, Result, Txn};

/// How long a write without a caller waits for its response. A silent member must not block the key for long.
pub(crate) const ABANDONED_WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of pending writes of each key.
#[derive(Debug, Default)]
pub(crate) struct Writes(watch::Sender<BTreeMap<Bytes, usize>>);

impl Writes {
    /// Registers a write that need not wait for others.
    pub(crate) fn begin(&self, key: Bytes) -> PendingWrite {
        self.0.send_if_modified(|counts| {
            *counts.entry(key.clone()).or_default() += 1;
            false
        });
        PendingWrite { counts: self.0.clone(), key }
    }

    /// Waits until the key has no pending write, and registers one.
    async fn begin_alone(&self, key: Bytes) -> PendingWrite {
        loop {
            let mut is_alone = false;
            self.0.send_if_modified(|counts| {
                is_alone = !counts.contains_key(&key);
                counts.entry(key.clone()).or_insert(1);
                false
            });
            if is_alone {
                return PendingWrite { counts: self.0.clone(), key };
            }
            self.wait_for_key(&key).await;
        }
    }

    /// Waits for the keys with this prefix that have a pending write now.
    pub(crate) async fn wait_for_prefix(&self, prefix: &Bytes) {
        let keys: Vec<Bytes> = {
            let counts = self.0.borrow();
            let from_prefix = counts.range(prefix.clone()..).map(|(key, _)| key);
            from_prefix.take_while(|key| key.starts_with(prefix)).cloned().collect()
        };
        for key in keys {
            self.wait_for_key(&key).await;
        }
    }

    async fn wait_for_key(&self, key: &Bytes) {
        // Cannot fail: the sender is in `self`.
        drop(self.0.subscribe().wait_for(|counts| !counts.contains_key(key)).await);
    }
}

/// A write that is pending until this is dropped.
#[derive(Debug)]
pub(crate) struct PendingWrite {
    counts: watch::Sender<BTreeMap<Bytes, usize>>,
    key: Bytes,
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        self.counts.send_if_modified(|counts| match counts.get_mut(&self.key) {
            Some(count @ 2..) => {
                *count -= 1;
                false
            }
            _ => counts.remove(&self.key).is_some(),
        });
    }
}

impl Client {
    /// Runs a transaction that writes the key, as [`write_in_order`](Self::write_in_order) does.
    pub(crate) async fn txn_in_order(&self, key: Bytes, txn: Txn) -> Result<TxnResponse> {
        let client = self.clone();
        self.write_in_order(key, Box::pin(async move { client.txn(txn).await })).await
    }

    /// Runs `write` after the pending writes of the key. Once it has started, it outlives its caller.
    pub(crate) async fn write_in_order<T: Send + 'static>(
        &self,
        key: Bytes,
        write: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let pending = self.core.writes.begin_alone(key).await;
        let (mut caller, outcome) = oneshot::channel();
        self.core.runtime.spawn(async move {
            let abandoned = async {
                caller.closed().await;
                tokio::time::sleep(ABANDONED_WRITE_TIMEOUT).await;
            };
            tokio::select! {
                outcome = write => drop(caller.send(outcome)),
                () = abandoned => {}
            }
            // Dropping an unwanted outcome may begin a cleanup. The key must stay pending until then.
            drop(pending);
        });
        outcome.await.unwrap_or(Err(Error::Closed))
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::time::{Instant, timeout};

    use super::*;
    use crate::ConnectOptions;

    #[tokio::test(start_paused = true)]
    async fn an_abandoned_write_delays_only_its_own_key_and_only_for_a_while() {
        let client = Client::connect(ConnectOptions::new(["127.0.0.1:0"])).await.unwrap();
        let silent = client.write_in_order("a".into(), pending::<Result<()>>());
        timeout(10 * ABANDONED_WRITE_TIMEOUT, silent).await.unwrap_err();
        let abandoned = Instant::now();
        client.write_in_order("b".into(), ready(Ok(()))).await.unwrap();
        assert_eq!(abandoned.elapsed(), Duration::ZERO);
        client.write_in_order("a".into(), ready(Ok(()))).await.unwrap();
        assert_eq!(abandoned.elapsed(), ABANDONED_WRITE_TIMEOUT);
    }
}
