mod damage;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use tempfile::TempDir;

use super::disk::{DiskChange, RocksDisk};
use super::memory::MemoryLog;
use super::*;
use crate::application::{Application, ApplicationError, Applied, Entry};
use crate::apply_queue::ApplyQueue;
use crate::config::{Config, Member};
use crate::error::ProposeError;
use crate::log_store::lag::Lag;
use crate::log_store::replay;
use crate::metrics::ApplyMetrics;
use crate::node::Node;
use crate::node::tests::members::Machine;
use crate::state_machine::StateMachine;
use crate::state_machine::flush_policy::FlushPolicy;
use crate::state_machine::worker::ApplyWorker;
use crate::types::{CommittedLeaderId, Data, Payload, RaftMembership};

const CACHE: usize = 1 << 20;
/// Most tests have no application, and may purge any entry.
const ALL_FLUSHED: Option<LogId> = Some(LogId { term: u64::MAX, index: u64::MAX });

fn open_on(disk: Arc<dyn Disk>, cache_bytes: usize) -> Result<Opened> {
    let failure = Failure::new();
    let sole_voter = Arc::new(SoleVoter::new(1));
    let (log, writer) =
        LogStore::open(Host::REAL, disk, cache_bytes, failure.clone(), sole_voter, Arc::default())?;
    log.state_flushed(ALL_FLUSHED);
    Ok(Opened { log, writer: Some(writer), failure })
}

fn open(dir: &Path) -> Result<Opened> {
    open_on(Arc::new(RocksDisk::open(dir)?), CACHE)
}

/// An open log; dropping it closes the log.
struct Opened {
    log: LogStore,
    writer: Option<WriterThread>,
    failure: Failure,
}

impl Drop for Opened {
    fn drop(&mut self) {
        self.log.close();
        host::block_on(tokio::task::unconstrained(self.writer.take().unwrap().join())).unwrap();
    }
}

impl Opened {
    /// Queues entries, and returns a receiver that reports when they are durable.
    async fn append(
        &mut self,
        entries: impl IntoIterator<Item = LogEntry>,
    ) -> oneshot::Receiver<io::Result<()>> {
        let (sender, durable) = TypeConfig::oneshot();
        let entries: Vec<_> = entries.into_iter().collect();
        self.log.append(entries, IOFlushed::signal(sender)).await.unwrap();
        durable
    }

    async fn write(&mut self, entries: impl IntoIterator<Item = LogEntry>) {
        self.append(entries).await.await.unwrap().unwrap();
    }

    async fn all(&mut self) -> Vec<LogEntry> {
        self.log.get_log_reader().await.try_get_log_entries(..).await.unwrap()
    }

    async fn indexes(&mut self) -> Vec<u64> {
        self.all().await.iter().map(|entry| entry.index).collect()
    }
}

fn entry(term: u64, index: u64) -> LogEntry {
    entry_of(term, index, 100)
}

fn entry_of(term: u64, index: u64, size: usize) -> LogEntry {
    let data = format!("{term}.{index} ").into_bytes().into_iter().cycle().take(size);
    LogEntry {
        leader: CommittedLeaderId::new(term),
        index,
        is_outline: false,
        payload: Payload { data: Data(data.collect()), membership: None },
    }
}

fn entries(term: u64, indexes: impl IntoIterator<Item = u64>) -> impl Iterator<Item = LogEntry> {
    indexes.into_iter().map(move |index| entry(term, index))
}

fn log_id(term: u64, index: u64) -> RaftLogId {
    RaftLogId::new_term_index(term, index)
}

/// The files of the log with this extension, oldest first.
fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> = fs::read_dir(dir.join("log"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|found| found == extension))
        .filter(|path| path.file_stem().unwrap().to_str().unwrap().parse::<u64>().is_ok())
        .collect();
    files.sort();
    files
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy(&path, &target);
        } else {
            fs::copy(&path, &target).unwrap();
        }
    }
}

/// How a write fails.
#[derive(Clone, Copy, PartialEq)]
enum Fault {
    /// The disk is full, and nothing is written.
    Full,
    /// Everything is written, but the sync fails. The data may or may not be on the disk; here it is.
    Sync,
}

