//! A barrier: a key that holds back all who wait for it until it is deleted.

use bytes::Bytes;

use crate::concurrency::candidate::deleted;
use crate::{Client, Compare, Error, Put, Result, Txn};

impl Client {
    /// The barrier with this key.
    #[must_use]
    pub fn barrier(&self, key: impl Into<Bytes>) -> Barrier {
        Barrier { client: self.clone(), key: key.into() }
    }
}

/// A barrier. While it is held, [`wait`](Self::wait) does not return.
#[derive(Clone, Debug)]
pub struct Barrier {
    client: Client,
    key: Bytes,
}

impl Barrier {
    /// Closes the barrier. It stays closed until it is released, even if this program ends.
    ///
    /// # Cancel safety
    /// Not cancel safe: the barrier may have been closed. This client's next `hold` or `release` waits for
    /// the dropped call, for up to five seconds.
    ///
    /// # Errors
    /// [`Error::KeyExists`] if it is closed already.
    pub async fn hold(&self) -> Result<()> {
        let is_free = Compare::version(self.key.clone()).equal(0);
        let txn = Txn::new().when([is_free]).then([Put::new(self.key.clone(), "")]);
        match self.client.txn_in_order(self.key.clone(), txn).await?.succeeded {
            true => Ok(()),
            false => Err(Error::KeyExists { key: self.key.clone() }),
        }
    }

    /// Opens the barrier for all who wait, and for those that come later.
    ///
    /// # Cancel safety
    /// Not cancel safe: the barrier may have been opened. This client's next `hold` or `release` waits for
    /// the dropped call, for up to five seconds.
    ///
    /// # Errors
    /// Any of [`Error`].
    pub async fn release(&self) -> Result<()> {
        let client = self.client.clone();
        let key = self.key.clone();
        self.client.write_in_order(key.clone(), async move { client.delete(key).await.map(drop) }).await
    }

    /// Waits until the barrier is open.
    ///
    /// # Cancel safety
    /// Cancel safe.
    ///
    /// # Errors
    /// Any of [`Error`].
    pub async fn wait(&self) -> Result<()> {
        loop {
            let found = self.client.get(self.key.clone()).keys_only().await?;
            if found.kvs.is_empty() {
                return Ok(());
            }
            let revision = found.header.map_or(0, |header| header.revision);
            // If it was closed again at once, `get` finds the new key.
            deleted(&self.client, self.key.clone(), revision).await?;
        }
    }
}
