//! A lease and the keys attached to it.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

/// A granted lease, as the lessor keeps it in memory.
#[derive(Debug)]
pub(crate) struct Lease {
    /// The granted time to live in seconds; at least the configured minimum.
    pub(crate) ttl: i64,
    /// The remaining seconds at the last checkpoint, 0 for none. Unlike `expiry`, it is replicated.
    pub(crate) remaining_ttl: i64,
    /// The expiry time by the primary's clock; `None` on other members.
    pub(crate) expiry: Option<Duration>,
    /// The lease's due time in the expiry queue; `None` on members that are not primary. It is at most
    /// `expiry` until the lease is returned as expired; afterwards it is the time to return the lease again.
    pub(crate) wake: Option<Duration>,
    /// The lease's due time in the checkpoint queue, if it is queued.
    pub(crate) checkpoint_due: Option<Duration>,
    /// The keys attached to the lease.
    pub(crate) keys: Keys,
}

impl Lease {
    pub(crate) const fn new(ttl: i64, remaining_ttl: i64) -> Self {
        Self { ttl, remaining_ttl, expiry: None, wake: None, checkpoint_due: None, keys: Keys::new() }
    }

    /// The granted time to live.
    pub(crate) fn duration(&self) -> Duration {
        seconds(self.ttl)
    }

    /// The time that a new primary grants the lease: the remaining time of the last checkpoint, or else the
    /// full time to live.
    pub(crate) fn owed(&self) -> Duration {
        seconds(if self.remaining_ttl > 0 { self.remaining_ttl } else { self.ttl })
    }

    /// Whether the lease has expired at `now` or was already returned as expired; a caller may have read its
    /// clock before that. Always false on members that are not primary.
    pub(crate) fn is_expired(&self, now: Duration) -> bool {
        self.expiry.is_some_and(|expiry| expiry <= now || self.wake.is_some_and(|wake| wake > expiry))
    }
}

/// Converts seconds that are known not to be negative.
fn seconds(ttl: i64) -> Duration {
    Duration::from_secs(u64::try_from(ttl).expect("a stored ttl is at least 0"))
}

/// The maximum number of keys kept in a vector.
const FEW: usize = 16;

/// The keys of one lease. Most leases have only a few keys, which a sorted vector without spare capacity
/// holds. Keys are copied: a caller's `Bytes` would keep the whole request in memory, including its values,
/// for the life of the lease.
#[derive(Debug)]
pub(crate) enum Keys {
    /// At most [`FEW`] keys, in ascending order.
    Few(Vec<Box<[u8]>>),
    /// The keys of a lease that has or had more than [`FEW`].
    Many(BTreeSet<Box<[u8]>>),
}

impl Keys {
    pub(crate) const fn new() -> Self {
        Self::Few(Vec::new())
    }

    /// Returns whether the key is new.
    pub(crate) fn insert(&mut self, key: &[u8]) -> bool {
        match self {
            Self::Few(keys) => {
                let Err(at) = keys.binary_search_by(|k| k.as_ref().cmp(key)) else { return false };
                if keys.len() < FEW {
                    keys.reserve_exact(1);
                    keys.insert(at, key.into());
                } else {
                    let mut many: BTreeSet<_> = std::mem::take(keys).into_iter().collect();
                    many.insert(key.into());
                    *self = Self::Many(many);
                }
                true
            }
            Self::Many(keys) => keys.insert(key.into()),
        }
    }

    /// Returns whether the key was there.
    pub(crate) fn remove(&mut self, key: &[u8]) -> bool {
        match self {
            Self::Few(keys) => {
                keys.binary_search_by(|k| k.as_ref().cmp(key)).map(|at| keys.remove(at)).is_ok()
            }
            Self::Many(keys) => keys.remove(key),
        }
    }

    /// Copies the keys, in ascending order.
    pub(crate) fn to_vec(&self) -> Vec<Bytes> {
        match self {
            Self::Few(keys) => keys.iter().map(|k| Bytes::copy_from_slice(k)).collect(),
            Self::Many(keys) => keys.iter().map(|k| Bytes::copy_from_slice(k)).collect(),
        }
    }

    /// Returns the keys, in ascending order.
    pub(crate) fn into_vec(self) -> Vec<Bytes> {
        match self {
            Self::Few(keys) => keys.into_iter().map(Bytes::from).collect(),
            Self::Many(keys) => keys.into_iter().map(Bytes::from).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_keys_stays_sorted_and_unique() {
        for count in [0_u8, 1, 2, 16, 17, 40] {
            let mut keys = Keys::new();
            for i in (0..count).rev().chain(0..count) {
                keys.insert(&[i]);
            }
            let all: Vec<Bytes> = (0..count).map(|i| Bytes::from(vec![i])).collect();
            assert_eq!(keys.to_vec(), all);
            keys.remove(&[0]);
            keys.remove(&[200]);
            assert_eq!(keys.into_vec(), all.get(1..).unwrap_or_default());
        }
    }
}
