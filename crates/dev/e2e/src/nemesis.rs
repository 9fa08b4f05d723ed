//! Injects faults into a cluster: one at a time, in an order determined by a seed. Each fault is held for a
//! while and then undone, and the cluster recovers before the next.

mod disks;
mod impatient;
mod patient;
mod stranded;

use std::fmt;
use std::time::Duration;

use crate::Cluster;
use crate::load::Load;
use crate::network::Weather;
use crate::random::Source;

/// A fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Kills the process of a member.
    Kill(FaultTarget),
    /// Stops a member with SIGTERM, as a service manager does.
    Stop(FaultTarget),
    /// Kills all members at the same time.
    KillAll,
    /// Restarts all members one after another. No request of a client that retries with other members may
    /// fail.
    RestartAll,
    /// Suspends the process of a member.
    Pause(FaultTarget),
    /// Partitions a member, together with as many others as form no majority.
    CutOff(FaultTarget),
    /// Blocks all traffic to a member.
    Deafen(FaultTarget),
    /// Blocks all traffic from a member.
    Silence(FaultTarget),
    /// Blocks connections to the peer port of a member. Its own connections to the others work.
    BlockPort(FaultTarget),
    /// Makes the leader look dead to the other members, which replace it at once. It still serves its clients.
    FeignDeath,
    /// Lets many clients of a member give up and disconnect while their puts are in flight.
    Disconnect(FaultTarget),
    /// Suspends all members but one, and lets writes to that one time out. None of them may take effect
    /// later.
    Strand(FaultTarget),
    /// Partitions all members from each other.
    PartAll,
    /// Repeatedly breaks all connections of a member.
    Flap(FaultTarget),
    /// Delays all traffic between members, with packet loss.
    Slow,
    /// Delays each disk sync of a member by a second.
    StallDisk(FaultTarget),
    /// Fills the disk of the member with the small disk, until the member exits.
    FillDisk,
    /// Deletes the data of a member. The member must not rejoin with its old ID, and is then replaced.
    Wipe,
    /// Compacts the history up to the revision that all watchers have received.
    Compact(FaultTarget),
    /// Compacts the history, and kills the member that received the request at once.
    KillCompacting(FaultTarget),
    /// Defragments a member while it serves requests.
    Defragment(FaultTarget),
    /// Sets the wall clocks of the members to different wrong times, and later back.
    SetClocks,
    /// Adds a member and removes another.
    Replace(FaultTarget),
}

/// The member that a fault affects, by its current role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultTarget {
    /// The leader.
    Leader,
    /// Any follower.
    Follower,
}

/// The number of acknowledged writes after which the next fault may start.
const RECOVERY_WRITES: u64 = 30;

/// The packet loss of [`Fault::Slow`], in percent.
const LOST_PERCENT: u64 = 5;

/// Wrong clock offsets in seconds: a day ahead, a year behind, ten minutes ahead.
pub const WRONG_TIMES: [i64; 3] = [86_400, -31_536_000, 600];

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill(target) => write!(f, "kill {target}"),
            Self::Stop(target) => write!(f, "stop {target}"),
            Self::KillAll => f.write_str("kill all members"),
            Self::RestartAll => f.write_str("restart all members in turn"),
            Self::Pause(target) => write!(f, "pause {target}"),
            Self::CutOff(target) => write!(f, "partition {target}"),
            Self::Deafen(target) => write!(f, "block traffic to {target}"),
            Self::Silence(target) => write!(f, "block traffic from {target}"),
            Self::BlockPort(target) => write!(f, "block the peer port of {target}"),
            Self::FeignDeath => f.write_str("make the running leader look dead"),
            Self::Disconnect(target) => write!(f, "disconnect clients of {target} in masses"),
            Self::Strand(target) => write!(f, "suspend all members but {target}"),
            Self::PartAll => f.write_str("partition all members"),
            Self::Flap(target) => write!(f, "flap the links of {target}"),
            Self::Slow => f.write_str("slow all links"),
            Self::StallDisk(target) => write!(f, "stall the disk of {target}"),
            Self::FillDisk => f.write_str("fill a disk"),
            Self::Wipe => f.write_str("wipe a follower"),
            Self::Compact(target) => write!(f, "compact through {target}"),
            Self::KillCompacting(target) => write!(f, "compact through {target} and kill it"),
            Self::Defragment(target) => write!(f, "defragment {target}"),
            Self::SetClocks => f.write_str("set all clocks"),
            Self::Replace(target) => write!(f, "replace {target}"),
        }
    }
}

