//! One run: a cluster is founded, suffers faults under load, and must then recover.

use std::sync::Arc;

use futures_util::future::join_all;
use server::ClusterState;
use tokio::task::JoinSet;

use crate::clients::watches::{self, Watcher};
use crate::clients::{Caller, keys, leases, many_keys, users};
use crate::faults::{Injector, auto_join};
use crate::operator::Operator;
use crate::trace::{self, check, note};
use crate::world::{World, sleep, timeout, until};
use crate::{audit, nodes, standby, system};

/// Runs a seed in the current directory, and ends the process with the verdict.
pub(crate) fn run(seed: u64, is_printed: bool) -> ! {
    system::begin(seed);
    trace::begin(is_printed);
    let world = World::new(seed);
    note!("seed {seed}: {:?}", world.scenario);
    if world.has_nodes() {
        world.run(nodes::plan(world));
    } else if world.scenario.standbys.is_empty() {
        world.run(plan(world));
    } else {
        world.run(standby::plan(world));
    }
    unreachable!("the plan ends the process")
}

async fn plan(world: &'static World) {
    let scenario = &world.scenario;
    let operator = Operator(world);
    let founders: Vec<_> = (0..scenario.founders).map(|_| world.add_machine()).collect();
    founders.iter().for_each(|machine| machine.enable(&founders, ClusterState::New));
    if scenario.auto_join && founders.len() >= 3 && world.chance(30) {
        operator.in_time("the founding", auto_join::lose_founder(world)).await;
    }
    // Some clusters are founded under faults.
    if world.chance(80) || scenario.has_users {
        operator.settle().await;
    }
    if scenario.has_users {
        users::enable(world).await;
    }

    let (clients, watchers) = start_clients(world);
    Injector::new(world).run().await;
    stop_clients(world, clients).await;
    if scenario.snapshot_entries <= 10 && world.voters().len() > 2 && world.chance(20) {
        operator.read_after_snapshot().await;
    }
    check_end(world, &watchers).await;
}

/// Starts the clients. The watchers go on to the end of the run.
pub(crate) fn start_clients(world: &'static World) -> (JoinSet<()>, Vec<Arc<Watcher>>) {
    let scenario = &world.scenario;
    let mut clients = JoinSet::new();
    for number in 1..=scenario.key_clients {
        clients.spawn(keys::run(Caller::new(world, format!("client {number}"))));
    }
    for number in 1..=scenario.lease_holders {
        clients.spawn(leases::run(Caller::new(world, format!("holder {number}"))));
    }
    if scenario.has_many_keys {
        clients.spawn(many_keys::run(Caller::new(world, "bulk client".to_owned())));
    }
    // A standby may skip revisions.
    if scenario.compacts && scenario.standbys.is_empty() {
        clients.spawn(watches::watch_unchanged_key(world));
    }
    if scenario.has_users {
        clients.spawn(users::run(world));
    }
    if world.chance(15) {
        clients.spawn(async move {
            sleep(world.number(0..=scenario.duration)).await;
            timeout(2 * scenario.election, watches::catch_up_together(world)).await;
        });
    }
    let watchers: Vec<_> =
        (1..=scenario.watchers).map(|number| Watcher::new(world, format!("watcher {number}"))).collect();
    for watcher in &watchers {
        tokio::spawn(watcher.clone().run(world.pick(&world.endpoints())));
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
    operator.in_time("a watch", until(|| watchers.iter().all(|watcher| watcher.has_reached(last)))).await;
    operator.in_time("the audit log", audit::check(world, last)).await;
    if world.chance(15) {
        operator.in_time("a crowd of watchers", watches::catch_up_together(world)).await;
    }
    // A standby never stops watching.
    if world.scenario.standbys.is_empty() {
        watchers.iter().for_each(|watcher| watcher.stop());
        if world.chance(20) {
            operator.in_time("the end of a compaction", operator.compact_all()).await;
        }
        let idle = join_all(world.members().into_iter().map(|member| operator.await_idle(member)));
        operator.in_time("the return of the gauges to zero", idle).await;
    }
    trace::pass();
}
