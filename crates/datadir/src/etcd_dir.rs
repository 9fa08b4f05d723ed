//! Reads the data directory of a stopped etcd: its database, and the log with the entries that are not in the
//! database yet.
//!
//! ```text
//! member/snap/db                      the state as of its consistent index
//! member/snap/<index>.snap.db         a newer state from a leader that has not replaced `db` yet
//! member/snap/<term>-<index>.snap     the membership as of an entry, up to etcd 3.7; see `etcd_members`
//! member/wal/                         the log
//! ```
//!
//! All files are opened read-only. An etcd that is started on the directory waits until this is closed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, TryLockError};
use std::io::BufReader;
use std::path::{Path, PathBuf};

use boltdb::Reader;
use prost::Message;
use snapshot::buckets::{MEMBERS, MEMBERS_REMOVED, META};
use wal::{Entry, EntryKind, HardState, Log, Place, Record};

use crate::error::{Error, Result};
use crate::etcd_entry::{Meaning, MemberChange, StoreChange, read};
use crate::etcd_members::Members;
use crate::import::each;
use crate::takeover::entry_file;
use crate::{MemberRecord, data_dir};

/// An examined and locked data directory.
#[derive(Debug)]
pub(crate) struct EtcdDir {
    /// The database with the state.
    pub(crate) database: Reader<File>,
    /// The last entry that is applied in the database.
    pub(crate) applied: u64,
    /// The last entry to migrate.
    pub(crate) last: u64,
    /// The number of later entries that are left out, because they may not be committed.
    pub(crate) left_out: u64,
    /// The term and the index of the last entry, committed or not.
    pub(crate) log_end: (u64, u64),
    /// The newest term that the member has seen.
    pub(crate) term: u64,
    /// The member as of the last committed entry.
    pub(crate) member: MemberRecord,
    /// All members as of that entry, by their IDs.
    pub(crate) members: BTreeMap<u64, MemberRecord>,
    /// The ID of the cluster.
    pub(crate) cluster_id: u64,
    /// The number of voters.
    pub(crate) voters: usize,
    /// The position of an incomplete record at the end of the log, if there is one.
    pub(crate) torn: Option<Place>,
    /// Whether `snapshot restore` has written the directory, and no election has followed.
    pub(crate) is_just_restored: bool,
    /// The members and the v2 store as of the last snapshot file, or else the members in the database.
    snapshot: Members,
    log_dir: PathBuf,
    /// The commit index in the log.
    commit: u64,
    /// A file with the entries that replace those after the [base](Self::base).
    continuation: Option<PathBuf>,
    pub(crate) lock: File,
}

/// `etcdserverpb.Metadata`, the metadata of the log.
#[derive(Clone, PartialEq, Message)]
struct LogMetadata {
    #[prost(uint64, tag = "1")]
    node_id: u64,
    #[prost(uint64, tag = "2")]
    cluster_id: u64,
}

impl EtcdDir {
    /// Examines the directory and the whole log. `log_dir` is the directory of the log if it is not in the
    /// data directory.
    ///
    /// # Errors
    /// The directory does not belong to an etcd, an etcd is running on it, or a file is damaged.
    pub(crate) fn open(dir: &Path, log_dir: Option<&Path>) -> Result<Self> {
        Self::open_with(dir, log_dir, lock)
    }

    /// Like [`open`](Self::open), also while etcd runs. Any read may then fail.
    pub(crate) fn open_unlocked(dir: &Path, log_dir: Option<&Path>) -> Result<Self> {
        Self::open_with(dir, log_dir, |path| {
            File::open(path).map_err(Error::io(format!("open {}", path.display())))
        })
    }

