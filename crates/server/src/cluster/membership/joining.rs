//! The leader's part of `--auto-join`: adds a member that asks for it, in place of the member that has its URLs.
//!
//! ```text
//! read the members ──► call the URL back ──► remove the old id ──► add the new id
//! ```
//!
//! The order makes late and repeated requests harmless. The old id is read first. The call then shows that the URL
//! leads to the empty directory of the request, so that directory is newer than the old member. The removal names
//! the old id, and ids are never reused, so it cannot hit a successor however long the leader pauses. The addition
//! fails if a successor has taken the URL. If the leader fails between the two changes, the member asks again.
//!
//! The call also stops a second process with the same flags: the URL leads to one process only, and a process that has
//! data never asks. Both changes pass the checks of `member remove` and `member add`, except that an observer may return
//! while a voter is down: it does not change the quorum.

use std::sync::Arc;

use api::etcdserverpb::Member;
use api::{MemberId, status};
use config::Config;
use config::url::Url;
use raftlog::Dial;

use super::checks::ClusterView;
use super::{Membership, peer_urls};
use crate::cluster::join_call::{self, JoinRequest};
use crate::grpc::Failure;

/// Why a member was not added.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum JoinError {
    /// This member is not the leader of the cluster that the request names.
    NotLeader,
    /// The id of the request was removed from the cluster.
    Removed,
    /// The text gives the reason.
    Refused(String),
}

impl From<Failure> for JoinError {
    fn from(failure: Failure) -> Self {
        if failure == Failure::from(status::NOT_LEADER) {
            Self::NotLeader
        } else if failure == Failure::from(status::TOO_MANY_LEARNERS) {
            Self::Refused(format!("{}; raise --max-learners on the voters", failure.text))
        } else {
            Self::Refused(failure.text.into_owned())
        }
    }
}

/// Handles the requests of members that add themselves.
pub(crate) struct JoinHandler {
    membership: Arc<Membership>,
    dial: Arc<dyn Dial>,
    token: String,
    /// Whether every caller of the peer port has shown a certificate.
    verifies_peers: bool,
    /// The ids of the members that have bootstrapped a restored cluster with this one. They need no `member add`.
    invited: Vec<u64>,
}

impl JoinHandler {
    pub(crate) fn new(
        config: &Config,
        membership: Arc<Membership>,
        dial: Arc<dyn Dial>,
        invited: Vec<u64>,
    ) -> Self {
        let is_tls = |url: &String| Url::parse(url).is_ok_and(|url| url.scheme().is_tls());
        let verifies_peers =
            config.peer_tls.settings.verifies_clients() && config.listen_peer_urls.iter().all(is_tls);
        Self { membership, dial, token: config.initial_cluster_token.clone(), verifies_peers, invited }
    }

    /// Returns when the cluster has the member.
    pub(crate) async fn admit(&self, request: JoinRequest) -> Result<(), JoinError> {
        let membership = &self.membership;
        let member = &self.membership.member;
        if request.cluster_id != member.cluster_id.get() {
            return Err(JoinError::NotLeader);
        }
        membership.settle().await?;
        if request.token != self.token {
            return Err(JoinError::Refused("it has another --initial-cluster-token".to_owned()));
        }
        let urls = peer_urls(&request.peer_urls)?;
        let new = Member {
            id: request.id,
            peer_ur_ls: urls.iter().map(Url::to_string).collect(),
            is_learner: request.is_learner,
            ..Member::default()
        };
        let cluster = membership.cluster();
        if cluster.members.contains_key(&new.id) {
            return Ok(());
        }
        let needs_root = member.users.enabled() && !self.verifies_peers && !self.invited.contains(&new.id);
        let old = predecessor(&cluster, &new, &request.name, needs_root)?;
        // Only a response at a URL of the old member shows that it is gone.
        let old_urls = old.and_then(|old| cluster.members.get(&old)).map(|old| peer_urls(&old.peer_ur_ls));
        self.call_back(&old_urls.transpose()?.unwrap_or(urls), new.id).await?;
        if let Some(old) = old {
            tracing::warn!(
                name = request.name,
                old_member_id = %MemberId::new(old),
                new_member_id = %MemberId::new(new.id),
                "a member has returned without data; replacing it"
            );
            membership.remove(old).await?;
        }
        membership.insert(new, !request.is_learner).await?;
        Ok(())
    }

    /// Checks that the URLs lead to the empty directory with this id.
    async fn call_back(&self, urls: &[Url], id: u64) -> Result<(), JoinError> {
        let mut reason = String::new();
        for url in urls {
            // The caller waits for a request timeout, and must get this reason before.
            match join_call::ask_empty(&*self.dial, url, self.membership.timeout / 2).await {
                Ok(Some(empty)) if empty.id == id => return Ok(()),
                Ok(_) => return Err(JoinError::Refused(format!("another process responds at {url}"))),
                Err(error) => reason = format!("it cannot reach the new member at {url}: {error}"),
            }
        }
        Err(JoinError::Refused(reason))
    }
}

