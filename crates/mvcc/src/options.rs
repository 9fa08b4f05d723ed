use std::ops::Range;

use api::LeaseId;
use api::mvccpb::KeyValue;
use bytes::Bytes;

use crate::{Result, Revision, key_value};

/// Metadata of a live key: everything that the index has, which is all but the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyMeta {
    /// The revision at which the key was created.
    pub create_revision: i64,
    /// The revision of the last change.
    pub mod_revision: Revision,
    /// The number of puts since the key was created.
    pub version: i64,
    /// The lease attached to the key.
    pub lease: LeaseId,
    /// The size of the value in bytes.
    pub value_size: usize,
}

/// A range request. The fields mean the same as in etcd's `RangeRequest`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RangeOptions {
    /// The key, or the first key of the range.
    pub key: Bytes,
    /// The end of the range, exclusive. Empty: only `key`. One zero byte: all keys from `key` on.
    pub range_end: Bytes,
    /// The maximum number of keys to return; zero or less for no limit.
    pub limit: i64,
    /// The revision to read at; zero or less for the current one.
    pub revision: i64,
    /// The sort order.
    pub order: Order,
    /// The field to sort by.
    pub target: Target,
    /// Omit the values.
    pub keys_only: bool,
    /// Return only the number of keys.
    pub count_only: bool,
    /// Exclude keys last changed before this revision; zero for no filter.
    pub min_mod_revision: i64,
    /// Exclude keys last changed after this revision; zero for no filter.
    pub max_mod_revision: i64,
    /// Exclude keys created before this revision; zero for no filter.
    pub min_create_revision: i64,
    /// Exclude keys created after this revision; zero for no filter.
    pub max_create_revision: i64,
}

impl RangeOptions {
    /// All keys of the range at the current revision, sorted by key.
    pub fn new(key: impl Into<Bytes>, range_end: impl Into<Bytes>) -> Self {
        Self {
            key: key.into(),
            range_end: range_end.into(),
            limit: 0,
            revision: 0,
            order: Order::None,
            target: Target::Key,
            keys_only: false,
            count_only: false,
            min_mod_revision: 0,
            max_mod_revision: 0,
            min_create_revision: 0,
            max_create_revision: 0,
        }
    }

    /// All keys with a prefix, at the current revision, sorted by key.
    ///
    /// The empty prefix begins at the empty key, which a store accepts. An etcd server does not: send it one zero byte instead.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        let prefix = prefix.into();
        // The end is the prefix with its last byte incremented. Bytes of 255 cannot be, so they are dropped.
        let mut end = prefix.to_vec();
        while let Some(last) = end.pop() {
            if last < u8::MAX {
                end.push(last + 1);
                return Self::new(prefix, end);
            }
        }
        Self::new(prefix, "").from_key()
    }

    /// Reads all keys from the key on.
    #[must_use]
    pub fn from_key(self) -> Self {
        Self { range_end: Bytes::from_static(b"\0"), ..self }
    }

    /// Reads the keys as they were at this revision.
    #[must_use]
    pub fn revision(self, revision: i64) -> Self {
        Self { revision, ..self }
    }

    /// Returns at most this many keys.
    #[must_use]
    pub fn limit(self, limit: i64) -> Self {
        Self { limit, ..self }
    }

    /// Sorts the keys before the limit applies, unless the order is [`Order::None`].
    #[must_use]
    pub fn sort(self, target: Target, order: Order) -> Self {
        Self { target, order, ..self }
    }

    /// Omits the values.
    #[must_use]
    pub fn keys_only(self) -> Self {
        Self { keys_only: true, ..self }
    }

    /// Returns only the number of keys.
    #[must_use]
    pub fn count_only(self) -> Self {
        Self { count_only: true, ..self }
    }

    /// Excludes keys last changed before this revision.
    #[must_use]
    pub fn min_mod_revision(self, revision: i64) -> Self {
        Self { min_mod_revision: revision, ..self }
    }

    /// Excludes keys last changed after this revision.
    #[must_use]
    pub fn max_mod_revision(self, revision: i64) -> Self {
        Self { max_mod_revision: revision, ..self }
    }

    /// Excludes keys created before this revision.
    #[must_use]
    pub fn min_create_revision(self, revision: i64) -> Self {
        Self { min_create_revision: revision, ..self }
    }

    /// Excludes keys created after this revision.
    #[must_use]
    pub fn max_create_revision(self, revision: i64) -> Self {
        Self { max_create_revision: revision, ..self }
    }

    pub(crate) fn span(&self) -> Span<'_> {
        Span::new(&self.key, &self.range_end)
    }

    pub(crate) fn returned_max(&self) -> usize {
        usize::try_from(self.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
    }

    /// Whether the range must examine all its keys regardless of the limit, because it filters them or sorts
    /// them by something other than the key.
    #[must_use]
    pub fn looks_at_all(&self) -> bool {
        self.is_filtered() || (self.target != Target::Key && self.order != Order::None)
    }

    /// The maximum number of keys to examine: the limit, plus one to detect whether there are more.
    pub(crate) fn keys_max(&self) -> usize {
        if self.looks_at_all() { usize::MAX } else { self.returned_max().saturating_add(1) }
    }

    /// Whether the range examines its last keys rather than its first.
    pub(crate) fn takes_last(&self) -> bool {
        self.order == Order::Descend
    }

    /// Narrows the ranks of a range's keys to those to examine.
    pub(crate) fn looked_at(&self, ranks: Range<usize>) -> Range<usize> {
        let keys = self.keys_max().min(ranks.len());
        if self.takes_last() { ranks.end - keys..ranks.end } else { ranks.start..ranks.start + keys }
    }

    pub(crate) fn is_filtered(&self) -> bool {
        let filters = [
            self.min_mod_revision,
            self.max_mod_revision,
            self.min_create_revision,
            self.max_create_revision,
        ];
        filters != [0; 4]
    }

    pub(crate) fn passes(&self, meta: &KeyMeta) -> bool {
        let within = |min: i64, max: i64, revision: i64| {
            (min == 0 || revision >= min) && (max == 0 || revision <= max)
        };
        within(self.min_mod_revision, self.max_mod_revision, meta.mod_revision.main())
            && within(self.min_create_revision, self.max_create_revision, meta.create_revision)
    }
}

