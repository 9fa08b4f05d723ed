//! Reads the data directory of a stopped etcd-rs member without changing it.
//!
//! ```text
//! member/state ──copy──► the state as of its last flush
//! member/log ────copy──► all later entries, applied by the Applier
//! ```
//!
//! The member may be healthy, killed, removed or diverged. The result has every write that it acknowledged, and
//! the last entries of its log even if no majority has stored them.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::{ClusterId, MemberId};
use backend::{Backend, DiskBackend};
use boltdb::Writer;
use raftlog::{Application as _, Node};
use sha2::{Digest as _, Sha256};

use super::export;
use crate::apply::Applier;
use crate::cluster::bootstrap::DataDir;
use crate::config::Config;
use crate::error::{Error, Result};
use crate::state::Identity;
use crate::state::parts::Parts;

/// The end of errors about the log.
const WITHOUT_LOG: &str = ". `etcd-rs-utl snapshot save` takes another location of the log with --wal-dir. With \
                           --without-log it saves the state alone, which lacks the most recent writes";

/// Where the log of a stopped member is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogLocation {
    /// The log is where the member last used it.
    #[default]
    Recorded,
    /// The log is in this directory, as with `--wal-dir`.
    In(PathBuf),
    /// The log is lost or damaged. The writes since the last flush of the state are missing.
    Lost,
}

/// The data of a stopped member, as of the last entry of its log.
#[derive(Debug)]
pub struct StoppedMember {
    backend: Arc<DiskBackend>,
    reader: mvcc::Reader,
    has_diverged: bool,
}

impl StoppedMember {
    /// Returns the `member` directory of etcd-rs that a path stands for. The path is a data directory, its
    /// `member` directory under any name, or `member/snap/db`, where etcd has its database.
    #[must_use]
    pub fn find(path: &Path) -> Option<PathBuf> {
        if path.is_file() {
            return None;
        }
        let named = if path.ends_with("snap/db") { path.parent()?.parent()? } else { path };
        let named = if named.as_os_str().is_empty() { Path::new(".") } else { named };
        let is_member = |dir: &PathBuf| dir.join("FORMAT").is_file() || dir.join("state").is_dir();
        [named.join("member"), named.to_owned()].into_iter().find(is_member)
    }

    /// Reads a directory that [`find`](Self::find) returned. The files are copied to `scratch` first, which the
    /// caller deletes after it has dropped the result. Returns `None` while a member runs on the directory.
    ///
    /// # Errors
    /// A file is missing or damaged, the directory is from a newer version, or `scratch` has too little space.
    pub async fn read(member: &Path, log: &LogLocation, scratch: &Path) -> Result<Option<Self>> {
        let log_parent = match log {
            LogLocation::Recorded => DataDir::log_parent(member)?,
            LogLocation::In(dir) => Some(dir.clone()),
            LogLocation::Lost => None,
        };
        // RocksDB would create a new log in the copy.
        let is_missing = |dir: &&PathBuf| matches!(dir.join("log/CURRENT").try_exists(), Ok(false));
        if let Some(dir) = log_parent.as_ref().filter(is_missing) {
            return Err(Error::DataDir(format!(
                "the log of this member is not in {}{WITHOUT_LOG}",
                dir.display()
            )));
        }
        let to = scratch.join("member");
        let Some(copy) = DataDir::copy_stopped(member, log_parent.as_deref(), &to)? else { return Ok(None) };
        let (backend, reader) = replay(&copy, log, log_parent.is_some()).await.map_err(|error| {
            // The operator knows the original files, not the copies.
            let mut text = error.to_string();
            for (name, dir) in [("log", log_parent.as_deref().unwrap_or(member)), ("", member)] {
                text = text.replace(&*to.join(name).to_string_lossy(), &dir.join(name).to_string_lossy());
            }
            Error::DataDir(if matches!(error, Error::Log(_)) { text + WITHOUT_LOG } else { text })
        })?;
        Ok(Some(Self { backend, reader, has_diverged: DataDir::is_fenced(member) }))
    }

    /// The keys and their history.
    #[must_use]
    pub fn reader(&self) -> &mvcc::Reader {
        &self.reader
    }

    /// Whether the member has stopped because its data differs from that of the majority.
    #[must_use]
    pub fn has_diverged(&self) -> bool {
        self.has_diverged
    }

    /// Writes a snapshot, like the one that a running member sends.
    ///
    /// # Errors
    /// The state is damaged, or writing failed.
    pub fn write_snapshot(&self, sink: impl Write) -> Result<()> {
        let view = self.backend.read()?;
        let (_, shape) = export::write(&*view, Writer::measure())?;
        let hashing = HashingSink { sink, hash: Sha256::new() };
        let (HashingSink { mut sink, hash }, _) = export::write(&*view, Writer::with_shape(hashing, shape)?)?;
        sink.write_all(&hash.finalize()).and_then(|()| sink.flush()).map_err(Error::io("write the snapshot"))
    }
}

/// Opens the state of a copied directory, and applies the entries of its log.
async fn replay(
    copy: &DataDir,
    log: &LogLocation,
    has_log: bool,
) -> Result<(Arc<DiskBackend>, mvcc::Reader)> {
    // The ids only protect against the log of another member, so the data is still read without them.
    let known = copy.identity().ok().flatten();
    let identity = known.unwrap_or(Identity { member_id: MemberId::new(0), cluster_id: ClusterId::new(0) });
    let backend = Arc::new(DiskBackend::open(&copy.state, backend::Options::default())?);
    let config = Config { quota_backend_bytes: None, ..Config::default() };
    let parts = Parts::open(&config, Arc::clone(&backend) as Arc<dyn Backend>, identity)?;
    let reader = parts.store.reader();
    let mut applier = Applier::new(parts.store, parts.meta, parts.shared);
    if has_log {
        let owner = known.map(|known| (known.member_id.get(), known.cluster_id.get()));
        Node::replay_stopped(&copy.member, owner, &mut applier).await?;
    } else if *log != LogLocation::Lost && applier.applied().membership.is_some() {
        // Only a restored member that has never run has a state without a log.
        return Err(Error::DataDir(format!("the log of this member is missing{WITHOUT_LOG}")));
    }
    if applier.applied().last.is_none() {
        return Err(Error::DataDir(format!("{} contains no data", copy.state.display())));
    }
    Ok((backend, reader))
}

/// Computes the hash of everything that is written.
struct HashingSink<W> {
    sink: W,
    hash: Sha256,
}

impl<W: Write> Write for HashingSink<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.sink.write(bytes)?;
        self.hash.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}
