//! Follows the memory limit of this process while a member runs.

use std::sync::Arc;

use config::Config;
use resources::MemoryLimits;

use crate::admission::Admission;
use crate::clock::SLOW_TICK;
use crate::member::MemberState;

/// The lowest limit of the cgroups of this process and their parents, or the memory of the machine.
#[doc(hidden)]
#[must_use]
pub fn of_process() -> Option<usize> {
    MemoryLimits::of_process().map(|limits| limits.high)
}

/// Divides the memory again whenever the limits change, as when Kubernetes resizes a pod in place.
pub(super) async fn follow(config: Arc<Config>, member: Arc<MemberState>, admission: Arc<Admission>) {
    while config.memory_limit_bytes.is_none() && !member.host.is_simulated() {
        member.clock.tick(SLOW_TICK).await;
        if let Ok(Some(limits)) = member.host.blocking(MemoryLimits::of_process).await
            && let Some(budget) = member.memory.last().budget.resized(&config, limits)
        {
            admission.resize(budget.requests, budget.responses);
            member.set_memory_budget(budget);
        }
    }
}
