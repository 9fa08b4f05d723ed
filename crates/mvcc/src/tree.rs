//! The index of live keys: an ordered map from key to metadata that readers share with the writer.
//!
//! It is a B+tree of reference-counted nodes. Cloning the tree clones only the reference to its root, so a
//! reader takes a clone and needs no lock. The writer edits an inner node in place if no clone shares it, and
//! otherwise copies it and the path up to the root:
//!
//! ```text
//!            reader ──► root            root' ◄── writer            put "f": root, right and "f" are copied,
//!                      /    \          /    \                       left and "a" are shared
//!                   left    right   left    right'
//!                   /  \    /   \           /   \
//!                  a    d  f     k        f'     k
//! ```
//!
//! Inner nodes store the number of keys below each child, and their size. So one descent finds a key's rank
//! (the number of smaller keys) or the key with a given rank, and the number of keys in any range is the
//! difference of two ranks. The size of a range is found in the same way.
//!
//! [Leaves](leaf) are packed, so that a key with a name as in Kubernetes takes less than 40 bytes in total.

mod builder;
mod keys;
mod leaf;
mod node;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::KeyMeta;
pub(crate) use builder::Builder;
use keys::Keys;
use leaf::Leaf;
pub(crate) use leaf::{Item, KeyBuffer, Meter};
use node::{INNER_CHILDREN_MAX, Inner, Node};

/// The maximum length of a key. All separators of an inner node together must stay below 4 GiB.
pub(crate) const KEY_BYTES_MAX: usize = 60 << 20;
const _: () = assert!(KEY_BYTES_MAX * INNER_CHILDREN_MAX < u32::MAX as usize);

/// An ordered map of live keys. Cloning is cheap, and later changes do not affect the clone.
#[derive(Clone)]
pub(crate) struct Tree {
    root: Node,
    meter: Meter,
}

/// Reserves little spare capacity, because there are many nodes.
fn room<T>(vec: &mut Vec<T>, more: usize) {
    if vec.capacity() - vec.len() < more {
        vec.reserve_exact(more.max(vec.len() / 8));
    }
}

impl Default for Tree {
    fn default() -> Self {
        Builder::default().finish()
    }
}

/// Prints the number of keys but not the keys, because the `Debug` output of readers and stores includes
/// this.
impl fmt::Debug for Tree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tree").field("keys", &self.len()).finish_non_exhaustive()
    }
}

impl Tree {
    pub(crate) fn len(&self) -> usize {
        self.root.size().keys
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<KeyMeta> {
        self.find(key).map(|item| item.meta())
    }

    pub(crate) fn find(&self, key: &[u8]) -> Option<Item<'_>> {
        let mut node = &self.root;
        loop {
            match node {
                Node::Inner(inner) => node = &inner.children()[inner.child_of(key)],
                Node::Leaf(leaf) => return leaf.found(&leaf.find(key)),
            }
        }
    }

    /// The number of keys smaller than this one.
    pub(crate) fn rank(&self, key: &[u8]) -> usize {
        let mut rank = 0;
        let mut node = &self.root;
        loop {
            match node {
                Node::Inner(inner) => {
                    let at = inner.child_of(key);
                    rank += inner.sizes()[..at].iter().map(|size| size.keys).sum::<usize>();
                    node = &inner.children()[at];
                }
                Node::Leaf(leaf) => return rank + leaf.find(key).rank,
            }
        }
    }

    /// The size of all keys before this rank, and of their values.
    pub(crate) fn bytes_before(&self, rank: usize) -> u64 {
        let mut left = 0;
        let (leaf, rank) = self.descend(rank, |inner, at| {
            left += inner.sizes()[..at].iter().map(|size| size.bytes).sum::<u64>();
        });
        left + leaf.bytes_before(rank)
    }

