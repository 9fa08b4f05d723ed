//! Membership changes on the leader.
//!
//! A change is checked ([`checks`]) when all earlier changes are applied, and the log accepts it only if no other
//! change has followed them. So changes cannot conflict, even if their callers have given up. One entry changes both the member's record and the raft membership.
//! These two may differ for a while: a new voter has to catch up first, and a removed one has to learn about
//! its removal. The leader's [`reconciler`] then makes the remaining changes of the raft membership.
//!
//! An observer is a learner in raft. The leader retains its log for a slow observer as long as for a slow voter. Adding
//! an observer to a single-member cluster slightly increases the latency.

mod checks;
pub(crate) mod joining;
mod reconciler;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::{Member, MemberAddRequest, MemberUpdateRequest};
use api::internal::{MemberAdd, MemberPromote, MemberRemove, MemberUpdate, MembersChanged};
use api::status;
use bytes::Bytes;
use config::Config;
use config::url::Url;
use raftlog::{Change, ChangeError, LogId, Node, TransferError};
use state::Command;
use tokio::sync::Mutex;

use self::checks::ClusterView;
use self::reconciler::{Reconciler, Seen};
use crate::cluster::ids;
use crate::cluster::peer_client::PeerClient;
use crate::grpc::Failure;
use crate::member::MemberState;
use crate::propose::read;

/// How often the leader checks the progress of other members while a change depends on it. There are no
/// notifications of progress.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(100);

/// Checks and proposes membership changes.
#[derive(Debug)]
pub(crate) struct Membership {
    member: Arc<MemberState>,
    node: Node,
    /// `--strict-reconfig-check`.
    strict: bool,
    /// `--max-learners`.
    learners_max: usize,
    /// The request timeout.
    timeout: Duration,
    /// A member that has not responded for this time counts as disconnected.
    silence: Duration,
    /// Held while a change is checked and proposed, and during an attempt of `move-leader`.
    changing: Mutex<()>,
}

impl Membership {
    pub(crate) fn new(config: &Config, member: Arc<MemberState>, node: Node) -> Arc<Self> {
        Arc::new(Self {
            member,
            node,
            strict: config.strict_reconfig_check,
            learners_max: config.max_learners,
            timeout: config.request_timeout(),
            silence: config.election_timeout,
            changing: Mutex::new(()),
        })
    }

    #[cfg(test)]
    pub(crate) fn member(&self) -> &Arc<MemberState> {
        &self.member
    }

    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    /// The request timeout.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Adds a member. Its id is derived from its URLs and the time.
    pub(crate) async fn add(&self, request: MemberAddRequest) -> Result<MembersChanged, Failure> {
        let urls = peer_urls(&request.peer_ur_ls)?;
        let id = ids::member_id(&urls, &self.member.clock.unix().as_secs().to_string()).get();
        let peer_ur_ls: Vec<String> = urls.iter().map(|url| url.as_str().to_owned()).collect();
        let new = Member { id, peer_ur_ls, is_learner: request.is_learner, ..Member::default() };
        self.insert(new, true).await
    }

    /// Without `is_strict`, `--strict-reconfig-check` does not apply.
    async fn insert(&self, new: Member, is_strict: bool) -> Result<MembersChanged, Failure> {
        let id = new.id;
        let record = Command::member_add(&MemberAdd { member: Some(new.clone()) });
        let check = |mut cluster: ClusterView| {
            cluster.strict &= is_strict;
            cluster.may_add(&new)?;
            Ok(Change::AddLearner { id, member: raftlog::Member { peer_urls: new.peer_ur_ls.clone() } })
        };
        Ok(MembersChanged { index: self.change(&record, check).await?, member: Some(new) })
    }

    pub(crate) async fn remove(&self, id: u64) -> Result<MembersChanged, Failure> {
        let check = |cluster: ClusterView| {
            cluster.may_remove(id)?;
            // A leader is removed directly: as a learner it would remain the leader. A voter becomes a learner
            // first, so that it receives the entry of its removal.
            let is_demoted = id != cluster.leader && cluster.voting.contains(&id);
            Ok(if is_demoted { Change::Demote { id } } else { Change::Remove { id } })
        };
        let record = Command::member_remove(&MemberRemove { id });
        Ok(MembersChanged { index: self.change(&record, check).await?, member: None })
    }

    /// Changes the peer URLs of a member. As in etcd, they are not validated.
    pub(crate) async fn update(&self, request: MemberUpdateRequest) -> Result<MembersChanged, Failure> {
        let MemberUpdateRequest { id, peer_ur_ls: peer_urls } = request;
        let check = |cluster: ClusterView| {
            cluster.may_update(id, &peer_urls)?;
            Ok(Change::Update { id, member: raftlog::Member { peer_urls: peer_urls.clone() } })
        };
        let record = Command::member_update(&MemberUpdate { id, peer_urls: peer_urls.clone() });
        Ok(MembersChanged { index: self.change(&record, check).await?, member: None })
    }

