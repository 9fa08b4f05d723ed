//! The moments at which [`lasting`] faults begin. The operator acts at once on what the members tell.

use api::etcdserverpb::{MemberRemoveRequest, MemberRemoveResponse, MoveLeaderRequest, MoveLeaderResponse};
use futures_util::future::join_all;
use server::ClusterState;

use super::lasting::{self, Fate, HANGING};
use super::{Injector, long, members};
use crate::machine::{End, Machine};
use crate::operator::Operator;
use crate::trace::{self, check, note};
use crate::world::{World, sleep, timeout, until};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scene {
    AnyMoment,
    /// The leader falls silent while it sends a snapshot.
    Snapshot,
    /// The leader fails as soon as a new member is ready.
    NewMember,
    /// A voter is dead, and the operator removes another one as soon as a new member allows it.
    Replacement,
    /// `move-leader` and `member remove` name the same member.
    TransferAndRemoval,
    /// All disks become equally slow, which is no reason for another leader.
    SlowDisks,
    /// All disks hang, so no member may be ready.
    HangingDisks,
    /// A [`long`] fault, after which all members must serve again.
    LongFault,
}

impl Scene {
    pub(crate) const CHOICES: &[Self] = &{
        use Scene::{
            AnyMoment as Any, HangingDisks, NewMember, Replacement, SlowDisks, Snapshot, TransferAndRemoval,
        };
        [
            Any,
            Any,
            Any,
            Any,
            Any,
            Any,
            Any,
            Snapshot,
            Snapshot,
            NewMember,
            Replacement,
            TransferAndRemoval,
            SlowDisks,
            HangingDisks,
            Self::LongFault,
            Self::LongFault,
        ]
    };

    pub(crate) fn founders(self) -> &'static [usize] {
        match self {
            Self::AnyMoment => &[2, 3, 3, 3, 3, 4, 5, 5],
            Self::NewMember | Self::TransferAndRemoval => &[2, 2, 2, 4],
            Self::LongFault => &[1, 3, 3, 3],
            Self::HangingDisks => &[1, 3],
            Self::Snapshot | Self::Replacement | Self::SlowDisks => &[3],
        }
    }
}

impl Injector {
    pub(super) async fn play(&mut self, scene: Scene) {
        let world = self.world;
        let operator = Operator(self.world);
        trace::count(&format!("scene: {scene:?}"));
        if scene == Scene::AnyMoment {
            return self.at_any_moment().await;
        }
        self.calm_with_steady_leader().await;
        let leader = operator.in_time("an election", operator.await_leader()).await;
        let mut followers = world.voters();
        followers.retain(|voter| voter.number != leader.number);
        note!("FAULT {scene:?} with the leader {leader}");
        world.rules.get().forget_voters();
        match scene {
            Scene::Snapshot => {
                begin_snapshot(world, leader, followers[0]).await;
                self.outlast(leader, world.pick(Fate::SILENT)).await;
            }
            Scene::NewMember => {
                operator.in_time("`member add`", members::add(world, false)).await;
                self.outlast(leader, Fate::draw(world)).await;
            }
            Scene::Replacement => replace(world, leader, followers[0], followers[1]).await,
            Scene::TransferAndRemoval => transfer_and_remove(world, leader, followers[0]).await,
            Scene::LongFault => long::strike(world, leader).await,
            Scene::SlowDisks => slow_disks(world, leader).await,
            Scene::HangingDisks | Scene::AnyMoment => hanging_disks(world, leader).await,
        }
    }

    async fn at_any_moment(&mut self) {
        let world = self.world;
        sleep(world.skewed(2 * world.scenario.election)).await;
        self.finish_change().await;
        // A founding may need all founders.
        if world.history.get().last() == 1 || !world.voters().iter().all(|voter| voter.has_ids()) {
            self.calm().await;
        }
        let leader = Operator(world).leader().await.filter(|_| world.chance(80));
        self.outlast(leader.unwrap_or_else(|| world.pick(&world.machines())), Fate::draw(world)).await;
    }
}

