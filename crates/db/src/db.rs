//! The handle of a database.

use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;
use std::time::Duration;

use backend::MemBackend;
use bytes::Bytes;
use host::JoinedThread;
use mvcc::{KeyValue, LeaseId, RangeOptions, RangeResult, Reader};
use tokio::sync::{oneshot, watch};

use crate::lease_keeper::{LeaseKeeper, Renewal};
use crate::retention::HistoryLimits;
use crate::storage::{ReadAccess, Storage};
use crate::writer::{Job, JobQueue, Reply, Writer};
use crate::{Error, RangeScan, Result, Status, Txn, WatchBuilder};

/// A database. Clones are handles to the same one, and dropping the last one closes it.
///
/// All calls can fail with [`Error::Storage`] and [`Error::Closed`]. Reads need a tokio runtime.
/// On a full disk, transactions that put a key or grant a lease fail with [`Error::NoSpace`], and without file
/// descriptors with [`Error::NoDescriptors`].
#[derive(Debug, Clone)]
pub struct Db(Arc<OpenDb>);

#[derive(Debug)]
struct OpenDb {
    jobs: JobQueue,
    access: Arc<ReadAccess>,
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
    /// Whether the limit has left keys out.
    pub more: bool,
    /// The revision of the database at the time of the read. A watch from the next one misses no later change.
    pub revision: i64,
}

impl Listing {
    pub(crate) fn new(found: &RangeResult) -> Result<Self> {
        Ok(Self { kvs: found.key_values()?, count: found.count, more: found.more, revision: found.revision })
    }
}

/// The options of a [`Db`].
#[derive(Debug, Clone)]
#[must_use]
pub struct DbBuilder {
    history: HistoryLimits,
}

impl DbBuilder {
    /// Keeps at least this many old revisions, and compacts the rest. Default: 100,000. `u64::MAX` keeps all.
    pub fn history(mut self, revisions: u64) -> Self {
        self.history.revisions = i64::try_from(revisions).unwrap_or(i64::MAX);
        self
    }

    /// Also compacts when the history exceeds this size, even if fewer revisions remain than [`history`](Self::history)
    /// asks for. Default: no limit.
    ///
    /// The history is the uncompressed size of the replaced and deleted values with their keys. Current values do not count.
    /// A compaction leaves up to seven eighths of the limit.
    pub fn history_bytes(mut self, bytes: u64) -> Self {
        self.history.bytes = Some(bytes);
        self
    }

    /// As [`Db::open`].
    #[cfg(feature = "rocksdb")]
    pub async fn open(self, dir: impl AsRef<std::path::Path>) -> Result<Db> {
        let dir = dir.as_ref().to_owned();
        self.start(move |access, is_cancelled| crate::disk::Disk::open(&dir, access, is_cancelled)).await
    }

    /// As [`Db::restore`]. The limits also apply to the history in the snapshot.
    #[cfg(feature = "rocksdb")]
    pub async fn restore(
        self,
        snapshot: impl AsRef<std::path::Path>,
        dir: impl AsRef<std::path::Path>,
    ) -> Result<Db> {
        // This precedes the first await, so that a dropped future never leaves an unmarked directory.
        let restore = crate::disk::restore::Restore::begin(snapshot.as_ref(), dir.as_ref())?;
        self.start(move |access, is_cancelled| restore.run(access, is_cancelled)).await
    }

    /// As [`Db::in_memory`].
    pub async fn in_memory(self) -> Result<Db> {
        self.start(|_, _| Ok(Arc::new(MemBackend::new()))).await
    }

    /// The second argument of `open` tells whether the future was dropped.
    async fn start<S: Storage + 'static>(
        self,
        open: impl FnOnce(Arc<ReadAccess>, &dyn Fn() -> bool) -> Result<S> + Send + 'static,
    ) -> Result<Db> {
        let (ended, end) = watch::channel(None);
        let (opened, ready) = oneshot::channel();
        let (jobs, queued) = JobQueue::new(end);
        let access = Arc::new(ReadAccess::default());
        let shared = Arc::clone(&access);
        let thread = JoinedThread::spawn("db-writer", move || {
            let outcome = panic::catch_unwind(AssertUnwindSafe(|| {
                let storage = open(Arc::clone(&shared), &|| opened.is_closed())?;
                let writer = Writer::open(Box::new(storage), self.history, &shared)?;
                opened.send(()).ok();
                writer.run(&queued)
            }));
            shared.close();
            let outcome = outcome.unwrap_or_else(|_| Err(Error::storage("the writer has panicked")));
            ended.send_replace(Some(outcome.err().unwrap_or(Error::Closed)));
        });
        let db = Db(Arc::new(OpenDb { jobs, access, _thread: thread.map_err(Error::storage)? }));
        db.0.jobs.response(ready).await?;
        Ok(db)
    }
}

