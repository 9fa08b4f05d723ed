//! Whether the named hosts are exactly the hosts of one cluster. Otherwise the members would wait for each other
//! for ever.

use ctl::failure::{Failure, Result};
use datadir::MemberRecord;
use datadir::takeover::Store;

use super::LOST_HOST;
use super::member_host::MemberHost;
use super::step::UnitState;

/// A stopped member does not report its identity, so it counts as any member that is missing.
pub(super) fn expect_one_cluster(hosts: &[MemberHost<'_>], states: &[UnitState], target: Store) -> Result {
    // Only a member with a quorum is sure to know all members.
    let running =
        || hosts.iter().zip(states).filter(|(_, state)| !state.report.member.own.peer_urls.is_empty());
    let Some((first, state)) = running().min_by_key(|(_, state)| state.serving().is_none()) else {
        return Ok(());
    };
    let listed = &state.report.member.members;
    let mut missing: Vec<&MemberRecord> = listed.iter().collect();
    for (member, state) in running() {
        // A restore changes the IDs, and separate clusters with equal flags have equal ones.
        let is_own = |record: &MemberRecord| record.peer_urls == state.report.member.own.peer_urls;
        let Some(index) = missing.iter().position(|record| is_own(record)) else {
            return Err(member.host.failure(&match listed.iter().any(is_own) {
                true => {
                    "another host runs a member with the same URLs; switch one cluster at a time".to_owned()
                }
                false => format!("its member is not in the cluster of {}", first.host.name()),
            }));
        };
        missing.remove(index);
    }
    let learners = MemberRecord::initial_cluster(listed.iter().filter(|member| member.is_learner));
    if !learners.is_empty() && states.iter().any(|state| state.serving() != Some(target)) {
        return Err(Failure::error(format!("all members must be voters; promote or remove {learners}")));
    }
    missing.retain(|member| !member.is_learner);
    if missing.len() > hosts.len() - running().count() {
        let missing = MemberRecord::initial_cluster(missing);
        return Err(
            Failure::error(format!("name the hosts of all members; missing: {missing}")).with_hint(LOST_HOST)
        );
    }
    Ok(())
}
