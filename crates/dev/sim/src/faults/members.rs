//! Faults in which members come, go or lose data, with the steps that docs/recovery.md gives an operator.

use api::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest,
    MemberRemoveResponse,
};
use futures_util::future::join_all;
use prost::Message;
use server::ClusterState;

use super::{Fault, Injector, auto_join};
use crate::machine::{End, Machine};
use crate::operator::Operator;
use crate::rules::Rules;
use crate::scenario::OBSERVERS_MAX;
use crate::system;
use crate::trace::{check, note};
use crate::world::{World, sleep, until};

impl Injector {
    /// Starts a change of the membership, unless one is in progress. Returns whether it did.
    pub(super) async fn change_members(&mut self, fault: Fault, target: &'static Machine) -> bool {
        let world = self.world;
        let count = self.world.voters().len();
        let is_possible = match fault {
            Fault::AddMember => count < 5,
            Fault::RemoveMember => count > 1 || target.is_observer(),
            Fault::LoseDisks => count > 2 || target.is_observer(),
            Fault::LoseMajority => count > 1 && world.scenario.auto_join,
            _ => true,
        };
        if !is_possible || !self.change.is_empty() || target.is_leaving() {
            return false;
        }
        self.backup = None;
        world.rules.get().forget_voters();
        if matches!(fault, Fault::Restore | Fault::ForceNewCluster) {
            *world.rules.get() = Rules::default();
        }
        note!("FAULT {fault:?} of {target}");
        match fault {
            Fault::AddMember => {
                let has_room = world.scenario.observers > 0 && world.observers().len() < OBSERVERS_MAX;
                self.change.spawn(add(world, has_room && world.chance(40)))
            }
            Fault::RemoveMember => self.change.spawn(remove(world, target)),
            Fault::LoseDisks => {
                self.calm().await;
                if !world.scenario.auto_join {
                    self.change.spawn(replace(world, target))
                } else if auto_join::replace_sole_founder(world).await {
                    return true;
                } else {
                    self.change.spawn(auto_join::replace(world, target))
                }
            }
            Fault::LoseMajority => {
                self.calm().await;
                self.change.spawn(auto_join::lose_majority(world))
            }
            Fault::Restore => {
                // The snapshot needs a state that has run.
                self.calm().await;
                self.change.spawn(super::restore::restore_cluster(world))
            }
            _ => self.change.spawn(force_new_cluster(world)),
        };
        true
    }

    /// Also waits until the leadership stays where it is.
    pub(super) async fn calm_with_steady_leader(&mut self) {
        self.calm().await;
        Operator(self.world).wait_for_highest_priority().await;
    }

    /// Copies the disks of a member, or puts an earlier copy back. Returns whether it put one back.
    ///
    /// The member forgets votes and acknowledged entries, so no guarantee holds if another fault comes before it has
    /// caught up.
    pub(super) async fn roll_back(&mut self) -> bool {
        let world = self.world;
        let operator = Operator(self.world);
        if world.voters().len() < 3 || !self.change.is_empty() {
            return false;
        }
        self.calm_with_steady_leader().await;
        let Some((machine, disks)) = self.backup.take() else {
            let machine = world.pick(&world.members());
            let _outage = machine.take_down(End::Stop).await;
            self.backup = Some((machine, machine.state.get().disks.after_crash()));
            return false;
        };
        if operator.leader().await.is_none_or(|leader| leader.number == machine.number) {
            return false;
        }
        note!("FAULT RollBack of {machine}");
        world.rules.get().forget_voters();
        let outage = machine.take_down(End::Kill).await;
        machine.state.get().disks = disks;
        drop(outage);
        operator.settle().await;
        true
    }

    /// Kills the leader of a healthy cluster. Returns whether it did.
    pub(super) async fn time_failover(&mut self) -> bool {
        let world = self.world;
        let operator = Operator(self.world);
        self.calm_with_steady_leader().await;
        let can_fail_over = world.scenario.immediate_failover && world.voters().len() >= 3;
        let Some(leader) = operator.leader().await.filter(|_| can_fail_over) else { return false };
        note!("FAULT TimedFailover of {leader}");
        let _outage = leader.take_down(End::Kill).await;
        let killed = system::now();
        while operator.leader().await.is_none() {
            // An ordinary election begins an election timeout after the last heartbeat, or later.
            let waited = system::now() - killed;
            check!(
                waited < world.scenario.election,
                "no progress: a killed leader is not replaced after {waited} ms"
            );
        }
        true
    }
}

