//! One key, or the keys with a prefix, as the range of a request.

use prost::bytes::Bytes;

#[derive(Clone, Debug)]
pub(super) struct KeyRange {
    /// Never empty.
    pub(super) start: Bytes,
    /// The first key after the range. One zero byte means that the range has no end.
    pub(super) end: Bytes,
}

impl KeyRange {
    pub(super) fn key(key: &[u8]) -> Self {
        Self { start: key.to_vec().into(), end: Self::after(key) }
    }

    pub(super) fn prefix(prefix: &[u8]) -> Self {
        let start = if prefix.is_empty() { &[0] } else { prefix };
        Self { start: start.to_vec().into(), end: mvcc::RangeOptions::prefix(prefix.to_vec()).range_end }
    }

    /// The smallest key that is greater than `key`.
    pub(super) fn after(key: &[u8]) -> Bytes {
        [key, &[0]].concat().into()
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.start <= key && (self.is_endless() || key < self.end)
    }

    pub(super) fn includes(&self, other: &Self) -> bool {
        self.start <= other.start && (self.is_endless() || (!other.is_endless() && other.end <= self.end))
    }

    fn is_endless(&self) -> bool {
        self.end[..] == [0]
    }
}
