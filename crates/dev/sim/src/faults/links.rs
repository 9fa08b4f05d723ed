//! Faults of the network.

use super::Fault;
use crate::machine::Machine;
use crate::network::{CLIENTS, OPERATOR, Route};
use crate::system;
use crate::trace::note;
use crate::world::{World, sleep};

/// Injects a fault around machine `target`, and returns when it has ended.
pub(super) async fn disturb(world: &'static World, fault: Fault, target: usize, millis: u64) {
    let until = system::now() + millis;
    let mut others: Vec<usize> = world.machines().iter().map(|machine| machine.number).collect();
    others.retain(|other| *other != target);
    // Mostly the clients still reach the member, which must not answer them wrongly.
    others.extend(world.chance(15).then_some(CLIENTS));
    let inward: Vec<Route> = others.iter().map(|other| (*other, target)).collect();
    let outward: Vec<Route> = others.iter().map(|other| (target, *other)).collect();
    match fault {
        Fault::Isolate => {
            let routes = world.pick(&[[&inward, &outward], [&inward, &outward], [&inward; 2], [&outward; 2]]);
            routes.into_iter().for_each(|routes| hold(world, routes, until));
        }
        Fault::Partition => {
            let (mut near, far): (Vec<usize>, Vec<usize>) = others.iter().partition(|_| world.chance(40));
            // A machine in neither group reaches both.
            near.retain(|_| world.chance(60));
            near.push(target);
            note!("{near:?} are cut off from {far:?}");
            let routes = near.iter().flat_map(|a| far.iter().flat_map(move |b| [(*a, *b), (*b, *a)]));
            hold(world, &routes.collect::<Vec<_>>(), until);
        }
        Fault::SlowLinks => {
            let latency = 1 + world.skewed(world.scenario.election);
            for route in inward.iter().chain(&outward).filter(|_| world.chance(70)) {
                let mut network = world.network.get();
                network.link(*route).slow_until = until;
                network.link(*route).slow_latency = latency;
            }
            sleep(latency).await;
        }
        Fault::HoldConnections => {
            for pipe in pipes(world, target).into_iter().filter(|_| world.chance(35)) {
                world.network.get().hold(pipe, until - world.skewed(millis) / 2);
            }
        }
        Fault::ResetConnections => {
            let share = world.pick(&[10, 30, 100]);
            pipes(world, target)
                .into_iter()
                .filter(|_| world.chance(share))
                .for_each(|pipe| world.network.get().reset(pipe));
        }
        Fault::LookDead => {
            if world.chance(70) {
                hold(world, &inward, until);
                sleep(world.number(0..=world.scenario.heartbeat)).await;
            }
            let mut network = world.network.get();
            inward.iter().for_each(|route| network.link(*route).refused_until = until);
            for (pipe, _) in network.pipes().into_iter().filter(|(_, route)| inward.contains(route)) {
                network.reset(pipe);
            }
        }
        _ => unreachable!("{fault:?} is no fault of the network"),
    }
    sleep(millis).await;
}

/// The routes between a machine and the others.
pub(super) fn routes_of(world: &World, machine: &Machine) -> Vec<Route> {
    let others =
        world.machines().into_iter().map(|other| other.number).filter(|other| *other != machine.number);
    others.flat_map(|other| [(other, machine.number), (machine.number, other)]).collect()
}

pub(crate) fn hold(world: &World, routes: &[Route], until: u64) {
    let mut network = world.network.get();
    for route in routes {
        let link = network.link(*route);
        link.held_until = link.held_until.max(until);
    }
}

/// The pipes from and to a machine.
fn pipes(world: &World, machine: usize) -> Vec<usize> {
    let is_chosen = |(from, to): Route| [from, to].contains(&machine) && ![from, to].contains(&OPERATOR);
    world
        .network
        .get()
        .pipes()
        .into_iter()
        .filter(|(_, route)| is_chosen(*route))
        .map(|(pipe, _)| pipe)
        .collect()
}
