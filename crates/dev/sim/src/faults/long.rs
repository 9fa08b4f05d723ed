//! Hangs, pauses and partitions that outlast all timeouts, and then end without a restart.

use super::links;
use crate::machine::{End, Machine};
use crate::operator::Operator;
use crate::system;
use crate::trace::{self, note};
use crate::world::{World, sleep};

/// In the runs of these seeds, the faults last for hours.
pub(crate) const SEEDS: std::ops::Range<u64> = 900_000_000..1_000_000_000;

#[derive(Clone, Copy, Debug)]
enum LongFault {
    HangingLog,
    HangingState,
    HangingDisks,
    Pause,
    Partition,
}

/// Strikes some members or all. One may restart into the fault, so that it takes that long to catch up.
pub(super) async fn strike(world: &'static World, leader: &'static Machine) {
    use LongFault::{HangingDisks, HangingLog, HangingState, Partition, Pause};
    let fault = world.pick(&[HangingLog, HangingLog, HangingState, HangingDisks, Pause, Partition]);
    let first = world.pick(&world.machines());
    let share = world.pick(&[0, 50, 100]);
    let mut victims = world.machines();
    victims.retain(|machine| machine.number == first.number || world.chance(share));
    let put = async || drop(Operator(world).caller(leader).put("k0".into(), 0).await);
    if first.number != leader.number && world.chance(50) {
        let _outage = first.take_down(End::Kill).await;
        put().await;
    }
    let until = system::now() + world.scenario.long_fault;
    trace::count(&format!("long fault: {fault:?}"));
    for machine in &victims {
        note!("FAULT {fault:?} of {machine} for {} ms", world.scenario.long_fault);
        match fault {
            HangingLog => machine.state.get().hangs_until = (until, 0),
            HangingState => machine.state.get().hangs_until = (0, until),
            HangingDisks => machine.state.get().hangs_until = (until, until),
            Pause => machine.state.get().pauses = 1,
            Partition => links::hold(world, &links::routes_of(world, machine), until),
        }
    }
    tokio::join!(biased; put(), sleep(world.scenario.long_fault));
    victims.into_iter().for_each(Machine::heal);
}
