//! Continuous backup of an etcd to a directory or an object store.
//!
//! A backup consists of *chains*. A chain is one history without gaps: snapshots, and *segments* with the records of
//! the change stream (`changes`). Objects never change, and their names are the only index. `docs/internals/formats.md` describes
//! names and contents.
//!
//! | call | purpose |
//! |---|---|
//! | [`Backup::run`] | follows a source, saves segments and snapshots, and deletes old ones |
//! | [`Store::catalog`] | what can be restored, by the names alone |
//! | [`Backup::restore`] | rebuilds the state of one point, for a [snapshot](Restored::write) or [keys](Restored::range) |
//! | [`SnapshotFile::open`] | reads keys from an ordinary snapshot instead |
//! | [`Backup::verify`] | reads and replays everything |
//!
//! A chain survives restarts of the backup and failures of members. A new chain starts when:
//!
//! - The cluster was restored, wiped or replaced.
//! - The last saved revision was compacted, an audit fails, or the clock jumps back more than a minute.
//! - The backup falls more than 100,000 revisions behind an etcd, where catching up would delay writes.
//!
//! Times refer to the clock of the backup's host. A restore to a time never includes a later change, but may miss the last
//! second. It fails if the backup did not observe the source at that time, unless nothing has changed meanwhile. A lease
//! that ended before the backup could read it is restored with the minimum TTL. Two processes may save one cluster to one
//! location; the changes are then saved twice.
//!
//! # Why a restored state is right
//!
//! | fault | what reveals it |
//! |---|---|
//! | a damaged, truncated, swapped or foreign object | each chunk is authenticated together with the object's name |
//! | a missing segment | a name has the revision and the time at which the previous segment ended |
//! | two histories in one chain | segments and snapshots have digests of their revisions |
//! | a lost event | each put must get the source's version, and the history must have the source's `HashKV` and lead to the next snapshot |
//!
//! Nothing reveals that the last objects of a chain are missing. The result is then a correct state of an earlier
//! point, and [`Restored::point`] names that point.

mod catalog;
mod choice;
mod error;
use parking_lot::Mutex;

#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod keys;
mod listed;
mod name;
mod replay;
mod restore;
mod retention;
mod run;
mod seal;
mod segment;
mod sighting;
mod snapshot_file;
mod store;
#[cfg(test)]
mod tests;
pub mod times;
mod verify;

use std::path::PathBuf;
use std::sync::Arc;

pub use catalog::{Catalog, Point, Range, Target};
pub use error::{Error, Result};
pub use keys::Keys;
pub use name::ChainId;
pub use restore::{RestoreOptions, Restored};
pub use run::{Level, Monitor, RunOptions};
pub use snapshot_file::SnapshotFile;
pub use store::Store;
pub use verify::Verified;

/// A backup: its store and its keys. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Backup {
    store: Store,
    keys: Arc<Keys>,
    temp_dir: PathBuf,
    step: Arc<Mutex<Step>>,
}

/// What a restore or a verification is doing.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Step {
    /// The work, such as "reading the snapshot".
    pub what: &'static str,
    /// The bytes that are done.
    pub done: u64,
    /// All bytes; 0 if that is unknown.
    pub total: u64,
}

impl Backup {
    /// The backup in a store. `temp_dir` needs space for about twice the size of a snapshot.
    #[must_use]
    pub fn new(store: Store, keys: Keys, temp_dir: PathBuf) -> Self {
        let store = if keys.first() == keys::Key::NONE { store.for_plain_objects() } else { store };
        Self { store, keys: Arc::new(keys), temp_dir, step: Arc::default() }
    }

    /// The current step, for a display of progress.
    #[must_use]
    pub fn step(&self) -> Step {
        *self.step.lock()
    }

    fn show(&self, what: &'static str, done: u64, total: u64) {
        *self.step.lock() = Step { what, done, total };
    }

    /// A file without a name, so that a killed process leaves no plain data behind.
    fn temp_file(&self) -> Result<std::fs::File> {
        tempfile::tempfile_in(&self.temp_dir).map_err(self.temp_error())
    }

    fn temp_error(&self) -> impl FnOnce(std::io::Error) -> Error + use<> {
        Error::io(format!("cannot use a temporary file in {}", self.temp_dir.display()))
    }
}

/// Runs work that takes long on a thread of its own.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    joined(tokio::task::spawn_blocking(work).await)
}

/// The result of a task that nothing aborts.
fn joined<T>(result: Result<T, tokio::task::JoinError>) -> T {
    result.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}
