//! Migrates the data directory of a stopped etcd.
//!
//! ```text
//! member/snap/db ──────► the state as of its consistent index, imported as by a restore
//! member/wal ──────────► later entries, applied by the state machine like entries of this server's log
//! member/snap/*.snap ──► the keys of the v2 API, with the requests in the log behind them
//!                        not migrated, as in a restore: members, versions, the position in the log
//! ```
//!
//! All entries that are known to be committed are migrated. For a single voter these are all entries, because
//! it would commit them when it starts again. In a cluster, a member may lack entries that the others have
//! committed. So stop all members properly, and migrate the directory of the member that was the last leader.
//!
//! A member that was killed may not have recorded that its last entries are committed. So after a crash of all members, take the
//! [whole log](Migration::with_whole_log) of the member whose [log ends](crate::takeover::LockedEtcd::log_end) last.
//!
//! The members and the cluster keep their IDs if every new member has the peer URLs of an old one. Terms
//! continue to increase, because some clients, such as Patroni, treat a member with the same cluster ID and a
//! lower term as lagging behind.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api::ClusterId;
use auth::Passwords;
use backend::Backend;
use mvcc::Compaction;
use state::{AppliedMeta, StateMachine, Unobserved};

use crate::error::{Error, Result};
use crate::etcd_dir::{EtcdDir, ever_known};
use crate::etcd_entry::{self, Meaning};
use crate::takeover::EtcdFacts;
use crate::unfinished::check_free;
use crate::{Founder, MemberRecord, disputed, import, open_for_replay, v2_keys};

/// Progress is reported after this number of entries.
const PROGRESS_ENTRIES: u64 = 1000;

/// The number of records that a compaction deletes in one batch, as in etcd.
const COMPACTION_BATCH: usize = 1000;

/// A migration whose source is examined and locked.
#[derive(Debug)]
pub struct Migration {
    source: EtcdDir,
    data_dir: PathBuf,
}

/// The result of a migration.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Migrated {
    /// The current revision of the store.
    pub revision: i64,
    /// The name of the member in the new cluster.
    pub name: String,
    /// The ID of the member in the new cluster.
    pub member_id: u64,
    /// The ID of the new cluster.
    pub cluster_id: u64,
    /// The number of entries that were applied from the log.
    pub entries: u64,
    /// The number of later entries that were left out, because they may not be committed.
    pub left_out: u64,
    /// The number of voters in the old cluster.
    pub voters: usize,
    /// The position of an incomplete record at the end of the log, if there was one.
    pub torn: Option<String>,
    /// What may change for clients, each with its remedy.
    pub risks: Vec<String>,
}

impl Migration {
    /// Opens the data directory `source` of a stopped etcd 3, which is never changed. `source_wal_dir` is the
    /// directory of its log, if that is elsewhere. `data_dir` is the new data directory.
    ///
    /// # Errors
    /// The source does not belong to an etcd, is in use or is damaged; or the new directory is not empty.
    pub fn open(source: &Path, source_wal_dir: Option<&Path>, data_dir: &Path) -> Result<Self> {
        check_apart(source, data_dir)?;
        check_free(data_dir, None)?;
        Ok(Self { source: EtcdDir::open(source, source_wal_dir)?, data_dir: data_dir.to_owned() })
    }

    /// Also migrates the entries that may not be committed.
    ///
    /// Of a majority of stopped voters, the one whose log ends last has every committed entry, as in an election. It could win
    /// that election and commit its other entries, too. Their clients have no response, so either result is correct.
    #[must_use]
    pub fn with_whole_log(mut self) -> Self {
        self.source.last += std::mem::take(&mut self.source.left_out);
        self
    }

    /// The old member, as of the last committed entry.
    #[must_use]
    pub fn member(&self) -> &MemberRecord {
        &self.source.member
    }

