//! The thread that owns keys, leases and watchers.
//!
//! Each round commits one batch, and then takes one step of the compaction and of the watchers that lag. So no work
//! starves. A job carries the time of its call, and leases expire only up to a time whose jobs are done. So a renewal that
//! waits behind a slow sync still counts. The time to live restarts at the response, before which the caller cannot renew again.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use ::watch::{Hub, Identity};
use api::{ClusterId, MemberId};
use lease::Lessor;
use mvcc::{LeaseId, Store};
use tokio::sync::{oneshot, watch};

use crate::lease_keeper::{KeeperCounts, Renewal};
use crate::retention::{HistoryLimits, Retention};
use crate::storage::{COMPACTION_STEP, Purpose, ReadAccess, Storage};
use crate::{Error, Result, Status, Txn};

/// The most jobs, and the most expiries, of a batch.
const BATCH_JOBS: usize = 256;
/// A batch of this size takes no further job.
const BATCH_BYTES: usize = 1 << 20;
/// A compaction that is due waits this long for a batch whose sync it can share.
const COMPACTION_DELAY: Duration = Duration::from_millis(100);

/// Responds to a caller. It runs after the commit, because even a failed transaction has read uncommitted changes.
pub(crate) type Reply = Box<dyn FnOnce()>;
type Transaction = Box<dyn FnOnce(&mut Txn<'_, '_>, &mut dyn Storage) -> Result<Reply, Reply> + Send>;

pub(crate) enum Job {
    Transact(Transaction),
    Renew(LeaseId, Renewal, Box<dyn FnOnce(Result<()>) + Send>),
    Watch(Box<dyn FnOnce(&mut Hub) + Send>),
    Status(oneshot::Sender<Status>),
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
    keepers: KeeperCounts,
    hub: Hub,
    opened: Instant,
    retention: Retention,
    storage: Box<dyn Storage>,
    is_closing: bool,
}

impl Writer {
    pub(crate) fn open(
        storage: Box<dyn Storage>,
        limits: HistoryLimits,
        access: &ReadAccess,
    ) -> Result<Self> {
        let mut store = Store::open(storage.backend())?;
        let mut leased = Vec::new();
        let retention = Retention::new(limits, &store.write())?;
        store.for_each_leased(|key, lease| leased.push((lease, key.to_vec())));
        let options = lease::Options {
            min_ttl: Duration::from_secs(1),
            checkpoint_interval: None,
            ..Default::default()
        };
        let lessor = Lessor::open_primary(&*storage.backend(), options, leased, Duration::ZERO)?;
        let identity = Identity { cluster_id: ClusterId::new(1), member_id: MemberId::new(1) };
        let hub = Hub::new(store.reader(), ::watch::Options::new(identity));
        access.open(store.reader(), storage.backend());
        let keepers = KeeperCounts::default();
        Ok(Self {
            store,
            lessor,
            keepers,
            hub,
            opened: Instant::now(),
            retention,
            storage,
            is_closing: false,
        })
    }

    pub(crate) fn run(mut self, jobs: &mpsc::Receiver<(Instant, Job)>) -> Result<()> {
        let mut pause = self.maintain(0)?;
        while !self.is_closing {
            let expiry = self.lessor.next_expiry().map(|due| due.saturating_sub(self.opened.elapsed()));
            let first = match pause.into_iter().chain(expiry).min() {
                Some(timeout) => jobs.recv_timeout(timeout).ok(),
                None => jobs.recv().ok(),
            };
            let changes = self.commit(first.into_iter().chain(jobs.try_iter()))?;
            pause = self.maintain(changes)?;
        }
        self.storage.close()
    }

    /// Takes one step of the work between two batches. Returns the time until the next step is due.
    fn maintain(&mut self, changes: usize) -> Result<Option<Duration>> {
        let has_lagging = self.hub.sync(1).map_err(Error::storage)?;
        self.hub.flush();
        // A step must delete more than a batch adds.
        let pause = self.storage.maintain(&mut self.store, usize::from(COMPACTION_STEP) + 2 * changes)?;
        let compacted = self.store.reader().compact_revision();
        let compaction = self.retention.due(self.hub.revision(), compacted, self.storage.is_short());
        let pauses = [pause, has_lagging.then_some(Duration::ZERO), compaction.map(|_| COMPACTION_DELAY)];
        Ok(pauses.into_iter().flatten().min())
    }

    fn status(&mut self) -> Status {
        let reader = self.store.reader();
        let watches = self.hub.stats();
        let mut status = Status {
            revision: reader.revision(),
            compact_revision: reader.compact_revision().max(0),
            keys: reader.keys(),
            leases: self.lessor.len(),
            watchers: watches.watchers,
            lagging_watchers: watches.unsynced,
            data_bytes: reader.live_bytes(),
            ..Status::default()
        };
        self.storage.report(&mut status);
        status
    }

