use std::ops::Range;
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use openraft::RaftSnapshotBuilder;
use openraft::storage::{IOFlushed, RaftLogReader as _, RaftLogStorage as _, RaftStateMachine as _};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::flush_policy::FlushPolicy;
use super::worker::ApplyWorker;
use super::{Builder, SnapshotData, StateMachine, snapshot_meta};
use crate::application::{Application, ApplicationError, Applied, Entry, Flushing, LogId};
use crate::apply_queue::{ApplyQueue, Command, Job};
use crate::config::Config;
use crate::failure::Failure;
use crate::log_store::durable::Durable;
use crate::log_store::lag::Lag;
use crate::log_store::sole_voter::SoleVoter;
use crate::log_store::{LogStore, memory::MemoryLog};
use crate::metrics::ApplyMetrics;
use crate::types::{CommittedLeaderId, Data, LogEntry, Payload};

/// Records the indexes of each batch, and completes a flush when the test says so.
#[derive(Clone, Default)]
struct Batches(Arc<Mutex<Vec<Vec<u64>>>>, Arc<Mutex<Option<std::sync::mpsc::Receiver<()>>>>);

impl Application for Batches {
    fn applied(&self) -> Applied {
        Applied::default()
    }

    fn apply(&mut self, batch: &[Entry]) -> Result<(), ApplicationError> {
        self.0.lock().push(batch.iter().map(|entry| entry.index).collect());
        Ok(())
    }

    fn flush(&mut self) -> Result<Applied, ApplicationError> {
        Ok(Applied::default())
    }

    fn begin_flush(&mut self) -> Option<Flushing> {
        let told = self.1.lock().take()?;
        let last = self.0.lock().iter().flatten().max().map(|&index| LogId { term: 1, index });
        Some(Box::new(move || {
            told.recv()?;
            Ok(Applied { last, membership: None })
        }))
    }
}

fn entries(indexes: Range<u64>) -> impl Iterator<Item = LogEntry> {
    indexes.map(|index| LogEntry {
        leader: CommittedLeaderId::new(1),
        index,
        payload: Payload::default(),
        is_outline: false,
    })
}

struct Fixture {
    queue: Arc<ApplyQueue>,
    durable: Arc<Durable>,
    applied: watch::Receiver<Option<LogId>>,
    batches: Batches,
}

impl Fixture {
    fn new(durable: u64) -> Self {
        let (published, applied) = watch::channel(None);
        let queue = Arc::new(ApplyQueue::default());
        let durable = Arc::new(Durable::new(durable));
        let batches = Batches::default();
        let worker = ApplyWorker {
            host: host::Host::REAL,
            application: Box::new(batches.clone()),
            queue: Arc::clone(&queue),
            durable: Arc::clone(&durable),
            failure: Failure::new(),
            applied: Applied::default(),
            published,
            metrics: Arc::new(ApplyMetrics::default()),
            flush_policy: FlushPolicy::new(u64::MAX).0,
            flushing: None,
        };
        worker.spawn().unwrap();
        Self { queue, durable, applied, batches }
    }

    fn push(&self, indexes: Range<u64>) {
        self.queue.push(entries(indexes).map(|entry| Job::Entry(entry, None)));
    }

    fn push_early(&self, indexes: Range<u64>) {
        self.queue.push(entries(indexes).map(Job::Early));
    }

    async fn applied(&mut self, index: u64) {
        self.applied.wait_for(|last| last.is_some_and(|last| last.index == index)).await.unwrap();
    }

    fn batches(&self) -> Vec<Vec<u64>> {
        self.batches.0.lock().clone()
    }
}

#[tokio::test]
async fn an_entry_is_applied_only_once_it_is_durable() {
    let mut fixture = Fixture::new(1);
    fixture.push(0..5);
    // Otherwise all five would be one batch.
    fixture.applied(0).await;
    fixture.durable.advance(0, 3);
    fixture.applied(2).await;
    fixture.durable.advance(0, 5);
    fixture.applied(4).await;
    assert_eq!(fixture.batches(), [vec![0], vec![1, 2], vec![3, 4]]);
}

#[tokio::test]
async fn entries_queued_together_are_applied_together() {
    let mut fixture = Fixture::new(1);
    fixture.push(0..2);
    fixture.applied(0).await;
    // The thread now waits for entry 1. What is queued meanwhile becomes the next batch.
    for index in 2..50 {
        fixture.push(index..index + 1);
    }
    fixture.durable.advance(0, 50);
    fixture.applied(49).await;
    assert_eq!(fixture.batches(), [vec![0], vec![1], (2..50).collect()]);
}

