//! The settings of a migration from the data directory of a stopped etcd.

use std::path::PathBuf;

use config::Config;
use datadir::{MemberRecord, Migrated, Migration};

use super::founder;
use crate::error::{Error, Result};

/// Creates the data directory of a new cluster's member from the directory of a stopped etcd 3, which is not changed.
#[derive(Clone, Debug)]
pub struct Migrate {
    /// The data directory of the etcd.
    pub source: PathBuf,
    /// The directory of its log, if that is not in the data directory.
    pub source_wal_dir: Option<PathBuf>,
    /// The new data directory. It must be empty or not exist.
    pub data_dir: PathBuf,
    /// The name of the member; `None` for its old name.
    pub name: Option<String>,
    /// The members of the new cluster in the format of `--initial-cluster`; `None` for this member only, which
    /// is refused if the old cluster has others.
    pub initial_cluster: Option<String>,
    /// The token from which new IDs are derived. If all members have their old peer URLs, the old IDs are kept.
    pub initial_cluster_token: String,
    /// The URLs that this member announces to the other members. If empty, the old URLs of the member with
    /// this name are used, or else the source's URLs.
    pub initial_advertise_peer_urls: Vec<String>,
}

impl Migrate {
    /// Runs the migration. `progress` is called with the number of applied entries and their total number. If
    /// the migration fails, the new files are deleted.
    ///
    /// # Errors
    /// The source does not belong to an etcd, is in use or is damaged; the result of an entry in its log
    /// depends on the release of etcd; the settings are inconsistent; or the new data directory is not empty.
    pub async fn run(&self, progress: &mut (dyn FnMut(u64, u64) + Send)) -> Result<Migrated> {
        self.convert(self.open()?, progress).await
    }

    /// Like [`run`](Self::run), with the entries that may not be committed. Of a stopped cluster, the source must be the
    /// member whose log ends last.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    #[doc(hidden)]
    pub async fn run_with_whole_log(&self, progress: &mut (dyn FnMut(u64, u64) + Send)) -> Result<Migrated> {
        self.convert(self.open()?.with_whole_log(), progress).await
    }

    fn open(&self) -> Result<Migration> {
        Ok(Migration::open(&self.source, self.source_wal_dir.as_deref(), &self.data_dir)?)
    }

    async fn convert(
        &self,
        migration: Migration,
        progress: &mut (dyn FnMut(u64, u64) + Send),
    ) -> Result<Migrated> {
        let config = self.config(&migration)?;
        Ok(migration.run(&founder(&config).await?, config.name, progress).await?)
    }

    /// Returns the configuration of the new member, from the settings and the old cluster.
    fn config(&self, migration: &Migration) -> Result<Config> {
        if self.initial_cluster.is_none() && migration.members().len() > 1 {
            return Err(one_of_several(migration));
        }
        let named = migration.members().find(|member| Some(&member.name) == self.name.as_ref());
        let old = named.unwrap_or(migration.member());
        let name = match &self.name {
            Some(name) => name.clone(),
            None if old.name.is_empty() => {
                return Err(Error::config("the member has no name, because it never started; set --name"));
            }
            None => old.name.clone(),
        };
        let urls = match self.initial_advertise_peer_urls.as_slice() {
            [] => old.peer_urls.clone(),
            given => given.to_vec(),
        };
        let alone = || listed(&name, &urls);
        Ok(Config {
            data_dir: self.data_dir.clone(),
            initial_cluster: self.initial_cluster.clone().unwrap_or_else(alone),
            initial_cluster_token: self.initial_cluster_token.clone(),
            initial_advertise_peer_urls: urls,
            name,
            ..Config::default()
        })
    }
}

/// A member in the format of `--initial-cluster`.
fn listed(name: &str, urls: &[String]) -> String {
    urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",")
}

/// The error for a member of a larger cluster. Migrated one by one, the members would form separate clusters.
fn one_of_several(migration: &Migration) -> Error {
    Error::config(format!(
        "this etcd is one of {} members, which would form separate clusters if each was migrated alone. Stop all of them, \
         copy the directory of the last leader to every host, and migrate it there with the --name of that host and \
         --initial-cluster={}. Or migrate only that directory, with --initial-cluster={}, and add the others with \
         `member add`",
        migration.members().len(),
        MemberRecord::initial_cluster(migration.members().filter(|member| !member.is_learner)),
        MemberRecord::initial_cluster([migration.member()]),
    ))
}
