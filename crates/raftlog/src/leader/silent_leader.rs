//! Lets the followers of a silent leader campaign one after the other, as soon as that leader must have given up.
//!
//! A leader without responses sends no more heartbeats after an election timeout. openraft's followers would wait up to
//! another one, at random. This only starts a pre-vote earlier: a member that has heard the leader refuses it, and
//! openraft's timer repeats it.

use std::sync::Arc;

use crate::leader::failover::Failover;

/// Runs until openraft stops.
pub(crate) async fn replace(failover: Arc<Failover>) {
    let Failover { id, raft, contact, membership, election_timeout, .. } = &*failover;
    let mut leadership = failover.leadership.clone();
    loop {
        let leader = leadership.borrow_and_update().leader.filter(|leader| leader != id);
        let turn = membership
            .borrow()
            .voters
            .iter()
            .filter(|voter| Some(**voter) != leader)
            .position(|voter| voter == id);
        // The margin lets the lease of the other followers end, too.
        let patience =
            turn.and_then(|turn| Some(*election_timeout * u32::try_from(21 + 3 * turn).ok()? / 20));
        let left = patience
            .zip(leader.and_then(|leader| contact.age(leader)))
            .map(|(all, age)| all.saturating_sub(age));
        if left.is_some_and(|left| left.is_zero()) && raft.trigger().elect(true).await.is_err() {
            return;
        }
        let pause = left.filter(|left| !left.is_zero()).unwrap_or(*election_timeout);
        tokio::select! {
            biased;
            changed = leadership.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(pause), if leader.is_some() => {}
        }
    }
}
