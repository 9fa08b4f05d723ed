//! Reads the data directory of a stopped etcd-rs member without changing it.
//!
//! ```text
//! member/state ──copy──► the state as of its last flush
//! member/log ────copy──► all later entries, applied by the state machine
//! ```
//!
//! The member may be healthy, killed, removed or diverged. The result has every write that it acknowledged, and
//! the last entries of its log even if no majority has stored them.

use std::fmt::Display;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use api::{ClusterId, MemberId};
use backend::{Backend, DiskBackend};
use raftlog::{Application, ApplicationError, Applied, Entry, Node};
use state::{StateMachine, Unobserved, raise};

use crate::error::{Error, Result};
use crate::log_types::{log_position, state_entry};
use crate::{DataDir, Identity, MemberRecord, Provenance, export, open_for_replay};

/// The end of errors about the log.
const REMEDY: &str = ". `etcd-rs-utl snapshot save` takes another location of the log with --wal-dir. With \
                      --allow-loss it saves what is left, without the most recent writes";

/// Has the arguments and the result of [`DataDir::copy_stopped`].
type CopyFiles = fn(&Path, Option<&Path>, &Path) -> Result<Option<DataDir>>;

/// How the log of a stopped member is read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogOptions {
    /// The directory of the log, as with `--wal-dir`. By default the log is where the member last used it.
    pub wal_dir: Option<PathBuf>,
    /// Whether a missing or damaged log is read as far as possible, instead of being an error.
    pub allow_loss: bool,
    /// Whether a restored state that has never served keeps its revision. By default it is [raised](raise), as by a start.
    pub keeps_revision: bool,
}

/// The data of a stopped member, as of the last entry of its log.
#[derive(Debug)]
pub struct StoppedMember {
    backend: Arc<DiskBackend>,
    reader: mvcc::Reader,
    has_diverged: bool,
    loss: Option<String>,
    log_end: (u64, u64),
    provenance: Provenance,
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
    pub async fn read(member: &Path, options: &LogOptions, scratch: &Path) -> Result<Option<Self>> {
        Self::read_with(member, options, scratch, DataDir::copy_stopped).await
    }

    /// Like [`read`](Self::read), for the member itself. It has locked its directory, and has not opened its databases.
    ///
    /// # Errors
    /// As for [`read`](Self::read).
    pub async fn read_locked(member: &Path, options: &LogOptions, scratch: &Path) -> Result<Self> {
        let copy: CopyFiles = |member, log_parent, to| DataDir::copy_locked(member, log_parent, to).map(Some);
        Ok(Self::read_with(member, options, scratch, copy).await?.expect("this copy waits for no lock"))
    }

    async fn read_with(
        member: &Path,
        options: &LogOptions,
        scratch: &Path,
        copy: CopyFiles,
    ) -> Result<Option<Self>> {
        let expected = match &options.wal_dir {
            Some(dir) => Some(dir.clone()),
            None => DataDir::log_parent(member)?,
        };
        // RocksDB would create a new log in the copy.
        let found =
            expected.as_deref().filter(|dir| !matches!(dir.join("log/CURRENT").try_exists(), Ok(false)));
        let to = scratch.join("member");
        let Some(copy) = copy(member, found, &to)? else { return Ok(None) };
        let log_parent = expected.as_deref().unwrap_or(member);
        // The operator knows the original files, not the copies.
        let describe = |error: &dyn Display| {
            [("log", log_parent), ("", member)].iter().fold(error.to_string(), |text, (name, dir)| {
                text.replace(&*to.join(name).to_string_lossy(), &dir.join(name).to_string_lossy())
            })
        };
        let failed = |error: Error| Error::DataDir(describe(&error));
        // The ids only protect against the log of another member, so the data is still read without them.
        let identity = copy.identity().ok().flatten();
        let mut state = CopiedState::open(&copy.state, identity).map_err(failed)?;
        let loss = if found.is_some() {
            let damage = replay(&to, identity, &mut state, options.allow_loss).await.map_err(failed)?;
            damage.map(|damage| describe(&damage))
        } else {
            // Only a restored member that has never run has a state without a log.
            let had_log = expected.is_some() || state.applied().membership.is_some();
            had_log.then(|| format!("the log of this member is not in {}", log_parent.display()))
        };
        if let Some(loss) = loss.as_ref().filter(|_| !options.allow_loss) {
            return Err(Error::DataDir(format!("{loss}{REMEDY}")));
        }
        let Some(last) = state.applied().last else {
            let cause = loss.map(|loss| format!(": {loss}")).unwrap_or_default();
            return Err(Error::DataDir(format!("{} contains no usable data{cause}", member.display())));
        };
        if !options.keeps_revision {
            state.raise_if_due().map_err(failed)?;
        }
        let provenance = state.provenance(&copy);
        let backend = state.backend;
        let reader = state.machine.state().reader.clone();
        Ok(Some(Self {
            backend,
            reader,
            has_diverged: DataDir::has_diverged(member),
            loss,
            log_end: (last.term, last.index),
            provenance,
        }))
    }

