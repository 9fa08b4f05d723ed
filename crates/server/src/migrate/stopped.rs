//! Reads the data directory of a stopped etcd-rs member without changing it.

use std::io::Write;
use std::path::{Path, PathBuf};

use datadir::{LogOptions, Provenance};

use crate::error::Result;

/// The data of a stopped member, as of the last entry of its log.
#[derive(Debug)]
pub struct StoppedMember(datadir::StoppedMember);

impl StoppedMember {
    /// Returns the `member` directory of etcd-rs that a path stands for. The path is a data directory, its
    /// `member` directory under any name, or `member/snap/db`, where etcd has its database.
    #[must_use]
    pub fn find(path: &Path) -> Option<PathBuf> {
        datadir::StoppedMember::find(path)
    }

    /// Reads a directory that [`find`](Self::find) returned. The files are copied to `scratch` first, which the
    /// caller deletes after it has dropped the result. Returns `None` while a member runs on the directory.
    ///
    /// # Errors
    /// A file is missing or damaged, the directory is from a newer version, or `scratch` has too little space.
    pub async fn read(member: &Path, options: &LogOptions, scratch: &Path) -> Result<Option<Self>> {
        Ok(datadir::StoppedMember::read(member, options, scratch).await?.map(Self))
    }

    /// The damage because of which recent writes may be missing, if [`LogOptions::allow_loss`] was needed.
    #[must_use]
    pub fn loss(&self) -> Option<&str> {
        self.0.loss()
    }

    /// The term and the index of the last entry. The index is 0 if the member has never taken part in a cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn log_end(&self) -> (u64, u64) {
        self.0.log_end()
    }

    /// The index and the revision of the state as it was on the disk. Later entries may not be committed.
    #[doc(hidden)]
    #[must_use]
    pub fn flushed(&self) -> (u64, i64) {
        self.0.flushed()
    }

    /// The member and its cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn provenance(&self) -> &Provenance {
        self.0.provenance()
    }

    /// The keys and their history.
    #[must_use]
    pub fn reader(&self) -> &mvcc::Reader {
        self.0.reader()
    }

    /// Whether the member has stopped because its data differs from that of the majority.
    #[must_use]
    pub fn has_diverged(&self) -> bool {
        self.0.has_diverged()
    }

    /// Writes a snapshot, like the one that a running member sends.
    ///
    /// # Errors
    /// The state is damaged, or writing failed.
    pub fn write_snapshot(&self, sink: impl Write) -> Result<()> {
        Ok(self.0.write_snapshot(sink)?)
    }
}
