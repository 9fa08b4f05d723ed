//! The offline tools of `etcd-rs-datadir`, with the settings and errors of a member.
//!
//! This module derives the ids of the new member from its name, URLs and token, as a start does. The other crate
//! reads and writes the files.

mod from_etcd;
mod restore;
mod stopped;

use std::path::{Path, PathBuf};

use datadir::Founder;
pub use datadir::{LogOptions, Migrated};

pub use self::from_etcd::Migrate;
pub use self::restore::{Restore, Restored};
pub use self::stopped::StoppedMember;
use crate::cluster::bootstrap;
use crate::config::Config;
use crate::error::{Error, Result};
use crate::member::life;

/// Makes the checks of [`Restore`] on a snapshot, and writes nothing. Returns whether the file has a hash. The
/// database file of an etcd has none, and is restored only with `skip_hash_check`.
///
/// # Errors
/// The file is damaged or not a snapshot.
pub fn verify_snapshot(path: &Path) -> Result<bool> {
    Ok(datadir::verify_snapshot(path)?)
}

/// The directory of the replicated state of a stopped member, for offline tools. `None` if `data_dir` is not
/// from etcd-rs.
///
/// # Errors
/// Fails if the directory is from a newer etcd-rs, or cannot be read.
pub fn state_dir(data_dir: &Path) -> Result<Option<PathBuf>> {
    Ok(datadir::data_dir::state_dir(data_dir)?)
}

/// Converts the data directory of a starting member if etcd's `snapshot restore` has written it.
pub(crate) async fn convert_restored(config: &Config) -> Result<()> {
    let (dir, wal_dir, name) = (config.data_dir.clone(), config.wal_dir.clone(), config.name.clone());
    let (runtime, incarnation) = (tokio::runtime::Handle::current(), life::random(host::Host::REAL));
    let convert =
        move || runtime.block_on(datadir::convert_restored(&dir, wal_dir.as_deref(), &name, incarnation));
    Ok(host::Host::REAL
        .blocking(convert)
        .await
        .map_err(|_| Error::Task { name: "start", how: "panicked" })??)
}

/// The initial member that the settings describe, with a new incarnation.
async fn founder(config: &Config) -> Result<Founder> {
    let (identity, origin) = bootstrap::founder(config).await?;
    Ok(Founder::new(identity, origin, life::random(host::Host::REAL)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only the compiler checks this.
    #[test]
    fn a_restore_and_a_migration_can_be_spawned() {
        fn is_send(_: impl Future + Send) {}
        let _check = |restore: Restore, migrate: Migrate| {
            is_send(restore.restore());
            is_send(migrate.run(&mut |_, _| {}));
        };
    }
}