    fn open_with(dir: &Path, log_dir: Option<&Path>, lock: fn(&Path) -> Result<File>) -> Result<Self> {
        data_dir::check_unmixed(dir)?;
        let snap = dir.join("member/snap");
        let path = snap.join("db");
        if !path.try_exists().map_err(Error::io(format!("read {}", path.display())))? {
            return Err(Error::DataDir(format!(
                "{} is not the data directory of an etcd member: {} does not exist",
                dir.display(),
                path.display()
            )));
        }
        let lock = lock(&path)?;
        let log_dir = log_dir.map_or_else(|| dir.join("member/wal"), Path::to_owned);
        let mut database = Reader::open(&path)?;
        let mut applied = consistent_index(&database)?;
        let survey = Survey::of(&log_dir, applied, newest_sent(&snap)?)?;
        if survey.snapshot > applied {
            let sent = snap.join(format!("{:016x}.snap.db", survey.snapshot));
            if !sent.exists() {
                return Err(Error::DataDir(format!(
                    "{} ends with entry {applied}, and the log has a snapshot at entry {}, but there is no {}; \
                     take the directory of another member",
                    path.display(),
                    survey.snapshot,
                    sent.display()
                )));
            }
            database = Reader::open(&sent)?;
            applied = consistent_index(&database)?;
        }
        if survey.state.commit > survey.last.max(applied) {
            return Err(Error::DataDir(format!(
                "{} records that entry {} is committed, but ends with entry {}; take the directory of another member",
                log_dir.display(),
                survey.state.commit,
                survey.last
            )));
        }
        let id = survey.node_id;
        let committed = survey.state.commit.max(applied);
        let mut snapshot = Members::of_snapshot(&snap, committed)?;
        if snapshot.index == 0 && has_storage_version(&database)? {
            snapshot = Members::of_records(applied, listed(&database)?);
        }
        let members = members(snapshot.clone(), &log_dir, &database, applied)?;
        // A single voter would commit all entries in its log when it starts again.
        let alone = members.voters.iter().eq([&id]);
        let voters = members.voters.len();
        let mut members = members.into_records();
        let Some(member) = members.get_mut(&id) else {
            return Err(Error::DataDir(format!(
                "{} belongs to member {id:x}, which was removed from its cluster; \
                 take the directory of another member",
                dir.display()
            )));
        };
        if member.name.is_empty() {
            member.name = first_name(&log_dir, id)?;
        }
        let member = member.clone();
        let last = if alone { survey.last } else { survey.state.commit }.max(applied);
        let left_out = survey.last.saturating_sub(last);
        Ok(Self {
            database,
            applied,
            last,
            left_out,
            log_end: survey.end,
            term: survey.state.term,
            member,
            members,
            cluster_id: survey.cluster_id,
            voters,
            torn: survey.torn,
            // The first leader has the term 2. A new etcd has the term 1, too, but no snapshot.
            is_just_restored: survey.state.term == 1 && survey.snapshot > 0 && survey.snapshot == survey.last,
            snapshot,
            log_dir,
            commit: survey.state.commit,
            continuation: None,
            lock,
        })
    }

    /// Returns the entries after those in the database, up to the last one to migrate.
    ///
    /// # Errors
    /// The log cannot be read.
    pub(crate) fn entries(&self) -> Result<LogEntries> {
        self.entries_after(self.applied, self.last)
    }

    /// Returns the committed entries after `after`, and uncommitted ones up to `through`.
    pub(crate) fn entries_after(&self, after: u64, through: u64) -> Result<LogEntries> {
        let Some(path) = &self.continuation else { return LogEntries::open(&self.log_dir, after, through) };
        let file = File::open(path).map_err(Error::io(format!("open {}", path.display())))?;
        let mut entries = match after < self.base() {
            true => LogEntries::open(&self.log_dir, after, through)?,
            false => LogEntries { log: None, rest: Vec::new().into_iter(), through, continuation: None },
        };
        entries.continuation =
            Some(Continuation { file: BufReader::new(file), base: self.base(), last: after });
        Ok(entries)
    }

    /// The last entry that needs no other member: it is in the database, and in a snapshot or in the committed log.
    pub(crate) fn base(&self) -> u64 {
        self.commit.max(self.snapshot.index).min(self.applied)
    }

    /// Takes all entries after the [base](Self::base) from the [file](entry_file) of a log that ends with entry `last`.
    ///
    /// # Errors
    /// That log ends too early, or changes the members beyond what this member knows.
    pub(crate) fn continue_with(&mut self, entries: &Path, last: u64, term: u64) -> Result<()> {
        let committed = self.commit.max(self.applied);
        if last < committed {
            return Err(Error::DataDir(format!(
                "this member has committed entry {committed}, but the most up-to-date log ends with entry {last}"
            )));
        }
        self.continuation = Some(entries.to_owned());
        self.last = last;
        self.left_out = 0;
        self.term = term;
        let mut entries = self.entries_after(committed, last)?;
        while let Some(entry) = entries.next()? {
            if entry.kind != i32::from(EntryKind::Normal) {
                return Err(Error::DataDir(format!("entry {} of the log changes the members", entry.index)));
            }
        }
        Ok(())
    }