impl Fault {
    fn message(self) -> &'static str {
        match self {
            Self::Full => "no space left on device",
            Self::Sync => "input/output error",
        }
    }
}

/// A disk whose writes can fail.
struct FaultyDisk {
    inner: RocksDisk,
    dir: PathBuf,
    /// How writes fail at the moment.
    fault: Mutex<Option<Fault>>,
    /// The writer takes this lock before each write. A test that holds it lets the queue fill.
    gate: tokio::sync::Mutex<()>,
    /// The directory for copies of the log at each step of the writer, as left by a killed process.
    copies: Option<PathBuf>,
    steps: Mutex<u64>,
    /// The arguments of all calls of `reclaim`.
    reclaimed: Mutex<Vec<u64>>,
}

impl FaultyDisk {
    fn new(dir: &Path, copies: Option<PathBuf>) -> Arc<Self> {
        Arc::new(Self {
            inner: RocksDisk::open(dir).unwrap(),
            dir: dir.to_owned(),
            fault: Mutex::default(),
            gate: tokio::sync::Mutex::new(()),
            copies,
            steps: Mutex::new(0),
            reclaimed: Mutex::default(),
        })
    }

    fn set_fault(&self, fault: Option<Fault>) {
        *self.fault.lock() = fault;
    }

    fn step(&self) {
        if let Some(copies) = &self.copies {
            let mut steps = self.steps.lock();
            copy(&self.dir, &copies.join(steps.to_string()));
            *steps += 1;
        }
    }
}

impl Disk for FaultyDisk {
    fn write(&self, changes: &[DiskChange<'_>]) -> Result<u64> {
        let _gate = self.gate.blocking_lock();
        self.step();
        let fault = *self.fault.lock();
        let written = if fault == Some(Fault::Full) { Ok(0) } else { self.inner.write(changes) };
        self.step();
        let Some(fault) = fault else { return written };
        let message = fault.message().to_owned();
        Err(Error::Io { operation: "writing", path: self.dir.clone(), message })
    }

    fn read(&self, from: u64, to: u64, take: &mut dyn FnMut(LogEntry) -> bool) -> Result<()> {
        self.inner.read(from, to, take)
    }

    fn meta(&self, meta: Meta) -> Result<Option<Vec<u8>>> {
        self.inner.meta(meta)
    }

    fn reclaim(&self, before: u64) -> Result<()> {
        self.reclaimed.lock().push(before);
        self.inner.reclaim(before)
    }

    fn close(&self) {
        self.inner.close();
    }

    fn path(&self) -> &Path {
        self.inner.path()
    }
}

/// An application whose state is only its position.
#[derive(Default)]
struct Positions(Applied);

impl Application for Positions {
    fn applied(&self) -> Applied {
        self.0.clone()
    }

