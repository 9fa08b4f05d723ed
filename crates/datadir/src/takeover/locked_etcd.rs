//! Converts the directory of one member of etcd, with the end of another member's log.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use api::{ClusterId, MemberId};

use super::{EtcdFacts, digest, entry_file};
use crate::error::{Error, Result};
use crate::etcd_dir::EtcdDir;
use crate::from_etcd::replay;
use crate::{Founder, Identity, MemberRecord, Origin};

/// The directory of a stopped etcd. No etcd starts on it while this exists, unless an [`EtcdLock`] is dropped.
#[derive(Debug)]
pub struct LockedEtcd(EtcdDir);

/// Releases the lock of a [`LockedEtcd`] when it is dropped, so that etcd need not wait for an abandoned conversion.
#[derive(Debug)]
pub struct EtcdLock(File);

impl Drop for EtcdLock {
    fn drop(&mut self) {
        // After a failure, the lock ends with the conversion.
        drop(self.0.unlock());
    }
}

/// The most up-to-date log of all members.
#[derive(Clone, Debug)]
pub struct SourceLog {
    /// The file that [`LockedEtcd::write_entries`] has written on that member.
    pub entries: PathBuf,
    /// The term and the index of its last entry.
    pub end: (u64, u64),
    /// The highest term that any member has seen.
    pub term: u64,
}

impl LockedEtcd {
    /// # Errors
    /// The directory does not belong to an etcd, is in use or is damaged.
    pub fn open(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self> {
        EtcdDir::open(data_dir, wal_dir).map(Self)
    }

    /// # Errors
    /// The process has no free file descriptor.
    pub fn lock(&self) -> Result<EtcdLock> {
        self.0.lock.try_clone().map(EtcdLock).map_err(Error::io("keep the lock of etcd's database"))
    }

    /// The ids of the member and its cluster.
    #[must_use]
    pub fn identity(&self) -> Identity {
        Identity::new(MemberId::new(self.0.member.id), ClusterId::new(self.0.cluster_id))
    }

    /// The members as of the last committed entry.
    #[must_use]
    pub fn members(&self) -> Vec<MemberRecord> {
        self.0.members.values().cloned().collect()
    }

    /// The term and the index of the last entry, committed or not.
    #[must_use]
    pub const fn log_end(&self) -> (u64, u64) {
        self.0.log_end
    }

    /// The newest term that the member has seen.
    #[must_use]
    pub const fn term(&self) -> u64 {
        self.0.term
    }

    /// The index after which a conversion needs the entries of the source.
    #[must_use]
    pub fn base(&self) -> u64 {
        self.0.base()
    }

    /// Whether `snapshot restore` has written the directory, and no election has followed.
    #[must_use]
    pub const fn is_just_restored(&self) -> bool {
        self.0.is_just_restored
    }

    /// Writes all entries after index `after` to a file, including those that may not be committed.
    ///
    /// # Errors
    /// The log no longer has these entries, or writing failed.
    pub fn write_entries(&self, after: u64, path: &Path) -> Result<()> {
        let failed = || Error::io(format!("write {}", path.display()));
        let mut file = BufWriter::new(File::create(path).map_err(failed())?);
        if after < self.0.log_end.1 {
            let mut entries = self.0.entries_after(after, u64::MAX)?;
            while let Some(entry) = entries.next()? {
                entry_file::write(&mut file, &entry).map_err(failed())?;
            }
        }
        file.flush().map_err(failed())
    }

    /// Creates `member` in `data_dir` from this member's database and the source's entries, with the old ids. Returns
    /// hashes of the state by name, and the facts that the caller must check. `incarnation` has the same meaning as
    /// in [`Founder`].
    ///
    /// # Errors
    /// A file is damaged, the source lacks an entry or changes the members, the result of an entry depends on the
    /// release of etcd, or writing failed.
    pub async fn convert(
        mut self,
        source: &SourceLog,
        attempt: u64,
        incarnation: u64,
        data_dir: &Path,
    ) -> Result<(BTreeMap<String, u64>, EtcdFacts)> {
        let founder = Founder::new(self.identity(), Origin::founded(self.members()), incarnation);
        self.0.continue_with(&source.entries, source.end.1, source.term)?;
        let mut hashes = BTreeMap::new();
        let mut facts = EtcdFacts::default();
        let mut inspect = |reader: &mvcc::Reader, backend: &dyn backend::Backend, v2: &v2::Replay| {
            facts = EtcdFacts::of_state(reader, backend, v2)?;
            digest::of(reader, backend, v2).map(|found| hashes = found)
        };
        // With the attempt in the first hash, the members of two attempts refuse each other.
        let write = async |state: &Path| {
            replay(&self.0, &founder, state, &mut |_, _| {}, attempt, &mut inspect).await
        };
        founder.place(data_dir, None, write).await?;
        Ok((hashes, facts))
    }
}
