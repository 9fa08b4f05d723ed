//! The settings of a restore from a snapshot.

use std::path::PathBuf;

use api::ClusterId;
use api::etcdserverpb::Member;
use config::Config;
use datadir::{RestoreOptions, Restored};

use super::founder;
use crate::cluster::bootstrap;
use crate::error::Result;

/// Creates the data directory of a new cluster's member from a snapshot, with etcd's checks and error
/// messages.
///
/// The snapshot is from etcd-rs or etcd 3, or is the file `member/snap/db` of a stopped etcd.
#[derive(Clone, Debug)]
pub struct Restore {
    /// The snapshot file.
    pub snapshot: PathBuf,
    /// The new data directory. It must be empty or not exist.
    pub data_dir: PathBuf,
    /// A directory for the write-ahead log, which must not exist. It is created here, and the member creates
    /// its log there if it is started with `--wal-dir`.
    pub wal_dir: Option<PathBuf>,
    /// The name of the member.
    pub name: String,
    /// The members of the new cluster in the format of `--initial-cluster`.
    pub initial_cluster: String,
    /// Distinguishes clusters with the same URLs.
    pub initial_cluster_token: String,
    /// The URLs that this member announces to the other members.
    pub initial_advertise_peer_urls: Vec<String>,
    /// Whether to skip the hash check. A database file has no hash.
    pub skip_hash_check: bool,
    /// The number by which the revision is increased, or [`DEFAULT_REVISION_BUMP`](Self::DEFAULT_REVISION_BUMP). All earlier
    /// revisions are then compacted. With `None`, a client that has seen a later revision than the snapshot's misses changes in its watches.
    pub bump_revision: Option<i64>,
}

impl Restore {
    /// The `bump_revision` of `snapshot restore` without flags. It is no number of revisions: the restored cluster raises
    /// its revision to the milliseconds since 2026, or by a billion if it is past that.
    pub const DEFAULT_REVISION_BUMP: i64 = datadir::DEFAULT_REVISION_BUMP;

    /// Returns the ID and the members of the new cluster.
    ///
    /// # Errors
    /// The settings are inconsistent.
    pub async fn cluster(&self) -> Result<(ClusterId, Vec<Member>)> {
        let (identity, origin) = bootstrap::founder(&self.config()).await?;
        Ok((identity.cluster_id, origin.members.into_iter().map(Member::from).collect()))
    }

    fn config(&self) -> Config {
        Config {
            data_dir: self.data_dir.clone(),
            name: self.name.clone(),
            initial_cluster: self.initial_cluster.clone(),
            initial_cluster_token: self.initial_cluster_token.clone(),
            initial_advertise_peer_urls: self.initial_advertise_peer_urls.clone(),
            ..Config::default()
        }
    }

    /// Restores the snapshot. If it fails, the new files are deleted.
    ///
    /// If the file is in the data directory of an etcd up to 3.5, the keys, users and roles of the v2 API are
    /// restored from the other files there, as far as these can be read.
    ///
    /// # Errors
    /// The settings are inconsistent, a directory exists already, or the file is damaged or not a snapshot.
    pub async fn restore(&self) -> Result<Restored> {
        self.restore_prefixes(Vec::new()).await
    }

    /// Like [`restore`](Self::restore), for only the keys with these prefixes, or for all if there are none. The keys keep
    /// their revisions, history and leases. The store's revision, users and roles come from the whole snapshot.
    ///
    /// # Errors
    /// As [`restore`](Self::restore), or a prefix matches no key.
    pub async fn restore_prefixes(&self, prefixes: Vec<Vec<u8>>) -> Result<Restored> {
        let mut options = RestoreOptions::new(self.snapshot.clone(), self.data_dir.clone());
        options.wal_dir.clone_from(&self.wal_dir);
        options.skip_hash_check = self.skip_hash_check;
        options.bump_revision = self.bump_revision;
        options.prefixes = prefixes;
        Ok(datadir::restore(&options, &founder(&self.config()).await?).await?)
    }
}