    fn apply(&mut self, batch: &[Entry]) -> Result<(), ApplicationError> {
        for entry in batch {
            self.0.last = Some(entry.log_id());
            self.0.membership = entry.membership.clone().or(self.0.membership.take());
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<Applied, ApplicationError> {
        Ok(self.0.clone())
    }

    fn snapshot(&mut self, dir: &Path) -> Result<(), ApplicationError> {
        let last = self.0.last.ok_or("nothing was applied")?;
        fs::write(dir.join("last"), record::encode_log_id(last))?;
        fs::write(dir.join("membership"), self.0.membership.clone().unwrap_or_default())?;
        Ok(())
    }

    fn install(&mut self, dir: &Path) -> Result<Applied, ApplicationError> {
        self.0.last = Some(record::decode_log_id(&fs::read(dir.join("last"))?)?);
        self.0.membership = Some(fs::read(dir.join("membership"))?.into());
        Ok(self.0.clone())
    }
}

/// Creates the objects for openraft's test suite. The suite applies entries without appending them, so the
/// state machine gets a `Durable` that reports everything as durable.
struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let dir = TempDir::new().unwrap();
        let (log, failure) = {
            let failure = Failure::new();
            let disk = Arc::new(RocksDisk::open(dir.path()).unwrap());
            let sole_voter = Arc::new(SoleVoter::new(0));
            let (log, _) =
                LogStore::open(Host::REAL, disk, CACHE, failure.clone(), sole_voter, Arc::default()).unwrap();
            log.state_flushed(ALL_FLUSHED);
            (log, failure)
        };
        let queue = Arc::new(ApplyQueue::default());
        let worker = ApplyWorker {
            host: Host::REAL,
            application: Box::new(Positions::default()),
            queue: Arc::clone(&queue),
            durable: Arc::new(Durable::new(u64::MAX)),
            failure: failure.clone(),
            applied: Applied::default(),
            published: tokio::sync::watch::Sender::new(None),
            metrics: Arc::new(ApplyMetrics::default()),
            flush_policy: FlushPolicy::new(u64::MAX).0,
            flushing: None,
        };
        worker.spawn().unwrap();
        let lag = Lag::new(&Config::new(1, 1, dir.path()), log.durable(), log.metrics());
        let snapshot_dir = dir.path().join("snapshot");
        let state_machine = StateMachine::new(queue, log.clone(), failure, snapshot_dir, Arc::new(lag));
        Ok((dir, log, state_machine))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn openrafts_storage_test_suite_passes() {
    Suite::test_all(Builder).await.unwrap();
}

/// Regression: the commit position was written with the first of several batches. After a crash before the
/// truncation in a later batch, the replaced entries counted as committed and were applied.
#[tokio::test]
async fn the_commit_position_is_not_written_before_its_entries() {
    // The writer is a task, so it takes all steps at once.
    let host = Host::simulated(Machine::fast());
    let disk = MemoryLog::default();
    let failure = Failure::new();
    let sole_voter = Arc::new(SoleVoter::new(1));
    let (mut log, _writer) =
        LogStore::open(host, Arc::new(disk.clone()), CACHE, failure.clone(), sole_voter, Arc::default())
            .unwrap();
    log.append([entry(1, 0), entry_of(1, 1, 9 << 20)], IOFlushed::noop()).await.unwrap();
    log.truncate_after(Some(log_id(1, 0))).await.unwrap();
    log.append([entry(2, 1)], IOFlushed::noop()).await.unwrap();
    log.save_committed(Some(log_id(2, 1))).await.unwrap();
    disk.fail_next_write(true);
    failure.wait().await;

    let positions = open_on(Arc::new(disk), CACHE).unwrap().log.positions();
    assert_eq!((positions.last, positions.committed), (Some(LogId { term: 1, index: 1 }), None));
}

/// Regression: only a newer term stopped the member, and only by the stored commit position.
#[tokio::test]
async fn a_leader_is_refused_exactly_if_its_log_cannot_contain_the_committed_entry() {
    // Entry 3.5 is committed. A log with the given position can contain it if terms do not decrease along that log.
    let cases = [
        (2, 4, true),
        (2, 5, false),
        (2, 6, false),
        (3, 4, true),
        (3, 5, true),
        (3, 6, true),
        (4, 4, false),
        (4, 5, false),
        (4, 6, true),
    ];
    for (term, index, fits) in cases {
        for (is_in_state, is_entry, leader_term) in (0..8).map(|n| (n & 1 > 0, n & 2 > 0, 4 + n / 4)) {
            let mut opened = open_on(Arc::new(MemoryLog::default()), CACHE).unwrap();
            opened.log.save_vote(&Vote::new(5, 1)).await.unwrap();
            opened.log.save_committed(Some(log_id(3, if is_in_state { 1 } else { 5 }))).await.unwrap();
            opened.log.shared.log.lock().flushed = is_in_state.then_some(LogId { term: 3, index: 5 });
            let request = AppendEntriesRequest {
                vote: Vote::new_committed(leader_term, 2),
                prev_log_id: (!is_entry).then(|| log_id(term, index)),
                entries: is_entry.then(|| entry(term, index)).into_iter().collect(),
                leader_commit: None,
            };
            // A late request of a replaced leader proves nothing.
            let is_accepted = fits || leader_term < 5;
            assert_eq!(opened.log.check_leader(&request).is_ok(), is_accepted, "{request:?}, {is_in_state}");
            assert_eq!(opened.failure.get().is_none(), is_accepted);
        }
    }
}

#[tokio::test]
async fn a_committed_entry_is_not_truncated() {
    let mut opened = open_on(Arc::new(MemoryLog::default()), CACHE).unwrap();
    opened.write(entries(1, 0..10)).await;
    opened.log.save_committed(Some(log_id(1, 5))).await.unwrap();
    opened.log.truncate_after(Some(log_id(1, 5))).await.unwrap();
    opened.log.truncate_after(Some(log_id(1, 4))).await.unwrap_err();
    assert!(opened.failure.get().unwrap().to_string().contains("the leader lacks entry 1.5"));
    assert_eq!(opened.indexes().await, [0, 1, 2, 3, 4, 5]);
}

#[tokio::test]
#[should_panic = "entry 1.6 is purged, but the state is durable up to"]
async fn an_entry_is_not_purged_before_the_state_is_flushed() {
    let mut opened = open_on(Arc::new(MemoryLog::default()), CACHE).unwrap();
    opened.write(entries(1, 0..10)).await;
    opened.log.shared.log.lock().flushed = Some(LogId { term: 1, index: 5 });
    opened.log.purge(log_id(1, 5)).await.unwrap();
    opened.log.purge(log_id(1, 6)).await.unwrap();
}

#[tokio::test]
async fn a_reopened_log_is_complete() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(dir.path()).unwrap();
    opened.log.save_vote(&Vote::new_committed(3, 1)).await.unwrap();
    let durable = opened.append(entries(3, 0..10)).await;
    opened.log.save_committed(Some(log_id(3, 8))).await.unwrap();
    drop(opened);
    durable.await.unwrap().unwrap();

    let mut opened = open(dir.path()).unwrap();
    assert_eq!(opened.all().await, entries(3, 0..10).collect::<Vec<_>>());
    let mut reader = opened.log.get_log_reader().await;
    assert_eq!(reader.read_vote().await.unwrap(), Some(Vote::new_committed(3, 1)));
    assert_eq!(opened.log.read_committed().await.unwrap(), Some(log_id(3, 8)));
}

#[tokio::test]
async fn a_log_can_only_be_opened_once_until_it_is_closed() {
    let dir = TempDir::new().unwrap();
    let opened = open(dir.path()).unwrap();
    assert!(matches!(open(dir.path()), Err(Error::Locked { path }) if path == dir.path()));
    drop(opened);
    open(dir.path()).unwrap();
}

#[tokio::test]
async fn a_newer_format_is_refused() {
    let dir = TempDir::new().unwrap();
    drop(open(dir.path()).unwrap());
    fs::write(dir.path().join("log.lock"), "2\n").unwrap();
    let refused = open(dir.path()).err().unwrap();
    assert!(matches!(refused, Error::Format { found: 2, supported: 1, .. }), "{refused}");
}

#[tokio::test]
async fn a_log_belongs_to_one_member_of_one_cluster() {
    let dir = TempDir::new().unwrap();
    let opened = open(dir.path()).unwrap();
    opened.log.identify(1, 2, &crate::dial::NoHandler).await.unwrap();
    opened.log.identify(1, 2, &crate::dial::NoHandler).await.unwrap();
    let refused = opened.log.identify(1, 3, &crate::dial::NoHandler).await.unwrap_err();
    assert!(matches!(refused, Error::Identity { found_id: 2, id: 3, .. }), "{refused}");
}

#[tokio::test]
async fn the_number_for_an_incarnation_belongs_to_the_files_of_a_log() {
    let dir = TempDir::new().unwrap();
    let number = |name: &str| open(&dir.path().join(name)).unwrap().log.random_number();
    let first = number("first");
    fs::rename(dir.path().join("first"), dir.path().join("moved")).unwrap();
    assert_eq!(number("moved"), first);
    assert_ne!(number("first"), first);
}

#[tokio::test]
async fn entries_evicted_from_the_cache_are_read_from_disk() {
    let dir = TempDir::new().unwrap();
    let mut opened = open_on(Arc::new(RocksDisk::open(dir.path()).unwrap()), 2000).unwrap();
    for index in 0..50 {
        opened.write([entry(1, index)]).await;
    }
    assert!(opened.log.memory().0 <= 2000 + entry(1, 0).size());
    assert_eq!(opened.all().await, entries(1, 0..50).collect::<Vec<_>>());
    let mut reader = opened.log.get_log_reader().await;
    let some = reader.try_get_log_entries(3..=40).await.unwrap();
    assert_eq!(some, entries(1, 3..41).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_limited_read_is_bounded_in_bytes_and_never_empty() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(dir.path()).unwrap();
    opened.write((0..8).map(|index| entry_of(1, index, READ_BYTES / 3))).await;
    opened.write([entry_of(1, 8, 2 * READ_BYTES), entry(1, 9)]).await;
    let mut reader = opened.log.get_log_reader().await;
    assert_eq!(reader.limited_get_log_entries(0, 10).await.unwrap().len(), 2);
    assert_eq!(reader.limited_get_log_entries(8, 10).await.unwrap(), [entry_of(1, 8, 2 * READ_BYTES)]);
}

#[tokio::test]
async fn a_gap_is_refused() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(dir.path()).unwrap();
    opened.write(entries(1, 0..3)).await;
    assert!(opened.log.append([entry(1, 4)], IOFlushed::noop()).await.is_err());
    drop(opened);
    let disk = RocksDisk::open(dir.path()).unwrap();
    disk.write(&[DiskChange::Entry(&entry(1, 5))]).unwrap();
    drop(disk);
    let refused = open(dir.path()).err().unwrap().to_string();
    assert!(refused.contains("entry 3 is missing; entry 5 follows"), "{refused}");
}

#[tokio::test]
async fn truncated_entries_do_not_reappear() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(dir.path()).unwrap();
    opened.write(entries(1, 0..10)).await;
    opened.log.truncate_after(Some(log_id(1, 3))).await.unwrap();
    opened.write(entries(2, 4..6)).await;
    let expected: Vec<_> = entries(1, 0..4).chain(entries(2, 4..6)).collect();
    assert_eq!(opened.all().await, expected);
    drop(opened);
    assert_eq!(open(dir.path()).unwrap().all().await, expected);
}

#[tokio::test]
async fn purged_entries_do_not_reappear() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(dir.path()).unwrap();
    opened.write(entries(1, 0..10)).await;
    opened.log.purge(log_id(1, 5)).await.unwrap();
    assert_eq!(opened.indexes().await, [6, 7, 8, 9]);
    drop(opened);
    let mut opened = open(dir.path()).unwrap();
    assert_eq!(opened.indexes().await, [6, 7, 8, 9]);
    assert_eq!(opened.log.positions().purged, Some(LogId { term: 1, index: 5 }));
}

