//! The handle of a database.

use std::panic::{self, AssertUnwindSafe};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use backend::{Backend, MemBackend};
use bytes::Bytes;
use host::JoinedThread;
use mvcc::{KeyValue, LeaseId, RangeOptions, RangeResult, Reader};
use tokio::sync::{oneshot, watch};

use crate::writer::{Job, JobQueue, Reply, Writer};
use crate::{Error, Result, Txn, WatchBuilder};

/// A database. Clones are handles to the same one, and dropping the last one closes it.
///
/// All calls can fail with [`Error::Storage`] and [`Error::Closed`]. Reads need a tokio runtime.
#[derive(Debug, Clone)]
pub struct Db(Arc<OpenDb>);

#[derive(Debug)]
struct OpenDb {
    jobs: JobQueue,
    /// The writer takes the reader away at its end, because it keeps the files open.
    reader: Arc<RwLock<Option<Reader>>>,
    _thread: JoinedThread,
}

impl Drop for OpenDb {
    fn drop(&mut self) {
        self.jobs.send(Job::Close);
    }
}

/// The keys of a range.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Listing {
    /// The keys with their values.
    pub kvs: Vec<KeyValue>,
    /// The number of keys in the range, regardless of the limit.
    pub count: i64,
    /// The revision of the database at the time of the read. A watch from the next one misses no later change.
    pub revision: i64,
}

impl Listing {
    pub(crate) fn new(found: &RangeResult) -> Result<Self> {
        Ok(Self { kvs: found.key_values()?, count: found.count, revision: found.revision })
    }
}

/// The options of a [`Db`].
#[derive(Debug, Clone)]
#[must_use]
pub struct DbBuilder {
    history: i64,
}

impl DbBuilder {
    /// Keeps at least this many old revisions, and compacts the rest. Default: 100,000. `u64::MAX` keeps all.
    pub fn history(self, revisions: u64) -> Self {
        Self { history: i64::try_from(revisions).unwrap_or(i64::MAX) }
    }

    /// As [`Db::open`].
    #[cfg(feature = "rocksdb")]
    pub async fn open(self, dir: impl AsRef<std::path::Path>) -> Result<Db> {
        let dir = dir.as_ref().to_owned();
        self.start(move || crate::journaled_backend::JournaledBackend::open(&dir)).await
    }

    /// As [`Db::in_memory`].
    pub async fn in_memory(self) -> Result<Db> {
        self.start(|| Ok(MemBackend::new())).await
    }

    async fn start<B: Backend>(
        self,
        open: impl FnOnce() -> backend::Result<B> + Send + 'static,
    ) -> Result<Db> {
        let ((ended, end), (opened, ready)) = (watch::channel(None), oneshot::channel());
        let ((jobs, queued), reader) = (JobQueue::new(end), Arc::new(RwLock::new(None)));
        let published = Arc::clone(&reader);
        let thread = JoinedThread::spawn("db-writer", move || {
            let publish = |reader| *published.write().unwrap_or_else(PoisonError::into_inner) = reader;
            let outcome = panic::catch_unwind(AssertUnwindSafe(|| {
                let backend: Arc<dyn Backend> = Arc::new(open().map_err(Error::storage)?);
                let writer = Writer::open(&backend, self.history)?;
                publish(Some(writer.reader()));
                opened.send(()).ok();
                writer.run(&queued)?;
                backend.flush().map_err(Error::storage)
            }));
            publish(None);
            let outcome = outcome.unwrap_or_else(|_| Err(Error::storage("the writer has panicked")));
            ended.send_replace(Some(outcome.err().unwrap_or(Error::Closed)));
        });
        let db = Db(Arc::new(OpenDb { jobs, reader, _thread: thread.map_err(Error::storage)? }));
        db.0.jobs.response(ready).await?;
        Ok(db)
    }
}

impl Db {
    /// Opens the database in a directory, or creates it. Each lease starts again with its full time to live.
    ///
    /// # Errors
    /// The directory is damaged, or stays in use for five seconds.
    #[cfg(feature = "rocksdb")]
    pub async fn open(dir: impl AsRef<std::path::Path>) -> Result<Self> {
        Self::builder().open(dir).await
    }

    /// Creates a database without files.
    pub async fn in_memory() -> Result<Self> {
        Self::builder().in_memory().await
    }

