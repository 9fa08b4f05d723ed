//! The thread that owns keys, leases and watchers.
//!
//! Each round commits one batch, and then takes one step of the compaction and of the watchers that lag. So no work
//! starves. A job carries the time of its call, and leases expire only up to a time whose jobs are done. So a renewal that
//! waits behind a slow sync still counts. The time to live restarts at the response, before which the caller cannot renew again.

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use ::watch::{Hub, Identity};
use api::{ClusterId, MemberId};
use backend::Backend;
use lease::Lessor;
use mvcc::{LeaseId, Reader, Store};
use tokio::sync::{oneshot, watch};

use crate::{Error, Result, Txn};

/// The most jobs, and the most expiries, of a batch.
const BATCH_JOBS: usize = 256;
/// A batch of this size takes no further job.
const BATCH_BYTES: usize = 1 << 20;
/// Old history is deleted in steps of this many changes.
const COMPACTION_STEP: u16 = 1000;

/// Responds to a caller. It runs after the commit, because even a failed transaction has read uncommitted changes.
pub(crate) type Reply = Box<dyn FnOnce()>;
type Transaction = Box<dyn FnOnce(&mut Txn<'_, '_>) -> Result<Reply, Reply> + Send>;

pub(crate) enum Job {
    Transact(Transaction),
    Renew(LeaseId, oneshot::Sender<Result<()>>),
    Watch(Box<dyn FnOnce(&mut Hub) + Send>),
    /// A watcher has room again.
    Wake,
    Close,
}

/// The way to the writer.
#[derive(Debug, Clone)]
pub(crate) struct JobQueue {
    jobs: mpsc::Sender<(Instant, Job)>,
    end: watch::Receiver<Option<Error>>,
}

impl JobQueue {
    pub(crate) fn new(end: watch::Receiver<Option<Error>>) -> (Self, mpsc::Receiver<(Instant, Job)>) {
        let (jobs, queued) = mpsc::channel();
        (Self { jobs, end }, queued)
    }

    /// Drops the job if the writer has ended.
    pub(crate) fn send(&self, job: Job) {
        drop(self.jobs.send((Instant::now(), job)));
    }

    pub(crate) async fn response<T>(&self, response: oneshot::Receiver<T>) -> Result<T> {
        if let Ok(response) = response.await {
            return Ok(response);
        }
        Err(self.end().await)
    }

    /// Waits until the writer has closed its files, and returns the reason.
    pub(crate) async fn end(&self) -> Error {
        self.end
            .clone()
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|end| end.clone())
            .unwrap_or(Error::Closed)
    }
}

pub(crate) struct Writer {
    store: Store,
    lessor: Lessor,
    hub: Hub,
    opened: Instant,
    history: i64,
    is_closing: bool,
}

impl Writer {
    pub(crate) fn open(backend: &Arc<dyn Backend>, history: i64) -> Result<Self> {
        let (store, mut leased) = (Store::open(Arc::clone(backend))?, Vec::new());
        store.for_each_leased(|key, lease| leased.push((lease, key.to_vec())));
        let options = lease::Options {
            min_ttl: Duration::from_secs(1),
            checkpoint_interval: None,
            ..Default::default()
        };
        let lessor = Lessor::open_primary(&**backend, options, leased, Duration::ZERO)?;
        let identity = Identity { cluster_id: ClusterId::new(1), member_id: MemberId::new(1) };
        let hub = Hub::new(store.reader(), ::watch::Options::new(identity));
        Ok(Self { store, lessor, hub, opened: Instant::now(), history, is_closing: false })
    }

    pub(crate) fn reader(&self) -> Reader {
        self.store.reader()
    }

    pub(crate) fn run(mut self, jobs: &mpsc::Receiver<(Instant, Job)>) -> Result<()> {
        let mut is_busy = true;
        while !self.is_closing {
            let due = if is_busy { Some(Duration::ZERO) } else { self.lessor.next_expiry() };
            let first = match due {
                Some(due) => jobs.recv_timeout(due.saturating_sub(self.opened.elapsed())).ok(),
                None => jobs.recv().ok(),
            };
            let changes = self.commit(first.into_iter().chain(jobs.try_iter()))?;
            is_busy = self.hub.sync(1).map_err(Error::storage)?;
            self.hub.flush();
            if let Some(compaction) = self.store.interrupted_compaction() {
                // A step must delete more than a batch adds.
                is_busy |= compaction.run_chunk(usize::from(COMPACTION_STEP) + 2 * changes)?;
            }
        }
        Ok(())
    }

    /// Commits a batch of jobs, and returns the number of changed keys.
    fn commit(&mut self, jobs: impl Iterator<Item = (Instant, Job)>) -> Result<usize> {
        let (mut batch, mut replies, mut done_until) =
            (self.store.write(), Vec::<Reply>::new(), self.opened.elapsed());
        let mut renewals = Vec::new();
        for (number, (called, job)) in (1..).zip(jobs) {
            let called = called.duration_since(self.opened);
            match job {
                Job::Transact(work) => {
                    let (Ok(reply) | Err(reply)) =
                        Txn::run(&mut batch, &mut self.lessor, self.opened.elapsed(), work);
                    replies.push(reply);
                }
                Job::Renew(lease, reply) => {
                    let renewed = self.lessor.renew_queued(lease, called, self.opened.elapsed());
                    let renewed = renewed.map(|_| renewals.push((lease, called))).map_err(Error::from);
                    replies.push(Box::new(move || drop(reply.send(renewed))));
                }
                Job::Watch(work) => work(&mut self.hub),
                Job::Wake => {}
                Job::Close => self.is_closing = true,
            }
            if self.is_closing || number == BATCH_JOBS || batch.tx().len_bytes() >= BATCH_BYTES {
                done_until = done_until.min(called);
                break;
            }
        }
        for lease in self.lessor.expired(done_until, BATCH_JOBS) {
            Txn::run(&mut batch, &mut self.lessor, done_until, |txn| txn.revoke(lease))?;
        }
        // Watchers still need the history of this batch.
        let oldest = self.hub.revision() - self.history;
        if oldest >= batch.compact_revision() + i64::from(COMPACTION_STEP) {
            batch.compact(oldest)?;
        }
        let commit = batch.commit()?;
        for (lease, called) in renewals {
            // This fails if a later job has revoked the lease.
            self.lessor.renew_queued(lease, called, self.opened.elapsed()).ok();
        }
        replies.into_iter().for_each(|reply| reply());
        if !commit.changes.is_empty() {
            self.hub.publish(&commit).map_err(Error::storage)?;
        }
        Ok(commit.changes.iter().map(|request| request.changes.len()).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a renewal that had waited for the writer succeeded, and the lease ended at once.
    #[test]
    fn a_renewal_in_time_counts_from_its_response() {
        for (called, lives) in [(999, true), (1001, false)] {
            let mut writer = Writer::open(&(Arc::new(backend::MemBackend::new()) as _), 0).unwrap();
            let (lease, at) = (LeaseId::new(1), Duration::from_secs);
            writer.lessor.grant(&mut backend::WriteTx::new(), lease, 1000, at(0)).unwrap();
            writer.opened -= at(5000);
            let job = (writer.opened + at(called), Job::Renew(lease, oneshot::channel().0));
            writer.commit([job].into_iter()).unwrap();
            assert_eq!(writer.lessor.contains(lease), lives);
            assert_eq!(writer.lessor.expired(at(5999), 1), []);
        }
    }
}
