//! Rolling hashes of the applied entries, at indexes that are the same on all members.
//!
//! Members that applied the same entries have the same hash at the same index. Once a member has diverged,
//! its hashes stay different:
//!
//! ```text
//! entry     62  63  64  65  ...  128  129     known: each 64th entry, and the last applied one
//! member 1           a            c    d
//! member 2           a            x           diverged somewhere in 65..=128
//! ```

use std::collections::VecDeque;

use api::internal::{AppliedHash, AppliedHashes};
use bytes::Bytes;
use prost::Message as _;

/// Members store their hash at each index that is a multiple of this.
pub(crate) const EVERY: u64 = 64;
/// The number of stored hashes. Older ones allow a comparison with members that are behind.
const KEPT: usize = 512;

/// The newest hashes with their indexes, ascending.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hashes(VecDeque<(u64, u64)>);

impl Hashes {
    /// Adds a hash. It is ignored if its index is not above the last one.
    pub fn push(&mut self, index: u64, hash: u64) {
        if self.0.back().is_some_and(|(last, _)| *last >= index) {
            return;
        }
        if self.0.len() == KEPT {
            self.0.pop_front();
        }
        self.0.push_back((index, hash));
    }

    /// The hash at `index`, if it is known.
    pub fn at(&self, index: u64) -> Option<u64> {
        let found = self.0.binary_search_by_key(&index, |(index, _)| *index).ok()?;
        Some(self.0[found].1)
    }

    /// All hashes, ascending by index.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, u64)> {
        self.0.iter().copied()
    }

    /// The `count` newest hashes.
    pub fn newest(&self, count: usize) -> Self {
        let skipped = self.0.len().saturating_sub(count);
        Self(self.0.iter().skip(skipped).copied().collect())
    }

    /// The newest common index with both hashes, if they differ there.
    pub fn difference(&self, others: &Self) -> Option<(u64, u64, u64)> {
        let mut known = self.iter().rev().filter_map(|(index, hash)| Some((index, hash, others.at(index)?)));
        known.next().filter(|(_, hash, other)| hash != other)
    }

    /// Encodes the hashes for another member.
    pub fn encode(&self) -> Bytes {
        AppliedHashes { hashes: self.records() }.encode_to_vec().into()
    }

    /// The hashes as messages.
    pub fn records(&self) -> Vec<AppliedHash> {
        self.iter().map(|(index, hash)| AppliedHash { index, hash }).collect()
    }

    /// Decodes the result of [`encode`](Self::encode). Returns no hashes if the bytes are invalid, as they
    /// may come from a different version.
    pub fn decode(bytes: Bytes) -> Self {
        AppliedHashes::decode(bytes).map(|decoded| Self::of(&decoded.hashes)).unwrap_or_default()
    }

    /// The inverse of [`records`](Self::records).
    pub fn of(records: &[AppliedHash]) -> Self {
        let mut hashes = Self::default();
        records.iter().for_each(|at| hashes.push(at.index, at.hash));
        hashes
    }
}

impl Extend<(u64, u64)> for Hashes {
    fn extend<I: IntoIterator<Item = (u64, u64)>>(&mut self, known: I) {
        known.into_iter().for_each(|(index, hash)| self.push(index, hash));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hashes(known: &[(u64, u64)]) -> Hashes {
        let mut hashes = Hashes::default();
        known.iter().for_each(|(index, hash)| hashes.push(*index, *hash));
        hashes
    }

    #[test]
    fn hashes_are_compared_at_the_newest_common_index() {
        let here = hashes(&[(64, 1), (128, 2), (192, 3), (200, 4)]);
        assert_eq!(here.difference(&hashes(&[(64, 1), (128, 2)])), None);
        assert_eq!(here.difference(&hashes(&[(64, 1), (128, 7), (192, 8), (201, 9)])), Some((192, 3, 8)));
        assert_eq!(here.difference(&hashes(&[(65, 7)])), None);
        assert_eq!(here.difference(&Hashes::default()), None);
    }

    #[test]
    fn the_newest_hashes_are_kept_and_can_be_encoded() {
        let mut many = Hashes::default();
        (0..2 * KEPT as u64).for_each(|n| many.push(n * EVERY, n));
        assert_eq!((many.0.len(), many.at(EVERY), many.at(KEPT as u64 * EVERY)), (KEPT, None, Some(512)));
        let few = many.newest(2);
        assert_eq!(Hashes::decode(few.encode()), hashes(&[(1022 * EVERY, 1022), (1023 * EVERY, 1023)]));
        assert_eq!(Hashes::decode(Bytes::from_static(b"\xff")), Hashes::default());
    }

    #[test]
    fn indexes_must_ascend() {
        assert_eq!(hashes(&[(64, 1), (64, 2), (3, 3), (65, 4)]), hashes(&[(64, 1), (65, 4)]));
    }
}