    /// Iterates over the keys from this rank on.
    pub(crate) fn iter(&self, rank: usize) -> Iter<'_> {
        let mut above = Vec::new();
        let (leaf, rank) = self.descend(rank, |inner, at| above.push((inner, at)));
        Iter { above, next: leaf.items().nth(rank) }
    }

    /// Iterates over the keys that have a lease.
    pub(crate) fn leased(&self) -> impl Iterator<Item = Item<'_>> {
        let first = self.descend(0, |_, _| {}).0;
        let mut rest = self.iter(0);
        let leaves = std::iter::successors(Some(first), move |_| rest.next_leaf());
        leaves.filter(|leaf| leaf.may_have_leases).flat_map(Leaf::items).filter(Item::has_lease)
    }

    /// Returns the leaf of a rank, and the rank within it. `pass` gets each inner node with the child taken.
    fn descend<'a>(&'a self, mut rank: usize, mut pass: impl FnMut(&'a Inner, usize)) -> (&'a Leaf, usize) {
        let mut node = &self.root;
        loop {
            match node {
                Node::Inner(inner) => {
                    let mut at = 0;
                    while at + 1 < inner.children().len() && rank >= inner.sizes()[at].keys {
                        rank -= inner.sizes()[at].keys;
                        at += 1;
                    }
                    pass(inner, at);
                    node = &inner.children()[at];
                }
                Node::Leaf(leaf) => return (leaf, rank),
            }
        }
    }

    /// Sets the key's metadata to the result of `change`, which gets the old metadata. Returns the old
    /// metadata.
    pub(crate) fn upsert(
        &mut self,
        key: &[u8],
        mut change: impl FnMut(Option<&KeyMeta>) -> KeyMeta,
    ) -> Option<KeyMeta> {
        let mut old = None;
        let split = self.root.upsert(key, &mut |found| {
            old = found;
            change(found.as_ref())
        });
        if let Some(split) = split {
            let mut separators = Keys::default();
            separators.push(&split.separator);
            self.root = Node::Inner(Inner::new(separators, vec![self.root.clone(), split.right]).into());
        }
        old
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<KeyMeta> {
        let old = self.get(key)?;
        let rank = self.rank(key);
        self.remove_ranks(rank..rank + 1);
        Some(old)
    }

    /// Removes keys without visiting them.
    pub(crate) fn remove_ranks(&mut self, ranks: Range<usize>) {
        match ranks.len() {
            0 => {}
            keys if keys == self.len() => *self = Builder::new(Arc::clone(&self.meter)).finish(),
            _ => self.root.remove(ranks),
        }
        while let Node::Inner(inner) = &self.root
            && let [only] = inner.children()
        {
            self.root = only.clone();
        }
    }

    /// A tree with only the keys of these ranks. It shares their leaves.
    pub(crate) fn slice(&self, ranks: Range<usize>) -> Self {
        let mut slice = self.clone();
        slice.remove_ranks(ranks.end..self.len());
        slice.remove_ranks(0..ranks.start);
        slice
    }

    /// The memory of this tree.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.root.size().memory
    }

    /// The memory that the older and newer clones of this tree take in addition.
    pub(crate) fn memory_bytes_of_clones(&self) -> usize {
        self.meter.load(Ordering::Relaxed).saturating_sub(self.memory_bytes())
    }

    /// # Panics
    /// An invariant is broken.
    pub(crate) fn check_invariants(&self) {
        self.root.check_invariants(None, None, true);
    }
}

/// Iterates over keys in ascending order.
#[derive(Debug)]
pub(crate) struct Iter<'a> {
    /// The path from the root, with the index of the child taken in each node.
    above: Vec<(&'a Inner, usize)>,
    next: Option<Item<'a>>,
}

impl<'a> Iterator for Iter<'a> {
    type Item = Item<'a>;

    fn next(&mut self) -> Option<Item<'a>> {
        let item = self.next?;
        self.next = item.next().or_else(|| self.next_leaf()?.items().next());
        Some(item)
    }
}

impl<'a> Iter<'a> {
    fn next_leaf(&mut self) -> Option<&'a Leaf> {
        let mut node = loop {
            let (inner, at) = self.above.pop()?;
            if let Some(next) = inner.children().get(at + 1) {
                self.above.push((inner, at + 1));
                break next;
            }
        };
        loop {
            match node {
                Node::Leaf(leaf) => return Some(leaf),
                Node::Inner(inner) => {
                    self.above.push((inner, 0));
                    node = &inner.children()[0];
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
