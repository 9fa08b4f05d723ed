//! Keeps a running member within its [budget](MemoryBudget) while its keys grow.
//!
//! Caches shrink first. Then the member warns, and at last it refuses its own clients new keys and leases. That raises no
//! alarm: updates need no memory, and one small member must not stop the others. Applying never depends on any of this.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use config::memory_budget::{Division, MemoryBudget};
use parking_lot::Mutex;

use super::MemberState;

/// The end of a lease copies each leaf of the index with one of its keys. A leaf is this many times the lease's own copy.
const LEAF_PER_LEASED_KEY: usize = 16;
/// The caches follow the keys in steps of this size.
const STEP_BYTES: usize = 256 << 10;
/// A member with many keys still sends a response of this size.
const RESPONSE_BYTES_MIN: usize = 8 << 20;
/// An old index is dropped after one or two of these intervals without a read, and a hot value after five or six. That is
/// less than the five minutes after which a Kubernetes API server reads all objects again.
const AGE_INTERVAL: Duration = Duration::from_secs(30);

/// The memory of a member.
#[derive(Debug)]
pub(crate) struct Memory {
    is_full: AtomicBool,
    /// Lock order: this before the locks of the keyspace and the leases.
    last: Mutex<MemoryCheck>,
}

/// The last division.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryCheck {
    pub(crate) budget: MemoryBudget,
    /// What the keys need, also while their leases end.
    pub(crate) keys: usize,
    pub(crate) division: Division,
    has_warned: bool,
}

impl Memory {
    pub(crate) fn new(budget: MemoryBudget) -> Self {
        let last = MemoryCheck { budget, keys: 0, division: Division::default(), has_warned: false };
        Self { is_full: false.into(), last: last.into() }
    }

    pub(crate) fn last(&self) -> MemoryCheck {
        *self.last.lock()
    }

    /// Why the member takes no new keys, if it does not.
    pub(crate) fn obstacle(&self) -> Option<String> {
        self.is_full.load(Ordering::Relaxed).then(|| {
            let needed = MemoryBudget::limit_for(self.last().keys) >> 20;
            format!(
                "etcd-rs: the member has no memory for new keys and leases; raise its memory limit to {needed}MiB or more"
            )
        })
    }

    /// A response that takes more memory than this would end the member.
    pub(crate) fn response_bytes_max(&self) -> usize {
        let MemoryCheck { budget, keys, .. } = self.last();
        budget.loaded_keys_max().saturating_sub(keys + 2 * budget.write_buffer).max(RESPONSE_BYTES_MIN)
    }
}

impl MemoryCheck {
    /// Each part that has a budget.
    pub(crate) fn parts(&self) -> impl Iterator<Item = (&'static str, usize)> {
        let Self { budget, division, .. } = self;
        budget
            .fixed()
            .into_iter()
            .chain([
                ("keys", budget.keys_max()),
                ("old_indexes", division.old_indexes),
                ("value_cache", division.value_cache),
                ("requests", budget.requests),
                ("responses", budget.responses),
                ("watch_outboxes", budget.watch_outboxes()),
            ])
            .filter(|(_, bytes)| *bytes < usize::MAX)
    }

    pub(crate) fn log(&self) {
        let parts: Vec<_> = self.parts().map(|(name, bytes)| format!("{name}={}MiB", bytes >> 20)).collect();
        tracing::info!(
            limit_bytes = self.budget.limit,
            key_bytes = self.keys,
            budgets = parts.join(" "),
            "divided the memory"
        );
    }
}

impl MemberState {
    pub(crate) fn set_memory_budget(&self, budget: MemoryBudget) {
        self.memory.last.lock().budget = budget;
        self.divide_memory(true);
        self.memory.last().log();
    }

    /// Divides the memory again if the keys have changed much, or if the keyspace `is_new`.
    pub(crate) fn divide_memory(&self, is_new: bool) {
        // Two threads call this, and the later result must have the later keys.
        let mut last = self.memory.last.lock();
        let (leases, attached) = self.lessor.memory_bytes();
        let index = usize::try_from(self.reader.index_bytes()).expect("the index is in memory");
        let keys = index + leases + attached + index.min(attached.saturating_mul(LEAF_PER_LEASED_KEY));
        let keys_max = last.budget.keys_max();
        let was_full = self.memory.is_full.swap(keys > keys_max, Ordering::Relaxed);
        if !is_new && keys.abs_diff(last.keys) < STEP_BYTES && was_full == (keys > keys_max) {
            return;
        }
        last.keys = keys;
        last.division = last.budget.divide(keys);
        self.reader.limit_cold_values(self.host.limit("cold value bytes", last.budget.cold_values()));
        self.reader.limit_caches(last.division.value_cache, last.division.old_indexes);
        self.watches.limit_unsent(last.budget.watch_outboxes());
        // The hub and the outbox each have a copy.
        self.watches.limit_responses(
            (last.budget.loaded_keys_max().saturating_sub(keys + last.division.value_cache) / 3)
                .max(RESPONSE_BYTES_MIN),
        );
        // From about here on, the second index of a snapshot does not fit. The shipped alert has the same share.
        let is_short = keys > keys_max / 5 * 3;
        if is_short && !last.has_warned {
            tracing::warn!(
                key_bytes = keys,
                key_bytes_max = keys_max,
                "memory is low: the member refuses new keys while they take more than key-bytes-max, and may have to restart after a snapshot; raise its memory limit"
            );
        }
        last.has_warned = is_short || last.has_warned && keys > keys_max / 2;
    }
}

/// Frees what clients no longer read, until the member stops.
pub(crate) async fn age_caches(reader: mvcc::Reader, host: host::Host) {
    loop {
        tokio::time::sleep(AGE_INTERVAL).await;
        reader.expire_old_indexes();
        if reader.has_hot_values() {
            let reader = reader.clone();
            // This fails only while the runtime stops.
            drop(host.blocking(move || reader.age_hot_values()).await);
        }
    }
}

/// Adds the way out to the error of a state that does not fit.
pub(crate) fn explain(fatal: &state::Fatal, budget: &MemoryBudget) -> Option<String> {
    let state::Fatal::Mvcc(mvcc::Error::OutOfMemory { bytes }) = *fatal else { return None };
    let [keys, limit, needed] =
        [bytes, budget.limit?, MemoryBudget::limit_for(bytes)].map(|bytes| bytes >> 20);
    Some(if bytes <= budget.loaded_keys_max() {
        format!(
            "the keys of the snapshot need {keys}MiB of memory, which do not fit beside the old ones into the limit of \
             {limit}MiB. The snapshot is on the disk: start the member again"
        )
    } else {
        format!(
            "the keys need {keys}MiB of memory, which do not fit beside the program into the limit of {limit}MiB. Raise the \
             limit of the container or unit, or --memory-limit-bytes, to {needed}MiB or more"
        )
    })
}
