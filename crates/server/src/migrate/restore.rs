//! Creates a data directory from a snapshot. The member creates a new cluster when it first starts.
//!
//! ```text
//! <data-dir>/member.part/   state/ (keys, leases, users, alarms), then the IDs of member and cluster
//!         ──rename──►  <data-dir>/member/      as the last step, so that it is complete or missing
//! ```
//!
//! There is no log yet; it begins with the new membership. So, as in etcd, the members, the removed members
//! and the position in the old log are not restored. Instead, the state records that it has applied entry 0,
//! and the new log begins after that. So members that join later are sent the whole state, and not only the
//! entries of the new log.
//!
//! An etcd up to 3.5 keeps the keys of the v2 API in other files than its database. They are restored, too, if
//! the snapshot is a database that is still among these files.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ::state::{AppliedMeta, Entry, Life, PrefixQuotas};
use api::etcdserverpb::Member;
use api::{ClusterId, MemberId};
use backend::{Backend, DiskBackend};
use boltdb::Reader;
use bytes::Bytes;
use mvcc::Imported;

use super::etcd_dir::{EtcdDir, ever_known};
use super::etcd_members::Members;
use super::{import, v2_keys, verify};
use crate::cluster::bootstrap::{self, DataDir, Origin};
use crate::config::Config;
use crate::error::{Error, Result};
use crate::state::{Identity, life};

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
    /// The number by which the revision is increased. All earlier revisions are then compacted.
    pub bump_revision: Option<i64>,
}

/// The result of a restore.
#[derive(Debug)]
#[non_exhaustive]
pub struct Restored {
    /// The current revision of the store.
    pub revision: i64,
    /// The number of keys.
    pub keys: u64,
    /// The last index of the v2 API, if keys, users and roles of it were restored.
    pub v2_index: Option<i64>,
    /// The reason if changes of the v2 API that may be in the log are missing.
    pub v2_error: Option<Error>,
}

impl Restore {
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

    /// Restores the snapshot, and returns what was imported.
    ///
    /// # Errors
    /// As for [`restore`](Self::restore).
    #[deprecated(note = "`restore` also reports whether the keys of the v2 API could be read")]
    pub async fn run(&self) -> Result<Imported> {
        let Restored { revision, keys, .. } = self.restore().await?;
        Ok(Imported { revision, keys: usize::try_from(keys).unwrap_or(usize::MAX) })
    }

    /// Restores the snapshot. If it fails, the new files are deleted.
    ///
    /// If the file is in the data directory of an etcd up to 3.5, the keys, users and roles of the v2 API are
    /// restored from the other files there, as far as these can be read.
    ///
    /// # Errors
    /// The settings are inconsistent, a directory exists already, or the file is damaged or not a snapshot.
    pub async fn restore(&self) -> Result<Restored> {
        let config = self.config();
        let (identity, origin) = bootstrap::founder(&config).await?;
        check_empty(&self.data_dir)?;
        match &self.wal_dir {
            Some(dir) if dir.exists() => {
                return Err(Error::DataDir(format!("wal-dir \"{}\" exists", dir.display())));
            }
            _ => {}
        }
        if self.skip_hash_check {
            verify::open(&self.snapshot)?;
        } else {
            verify::check_hash(&self.snapshot)?;
        }
        let reader = Reader::open(&self.snapshot)?;
        let restored = place(&self.data_dir, identity, &origin, async |state: &Path| {
            let (backend, Imported { revision, keys }) = import::create(state, &reader, self.bump_revision)?;
            let (v2_store, v2_error) = self.v2_store();
            let (revision, keys) = match &v2_store {
                Some(store) => v2_keys::add(store, identity, Arc::clone(&backend) as _)?,
                None => (revision, keys as u64),
            };
            import::adopt_quota_alarms(&*backend, &ever_known(&reader)?)?;
            // As in etcd, terms begin at 0 again.
            precede(&backend, identity.member_id, 0, revision, keys)?;
            // The user who restores may not be the member's, and must give it both directories.
            self.wal_dir.as_deref().map_or(Ok(()), bootstrap::private_dir)?;
            Ok(Restored { revision, keys, v2_index: v2_store.map(|store| store.index()), v2_error })
        })
        .await;
        if let (Err(_), Some(dir)) = (&restored, &self.wal_dir) {
            // The next attempt requires that the directory does not exist.
            drop(fs::remove_dir(dir));
        }
        restored
    }