/// With a sole voter, the log queues an entry before openraft does.
#[tokio::test]
async fn early_entries_are_applied_once_and_in_order() {
    let mut fixture = Fixture::new(100);
    fixture.push(0..2);
    fixture.applied(1).await;
    fixture.push_early(2..4);
    fixture.applied(3).await;
    fixture.push_early(6..7);
    fixture.push(2..8);
    fixture.applied(7).await;
    assert_eq!(fixture.batches().concat(), (0..8).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_command_runs_after_the_jobs_queued_before_it() {
    let fixture = Fixture::new(10);
    let (reply, answer) = tokio::sync::oneshot::channel();
    fixture.push(0..3);
    fixture.queue.push([Job::Command(Command::Applied { reply })]);
    fixture.push(3..6);
    assert_eq!(answer.await.unwrap().unwrap().last, Some(LogId { term: 1, index: 2 }));
}

/// Writing much data takes long, and clients must get responses meanwhile.
#[tokio::test]
async fn entries_are_applied_during_a_flush() {
    let mut fixture = Fixture::new(100);
    let (finish, told) = std::sync::mpsc::channel();
    *fixture.batches.1.lock() = Some(told);
    fixture.push(0..3);
    let (reply, mut flushed) = tokio::sync::oneshot::channel();
    fixture.queue.push([Job::Command(Command::Flush { reply })]);
    fixture.push(3..6);
    fixture.applied(5).await;
    assert!(flushed.try_recv().is_err(), "the flush is not complete");
    finish.send(()).unwrap();
    let flushed = flushed.await.unwrap().unwrap();
    assert_eq!(flushed.last, Some(LogId { term: 1, index: 2 }), "the position at the beginning of the flush");
}

/// openraft purges the log up to a new snapshot. A member that is receiving a snapshot needs the entries
/// after the previous one.
#[tokio::test]
async fn a_snapshot_started_before_a_transfer_does_not_allow_purging() {
    let mut fixture = Fixture::new(100);
    let lag = Arc::new(Lag::new(&Config::new(1, 1, "unused"), Arc::clone(&fixture.durable), Arc::default()));
    let applied = |index| Applied { last: Some(LogId { term: 1, index }), membership: None };
    let disk = Arc::new(MemoryLog::default());
    let sole_voter = Arc::new(SoleVoter::new(1));
    let (log, _writer) =
        LogStore::open(host::Host::REAL, disk, 0, Failure::new(), sole_voter, Arc::default()).unwrap();
    log.close();
    let mut builder = Builder {
        log,
        queue: Arc::clone(&fixture.queue),
        current: Arc::new(Mutex::new(Some(snapshot_meta(&applied(1)).unwrap()))),
        data: SnapshotData::received("unused".into()),
        known: snapshot_meta(&applied(9)).unwrap().last_log_id,
        lag: Arc::clone(&lag),
    };
    fixture.push(0..10);
    fixture.applied(9).await;
    let transfer = lag.send_state(7);
    for (sent, at) in [(Some(transfer), 1), (None, 9)] {
        // The application returns its position when it is told to finish.
        let (finish, told) = std::sync::mpsc::channel();
        *fixture.batches.1.lock() = Some(told);
        finish.send(()).unwrap();
        let built = builder.build_snapshot().await.unwrap();
        assert_eq!(built.meta.last_log_id.map(|last| last.index), Some(at));
        drop(sent);
    }
}

/// openraft collects a whole range before it applies the first entry.
#[tokio::test]
async fn a_backlog_of_large_entries_is_read_in_pieces_as_the_application_takes_them() {
    const MIB: usize = 1 << 20;
    let disk = Arc::new(MemoryLog::default());
    let sole_voter = Arc::new(SoleVoter::new(1));
    let (mut log, _writer) =
        LogStore::open(host::Host::REAL, disk, 0, Failure::new(), sole_voter, Arc::default()).unwrap();
    let mut backlog: Vec<LogEntry> = entries(0..40).collect();
    for (entry, byte) in backlog.iter_mut().zip(0..) {
        entry.payload.data = Data(vec![byte; if byte % 4 == 0 { MIB } else { MIB / 3 }].into());
    }
    log.append(backlog.clone(), IOFlushed::noop()).await.unwrap();
    let mut reader = log.get_log_reader().await;
    let collected: Vec<LogEntry> = reader.entries_stream(..).await.try_collect().await.unwrap();
    assert!(collected.iter().map(LogEntry::size).sum::<usize>() < 4096);

    let queue = Arc::new(ApplyQueue::default());
    let lag = Arc::new(Lag::new(&Config::new(1, 1, "unused"), log.durable(), Arc::default()));
    let mut machine =
        StateMachine::new(Arc::clone(&queue), log.clone(), Failure::new(), "unused".into(), lag);
    let taken = async {
        let mut taken = Vec::new();
        while taken.len() < backlog.len() {
            let before = taken.len();
            taken.extend(queue.take().await.unwrap().into_iter().map(|job| match job {
                Job::Entry(entry, _) => entry,
                Job::Early(_) | Job::Command(_) => unreachable!("only entries are applied"),
            }));
            assert!(taken[before..].iter().map(LogEntry::size).sum::<usize>() <= 3 * MIB + 4096);
        }
        taken
    };
    let (applied, taken) =
        tokio::join!(machine.apply(stream::iter(collected).map(|entry| Ok((entry, None)))), taken);
    applied.unwrap();
    assert_eq!(taken, backlog);

    // Regression: a stop during a backlog made this spin.
    queue.close();
    let outlines = reader.entries_stream(..).await.map_ok(|entry| (entry, None));
    machine.apply(Box::pin(outlines)).await.unwrap();
    log.close();
}
