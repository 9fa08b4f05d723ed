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

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{panic, thread};

use boltdb::Reader;
use mvcc::Imported;

use crate::error::{Error, Result};
use crate::etcd_dir::{EtcdDir, ever_known};
use crate::etcd_members::Members;
use crate::takeover::etcd_facts::{ONLY_V2_AUTH, has_auth};
use crate::{Founder, import, unfinished, v2_keys, verify};

/// In place of a number of revisions, this lets the restored cluster [raise its revision](state::raise) by the clock, before
/// it serves its first client.
pub const DEFAULT_REVISION_BUMP: i64 = -1;

/// The source and the target of a restore.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// A snapshot from etcd-rs or etcd 3, or the file `member/snap/db` of a stopped etcd.
    pub snapshot: PathBuf,
    /// The new data directory. It must be empty or not exist.
    pub data_dir: PathBuf,
    /// A directory to create for the log. It must not exist.
    pub wal_dir: Option<PathBuf>,
    /// Whether to skip the hash check. A database file has no hash.
    pub skip_hash_check: bool,
    /// The number by which the revision is increased, or [`DEFAULT_REVISION_BUMP`]. All earlier revisions are then compacted.
    /// `None` keeps the history.
    pub bump_revision: Option<i64>,
    /// Unless this is empty, only the keys with these prefixes are restored, with their history and leases. The revision,
    /// users and roles come from the whole snapshot.
    pub prefixes: Vec<Vec<u8>>,
}

impl RestoreOptions {
    /// Creates options that check the hash, and raise the revision with [`DEFAULT_REVISION_BUMP`].
    #[must_use]
    pub const fn new(snapshot: PathBuf, data_dir: PathBuf) -> Self {
        Self {
            snapshot,
            data_dir,
            wal_dir: None,
            skip_hash_check: false,
            bump_revision: Some(DEFAULT_REVISION_BUMP),
            prefixes: Vec::new(),
        }
    }
}

/// The result of a restore.
#[derive(Debug)]
#[non_exhaustive]
pub struct Restored {
    /// The revision of the store, before the raise of [`DEFAULT_REVISION_BUMP`].
    pub revision: i64,
    /// The number of keys.
    pub keys: u64,
    /// The last index of the v2 API, if keys, users and roles of it were restored.
    pub v2_index: Option<i64>,
    /// The reason if changes of the v2 API that may be in the log are missing.
    pub v2_error: Option<Error>,
}

/// Creates the data directory of `founder` from a snapshot. If it fails, the new files are deleted. If the
/// process is killed, the next call deletes them.
///
/// # Errors
/// A directory exists already, the file is damaged or not a snapshot, a prefix matches no key, or only the v2 API has
/// authentication.
pub async fn restore(options: &RestoreOptions, founder: &Founder) -> Result<Restored> {
    unfinished::check_free(&options.data_dir, options.wal_dir.as_deref())?;
    if options.skip_hash_check {
        verify::open(&options.snapshot)?;
    } else {
        verify::open_with_hash(&options.snapshot)?;
    }
    // A wrong hash is the cause of any other error.
    let check_hash = || if options.skip_hash_check { Ok(()) } else { verify::check_hash(&options.snapshot) };
    let reader = Reader::open(&options.snapshot).or_else(|error| check_hash().and(Err(error.into())))?;
    let (v2_store, v2_error) =
        if options.prefixes.is_empty() { v2_store(&options.snapshot) } else { (None, None) };
    if v2_store.as_ref().is_some_and(v2::Replay::has_authentication) && !has_auth(&reader)? {
        return Err(Error::DataDir(format!(
            "{ONLY_V2_AUTH}. To restore only the v3 keys, copy the file out of its directory first"
        )));
    }
    let mut founder = founder.clone();
    founder.is_raise_due = options.bump_revision == Some(DEFAULT_REVISION_BUMP);
    let bump = options.bump_revision.filter(|_| !founder.is_raise_due);
    founder
        .place(&options.data_dir, options.wal_dir.as_deref(), async |state: &Path| {
            // The hash takes about as long as the import.
            let (backend, Imported { revision, keys }) = thread::scope(|scope| {
                let checking = scope.spawn(check_hash);
                let created = import::create(state, &reader, bump, &options.prefixes);
                checking.join().unwrap_or_else(|panic| panic::resume_unwind(panic)).and(created)
            })?;
            let (revision, keys) = match &v2_store {
                Some(store) => v2_keys::add(store, founder.identity, Arc::clone(&backend) as _)?,
                None => (revision, keys as u64),
            };
            import::adopt_quota_alarms(&*backend, &ever_known(&reader)?)?;
            // As in etcd, terms begin at 0 again.
            founder.precede(&*backend, 0, revision, keys, 0)?;
            Ok(Restored { revision, keys, v2_index: v2_store.map(|store| store.index()), v2_error })
        })
        .await
}

/// Reads the v2 store beside the snapshot, if the snapshot is the database in a data directory. If the log
/// cannot be read, returns the store without the changes in it, and the reason.
fn v2_store(snapshot: &Path) -> (Option<v2::Replay>, Option<Error>) {
    let path = std::path::absolute(snapshot).unwrap_or_default();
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
