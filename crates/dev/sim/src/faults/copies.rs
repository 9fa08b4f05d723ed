//! Copies of the members' disks run at other addresses, as after a restore of volumes into a test namespace.

use super::{Fault, Injector, disturb, duration};
use crate::machine::Machine;
use crate::operator::Operator;
use crate::trace::{check, note};
use crate::world::{World, sleep};

impl Injector {
    /// Starts copies of some members. Returns whether it did.
    pub(super) async fn clone_disks(&mut self, target: &'static Machine) -> bool {
        // The copy of a sole voter is a cluster of its own.
        if !self.change.is_empty() || self.world.voters().len() < 2 || target.is_leaving() {
            return false;
        }
        self.calm_with_steady_leader().await;
        self.change.spawn(run_copies(self.world, target));
        if self.world.scenario.skips_url_verification {
            // A member that restarts forgets which entries the original has had, and would admit the copy.
            self.finish_change().await;
        }
        true
    }
}

/// The original of one copy goes down, and the other faults of the run go on.
async fn run_copies(world: &'static World, target: &'static Machine) {
    let mut originals = world.members();
    originals.retain(|machine| machine.number == target.number || world.chance(70));
    let last = |machine: &Machine| machine.state.get().disks.log.last();
    let mut copies = Vec::new();
    for original in originals {
        let copy = original.start_copy(world.chance(70));
        note!("FAULT CloneDisks of {original} to {copy}");
        copies.push((copy, last(copy)));
    }
    sleep(world.skewed(2 * world.scenario.election)).await;
    if world.scenario.skips_url_verification {
        // The copies fall behind, and each member hears so in a greeting.
        Operator(world).settle().await;
        sleep(2 * world.scenario.election).await;
    }
    disturb(world, world.pick(&[Fault::Stop, Fault::Kill, Fault::PowerLoss]), target, duration(world)).await;
    for (copy, before) in copies {
        check!(!copy.is_serving(), "the copy {copy} serves");
        check!(last(copy) == before, "the copy {copy} has got entries");
        copy.retire().await;
    }
}
