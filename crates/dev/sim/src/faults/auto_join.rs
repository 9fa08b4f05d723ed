//! Members with `--auto-join` come and lose their disks. No operator helps them.

use futures_util::future::join_all;
use server::ClusterState;

use crate::machine::{End, Machine};
use crate::operator::Operator;
use crate::trace::{self, check, note};
use crate::world::{World, sleep, until};

/// Sets `--initial-cluster` as a chart does: to all voters, or to the founders that are left.
fn list(world: &'static World, machine: &Machine) {
    let voters = world.voters();
    let mut founders = world.voters();
    founders.retain(|voter| voter.number <= world.scenario.founders);
    let lists_all = world.scenario.lists_all || founders.is_empty();
    machine.enable(if lists_all { &voters } else { &founders }, ClusterState::New);
}

/// Lists all voters, unless the machine already lists one that keeps its data.
fn list_a_survivor(world: &'static World, machine: &Machine, lost: &[&Machine]) {
    let voters = world.voters();
    if !voters.iter().any(|voter| machine.lists(voter) && lost.iter().all(|lost| lost.number != voter.number))
    {
        machine.enable(&voters, ClusterState::New);
    }
}

/// Starts a new machine. If the list changes, the other voters are restarted meanwhile.
pub(super) async fn add(world: &'static World, machine: &'static Machine) {
    list(world, machine);
    if world.scenario.lists_all && !machine.is_observer() {
        for voter in world.voters().into_iter().rev().skip(1) {
            sleep(world.skewed(world.scenario.election)).await;
            list(world, voter);
            drop(voter.take_down(End::Stop).await);
        }
    }
    Operator(world).await_ready(machine).await;
}

async fn lose_disks(world: &'static World, machine: &'static Machine) {
    let _outage = machine.interrupt(world.pick(&[End::Kill, End::PowerLoss])).await;
    note!("{machine} loses its disks");
    machine.lose_disks();
    sleep(world.skewed(2 * world.scenario.election)).await;
}

/// A member loses its disks, perhaps again while it replaces itself.
pub(super) async fn replace(world: &'static World, machine: &'static Machine) {
    list_a_survivor(world, machine, &[machine]);
    lose_disks(world, machine).await;
    if world.chance(30) {
        sleep(world.skewed(4 * world.scenario.election)).await;
        lose_disks(world, machine).await;
    }
    Operator(world).await_ready(machine).await;
}

/// If a voter lists only itself, it may lose its disks, and must then learn of its cluster from the calls of the others.
/// No other fault may be active, because that rests on time. Returns whether it lost them.
pub(super) async fn replace_sole_founder(world: &'static World) -> bool {
    let voters = world.voters();
    let is_alone =
        |one: &&Machine| one.state.get().config.initial_cluster == format!("{one}={}", one.peer_url());
    let sole = voters.iter().copied().find(is_alone).filter(|_| voters.len() > 2 && world.chance(70));
    let Some(machine) = sole else { return false };
    trace::count("sole founders that lost their disks");
    lose_disks(world, machine).await;
    Operator(world).in_time("the return of a sole founder", until(|| machine.is_serving())).await;
    true
}

/// A founder loses its disks at about the time of the founding.
pub(crate) async fn lose_founder(world: &'static World) {
    sleep(3 * world.scenario.election + world.number(0..=400)).await;
    let machine = world.pick(&world.voters());
    trace::count("founders that lost their disks at once");
    lose_disks(world, machine).await;
    until(|| world.voters().iter().all(|voter| voter.is_serving())).await;
}

/// Detaches the disks of voters until no quorum is left. Later it attaches all of them again, or all but one.
pub(super) async fn lose_majority(world: &'static World) {
    let mut lost = world.voters();
    let voters = lost.len();
    let first = world.pick(&lost).number;
    lost.sort_by_key(|voter| (voter.number < first, voter.number));
    lost.truncate(voters.div_ceil(2));
    let outages = join_all(lost.iter().map(|machine| machine.take_down(End::PowerLoss))).await;
    let mut volumes = Vec::new();
    for machine in &lost {
        note!("the disks of {machine} are detached");
        list_a_survivor(world, machine, &lost);
        volumes.push((*machine, machine.detach_disks()));
    }
    drop(outages);
    sleep(world.number(1..=6 * world.scenario.election)).await;
    for machine in &lost {
        check!(!machine.has_ids(), "{machine} has joined or founded a cluster without a quorum");
    }
    if voters > 2 && world.chance(50) {
        volumes.pop();
    }
    let outages = join_all(volumes.iter().map(|(machine, _)| machine.take_down(End::Kill))).await;
    for (machine, volume) in volumes {
        note!("the disks of {machine} are back");
        machine.attach_disks(volume);
    }
    drop(outages);
    until(|| lost.iter().all(|machine| machine.is_serving())).await;
}