/// The member that `new` replaces, if any. With `needs_root`, only a member that root has added may start.
fn predecessor(
    cluster: &ClusterView,
    new: &Member,
    name: &str,
    needs_root: bool,
) -> Result<Option<u64>, JoinError> {
    if cluster.members.is_empty() {
        // The entry with the initial members would have no effect after an addition.
        return Err(JoinError::NotLeader);
    }
    if new.id == 0 || cluster.removed.contains(&new.id) {
        return Err(JoinError::Removed);
    }
    let shared =
        |member: &Member| member.peer_ur_ls.iter().filter(|url| new.peer_ur_ls.contains(url)).count();
    let refuse = |member: &Member, problem: &str| {
        let id = MemberId::new(member.id);
        let urls = member.peer_ur_ls.join(",");
        Err(JoinError::Refused(format!("member {id} ({:?} at {urls}) {problem}", member.name)))
    };
    let old = cluster.members.values().find(|member| shared(member) > 0);
    if let Some(old) = old {
        if shared(old) != old.peer_ur_ls.len() || !(old.name.is_empty() || old.name == name) {
            return refuse(
                old,
                "has a peer URL of the new member, but another name or other URLs; remove it first",
            );
        }
        if cluster.connected.contains(&old.id) {
            return refuse(old, "still responds");
        }
        match (old.is_learner, new.is_learner) {
            (true, false) => return refuse(old, "is a learner; start with --observer, or remove it first"),
            (false, true) => return refuse(old, "is a voter; start without --observer, or remove it first"),
            _ => {}
        }
    } else if let Some(namesake) = cluster.members.values().find(|member| member.name == name) {
        return refuse(namesake, "has the name of the new member; remove it first, or choose another --name");
    }
    if needs_root && !old.is_some_and(|old| old.client_ur_ls.is_empty()) {
        return Err(JoinError::Refused(
            "authentication is enabled, and the peer port does not verify certificates (--peer-trusted-ca-file). So \
             root must run `member add` for this member, after `member remove` if it has run before"
                .to_owned(),
        ));
    }
    Ok(old.map(|old| old.id))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, name: &str, urls: &str) -> Member {
        let client_ur_ls = if name.is_empty() { Vec::new() } else { vec!["clients".to_owned()] };
        let peer_ur_ls = urls.split(',').map(str::to_owned).collect();
        Member { id, name: name.to_owned(), peer_ur_ls, client_ur_ls, is_learner: false }
    }

    #[test]
    fn only_a_silent_member_with_the_same_name_and_urls_is_replaced() {
        let learner = Member { is_learner: true, ..member(5, "", "e") };
        let members =
            [member(1, "a", "a"), member(2, "b", "b"), member(3, "c", "c1,c2"), member(4, "", "d"), learner];
        let cluster = ClusterView {
            members: members.into_iter().map(|member| (member.id, member)).collect(),
            removed: [8].into(),
            connected: [1].into(),
            ..ClusterView::default()
        };
        for (name, urls, needs_root, expected) in [
            ("x", "x", false, Ok(None)),
            ("b", "b", false, Ok(Some(2))),
            ("c", "c1,c2", false, Ok(Some(3))),
            ("d", "d", false, Ok(Some(4))),
            ("a", "a", false, Err("still responds")),
            ("x", "b", false, Err("another name or other URLs")),
            ("c", "c1", false, Err("another name or other URLs")),
            ("b", "x", false, Err("has the name of the new member")),
            ("x", "x", true, Err("authentication is enabled")),
            ("b", "b", true, Err("authentication is enabled")),
            ("d", "d", true, Ok(Some(4))),
            ("e", "e", true, Err("is a learner")),
            ("e", "e", false, Err("is a learner")),
        ] {
            match (predecessor(&cluster, &member(9, "", urls), name, needs_root), expected) {
                (Err(JoinError::Refused(text)), Err(part)) => assert!(text.contains(part), "{text}"),
                (found, expected) => assert_eq!(found.ok(), Some(expected.unwrap()), "{name} at {urls}"),
            }
        }
        assert_eq!(predecessor(&cluster, &member(8, "", "x"), "x", false), Err(JoinError::Removed));
        let observer = Member { is_learner: true, ..member(9, "", "b") };
        let refused = predecessor(&cluster, &observer, "b", false);
        assert!(
            matches!(&refused, Err(JoinError::Refused(text)) if text.contains("is a voter")),
            "{refused:?}"
        );
        let unfounded = ClusterView::default();
        assert_eq!(predecessor(&unfounded, &member(9, "", "x"), "x", false), Err(JoinError::NotLeader));
    }
}