/// openraft may purge entries while a stream that is being closed still requests them. It would send the
/// following entries in their place.
#[tokio::test]
async fn a_stream_that_requests_purged_entries_gets_none() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(dir.path()).unwrap();
    opened.append(entries(1, 0..10)).await.await.unwrap().unwrap();
    opened.log.purge(log_id(1, 4)).await.unwrap();
    let mut reader = opened.log.get_log_reader().await;
    assert_eq!(reader.limited_get_log_entries(4, 10).await.unwrap(), []);
    assert_eq!(reader.limited_get_log_entries(5, 10).await.unwrap().len(), 5);
}

#[tokio::test]
async fn a_log_purged_beyond_its_end_continues_after_the_purge() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(dir.path()).unwrap();
    opened.write(entries(1, 0..10)).await;
    opened.log.purge(log_id(2, 20)).await.unwrap();
    assert_eq!(opened.log.positions().last, Some(LogId { term: 2, index: 20 }));
    opened.write(entries(2, 21..23)).await;
    drop(opened);
    assert_eq!(open(dir.path()).unwrap().indexes().await, [21, 22]);
}

/// A state ahead of the log means that the log has lost entries, unless the state is exactly the last
/// installed snapshot.
#[tokio::test]
async fn a_state_ahead_of_the_log_must_be_the_last_installed_snapshot() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(dir.path()).unwrap();
    opened.write(entries(1, 0..10)).await;
    let at = |index| LogId { term: 1, index };
    for installed in [5, 20] {
        opened.log.save_installed(at(installed)).await.unwrap();
        for applied in [19, 21, 30] {
            let refused = replay::check(&opened.log, Some(at(applied))).await;
            assert!(matches!(refused, Err(Error::LogLost { .. })), "{applied}: {refused:?}");
        }
    }
    replay::check(&opened.log, Some(at(20))).await.unwrap();
    replay::check(&opened.log, Some(at(9))).await.unwrap();
}