    /// Reads the v2 store beside the snapshot, if the snapshot is the database in a data directory. If the log
    /// cannot be read, returns the store without the changes in it, and the reason.
    fn v2_store(&self) -> (Option<v2::Replay>, Option<Error>) {
        let path = std::path::absolute(&self.snapshot).unwrap_or_default();
        let Some(dir) = path.ancestors().nth(3).filter(|_| path.ends_with("member/snap/db")) else {
            return (None, None);
        };
        let (store, error) = match EtcdDir::open(dir, None).and_then(|source| source.v2_store()) {
            Ok(store) => (Some(store), None),
            Err(error) => {
                let saved = Members::of_snapshot(&dir.join("member/snap"), u64::MAX);
                (saved.and_then(|saved| saved.v2_store()).ok(), Some(error))
            }
        };
        (store.filter(|store| !store.is_empty()), error)
    }
}

/// Checks that a directory is empty or does not exist.
pub(super) fn check_empty(data_dir: &Path) -> Result<()> {
    let empty = match fs::read_dir(data_dir) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    };
    if empty {
        return Ok(());
    }
    let dir = data_dir.display();
    Err(Error::DataDir(format!("data-dir \"{dir}\" not empty or could not be read")))
}

/// Creates the data directory of an initial member. `write` writes the state to the given path. The directory
/// is created completely or not at all.
pub(super) async fn place<T>(
    data_dir: &Path,
    identity: Identity,
    origin: &Origin,
    write: impl AsyncFnOnce(&Path) -> Result<T>,
) -> Result<T> {
    let part = data_dir.join("member.part");
    let made = async {
        let dir = DataDir::create(&part)?;
        let written = write(&dir.state).await?;
        dir.remember(identity, origin)?;
        let member = data_dir.join("member");
        fs::rename(&part, &member).map_err(Error::io(format!("rename to {}", member.display())))?;
        let sync = || File::open(data_dir)?.sync_all();
        sync().map_err(Error::io(format!("sync {}", data_dir.display())))?;
        Ok(written)
    };
    let made = made.await;
    if made.is_err() {
        drop(fs::remove_dir_all(&part));
    }
    made
}

/// Records that the state has applied entry 0 of this term. The new log begins after that entry, in the next
/// term, and with it a new [life](Life) of the cluster.
///
/// The entry does not exist and is never sent. It includes the revision and the number of keys, so that the
/// rolling hashes of initial members with different states differ from the start, also from those of empty
/// members.
pub(super) fn precede(
    backend: &DiskBackend,
    member: MemberId,
    term: u64,
    revision: i64,
    keys: u64,
) -> Result<()> {
    let mut meta = AppliedMeta::default();
    meta.features = PrefixQuotas::open(backend)?.features();
    let entry = Entry::new(term, 0, Bytes::new());
    meta.advance(&entry, [revision.cast_unsigned(), keys, 0]);
    let mut tx = backend.begin();
    meta.record(&mut tx);
    Life::begin(&mut tx, member, life::random(), meta.hash());
    backend.commit(tx)?;
    backend.flush()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Initial members that started from different snapshots, or some from none, served different keys
    /// without detecting it.
    #[test]
    fn initial_members_with_different_states_have_different_hashes() {
        let hash = |revision, keys| {
            let dir = tempfile::tempdir().unwrap();
            let backend = DiskBackend::open(dir.path(), backend::Options::default()).unwrap();
            precede(&backend, MemberId::new(1), 0, revision, keys).unwrap();
            AppliedMeta::open(&backend).unwrap().hash()
        };
        let mut empty = AppliedMeta::default();
        empty.advance(&Entry::new(0, 0, Bytes::new()), [1, 0, 0]);
        assert_eq!(hash(7, 3), hash(7, 3));
        assert_eq!(BTreeSet::from([hash(7, 3), hash(8, 3), hash(7, 2), empty.hash()]).len(), 4);
    }
}
