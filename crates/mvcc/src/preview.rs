//! What the size of a range would be after some changes, without making them.

use api::LeaseId;

use crate::options::Span;
use crate::range::ranks;
use crate::tree::Tree;
use crate::{KeyMeta, Revision, Usage, WriteTxn};

/// The keys and the sizes of their values, as they would be after some changes. It shares the index of the
/// [`WriteTxn`] except for what the changes affect.
///
/// ```
/// # use std::sync::Arc;
/// # use etcd_rs_mvcc::{LeaseId, Store, Usage, backend::MemBackend};
/// # fn main() -> etcd_rs_mvcc::Result<()> {
/// let mut store = Store::open(Arc::new(MemBackend::new()))?;
/// let mut txn = store.write();
/// txn.put("a".into(), "123".into(), LeaseId::NONE)?;
/// let mut preview = txn.preview();
/// preview.put(b"b", 5);
/// preview.delete_range(b"a", b"");
/// assert_eq!(preview.usage(b"a", b"z"), Usage { keys: 1, bytes: 6 });
/// assert_eq!(txn.usage(b"a", b"z"), Usage { keys: 1, bytes: 4 });
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Preview {
    tree: Tree,
}

/// Only the size of a value counts here.
const META: KeyMeta = KeyMeta {
    create_revision: 0,
    mod_revision: Revision::new(0, 0),
    version: 0,
    lease: LeaseId::NONE,
    value_size: 0,
};

impl WriteTxn<'_> {
    /// The keys as they are now, to [measure](Preview::usage) the effect of changes.
    #[must_use]
    pub fn preview(&self) -> Preview {
        Preview { tree: self.tree().clone() }
    }
}

impl Preview {
    /// Sets the size of a key's value. The key is added if it does not exist.
    pub fn put(&mut self, key: &[u8], value_size: usize) {
        self.tree.upsert(key, |_| KeyMeta { value_size, ..META });
    }

    /// Deletes the keys of a range, which is given as in [`RangeOptions`](crate::RangeOptions).
    pub fn delete_range(&mut self, key: &[u8], range_end: &[u8]) {
        self.tree.remove_ranks(ranks(&self.tree, Span::new(key, range_end)));
    }

    /// The size of a range, which is given as in [`RangeOptions`](crate::RangeOptions).
    #[must_use]
    pub fn usage(&self, key: &[u8], range_end: &[u8]) -> Usage {
        Usage::of(&self.tree, ranks(&self.tree, Span::new(key, range_end)))
    }
}
