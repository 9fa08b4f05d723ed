//! A run with standbys: under load and faults, the clusters take over from each other again and again.
//!
//! Clients use all members of all clusters, and all clusters must apply one [`History`](crate::history::History). Two
//! clusters that took writes would break it.

mod fences;
mod roles;

use api::etcdrs::v1::{StandbyChangeResponse, StandbyFollowRequest, StandbyPromoteRequest};
use futures_util::future::join_all;
use server::ClusterState;
use tokio::task::JoinSet;

pub(crate) use self::roles::Roles;
use crate::clients::{self, Caller};
use crate::faults::{self, links};
use crate::grpc::Client;
use crate::machine::Machine;
use crate::network::{CLIENT_PORT, OPERATOR, url};
use crate::operator::Operator;
use crate::trace::{self, check, note};
use crate::world::{World, sleep, timeout, until};
use crate::{run, system};

/// The seeds from this one on have standbys.
pub(crate) const FIRST_SEED: u64 = 1_000_000_000;
/// How long the operator waits for a promotion.
const PATIENCE: u64 = 20_000;

pub(crate) async fn plan(world: &'static World) {
    let operator = Operator(world);
    let founders: Vec<_> = (0..world.scenario.founders).map(|_| world.add_machine()).collect();
    founders.iter().for_each(|machine| machine.enable(&founders, ClusterState::New));
    operator.settle().await;
    let early = (!world.scenario.has_etcd).then(|| run::start_clients(world));
    sleep(world.skewed(2000)).await;

    let end = system::now() + 2 * world.scenario.duration;
    for (cluster, members) in (1..).zip(&world.scenario.standbys) {
        start_standby(world, cluster, *members);
    }
    let (clients, watchers) = early.unwrap_or_else(|| run::start_clients(world));
    // Some standbys are founded under faults.
    if world.chance(80) {
        operator.settle().await;
    }
    let swap = async {
        while system::now() < end {
            sleep(world.skewed(2000)).await;
            if world.chance(20) {
                fences::fence_for_a_while(world).await;
            }
            promote_some(world).await;
            // The old source and its clients are left alone for a while.
            sleep(world.skewed(4000)).await;
            follow_primary(world).await;
        }
    };
    let disturb = async {
        while timeout(
            end.saturating_sub(system::now()),
            sleep(world.number(1..=world.scenario.fault_interval)),
        )
        .await
        .is_some()
        {
            disturb(world, world.pick(&world.machines())).await;
        }
    };
    tokio::join!(biased; swap, disturb);
    note!("no fault is active");

    // Whatever has failed, repeated commands finish it, and then one more promotion succeeds.
    let settle = async || {
        let followed = async {
            while !(fences::give_up(world).await && follow_primary(world).await) {
                sleep(world.scenario.heartbeat).await;
            }
        };
        operator.in_time("`standby follow`", followed).await;
        operator.settle().await;
    };
    // An attempt may still be in progress.
    operator.in_time("an attempt to promote", until(|| !world.history.get().roles.is_promoting())).await;
    settle().await;
    let standby = world.pick(&standbys(world));
    let source = world.history.get().roles.primary;
    let promoted = async {
        while !promote(world, world.pick(&members_of(world, standby)), PATIENCE).await {
            sleep(world.scenario.heartbeat).await;
        }
    };
    operator.in_time("`standby promote`", promoted).await;
    fences::check_sealed(world, source).await;
    settle().await;
    let forces = world.chance(40);
    if forces && world.chance(50) {
        fences::force(world, Some(clients)).await;
        trace::pass();
    }
    run::stop_clients(world, clients).await;
    if forces {
        fences::force(world, None).await;
        trace::pass();
    }

    // A promotion may have missed the last compaction, and hashes are compared only after equal ones.
    let mut caller = Caller::patient(world, "operator", Client::of_any(world, OPERATOR));
    let seen = world.history.get().seen;
    drop(caller.compact_at(seen).await);
    run::check_end(world, &watchers).await;
}

/// Starts all members with the same flags.
fn start_standby(world: &'static World, cluster: usize, members: usize) {
    let seen = world.history.get().seen;
    world.history.get().roles.add_standby(seen);
    let machines: Vec<_> = (0..members).map(|_| world.add_machine_to(cluster)).collect();
    for machine in &machines {
        machine.enable(&machines[..1], ClusterState::New);
        let source = urls_of(world, 0);
        let config = &mut machine.state.get().config;
        config.auto_join = true;
        config.standby.of = source;
    }
}

fn members_of(world: &World, cluster: usize) -> Vec<&'static Machine> {
    world.machines().into_iter().filter(|machine| machine.cluster == cluster).collect()
}

