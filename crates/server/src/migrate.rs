//! The offline tools of `etcd-rs-datadir`, with the settings and errors of a member.
//!
//! This module derives the ids of the new member from its name, URLs and token, as a start does. The other crate
//! reads and writes the files.

mod from_etcd;
mod restore;

use config::Config;
use datadir::Founder;
pub use datadir::{Migrated, Restored};

pub use self::from_etcd::Migrate;
pub use self::restore::Restore;
use crate::cluster::bootstrap;
use crate::error::{Error, Result};
use crate::member::life;

/// Converts the data directory of a starting member if etcd's `snapshot restore` has written it.
pub(crate) async fn convert_restored(config: &Config) -> Result<()> {
    let dir = config.data_dir.clone();
    let wal_dir = config.wal_dir.clone();
    let name = config.name.clone();
    let runtime = tokio::runtime::Handle::current();
    let incarnation = life::random(host::Host::REAL);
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
