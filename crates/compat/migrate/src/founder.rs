//! The steps that a restore and a migration share: they create the directory of a new cluster's initial member.

use std::fs::{self, File};
use std::path::Path;

use backend::{Backend as _, DiskBackend};
use bytes::Bytes;
use state::{AppliedMeta, Entry, Life, PrefixQuotas};

use crate::error::{Error, Result};
use crate::{DataDir, Identity, Origin};

/// An initial member of a new cluster.
#[derive(Clone, Debug)]
pub struct Founder {
    pub(crate) identity: Identity,
    origin: Origin,
    incarnation: u64,
}

impl Founder {
    /// Creates a founder. `incarnation` is a random number other than 0, which identifies the new [`Life`].
    #[must_use]
    pub const fn new(identity: Identity, origin: Origin, incarnation: u64) -> Self {
        Self { identity, origin, incarnation }
    }

    /// Creates the data directory of this member. `write` writes the state to the given path. The directory
    /// is created completely or not at all.
    pub(crate) async fn place<T>(
        &self,
        data_dir: &Path,
        write: impl AsyncFnOnce(&Path) -> Result<T>,
    ) -> Result<T> {
        let part = data_dir.join("member.part");
        let made = async {
            let dir = DataDir::create(&part)?;
            let written = write(&dir.state).await?;
            dir.remember(self.identity, &self.origin)?;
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
    pub(crate) fn precede(&self, backend: &DiskBackend, term: u64, revision: i64, keys: u64) -> Result<()> {
        let mut meta = AppliedMeta::default();
        meta.features = PrefixQuotas::open(backend)?.features();
        let entry = Entry::new(term, 0, Bytes::new());
        meta.advance(&entry, [revision.cast_unsigned(), keys, 0]);
        let mut tx = backend.begin();
        meta.record(&mut tx);
        Life::begin(&mut tx, self.identity.member_id, self.incarnation, meta.hash());
        backend.commit(tx)?;
        backend.flush()?;
        Ok(())
    }
}

/// Checks that a directory is empty or does not exist.
pub(crate) fn check_empty(data_dir: &Path) -> Result<()> {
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use api::{ClusterId, MemberId};

    use super::*;

    /// Initial members that started from different snapshots, or some from none, served different keys
    /// without detecting it.
    #[test]
    fn initial_members_with_different_states_have_different_hashes() {
        let hash = |revision, keys| {
            let dir = tempfile::tempdir().unwrap();
            let backend = DiskBackend::open(dir.path(), backend::Options::default()).unwrap();
            let founder =
                Founder::new(Identity::new(MemberId::new(1), ClusterId::new(2)), Origin::default(), 5);
            founder.precede(&backend, 0, revision, keys).unwrap();
            AppliedMeta::open(&backend).unwrap().hash()
        };
        let mut empty = AppliedMeta::default();
        empty.advance(&Entry::new(0, 0, Bytes::new()), [1, 0, 0]);
        assert_eq!(hash(7, 3), hash(7, 3));
        assert_eq!(BTreeSet::from([hash(7, 3), hash(8, 3), hash(7, 2), empty.hash()]).len(), 4);
    }
}