impl fmt::Display for FaultTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Leader => "the leader",
            Self::Follower => "a follower",
        })
    }
}

impl Fault {
    /// All faults in random order.
    pub fn all(source: &mut Source) -> Vec<Self> {
        let of = |target| {
            [
                Self::Kill(target),
                Self::Stop(target),
                Self::Pause(target),
                Self::CutOff(target),
                Self::Deafen(target),
                Self::Silence(target),
                Self::BlockPort(target),
                Self::Disconnect(target),
                Self::Strand(target),
                Self::Flap(target),
                Self::StallDisk(target),
                Self::Compact(target),
                Self::KillCompacting(target),
                Self::Defragment(target),
                Self::Replace(target),
            ]
        };
        let others = [
            Self::KillAll,
            Self::RestartAll,
            Self::FeignDeath,
            Self::PartAll,
            Self::Slow,
            Self::FillDisk,
            Self::Wipe,
            Self::SetClocks,
        ];
        let mut rest = [&of(FaultTarget::Leader)[..], &of(FaultTarget::Follower), &others].concat();
        let mut all = Vec::new();
        while !rest.is_empty() {
            let left = u64::try_from(rest.len()).expect("a short list");
            all.push(rest.swap_remove(usize::try_from(source.below(left)).expect("an index into it")));
        }
        all
    }

    /// Injects the fault, holds it, undoes it, and waits until the cluster serves requests again.
    ///
    /// # Panics
    /// If the cluster does not recover.
    pub async fn inject(self, cluster: &mut Cluster, load: &Load, hold: Duration) {
        match self {
            Self::Kill(target) => {
                let member = find(cluster, target).await;
                cluster[member].kill();
                tokio::time::sleep(hold).await;
                cluster.launch(member).await;
            }
            Self::Stop(target) => {
                let member = find(cluster, target).await;
                cluster[member].stop("TERM").await;
                tokio::time::sleep(hold).await;
                cluster.launch(member).await;
            }
            Self::KillAll => kill_all(cluster, hold).await,
            Self::RestartAll => patient::restart_all(cluster, load).await,
            Self::Pause(target) => {
                let member = find(cluster, target).await;
                cluster[member].signal("STOP");
                tokio::time::sleep(hold).await;
                cluster[member].signal("CONT");
            }
            Self::CutOff(_) | Self::Deafen(_) | Self::Silence(_) | Self::PartAll | Self::Slow => {
                self.inject_network_fault(cluster).await;
                tokio::time::sleep(hold).await;
                cluster.network().heal();
            }
            Self::BlockPort(target) => {
                let member = find(cluster, target).await;
                cluster.network().block_port(cluster.numbers().len(), member);
                if target == FaultTarget::Leader {
                    cluster.leader_other_than(member).await;
                }
                tokio::time::sleep(hold).await;
                cluster.network().heal();
            }
            Self::FeignDeath => {
                let leader = cluster.leader().await;
                cluster.network().feign_death(cluster.numbers().len(), leader);
                tokio::time::sleep(hold).await;
                cluster.network().heal();
            }
            Self::Disconnect(target) => impatient::disconnect(cluster, target, hold).await,
            Self::Strand(target) => stranded::strand(cluster, target).await,
            Self::Compact(target) => {
                let member = find(cluster, target).await;
                load.compact(cluster, member).await;
            }
            Self::KillCompacting(target) => {
                let member = find(cluster, target).await;
                load.compact(cluster, member).await;
                cluster[member].kill();
                tokio::time::sleep(hold).await;
                cluster.launch(member).await;
            }
            Self::Defragment(target) => {
                let member = find(cluster, target).await;
                let mut maintenance = cluster[member].maintenance();
                let done = maintenance.defragment(api::etcdserverpb::DefragmentRequest {}).await;
                done.expect("a member that serves can defragment");
            }
            Self::Flap(target) => flap(cluster, target, hold).await,
            Self::StallDisk(target) => disks::stall(cluster, target, hold).await,
            Self::FillDisk => disks::fill(cluster, load).await,
            Self::Wipe => disks::wipe(cluster, load).await,
            Self::SetClocks => {
                cluster.set_clocks(&WRONG_TIMES);
                tokio::time::sleep(hold).await;
                cluster.set_clocks(&[0]);
            }
            Self::Replace(target) => {
                let new = cluster.grow().await;
                load.add_member(cluster[new].client_url());
                // An election may have given the new member the role of the target, and it may keep that role.
                let mut candidates = [find(cluster, target).await].into_iter().chain(cluster.running());
                let old = candidates.find(|old| *old != new).expect("the cluster has grown");
                cluster.shrink(old).await;
            }
        }
        load.goes_on(RECOVERY_WRITES).await;
    }