async fn put(world: &'static World, machine: &'static Machine) {
    drop(Operator(world).caller(machine).put("k0".into(), 0).await);
}

/// Returns at some step of a snapshot to `follower`.
async fn begin_snapshot(world: &'static World, leader: &'static Machine, follower: &'static Machine) {
    let outage = follower.take_down(End::Kill).await;
    for _ in 0..16 {
        put(world, leader).await;
    }
    drop(outage);
    let files = follower.state.get().config.data_dir.join("member");
    timeout(2000, until(|| raftlog::received_snapshot_bytes(&files).is_some())).await;
    sleep(world.number(0..=8 * world.scenario.latency)).await;
}

async fn removal_of(world: &'static World, machine: &Machine) -> MemberRemoveRequest {
    let operator = Operator(world);
    let member = operator.in_time("`member list`", operator.find(machine)).await;
    machine.state.get().is_leaving = true;
    MemberRemoveRequest { id: member.expect("the machine has a member").id }
}

async fn replace(
    world: &'static World,
    leader: &'static Machine,
    old: &'static Machine,
    dead: &'static Machine,
) {
    let operator = Operator(world);
    let new = world.add_machine();
    operator.in_time("`member add`", members::announce(world, new, false)).await;
    let members = world.members();
    let request = removal_of(world, old).await;
    let _outage = dead.take_down(End::Kill).await;
    // No leader can know of a failure earlier.
    sleep(world.scenario.election * 6 / 5).await;
    new.enable(&members, ClusterState::Existing);
    let removed = async {
        while let Err(error) =
            operator.call::<MemberRemoveResponse>(leader, "Cluster/MemberRemove", &request).await
            && !error.says("not found")
        {}
    };
    operator.in_time("`member remove`", removed).await;
    old.retire().await;
    lasting::demand_progress(world, &[leader, new]).await;
}

async fn transfer_and_remove(world: &'static World, leader: &'static Machine, other: &'static Machine) {
    let operator = Operator(world);
    let request = removal_of(world, other).await;
    // The leader handles both calls at once if it is not scheduled while the transfer arrives.
    let transfer = async {
        sleep(world.number(2..=3 * world.scenario.latency + 1)).await;
        leader.state.get().pauses = 1;
        let request = MoveLeaderRequest { target_id: request.id };
        let resume = async {
            sleep(5 * world.scenario.latency).await;
            leader.state.get().pauses = 0;
        };
        tokio::join!(biased; operator.call::<MoveLeaderResponse>(leader, "Maintenance/MoveLeader", &request), resume)
    };
    drop(
        tokio::join!(biased; operator.call::<MemberRemoveResponse>(leader, "Cluster/MemberRemove", &request), transfer),
    );
    operator.in_time("`member remove`", members::remove(world, other)).await;
    lasting::demand_progress(world, &world.voters()).await;
}

async fn slow_disks(world: &'static World, leader: &'static Machine) {
    let vote = || leader.state.get().disks.log.vote();
    let before = vote();
    world.machines().iter().for_each(|machine| machine.state.get().slow_sync = world.scenario.slow_sync);
    lasting::demand_progress(world, &world.voters()).await;
    check!(vote() == before, "the leadership has moved between equally slow disks");
    lasting::heal(world).await;
}

async fn hanging_disks(world: &'static World, leader: &'static Machine) {
    world.machines().iter().for_each(|machine| machine.state.get().slow_sync = HANGING);
    // Up to five seconds, a sync only counts as slow.
    tokio::join!(biased; put(world, leader), sleep(6500));
    let ready = join_all(world.members().into_iter().map(|member| Operator(world).is_ready(member))).await;
    check!(!ready.contains(&true), "members are ready although nothing is committed: {ready:?}");
    lasting::heal(world).await;
}
