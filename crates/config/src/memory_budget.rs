//! Divides the memory limit of a member. The crate's README describes the parts.
//!
//! Buffers get their sizes at the start. The keys take what they need of the remaining memory. The caches get a
//! share of what the keys leave:
//!
//! ```text
//! program, buffers │ keys ─────► │ old indexes │ value cache │ clients
//! ```

use resources::MemoryLimits;

use super::Config;

const MIB: usize = 1 << 20;
/// A member that does not know its limit sizes its buffers for this limit, and refuses no request for lack of memory.
const UNKNOWN_BYTES: usize = 1 << 30;
/// The recent entries and the write buffers of the log.
const LOG_BYTES: usize = 12 * MIB;
/// The share of the default value cache for values that are rarely read. Watchers of previous values need it.
const COLD_VALUE_BYTES: usize = 32 * MIB;

/// The parts of the memory limit whose sizes do not depend on the keys.
#[derive(Clone, Copy, Debug)]
pub struct MemoryBudget {
    pub limit: Option<usize>,
    /// The memory that the buffers and caches divide among themselves.
    total: usize,
    /// Committed state that is not in files yet. A start after a crash replays it.
    pub write_buffer: usize,
    pub block_cache: usize,
    /// The entries from the leader that wait for the disk.
    pub received: usize,
    /// One batch of entries.
    pub apply: usize,
    /// The commits that wait for the watch hub.
    pub watch_inbox: usize,
    /// The lines that wait for the audit log.
    pub audit: usize,
    /// `requests` and `responses` are limits within [`Division::clients`]. They are rarely both reached at once.
    pub requests: usize,
    pub responses: usize,
    pub windows: ReceiveWindows,
    /// `--value-cache-bytes`.
    pub value_cache: Option<usize>,
}

/// How much HTTP/2 lets a client send that the member has not read.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReceiveWindows {
    /// The bytes of one call. A larger request takes a round trip for each window.
    pub stream: usize,
    /// How many calls may wait for memory with a full window.
    pub paused_calls: usize,
}

/// The parts of the memory limit that shrink as the keys grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Division {
    pub old_indexes: usize,
    pub value_cache: usize,
    /// What remains for requests, responses, connections and watchers.
    pub clients: usize,
}

impl MemoryBudget {
    /// `limits` are the process's limits, and `state_bytes` is the size of the state's files.
    pub fn new(config: &Config, limits: Option<MemoryLimits>, state_bytes: u64) -> Self {
        let limits = config.memory_limit_bytes.map(MemoryLimits::from).or(limits);
        let MemoryLimits { max, high: total } = limits.unwrap_or(UNKNOWN_BYTES.into());
        // The indexes and filters of the files take about 1/64 of the files' size.
        let blocks = usize::try_from(state_bytes / 64).unwrap_or(usize::MAX).max(32 * MIB);
        let stream = (total / 4096).clamp(MIB / 16, MIB);
        Self {
            limit: limits.map(|_| max),
            total,
            // With 12 MiB, loading a million keys and paging through them costs a fifth more CPU time than with 32.
            write_buffer: (total / 16).clamp(4 * MIB, 32 * MIB),
            block_cache: config.cache_bytes.unwrap_or(blocks.min(total / 32)),
            received: (total / 128).clamp(MIB, 64 * MIB),
            apply: (total / 32).clamp(2 * MIB, 64 * MIB),
            watch_inbox: (total / 32).clamp(4 * MIB, 32 * MIB),
            audit: if config.audit_log.is_some() { (total / 32).clamp(4 * MIB, 16 * MIB) } else { 0 },
            requests: (max / 4).max(config.max_request_bytes.saturating_mul(8)).clamp(8 * MIB, 512 * MIB),
            responses: config.answer_bytes_max.unwrap_or((total / 4).min(256 * MIB)),
            windows: ReceiveWindows { stream, paused_calls: (total / 6).min(56 * MIB) / stream },
            value_cache: config.value_cache_bytes,
        }
    }

