//! One run: a cluster is founded, suffers faults under load, and must then recover.

use std::sync::Arc;

use server::ClusterState;
use tokio::task::JoinSet;

use crate::clients::watches::Watcher;
use crate::clients::{Caller, keys, leases};
use crate::faults::{Injector, auto_join};
use crate::operator::Operator;
use crate::trace::{self, check, note};
use crate::world::{World, timeout, until};
use crate::{standby, system};

/// Runs a seed in the current directory, and ends the process with the verdict.
pub(crate) fn run(seed: u64, is_printed: bool) -> ! {
    system::begin(seed);
    trace::begin(is_printed);
    let world = World::new(seed);
    note!("seed {seed}: {:?}", world.scenario);
    if world.scenario.standbys.is_empty() {
        world.run(plan(world));
    } else {
        world.run(standby::plan(world));
    }
    unreachable!("the plan ends the process")
}

async fn plan(world: &'static World) {
    let (scenario, operator) = (&world.scenario, Operator(world));
    let founders: Vec<_> = (0..scenario.founders).map(|_| world.add_machine()).collect();
    founders.iter().for_each(|machine| machine.enable(&founders, ClusterState::New));
    if scenario.auto_join && founders.len() >= 3 && world.chance(30) {
        operator.in_time("the founding", auto_join::lose_founder(world)).await;
    }
    // Some clusters are founded under faults.
    if world.chance(80) {
        operator.settle().await;
    }

    let (clients, watchers) = start_clients(world);
    Injector::new(world).run().await;
    stop_clients(world, clients).await;
    check_end(world, &watchers).await;
}

/// Starts the clients. The watchers go on to the end of the run.
pub(crate) fn start_clients(world: &'static World) -> (JoinSet<()>, Vec<Arc<Watcher>>) {
    let (scenario, mut clients) = (&world.scenario, JoinSet::new());
    for number in 1..=scenario.key_clients {
        clients.spawn(keys::run(Caller::new(world, format!("client {number}"))));
    }
    for number in 1..=scenario.lease_holders {
        clients.spawn(leases::run(Caller::new(world, format!("holder {number}"))));
    }
    let watchers: Vec<_> =
        (1..=scenario.watchers).map(|number| Watcher::new(world, format!("watcher {number}"))).collect();
    for watcher in &watchers {
        tokio::spawn(watcher.clone().run());
    }
    (clients, watchers)
}

/// Stops the clients, and waits for the end of their leases.
pub(crate) async fn stop_clients(world: &'static World, mut clients: JoinSet<()>) {
    let scenario = &world.scenario;
    clients.shutdown().await;
    note!("the clients have stopped");

    // A new leader adds an election timeout to each lease, and repeats an expiry that has timed out.
    let limit = leases::TTL_MAX * 1100 + 2 * scenario.election + scenario.request_timeout();
    timeout(limit, until(|| world.history.get().live_leases().is_empty())).await;
    let live = world.history.get().live_leases();
    check!(
        live.is_empty(),
        "no progress: the leases {live:x?} have not ended {limit} ms after their last renewal"
    );
}

/// Checks the final state, and ends the run.
pub(crate) async fn check_end(world: &'static World, watchers: &[Arc<Watcher>]) {
    let operator = Operator(world);
    operator.in_time("the comparison of hashes", operator.compare_hashes()).await;
    let last = world.history.get().last();
    let orphans = world.history.get().range(&("l".into(), "m".into()), last);
    let live = world.history.get().live_leases();
    check!(orphans.iter().all(|kv| live.contains(&kv.lease)), "keys outlive their leases: {orphans:?}");
    operator.in_time("a watch", until(|| watchers.iter().all(|watcher| watcher.has_reached(last)))).await;
    trace::pass();
}