/// The order in which a range is sorted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Order {
    /// Like [`Ascend`](Self::Ascend), but the limit is applied before sorting.
    #[default]
    None,
    /// Smallest first.
    Ascend,
    /// Largest first.
    Descend,
}

/// The field by which a range is sorted. Keys with equal fields are sorted by key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Target {
    /// The key.
    #[default]
    Key,
    /// The version.
    Version,
    /// The revision at which the key was created.
    Create,
    /// The revision of the last change.
    Mod,
    /// The value.
    Value,
}

/// The result of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeResult {
    /// The store's current revision at the time of the read, even if the range is read at an older one.
    pub revision: i64,
    /// The number of keys in the range at the requested revision, ignoring limit and filters.
    pub count: i64,
    /// Whether the limit excluded any keys.
    pub more: bool,
    /// The keys, each an encoded `mvccpb.KeyValue`, which can be sent to a client as it is.
    pub kvs: Vec<Bytes>,
}

impl RangeResult {
    /// Decodes the keys.
    ///
    /// # Errors
    /// A stored record is corrupt.
    pub fn key_values(&self) -> Result<Vec<KeyValue>> {
        self.kvs.iter().map(key_value::to_message).collect()
    }
}

/// The keys that a range covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Span<'a> {
    One(&'a [u8]),
    From(&'a [u8]),
    Between(&'a [u8], &'a [u8]),
}

impl<'a> Span<'a> {
    pub(crate) fn new(key: &'a [u8], range_end: &'a [u8]) -> Self {
        match range_end {
            [] => Self::One(key),
            [0] => Self::From(key),
            _ => Self::Between(key, range_end),
        }
    }

    pub(crate) fn contains(self, key: &[u8]) -> bool {
        match self {
            Self::One(only) => key == only,
            Self::From(first) => key >= first,
            Self::Between(first, end) => (first..end).contains(&key),
        }
    }
}

pub(crate) fn count(keys: usize) -> i64 {
    i64::try_from(keys).expect("the number of keys in memory fits into an i64")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_before_the_next_possible_key() {
        let span = |prefix: &'static [u8]| {
            let options = RangeOptions::prefix(prefix);
            (options.key.to_vec(), options.range_end.to_vec())
        };
        assert_eq!(span(b"a/"), (b"a/".to_vec(), b"a0".to_vec()));
        assert_eq!(span(b"a\xff"), (b"a\xff".to_vec(), b"b".to_vec()));
        assert_eq!(span(b"\xff"), (b"\xff".to_vec(), b"\0".to_vec()));
        assert_eq!(span(b""), (b"".to_vec(), b"\0".to_vec()), "all keys");
    }
}