fn urls_of(world: &World, cluster: usize) -> Vec<String> {
    members_of(world, cluster).iter().map(|machine| url(machine.number, CLIENT_PORT)).collect()
}

/// The clusters that have not taken over last.
fn standbys(world: &World) -> Vec<usize> {
    let primary = world.history.get().roles.primary;
    (0..=world.scenario.standbys.len()).filter(|cluster| *cluster != primary).collect()
}

/// Injects one fault, and returns when it has ended.
async fn disturb(world: &'static World, target: &'static Machine) {
    let fault = world.pick(&world.scenario.faults);
    let millis = faults::duration(world);
    note!("FAULT {fault:?} of {target} for {millis} ms");
    let mut witness = JoinSet::new();
    if world.chance(40) {
        witness.spawn(clients::witness(world, target));
    }
    faults::disturb(world, fault, target, millis).await;
}

/// Promotes one standby, or two at the same time. Most attempts meet a fault at some step after their beginning.
async fn promote_some(world: &'static World) {
    let mut chosen = standbys(world);
    if world.chance(50) {
        chosen = vec![world.pick(&chosen)];
    }
    let promoters: Vec<_> = chosen.iter().map(|cluster| world.pick(&members_of(world, *cluster))).collect();
    let step = world.scenario.latency + world.scenario.disk_delay;
    let latency = world.scenario.latency;
    // A new standby would refuse to copy a fenced source.
    if !world.history.get().roles.are_all_founded() {
        return;
    }
    let mut fault = JoinSet::new();
    if world.chance(20) {
        fault.spawn(cut_off(world, world.pick(&members_of(world, chosen[0]))));
    }
    let target = if world.chance(40) { promoters[0] } else { world.pick(&world.machines()) };
    let (begun, has_begun) = tokio::sync::oneshot::channel::<()>();
    let injects = world.chance(70);
    fault.spawn(async move {
        let attempt = async {
            while !world.history.get().roles.is_promoting() {
                sleep(1).await;
            }
        };
        tokio::select! {
            biased;
            _ = has_begun => {}
            () = attempt, if injects => {
                sleep(world.number(0..=12 * step)).await;
                trace::count("faults during a promotion");
                disturb(world, target).await;
            }
        }
    });
    let promote = async |machine| {
        let patience = if world.chance(10) { world.number(1..=80 * latency) } else { PATIENCE };
        promote(world, machine, patience).await
    };
    join_all(promoters.into_iter().map(promote)).await;
    drop(begun);
    while fault.join_next().await.is_some() {}
}

/// Cuts a member off from its own cluster alone. It misses the promotion, and still reaches clients and the source.
async fn cut_off(world: &'static World, target: &'static Machine) {
    let millis = world.number(2..=8) * world.scenario.election;
    note!("FAULT: {target} is cut off from its cluster for {millis} ms");
    let others = members_of(world, target.cluster).into_iter().map(|machine| machine.number);
    let routes: Vec<_> = others.flat_map(|other| [(other, target.number), (target.number, other)]).collect();
    links::hold(world, &routes, system::now() + millis);
    timeout(millis, async {
        clients::witness(world, target).await;
        sleep(millis).await;
    })
    .await;
}

async fn promote(world: &'static World, machine: &'static Machine, patience: u64) -> bool {
    note!("the operator promotes cluster {} at {machine}", machine.cluster);
    let mut client = Client::new(world, OPERATOR, machine);
    let response = client.call("Store/StandbyPromote", &StandbyPromoteRequest::default(), patience).await;
    note!("the promotion at {machine} returns {response:?}");
    let is_new = |response: &StandbyChangeResponse| response.changed;
    let has_taken_over = world.history.get().roles.primary == machine.cluster;
    check!(
        has_taken_over || !response.as_ref().is_ok_and(is_new),
        "a promotion has succeeded without effect"
    );
    response.is_ok()
}

/// Tells all other clusters to follow the one that has taken over last. Returns whether all do.
async fn follow_primary(world: &'static World) -> bool {
    let primary = world.history.get().roles.primary;
    let request = StandbyFollowRequest { source: urls_of(world, primary) };
    let follow = async |cluster| {
        let machine = world.pick(&members_of(world, cluster));
        let mut client = Client::new(world, OPERATOR, machine);
        let patience = 2 * world.scenario.request_timeout();
        let response = client.call::<StandbyChangeResponse>("Store/StandbyFollow", &request, patience).await;
        note!("`follow` of cluster {primary} at {machine} returns {response:?}");
        response.is_ok()
    };
    join_all(standbys(world).into_iter().map(follow)).await.into_iter().all(|follows| follows)
}