    /// The damage because of which recent writes may be missing, if [`LogOptions::allow_loss`] was needed.
    #[must_use]
    pub fn loss(&self) -> Option<&str> {
        self.loss.as_deref()
    }

    /// The term and the index of the last entry. The index is 0 if the member has never taken part in a cluster.
    #[must_use]
    pub fn log_end(&self) -> (u64, u64) {
        self.log_end
    }

    /// The member and its cluster.
    #[must_use]
    pub fn provenance(&self) -> &Provenance {
        &self.provenance
    }

    /// The keys and their history.
    #[must_use]
    pub fn reader(&self) -> &mvcc::Reader {
        &self.reader
    }

    /// Whether the member has stopped because its data differs from the majority's data.
    #[must_use]
    pub fn has_diverged(&self) -> bool {
        self.has_diverged
    }

    /// Writes a snapshot for the way back to etcd. Unlike that of a running member, it has the size that etcd will need.
    ///
    /// # Errors
    /// The state is damaged, or writing failed.
    pub fn write_snapshot(&self, sink: impl Write) -> Result<()> {
        export::write_for_etcd(&*self.backend.read()?, sink)
    }
}

/// A copied state, to which the rest of the log is applied.
struct CopiedState {
    backend: Arc<DiskBackend>,
    machine: StateMachine,
}

impl CopiedState {
    fn open(dir: &Path, identity: Option<Identity>) -> Result<Self> {
        let identity =
            identity.unwrap_or(Identity { member_id: MemberId::new(0), cluster_id: ClusterId::new(0) });
        let backend = Arc::new(DiskBackend::open(dir, backend::Options::default())?);
        let machine = open_for_replay(Arc::clone(&backend) as Arc<dyn Backend>, identity)?;
        Ok(Self { backend, machine })
    }

    /// Gives a restored state that has never served the revision that its cluster would begin with now.
    fn raise_if_due(&mut self) -> Result<()> {
        if self.machine.state().life.is_raise_due() {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let meta = self.machine.meta();
            let entry = state::Entry::new(meta.term(), meta.index() + 1, raise::after_restore(now).entry());
            self.machine.apply([entry], Duration::default, &Unobserved)?;
        }
        Ok(())
    }

    fn provenance(&self, dir: &DataDir) -> Provenance {
        let state = self.machine.state();
        let mut members: Vec<MemberRecord> = state.members.list().into_iter().map(Into::into).collect();
        // A restored state gets its members from its first leader.
        if members.is_empty() {
            members = dir.origin().unwrap_or_default().members;
        }
        let (start, forced_mark, incarnations) = state.life.stored();
        let member_id = state.member_id.get();
        let cluster_id = state.cluster_id.get();
        Provenance { member_id, cluster_id, members, start, forced_mark, incarnations }
    }
}

impl Application for CopiedState {
    fn applied(&self) -> Applied {
        log_position(self.machine.meta())
    }

    /// Compactions take effect, but their records are not deleted from the copy.
    fn apply(&mut self, mut batch: &[Entry]) -> std::result::Result<(), ApplicationError> {
        while !batch.is_empty() {
            let outcome =
                self.machine.apply(batch.iter().map(state_entry), Duration::default, &Unobserved)?;
            batch = &batch[outcome.entries..];
        }
        Ok(())
    }

    fn flush(&mut self) -> std::result::Result<Applied, ApplicationError> {
        self.backend.flush()?;
        Ok(self.applied())
    }
}

/// Applies the entries of the copied log in `dir`. Returns the damage if the log has some. With `allow_loss`
/// the entries before the damage are applied, as far as they can be read.
async fn replay(
    dir: &Path,
    identity: Option<Identity>,
    state: &mut CopiedState,
    allow_loss: bool,
) -> Result<Option<raftlog::Error>> {
    use raftlog::Error::{Corrupt, Damaged, LogLost};
    let owner = identity.map(|identity| (identity.member_id.get(), identity.cluster_id.get()));
    let mut attempt = async || match Node::replay_stopped(dir, owner, state).await {
        Err(damage @ (Corrupt { .. } | Damaged { .. } | LogLost { .. })) => Ok(Some(damage)),
        other => other.map(|()| None),
    };
    let damage = attempt().await?;
    if let Some(damage) = damage.as_ref().filter(|_| allow_loss) {
        Node::cut_damaged_log(damage).map_err(Error::io("cut the copy of the log"))?;
        attempt().await?;
    }
    Ok(damage)
}