    /// Promotes a learner to a voter.
    pub(crate) async fn promote(&self, id: u64) -> Result<MembersChanged, Failure> {
        let promoted = self.try_promote(id).await;
        let promotions = &self.member.counters.promotions;
        match &promoted {
            Ok(_) => promotions.successes.add(1),
            // The caller then asks the leader, which counts the result.
            Err(failure) if *failure == Failure::from(status::NOT_LEADER) => {}
            Err(failure) => promotions.failed(failure),
        }
        promoted
    }

    /// Refuses a learner with a full disk if the new majority would need it, because it would raise NOSPACE.
    async fn check_room(&self, id: u64) -> Result<(), Failure> {
        let ClusterView { members, voting, connected, strict, .. } = self.cluster();
        let is_needed = 2 * voting.intersection(&connected).count() <= voting.len() + 1;
        if strict
            && is_needed
            && connected.contains(&id)
            && let Some(learner) = members.get(&id).filter(|member| member.is_learner)
            && let Some(status) = PeerClient::new(self.node.clone(), self.timeout).status(learner).await
            && status.disk_scarce
        {
            return Err(Failure::precondition(
                "etcd-rs: the disk of the learner is nearly full, so its promotion would stop all puts; free space on it first",
            ));
        }
        Ok(())
    }

    async fn try_promote(&self, id: u64) -> Result<MembersChanged, Failure> {
        self.check_room(id).await?;
        let check = |cluster: ClusterView| {
            let last = self.node.status().last.map_or(0, |last| last.index);
            let progress = self.node.progress().get(&id).copied();
            let matched = progress.map(|progress| progress.matched.map_or(0, |matched| matched.index));
            cluster.may_promote(id, if id == cluster.leader { Some(last) } else { matched }, last)?;
            Ok(Change::Promote { id })
        };
        let record = Command::member_promote(&MemberPromote { id });
        Ok(MembersChanged { index: self.change(&record, check).await?, member: None })
    }

    /// Waits until the newest change in the log is applied, and returns its position. Fails unless this member is the
    /// leader.
    async fn settle(&self) -> Result<LogId, Failure> {
        let is_leader = self.node.leadership().borrow().is_leader;
        let basis = self.node.membership_position().filter(|_| is_leader).ok_or(status::NOT_LEADER)?;
        let applied = tokio::time::timeout(self.timeout, self.node.wait_applied(basis.index)).await;
        applied.map_err(|_| status::TIMEOUT)?.map_err(|_| status::STOPPED)?;
        // A leader that was replaced must not refuse a change by its old state.
        read::barrier(&self.node, self.timeout).await?;
        Ok(basis)
    }

    fn cluster(&self) -> ClusterView {
        let leader = self.member.member_id.get();
        let mut connected: BTreeSet<u64> = BTreeSet::from([leader]);
        connected.extend(self.node.progress().into_iter().filter_map(|(id, progress)| {
            progress.acknowledged.is_some_and(|age| age < self.silence).then_some(id)
        }));
        ClusterView {
            members: self.records(),
            removed: self.member.members.removed(),
            voting: self.node.voters(),
            leader,
            connected,
            strict: self.strict,
            learners_max: self.learners_max,
        }
    }

    fn records(&self) -> BTreeMap<u64, Member> {
        self.member.members.list().into_iter().map(|record| (record.id, record)).collect()
    }

    /// Proposes `record` with the change that `check` returns, and returns the index of their entry.
    async fn change(
        &self,
        record: &Command,
        check: impl Fn(ClusterView) -> Result<Change, Failure>,
    ) -> Result<u64, Failure> {
        let _changing = self.changing.lock().await;
        loop {
            let basis = self.settle().await?;
            let change = check(self.cluster())?;
            let refusal = match self.node.change_membership_after(basis, change.clone(), record.entry()).await
            {
                Ok(at) => return Ok(at.index),
                Err(ChangeError::Outdated) => continue,
                Err(ChangeError::NotLeader) => status::NOT_LEADER,
                Err(ChangeError::Busy) => status::TIMEOUT,
                Err(ChangeError::LeaderChanged) => status::TIMEOUT_DUE_TO_LEADER_FAIL,
                Err(ChangeError::Stopped) => status::STOPPED,
                Err(error) => {
                    tracing::warn!(%change, %error, "membership change rejected");
                    status::UNHEALTHY
                }
            };
            return Err(refusal.into());
        }
    }

    /// Adjusts the raft membership to the members' records while this member is the leader.
    pub(crate) async fn reconcile(self: Arc<Self>) {
        let mut reconciler = Reconciler::default();
        let mut leadership = self.node.leadership();
        let mut membership = self.node.membership();
        let mut records = self.member.signals.members();
        loop {
            if !leadership.borrow_and_update().is_leader {
                reconciler = Reconciler::default();
                if leadership.changed().await.is_err() {
                    return;
                }
                continue;
            }
            membership.borrow_and_update();
            records.borrow_and_update();
            if self.records_and_log_agree() {
                let ended = tokio::select! {
                    changed = leadership.changed() => changed.is_err(),
                    changed = membership.changed() => changed.is_err(),
                    changed = records.changed() => changed.is_err(),
                };
                if ended {
                    return;
                }
                continue;
            }
            drop(tokio::time::timeout(RECONCILE_INTERVAL, leadership.changed()).await);
            let Ok(_changing) = self.changing.try_lock() else { continue };
            if self.step(&mut reconciler).is_none() {
                continue;
            }
            // The records may be outdated, so check again.
            let Ok(basis) = self.settle().await else { continue };
            if let Some(change) = self.step(&mut reconciler)
                && let Err(error) =
                    self.node.change_membership_after(basis, change.clone(), Bytes::new()).await
            {
                tracing::info!(%change, %error, "membership change failed; will retry");
            }
        }
    }

