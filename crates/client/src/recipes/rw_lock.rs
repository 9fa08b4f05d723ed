//! A read-write lock.
//!
//! Each request has a key of its own below `NAME/read/` or `NAME/write/`. A reader waits for older writers, a
//! writer for all older keys. So requests are served in order, and readers cannot keep a writer waiting
//! forever.

use bytes::Bytes;

use crate::{Lock, Result, Session};

impl Session {
    /// Acquires the read-write lock with this name for reading, together with other readers. Waits until the
    /// writers that asked before have released it.
    ///
    /// The lock is not reentrant: a second call in the same session waits like any other.
    ///
    /// ```no_run
    /// # async fn example(session: etcd_rs_client::Session) -> etcd_rs_client::Result<()> {
    /// // Unlike the `Lock`, its guard releases the lock when dropped.
    /// let _guard = session.read_lock("catalog").await?.into_guard();
    /// # Ok(()) }
    /// ```
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future leaves the queue.
    ///
    /// # Errors
    /// As [`lock`](Self::lock).
    pub async fn read_lock(&self, name: impl AsRef<[u8]>) -> Result<Lock> {
        let name = name.as_ref();
        self.lock_with_unique_key(&below(name, "/read"), below(name, "/write/")).await
    }

    /// Acquires the read-write lock with this name for writing, alone. Waits until all that asked before have
    /// released it, readers of this session included.
    ///
    /// Use [`Lock::into_guard`] to release the lock on drop.
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future leaves the queue.
    ///
    /// # Errors
    /// As [`lock`](Self::lock).
    pub async fn write_lock(&self, name: impl AsRef<[u8]>) -> Result<Lock> {
        let name = name.as_ref();
        self.lock_with_unique_key(&below(name, "/write"), below(name, "/")).await
    }
}

fn below(name: &[u8], rest: &str) -> Bytes {
    [name, rest.as_bytes()].concat().into()
}