/// Regression: after a crash between installation and purge, a log that ended in a later term than the snapshot was
/// kept, and no entry could follow the snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn the_log_continues_after_an_installed_snapshot_whatever_it_ended_with() {
    let installed = LogId { term: 4, index: 10 };
    for (term, end) in [3, 4, 5].into_iter().flat_map(|term| [3, 9, 10].map(|end| (term, end))) {
        let dir = TempDir::new().unwrap();
        let mut opened = open(dir.path()).unwrap();
        opened.log.save_vote(&Vote::new_committed(6, 2)).await.unwrap();
        opened.write(entries(1, 0..2).chain(entries(term, 2..end))).await;
        opened.log.save_installed(installed).await.unwrap();
        drop(opened);

        let voters = RaftMembership::from(crate::node::tests::members::founders());
        let membership = Some(record::encode_stored_membership(installed, &voters));
        let state = Positions(Applied { last: Some(installed), membership });
        let node = Node::open(Config::new(1, 1, dir.path()), state).await.unwrap();
        node.shutdown().await.unwrap();

        let mut opened = open(dir.path()).unwrap();
        assert_eq!(opened.log.positions().last, Some(installed), "term {term} up to {end}");
        opened.write(entries(6, 11..13)).await;
        assert_eq!(opened.indexes().await, [11, 12]);
    }
}