impl Db {
    /// Opens the database in a directory, or creates it. Each lease starts again with its full time to live.
    ///
    /// # Errors
    /// The directory is damaged, or stays in use for five seconds. A full disk prevents only the creation.
    #[cfg(feature = "rocksdb")]
    pub async fn open(dir: impl AsRef<std::path::Path>) -> Result<Self> {
        Self::builder().open(dir).await
    }

    /// Creates a database from a snapshot of a `Db`, of etcd-rs or of etcd, and opens it. `dir` must be empty or missing.
    ///
    /// The database gets the keys, their revisions and history, and the leases with their full time to live. **Users, roles,
    /// members, alarms and quotas are left out**, because a `Db` has none.
    ///
    /// If the process ends or the future is dropped before the files are complete, [`open`](Self::open) refuses the
    /// directory, and `restore` can be repeated.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the directory is not empty; [`Error::Storage`] if the snapshot is damaged or has no checksum;
    /// [`Error::NoSpace`].
    #[cfg(feature = "rocksdb")]
    pub async fn restore(
        snapshot: impl AsRef<std::path::Path>,
        dir: impl AsRef<std::path::Path>,
    ) -> Result<Self> {
        Self::builder().restore(snapshot, dir).await
    }

    /// Creates a database without files.
    pub async fn in_memory() -> Result<Self> {
        Self::builder().in_memory().await
    }

    /// Begins with the default options.
    pub fn builder() -> DbBuilder {
        DbBuilder { history: HistoryLimits { revisions: 100_000, bytes: None } }
    }

