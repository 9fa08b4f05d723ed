//! Checks which features all members know, before a command that needs them is proposed.
//!
//! A member stops at a command that it does not know, and would apply others differently if their result
//! depends on such a command. Members that join later are covered, too: the [position](state::AppliedMeta)
//! of a state says which features it has, and versions that do not know them refuse it. A learner
//! that does not respond is treated like a member that joins later, so that a dead observer blocks nothing.

use std::time::Duration;

use api::MemberId;
use api::etcdserverpb::Member;
use api::internal::MemberStatus;
use futures_util::future::{join_all, try_join_all};
use tokio::time::timeout;

use crate::cluster::peer_client::PeerClient;
use crate::grpc::Failure;
use crate::member::MemberState;

/// Shorter than the timeout of a client.
const SILENCE: Duration = Duration::from_secs(1);

/// Checks that every member knows these features, which the error calls `what`.
///
/// # Errors
/// A member does not know them, or a voter does not respond.
pub(crate) async fn require(
    member: &MemberState,
    peer_client: &PeerClient,
    features: u64,
    what: &str,
) -> Result<(), Failure> {
    let members = member.members.list();
    let asked = members
        .iter()
        .map(async |peer| check(peer, peer_client.prompt_status(peer).await.as_ref(), features, what));
    try_join_all(asked).await.map(drop)
}

/// Whether every member knows these features, for a command that must also work while a voter is down.
///
/// A silent member counts with its last response. If it returns with an older version, it stops at the command, as a
/// member that joins later does.
pub(crate) async fn are_known(member: &MemberState, peer_client: &PeerClient, features: u64) -> bool {
    let members = member.members.list();
    join_all(members.iter().map(|peer| timeout(SILENCE, peer_client.status(peer)))).await;
    members.iter().all(|peer| peer_client.had_features(peer, features).unwrap_or(peer.is_learner))
}

/// Asks the members that have not shown all features of this version yet, so that [`are_known`] has their last response.
pub(crate) async fn learn(member: &MemberState, peer_client: &PeerClient) {
    let mut members = member.members.list();
    members.retain(|peer| peer_client.had_features(peer, state::FEATURES) != Some(true));
    join_all(members.iter().map(|peer| timeout(SILENCE, peer_client.status(peer)))).await;
}

fn check(member: &Member, status: Option<&MemberStatus>, features: u64, what: &str) -> Result<(), Failure> {
    let problem = match status {
        Some(status) if status.features & features == features => return Ok(()),
        Some(_) => "runs an older version; upgrade it first",
        None if member.is_learner => return Ok(()),
        None => "does not respond",
    };
    let (id, name) = (MemberId::new(member.id), &member.name);
    Err(Failure::precondition(format!(
        "etcd-rs: all members must know {what}: member {id} ({name}) {problem}"
    )))
}

#[cfg(test)]
mod tests {
    use state::PREFIX_QUOTAS;

    use super::*;

    /// The first version has no features in its status.
    #[test]
    fn members_that_are_older_or_silent_are_named() {
        let member = Member { id: 0xab, name: "node1".to_owned(), ..Member::default() };
        let check = |status: Option<MemberStatus>| {
            check(&member, status.as_ref(), PREFIX_QUOTAS, "quotas")
                .map_err(|failure| failure.text.into_owned())
        };
        assert_eq!(
            check(Some(MemberStatus { features: PREFIX_QUOTAS | 2, ..MemberStatus::default() })),
            Ok(())
        );
        let refused = "etcd-rs: all members must know quotas: member ab (node1)";
        assert_eq!(
            check(Some(MemberStatus::default())),
            Err(format!("{refused} runs an older version; upgrade it first"))
        );
        assert_eq!(check(None), Err(format!("{refused} does not respond")));
    }
}
