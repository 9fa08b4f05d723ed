//! The faults, and the steps that cause each. A majority of the members can always talk, and the client uses one of them.

use std::time::Duration;

use anyhow::{Result, ensure};
use api::etcdserverpb as pb;
use clap::ValueEnum;
use prost::Message;
use tokio::time::{sleep, timeout};

use super::members::{Members, PEER_PORT, call, fill, id, passes, retry};
use super::network::{Network, address};
use super::writer::longest_gap;

const REMOVE: &str = "/etcdserverpb.Cluster/MemberRemove";
const MOVE_LEADER: &str = "/etcdserverpb.Maintenance/MoveLeader";

/// A fault that lasts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Fault {
    EarlyRemoval,
    SilentSnapshot,
    SlowVoter,
    SlowDisks,
    JustReady,
    TransferAndRemoval,
    SilentLeader,
    OneWayLink,
    NoInbound,
    NoOutbound,
    NoDns,
}

impl Fault {
    /// The name of the row.
    pub(super) const fn description(self) -> &'static str {
        match self {
            Self::EarlyRemoval => "a member dies and one is removed while a fourth catches up",
            Self::SilentSnapshot => "the leader falls silent while it sends a snapshot",
            Self::SlowVoter => "a follower syncs in 1.2 s, and the leader dies",
            Self::SlowDisks => "all disks sync in 0.9 s",
            Self::JustReady => "the leader dies as soon as a third member is ready",
            Self::TransferAndRemoval => "move-leader meets the removal of its target",
            Self::SilentLeader => "the leader's host falls silent",
            Self::OneWayLink => "the leader's packets to one follower are lost",
            Self::NoInbound => "the followers cannot connect to the leader",
            Self::NoOutbound => "the leader cannot connect to the followers",
            Self::NoDns => "DNS is silent, and the leader dies",
        }
    }

    /// The size of the cluster at its start.
    pub(super) const fn members(self) -> u8 {
        if matches!(self, Self::JustReady | Self::TransferAndRemoval) { 2 } else { 3 }
    }

    /// Further flags for each member.
    pub(super) const fn flags(self) -> &'static [&'static str] {
        if matches!(self, Self::SilentSnapshot) {
            &["--snapshot-count=200", "--snapshot-catchup-entries=100"]
        } else {
            &[]
        }
    }

    /// Causes the fault, and returns the longest time without writes.
    pub(super) async fn measure(self, mut members: Members<'_>, network: &Network) -> Result<Duration> {
        let [leader, follower, third] = members.roles().await?;
        let dropping = async |selector: String| longest_gap(follower, network.drop_packets(&selector)).await;
        match self {
            Self::EarlyRemoval => early_removal(members, network).await,
            Self::SilentSnapshot => silent_snapshot(members, network).await,
            Self::SlowVoter => {
                members.slow_down(third, 1200);
                fill(leader, 400).await?;
                longest_gap(follower, async { members.kill(leader) }).await
            }
            Self::SlowDisks => {
                members.slow_down_all(900);
                longest_gap(follower, async { Ok(()) }).await
            }
            Self::JustReady => just_ready(members).await,
            Self::TransferAndRemoval => transfer_and_removal(members).await,
            Self::SilentLeader => longest_gap(follower, network.silence(leader)).await,
            Self::OneWayLink => dropping(format!("from {} to {}", address(leader), address(third))).await,
            Self::NoInbound => dropping(format!("to {} dport {PEER_PORT}", address(leader))).await,
            Self::NoOutbound => dropping(format!("from {} dport {PEER_PORT}", address(leader))).await,
            Self::NoDns => {
                network.drop_packets("sport 53").await?;
                longest_gap(follower, async { members.kill(leader) }).await
            }
        }
    }
}

/// The link of the new member is slow until the removal has its response, so that the member still lacks some of the 10 MB.
async fn early_removal(mut members: Members<'_>, network: &Network) -> Result<Duration> {
    let [leader, removed, dead] = members.roles().await?;
    fill(leader, 2500).await?;
    let removal = pb::MemberRemoveRequest { id: id(removed).await? };
    let new = members.add(leader).await?;
    network.throttle(new).await?;
    longest_gap(leader, async {
        members.spawn(new, "existing")?;
        members.kill(dead)?;
        sleep(Duration::from_secs(7)).await;
        attempt(leader, REMOVE, &removal).await;
        network.unthrottle(new).await
    })
    .await
}

/// The link is slow only until the leader has sent a quarter of the 4 MB.
async fn silent_snapshot(mut members: Members<'_>, network: &Network) -> Result<Duration> {
    let [leader, follower, receiver] = members.roles().await?;
    members.kill(receiver)?;
    fill(leader, 1000).await?;
    // The members shorten their logs in the background.
    sleep(Duration::from_secs(2)).await;
    network.throttle(receiver).await?;
    let before = network.received(receiver)?;
    longest_gap(follower, async {
        members.spawn(receiver, "existing")?;
        retry("wait for the snapshot", async || {
            ensure!(network.received(receiver)? > before + 1_000_000, "the leader sends none");
            Ok(())
        })
        .await?;
        network.silence(leader).await?;
        network.unthrottle(receiver).await
    })
    .await
}

async fn just_ready(mut members: Members<'_>) -> Result<Duration> {
    let [leader, follower, _] = members.roles().await?;
    let new = members.add(leader).await?;
    longest_gap(follower, async {
        members.spawn(new, "existing")?;
        passes(new, "/readyz").await?;
        members.kill(leader)
    })
    .await
}

/// The two calls race, and a trial sees only one of their possible orders.
async fn transfer_and_removal(members: Members<'_>) -> Result<Duration> {
    let [leader, follower, _] = members.roles().await?;
    let id = id(follower).await?;
    let removal = pb::MemberRemoveRequest { id };
    let transfer = pb::MoveLeaderRequest { target_id: id };
    longest_gap(leader, async {
        tokio::join!(attempt(leader, REMOVE, &removal), attempt(leader, MOVE_LEADER, &transfer),);
        Ok(())
    })
    .await
}

/// Makes an operator's call with the timeout of etcdctl. A refusal is a right response, too.
async fn attempt(member: u8, path: &'static str, request: &impl Message) {
    drop(timeout(Duration::from_secs(5), call(member, path, request)).await);
}
