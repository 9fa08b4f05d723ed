//! The steps that a restore and a migration share: they create the directory of a new cluster's initial member.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};

use api::{ClusterId, MemberId};
use aws_lc_rs::digest::{SHA256, digest};
use backend::Backend;
use bytes::Bytes;
use state::{AppliedMeta, Entry, Life, PrefixQuotas, RAISE_DUE, Standby};

use crate::error::{Error, Result};
use crate::owner::{Owner, first_missing};
use crate::{DataDir, Identity, MemberRecord, Origin, data_dir, unfinished};

/// An initial member of a new cluster.
#[derive(Clone, Debug)]
pub struct Founder {
    pub(crate) identity: Identity,
    origin: Origin,
    incarnation: u64,
    /// Whether the new cluster [raises the revision](state::raise) before it serves.
    pub(crate) is_raise_due: bool,
}

impl Founder {
    /// Creates a founder. `incarnation` is a random number other than 0, which identifies the new [`Life`].
    #[must_use]
    pub const fn new(identity: Identity, origin: Origin, incarnation: u64) -> Self {
        Self { identity, origin, incarnation, is_raise_due: false }
    }

    /// Returns this founder with the IDs of an old cluster, or `None` if an initial member has peer URLs that no
    /// old member had. The IDs of a cluster that has added or moved members cannot be derived from its URLs.
    pub(crate) fn with_ids_of(
        &self,
        cluster_id: ClusterId,
        old: &BTreeMap<u64, MemberRecord>,
    ) -> Option<Self> {
        let urls = |member: &MemberRecord| member.peer_urls.iter().cloned().collect::<BTreeSet<_>>();
        let mut kept = self.clone();
        kept.identity.cluster_id = cluster_id;
        for member in &mut kept.origin.members {
            let id = old.values().find(|old| urls(old) == urls(member))?.id;
            if member.id == self.identity.member_id.get() {
                kept.identity.member_id = MemberId::new(id);
            }
            member.id = id;
        }
        kept.origin.members.sort_by_key(|member| member.id);
        Some(kept)
    }

    /// A hash of the IDs of the initial members. A migration keeps the cluster ID for any list of old members, so that ID
    /// does not tell two clusters apart that were converted with different lists.
    pub(crate) fn members_hash(&self) -> u64 {
        let ids: BTreeSet<u64> = self.origin.members.iter().map(|member| member.id).collect();
        let hash = digest(&SHA256, &ids.iter().flat_map(|id| id.to_be_bytes()).collect::<Vec<u8>>());
        u64::from_be_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
    }

    /// Creates the data directory of this member, and an empty `wal_dir`. `write` writes the state to the given
    /// path. The directory is created completely or not at all. Root gives the new files to the [`Owner`].
    pub(crate) async fn place<T>(
        &self,
        data_dir: &Path,
        wal_dir: Option<&Path>,
        write: impl AsyncFnOnce(&Path) -> Result<T>,
    ) -> Result<T> {
        let part = unfinished::path(data_dir);
        let owner = Owner::of(data_dir);
        let give = |created: &[Option<PathBuf>]| {
            if let Some(owner) = owner {
                created.iter().flatten().for_each(|dir| owner.give(dir));
            }
        };
        let missing = first_missing(data_dir);
        if missing.is_some() {
            data_dir::private_dir(data_dir)?;
            // The next attempt takes the owner of this directory.
            give(std::slice::from_ref(&missing));
        }
        let _lock = unfinished::lock(data_dir)?;
        unfinished::remove(data_dir, wal_dir)?;
        let early_wal_dir = wal_dir.map(|dir| unfinished::before_rename(data_dir, dir));
        let created = [Some(&*part), early_wal_dir.as_deref()].map(|dir| dir.and_then(first_missing));
        let made = async {
            let dir = DataDir::create(&part)?;
            let written = write(&dir.state).await?;
            dir.remember(self.identity, &self.origin)?;
            early_wal_dir.as_deref().map_or(Ok(()), data_dir::private_dir)?;
            give(&created);
            let member = data_dir.join("member");
            let publish = || durable::publish(&File::open(&part)?, &part, &member);
            publish().map_err(Error::io(format!("rename to {}", member.display())))?;
            Ok(written)
        };
        let made = made.await;
        if made.is_err() {
            drop(unfinished::remove(data_dir, wal_dir));
            // Only the directories that this call has created, and only if they are empty.
            let path = std::path::absolute(data_dir).unwrap_or_default();
            let own = path
                .ancestors()
                .take_while(|dir| missing.as_ref().is_some_and(|first| dir.starts_with(first)));
            own.for_each(|dir| drop(std::fs::remove_dir(dir)));
        }
        made
    }