/// The new membership must be appended after the state, not after the end of the log.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_can_be_forced_right_after_installing_a_snapshot() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(dir.path()).unwrap();
    opened.log.save_vote(&Vote::new_committed(1, 2)).await.unwrap();
    opened.write(entries(1, 0..51)).await;
    let installed = LogId { term: 1, index: 100 };
    opened.log.save_installed(installed).await.unwrap();
    drop(opened);
    let config = Config { force_new_cluster: Some("alone".into()), ..Config::single(1, 1, dir.path()) };
    let state = Positions(Applied { last: Some(installed), membership: None });
    let node = Node::open(config, state).await.unwrap();
    node.leadership().wait_for(|leadership| leadership.is_leader).await.unwrap();
    node.propose("a".into()).await.unwrap();
    node.shutdown().await.unwrap();
    assert_eq!(open(dir.path()).unwrap().indexes().await.first(), Some(&101));
}

/// The commit position is only written with later entries. So after a crash the last acknowledged entries may
/// not be marked as committed, and must be kept.
#[tokio::test(flavor = "multi_thread")]
async fn forcing_a_new_cluster_keeps_all_entries_of_the_log() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(dir.path()).unwrap();
    opened.log.save_vote(&Vote::new_committed(1, 2)).await.unwrap();
    let mut before: Vec<_> = entries(1, 0..5).collect();
    // With this membership the member could not be elected.
    let members = BTreeMap::from([1, 2, 3].map(|id| (id, Member::default())));
    before[4].payload.membership = Some(Arc::new(RaftMembership::from(members)));
    opened.write(before[..2].to_vec()).await;
    opened.log.save_committed(Some(log_id(1, 1))).await.unwrap();
    opened.write(before[2..].to_vec()).await;
    drop(opened);
    let config = Config { force_new_cluster: Some("alone".into()), ..Config::single(1, 1, dir.path()) };
    let node = Node::open(config, Positions::default()).await.unwrap();
    node.leadership().wait_for(|leadership| leadership.is_leader).await.unwrap();
    node.propose("a".into()).await.unwrap();
    node.shutdown().await.unwrap();
    let after = open(dir.path()).unwrap().all().await;
    assert_eq!(after[..5], before);
    assert_eq!(after[5].payload.data.0, "alone");
}

