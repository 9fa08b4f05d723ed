//! Reads the directory of one member of etcd-rs for a rollback.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::Path;

use backend::{Backend as _, DiskBackend};

use crate::error::{Error, Result};
use crate::{DataDir, Identity, LogOptions, MemberRecord, StoppedMember, export};

/// The directory of a stopped etcd-rs. No member starts on it while this exists.
#[derive(Debug)]
pub struct LockedEtcdRs(DataDir);

impl LockedEtcdRs {
    /// # Errors
    /// The directory is in use, or its member has diverged.
    pub fn open(data_dir: &Path) -> Result<Self> {
        let dir = DataDir::open_to_force(data_dir)?;
        dir.check_not_diverged()?;
        Ok(Self(dir))
    }

    /// Reads the data by way of a copy in `scratch`.
    ///
    /// # Errors
    /// As for [`StoppedMember::read`].
    pub async fn read(&self, wal_dir: Option<&Path>, scratch: &Path) -> Result<StoppedMember> {
        let options =
            LogOptions { wal_dir: wal_dir.map(Path::to_owned), allow_loss: false, keeps_revision: true };
        StoppedMember::read_locked(&self.0.member, &options, scratch).await
    }

    /// Writes the snapshot from which all members restore etcd's directory.
    ///
    /// # Errors
    /// The state is damaged, or writing failed.
    pub fn write_snapshot(data: &StoppedMember, path: &Path) -> Result<()> {
        let failed = || Error::io(format!("write {}", path.display()));
        let mut file = BufWriter::new(File::create(path).map_err(failed())?);
        data.write_snapshot(&mut file)?;
        file.flush().map_err(failed())
    }
}

/// The ids of a stopped member, and the members as of its last flush. The log may have later changes.
///
/// # Errors
/// The directory is in use or damaged, or its member has never started.
pub fn flushed_members(data_dir: &Path) -> Result<(Identity, Vec<MemberRecord>)> {
    let LockedEtcdRs(dir) = LockedEtcdRs::open(data_dir)?;
    let identity =
        dir.identity()?.ok_or_else(|| Error::DataDir("this member has never started".to_owned()))?;
    let members = match DiskBackend::open_read_only(&dir.state, backend::Options::default())? {
        Some(state) => export::members(&*state.read()?)?,
        None => Vec::new(),
    };
    Ok((identity, if members.is_empty() { dir.origin()?.members } else { members }))
}