    /// Begins with the default options.
    pub fn builder() -> DbBuilder {
        DbBuilder { history: 100_000 }
    }

    /// Runs `work` once, alone, on the writer's thread. Its changes get one revision, and are durable on return.
    /// All other writes wait for `work`, so it must not block. If the future is dropped, the transaction may still commit.
    ///
    /// # Errors
    /// The error of `work`. Its changes of keys and leases are then undone. So are they after a panic, which continues
    /// in the caller.
    pub async fn transact<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Txn<'_, '_>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (reply, response) = oneshot::channel();
        self.0.jobs.send(Job::Transact(Box::new(move |txn| {
            let outcome = panic::catch_unwind(AssertUnwindSafe(|| work(txn)));
            let has_succeeded = matches!(outcome, Ok(Ok(_)));
            let reply: Reply = Box::new(move || drop(reply.send(outcome)));
            if has_succeeded { Ok(reply) } else { Err(reply) }
        })));
        self.0.jobs.response(response).await?.unwrap_or_else(|payload| panic::resume_unwind(payload))
    }

    /// Runs [`Txn::put`] as a transaction, and returns its revision.
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<i64> {
        let (key, value) = (key.into(), value.into());
        self.transact(|txn| txn.put(key, value).map(|()| txn.revision())).await
    }

    /// Runs [`Txn::delete`] as a transaction.
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<bool> {
        let key = key.into();
        self.transact(|txn| txn.delete(key)).await
    }

    /// Runs [`Txn::grant`] as a transaction.
    pub async fn grant(&self, ttl: Duration) -> Result<LeaseId> {
        self.transact(move |txn| txn.grant(ttl)).await
    }

    /// Runs [`Txn::revoke`] as a transaction.
    pub async fn revoke(&self, lease: LeaseId) -> Result<()> {
        self.transact(move |txn| txn.revoke(lease)).await
    }

    /// Restarts the time to live of a lease.
    ///
    /// # Errors
    /// [`Error::LeaseNotFound`].
    pub async fn renew(&self, lease: LeaseId) -> Result<()> {
        let (reply, response) = oneshot::channel();
        self.0.jobs.send(Job::Renew(lease, reply));
        self.0.jobs.response(response).await?
    }

    /// Discards the history before a revision. Its space is freed in the background.
    ///
    /// # Errors
    /// [`Error::Compacted`] or [`Error::FutureRevision`].
    pub async fn compact(&self, revision: i64) -> Result<()> {
        self.transact(move |txn| txn.compact(revision)).await
    }

    /// Reads a key.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<KeyValue>> {
        self.get_at(key, 0).await
    }

    /// Reads a key as it was at a revision; 0 is the current one.
    ///
    /// # Errors
    /// [`Error::Compacted`] or [`Error::FutureRevision`].
    pub async fn get_at(&self, key: impl Into<Bytes>, revision: i64) -> Result<Option<KeyValue>> {
        let mut options = RangeOptions::new(key, "");
        options.revision = revision;
        Ok(self.range(options).await?.kvs.pop())
    }

    /// Reads a range of keys at one revision.
    ///
    /// # Errors
    /// [`Error::Compacted`] or [`Error::FutureRevision`].
    pub async fn range(&self, options: RangeOptions) -> Result<Listing> {
        let reader = Arc::clone(&self.0.reader);
        let read = tokio::task::spawn_blocking(move || {
            let reader = reader.read().unwrap_or_else(PoisonError::into_inner);
            reader.as_ref().map(|reader| Listing::new(&reader.range(&options)?))
        });
        match read.await.map_err(Error::storage)? {
            Some(listing) => listing,
            None => Err(self.0.jobs.end().await),
        }
    }

    /// Prepares a watch of a key. Awaiting the result starts it.
    pub fn watch(&self, key: impl Into<Bytes>) -> WatchBuilder {
        WatchBuilder::new(self.0.jobs.clone(), key.into())
    }

    /// Completes the queued transactions and closes the files, for all handles.
    ///
    /// # Errors
    /// The failure that has closed the database before, if there was one.
    pub async fn close(&self) -> Result<()> {
        self.0.jobs.send(Job::Close);
        match self.0.jobs.end().await {
            Error::Closed => Ok(()),
            error => Err(error),
        }
    }
}
