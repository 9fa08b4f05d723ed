//! A temporary copy of the source: a snapshot, to which segments are applied.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};
use backend::{Backend as _, DiskBackend, Table};
use boltdb::Reader;
use changes::{Contents, HistoryHash, Observation, Position, Record, RecordError, UsersVersion};
use lease::{Checkpoint, Lessor};
use mvcc::{Compaction, RangeOptions};
use prost::Message as _;
use tempfile::TempDir;

use crate::name::Name;
use crate::segment::Segment;
use crate::{Error, Point, Result, blocking};

/// The number of changes that a compaction deletes in one batch.
const COMPACTION_CHUNK: usize = 10_000;
/// The number of keys that are compared at a time. Each may have a large value.
const COMPARED_KEYS: i64 = 16;

/// Where a replay stops. Later revisions and observations are left out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    pub(crate) revision: i64,
    pub(crate) time: i64,
}

impl Limit {
    pub(crate) const NONE: Self = Self { revision: i64::MAX, time: i64::MAX };
}

/// The state of the source after a snapshot and the segments that were applied so far.
#[derive(Debug)]
pub(crate) struct Replay {
    store: mvcc::Store,
    lessor: Lessor,
    backend: Arc<DiskBackend>,
    /// The revision, with the digests of all revisions that the snapshot and the segments had.
    position: Position,
    observed: Observed,
    pub(crate) hashes: Hashes,
    /// The last field, so that the directory is deleted after the backend is closed.
    _directory: TempDir,
}

/// What the observations after a snapshot have shown. The observations of two writers are not applied in the order
/// of their times, so each value has the time of its observation.
#[derive(Debug)]
struct Observed {
    snapshot: Name,
    time: i64,
    leases: i64,
    quotas: i64,
    users: (i64, UsersVersion),
    snapshot_users: UsersVersion,
}

impl Observed {
    /// Takes an observation, and removes from it what a newer one has replaced.
    fn take(&mut self, observation: &mut Observation) {
        let time = observation.time;
        let is_newest = |newest: &mut i64| std::mem::replace(newest, time.max(*newest)) < time;
        self.time = self.time.max(time);
        observation.leases.take_if(|_| !is_newest(&mut self.leases));
        observation.quotas.take_if(|_| !is_newest(&mut self.quotas));
        if let Some(users) = observation.users.filter(|_| time > self.users.0) {
            self.users = (time, users);
        }
    }
}

/// The comparisons with the source's `HashKV`.
#[derive(Debug)]
pub(crate) struct Hashes {
    pub(crate) are_checked: bool,
    pub(crate) equal: usize,
    /// The hashes that cover etcd's record of `--bump-revision`, which a replay does not have.
    pub(crate) incomparable: usize,
    /// The last point that is known to be right.
    confirmed: Point,
    is_bumped: bool,
}

impl Hashes {
    fn compare(&mut self, reader: &mvcc::Reader, name: &Name, source: HistoryHash, time: i64) -> Result<()> {
        let revision = source.revision;
        let range = reader.compact_revision().max(0) + 1..=reader.revision();
        if !self.are_checked || source.compacted != reader.compact_revision() || !range.contains(&revision) {
            return Ok(());
        }
        let hash = reader.hash_kv(revision)?.hash;
        if hash == source.hash {
            self.equal += 1;
            if revision > self.confirmed.revision {
                self.confirmed = Point { revision, time, ..self.confirmed };
            }
            return Ok(());
        }
        self.incomparable += usize::from(self.is_bumped);
        // Without a live key, etcd's hash depends on how far its compaction has come.
        let mut live = RangeOptions::prefix("");
        live.revision = revision;
        live.count_only = true;
        if self.is_bumped || (source.compacted > 0 && reader.range(&live)?.count == 0) {
            return Ok(());
        }
        let problem = format!(
            "{name} records that the source had the HashKV {} at revision {revision}, but the backup yields {hash}",
            source.hash
        );
        Err(Error::Broken { problem, restorable: Some(self.confirmed) })
    }
}

