//! Registers a member's name, client URLs and incarnation in its cluster, and lets it catch up, before it serves
//! clients.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::Member;
use api::internal::{MemberPublish, MembersFound};
use api::status;
use config::Config;
use raftlog::Node;
use state::{Command, MemberRole, raise};

use crate::cluster::versions;
use crate::error::{Error, Result};
use crate::member::MemberState;
use crate::propose::read;

/// The pause before a retry.
const RETRY: Duration = Duration::from_millis(100);

/// Waits for a leader, proposes the initial members if this member bootstraps the cluster with `founders`,
/// and then proposes its own name and client URLs. A restored cluster also raises its revision here. Returns when the
/// member has caught up and, unless it is a learner, has its vote.
///
/// # Errors
/// Fails if the log fails, the member stops, or it was removed.
pub(crate) async fn publish(
    config: &Config,
    member: &Arc<MemberState>,
    node: &Node,
    founders: Vec<Member>,
) -> Result<()> {
    tokio::select! {
        // A failure of the log also ends the other branch, so check it first.
        biased;
        error = node.failed() => Err(error.into()),
        published = register_member(config, member, node, founders) => published,
        never = log_progress(node, config.request_timeout()) => match never {},
    }
}

async fn register_member(
    config: &Config,
    member: &Arc<MemberState>,
    node: &Node,
    founders: Vec<Member>,
) -> Result<()> {
    // This fails only when the log stops; the caller then gets that error.
    drop(node.leadership().wait_for(|leadership| leadership.leader.is_some()).await);
    if !founders.is_empty() && *member.signals.role().borrow() == MemberRole::Unknown {
        let found = Command::members_found(&MembersFound { members: founders });
        propose_with_retry(member, &found).await?;
    }
    let own = own_record(member).await?;
    let published = Member {
        name: config.name.clone(),
        client_ur_ls: config.advertise_client_urls.clone(),
        ..own.clone()
    };
    if own != published || !member.life.is_published() {
        let publish = MemberPublish { member: Some(published), incarnation: member.life.own() };
        propose_with_retry(member, &Command::member_publish(&publish)).await?;
    }
    catch_up(node, config.request_timeout()).await?;
    if member.life.is_raise_due() {
        propose_with_retry(member, &raise::after_restore(member.host.unix_time())).await?;
    }
    tracing::info!("published local member to cluster through raft");
    if member.members.version().is_none() {
        versions::agree(member, &[Some(versions::own())]).await;
    }
    // Operators take a member that serves for one that counts, and stop the next one.
    while !own_record(member).await?.is_learner && !node.voters().contains(&member.member_id.get()) {
        tokio::time::sleep(RETRY / 10).await;
    }
    Ok(())
}

/// Waits until a linearizable read succeeds within the timeout of a request. The state then has every change of keys and
/// permissions from before the start. A member that can serve such reads passes, however many writes go on.
async fn catch_up(node: &Node, timeout: Duration) -> Result<()> {
    loop {
        match read::barrier(node, timeout).await {
            Ok(()) => return Ok(()),
            Err(status::STOPPED) => return Err(node.failed().await.into()),
            Err(_) => tokio::time::sleep(RETRY).await,
        }
    }
}

/// Logs after each `interval` what the member waits for.
async fn log_progress(node: &Node, interval: Duration) -> Infallible {
    loop {
        tokio::time::sleep(interval).await;
        let status = node.status();
        if status.leader.is_none() {
            let peer_urls =
                node.membership().borrow().members.get(&status.id).map(|own| own.peer_urls.join(","));
            tracing::warn!(
                peer_urls,
                error = "no leader: a majority of the members must run, belong to this cluster, and reach this member at its peer URLs",
                "failed to publish local member to cluster through raft"
            );
            continue;
        }
        let leader_index = tokio::time::timeout(interval, node.read_index()).await;
        tracing::info!(
            applied_index = status.applied.map_or(0, |applied| applied.index),
            leader_index = leader_index.ok().and_then(|index| index.ok()),
            // During a snapshot only this grows.
            received_bytes = node.metrics().peers.values().map(|peer| peer.bytes_received).sum::<u64>(),
            "catching up with the leader before serving clients"
        );
    }
}

/// The record of this member. A joining member only gets it from the log.
async fn own_record(member: &MemberState) -> Result<Member> {
    let mut role = member.signals.role();
    loop {
        let now = role.wait_for(|role| *role != MemberRole::Unknown).await.map(|role| *role);
        match (now, member.members.get(member.member_id.get())) {
            (Ok(MemberRole::Removed) | Err(_), _) => return Err(Error::Removed),
            (Ok(_), Some(record)) => return Ok(record),
            // The member was removed in between.
            (Ok(_), None) => {}
        }
    }
}

async fn propose_with_retry(member: &Arc<MemberState>, command: &Command) -> Result<()> {
    loop {
        match member.proposals.propose(command.clone()).await {
            Ok(_) => return Ok(()),
            Err(status::STOPPED) => {
                return Err(Error::DataDir("the member stopped during its start".to_owned()));
            }
            Err(status) => {
                tracing::warn!(
                    error = status.text(),
                    "failed to publish local member to cluster through raft"
                );
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}
