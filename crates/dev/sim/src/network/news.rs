//! What a machine can know of the others: a vector clock, which travels with all data between members.

use crate::system;

/// Machines beyond this number share a place, which only makes a check more lenient.
const PLACES: usize = 16;

/// For each machine, the last time at which it sent data that may have had an effect here.
#[derive(Clone, Copy, Default)]
pub(crate) struct News([u64; PLACES]);

impl News {
    pub(super) fn with_own(mut self, machine: usize) -> Self {
        self.0[machine % PLACES] = system::now();
        self
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(own, other)| *own = other.max(*own));
    }

    pub(crate) fn has_of(&self, machine: usize, since: u64) -> bool {
        self.0[machine % PLACES] >= since
    }
}
