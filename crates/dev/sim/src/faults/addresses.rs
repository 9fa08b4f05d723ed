//! A member cannot be called, or cannot call. The other faults of the run go on meanwhile.

use super::{Fault, Injector, disturb, duration, links};
use crate::machine::{End, Machine};
use crate::network::{PEER_PORT, url};
use crate::operator::Operator;
use crate::trace::{self, check, note};
use crate::world::{World, sleep};

impl Injector {
    /// Returns whether the fault has begun.
    pub(super) async fn break_address(&mut self, fault: Fault, target: &'static Machine) -> bool {
        let world = self.world;
        // By default some member must be able to call each other one.
        let needed = if fault == Fault::Move || world.scenario.skips_url_verification { 2 } else { 3 };
        if !self.change.is_empty() || world.voters().len() < needed || target.is_leaving() {
            return false;
        }
        self.calm().await;
        note!("FAULT {fault:?} of {target}");
        if fault == Fault::Move {
            self.change.spawn(run_elsewhere(world, target));
        } else {
            self.change.spawn(run_one_way(world, target));
        }
        true
    }
}

async fn run_elsewhere(world: &'static World, target: &'static Machine) {
    let listen_at = async |port| {
        let _outage = target.interrupt(world.pick(&[End::Stop, End::Kill, End::PowerLoss])).await;
        target.state.get().config.listen_peer_urls = vec![url(target.number, port)];
    };
    listen_at(PEER_PORT + 10).await;
    if world.scenario.skips_url_verification {
        restart_and_serve(world).await;
        trace::count("moved members that served");
    } else {
        sleep(duration(world)).await;
        check!(!target.is_serving(), "{target} serves although no member can call it");
    }
    listen_at(PEER_PORT).await;
}

async fn run_one_way(world: &'static World, target: &'static Machine) {
    let mut routes = links::routes_of(world, target);
    routes.retain(|(from, _)| *from == target.number);
    routes.iter().for_each(|route| world.network.get().link(*route).drops_connects = true);
    restart_and_serve(world).await;
    routes.iter().for_each(|route| world.network.get().link(*route).drops_connects = false);
}

/// Restarts some member, and waits until each has served a write and a linearizable read.
async fn restart_and_serve(world: &'static World) {
    sleep(duration(world)).await;
    let end = world.pick(&[Fault::Stop, Fault::Kill, Fault::PowerLoss]);
    disturb(world, end, world.pick(&world.members()), duration(world)).await;
    for member in world.members() {
        Operator(world).await_service(member).await;
    }
}