impl Replay {
    /// Imports the snapshot with this name into an empty directory.
    pub(crate) fn load(snapshot: Name, file: File, directory: TempDir) -> Result<Self> {
        let reader = Reader::new(file)?;
        let (contents, imported) = thread::scope(|scope| {
            let contents = scope.spawn(|| Contents::read(&reader));
            let imported = datadir::import_snapshot(directory.path(), &reader);
            (contents.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)), imported)
        });
        let Contents { position, users, is_bumped, .. } = contents?;
        if position.revision != snapshot.last {
            return Err(Error::broken(format!("{snapshot} has revision {}", position.revision)));
        }
        let backend = imported?;
        drop(reader);
        let store = mvcc::Store::open(backend.clone())?;
        store.interrupted_compaction().as_ref().map(compact).transpose()?;
        let options = lease::Options { min_ttl: Duration::from_secs(1), ..lease::Options::default() };
        let lessor = Lessor::open(&*backend, options)?;
        store.for_each_leased(|key, lease| lessor.attach_many([(lease, key)]));
        let Name { since, until, .. } = snapshot;
        let observed = Observed {
            snapshot,
            time: until,
            leases: since,
            quotas: since,
            users: (until, users),
            snapshot_users: users,
        };
        let hashes =
            Hashes { are_checked: true, equal: 0, incomparable: 0, confirmed: snapshot.end(), is_bumped };
        Ok(Self { store, lessor, backend, position, observed, hashes, _directory: directory })
    }

    pub(crate) const fn point(&self) -> Point {
        Point {
            chain: self.observed.snapshot.chain,
            revision: self.position.revision,
            time: self.observed.time,
        }
    }

    /// The time of the snapshot, if users or roles have changed since.
    pub(crate) fn stale_users(&self) -> Option<i64> {
        (self.observed.users.1 != self.observed.snapshot_users).then_some(self.observed.snapshot.until)
    }

    pub(crate) fn reader(&self) -> mvcc::Reader {
        self.store.reader()
    }

    /// A digest of the keys of a revision, with their values, revisions and leases. `None` if the replay does not
    /// have the revision.
    pub(crate) fn digest(&self, revision: i64) -> impl Future<Output = Result<Option<Vec<u8>>>> + use<> {
        let reader = self.reader();
        blocking(move || {
            if !(reader.compact_revision()..=reader.revision()).contains(&revision) {
                return Ok(None);
            }
            let mut range = RangeOptions::prefix("");
            let mut digest = Context::new(&SHA256);
            range.revision = revision;
            range.limit = COMPARED_KEYS;
            loop {
                let page = reader.range(&range)?.key_values()?;
                for kv in &page {
                    digest.update(&kv.encode_length_delimited_to_vec());
                }
                let Some(last) = page.last() else { return Ok(Some(digest.finish().as_ref().to_vec())) };
                range.key = [&last.key[..], &[0]].concat().into();
            }
        })
    }

    /// Applies the records of a segment that are new and within the limit. After an error the replay is useless.
    pub(crate) fn apply(&mut self, mut segment: Segment, limit: Limit) -> Result<()> {
        let name = segment.name;
        let reader = self.store.reader();
        let foreign = |revision| {
            Error::broken(format!("{name} belongs to another history: revision {revision} differs"))
        };
        if let Some(revision) = self.position.first_difference(&segment.header.start) {
            return Err(foreign(revision));
        }
        let mut txn = self.store.write();
        while let Some(mut record) = segment.next_record()? {
            let mut hash = None;
            match &mut record {
                Record::Revision(next) if next.revision > limit.revision => break,
                Record::Revision(next) if self.position.contradicts(next) => {
                    return Err(foreign(next.revision));
                }
                Record::Revision(next) if next.revision <= self.position.revision => continue,
                Record::Observation(next) if next.time <= self.observed.snapshot.since => continue,
                Record::Observation(next) if next.time > limit.time => continue,
                Record::Observation(next) => {
                    self.observed.take(next);
                    hash = next.hash;
                }
                _ => {}
            }
            let compaction = changes::apply(&mut txn, &self.lessor, &record, Duration::ZERO).map_err(
                |error| match error {
                    RecordError::Mismatch { .. } => Error::broken(format!("{name} does not fit: {error}")),
                    RecordError::Fatal(fatal) => Error::State(fatal.into()),
                },
            )?;
            if matches!(record, Record::Revision(_)) {
                assert!(self.position.advance(&record), "`apply` takes only the next revision");
            }
            if compaction.is_some() || hash.is_some() {
                txn.commit()?;
                compaction.as_ref().map(compact).transpose()?;
                hash.map(|hash| self.hashes.compare(&reader, &name, hash, self.observed.time)).transpose()?;
                txn = self.store.write();
            }
        }
        txn.commit()?;
        Ok(())
    }

    /// Writes the state as a snapshot of etcd, without alarms and with the full TTL of each lease. `show` gets the
    /// bytes written and their total. Returns that total.
    pub(crate) fn write(&self, file: File, show: impl Fn(u64, u64)) -> Result<u64> {
        let mut tx = self.backend.begin();
        tx.delete_range(Table::Alarm, &[], &[0xff; 16]);
        for id in self.lessor.leases() {
            self.lessor.checkpoint(&mut tx, Checkpoint { id, remaining_ttl: 0 }, Duration::ZERO);
        }
        self.backend.commit(tx)?;
        let mut written = 0;
        let counted = &mut written;
        let open = move |total| {
            let show = move |done: u64| show(done.min(total), total);
            Ok(BufWriter::with_capacity(1 << 20, CountedFile { file, written: counted, show }))
        };
        match datadir::write_snapshot_with_hash(&*self.backend.read()?, open) {
            Err(datadir::Error::Snapshot(boltdb::Error::Io(error))) => {
                Err(Error::io("cannot write the snapshot".to_owned())(error))
            }
            result => Ok(result.map(|()| written)?),
        }
    }
}

fn compact(compaction: &Compaction) -> Result<()> {
    while compaction.run_chunk(COMPACTION_CHUNK)? {}
    Ok(())
}

/// A file that reports its progress.
struct CountedFile<'a, F> {
    file: File,
    written: &'a mut u64,
    show: F,
}

impl<F: Fn(u64)> Write for CountedFile<'_, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.file.write(bytes)?;
        *self.written += count as u64;
        (self.show)(*self.written);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
