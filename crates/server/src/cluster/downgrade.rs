//! Downgrades of the cluster to the previous minor version: request, validation and completion.
//!
//! While a downgrade is enabled, the leader lowers the cluster version
//! ([`versions`](crate::cluster::versions)), so that members of the previous version can join. Then the
//! operator replaces the members one by one. The behaviour follows etcd's `server/etcdserver/version`.

use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::downgrade_request::DowngradeAction;
use api::etcdserverpb::{DowngradeRequest, DowngradeResponse};
use api::internal::DowngradeSet;
use api::status::{self, Status};
use raftlog::Node;
use state::Command;

use crate::cluster::peer_client::PeerClient;
use crate::cluster::versions::{self, Minor};
use crate::member::MemberState;
use crate::propose::read;

/// Handles a client's downgrade request.
///
/// # Errors
/// Fails if the target is not a valid version or not the one before the cluster version, if the cluster
/// version is not known yet, if there is already a downgrade, or if the action is unknown. As in etcd,
/// cancelling a downgrade never fails.
pub(crate) async fn answer(
    member: &Arc<MemberState>,
    node: &Node,
    timeout: Duration,
    request: &DowngradeRequest,
) -> Result<DowngradeResponse, Status> {
    let action = DowngradeAction::try_from(request.action).map_err(|_| status::UNKNOWN_METHOD)?;
    // The response contains the version that was validated, even if it changes right afterwards.
    let mut found = member.members.version();
    match action {
        DowngradeAction::Cancel => cancel(member, node, timeout).await,
        DowngradeAction::Validate => drop(validate(member, node, timeout, &request.version).await?),
        DowngradeAction::Enable => {
            let target = validate(member, node, timeout, &request.version).await?;
            set(member, Some(target)).await?;
        }
    }
    if found.is_none() {
        found = member.members.version();
    }
    let version = found.as_deref().and_then(versions::minor).map_or_else(String::new, Minor::short);
    Ok(DowngradeResponse { header: Some(member.header_now()), version })
}

async fn validate(
    member: &Arc<MemberState>,
    node: &Node,
    timeout: Duration,
    version: &str,
) -> Result<Minor, Status> {
    let target = versions::target(version).ok_or(status::WRONG_DOWNGRADE_VERSION_FORMAT)?;
    let current = || member.members.version().as_deref().and_then(versions::minor);
    current().ok_or(status::CLUSTER_VERSION_UNAVAILABLE)?;
    read::barrier(node, timeout).await?;
    let current = current().ok_or(status::CLUSTER_VERSION_UNAVAILABLE)?;
    if current.before() != Some(target) {
        return Err(status::INVALID_DOWNGRADE_TARGET_VERSION);
    }
    if member.members.downgrade().is_some() {
        return Err(status::DOWNGRADE_IN_PROCESS);
    }
    Ok(target)
}

async fn cancel(member: &Arc<MemberState>, node: &Node, timeout: Duration) {
    let outcome = match read::barrier(node, timeout).await {
        Ok(()) if member.members.downgrade().is_some() => set(member, None).await,
        Ok(()) => Err(status::NO_INFLIGHT_DOWNGRADE),
        Err(refusal) => Err(refusal),
    };
    if let Err(refusal) = outcome {
        tracing::error!(error = refusal.text(), "failed to cancel downgrade");
    }
}

async fn set(member: &Arc<MemberState>, target: Option<Minor>) -> Result<(), Status> {
    let target = target.map_or_else(String::new, Minor::long);
    member.proposals.propose(Command::downgrade_set(&DowngradeSet { target })).await.map(drop)
}

/// While this member is the leader, ends the downgrade once every member runs the target version.
pub(crate) async fn watch(member: Arc<MemberState>, node: Node, peer_client: PeerClient, interval: Duration) {
    loop {
        member.clock.tick(interval).await;
        let leads = node.leadership().borrow().is_leader;
        let Some(target) = member.members.downgrade().filter(|_| leads) else { continue };
        let members = versions::ask(&member, &peer_client).await;
        if is_over(&target, members.iter().map(Option::as_deref)) {
            tracing::info!(cluster_version = target, "the cluster was downgraded");
            if let Err(refusal) = set(&member, None).await {
                tracing::warn!(error = refusal.text(), "failed to cancel downgrade");
            }
        }
    }
}

/// Whether every member runs the target version. A member whose version is unknown does not count.
fn is_over<'a>(target: &str, mut members: impl Iterator<Item = Option<&'a str>>) -> bool {
    let target = versions::minor(target);
    members.all(|version| version.and_then(versions::minor) == target)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, Server};

    /// Starts a member and enables a downgrade to `target`. If that is its own version, it is like the last
    /// replaced member.
    async fn with_downgrade(target: &str) -> (tempfile::TempDir, Server) {
        let dir = tempfile::tempdir().unwrap();
        let config =
            Config { downgrade_check_time: Duration::from_millis(10), ..Config::on_free_ports(dir.path()) };
        let server = Server::start(config).await.unwrap();
        let downgrade = Command::downgrade_set(&DowngradeSet { target: target.to_owned() });
        server.proposals.propose(downgrade).await.unwrap();
        (dir, server)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_leader_completes_a_downgrade_when_all_members_run_the_target() {
        let own = versions::minor(&versions::own()).unwrap();
        let (_dir, server) = with_downgrade(&own.long()).await;
        let ended = async {
            let mut ticks = tokio::time::interval(Duration::from_millis(10));
            while server.membership.member().members.downgrade().is_some() {
                ticks.tick().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), ended).await.expect("the downgrade is complete");
        server.shutdown().await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_downgrade_is_not_complete_while_a_member_runs_a_newer_version() {
        let before = versions::minor(&versions::own()).and_then(Minor::before).unwrap();
        let (_dir, server) = with_downgrade(&before.long()).await;
        let member = server.membership.member();
        // The cluster version is lowered within seconds. By then the leader has checked many times whether
        // the downgrade is complete.
        let lowered = async {
            let mut ticks = tokio::time::interval(Duration::from_millis(10));
            while member.members.version() != Some(before.long()) {
                ticks.tick().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), lowered).await.expect("the version is lowered");
        assert_eq!(member.members.downgrade(), Some(before.long()));
        server.shutdown().await.unwrap();
    }

    #[test]
    fn a_downgrade_is_complete_when_all_members_report_the_target_version() {
        let over = |members: &[Option<&str>]| is_over("3.6.0", members.iter().copied());
        assert!(over(&[Some("3.6.0"), Some("3.6.14")]));
        assert!(!over(&[Some("3.6.0"), Some("3.7.1")]));
        assert!(!over(&[Some("3.6.0"), None]));
    }
}