    /// Injects a network fault.
    async fn inject_network_fault(self, cluster: &Cluster) {
        let members = cluster.numbers().len();
        let network = cluster.network();
        match self {
            Self::CutOff(target) => {
                let member = find(cluster, target).await;
                let mut few = cluster.running();
                few.retain(|other| *other != member);
                few.truncate((few.len() / 2).saturating_sub(1));
                few.push(member);
                network.part(members, &few);
            }
            Self::Deafen(target) => {
                let deaf = find(cluster, target).await;
                for other in cluster.numbers().filter(|other| *other != deaf) {
                    network.set(other, deaf, Weather::BLOCKED);
                }
            }
            Self::Silence(target) => {
                let mute = find(cluster, target).await;
                for other in cluster.numbers().filter(|other| *other != mute) {
                    network.set(mute, other, Weather::BLOCKED);
                }
            }
            Self::PartAll => network.set_everywhere(members, Weather::BLOCKED),
            _ => {
                // Slow enough to matter, but not so slow that heartbeats exceed the election timeout.
                let is_patient = cluster.shape().election >= Duration::from_secs(1);
                let delay = Duration::from_millis(if is_patient { 200 } else { 60 });
                network
                    .set_everywhere(members, Weather { delay, lost_percent: LOST_PERCENT, ..Weather::FINE });
            }
        }
    }
}

async fn find(cluster: &Cluster, target: FaultTarget) -> usize {
    match target {
        FaultTarget::Leader => cluster.leader().await,
        FaultTarget::Follower => cluster.follower().await,
    }
}

async fn kill_all(cluster: &mut Cluster, hold: Duration) {
    let members = cluster.running();
    for member in &members {
        cluster[*member].kill();
    }
    tokio::time::sleep(hold).await;
    for member in &members {
        cluster.begin(*member).await;
    }
    for member in members {
        cluster[member].serves().await;
    }
}

async fn flap(cluster: &Cluster, target: FaultTarget, hold: Duration) {
    let member = find(cluster, target).await;
    let times = 8;
    for _ in 0..times {
        for other in cluster.numbers().filter(|other| *other != member) {
            cluster.network().set_between(member, other, Weather::BLOCKED);
            cluster.network().cut(member, other);
        }
        tokio::time::sleep(hold / times / 4).await;
        cluster.network().heal();
        tokio::time::sleep(hold / times).await;
    }
}