    /// All members of the old cluster, as of the last committed entry.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &MemberRecord> {
        self.source.members.values()
    }

    /// Creates the data directory of `founder`, whose name is `name`. `progress` is called with the number of
    /// applied entries and their total number. If the migration fails, the new files are deleted.
    ///
    /// # Errors
    /// The source is damaged or has an [obstacle](EtcdFacts), the result of an entry in its log depends on the release of
    /// etcd, or writing failed.
    pub async fn run(
        &self,
        founder: &Founder,
        name: String,
        progress: &mut (dyn FnMut(u64, u64) + Send),
    ) -> Result<Migrated> {
        let source = &self.source;
        let kept = founder.with_ids_of(ClusterId::new(source.cluster_id), &source.members);
        let founder = kept.as_ref().unwrap_or(founder);
        let identity = founder.identity;
        let mut facts = EtcdFacts::default();
        let mut check = |reader: &mvcc::Reader, backend: &dyn Backend, v2: &v2::Replay| {
            facts = EtcdFacts::of_state(reader, backend, v2)?;
            facts.check()
        };
        let write = async |state: &Path| replay(source, founder, state, progress, 0, &mut check).await;
        let revision = founder.place(&self.data_dir, None, write).await?;
        Ok(Migrated {
            revision,
            name,
            member_id: identity.member_id.get(),
            cluster_id: identity.cluster_id.get(),
            entries: source.last - source.applied,
            left_out: source.left_out,
            voters: source.voters,
            torn: source.torn.as_ref().map(ToString::to_string),
            // The files show neither etcd's patch release nor its flags.
            risks: facts.risks(true, true).map(|risk| risk.to_string()).collect(),
        })
    }
}

/// Checks that the new directory is not the old one or inside it.
fn check_apart(source: &Path, data_dir: &Path) -> Result<()> {
    let old = fs::canonicalize(source).map_err(Error::io(format!("open {}", source.display())))?;
    let mut target =
        std::path::absolute(data_dir).map_err(Error::io(format!("find {}", data_dir.display())))?;
    // A directory that does not exist yet is located by its first existing parent.
    while !target.exists() && target.pop() {}
    let target = fs::canonicalize(&target).map_err(Error::io(format!("open {}", target.display())))?;
    if target.starts_with(&old) {
        return Err(Error::DataDir(format!(
            "the new data directory {} is inside the old one, {}, which must not change; choose another \
                 --data-dir",
            data_dir.display(),
            source.display()
        )));
    }
    Ok(())
}

/// Sees a state after the last entry, and the v2 keys that are added next.
type Inspect<'a> = dyn FnMut(&mvcc::Reader, &dyn Backend, &v2::Replay) -> Result<()> + Send + 'a;

/// Writes the state and applies the entries of the log. Returns the revision. `salt` changes the first rolling hash.
pub(crate) async fn replay(
    source: &EtcdDir,
    founder: &Founder,
    state: &Path,
    progress: &mut (dyn FnMut(u64, u64) + Send),
    salt: u64,
    inspect: &mut Inspect<'_>,
) -> Result<i64> {
    let identity = founder.identity;
    let (disk, _) = import::create(state, &source.database, None, &[])?;
    let backend = Arc::clone(&disk) as Arc<dyn Backend>;
    let machine = open_for_replay(Arc::clone(&backend), identity)?;
    let reader = apply_log(source, machine, progress).await?;
    let store = source.v2_store()?;
    inspect(&reader, &*backend, &store)?;
    let applied = (reader.revision(), reader.keys());
    drop(reader);
    let (revision, keys) = if store.is_empty() { applied } else { v2_keys::add(&store, identity, backend)? };
    let mut members = ever_known(&source.database)?;
    members.insert(source.member.id);
    import::adopt_quota_alarms(&*disk, &members)?;
    let mut tx = disk.begin();
    AppliedMeta::forget(&mut tx);
    disk.commit(tx)?;
    founder.precede(&*disk, source.term, revision, keys, source.last ^ founder.members_hash() ^ salt)?;
    Ok(revision)
}

