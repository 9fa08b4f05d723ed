//! The background part of compactions: deleting old revisions from the database.
//!
//! A compaction takes effect when its entry is applied: from then on, older revisions cannot be read. A
//! separate thread then deletes their records in chunks, with pauses, so that no request waits for it. A
//! compaction interrupted by a crash is resumed at the next start.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use config::Config;
use mvcc::Compaction;
use raftlog::Durations;
use tokio::sync::{mpsc, watch};

use crate::clock::Clock;
use crate::counter::{Counter, FROM_1_MS, FROM_100_MS};
use crate::watch_hub::Watches;

/// Sends compactions to the thread that executes them.
#[derive(Clone, Debug)]
pub(crate) struct Compactions {
    /// The queue of the thread. `None` stops the thread, even during a compaction.
    jobs: mpsc::UnboundedSender<Option<Compaction>>,
    /// The highest revision whose compaction was started, and the highest finished one.
    progress: watch::Sender<Progress>,
    pub(crate) times: Arc<CompactionTimes>,
}

/// Durations and results of compactions.
#[derive(Debug)]
pub(crate) struct CompactionTimes {
    /// The duration of whole compactions, including pauses and the wait for watchers.
    pub(crate) whole: Durations,
    /// The duration of single chunks.
    pub(crate) chunks: Durations,
    /// When the last compaction ended, in seconds since 1970; 0 if there was none.
    pub(crate) last: AtomicU64,
    /// The number of deleted key revisions.
    pub(crate) deleted: Counter,
}

#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    started: i64,
    finished: i64,
}

/// The receiving side of [`Compactions`], which runs on its own thread.
pub(crate) struct Worker {
    jobs: mpsc::UnboundedReceiver<Option<Compaction>>,
    progress: watch::Sender<Progress>,
    batch_limit: usize,
    pause: Duration,
    /// Whether to compute a hash during each compaction, which members compare.
    hash: bool,
    clock: Clock,
    times: Arc<CompactionTimes>,
}

/// Creates both sides.
pub(crate) fn channel(config: &Config, clock: Clock) -> (Compactions, Worker) {
    let (sender, jobs) = mpsc::unbounded_channel();
    let progress = watch::Sender::new(Progress::default());
    let times = Arc::new(CompactionTimes {
        whole: Durations::new(&FROM_100_MS),
        chunks: Durations::new(&FROM_1_MS),
        last: AtomicU64::new(0),
        deleted: Counter::default(),
    });
    let compactions = Compactions { jobs: sender, progress: progress.clone(), times: Arc::clone(&times) };
    let worker = Worker {
        jobs,
        progress,
        batch_limit: config.compaction_batch_limit,
        pause: config.compaction_sleep_interval,
        hash: config.compact_hash_check,
        clock,
        times,
    };
    (compactions, worker)
}

impl Compactions {
    /// Queues a compaction.
    pub(crate) fn start(&self, compaction: Compaction) {
        self.progress.send_modify(|progress| progress.started = progress.started.max(compaction.revision()));
        // The send fails only if the worker has stopped. The compaction is then resumed at the next start.
        drop(self.jobs.send(Some(compaction)));
    }

    /// Stops the thread, even if other handles still exist.
    pub(crate) fn stop(&self) {
        // The send fails only if the thread has already stopped.
        drop(self.jobs.send(None));
    }

    /// Waits until the compaction at `revision` has deleted its last record.
    pub(crate) async fn finished(&self, revision: i64) {
        self.until(|progress| progress.finished >= revision).await;
    }

    /// The revision of the last compaction that has finished since the start; 0 if there is none.
    pub(crate) fn last_finished(&self) -> i64 {
        self.progress.borrow().finished
    }

    /// Waits until no compaction is running.
    pub(crate) async fn idle(&self) {
        self.until(|progress| progress.finished >= progress.started).await;
    }

    async fn until(&self, done: impl FnMut(&Progress) -> bool) {
        // This struct owns the sender, so the wait cannot fail.
        drop(self.progress.subscribe().wait_for(done).await);
    }
}

impl Worker {
    /// Executes compactions until the member stops.
    ///
    /// # Errors
    /// Fails if the store does; the member must then stop.
    pub(crate) async fn run(mut self, watches: Watches) -> mvcc::Result<()> {
        let mut next = VecDeque::new();
        loop {
            let compaction = match next.pop_front() {
                Some(compaction) => compaction,
                None => match self.jobs.recv().await.flatten() {
                    Some(compaction) => compaction,
                    None => return Ok(()),
                },
            };
            let compaction = if self.hash { compaction.with_hash() } else { compaction };
            let began = self.clock.now();
            watches.delivered(compaction.revision()).await;
            self.clock.host.stall(host::Work::Disk).await;
            while self.chunk(&compaction)? {
                if self.stops_in_pause(&mut next).await {
                    return Ok(());
                }
            }
            let took = self.clock.now().saturating_sub(began);
            self.times.whole.add(took);
            self.times.last.store(self.clock.unix().as_secs(), Ordering::Relaxed);
            let revision = compaction.revision();
            self.progress.send_modify(|progress| progress.finished = progress.finished.max(revision));
            tracing::info!(compact_revision = revision, ?took, "finished scheduled compaction");
        }
    }

    /// Waits between two chunks and queues compactions that arrive meanwhile. Returns whether the member
    /// stops.
    async fn stops_in_pause(&mut self, next: &mut VecDeque<Compaction>) -> bool {
        let end = self.clock.now() + self.pause;
        loop {
            match self.clock.host.timeout(end.saturating_sub(self.clock.now()), self.jobs.recv()).await {
                Some(Some(Some(compaction))) => next.push_back(compaction),
                Some(_) => return true,
                None => return false,
            }
        }
    }

    fn chunk(&self, compaction: &Compaction) -> mvcc::Result<bool> {
        let began = self.clock.now();
        let deleted = compaction.deleted();
        let more = compaction.run_chunk(self.batch_limit);
        self.times.chunks.add(self.clock.now().saturating_sub(began));
        self.times.deleted.add(compaction.deleted() - deleted);
        more
    }
}

#[cfg(test)]
mod tests {
    use api::LeaseId;
    use backend::MemBackend;
    use mvcc::Store;

    use super::*;

    /// The member did not stop until the pause of `--compaction-sleep-interval` was over.
    #[test]
    fn stopping_interrupts_the_pause_between_two_chunks() {
        let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
        for value in ["1", "2", "3", "4"] {
            let mut txn = store.write();
            txn.put("key".into(), value.into(), LeaseId::NONE).unwrap();
            txn.commit().unwrap();
        }
        let mut txn = store.write();
        let compaction = txn.compact(5).unwrap();
        txn.commit().unwrap();
        let config = Config {
            compaction_batch_limit: 1,
            // The test would time out if the thread waited for it.
            compaction_sleep_interval: Duration::from_secs(1_000_000),
            ..Config::default()
        };
        let (compactions, worker) = channel(&config, Clock::start(host::Host::REAL));
        let times = Arc::clone(&compactions.times);
        compactions.start(compaction);
        let watches = Watches::new(host::Host::REAL, 0);
        watches.stop();
        let thread = host::Host::REAL.worker("compactor", worker.run(watches)).unwrap();
        while times.chunks.get().count() == 0 {
            std::thread::yield_now();
        }
        compactions.stop();
        host::block_on(thread.join()).unwrap().unwrap();
        assert_eq!(compactions.progress.borrow().finished, 0, "the next start resumes the compaction");
    }
}
