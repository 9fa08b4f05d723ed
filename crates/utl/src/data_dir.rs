//! Detects whether a data directory belongs to etcd or etcd-rs.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use backend::DiskBackend;
use ctl::failure::{Failure, Result};

use super::database;

/// The data directory of a member.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DataDir {
    /// A directory of etcd 3, with the path of its database file.
    Etcd(PathBuf),
    /// A directory of etcd-rs, with the path of its state.
    Own(PathBuf),
}

impl DataDir {
    /// Detects the type of a directory. If it is neither, it is treated as an empty one of etcd, so that the
    /// error is etcdutl's.
    pub(crate) fn find(path: &Path) -> Result<Self> {
        let own = datadir::data_dir::state_dir(path).map_err(Failure::error)?;
        Ok(own.map_or_else(|| Self::Etcd(path.join("member/snap/db")), Self::Own))
    }
}

/// Opens the state of a stopped etcd-rs member in place. After a crash it lacks the last entries of the log.
pub(crate) async fn open_state(state: &Path, lock_timeout: Option<Duration>) -> Result<Arc<DiskBackend>> {
    if !state.exists() {
        return Err(database::missing(state));
    }
    let opened = database::wait(state, lock_timeout, async || {
        match DiskBackend::open(state, backend::Options::default()) {
            Ok(backend) => Ok(Some(backend)),
            Err(backend::Error::InUse { .. }) => Ok(None),
            Err(error) => Err(Failure::error(error)),
        }
    });
    Ok(Arc::new(opened.await?))
}