/// A new member of a restored cluster must receive the restored state, not only the log.
#[tokio::test(flavor = "multi_thread")]
async fn a_log_begins_after_a_restored_state_and_in_a_later_term() {
    let dir = TempDir::new().unwrap();
    let mut opened = open(dir.path()).unwrap();
    // The vote that a member has saved if it is killed while it creates its cluster.
    opened.log.save_vote(&Vote::new(7, 1)).await.unwrap();
    drop(opened);
    let mut last = 7;
    for _ in 0..3 {
        let state = Positions(Applied { last: Some(LogId { term: 7, index: 0 }), membership: None });
        let node = Node::open(Config::single(1, 1, dir.path()), state).await.unwrap();
        node.leadership().wait_for(|leadership| leadership.is_leader).await.unwrap();
        let term = node.propose("a".into()).await.unwrap().term;
        assert!(term > last, "{term} after {last}");
        assert_eq!(node.status().term, term);
        last = term;
        node.shutdown().await.unwrap();
    }
    let mut opened = open(dir.path()).unwrap();
    assert_eq!(opened.log.positions().purged, Some(LogId { term: 7, index: 0 }));
    assert_eq!(opened.indexes().await.first(), Some(&1));
}

#[tokio::test]
async fn all_queued_entries_become_one_synced_batch() {
    let dir = TempDir::new().unwrap();
    let disk = FaultyDisk::new(dir.path(), None);
    let mut opened = open_on(Arc::clone(&disk) as Arc<dyn Disk>, CACHE).unwrap();
    let gate = disk.gate.lock().await;
    let mut durable = Vec::new();
    for index in 0..20 {
        durable.push(opened.append([entry(1, index)]).await);
    }
    drop(gate);
    for durable in durable {
        durable.await.unwrap().unwrap();
    }
    // The writer may have taken some entries before it waited for the lock, and the rest together.
    assert!(opened.log.metrics().fsync().count() <= 2);
    assert_eq!(opened.log.durable().next(), 20);
}