    fn records_and_log_agree(&self) -> bool {
        reconciler::agree(&self.records(), &self.node.membership().borrow())
    }

    fn step(&self, reconciler: &mut Reconciler) -> Option<Change> {
        let records = self.records();
        if records.is_empty() {
            // The cluster is being bootstrapped.
            return None;
        }
        reconciler.next(&Seen {
            now: self.member.clock.now(),
            leader: self.member.member_id.get(),
            records: &records,
            membership: &self.node.membership().borrow().clone(),
            progress: &self.node.progress(),
            last: self.node.status().last.map_or(0, |last| last.index),
            silence: self.silence,
        })
    }

    /// Transfers the leadership, and returns when the other member is the leader. Waits while that member is
    /// not ready to take over.
    pub(crate) async fn move_leader(&self, to: u64) -> Result<(), Failure> {
        if !self.node.leadership().borrow().is_leader {
            return Err(status::NOT_LEADER.into());
        }
        let check = || {
            let record = self.member.members.get(to).filter(|record| !record.is_learner);
            record.map(drop).ok_or(status::BAD_LEADER_TRANSFEREE)
        };
        check()?;
        let own = self.member.member_id.get();
        let mut leadership = self.node.leadership();
        tracing::info!(local_member_id = own, transferee_member_id = to, "leadership transfer starting");
        let moved = async {
            loop {
                // A transfer to a member that loses its vote meanwhile stops the writes for two election timeouts.
                let changing = self.changing.lock().await;
                check()?;
                match self.node.transfer_leadership(to).await {
                    Ok(()) => return Ok(()),
                    Err(TransferError::Stopped) => return Err(status::STOPPED.into()),
                    // The target may still win the election that the transfer has begun.
                    Err(TransferError::NotLeader) => {}
                    Err(error) => tracing::warn!(%error, "leadership transfer failed; will retry"),
                }
                drop(changing);
                let other = leadership.wait_for(|leadership| leadership.leader == Some(to));
                match tokio::time::timeout(RECONCILE_INTERVAL, other).await {
                    Ok(Ok(_)) => return Ok(()),
                    Ok(Err(_)) => return Err(status::STOPPED.into()),
                    // Try again; the other member may be ready now.
                    Err(_) => {}
                }
            }
        };
        let late = |_| Err(status::LEADER_TRANSFER_TIMEOUT.into());
        let moved = tokio::time::timeout(self.timeout, moved).await.unwrap_or_else(late);
        if moved.is_ok() {
            tracing::info!(local_member_id = own, transferee_member_id = to, "leadership transfer finished");
        }
        moved
    }

    /// Transfers the leadership before this member stops, if another voter can take over.
    pub(crate) async fn hand_over(&self) {
        if !self.node.leadership().borrow().is_leader {
            return;
        }
        let own = self.member.member_id.get();
        let Some(best) = self.node.successor() else { return };
        tracing::info!(local_member_id = own, transferee_member_id = best, "leadership transfer starting");
        match self.node.transfer_leadership(best).await {
            Ok(()) => {
                tracing::info!(
                    local_member_id = own,
                    transferee_member_id = best,
                    "leadership transfer finished"
                );
            }
            Err(error) => tracing::warn!(%error, local_member_id = own, "leadership transfer failed"),
        }
    }
}

/// The parsed and sorted peer URLs of a new member.
pub(crate) fn peer_urls(urls: &[String]) -> Result<Vec<Url>, Failure> {
    Url::parse_list(urls.iter().map(String::as_str)).map_err(|why| {
        tracing::warn!(why = why.to_string(), "invalid peer URLs in a request");
        Failure::from(status::MEMBER_BAD_UR_LS)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_of_a_new_member_are_validated_as_in_etcd() {
        let parsed = |urls: &[&str]| {
            let urls: Vec<String> = urls.iter().map(|url| (*url).to_owned()).collect();
            peer_urls(&urls).map(|urls| urls.iter().map(|url| url.as_str().to_owned()).collect::<Vec<_>>())
        };
        let bad = Err(Failure::from(status::MEMBER_BAD_UR_LS));
        assert_eq!(parsed(&[]), bad);
        for url in [
            "garbage",
            "http://host",
            "http://host:1/",
            "http://host:1/path",
            "ftp://host:1",
            "localhost:2380",
        ] {
            assert_eq!(parsed(&[url]), bad, "{url}");
        }
        let printed = parsed(&[" HTTP://b:1 ", "https://a:2", "unix:///tmp/s"]).unwrap();
        assert_eq!(printed, ["http://b:1", "https://a:2", "unix:///tmp/s"]);
    }
}
