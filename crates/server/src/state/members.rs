//! The members of the cluster and the cluster version in the replicated state.
//!
//! An entry that changes the members also changes the raft membership, so the proposing member checks it
//! before it is proposed ([`crate::cluster::membership`]). Every member applies it alike. A change that does
//! not apply, such as for an unknown member, has no effect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{PoisonError, RwLock, RwLockWriteGuard};

use api::MemberId;
use api::etcdserverpb::Member;
use api::internal::{
    MemberAdd, MemberPromote, MemberPublish, MemberRemove, MemberUpdate, MembersFound, MembersKeep,
};
use backend::{Backend, Table};
use mvcc::WriteTxn;
use prost::Message as _;
use tokio::sync::watch;

use crate::error::{Error, Result};
use crate::propose::{Answer, Output};
use crate::state::MemberState;

const VERSION_KEY: &[u8] = b"version";
const DOWNGRADE_KEY: &[u8] = b"downgrade";

/// The members of the cluster, and its version. Only the Applier writes them.
#[derive(Debug)]
pub(crate) struct Members {
    /// Guards all records. Held only briefly.
    known: RwLock<Known>,
    /// The role of this member.
    own: watch::Sender<Standing>,
    own_id: u64,
    /// Notified whenever the record of a member changes.
    changes: watch::Sender<()>,
}

/// The role of a member in its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Standing {
    /// The replicated state does not contain the member yet.
    #[default]
    Unknown,
    /// A voter. Raft may still treat it as a learner until it has caught up.
    Voter,
    /// A learner.
    Learner,
    /// Permanently removed from the cluster.
    Removed,
}

#[derive(Debug, Default)]
struct Known {
    members: BTreeMap<u64, Member>,
    removed: BTreeSet<u64>,
    /// The cluster version as `major.minor.0`, once decided.
    version: Option<String>,
    /// The target version of a downgrade in progress, as `major.minor.0`.
    downgrade: Option<String>,
}

impl Members {
    pub(crate) fn open(backend: &dyn Backend, own_id: MemberId) -> Result<Self> {
        let members = Self {
            known: RwLock::default(),
            own: watch::Sender::default(),
            own_id: own_id.get(),
            changes: watch::Sender::default(),
        };
        members.reload(backend)?;
        Ok(members)
    }

    /// Reloads the records from the backend.
    pub(crate) fn reload(&self, backend: &dyn Backend) -> Result<()> {
        let known = Known::load(backend)?;
        *self.write() = known;
        self.tell();
        Ok(())
    }

