//! How many keys `ls` reads next.
//!
//! A page has a fixed cost: its requests, and on etcd a count of the whole remaining range. A small page is worth that
//! cost only if a large prefix is skipped after it. Any other page must be large enough to outweigh it.

use api::mvccpb::KeyValue;

/// The size of a page that only looks for the next large prefix.
pub(super) const SMALL: usize = 256;
/// The two requests of a page cost a server as much as returning this many keys.
const REQUESTS_COST: usize = 1000;
/// etcd counts this many keys for the cost of returning one.
const COUNTED_PER_RETURNED: usize = 8;
/// The memory of a page. On etcd, it suffices for some ten million keys; the cost of more grows quadratically.
const BYTES_MAX: usize = 64 << 20;

/// What the last page has shown.
pub(super) struct PageSize {
    /// Whether the server visits each key to count it. etcd-rs has the counts in its index.
    pub(super) is_etcd: bool,
    /// The number of keys that were neither read nor skipped.
    pub(super) remaining: usize,
    /// The number of keys of the prefix in which the page ended.
    pub(super) last_keys: usize,
    /// The average length of a key.
    pub(super) key_bytes: usize,
}

impl PageSize {
    pub(super) fn limit(&self) -> usize {
        let fixed_cost = REQUESTS_COST + if self.is_etcd { self.remaining / COUNTED_PER_RETURNED } else { 0 };
        // The neighbours of a large prefix are probably large, too.
        let keys = if self.last_keys >= fixed_cost { SMALL } else { 3 * fixed_cost };
        keys.min(BYTES_MAX / (self.key_bytes + size_of::<KeyValue>())).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cost of listing prefixes of these sizes, in percent of the cost of returning all keys.
    fn cost(sizes: &[usize], is_etcd: bool) -> usize {
        let total: usize = sizes.iter().sum();
        let mut sizes = sizes.iter();
        let mut remaining = total;
        let mut limit = SMALL;
        let mut cost = 0;
        while remaining > 0 {
            let mut passed = 0;
            let mut last_keys = 0;
            while let Some(size) = (passed < limit).then(|| sizes.next()).flatten() {
                passed += size;
                last_keys = *size;
            }
            let counted = if is_etcd { remaining + last_keys } else { 0 };
            cost += REQUESTS_COST + limit.min(remaining) + counted / COUNTED_PER_RETURNED;
            remaining -= passed;
            limit = PageSize { is_etcd, remaining, last_keys, key_bytes: 50 }.limit();
        }
        100 * cost / total
    }

    /// Regression: each prefix of over 32 keys had its own page, for which etcd counted all later keys.
    #[test]
    fn no_shape_costs_three_times_as_much_as_all_keys() {
        for (total, is_etcd) in [(20_000, false), (20_000, true), (1_000_000, false), (1_000_000, true)] {
            for size in
                std::iter::successors(Some(1), |size| Some(size * 3 / 2 + 1)).take_while(|size| *size < total)
            {
                // Single keys between the prefixes make each small page a wrong guess.
                for singles in [0, SMALL] {
                    let sizes = [vec![size], vec![1; singles]].concat().repeat(total / (size + singles) + 1);
                    assert!(cost(&sizes, is_etcd) < 250, "{total} {size} {singles} {is_etcd}");
                }
            }
        }
    }

    #[test]
    fn huge_prefixes_are_not_read() {
        assert!(cost(&[1_000_000; 5], true) < 60);
        assert_eq!(cost(&[1_000_000; 500], false), 0);
    }
}
