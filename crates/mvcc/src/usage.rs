//! How many keys and bytes a range has, and each prefix below another.
//!
//! The index stores the size of its parts, so a range is measured without visiting its keys. The prefixes are
//! found by seeking behind each one.

use std::ops::Range;

use bytes::Bytes;

use crate::options::Span;
use crate::range::ranks;
use crate::tree::Tree;
use crate::{RangeOptions, ReadTxn, Reader};

/// The size of a set of live keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The number of keys.
    pub keys: u64,
    /// The total length of the keys and their current values.
    pub bytes: u64,
}

/// A part of a prefix, as listed by [`ReadTxn::children`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Child {
    /// A longer prefix, which ends with the separator, or a key.
    pub prefix: Bytes,
    /// Whether it is a key.
    pub is_key: bool,
    /// The size of the keys with this prefix, or of this key.
    pub usage: Usage,
}

impl Usage {
    pub(crate) fn of(tree: &Tree, ranks: Range<usize>) -> Self {
        let bytes = tree.bytes_before(ranks.end) - tree.bytes_before(ranks.start);
        Self { keys: ranks.len() as u64, bytes }
    }
}

impl Reader {
    /// The size of a range at the current revision. The range is given as in [`RangeOptions`].
    #[must_use]
    pub fn usage(&self, key: &[u8], range_end: &[u8]) -> Usage {
        self.read().usage(key, range_end)
    }
}

impl ReadTxn {
    /// The size of a range. The range is given as in [`RangeOptions`].
    #[must_use]
    pub fn usage(&self, key: &[u8], range_end: &[u8]) -> Usage {
        let tree = &self.view.tree;
        Usage::of(tree, ranks(tree, Span::new(key, range_end)))
    }

    /// Lists what is below a prefix, in the order of keys: the prefixes that [end](end_of_level) `depth`
    /// levels below it, and the keys that end before. It begins with the child that has the first key from
    /// `from` on. Each child costs as much as finding a key, however many keys it has.
    ///
    /// ```
    /// # use std::sync::Arc;
    /// # use etcd_rs_mvcc::{LeaseId, Store, backend::MemBackend};
    /// # fn main() -> etcd_rs_mvcc::Result<()> {
    /// let mut store = Store::open(Arc::new(MemBackend::new()))?;
    /// let mut txn = store.write();
    /// for key in ["/jobs/1", "/jobs/2", "/leader"] {
    ///     txn.put(key.into(), "abc".into(), LeaseId::NONE)?;
    /// }
    /// txn.commit()?;
    /// let view = store.reader().read();
    /// let children: Vec<_> = view.children(b"/", b"/", 1, b"").collect();
    /// assert_eq!((&children[0].prefix[..], children[0].usage.keys), (&b"/jobs/"[..], 2));
    /// assert_eq!((&children[1].prefix[..], children[1].is_key), (&b"/leader"[..], true));
    /// # Ok(())
    /// # }
    /// ```
    pub fn children<'a>(
        &'a self,
        prefix: &'a [u8],
        separator: &'a [u8],
        depth: usize,
        from: &[u8],
    ) -> impl Iterator<Item = Child> + 'a {
        let tree = &self.view.tree;
        let below = |prefix: &[u8]| ranks(tree, RangeOptions::prefix(prefix.to_vec()).span());
        let Range { start, end } = below(prefix);
        let mut next = start.max(tree.rank(from));
        std::iter::from_fn(move || {
            let item = tree.iter(next).next().filter(|_| next < end)?;
            let mut key = Bytes::from(item.to_key());
            let level = (0..depth).try_fold(prefix.len(), |start, _| end_of_level(&key, start, separator));
            let ranks = match level {
                None => next..next + 1,
                Some(level) => {
                    key.truncate(level);
                    below(&key)
                }
            };
            next = ranks.end;
            Some(Child { prefix: key, is_key: level.is_none(), usage: Usage::of(tree, ranks) })
        })
    }
}

/// Returns where the level of a key that begins at `start` ends, behind its separator. Returns `None` if the
/// key ends before. Separators at the beginning belong to the level: `/registry/` is the first one of
/// `/registry/pods/a`.
#[must_use]
pub fn end_of_level(key: &[u8], start: usize, separator: &[u8]) -> Option<usize> {
    if separator.is_empty() {
        return None;
    }
    let mut name = start;
    while key.get(name..)?.starts_with(separator) {
        name += separator.len();
    }
    let length = memchr::memmem::find(&key[name..], separator)?;
    Some(name + length + separator.len())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use api::LeaseId;
    use backend::MemBackend;
    use proptest::prelude::*;

    use super::*;
    use crate::Store;

    fn text() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(b"//ab\xff".to_vec()), 1..9)
    }

    proptest! {
        #[test]
        fn children_have_the_keys_and_bytes_that_a_full_scan_finds(
            puts in prop::collection::vec((text(), 0usize..50), 0..200),
            deletes in prop::collection::vec(text(), 0..20),
            prefix in prop::collection::vec(prop::sample::select(b"/a\xff".to_vec()), 0..3),
            depth in 0usize..4,
            page in 1usize..5,
        ) {
            let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
            let mut model = BTreeMap::new();
            let mut txn = store.write();
            for (key, size) in puts {
                txn.put(key.clone().into(), vec![0; size].into(), LeaseId::NONE).unwrap();
                model.insert(key, size);
            }
            for key in deletes {
                txn.delete_range(&key.clone().into(), &Bytes::new()).unwrap();
                model.remove(&key);
            }
            let mut expected: Vec<Child> = Vec::new();
            let mut total = Usage::default();
            for (key, size) in model.iter().filter(|(key, _)| key.starts_with(&prefix)) {
                let mut end = Some(prefix.len());
                for _ in 0..depth {
                    end = end.and_then(|end| end_of_level(key, end, b"/"));
                }
                let name = &key[..end.unwrap_or(key.len())];
                let bytes = (key.len() + size) as u64;
                total = Usage { keys: total.keys + 1, bytes: total.bytes + bytes };
                match expected.last_mut().filter(|last| !last.is_key && last.prefix == name) {
                    Some(last) => {
                        last.usage = Usage { keys: last.usage.keys + 1, bytes: last.usage.bytes + bytes };
                    }
                    None => expected.push(Child {
                        prefix: name.to_vec().into(),
                        is_key: end.is_none(),
                        usage: Usage { keys: 1, bytes },
                    }),
                }
            }
            let range = RangeOptions::prefix(prefix.clone());
            prop_assert_eq!(txn.usage(&range.key, &range.range_end), total);
            txn.commit().unwrap();
            let view = store.reader().read();
            prop_assert_eq!(view.usage(&range.key, &range.range_end), total);
            let mut found = Vec::new();
            let mut from = Bytes::new();
            loop {
                let mut children = view.children(&prefix, b"/", depth, &from);
                found.extend(children.by_ref().take(page));
                match children.next() {
                    Some(next) => from = next.prefix,
                    None => break,
                }
            }
            prop_assert_eq!(found, expected);
        }
    }

    #[test]
    fn separators_at_the_beginning_belong_to_the_level() {
        assert_eq!(end_of_level(b"/registry/pods/a", 0, b"/"), Some(10));
        assert_eq!(end_of_level(b"/registry/pods/a", 10, b"/"), Some(15));
        assert_eq!(end_of_level(b"/registry/pods/a", 15, b"/"), None);
        assert_eq!(end_of_level(b"a::b::c", 0, b"::"), Some(3));
        assert_eq!(end_of_level(b"//", 0, b"/"), None);
        assert_eq!(end_of_level(b"a/b", 0, b""), None);
    }
}
