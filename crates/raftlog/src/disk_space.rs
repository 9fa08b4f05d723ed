//! The disk space of snapshots in transfer, and of the log that must make room for them.
//!
//! A member keeps its state until a received snapshot is complete, so its disk must hold both.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

#[doc(hidden)]
pub use host::free_disk_bytes;
use openraft::async_runtime::watch::WatchReceiver;

use crate::application::LogId;
use crate::error::{Error, Result};
use crate::log_store::LogStore;
use crate::raft::Raft;
use crate::types;

/// The directory of all snapshots in transfer, in [`Config::dir`](crate::Config::dir).
const TRANSFERS: &str = "snapshot";
/// The directory of the snapshot that is being received, in [`TRANSFERS`].
pub(crate) const INCOMING: &str = "incoming";

/// A smaller log is not worth a flush of the application.
pub(crate) const SHRINK_BYTES_MIN: usize = 8 << 20;
/// How long to wait for a snapshot or a purge. openraft puts both off while another member needs the log.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// How often to look whether the step is done.
const STEP_POLL: Duration = Duration::from_millis(2);

/// Deletes the remains of interrupted transfers in [`Config::dir`](crate::Config::dir), and returns the directory
/// that held them. No node may run there.
///
/// A node does this when it opens. An application calls it before its own first write, because the remains may fill
/// the disk.
///
/// # Errors
///
/// Fails if the files cannot be deleted.
pub fn clear_snapshots(dir: &Path) -> Result<PathBuf> {
    let path = dir.join(TRANSFERS);
    let clear = || {
        for entry in fs::read_dir(&path)? {
            let entry = entry?;
            if entry.file_name().to_str().is_some_and(is_transfer) {
                let remove = if entry.file_type()?.is_dir() { fs::remove_dir_all } else { fs::remove_file };
                remove(entry.path())?;
            }
        }
        // The directory stays if the application has files in it.
        fs::remove_dir(&path).ok();
        io::Result::Ok(())
    };
    match clear() {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Error::Io { operation: "clearing", path, message: error.to_string() })
        }
        _ => Ok(path),
    }
}

/// Whether a node gives this name to a directory in [`TRANSFERS`].
fn is_transfer(name: &str) -> bool {
    let is_number = |text| u64::from_str_radix(text, 16).is_ok();
    [INCOMING, "own"].contains(&name)
        || name.strip_prefix("to-").is_some_and(|rest| rest.split('-').all(is_number))
}

/// How many bytes of a snapshot have arrived in [`Config::dir`](crate::Config::dir); `None` if the node is not
/// receiving one.
#[must_use]
pub fn received_snapshot_bytes(dir: &Path) -> Option<u64> {
    let files = fs::read_dir(dir.join(TRANSFERS).join(INCOMING)).ok()?;
    // A file may be deleted meanwhile.
    Some(files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum())
}

/// Flushes the application, purges the log up to `unneeded`, and deletes its files. A small log stays.
pub(crate) async fn shrink_log(raft: &Raft, log: &LogStore, unneeded: Option<LogId>) -> Result<()> {
    if log.excess(SHRINK_BYTES_MIN)?.is_none() {
        return Ok(());
    }
    purge(raft, log, unneeded.map(|last| last.index)).await
}

/// Like [`shrink_log`], for a log of any size.
pub(crate) async fn purge(raft: &Raft, log: &LogStore, unneeded: Option<u64>) -> Result<()> {
    let purged = || log.positions().purged.map(|last| last.index);
    let stopped = |error| Error::Core(format!("cannot shrink the log: {error}"));
    let before = flushed(raft);
    if before < unneeded {
        raft.trigger().snapshot().await.map_err(stopped)?;
        wait_for_step(|| flushed(raft) > before).await;
    }
    let upto = flushed(raft).min(unneeded);
    if let Some(last) = upto.filter(|_| purged() < upto) {
        raft.trigger().purge_log(last).await.map_err(stopped)?;
        wait_for_step(|| purged() >= upto).await;
    }
    log.free_purged().await
}

/// The index of the newest snapshot.
fn flushed(raft: &Raft) -> Option<u64> {
    raft.data_metrics().borrow_watched().snapshot.as_ref().map(|last| types::from_raft(last).index)
}

/// Returns when `is_done`, or after [`STEP_TIMEOUT`].
async fn wait_for_step(is_done: impl Fn() -> bool) {
    let done = async {
        while !is_done() {
            tokio::time::sleep(STEP_POLL).await;
        }
    };
    tokio::time::timeout(STEP_TIMEOUT, done).await.ok();
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a node deleted the files that its application kept in `snapshot`.
    #[test]
    fn only_the_remains_of_transfers_are_cleared() {
        let dir = tempfile::tempdir().unwrap();
        let paths =
            ["incoming", "own", "to-1f-0", "to-do", "mine"].map(|name| dir.path().join(TRANSFERS).join(name));
        paths.iter().for_each(|path| fs::create_dir_all(path.join("content")).unwrap());
        clear_snapshots(dir.path()).unwrap();
        assert_eq!(paths.map(|path| path.exists()), [false, false, false, true, true]);
    }
}
