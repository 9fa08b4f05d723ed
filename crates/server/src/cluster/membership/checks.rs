//! Checks whether a membership change is allowed, in etcd's order and with its errors.
//!
//! The leader makes all checks before it proposes the change, based on one view of the cluster. etcd makes
//! some of them when the entry is applied. See `mayAddMember` and similar functions in etcd's
//! `server/etcdserver/server.go`, and `api/membership/cluster.go`.

use std::collections::{BTreeMap, BTreeSet};

use api::etcdserverpb::Member;
use api::status::{self, Status};

/// The leader's view of the cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterView {
    pub(super) members: BTreeMap<u64, Member>,
    pub(super) removed: BTreeSet<u64>,
    /// The committed voters of raft. A new member is not among them until it has caught up, whatever its record says.
    pub(super) voting: BTreeSet<u64>,
    /// The leader, which makes the checks.
    pub(super) leader: u64,
    /// The leader and all members that recently responded to it.
    pub(super) connected: BTreeSet<u64>,
    /// Whether to reject changes that would leave too few healthy members.
    pub(super) strict: bool,
    /// The maximum number of learners.
    pub(super) learners_max: usize,
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

impl ClusterView {
    fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| !member.is_learner)
    }

    /// The number of voters that have been started at least once. A member without a name has not.
    fn started(&self) -> usize {
        self.voters().filter(|member| !member.name.is_empty()).count()
    }

    fn connected_voters(&self) -> usize {
        self.voters().filter(|member| self.connected.contains(&member.id)).count()
    }

    fn uses(&self, url: &str, except: u64) -> bool {
        self.members.values().any(|member| member.id != except && member.peer_ur_ls.iter().any(|u| u == url))
    }

    pub(super) fn may_add(&self, new: &Member) -> Result<(), Status> {
        let voters = self.voters().count();
        if self.strict {
            let after = voters + 1;
            let started = self.started();
            // A second member may always be added, although one of two members is no quorum.
            let is_second = after == 2 && started == 1;
            if !new.is_learner && !is_second && started < quorum(after) {
                tracing::warn!(
                    requested_member_add = ?new.peer_ur_ls,
                    "rejecting member add request; not enough healthy members"
                );
                return Err(status::MEMBER_NOT_ENOUGH_STARTED);
            }
            if voters > 1 && self.connected_voters() < quorum(after) {
                tracing::warn!(
                    requested_member_add = ?new.peer_ur_ls,
                    "rejecting member add request; local member has not been connected to all peers, reconfigure breaks active quorum"
                );
                return Err(status::UNHEALTHY);
            }
        }
        if self.removed.contains(&new.id) {
            return Err(status::MEMBER_NOT_FOUND);
        }
        if self.members.contains_key(&new.id) {
            return Err(status::MEMBER_EXIST);
        }
        if new.peer_ur_ls.iter().any(|url| self.uses(url, new.id)) {
            return Err(status::PEER_URL_EXIST);
        }
        let learners = self.members.len() - voters;
        if new.is_learner && learners + 1 > self.learners_max {
            return Err(status::TOO_MANY_LEARNERS);
        }
        Ok(())
    }

    pub(super) fn may_remove(&self, id: u64) -> Result<(), Status> {
        let is_learner = self.members.get(&id).is_some_and(|member| member.is_learner);
        if self.strict && !is_learner {
            self.may_lose_voter(id)?;
        }
        if self.members.contains_key(&id) { Ok(()) } else { Err(status::MEMBER_NOT_FOUND) }
    }

    fn may_lose_voter(&self, id: u64) -> Result<(), Status> {
        let voters = self.voters().count();
        let rest = self.voters().filter(|member| member.id != id);
        let (left, started) = rest.fold((0, 0), |(left, started), member| {
            (left + 1, started + usize::from(!member.name.is_empty()))
        });
        if started < quorum(left) {
            tracing::warn!(
                requested_member_remove_id = id,
                "rejecting member remove request; not enough healthy members"
            );
            return Err(status::MEMBER_NOT_ENOUGH_STARTED);
        }
        // Removing a disconnected member does not reduce the number of connected ones. A member that was just
        // removed may still be connected.
        let is_connected = self.members.contains_key(&id) && self.connected.contains(&id);
        if id != self.leader && !is_connected {
            return Ok(());
        }
        let connected = self.connected_voters();
        if connected.saturating_sub(1) < quorum(voters.saturating_sub(1)) || !self.commits_if(id, false) {
            tracing::warn!(
                requested_member_remove_id = id,
                active_peers = connected,
                "rejecting member remove request; local member has not been connected to all peers, reconfigure breaks active quorum"
            );
            return Err(status::UNHEALTHY);
        }
        Ok(())
    }

    /// Whether a majority of raft's voters is connected, once this member has got or lost its vote.
    fn commits_if(&self, id: u64, votes: bool) -> bool {
        let voters = || self.voting.iter().filter(|voter| **voter != id).chain(votes.then_some(&id));
        voters().filter(|voter| self.connected.contains(voter)).count() >= quorum(voters().count())
    }

    pub(super) fn may_update(&self, id: u64, peer_urls: &[String]) -> Result<(), Status> {
        if !self.members.contains_key(&id) {
            return Err(status::MEMBER_NOT_FOUND);
        }
        if peer_urls.iter().any(|url| self.uses(url, id)) {
            return Err(status::PEER_URL_EXIST);
        }
        Ok(())
    }

    /// `matched` is the index of the member's last replicated entry, if the leader replicates to it. `last`
    /// is the index of the leader's last entry.
    pub(super) fn may_promote(&self, id: u64, matched: Option<u64>, last: u64) -> Result<(), Status> {
        let matched = matched.ok_or(status::MEMBER_NOT_FOUND)?;
        // As in etcd, nine tenths of the log are enough.
        if matched.saturating_mul(10) < last.saturating_mul(9) {
            return Err(status::LEARNER_NOT_READY);
        }
        if self.strict && self.started() + 1 < quorum(self.voters().count() + 1) {
            return Err(status::MEMBER_NOT_ENOUGH_STARTED);
        }
        match self.members.get(&id) {
            None => Err(status::MEMBER_NOT_FOUND),
            Some(member) if !member.is_learner => Err(status::MEMBER_NOT_LEARNER),
            Some(_) if self.strict && !self.commits_if(id, true) => Err(status::LEARNER_NOT_READY),
            Some(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a cluster from members 1, 2, ...: `V` is a connected voter, `v` a disconnected one, `n` one
    /// that was never started, `C` one that still catches up, and `L` a learner. Member 1 is the leader.
    fn cluster(members: &str) -> ClusterView {
        let mut cluster = ClusterView { leader: 1, strict: true, learners_max: 1, ..ClusterView::default() };
        for (id, kind) in (1..).zip(members.chars()) {
            let name = if kind == 'n' { String::new() } else { format!("m{id}") };
            let peer_ur_ls = vec![format!("http://m{id}:1")];
            let member = Member { id, name, peer_ur_ls, is_learner: kind == 'L', ..Member::default() };
            cluster.members.insert(id, member);
            cluster.voting.extend(matches!(kind, 'V' | 'v').then_some(id));
            if matches!(kind, 'V' | 'C' | 'L') {
                cluster.connected.insert(id);
            }
        }
        cluster
    }

    fn new(id: u64, url: &str, is_learner: bool) -> Member {
        Member { id, peer_ur_ls: vec![url.to_owned()], is_learner, ..Member::default() }
    }

    #[test]
    fn adding_a_voter_requires_a_started_and_connected_quorum() {
        let add = |members: &str| cluster(members).may_add(&new(9, "http://new:1", false));
        for (members, expected) in [
            ("V", Ok(())),
            ("Vn", Err(status::MEMBER_NOT_ENOUGH_STARTED)),
            ("VV", Ok(())),
            ("Vv", Err(status::UNHEALTHY)),
            ("VVV", Ok(())),
            ("VVn", Err(status::MEMBER_NOT_ENOUGH_STARTED)),
            ("VVv", Err(status::UNHEALTHY)),
            // etcd #21640, #21667: a disconnected member is no reason to reject the change if there is a
            // quorum.
            ("VVVVv", Ok(())),
            ("VVVvv", Err(status::UNHEALTHY)),
            ("VVVL", Ok(())),
        ] {
            assert_eq!(add(members), expected, "{members}");
            let loose = ClusterView { strict: false, ..cluster(members) };
            assert_eq!(loose.may_add(&new(9, "http://new:1", false)), Ok(()), "{members}");
        }
    }

    #[test]
    fn adding_a_learner_requires_a_connected_quorum_and_a_free_place() {
        let add = |members: &str| cluster(members).may_add(&new(9, "http://new:1", true));
        for (members, expected) in [
            ("V", Ok(())),
            ("VVn", Err(status::UNHEALTHY)),
            ("VVV", Ok(())),
            ("VVVL", Err(status::TOO_MANY_LEARNERS)),
        ] {
            assert_eq!(add(members), expected, "{members}");
        }
    }

    #[test]
    fn a_new_member_needs_a_unique_id_and_unique_urls() {
        let mut cluster = cluster("VVV");
        cluster.removed.insert(8);
        assert_eq!(cluster.may_add(&new(8, "http://new:1", false)), Err(status::MEMBER_NOT_FOUND));
        assert_eq!(cluster.may_add(&new(2, "http://new:1", false)), Err(status::MEMBER_EXIST));
        assert_eq!(cluster.may_add(&new(9, "http://m2:1", false)), Err(status::PEER_URL_EXIST));
    }

    #[test]
    fn removing_a_voter_must_leave_a_quorum() {
        for (members, id, expected) in [
            ("V", 1, Err(status::MEMBER_NOT_ENOUGH_STARTED)),
            ("VV", 1, Ok(())),
            ("VV", 2, Ok(())),
            ("VVV", 1, Ok(())),
            ("VVv", 3, Ok(())),
            ("VVv", 2, Err(status::UNHEALTHY)),
            ("VVn", 3, Ok(())),
            ("Vvv", 2, Ok(())),
            ("VVnn", 2, Err(status::MEMBER_NOT_ENOUGH_STARTED)),
            ("VVVL", 4, Ok(())),
            ("VVvC", 1, Err(status::UNHEALTHY)),
            ("VVvC", 2, Err(status::UNHEALTHY)),
            ("VVvC", 3, Ok(())),
            ("VVvC", 4, Ok(())),
            ("VVVC", 2, Ok(())),
            ("VVV", 9, Err(status::MEMBER_NOT_FOUND)),
        ] {
            assert_eq!(cluster(members).may_remove(id), expected, "{id} of {members}");
        }
        let loose = ClusterView { strict: false, ..cluster("VVv") };
        assert_eq!(loose.may_remove(2), Ok(()));
        assert_eq!(loose.may_remove(9), Err(status::MEMBER_NOT_FOUND));
    }

    #[test]
    fn an_update_requires_an_existing_member_and_unique_urls() {
        let urls = |url: &str| vec![url.to_owned()];
        let cluster = cluster("VVV");
        assert_eq!(cluster.may_update(2, &urls("garbage")), Ok(()));
        assert_eq!(cluster.may_update(2, &urls("http://m2:1")), Ok(()));
        assert_eq!(cluster.may_update(2, &urls("http://m3:1")), Err(status::PEER_URL_EXIST));
        assert_eq!(cluster.may_update(9, &urls("http://m9:1")), Err(status::MEMBER_NOT_FOUND));
    }

    #[test]
    fn a_learner_can_be_promoted_with_nine_tenths_of_the_log() {
        let few = cluster("VnnnL");
        let cluster = cluster("VVL");
        for (id, matched, expected) in [
            (3, Some(90), Ok(())),
            (3, Some(89), Err(status::LEARNER_NOT_READY)),
            (3, None, Err(status::MEMBER_NOT_FOUND)),
            (2, Some(100), Err(status::MEMBER_NOT_LEARNER)),
            (9, Some(100), Err(status::MEMBER_NOT_FOUND)),
        ] {
            assert_eq!(cluster.may_promote(id, matched, 100), expected, "{id} at {matched:?}");
        }
        let silent = ClusterView { connected: [1].into(), ..self::cluster("VL") };
        assert_eq!(silent.may_promote(2, Some(100), 100), Err(status::LEARNER_NOT_READY));
        assert_eq!(few.may_promote(5, Some(100), 100), Err(status::MEMBER_NOT_ENOUGH_STARTED));
    }
}