    /// Rebuilds the store in which etcd up to 3.5 keeps the keys of the v2 API, as of the last entry to
    /// migrate.
    ///
    /// # Errors
    /// The snapshot or the log cannot be read.
    pub(crate) fn v2_store(&self) -> Result<v2::Replay> {
        let mut members = self.snapshot.clone();
        let mut store = members.v2_store()?;
        let mut entries = self.entries_after(self.snapshot.index, self.last)?;
        while let Some(entry) = entries.next()? {
            match StoreChange::of(&entry)? {
                StoreChange::Request(request) => {
                    store.apply(request).map_err(|error| {
                        Error::DataDir(format!("the v2 request in entry {} is invalid: {error}", entry.index))
                    })?;
                }
                StoreChange::Member(change) => store.skip(members.change(change)),
                StoreChange::Version => store.skip(1),
                StoreChange::Nothing => {}
            }
        }
        Ok(store)
    }
}

/// Takes a shared lock on the file that a running etcd locks.
fn lock(database: &Path) -> Result<File> {
    let file = File::open(database).map_err(Error::io(format!("open {}", database.display())))?;
    match file.try_lock_shared() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Error::DataDir(format!(
            "{} is locked: an etcd runs on it; stop it first, or migrate from a snapshot with `snapshot restore`",
            database.display()
        ))),
        Err(TryLockError::Error(source)) => Err(Error::io(format!("lock {}", database.display()))(source)),
    }
}

/// Returns the index of the last entry in a database; 0 if there is none.
fn consistent_index(database: &Reader<File>) -> Result<u64> {
    let meta = database.bucket(META)?.ok_or(boltdb::Error::Invalid)?;
    let Some(value) = meta.get(b"consistent_index")? else { return Ok(0) };
    let index = value.as_slice().try_into().map(u64::from_be_bytes);
    index.map_err(|_| Error::DataDir("the consistent index of the database is invalid".to_owned()))
}

/// Whether a database records its format, as it does from etcd 3.6 on, and after a restore of our snapshot.
fn has_storage_version(database: &Reader<File>) -> Result<bool> {
    let meta = database.bucket(META)?.ok_or(boltdb::Error::Invalid)?;
    Ok(meta.get(b"storageVersion")?.is_some())
}

/// Returns the members in a database.
fn listed(database: &Reader<File>) -> Result<Vec<MemberRecord>> {
    let mut members = Vec::new();
    each(database, MEMBERS, |record| {
        members.push(serde_json::from_slice(record.value).map_err(|error| {
            Error::DataDir(format!(
                "the record of member {} in the database is invalid ({error}); take the directory of another member",
                record.key.escape_ascii()
            ))
        })?);
        Ok(())
    })?;
    Ok(members)
}