    /// Commits a batch of jobs, and returns the number of changed keys.
    fn commit(&mut self, jobs: impl Iterator<Item = (Instant, Job)>) -> Result<usize> {
        let mut batch = self.store.write();
        let mut replies = Vec::<Reply>::new();
        let mut done_until = self.opened.elapsed();
        let mut renewals = Vec::new();
        let mut inquiries = Vec::new();
        let storage = &mut *self.storage;
        for (number, (called, job)) in (1..).zip(jobs) {
            let called = called.duration_since(self.opened);
            match job {
                Job::Transact(work) => {
                    let (Ok(reply) | Err(reply)) =
                        Txn::run(&mut batch, &mut self.lessor, self.opened.elapsed(), |txn| {
                            work(txn, storage)
                        });
                    replies.push(reply);
                }
                Job::Renew(lease, renewal, reply) => {
                    // The renewal of a kept lease is never late.
                    let called = if self.keepers.keeps(lease) { Duration::ZERO } else { called };
                    let renewed = self.lessor.renew_queued(lease, called, self.opened.elapsed());
                    let renewed = renewed.map(|_| renewals.push((lease, called))).map_err(Error::from);
                    self.keepers.count(lease, renewal, renewed.is_ok());
                    replies.push(Box::new(move || reply(renewed)));
                }
                Job::Watch(work) => work(&mut self.hub),
                Job::Status(reply) => inquiries.push(reply),
                Job::Wake => {}
                Job::Close => self.is_closing = true,
            }
            if self.is_closing || number == BATCH_JOBS || batch.tx().len_bytes() >= BATCH_BYTES {
                done_until = done_until.min(called);
                break;
            }
        }
        for lease in self.lessor.expired_unless(done_until, BATCH_JOBS, |lease| self.keepers.keeps(lease)) {
            let expire = |txn: &mut Txn<'_, '_>| txn.revoke(lease).and_then(|()| txn.admit(storage));
            match Txn::run(&mut batch, &mut self.lessor, done_until, expire) {
                // The lessor returns the lease again after a few seconds.
                Err(Error::NoSpace | Error::NoDescriptors) => {}
                expired => expired?,
            }
        }
        // Watchers still need the history of this batch, so it is counted afterwards.
        let published = self.hub.revision();
        let compacted = batch.compact_revision();
        if let Some(oldest) = self.retention.due(published, compacted, storage.is_short())
            && oldest > compacted
            && storage.admit(Purpose::AutomaticCompaction, batch.tx()).is_ok()
        {
            batch.compact(oldest)?;
        }
        self.retention.count(&batch, published);
        let commit = batch.commit()?;
        for (lease, called) in renewals {
            // This fails if a later job has revoked the lease.
            self.lessor.renew_queued(lease, called, self.opened.elapsed()).ok();
        }
        replies.into_iter().for_each(|reply| reply());
        if !commit.changes.is_empty() {
            self.hub.publish(&commit).map_err(Error::storage)?;
        }
        for reply in inquiries {
            reply.send(self.status()).ok();
        }
        Ok(commit.changes.iter().map(|request| request.changes.len()).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: LeaseId = LeaseId::new(1);

    /// The time to live is 1000 s.
    fn writer_with_lease() -> Writer {
        let storage = std::sync::Arc::new(backend::MemBackend::new());
        let limits = HistoryLimits { revisions: 0, bytes: None };
        let writer = Writer::open(Box::new(storage), limits, &ReadAccess::default()).unwrap();
        writer.lessor.grant(&mut backend::WriteTx::new(), LEASE, 1000, Duration::ZERO).unwrap();
        writer
    }

    /// Regression: a renewal that had waited for the writer succeeded, and the lease ended at once.
    #[test]
    fn a_renewal_in_time_counts_from_its_response() {
        for (called, lives) in [(999, true), (1001, false)] {
            let mut writer = writer_with_lease();
            let at = Duration::from_secs;
            writer.opened -= at(5000);
            let job = (writer.opened + at(called), Job::Renew(LEASE, Renewal::Call, Box::new(drop)));
            writer.commit([job].into_iter()).unwrap();
            assert_eq!(writer.lessor.contains(LEASE), lives);
            assert_eq!(writer.lessor.expired(at(5999), 1), []);
        }
    }

    /// Tries all sequences of four steps. A step is a pause of the process, and then a renewal or none.
    #[test]
    fn a_lease_lives_while_it_is_kept_and_for_its_time_to_live_afterwards() {
        let renewals = [None, Some(Renewal::Call), Some(Renewal::NewKeeper), Some(Renewal::DroppedKeeper)];
        for sequence in 0..1_usize << 12 {
            let mut writer = writer_with_lease();
            let mut keepers = 0;
            let mut left = Some(1000_u64);
            for step in [0, 3, 6, 9].map(|shift| sequence >> shift) {
                let pause = [600, 5000][step & 1];
                let renewal = renewals[(step >> 1) & 3];
                left = left.and_then(|left| if keepers > 0 { Some(left) } else { left.checked_sub(pause) });
                left = left.map(|left| renewal.map_or(left, |_| 1000));
                match renewal {
                    Some(Renewal::NewKeeper) if left.is_some() => keepers += 1,
                    Some(Renewal::DroppedKeeper) if keepers == 0 => break,
                    Some(Renewal::DroppedKeeper) => keepers -= 1,
                    _ => {}
                }
                writer.opened -= Duration::from_secs(pause);
                let check = Box::new(move |renewed: Result<()>| assert_eq!(renewed.is_ok(), left.is_some()));
                let job = renewal.map(|renewal| (Instant::now(), Job::Renew(LEASE, renewal, check)));
                writer.commit(job.into_iter()).unwrap();
                assert_eq!(writer.lessor.contains(LEASE), left.is_some(), "{sequence:o}");
            }
        }
    }
}
