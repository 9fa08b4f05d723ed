//! The members of the cluster and the cluster version in the replicated state.
//!
//! An entry that changes the members also changes the raft membership, so the proposing member checks it
//! before it is proposed. Every member applies it alike. A change that does
//! not apply, such as for an unknown member, has no effect.

use std::collections::{BTreeMap, BTreeSet};

use api::MemberId;
use api::etcdserverpb::Member;
use api::internal::{
    MemberAdd, MemberPromote, MemberPublish, MemberRemove, MemberUpdate, MembersFound, MembersKeep,
};
use backend::{Backend, Table};
use mvcc::WriteTxn;
use parking_lot::RwLock;
use prost::Message as _;

use crate::apply::Context;
use crate::{Event, Fatal, Observer, Output, ReplicatedState};

const VERSION_KEY: &[u8] = b"version";
const DOWNGRADE_KEY: &[u8] = b"downgrade";

/// The members of the cluster, and its version. Only the state machine writes them.
#[derive(Debug)]
pub struct Members {
    /// Guards all records. Held only briefly.
    known: RwLock<KnownMembers>,
    own_id: u64,
}

/// The role of a member in its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberRole {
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
struct KnownMembers {
    members: BTreeMap<u64, Member>,
    removed: BTreeSet<u64>,
    /// The cluster version as `major.minor.0`, once decided.
    version: Option<String>,
    /// The target version of a downgrade in progress, as `major.minor.0`.
    downgrade: Option<String>,
}

impl Members {
    pub(crate) fn new(own_id: MemberId) -> Self {
        Self { known: RwLock::default(), own_id: own_id.get() }
    }

    /// Reloads the records from the backend.
    pub(crate) fn reload(&self, backend: &dyn Backend, observer: &dyn Observer) -> Result<(), Fatal> {
        let known = KnownMembers::load(backend)?;
        *self.known.write() = known;
        self.report_change(observer);
        Ok(())
    }

    /// All members, by ascending id.
    pub fn list(&self) -> Vec<Member> {
        self.known.read().members.values().cloned().collect()
    }

    /// The member with this id.
    pub fn get(&self, id: u64) -> Option<Member> {
        self.known.read().members.get(&id).cloned()
    }

    /// Whether the state has no members yet.
    pub fn is_empty(&self) -> bool {
        self.known.read().members.is_empty()
    }

    /// The ids of removed members.
    pub fn removed(&self) -> BTreeSet<u64> {
        self.known.read().removed.clone()
    }

    /// Whether a member with this id was removed. Removed ids are never used again.
    pub fn is_removed(&self, id: u64) -> bool {
        self.known.read().removed.contains(&id)
    }

    /// The role of this member.
    pub fn role(&self) -> MemberRole {
        let known = self.known.read();
        match known.members.get(&self.own_id) {
            Some(member) if member.is_learner => MemberRole::Learner,
            Some(_) => MemberRole::Voter,
            None if known.removed.contains(&self.own_id) => MemberRole::Removed,
            None => MemberRole::Unknown,
        }
    }

    /// Whether this member is a learner.
    pub fn is_learner(&self) -> bool {
        self.role() == MemberRole::Learner
    }

    /// The cluster version, as `major.minor.0`.
    pub fn version(&self) -> Option<String> {
        self.known.read().version.clone()
    }

    /// The target version of a downgrade in progress, as `major.minor.0`.
    pub fn downgrade(&self) -> Option<String> {
        self.known.read().downgrade.clone()
    }

    fn report_change(&self, observer: &dyn Observer) {
        observer.notify(Event::MembersChanged(self.role()));
    }

    /// Stores the record of a new or changed member.
    fn record(&self, observer: &dyn Observer, txn: &mut WriteTxn<'_>, member: Member) {
        txn.tx().put(Table::Member, &member.id.to_be_bytes(), &member.encode_to_vec());
        self.known.write().members.insert(member.id, member);
        self.report_change(observer);
    }

    /// Changes the record of a member, if it exists.
    fn change(
        &self,
        observer: &dyn Observer,
        txn: &mut WriteTxn<'_>,
        id: u64,
        change: impl FnOnce(&mut Member),
    ) -> bool {
        let Some(mut member) = self.get(id) else { return false };
        change(&mut member);
        self.record(observer, txn, member);
        true
    }
}