/// Returns the membership as of the last entry that is known to be committed, starting with the snapshot's membership.
fn members(mut members: Members, log_dir: &Path, database: &Reader<File>, applied: u64) -> Result<Members> {
    let known = ever_known(database)?;
    let mut entries = LogEntries::open(log_dir, members.index, applied)?;
    while let Some(entry) = entries.next()? {
        match read(&entry) {
            // etcd checks some membership changes when it applies them. If it refused to add a member, the
            // database does not contain it.
            Ok(Meaning::Members(MemberChange::Add(member)))
                if entry.index <= applied && !known.contains(&member.id) => {}
            Ok(Meaning::Members(change)) => _ = members.change(change),
            Ok(Meaning::Request(_) | Meaning::Nothing) => {}
            // Most requests are in the database already. The others are checked when they are applied.
            Err(_) if entry.kind == i32::from(EntryKind::Normal) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(members)
}

/// Returns the IDs of all members in a database, including removed ones.
pub(crate) fn ever_known(database: &Reader<File>) -> Result<BTreeSet<u64>> {
    let mut known = BTreeSet::new();
    for bucket in [MEMBERS, MEMBERS_REMOVED] {
        each(database, bucket, |record| {
            let id = std::str::from_utf8(record.key).ok();
            known.extend(id.and_then(|id| u64::from_str_radix(id, 16).ok()));
            Ok(())
        })?;
    }
    Ok(known)
}

/// Returns the name with which a member was added. Until the member has started, only that entry contains its
/// name. The result is empty if the entry is no longer in the log.
fn first_name(log_dir: &Path, id: u64) -> Result<String> {
    let mut log = match wal::Reader::open(log_dir, 1) {
        Err(wal::Error::Missing { .. }) => return Ok(String::new()),
        log => log?,
    };
    while let Some(record) = log.next_record()? {
        if let Record::Entry(entry) = record
            && let Ok(Meaning::Members(MemberChange::Add(member))) = read(&entry)
            && member.id == id
        {
            return Ok(member.name);
        }
    }
    Ok(String::new())
}

/// Returns the index of the newest state from a leader.
fn newest_sent(snap: &Path) -> Result<Option<u64>> {
    let list = || format!("list {}", snap.display());
    let mut newest = None;
    for file in fs::read_dir(snap).map_err(Error::io(list()))? {
        let name = file.map_err(Error::io(list()))?.file_name();
        let index = name.to_str().and_then(|name| name.strip_suffix(".snap.db"));
        newest = newest.max(index.and_then(|index| u64::from_str_radix(index, 16).ok()));
    }
    Ok(newest)
}

/// The result of reading a log once and verifying all of its checksums.
#[derive(Debug)]
struct Survey {
    node_id: u64,
    cluster_id: u64,
    state: HardState,
    /// The index of the last entry.
    last: u64,
    /// The term and the index of that entry, or of a later snapshot.
    end: (u64, u64),
    /// The index of the newest committed snapshot.
    snapshot: u64,
    torn: Option<Place>,
}

impl Survey {
    /// Reads the log from the entry after `applied`. If the log does not go back that far, reads it from the
    /// end of a state from a leader.
    fn of(dir: &Path, applied: u64, sent: Option<u64>) -> Result<Self> {
        // The file that begins after the last entry has none, and so does not show where the log ends.
        let opened = wal::Reader::open(dir, applied).or_else(|_| wal::Reader::open(dir, applied + 1));
        let mut reader = match (opened, sent) {
            (Err(wal::Error::Missing { .. }), Some(sent)) => wal::Reader::open(dir, sent + 1)?,
            (reader, _) => reader?,
        };
        let mut metadata = None;
        let mut state = HardState::default();
        let mut last = (0, 0);
        let mut snapshots = Vec::new();
        while let Some(record) = reader.next_record()? {
            match record {
                Record::Metadata(data) => metadata = Some(data),
                Record::Entry(entry) => last = (entry.term, entry.index),
                Record::HardState(new) => state = new,
                Record::Snapshot(mark) => snapshots.push((mark.term, mark.index)),
                _ => {}
            }
        }
        let metadata = metadata.and_then(|data| LogMetadata::decode(data).ok());
        let metadata = metadata.ok_or_else(|| {
            Error::DataDir(format!("{} does not contain the ID of its member", dir.display()))
        })?;
        let snapshot =
            snapshots.into_iter().filter(|(_, index)| *index <= state.commit).max().unwrap_or_default();
        let end = last.max(snapshot);
        let last = last.1;
        let snapshot = snapshot.1;
        let LogMetadata { node_id, cluster_id } = metadata;
        Ok(Self { node_id, cluster_id, state, last, end, snapshot, torn: reader.torn().cloned() })
    }
}

/// A range of entries.
#[derive(Debug)]
pub(crate) struct LogEntries {
    log: Option<Log>,
    rest: std::vec::IntoIter<Entry>,
    through: u64,
    continuation: Option<Continuation>,
}

/// The entries of another member, which follow this member's entries.
#[derive(Debug)]
struct Continuation {
    file: BufReader<File>,
    /// The last entry to take from this member.
    base: u64,
    /// The last entry that was returned.
    last: u64,
}

impl LogEntries {
    /// Opens the log after entry `after`. The result contains all committed entries, and uncommitted ones up
    /// to `through`.
    fn open(dir: &Path, after: u64, through: u64) -> Result<Self> {
        let log = Some(Log::new(wal::Reader::open(dir, after + 1)?, after));
        Ok(Self { log, rest: Vec::new().into_iter(), through, continuation: None })
    }

    /// Returns the next entry.
    ///
    /// # Errors
    /// The log cannot be read.
    pub(crate) fn next(&mut self) -> Result<Option<Entry>> {
        let Some(Continuation { file, base, last }) = &mut self.continuation else { return self.next_own() };
        if *last >= self.through {
            return Ok(None);
        }
        *last += 1;
        let index = *last;
        let entry = if index <= *base {
            self.next_own()?
        } else {
            loop {
                match entry_file::read(file).map_err(Error::io("read the entries of another member"))? {
                    Some(entry) if entry.index < index => {}
                    entry => break entry,
                }
            }
        };
        let missing = || Error::DataDir(format!("no log has entry {index}; a member may lag far behind"));
        entry.filter(|entry| entry.index == index).map(Some).ok_or_else(missing)
    }

    fn next_own(&mut self) -> Result<Option<Entry>> {
        if let Some(log) = &mut self.log {
            if let Some(entry) = log.next_committed()? {
                return Ok(Some(entry));
            }
            self.rest = self.log.take().map(Log::into_uncommitted).unwrap_or_default().into_iter();
        }
        let through = self.through;
        Ok(self.rest.next().filter(|entry| entry.index <= through))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Seek as _, SeekFrom};

    use bytes::Bytes;

    use super::*;
    use crate::etcd_entry::fuzzing::said;
    use crate::etcd_members::fuzzing::snapshot;

    /// The member to which the directory belongs.
    const ID: u64 = 0xa;

    /// The files of a stopped etcd.
    #[derive(Default)]
    struct Files<'a> {
        /// The members in the database.
        listed: &'a [MemberRecord],
        /// The last entry in the database.
        applied: u64,
        /// The contents of a snapshot file as of the first entry, if any.
        snapshot: Vec<u8>,
        /// The entries of the log; `None` is a request.
        log: Vec<Option<MemberChange>>,
        commit: u64,
        /// Whether the database is from etcd 3.6 or later.
        has_storage_version: bool,
    }

    /// A record of the log.
    #[derive(Clone, PartialEq, Message)]
    struct Framed {
        #[prost(int64, tag = "1")]
        kind: i64,
        #[prost(uint32, tag = "2")]
        crc: u32,
        #[prost(bytes = "bytes", tag = "3")]
        data: Bytes,
    }

    impl Files<'_> {
        fn open(&self) -> Result<EtcdDir> {
            let dir = tempfile::tempdir().unwrap();
            let snap = dir.path().join("member/snap");
            let wal = dir.path().join("member/wal");
            fs::create_dir_all(&snap).unwrap();
            fs::create_dir(&wal).unwrap();
            self.write_database(&snap.join("db"));
            if !self.snapshot.is_empty() {
                fs::write(snap.join("0000000000000001-0000000000000001.snap"), &self.snapshot).unwrap();
            }
            fs::write(wal.join("0000000000000000-0000000000000000.wal"), self.log()).unwrap();
            EtcdDir::open(dir.path(), None)
        }

        fn write_database(&self, path: &Path) {
            let mut file = File::create(path).unwrap();
            let mut writer = boltdb::Writer::new(&mut file).unwrap();
            writer.bucket(MEMBERS).unwrap();
            for member in self.listed {
                let record = serde_json::to_vec(member).unwrap();
                writer.put(format!("{:x}", member.id).as_bytes(), &record).unwrap();
            }
            writer.bucket(META).unwrap();
            writer.put(b"consistent_index", &self.applied.to_be_bytes()).unwrap();
            if self.has_storage_version {
                writer.put(b"storageVersion", b"3.8.0").unwrap();
            }
            let (_, shape) = writer.finish().unwrap();
            file.seek(SeekFrom::Start(0)).unwrap();
            shape.write_front(&mut file).unwrap();
        }

        fn log(&self) -> Vec<u8> {
            let mut records = vec![(1, LogMetadata { node_id: ID, cluster_id: 1 }.encode_to_vec())];
            for (index, change) in (1..).zip(&self.log) {
                let entry = change.as_ref().map(said).unwrap_or_default();
                records.push((2, Entry { term: 1, index, ..entry }.encode_to_vec()));
            }
            let state = HardState { term: 1, vote: ID, commit: self.commit };
            records.push((3, state.encode_to_vec()));
            let mut crc = 0;
            let mut log = Vec::new();
            for (kind, data) in records {
                crc = crc32c::crc32c_append(crc, &data);
                let record = Framed { kind, crc, data: data.into() }.encode_to_vec();
                let padding = (8 - record.len() % 8) % 8;
                let marked = if padding == 0 { 0 } else { (0x80 | padding as u64) << 56 };
                log.extend_from_slice(&(record.len() as u64 | marked).to_le_bytes());
                log.extend_from_slice(&record);
                log.resize(log.len() + padding, 0);
            }
            log
        }

        /// Returns the number of voters, and of entries at the end that are left out.
        fn judged(&self) -> (usize, u64) {
            let found = self.open().unwrap();
            assert_eq!(found.last + found.left_out, self.log.len() as u64);
            (found.voters, found.left_out)
        }
    }

    fn member(id: u64) -> MemberRecord {
        let peer_urls = vec![format!("http://{id}:2380")];
        MemberRecord { id, peer_urls, name: format!("member {id}"), ..MemberRecord::default() }
    }

    /// After `snapshot restore` of etcd 3.4, the database of a single member still listed the old cluster. So
    /// the last put was left out as possibly uncommitted, although etcd had acknowledged it.
    #[test]
    fn voters_are_read_from_the_raft_snapshot_and_not_the_database() {
        let listed = [member(ID), member(0xb), member(0xc), member(0xd)];
        let log = || (0..5).map(|_| None).collect();
        let alone = snapshot(1, &[ID], &[member(ID)]);
        let restored =
            Files { listed: &listed, applied: 4, snapshot: alone, log: log(), commit: 4, ..Files::default() };
        assert_eq!(restored.judged(), (1, 0));

        // The database lacks a promotion.
        let learner = MemberRecord { is_learner: true, ..member(0xb) };
        let listed = [member(ID), learner];
        let both = snapshot(1, &[ID, 0xb], &[member(ID), member(0xb)]);
        let promoted =
            Files { listed: &listed, applied: 4, snapshot: both, log: log(), commit: 4, ..Files::default() };
        assert_eq!(promoted.judged(), (2, 1));
    }

    #[test]
    fn restored_members_that_never_started_are_read_from_the_log() {
        let nameless = MemberRecord { name: String::new(), ..member(ID) };
        let files = Files {
            listed: &[member(0xb)],
            applied: 1,
            snapshot: snapshot(1, &[ID], &[nameless]),
            log: vec![Some(MemberChange::Add(member(ID)))],
            commit: 1,
            ..Files::default()
        };
        let found = files.open().unwrap();
        assert_eq!((found.member, found.voters, found.last), (member(ID), 1, 1));
    }

    /// etcd 3.8 writes no snapshot files, and its log need not contain the entries that added the members.
    #[test]
    fn without_snapshot_files_members_are_read_from_a_new_database_and_later_entries() {
        let listed = [member(ID), MemberRecord { is_learner: true, ..member(0xb) }];
        let log =
            vec![None, None, Some(MemberChange::Promote(0xb)), Some(MemberChange::Add(member(0xc))), None];
        let mut files =
            Files { listed: &listed, applied: 2, log, has_storage_version: true, ..Files::default() };
        for (commit, voters, left_out, ids) in
            [(2, 1, 0, &[ID, 0xb][..]), (3, 2, 2, &[ID, 0xb]), (4, 3, 1, &[ID, 0xb, 0xc])]
        {
            files.commit = commit;
            assert_eq!(files.judged(), (voters, left_out), "committed: {commit}");
            assert_eq!(files.open().unwrap().members.into_keys().collect::<Vec<_>>(), ids);
        }
    }

    /// etcd refuses to add a member with a URL that is in use, but the log contains the request.
    #[test]
    fn refused_members_are_not_counted_as_voters() {
        let add = |id, of| Some(MemberChange::Add(MemberRecord { id, ..member(of) }));
        let log = || vec![add(ID, ID), add(0xb, ID), None, None];
        let unapplied = Files { log: log(), commit: 3, ..Files::default() };
        assert_eq!(unapplied.judged(), (1, 0));
        // A member that only the database contained used the URL.
        let log = vec![add(ID, ID), add(0xb, 0xb), None, None];
        let applied = Files { listed: &[member(ID)], applied: 3, log, commit: 3, ..Files::default() };
        assert_eq!(applied.judged(), (1, 0));
        let log = vec![add(ID, ID), add(0xb, 0xb), None, None];
        let added =
            Files { listed: &[member(ID), member(0xb)], applied: 3, log, commit: 3, ..Files::default() };
        assert_eq!(added.judged(), (2, 1));
    }

    /// Without permission for the directory, the error was that it belongs to no etcd. The tests may run as
    /// root, so another reason takes the place of the missing permission.
    #[test]
    fn a_database_that_cannot_be_reached_is_not_called_missing() {
        let dir = tempfile::tempdir().unwrap();
        let refused = || EtcdDir::open(dir.path(), None).unwrap_err().to_string();
        assert!(refused().ends_with("member/snap/db does not exist"), "{}", refused());
        fs::write(dir.path().join("member"), "").unwrap();
        assert!(refused().contains("Not a directory"), "{}", refused());
    }

    #[test]
    fn directories_of_removed_members_are_refused() {
        let log = vec![Some(MemberChange::Add(member(ID))), Some(MemberChange::Remove(ID))];
        let error = Files { log, commit: 2, ..Files::default() }.open().unwrap_err().to_string();
        assert!(error.contains("was removed from its cluster"), "{error}");
    }
}