    fn read(&self) -> std::sync::RwLockReadGuard<'_, Known> {
        self.known.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Known> {
        self.known.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// All members, by ascending id.
    pub(crate) fn list(&self) -> Vec<Member> {
        self.read().members.values().cloned().collect()
    }

    pub(crate) fn get(&self, id: u64) -> Option<Member> {
        self.read().members.get(&id).cloned()
    }

    /// Whether the state has no members yet.
    pub(crate) fn is_empty(&self) -> bool {
        self.read().members.is_empty()
    }

    /// The ids of removed members.
    pub(crate) fn removed(&self) -> BTreeSet<u64> {
        self.read().removed.clone()
    }

    /// Whether a member with this id was removed. Removed ids are never used again.
    pub(crate) fn is_removed(&self, id: u64) -> bool {
        self.read().removed.contains(&id)
    }

    /// The role of this member, with notifications of changes.
    pub(crate) fn standing(&self) -> watch::Receiver<Standing> {
        self.own.subscribe()
    }

    /// A receiver that is notified whenever a member's record changes.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Whether this member is a learner.
    pub(crate) fn is_learner(&self) -> bool {
        *self.own.borrow() == Standing::Learner
    }

    /// The cluster version, as `major.minor.0`.
    pub(crate) fn version(&self) -> Option<String> {
        self.read().version.clone()
    }

    /// The target version of a downgrade in progress, as `major.minor.0`.
    pub(crate) fn downgrade(&self) -> Option<String> {
        self.read().downgrade.clone()
    }

    /// Updates this member's role and notifies subscribers.
    fn tell(&self) {
        let known = self.read();
        let standing = match known.members.get(&self.own_id) {
            Some(member) if member.is_learner => Standing::Learner,
            Some(_) => Standing::Voter,
            None if known.removed.contains(&self.own_id) => Standing::Removed,
            None => Standing::Unknown,
        };
        drop(known);
        self.own.send_if_modified(|own| std::mem::replace(own, standing) != standing);
        self.changes.send_replace(());
    }

    /// Stores the record of a new or changed member.
    fn record(&self, txn: &mut WriteTxn<'_>, member: Member) {
        txn.tx().put(Table::Member, &member.id.to_be_bytes(), &member.encode_to_vec());
        self.write().members.insert(member.id, member);
        self.tell();
    }

    /// Changes the record of a member, if it exists.
    fn change(&self, txn: &mut WriteTxn<'_>, id: u64, change: impl FnOnce(&mut Member)) -> bool {
        let Some(mut member) = self.get(id) else { return false };
        change(&mut member);
        self.record(txn, member);
        true
    }
}

impl Known {
    fn load(backend: &dyn Backend) -> Result<Self> {
        let mut known = Self::default();
        let mut records = backend.scan(Table::Member, &[], None)?;
        while let Some((_, record)) = records.next()? {
            let member = Member::decode(record).map_err(|error| {
                Error::DataDir(format!(
                    "cannot decode a member record ({error}); restore this member from a snapshot"
                ))
            })?;
            known.members.insert(member.id, member);
        }
        drop(records);
        let mut records = backend.scan(Table::RemovedMember, &[], None)?;
        while let Some((id, _)) = records.next()? {
            known.removed.extend(<[u8; 8]>::try_from(id).map(u64::from_be_bytes));
        }
        drop(records);
        let version = |key| -> backend::Result<Option<String>> {
            let version = backend.get(Table::Cluster, key)?;
            Ok(version.map(|version| String::from_utf8_lossy(&version).into_owned()))
        };
        known.version = version(VERSION_KEY)?;
        known.downgrade = version(DOWNGRADE_KEY)?;
        Ok(known)
    }
}

fn done(txn: &WriteTxn<'_>) -> Answer {
    Ok(Output::Revision(txn.revision()))
}

/// Stores the members of a new cluster. Does nothing if the cluster already has or had members.
pub(crate) fn found(shared: &MemberState, txn: &mut WriteTxn<'_>, request: MembersFound) -> Answer {
    let members = &shared.members;
    let is_new = {
        let known = members.read();
        known.members.is_empty() && known.removed.is_empty()
    };
    if is_new {
        for member in request.members {
            log_added(shared, &member);
            members.record(txn, member);
        }
    }
    done(txn)
}

/// Stores a member's name, client URLs and incarnation.
pub(crate) fn publish(shared: &MemberState, txn: &mut WriteTxn<'_>, request: MemberPublish) -> Answer {
    if let Some(Member { id, name, client_ur_ls, .. }) = request.member {
        let mut has_run = false;
        let exists = shared.members.change(txn, id, |member| {
            has_run = !member.client_ur_ls.is_empty();
            member.name = name;
            member.client_ur_ls = client_ur_ls;
        });
        let is_new = exists && shared.life.publish(txn.tx(), id, request.incarnation);
        if is_new && has_run && id != shared.member_id.get() {
            shared.life.upgraded.notify_one();
        }
    }
    done(txn)
}

/// Logs a new member with etcd's message, because scripts wait for it.
fn log_added(shared: &MemberState, member: &Member) {
    tracing::info!(
        cluster_id = shared.cluster_id.to_string(),
        local_member_id = shared.member_id.to_string(),
        added_peer_id = MemberId::new(member.id).to_string(),
        added_peer_peer_urls = member.peer_ur_ls.join(","),
        added_peer_is_learner = member.is_learner,
        "added member"
    );
}

pub(crate) fn add(shared: &MemberState, txn: &mut WriteTxn<'_>, request: MemberAdd) -> Answer {
    if let Some(member) = request.member
        && shared.members.get(member.id).is_none()
        && !shared.members.is_removed(member.id)
    {
        log_added(shared, &member);
        shared.members.record(txn, member);
    }
    done(txn)
}

/// Removes all members but one, which becomes a voter because it is the only member. If its record is missing
/// it is created, even if the member had been removed.
pub(crate) fn keep(shared: &MemberState, txn: &mut WriteTxn<'_>, request: MembersKeep) -> Answer {
    if let Some(kept) = request.member {
        for member in shared.members.list().iter().filter(|member| member.id != kept.id) {
            remove(shared, txn, &MemberRemove { id: member.id })?;
        }
        shared.life.force(txn.tx(), kept.id, request.mark);
        let known = shared.members.get(kept.id).unwrap_or(kept);
        txn.tx().delete(Table::RemovedMember, &known.id.to_be_bytes());
        shared.members.write().removed.remove(&known.id);
        shared.members.record(txn, Member { is_learner: false, ..known });
    }
    done(txn)
}

pub(crate) fn remove(shared: &MemberState, txn: &mut WriteTxn<'_>, request: &MemberRemove) -> Answer {
    let members = &shared.members;
    if members.get(request.id).is_some() {
        txn.tx().delete(Table::Member, &request.id.to_be_bytes());
        txn.tx().put(Table::RemovedMember, &request.id.to_be_bytes(), &[]);
        let mut known = members.write();
        known.members.remove(&request.id);
        known.removed.insert(request.id);
        drop(known);
        tracing::info!(
            cluster_id = shared.cluster_id.to_string(),
            local_member_id = shared.member_id.to_string(),
            removed_remote_peer_id = MemberId::new(request.id).to_string(),
            "removed member"
        );
        members.tell();
    }
    done(txn)
}

pub(crate) fn update(shared: &MemberState, txn: &mut WriteTxn<'_>, request: MemberUpdate) -> Answer {
    shared.members.change(txn, request.id, |member| member.peer_ur_ls = request.peer_urls);
    done(txn)
}

pub(crate) fn promote(shared: &MemberState, txn: &mut WriteTxn<'_>, request: &MemberPromote) -> Answer {
    shared.members.change(txn, request.id, |member| member.is_learner = false);
    done(txn)
}

pub(crate) fn set_version(shared: &MemberState, txn: &mut WriteTxn<'_>, version: String) -> Answer {
    txn.tx().put(Table::Cluster, VERSION_KEY, version.as_bytes());
    shared.members.write().version = Some(version);
    done(txn)
}

/// Starts a downgrade, or cancels the current one if `target` is empty.
pub(crate) fn set_downgrade(shared: &MemberState, txn: &mut WriteTxn<'_>, target: String) -> Answer {
    if target.is_empty() {
        txn.tx().delete(Table::Cluster, DOWNGRADE_KEY);
        shared.members.write().downgrade = None;
    } else {
        txn.tx().put(Table::Cluster, DOWNGRADE_KEY, target.as_bytes());
        tracing::info!(target_version = target, "the server is ready to downgrade");
        shared.members.write().downgrade = Some(target);
    }
    done(txn)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use backend::MemBackend;
    use raftlog::{Application as _, Entry};

    use super::*;
    use crate::apply::Applier;
    use crate::apply::testing::parts;
    use crate::propose::command::Command;

    /// Member 1 of a cluster, which applies commands from the test.
    struct World {
        backend: Arc<MemBackend>,
        shared: Arc<MemberState>,
        applier: Applier,
        applied: u64,
    }

    impl World {
        fn new() -> Self {
            Self::on(Arc::new(MemBackend::new()), 0)
        }

        fn on(backend: Arc<MemBackend>, applied: u64) -> Self {
            let parts = parts(1, &backend);
            let shared = Arc::clone(&parts.shared);
            Self { backend, shared, applier: Applier::new(parts.store, parts.meta, parts.shared), applied }
        }

        fn founded() -> Self {
            let mut world = Self::new();
            let members = (1..=3).map(|id| member(id, "")).collect();
            world.apply(&Command::members_found(&MembersFound { members }));
            world
        }

        fn apply(&mut self, command: &Command) {
            let entry = Entry { term: 1, index: self.applied, data: command.entry(), membership: None };
            self.applier.apply(&[entry]).unwrap();
            self.applied += 1;
            let restarted = Self::on(Arc::clone(&self.backend), self.applied);
            let of = |world: &Self| {
                let members = &world.shared.members;
                (members.list(), members.removed(), *members.standing().borrow())
            };
            assert_eq!(of(self), of(&restarted), "the records in memory equal those on disk");
        }

        fn seen(&self) -> String {
            let members = self.shared.members.list();
            let members = members.iter().map(|m| {
                let learner = if m.is_learner { "?" } else { "" };
                format!(
                    "{}{learner}:{}@{}>{}",
                    m.id,
                    m.name,
                    m.peer_ur_ls.join(","),
                    m.client_ur_ls.join(",")
                )
            });
            members.collect::<Vec<_>>().join(" ")
        }
    }

    fn member(id: u64, name: &str) -> Member {
        Member { id, name: name.to_owned(), peer_ur_ls: vec![format!("p{id}")], ..Member::default() }
    }

    #[test]
    fn only_the_first_bootstrap_entry_takes_effect() {
        let mut world = World::founded();
        assert_eq!(world.seen(), "1:@p1> 2:@p2> 3:@p3>");
        assert_eq!(*world.shared.members.standing().borrow(), Standing::Voter);
        world.apply(&Command::members_found(&MembersFound { members: vec![member(4, "")] }));
        assert_eq!(world.seen(), "1:@p1> 2:@p2> 3:@p3>");
        for id in 1..=3 {
            world.apply(&Command::member_remove(&MemberRemove { id }));
        }
        world.apply(&Command::members_found(&MembersFound { members: vec![member(4, "")] }));
        assert_eq!(world.seen(), "", "a cluster is bootstrapped only once");
    }

    #[test]
    fn members_are_added_changed_and_removed() {
        let mut world = World::founded();
        let publish = |id| {
            let client_ur_ls = vec!["c".to_owned()];
            let told = Member { client_ur_ls, is_learner: true, ..member(id, "m") };
            Command::member_publish(&MemberPublish {
                member: Some(Member { peer_ur_ls: vec![], ..told }),
                incarnation: 0,
            })
        };
        world.apply(&publish(2));
        assert_eq!(world.seen(), "1:@p1> 2:m@p2>c 3:@p3>", "only name and client URLs are published");
        world.apply(&Command::member_update(&MemberUpdate { id: 3, peer_urls: vec!["q".to_owned()] }));
        let learner = Member { is_learner: true, ..member(4, "") };
        world.apply(&Command::member_add(&MemberAdd { member: Some(learner) }));
        assert_eq!(world.seen(), "1:@p1> 2:m@p2>c 3:@q> 4?:@p4>");
        world.apply(&Command::member_promote(&MemberPromote { id: 4 }));
        world.apply(&Command::member_remove(&MemberRemove { id: 2 }));
        assert_eq!(world.seen(), "1:@p1> 3:@q> 4:@p4>");
    }

    #[test]
    fn a_removed_member_cannot_return() {
        let mut world = World::founded();
        let mut standing = world.shared.members.standing();
        world.apply(&Command::member_remove(&MemberRemove { id: 1 }));
        assert!(standing.has_changed().unwrap());
        assert_eq!(*standing.borrow_and_update(), Standing::Removed);
        for command in [
            Command::member_publish(&MemberPublish { member: Some(member(1, "m")), incarnation: 0 }),
            Command::member_add(&MemberAdd { member: Some(member(1, "")) }),
            Command::member_update(&MemberUpdate { id: 1, peer_urls: vec![] }),
            Command::member_promote(&MemberPromote { id: 1 }),
        ] {
            world.apply(&command);
            assert_eq!(world.seen(), "2:@p2> 3:@p3>", "{command:?}");
        }
        assert!(world.shared.members.is_removed(1) && !world.shared.members.is_removed(2));
    }

    #[test]
    fn force_new_cluster_keeps_only_the_record_of_this_member() {
        let mut world = World::founded();
        let keep = |id| Command::members_keep(&MembersKeep { member: Some(member(id, "new")), mark: 0 });
        world.apply(&keep(1));
        assert_eq!(world.seen(), "1:@p1>");
        assert!(world.shared.members.is_removed(2) && world.shared.members.is_removed(3));
        let mut empty = World::new();
        empty.apply(&keep(1));
        assert_eq!(empty.seen(), "1:new@p1>");
    }

    /// After `--force-new-cluster` on a learner, it led the cluster but rejected all requests as a learner.
    #[test]
    fn force_new_cluster_makes_a_learner_or_removed_member_a_voter() {
        let keep = Command::members_keep(&MembersKeep { member: Some(member(1, "new")), mark: 0 });
        let mut world = World::new();
        let learner = Member { is_learner: true, ..member(1, "") };
        world.apply(&Command::member_add(&MemberAdd { member: Some(learner) }));
        world.apply(&keep);
        assert_eq!((world.seen().as_str(), world.shared.members.is_learner()), ("1:@p1>", false));

        let mut world = World::founded();
        world.apply(&Command::member_remove(&MemberRemove { id: 1 }));
        world.apply(&keep);
        assert_eq!(world.seen(), "1:new@p1>");
        assert_eq!(*world.shared.members.standing().borrow(), Standing::Voter);
        assert!(!world.shared.members.is_removed(1) && world.shared.members.is_removed(2));
    }

    #[test]
    fn a_member_knows_whether_it_is_a_learner() {
        let mut world = World::new();
        assert_eq!(*world.shared.members.standing().borrow(), Standing::Unknown);
        let learner = Member { is_learner: true, ..member(1, "") };
        world.apply(&Command::member_add(&MemberAdd { member: Some(learner) }));
        assert!(world.shared.members.is_learner());
        world.apply(&Command::member_promote(&MemberPromote { id: 1 }));
        assert!(!world.shared.members.is_learner());
    }

    /// A deposed leader could still revoke leases that expired by its own clock, although the next leader had
    /// renewed them.
    #[test]
    fn commands_bound_to_a_term_are_rejected_in_later_terms() {
        let mut world = World::founded();
        let set = |version: &str| {
            let version = version.to_owned();
            Command::cluster_version_set(&api::internal::ClusterVersionSet { version })
        };
        world.apply(&set("3.6.0").in_term(2));
        assert_eq!(world.shared.members.version(), None);
        world.apply(&set("3.7.0").in_term(1));
        assert_eq!(world.shared.members.version().as_deref(), Some("3.7.0"));
    }
}