impl KnownMembers {
    fn load(backend: &dyn Backend) -> Result<Self, Fatal> {
        let mut known = Self::default();
        let mut records = backend.scan(Table::Member, &[], None)?;
        while let Some((_, record)) = records.next()? {
            let member = Member::decode(record).map_err(|error| {
                Fatal::Undecodable(format!(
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

fn done(txn: &WriteTxn<'_>) -> Output {
    Output::Revision(txn.revision())
}

/// Stores the members of a new cluster. Does nothing if the cluster already has or had members.
pub(crate) fn found(cx: Context<'_>, txn: &mut WriteTxn<'_>, request: MembersFound) -> Output {
    let members = &cx.state.members;
    let is_new = {
        let known = members.known.read();
        known.members.is_empty() && known.removed.is_empty()
    };
    if is_new {
        for member in request.members {
            log_added(cx.state, &member);
            members.record(cx.observer, txn, member);
        }
    }
    done(txn)
}

/// Stores a member's name, client URLs and incarnation.
pub(crate) fn publish(cx: Context<'_>, txn: &mut WriteTxn<'_>, request: MemberPublish) -> Output {
    if let Some(Member { id, name, client_ur_ls, .. }) = request.member {
        let exists = cx.state.members.change(cx.observer, txn, id, |member| {
            member.name = name;
            member.client_ur_ls = client_ur_ls;
        });
        if exists {
            cx.state.life.publish(txn.tx(), id, request.incarnation);
        }
    }
    done(txn)
}

/// Logs a new member with etcd's message, because scripts wait for it.
fn log_added(state: &ReplicatedState, member: &Member) {
    tracing::info!(
        cluster_id = state.cluster_id.to_string(),
        local_member_id = state.member_id.to_string(),
        added_peer_id = MemberId::new(member.id).to_string(),
        added_peer_peer_urls = member.peer_ur_ls.join(","),
        added_peer_is_learner = member.is_learner,
        "added member"
    );
}

pub(crate) fn add(cx: Context<'_>, txn: &mut WriteTxn<'_>, request: MemberAdd) -> Output {
    if let Some(member) = request.member
        && cx.state.members.get(member.id).is_none()
        && !cx.state.members.is_removed(member.id)
    {
        log_added(cx.state, &member);
        cx.state.members.record(cx.observer, txn, member);
    }
    done(txn)
}

/// Removes all members but one, which becomes a voter because it is the only member. If its record is missing
/// it is created, even if the member had been removed.
pub(crate) fn keep(cx: Context<'_>, txn: &mut WriteTxn<'_>, request: MembersKeep) -> Output {
    if let Some(kept) = request.member {
        for member in cx.state.members.list().iter().filter(|member| member.id != kept.id) {
            remove(cx, txn, &MemberRemove { id: member.id });
        }
        cx.state.life.force(txn.tx(), kept.id, request.mark);
        let known = cx.state.members.get(kept.id).unwrap_or(kept);
        txn.tx().delete(Table::RemovedMember, &known.id.to_be_bytes());
        cx.state.members.known.write().removed.remove(&known.id);
        cx.state.members.record(cx.observer, txn, Member { is_learner: false, ..known });
    }
    done(txn)
}

pub(crate) fn remove(cx: Context<'_>, txn: &mut WriteTxn<'_>, request: &MemberRemove) -> Output {
    let members = &cx.state.members;
    if members.get(request.id).is_some() {
        txn.tx().delete(Table::Member, &request.id.to_be_bytes());
        txn.tx().put(Table::RemovedMember, &request.id.to_be_bytes(), &[]);
        let mut known = members.known.write();
        known.members.remove(&request.id);
        known.removed.insert(request.id);
        drop(known);
        tracing::info!(
            cluster_id = cx.state.cluster_id.to_string(),
            local_member_id = cx.state.member_id.to_string(),
            removed_remote_peer_id = MemberId::new(request.id).to_string(),
            "removed member"
        );
        members.report_change(cx.observer);
    }
    done(txn)
}

pub(crate) fn update(cx: Context<'_>, txn: &mut WriteTxn<'_>, request: MemberUpdate) -> Output {
    tracing::info!(
        updated_remote_peer_id = MemberId::new(request.id).to_string(),
        updated_remote_peer_urls = request.peer_urls.join(","),
        "updated member"
    );
    cx.state.members.change(cx.observer, txn, request.id, |member| member.peer_ur_ls = request.peer_urls);
    done(txn)
}

pub(crate) fn promote(cx: Context<'_>, txn: &mut WriteTxn<'_>, request: &MemberPromote) -> Output {
    tracing::info!(promoted_member_id = MemberId::new(request.id).to_string(), "promote member");
    cx.state.members.change(cx.observer, txn, request.id, |member| member.is_learner = false);
    done(txn)
}

pub(crate) fn set_version(cx: Context<'_>, txn: &mut WriteTxn<'_>, version: String) -> Output {
    txn.tx().put(Table::Cluster, VERSION_KEY, version.as_bytes());
    cx.state.members.known.write().version = Some(version);
    done(txn)
}

/// Starts a downgrade, or cancels the current one if `target` is empty.
pub(crate) fn set_downgrade(cx: Context<'_>, txn: &mut WriteTxn<'_>, target: String) -> Output {
    if target.is_empty() {
        txn.tx().delete(Table::Cluster, DOWNGRADE_KEY);
        cx.state.members.known.write().downgrade = None;
    } else {
        txn.tx().put(Table::Cluster, DOWNGRADE_KEY, target.as_bytes());
        tracing::info!(target_version = target, "the server is ready to downgrade");
        cx.state.members.known.write().downgrade = Some(target);
    }
    done(txn)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use backend::MemBackend;

    use super::*;
    use crate::{Command, testing};

    /// Member 1 of a cluster, which applies commands from the test.
    struct World {
        backend: Arc<MemBackend>,
        state: Arc<ReplicatedState>,
        member: testing::Member,
    }

    impl World {
        fn new() -> Self {
            Self::on(Arc::new(MemBackend::new()))
        }

        fn on(backend: Arc<MemBackend>) -> Self {
            let member = testing::Member::new(1, &backend);
            Self { backend, state: Arc::clone(&member.state), member }
        }

        fn founded() -> Self {
            let mut world = Self::new();
            let members = (1..=3).map(|id| member(id, "")).collect();
            world.apply(&Command::members_found(&MembersFound { members }));
            world
        }

        fn apply(&mut self, command: &Command) {
            self.member.apply(1, command.entry());
            let restarted = Self::on(Arc::clone(&self.backend));
            let of = |world: &Self| {
                let members = &world.state.members;
                (members.list(), members.removed(), members.role())
            };
            assert_eq!(of(self), of(&restarted), "the records in memory equal those on disk");
        }

        fn seen(&self) -> String {
            let members = self.state.members.list();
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
        assert_eq!(world.state.members.role(), MemberRole::Voter);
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
        world.apply(&Command::member_remove(&MemberRemove { id: 1 }));
        assert!(world.member.has_reported(Event::MembersChanged(MemberRole::Removed)));
        for command in [
            Command::member_publish(&MemberPublish { member: Some(member(1, "m")), incarnation: 0 }),
            Command::member_add(&MemberAdd { member: Some(member(1, "")) }),
            Command::member_update(&MemberUpdate { id: 1, peer_urls: vec![] }),
            Command::member_promote(&MemberPromote { id: 1 }),
        ] {
            world.apply(&command);
            assert_eq!(world.seen(), "2:@p2> 3:@p3>", "{command:?}");
        }
        assert!(world.state.members.is_removed(1) && !world.state.members.is_removed(2));
    }

    #[test]
    fn force_new_cluster_keeps_only_the_record_of_this_member() {
        let mut world = World::founded();
        let keep = |id| Command::members_keep(&MembersKeep { member: Some(member(id, "new")), mark: 0 });
        world.apply(&keep(1));
        assert_eq!(world.seen(), "1:@p1>");
        assert!(world.state.members.is_removed(2) && world.state.members.is_removed(3));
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
        assert_eq!((world.seen().as_str(), world.state.members.is_learner()), ("1:@p1>", false));

        let mut world = World::founded();
        world.apply(&Command::member_remove(&MemberRemove { id: 1 }));
        world.apply(&keep);
        assert_eq!(world.seen(), "1:new@p1>");
        assert_eq!(world.state.members.role(), MemberRole::Voter);
        assert!(!world.state.members.is_removed(1) && world.state.members.is_removed(2));
    }

    #[test]
    fn a_member_knows_whether_it_is_a_learner() {
        let mut world = World::new();
        assert_eq!(world.state.members.role(), MemberRole::Unknown);
        let learner = Member { is_learner: true, ..member(1, "") };
        world.apply(&Command::member_add(&MemberAdd { member: Some(learner) }));
        assert!(world.state.members.is_learner());
        world.apply(&Command::member_promote(&MemberPromote { id: 1 }));
        assert!(!world.state.members.is_learner());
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
        assert_eq!(world.state.members.version(), None);
        world.apply(&set("3.7.0").in_term(1));
        assert_eq!(world.state.members.version().as_deref(), Some("3.7.0"));
    }
}