/// Applies the entries of the log. Returns the keys.
async fn apply_log(
    source: &EtcdDir,
    mut machine: StateMachine,
    progress: &mut (dyn FnMut(u64, u64) + Send),
) -> Result<mvcc::Reader> {
    let state = Arc::clone(machine.state());
    compact(machine.interrupted_compaction())?;
    let passwords = Passwords::new(auth::DEFAULT_BCRYPT_COST)?;
    let mut entries = source.entries()?;
    let total = source.last - source.applied;
    let stored_revision = state.users.rules().revision();
    // Entries are applied one by one, because each is judged by the state before it.
    while let Some(entry) = entries.next()? {
        let request = match etcd_entry::read(&entry)? {
            Meaning::Request(request) => Some(*request),
            Meaning::Members(_) | Meaning::Nothing => None,
        };
        let index = entry.index;
        if let Some(what) =
            request.as_ref().and_then(|request| disputed::describe(&state, stored_revision, request))
        {
            return Err(undecidable(index, what));
        }
        let entry = etcd_entry::translate(&entry, request, &passwords).await?;
        let outcome = machine
            .apply([entry], Duration::default, &Unobserved)
            .map_err(|error| Error::DataDir(format!("applying entry {index} of the log failed: {error}")))?;
        compact(outcome.compactions)?;
        if index.is_multiple_of(PROGRESS_ENTRIES) {
            progress(index - source.applied, total);
        }
    }
    progress(total, total);
    Ok(state.reader.clone())
}

/// Deletes the records of compactions. No clients are served, so there are no pauses.
fn compact(compactions: impl IntoIterator<Item = Compaction>) -> Result<()> {
    for compaction in compactions {
        while compaction.run_chunk(COMPACTION_BATCH)? {}
        tracing::info!(compact_revision = compaction.revision(), "finished scheduled compaction");
    }
    Ok(())
}

/// The error for an entry whose result is unknown.
fn undecidable(index: u64, what: &str) -> Error {
    Error::DataDir(format!(
        "entry {index} of the log is {what}, and the log does not show whether etcd has applied it. Let etcd decide: \
         start it on this directory, put any key, stop it with SIGTERM, and migrate again"
    ))
}

#[cfg(test)]
mod tests {
    use api::authpb::UserAddOptions;
    use api::etcdserverpb as pb;
    use api::internal::auth_change::Change;
    use api::{LeaseId, MemberId};
    use backend::MemBackend;
    use state::Command;

    use super::*;
    use crate::Identity;

    /// Up to at least version 3.4.23, etcd granted leases without authentication, and revoked those without
    /// keys. It does not check permissions when it applies such an entry, so the migration must not either.
    #[test]
    fn leases_granted_without_authentication_are_migrated() {
        let identity = Identity { member_id: MemberId::new(1), cluster_id: ClusterId::new(2) };
        let backend = Arc::new(MemBackend::new());
        let mut machine = open_for_replay(backend, identity).unwrap();
        let state = Arc::clone(machine.state());
        let name = "root".to_owned();
        let role = "root".to_owned();
        let options = Some(UserAddOptions { no_password: true });
        let user = pb::AuthUserAddRequest { name: name.clone(), options, ..Default::default() };
        let commands = [
            Command::auth_change(Change::UserAdd(user)),
            Command::auth_change(Change::UserGrantRole(pb::AuthUserGrantRoleRequest { user: name, role })),
            Command::auth_change(Change::Enable(pb::AuthEnableRequest {})),
            Command::lease_grant(&pb::LeaseGrantRequest { ttl: 100, id: 7 }),
            Command::lease_grant(&pb::LeaseGrantRequest { ttl: 100, id: 8 }),
            Command::lease_revoke(&pb::LeaseRevokeRequest { id: 7 }),
        ];
        for (index, command) in (0..).zip(&commands) {
            machine
                .apply([state::Entry::new(1, index, command.entry())], Duration::default, &Unobserved)
                .unwrap();
        }
        assert!(state.users.enabled());
        assert_eq!(state.lessor.leases(), [LeaseId::new(8)]);
    }
}
