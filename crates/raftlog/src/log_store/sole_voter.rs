//! Whether this member is the only one in its cluster and leads it. Then no other member can have
//! acknowledged anything, and reads need no round of requests.
//!
//! This must end in time. So it does not rely on openraft's metrics, which lag, but ends in the calls with
//! which openraft ends it: appending a membership and saving a vote. The metrics only start it.

use std::sync::atomic::Ordering;

use crate::sync::{AtomicBool, Mutex};
use crate::types::{RaftMembership, Vote};

#[derive(Debug)]
pub(crate) struct SoleVoter {
    id: u64,
    leads: AtomicBool,
    newest: Mutex<Newest>,
}

/// The last values that openraft has written or is writing.
#[derive(Debug, Default)]
struct Newest {
    vote: Option<Vote>,
    /// The index of the newest entry with a membership that was written since startup.
    membership: Option<u64>,
}

impl SoleVoter {
    pub(crate) fn new(id: u64) -> Self {
        Self { id, leads: AtomicBool::new(false), newest: Mutex::default() }
    }

    /// Called before a membership is appended; it takes effect at once.
    pub(crate) fn membership_appended(&self, index: u64, membership: &RaftMembership) {
        let mut newest = self.newest.lock();
        newest.membership = Some(index);
        if !self.is_alone(membership) {
            self.leads.store(false, Ordering::SeqCst);
        }
    }

    /// Called before a vote is saved.
    pub(crate) fn vote_changes(&self, vote: &Vote) {
        let mut newest = self.newest.lock();
        newest.vote = Some(*vote);
        if vote.leader_id.voted_for != self.id {
            self.leads.store(false, Ordering::SeqCst);
        }
    }

    /// Called when openraft's metrics show that this member leads this term with this membership, and
    /// everything up to the first entry of the term and to that membership has been applied.
    pub(crate) fn begin(&self, term: u64, index: Option<u64>, membership: &RaftMembership) {
        let newest = self.newest.lock();
        let vote_is_newest = newest
            .vote
            .is_some_and(|vote| vote.leader_id.term == term && vote.leader_id.voted_for == self.id);
        let membership_is_newest = newest.membership.is_none_or(|newest| Some(newest) == index);
        if vote_is_newest && membership_is_newest && self.is_alone(membership) {
            self.leads.store(true, Ordering::SeqCst);
        }
    }

    pub(crate) fn leads(&self) -> bool {
        self.leads.load(Ordering::SeqCst)
    }

    fn is_alone(&self, membership: &RaftMembership) -> bool {
        membership.nodes().all(|(&id, _)| id == self.id) && membership.voter_ids().eq([self.id])
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Arc;

    use super::*;
    use crate::config::Member;

    fn membership(voters: &[u64], members: &[u64]) -> RaftMembership {
        let members: BTreeMap<u64, Member> = members.iter().map(|&id| (id, Member::default())).collect();
        RaftMembership::new(vec![voters.iter().copied().collect::<BTreeSet<_>>()], members).unwrap()
    }

    fn leading() -> SoleVoter {
        let sole = SoleVoter::new(1);
        sole.vote_changes(&Vote::new_committed(3, 1));
        sole.membership_appended(0, &membership(&[1], &[1]));
        sole.begin(3, Some(0), &membership(&[1], &[1]));
        assert!(sole.leads());
        sole
    }

    #[test]
    fn it_ends_when_a_member_is_added_and_outdated_metrics_do_not_restart_it() {
        for (voters, members) in [(&[1, 2][..], &[1, 2]), (&[1], &[1, 2])] {
            let sole = leading();
            sole.membership_appended(8, &membership(voters, members));
            assert!(!sole.leads());
            sole.begin(3, Some(0), &membership(&[1], &[1]));
            assert!(!sole.leads());
            sole.membership_appended(9, &membership(&[1], &[1]));
            sole.begin(3, Some(9), &membership(&[1], &[1]));
            assert!(sole.leads());
        }
    }

    #[test]
    fn it_ends_when_another_member_gets_the_vote() {
        let sole = leading();
        sole.vote_changes(&Vote::new(4, 2));
        assert!(!sole.leads());
        sole.begin(3, Some(0), &membership(&[1], &[1]));
        assert!(!sole.leads());
    }

    /// Runs `end` while another thread reports the metrics from before it.
    fn race_with_outdated_metrics(end: fn(&SoleVoter)) {
        let sole = Arc::new(leading());
        let reporting = Arc::clone(&sole);
        let metrics = testing::races::spawn(move || reporting.begin(3, Some(0), &membership(&[1], &[1])));
        end(&sole);
        assert!(!sole.leads());
        metrics.join().unwrap();
        assert!(!sole.leads());
    }

    #[test]
    fn racing_metrics_do_not_undo_a_new_member() {
        testing::races::check(|| {
            race_with_outdated_metrics(|sole| sole.membership_appended(8, &membership(&[1], &[1, 2])));
        });
    }

    #[test]
    fn racing_metrics_do_not_undo_a_vote_for_another_member() {
        testing::races::check(|| race_with_outdated_metrics(|sole| sole.vote_changes(&Vote::new(4, 2))));
    }
}