    /// Runs `work` once, alone, on the writer's thread. Its changes get one revision, and are durable on return.
    /// All other writes wait for `work`, so it must not block. If the future is dropped, the transaction may still commit.
    ///
    /// # Errors
    /// The error of `work`, or [`Error::NoSpace`]. Its changes of keys and leases are then undone. So are they after a
    /// panic, which continues in the caller.
    pub async fn transact<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Txn<'_, '_>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.try_transact(work).await
    }

    /// Like [`transact`](Self::transact), with the caller's own type of errors.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> etcd_rs_db::Result<()> {
    /// #[derive(Debug, thiserror::Error)]
    /// enum ClaimError {
    ///     #[error("no job is waiting")]
    ///     NoJob,
    ///     #[error(transparent)]
    ///     Db(#[from] etcd_rs_db::Error),
    /// }
    ///
    /// let db = etcd_rs_db::Db::in_memory().await?;
    /// let claim = db.try_transact(|txn| txn.get("job")?.ok_or(ClaimError::NoJob));
    /// assert!(matches!(claim.await, Err(ClaimError::NoJob)));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn try_transact<T: Send + 'static, E: From<Error> + Send + 'static>(
        &self,
        work: impl FnOnce(&mut Txn<'_, '_>) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        let (reply, response) = oneshot::channel();
        self.0.jobs.send(Job::Transact(Box::new(move |txn, storage| {
            let outcome = panic::catch_unwind(AssertUnwindSafe(|| {
                let output = work(txn)?;
                txn.admit(storage)?;
                Ok(output)
            }));
            let has_succeeded = matches!(outcome, Ok(Ok(_)));
            let reply: Reply = Box::new(move || drop(reply.send(outcome)));
            if has_succeeded { Ok(reply) } else { Err(reply) }
        })));
        self.0.jobs.response(response).await?.unwrap_or_else(|payload| panic::resume_unwind(payload))
    }

    /// Runs [`Txn::put`] as a transaction, and returns its revision.
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<i64> {
        let key = key.into();
        let value = value.into();
        self.transact(|txn| txn.put(key, value).map(|()| txn.revision())).await
    }

    /// Runs [`Txn::delete`] as a transaction.
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<bool> {
        let key = key.into();
        self.transact(|txn| txn.delete(key)).await
    }

    /// Runs [`Txn::delete_range`] as a transaction.
    ///
    /// ```
    /// # use etcd_rs_db::{Db, RangeOptions};
    /// # async fn clean(db: Db) -> etcd_rs_db::Result<()> {
    /// db.delete_range(RangeOptions::new("log/0100", "log/0200")).await?;
    /// while db.delete_range(RangeOptions::prefix("job/").limit(5000)).await? > 0 {}
    /// # Ok(())
    /// # }
    /// ```
    pub async fn delete_range(&self, options: RangeOptions) -> Result<usize> {
        self.transact(|txn| txn.delete_range(options)).await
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
        self.0.jobs.send(Job::Renew(lease, Renewal::Call, Box::new(|renewed| drop(reply.send(renewed)))));
        self.0.jobs.response(response).await?
    }

    /// Keeps a lease alive until the returned keeper is dropped, for example because its task has ended or panicked.
    /// [`revoke`](Self::revoke) still ends the lease.
    ///
    /// ```
    /// # async fn work(db: etcd_rs_db::Db) -> etcd_rs_db::Result<()> {
    /// let lease = db.grant(std::time::Duration::from_secs(5)).await?;
    /// let keeper = db.keep_alive(lease).await?;
    /// db.transact(move |txn| txn.put_leased("job/1/owner", "me", lease)).await?;
    /// // Do the job, however long it takes.
    /// drop(keeper);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The keeper needs no polling, so a task that hangs keeps its lease. To detect that, call [`renew`](Self::renew) after
    /// each step instead.
    ///
    /// # Errors
    /// [`Error::LeaseNotFound`].
    pub async fn keep_alive(&self, lease: LeaseId) -> Result<LeaseKeeper> {
        let (reply, response) = oneshot::channel();
        let jobs = self.0.jobs.clone();
        // The writer creates the keeper, so that it is dropped if this future is.
        let reply =
            move |renewed: Result<()>| drop(reply.send(renewed.map(|()| LeaseKeeper { jobs, lease })));
        self.0.jobs.send(Job::Renew(lease, Renewal::NewKeeper, Box::new(reply)));
        self.0.jobs.response(response).await?
    }

    /// Discards the history before a revision. Its disk space is freed in the background. That may rewrite the remaining
    /// data, so it waits until an eighth of that size, and 1 MiB, have been discarded, or until a put needs the space.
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
        Ok(self.range(RangeOptions::new(key, "").revision(revision)).await?.kvs.pop())
    }

    /// Reads a range of keys at one revision into memory. For a large range, use [`scan`](Self::scan).
    ///
    /// ```
    /// # use etcd_rs_db::{Db, Order, RangeOptions, Target};
    /// # async fn oldest(db: Db) -> etcd_rs_db::Result<()> {
    /// let oldest = db.range(RangeOptions::prefix("job/").sort(Target::Create, Order::Ascend).limit(1)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Compacted`] or [`Error::FutureRevision`].
    pub async fn range(&self, options: RangeOptions) -> Result<Listing> {
        self.read(move |reader| Listing::new(&reader.range(&options)?)).await
    }

    /// Streams a range at one revision, and keeps only a page of it in memory. Writes go on meanwhile.
    ///
    /// ```
    /// # use etcd_rs_db::{Db, RangeOptions};
    /// # async fn export(db: Db) -> etcd_rs_db::Result<()> {
    /// let mut jobs = db.scan(RangeOptions::prefix("job/")).await?;
    /// while let Some(job) = jobs.next().await.transpose()? {
    ///     println!("{:?} = {:?}", job.key, job.value);
    /// }
    /// let changes = db.watch("job/").prefix().revision(jobs.revision() + 1).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`range`](Self::range), and [`Error::Invalid`] for options that sort, filter or only count. The stream ends with
    /// [`Error::Compacted`] if its revision leaves the [history](DbBuilder::history), so keep enough for the writes during a scan.
    pub async fn scan(&self, options: RangeOptions) -> Result<RangeScan> {
        RangeScan::open(self.clone(), options).await
    }

    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Reader) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let access = Arc::clone(&self.0.access);
        let read = tokio::task::spawn_blocking(move || access.reader.read().as_ref().map(read));
        match read.await.map_err(Error::storage)? {
            Some(found) => found,
            None => Err(self.0.jobs.end().await),
        }
    }

    /// Prepares a watch of a key. Awaiting the result starts it.
    pub fn watch(&self, key: impl Into<Bytes>) -> WatchBuilder {
        WatchBuilder::new(self.0.jobs.clone(), key.into())
    }

    /// Writes the keys, their history and the leases of one moment to a file in etcd's format, and returns its revision.
    /// Reads and writes go on meanwhile. [`restore`](Self::restore), `etcd-rs-utl` and `etcdutl` read the file.
    ///
    /// The snapshot is written to `PATH.part`, and replaces `path` once it is complete and durable. Only its owner may read it.
    /// Dropping the future or closing the database stops the work and deletes the partial file.
    ///
    /// # Errors
    /// [`Error::NoSpace`], or the file cannot be written. The database stays open.
    #[cfg(feature = "rocksdb")]
    pub async fn snapshot(&self, path: impl AsRef<std::path::Path>) -> Result<i64> {
        let access = Arc::clone(&self.0.access);
        let path = path.as_ref().to_owned();
        let (caller, _is_waiting) = oneshot::channel::<()>();
        let save = tokio::task::spawn_blocking(move || {
            let is_cancelled =
                || caller.is_closed() || access.is_closing.load(std::sync::atomic::Ordering::Relaxed);
            let backend = access.backend.read();
            let dir = access.dir.get().map(AsRef::as_ref);
            let saved = crate::snapshot_file::save(backend.as_deref()?, dir, &path, &is_cancelled);
            (saved.is_ok() || !is_cancelled()).then_some(saved)
        });
        match save.await.map_err(Error::storage)? {
            Some(revision) => revision,
            None => Err(self.0.jobs.end().await),
        }
    }

    /// Returns revisions, counts and sizes. It waits for the queued transactions.
    pub async fn status(&self) -> Result<Status> {
        let (reply, response) = oneshot::channel();
        self.0.jobs.send(Job::Status(reply));
        self.0.jobs.response(response).await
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