/// Makes one attempt of a change through a random member.
async fn attempt<R: Message + Default>(world: &'static World, method: &str, request: &impl Message) {
    let machine = world.pick(&world.machines());
    match Operator(world).call::<R>(machine, method, request).await {
        Ok(_) => note!("operator has made {method} on {machine}"),
        Err(error) => {
            note!("operator fails with {method} on {machine}: {error}");
            sleep(world.scenario.heartbeat).await;
        }
    }
}

/// Adds the observers. A sole founder with `--auto-join` mostly gets two more voters first.
pub(super) async fn add_initial(world: &'static World) {
    let scenario = &world.scenario;
    if scenario.auto_join && scenario.founders == 1 && world.chance(70) {
        add(world, false).await;
        add(world, false).await;
    }
    for _ in 0..scenario.observers {
        add(world, true).await;
    }
}

/// Runs `member add` until the cluster lists the machine.
pub(super) async fn announce(world: &'static World, machine: &Machine, is_learner: bool) {
    let request = MemberAddRequest { peer_ur_ls: vec![machine.peer_url()], is_learner };
    while Operator(world).find(machine).await.is_none() {
        attempt::<MemberAddResponse>(world, "Cluster/MemberAdd", &request).await;
    }
}

pub(super) async fn add(world: &'static World, is_observer: bool) {
    let operator = Operator(world);
    let machine = world.add_machine();
    machine.state.get().config.observer = is_observer;
    if world.scenario.auto_join {
        return auto_join::add(world, machine).await;
    }
    let is_learner = is_observer || world.chance(50);
    announce(world, machine, is_learner).await;
    machine.enable(&world.members(), ClusterState::Existing);
    operator.await_ready(machine).await;
    while let Some(learner) = operator.find(machine).await.filter(|member| member.is_learner && !is_observer)
    {
        attempt::<MemberPromoteResponse>(
            world,
            "Cluster/MemberPromote",
            &MemberPromoteRequest { id: learner.id },
        )
        .await;
    }
}

pub(super) async fn remove(world: &'static World, machine: &'static Machine) {
    // Without ids, a member with --auto-join would add itself again.
    until(|| !world.scenario.auto_join || machine.has_ids()).await;
    machine.state.get().is_leaving = true;
    while let Some(member) = Operator(world).find(machine).await {
        attempt::<MemberRemoveResponse>(
            world,
            "Cluster/MemberRemove",
            &MemberRemoveRequest { id: member.id },
        )
        .await;
    }
    // A removed member that keeps running must do no harm.
    sleep(world.skewed(3000)).await;
    machine.retire().await;
}

async fn replace(world: &'static World, machine: &'static Machine) {
    let outage = machine.take_down(End::PowerLoss).await;
    machine.state.get().is_leaving = true;
    machine.lose_disks();
    if !machine.state.get().config.initial_cluster.contains(',') {
        // With its first flags, the sole initial member bootstraps a new cluster if no call reaches it in time.
        machine.enable(&world.machines(), ClusterState::Existing);
    }
    drop(outage);
    sleep(world.number(0..=3 * world.scenario.election)).await;
    check!(!machine.is_serving(), "{machine} serves although it has lost its data");
    remove(world, machine).await;
    add(world, machine.is_observer()).await;
}

async fn force_new_cluster(world: &'static World) {
    let machines = world.members();
    let outages = join_all(machines.iter().map(|machine| machine.take_down(End::PowerLoss))).await;
    // The longest log has all acknowledged writes.
    let survivor =
        machines.iter().max_by_key(|machine| machine.state.get().disks.log.last()).expect("a member");
    if survivor.state.get().disks.log.last().is_none() {
        // The cluster was not founded yet. As in etcd, the flag has no effect on a member without data.
        return;
    }
    note!("{survivor} forces a new cluster");
    survivor.state.get().config.force_new_cluster = true;
    survivor.state.get().config.observer = false;
    join_all(machines.iter().filter(|machine| machine.number != survivor.number).map(|lost| lost.retire()))
        .await;
    drop(outages);
    until(|| survivor.is_serving()).await;
    for _ in 1..machines.len().min(3) {
        add(world, false).await;
    }
}
