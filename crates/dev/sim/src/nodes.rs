//! Runs with bare `raftlog::Node`s, as an embedder has them. Only these use raftlog's roster; the server has its own guard.
//!
//! Each round replaces one member while links, processes and disks fail. The member is removed, and may lose its disks
//! and return under its old id before that. A round begins in a healthy cluster, because the roster protects only
//! members that have heard of the first log.

mod digest;
mod program;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use raftlog::{Change, Member};
use tokio::task::JoinSet;

pub(crate) use self::program::run_node;
use crate::faults::{self, Fault};
use crate::machine::{End, Machine};
use crate::operator::Operator;
use crate::scenario::Scenario;
use crate::system;
use crate::trace::{self, check, note};
use crate::world::{World, sleep, timeout, until};

/// The seeds from here on run bare nodes.
pub(crate) const FIRST_SEED: u64 = 2_000_000_000;

/// What the nodes and their operator tell each other. A node is called only from its own process, where it has its own
/// clock. The id of a node is the number of its machine.
#[derive(Default)]
pub(crate) struct Board {
    /// The `bootstrap` list of each founder that still has one.
    bootstrap: BTreeMap<u64, BTreeMap<u64, Member>>,
    /// The digest after each entry, from the first node that has applied the entry.
    digests: BTreeMap<u64, u64>,
    /// The index of each applied command.
    commands: BTreeMap<String, u64>,
    /// The highest index of an acknowledged command.
    acknowledged: u64,
    /// When each node began its last successful pair of a write and a read.
    served: BTreeMap<u64, u64>,
    /// The change that any leader is to make, with its command.
    wanted: Option<(Change, String)>,
    /// The commands of the changes that a leader has refused.
    refused: BTreeSet<String>,
    /// The nodes that have lost their disks, and those whose removal was requested.
    lost: BTreeSet<u64>,
    removed: BTreeSet<u64>,
    /// The nodes that have stopped for one of these two causes.
    stopped: BTreeSet<u64>,
}

fn id(machine: &Machine) -> u64 {
    machine.number as u64
}

fn member(machine: &Machine) -> Member {
    Member { peer_urls: vec![machine.peer_url()] }
}

/// Keeps the faults that need no server, and enough members to lose one.
pub(crate) fn adapt(scenario: &mut Scenario) {
    scenario.founders = scenario.founders.max(3);
    scenario.faults.retain(|fault| fault.is_disturbance() && *fault != Fault::MoveLeader);
    scenario.faults.extend([Fault::Isolate, Fault::Kill]);
}

pub(crate) async fn plan(world: &'static World) {
    let founders: Vec<_> = (0..world.scenario.founders).map(|_| world.add_machine()).collect();
    for founder in &founders {
        let list = founders.iter().map(|machine| (id(machine), member(machine))).collect();
        world.board().bootstrap.insert(id(founder), list);
        founder.state.get().is_enabled = true;
    }
    // The membership keeps changing, so only the rules about terms and logs apply.
    world.rules.get().learn_voters(world);
    world.rules.get().forget_voters();
    if world.chance(30) {
        disturb(world).await;
    }
    settle(world).await;
    for _ in 0..world.number(1..=3) {
        let target = world.pick(&world.machines());
        let replacement = tokio::spawn(replace(world, target));
        disturb(world).await;
        drop(Operator(world).in_time("a replacement", replacement).await);
        let has_stopped = until(|| world.board().stopped.contains(&id(target)));
        Operator(world).in_time("the stop of a removed node", has_stopped).await;
        target.retire().await;
        settle(world).await;
        add_again(world, target).await;
    }
    trace::pass();
}

/// Injects faults for a while, and returns when they have ended.
async fn disturb(world: &'static World) {
    let scenario = &world.scenario;
    let mut active = JoinSet::new();
    let end = system::now() + scenario.duration / 4;
    while system::now() < end {
        let fault = world.pick(&scenario.faults);
        let target = world.pick(&world.machines());
        let millis = faults::duration(world);
        note!("FAULT {fault:?} of {target} for {millis} ms");
        active.spawn(faults::disturb(world, fault, target, millis));
        sleep(world.number(1..=scenario.fault_interval)).await;
    }
    active.join_all().await;
    note!("no fault is active");
}

/// Waits until each node has served twice. The leader knows all logs after the first time, and the others after the second.
async fn settle(world: &'static World) {
    for _ in 0..2 {
        let begun = system::now();
        let has_served = |machine| world.board().served.get(&id(machine)) > Some(&begun);
        let all = until(|| world.machines().into_iter().all(has_served));
        Operator(world).in_time("a write and a read at each node", all).await;
    }
}

async fn replace(world: &'static World, old: &'static Machine) {
    sleep(world.skewed(world.scenario.duration / 4)).await;
    old.state.get().is_leaving = true;
    if world.chance(65) {
        lose_disks(world, old).await;
        until(|| world.board().stopped.contains(&id(old))).await;
    }
    world.board().removed.insert(id(old));
    change(world, Change::Remove { id: id(old) }).await;
    let new = world.add_machine();
    new.state.get().is_enabled = true;
    change(world, Change::AddLearner { id: id(new), member: member(new) }).await;
    change(world, Change::Promote { id: id(new) }).await;
}

/// Restarts a node with empty disks. If the others restart with it, only their disks know its first log.
async fn lose_disks(world: &'static World, target: &'static Machine) {
    let mut machines = world.machines();
    let share = world.pick(&[0, 50, 100]);
    machines.retain(|machine| id(machine) == id(target) || world.chance(share));
    let _outages = join_all(machines.into_iter().map(|machine| machine.take_down(End::PowerLoss))).await;
    note!("FAULT {target} loses its disks");
    target.lose_disks();
    world.board().lost.insert(id(target));
    if world.chance(50) {
        world.board().bootstrap.remove(&id(target));
    }
}

/// Asks the leaders for a change, and returns its command.
fn request(world: &World, change: Change) -> String {
    let command = format!("{change} at {}", system::now());
    note!("the operator wants: {command}");
    world.board().wanted = Some((change, command.clone()));
    command
}

async fn change(world: &World, change: Change) {
    let command = request(world, change);
    until(|| world.board().commands.contains_key(&command)).await;
    world.board().wanted = None;
}

/// Checks that a leader that has seen a removal refuses that id.
async fn add_again(world: &World, removed: &Machine) {
    let command = request(world, Change::AddLearner { id: id(removed), member: member(removed) });
    timeout(world.scenario.election, until(|| world.board().refused.contains(&command))).await;
    check!(!world.board().commands.contains_key(&command), "the id of {removed} was added again");
    world.board().wanted = None;
}