    /// Whether no limit is below this size.
    pub const fn has_all_of(&self, bytes: usize) -> bool {
        self.total >= bytes
    }

    /// The budget of a running member under new limits; `None` if they are the same. Its buffers keep their sizes.
    pub fn resized(self, config: &Config, limits: MemoryLimits) -> Option<Self> {
        let Self { limit, total, apply, requests, responses, .. } = Self::new(config, Some(limits), 0);
        ((limit, total) != (self.limit, self.total)).then_some(Self {
            limit,
            total,
            apply,
            requests,
            responses,
            ..self
        })
    }

    /// The flags whose values can get a process with this limit killed.
    pub fn excessive_flags(&self, limit: usize) -> impl Iterator<Item = &'static str> {
        let flags = [
            ("--memory-limit-bytes", self.total > limit),
            ("--backend-cache-bytes", self.block_cache > self.total / 2),
            ("--max-answer-bytes", self.responses > self.total / 2),
        ];
        flags.into_iter().filter_map(|(flag, is_excessive)| is_excessive.then_some(flag))
    }

    /// The parts whose size does not depend on the keys, by the names of their metrics.
    pub fn fixed(&self) -> [(&'static str, usize); 7] {
        [
            // Code and threads, and what the allocator and the kernel keep.
            ("program", 20 * MIB + self.total / 16),
            ("log", LOG_BYTES + 2 * self.received),
            // One buffer fills while the other is written.
            ("write_buffers", 2 * self.write_buffer),
            ("block_cache", self.block_cache),
            ("apply", self.apply),
            ("watch_inbox", self.watch_inbox),
            ("audit", self.audit),
        ]
    }

    /// The share of the value cache that any write or read may fill. If the operator has chosen the cache's size,
    /// that share is the whole cache.
    pub fn cold_values(&self) -> usize {
        self.value_cache.map_or(COLD_VALUE_BYTES, |_| usize::MAX)
    }

    /// The watch responses that clients have not read. It is a limit within [`Division::clients`].
    pub fn watch_outboxes(&self) -> usize {
        self.total / 16
    }

    /// How many [reads](watch::Hub::start_reads) of each kind run at once for watchers. Each takes about a mebibyte of
    /// [`Division::clients`].
    pub fn watch_reads(&self) -> usize {
        (self.total / (128 * MIB)).clamp(2, 4)
    }

    /// The memory that the fixed parts leave of `limit`. Buffers are rarely full, so a tiny limit or a huge block
    /// cache still leaves room.
    fn room(&self, limit: usize) -> usize {
        let left = self.fixed().iter().fold(limit, |left, (_, bytes)| left.saturating_sub(*bytes));
        left.max(limit / 3)
    }

    /// If the keys need more memory than this, the member accepts no new keys.
    pub fn keys_max(&self) -> usize {
        self.limit.map_or(usize::MAX, |limit| self.room(limit) - limit / 8)
    }

    /// If the keys need more memory than this, the member cannot load them. Up to this size it starts, so that
    /// clients can delete keys.
    pub fn loaded_keys_max(&self) -> usize {
        self.limit
            .map_or(usize::MAX, |limit| (limit - limit / 16).saturating_sub(32 * MIB).max(self.room(limit)))
    }

    /// A memory limit with which a member still accepts new keys, if its keys already need this many bytes.
    pub fn limit_for(keys: usize) -> usize {
        (keys.saturating_mul(3).min(keys.saturating_add(keys / 2 + 256 * MIB)).saturating_add(64 * MIB) / MIB
            + 1)
        .saturating_mul(MIB)
    }

    /// Divides the memory that remains if the keys need this many bytes.
    pub fn divide(&self, keys: usize) -> Division {
        let spare = self.limit.map_or(usize::MAX, |_| self.room(self.total).saturating_sub(keys));
        let old_indexes = (self.total / 10).min(spare / 6);
        let value_cache = match self.value_cache {
            Some(bytes) => bytes.min(spare - spare / 3),
            None => (self.total / 4).min(spare / 3),
        };
        Division { old_indexes, value_cache, clients: spare - old_indexes - value_cache }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(limit: usize) -> MemoryBudget {
        MemoryBudget::new(&Config::default(), Some(limit.into()), 100 << 30)
    }

    #[test]
    fn all_parts_fit_into_any_limit_beside_any_number_of_keys() {
        for limit in (7..18).flat_map(|shift| [MIB << shift, (3 * MIB / 2) << shift]) {
            let budget = budget(limit);
            let fixed: usize = budget.fixed().iter().map(|(_, bytes)| bytes).sum();
            assert!(limit / 4 < budget.keys_max() && budget.keys_max() < budget.loaded_keys_max(), "{limit}");
            for keys in (0..=10).map(|tenths| budget.keys_max() / 10 * tenths) {
                let Division { old_indexes, value_cache, clients } = budget.divide(keys);
                assert_eq!(fixed + keys + old_indexes + value_cache + clients, limit);
                assert!(clients >= limit / 16);
                assert!(self::budget(MemoryBudget::limit_for(keys)).keys_max() > keys, "{keys}");
            }
        }
    }

    #[test]
    fn flags_keep_their_values_and_a_large_member_its_defaults() {
        let large = MemoryBudget::new(&Config::default(), Some((8 << 30).into()), 0);
        assert_eq!(
            [large.block_cache, large.responses, large.divide(100 * MIB).value_cache],
            [32, 256, 2048].map(|n| n * MIB)
        );
        let config = Config {
            cache_bytes: Some(32 * MIB),
            value_cache_bytes: Some(70 * MIB),
            answer_bytes_max: Some(300 * MIB),
            ..Config::default()
        };
        let small = MemoryBudget::new(&config, Some((256 * MIB).into()), 0);
        assert_eq!(
            [small.block_cache, small.responses, small.divide(0).value_cache],
            [32, 300, 70].map(|n| n * MIB)
        );
        assert_eq!([large.cold_values(), small.cold_values()], [32 * MIB, usize::MAX]);
    }

    #[test]
    fn only_flags_that_exceed_the_limit_are_named() {
        let mut config = Config::default();
        let named = |config: &Config| {
            MemoryBudget::new(config, Some((128 * MIB).into()), 0)
                .excessive_flags(128 * MIB)
                .collect::<Vec<_>>()
        };
        assert!(named(&config).is_empty());
        config.cache_bytes = Some(100 * MIB);
        assert_eq!(named(&config), ["--backend-cache-bytes"]);
        config.memory_limit_bytes = Some(1024 * MIB);
        assert_eq!(named(&config), ["--memory-limit-bytes"]);
    }

    #[test]
    fn a_member_that_knows_no_limit_refuses_nothing() {
        let unknown = MemoryBudget::new(&Config::default(), None, 0);
        assert_eq!((unknown.keys_max(), unknown.loaded_keys_max()), (usize::MAX, usize::MAX));
        assert_eq!(unknown.divide(9 << 30).value_cache, 256 * MIB);
    }

    #[test]
    fn a_new_limit_moves_caches_and_refusals_but_memory_high_only_caches() {
        let before = budget(1024 * MIB);
        let resized =
            |max, high| before.resized(&Config::default(), MemoryLimits { max: max * MIB, high: high * MIB });
        assert!(resized(1024, 1024).is_none());
        for (max, high) in [(4096, 4096), (512, 512), (1024, 256)] {
            let after = resized(max, high).unwrap();
            assert_eq!(after.divide(0).value_cache.cmp(&before.divide(0).value_cache), high.cmp(&1024));
            assert_eq!(after.requests.cmp(&before.requests), max.cmp(&1024));
            assert_eq!(after.keys_max() < before.keys_max(), max < 1024);
        }
    }
}