/// After a failed sync a later one may succeed, although the data of the first is lost.
#[tokio::test]
async fn after_a_failed_write_all_operations_fail() {
    for (fault, found) in [(Fault::Full, 0..3), (Fault::Sync, 0..5)] {
        let dir = TempDir::new().unwrap();
        let disk = FaultyDisk::new(dir.path(), None);
        let mut opened = open_on(Arc::clone(&disk) as Arc<dyn Disk>, CACHE).unwrap();
        opened.write(entries(1, 0..3)).await;
        disk.set_fault(Some(fault));
        let failed = opened.append(entries(1, 3..5)).await.await.unwrap().unwrap_err();
        assert!(failed.to_string().contains(fault.message()), "{failed}");
        disk.set_fault(None);
        assert!(opened.log.append(entries(1, 5..6), IOFlushed::noop()).await.is_err());
        assert!(opened.log.save_vote(&Vote::new(2, 1)).await.is_err());
        assert_eq!(opened.log.durable().next(), 3);
        assert_eq!(opened.log.durable().wait(3).await, None);
        assert!(matches!(opened.failure.get(), Some(Error::Io { operation: "writing", .. })));
        drop(opened);
        drop(disk);
        assert_eq!(open(dir.path()).unwrap().indexes().await, found.collect::<Vec<_>>());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_write_stops_the_node_and_loses_no_acknowledged_entry() {
    let dir = TempDir::new().unwrap();
    let disk = FaultyDisk::new(dir.path(), None);
    let config = Config::single(1, 1, dir.path());
    let node = Node::open_on(Host::REAL, Arc::clone(&disk) as Arc<dyn Disk>, config, Positions::default())
        .await
        .unwrap();
    node.leadership().wait_for(|leadership| leadership.is_leader).await.unwrap();
    let acknowledged = node.propose("a".into()).await.unwrap();
    disk.set_fault(Some(Fault::Full));
    assert_eq!(node.propose("b".into()).await, Err(ProposeError::Stopped));
    let failed = node.failed().await.to_string();
    assert!(failed.starts_with("writing in ") && failed.ends_with("no space left on device"), "{failed}");
    assert_eq!(node.shutdown().await.unwrap_err().to_string(), failed);
    drop(disk);
    assert_eq!(open(dir.path()).unwrap().indexes().await.last(), Some(&acknowledged.index));
}

#[tokio::test]
async fn a_process_killed_at_any_step_of_the_writer_keeps_acknowledged_entries() {
    let dir = TempDir::new().unwrap();
    let copies = TempDir::new().unwrap();
    let disk = FaultyDisk::new(dir.path(), Some(copies.path().to_owned()));
    let mut opened = open_on(Arc::clone(&disk) as Arc<dyn Disk>, CACHE).unwrap();
    let steps = || *disk.steps.lock();
    // The acknowledged log, by the number of steps that the writer had taken.
    let mut acknowledged = BTreeMap::from([(0, (Vec::new(), None))]);
    let mut expected: Vec<LogEntry> = Vec::new();
    for round in 0..6u64 {
        let term = round + 1;
        opened.log.save_vote(&Vote::new_committed(term, 1)).await.unwrap();
        acknowledged.insert(steps(), (expected.clone(), Some(term)));
        if round % 2 == 1 {
            expected.pop();
            let last = expected.last().map(|entry| types::to_raft(entry.position()));
            opened.log.truncate_after(last).await.unwrap();
        }
        let start = expected.last().map_or(0, |entry| entry.index + 1);
        expected.extend(entries(term, start..start + 4));
        opened.write(entries(term, start..start + 4)).await;
        // The last entry is not committed, because the next round may truncate it.
        opened.log.save_committed(Some(log_id(term, start + 2))).await.unwrap();
        acknowledged.insert(steps(), (expected.clone(), Some(term)));
    }
    drop(opened);
    for step in 0..steps() {
        let copied = copies.path().join(step.to_string());
        let mut found = open(&copied).unwrap();
        let entries = found.all().await;
        let (before, term) = acknowledged.range(..=step).next_back().unwrap().1;
        let next = acknowledged.range(step + 1..).next().map(|(_, (after, _))| after);
        let is_before = entries == *before;
        let is_after = next.is_some_and(|after| entries == *after);
        // A truncation and the entries that replace the removed ones may be written separately.
        let is_between = next.is_some_and(|after| {
            let common = before.iter().zip(after).take_while(|(before, after)| before == after).count();
            entries == before[..common]
        });
        assert!(is_before || is_after || is_between, "killed at step {step}, the log has {entries:?}");
        let vote = found.log.get_log_reader().await.read_vote().await.unwrap();
        assert!(vote.map(|vote| vote.leader_id.term) >= *term, "killed at step {step}, the vote is {vote:?}");
        let positions = found.log.positions();
        assert!(positions.committed <= positions.last);
    }
}

/// Space must be freed after each purge: entries can be large.
#[tokio::test]
async fn space_is_freed_once_after_each_purge() {
    let dir = TempDir::new().unwrap();
    let disk = FaultyDisk::new(dir.path(), None);
    let mut opened = open_on(Arc::clone(&disk) as Arc<dyn Disk>, CACHE).unwrap();
    opened.write(entries(1, 0..10)).await;
    for (purged, end) in [(5, 10), (8, 13)] {
        opened.log.purge(log_id(1, purged)).await.unwrap();
        // The first of these writes saves the purge position, after which files are deleted.
        for index in end..end + 3 {
            opened.write([entry(1, index)]).await;
        }
    }
    drop(opened);
    assert_eq!(*disk.reclaimed.lock(), [6, 9]);
}

#[tokio::test]
async fn the_space_of_purged_entries_is_freed() {
    let dir = TempDir::new().unwrap();
    // Each opening moves the entries of the previous run to a separate sorted file.
    for run in 0..6 {
        let mut opened = open(dir.path()).unwrap();
        opened.write((run * 100..run * 100 + 100).map(|index| entry_of(1, index, 1000))).await;
    }
    let mut opened = open(dir.path()).unwrap();
    opened.log.purge(log_id(1, 499)).await.unwrap();
    opened.write([entry(1, 600)]).await;
    // A file may be deleted meanwhile.
    let length = |file: &PathBuf| fs::metadata(file).map_or(0, |metadata| metadata.len());
    let size = || files(dir.path(), "sst").iter().map(length).sum::<u64>();
    // Files can be deleted once they have moved to the last level, which happens in the background.
    while size() > 250_000 {
        opened.log.shared.disk.reclaim(500).unwrap();
        tokio::task::yield_now().await;
    }
    assert_eq!(opened.indexes().await, (500..=600).collect::<Vec<_>>());
}