    /// Records that the state has applied entry 0 of this term. The new log begins after that entry, in the next
    /// term, and with it a new [life](Life) of the cluster.
    ///
    /// The entry does not exist and is never sent. It includes the revision, the number of keys and `migrated`,
    /// which a migration derives from the last entry of etcd's log and the initial members. So the rolling hashes of
    /// initial members with different states differ from the start, and they differ from the hashes of empty members.
    pub(crate) fn precede(
        &self,
        backend: &dyn Backend,
        term: u64,
        revision: i64,
        keys: u64,
        migrated: u64,
    ) -> Result<()> {
        let mut meta = AppliedMeta::default();
        meta.features = PrefixQuotas::open(backend)?.features() | Standby::open(backend)?.features();
        let mut migrated = migrated;
        if self.is_raise_due {
            meta.features |= RAISE_DUE;
            // A member that was restored without the mark belongs to another life.
            migrated = !migrated;
        }
        let entry = Entry::new(term, 0, Bytes::new());
        meta.advance(&entry, [revision.cast_unsigned(), keys, migrated]);
        let mut tx = backend.begin();
        meta.record(&mut tx);
        Life::begin(&mut tx, self.identity.member_id, self.incarnation, meta.hash(), self.is_raise_due);
        backend.commit(tx)?;
        backend.flush()?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use backend::DiskBackend;

    use super::*;

    #[test]
    fn different_lists_of_initial_members_have_different_hashes() {
        let hash = |ids: &[u64]| {
            let members = ids.iter().map(|&id| MemberRecord { id, ..MemberRecord::default() }).collect();
            let identity = Identity::new(MemberId::new(ids[0]), ClusterId::new(2));
            Founder::new(identity, Origin::founded(members), 5).members_hash()
        };
        assert_eq!(hash(&[1, 2, 3]), hash(&[3, 1, 2]));
        assert_eq!(BTreeSet::from([hash(&[1]), hash(&[1, 2]), hash(&[2, 3]), hash(&[1, 2, 3])]).len(), 4);
    }

    /// Initial members that started from different snapshots, or some from none, served different keys
    /// without detecting it.
    #[test]
    fn initial_members_with_different_states_have_different_hashes() {
        let hash = |revision, keys, migrated| {
            let dir = tempfile::tempdir().unwrap();
            let backend = DiskBackend::open(dir.path(), backend::Options::default()).unwrap();
            let founder =
                Founder::new(Identity::new(MemberId::new(1), ClusterId::new(2)), Origin::default(), 5);
            founder.precede(&backend, 0, revision, keys, migrated).unwrap();
            AppliedMeta::open(&backend).unwrap().hash()
        };
        let mut empty = AppliedMeta::default();
        empty.advance(&Entry::new(0, 0, Bytes::new()), [1, 0, 0]);
        assert_eq!(hash(7, 3, 0), hash(7, 3, 0));
        let hashes = [hash(7, 3, 0), hash(8, 3, 0), hash(7, 2, 0), hash(7, 3, 9), empty.hash()];
        assert_eq!(BTreeSet::from(hashes).len(), hashes.len());
    }
}
