//! Inner nodes, and how a change descends and splits or merges nodes on its way back.

use std::ops::Range;
use std::sync::Arc;

use super::keys::{Keys, common_len};
use super::leaf::{self, Leaf};
use super::room;
use crate::KeyMeta;

/// The maximum number of children. It is small because a copy of an inner node updates each child's reference
/// count, each in its own cache line.
pub(super) const INNER_CHILDREN_MAX: usize = 24;

#[derive(Clone, Debug)]
pub(super) enum Node {
    Leaf(Arc<Leaf>),
    Inner(Arc<Inner>),
}

#[derive(Clone, Debug)]
pub(super) struct Inner {
    /// The keys between the children. The keys of child `n` are at least separator `n - 1` and less than
    /// separator `n`.
    separators: Keys,
    children: Vec<Node>,
    /// The size of what is below each child.
    sizes: Vec<Size>,
}

/// The size of a set of keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) keys: usize,
    /// The bytes of the keys and of their values.
    pub(super) bytes: u64,
    /// The memory of their leaves.
    pub(super) memory: usize,
}

impl std::iter::Sum for Size {
    fn sum<I: Iterator<Item = Self>>(sizes: I) -> Self {
        sizes.fold(Self::default(), |a, b| Self {
            keys: a.keys + b.keys,
            bytes: a.bytes + b.bytes,
            memory: a.memory + b.memory,
        })
    }
}

/// The right part of a node that was split because it was too large.
pub(super) struct Split {
    pub(super) separator: Vec<u8>,
    pub(super) right: Node,
}

/// The shortest byte string greater than `left` and not greater than `right`.
pub(super) fn separator(left: &[u8], right: &[u8]) -> Vec<u8> {
    right[..=common_len(left, right)].to_vec()
}

impl Inner {
    pub(super) fn new(separators: Keys, children: Vec<Node>) -> Self {
        let sizes = children.iter().map(Node::size).collect();
        Self { separators, children, sizes }
    }

    pub(super) fn children(&self) -> &[Node] {
        &self.children
    }

    pub(super) fn sizes(&self) -> &[Size] {
        &self.sizes
    }

    /// The position of the child that has the key, or would have it.
    pub(super) fn child_of(&self, key: &[u8]) -> usize {
        match self.separators.find(key) {
            Ok(at) => at + 1,
            Err(at) => at,
        }
    }

    fn take_in(&mut self, at: usize, split: Split) {
        self.separators.insert(at, &split.separator);
        room(&mut self.sizes, 1);
        self.sizes.insert(at + 1, split.right.size());
        room(&mut self.children, 1);
        self.children.insert(at + 1, split.right);
    }

    fn slice(&self, range: Range<usize>) -> Self {
        Self {
            separators: self.separators.slice(range.start..range.end - 1),
            children: self.children[range.clone()].to_vec(),
            sizes: self.sizes[range].to_vec(),
        }
    }

    fn split(&mut self, at: usize) -> Split {
        let right = self.slice(at..self.children.len());
        let separator = self.separators.to_vec(at - 1);
        *self = self.slice(0..at);
        Split { separator, right: Node::Inner(right.into()) }
    }

    fn drop_child(&mut self, at: usize) {
        self.children.remove(at);
        self.sizes.remove(at);
        if self.separators.len() > 0 {
            self.separators.remove(at.saturating_sub(1));
        }
    }

    /// Merges a child that has become small with a neighbour, if both fit into one node.
    fn unite(&mut self, at: usize) {
        for left in [at.checked_sub(1), Some(at)].into_iter().flatten() {
            let Some([a, b]) = self.children.get(left..left + 2) else { continue };
            if let Some(united) = Node::united(a, b, &self.separators.to_vec(left)) {
                self.sizes[left] = united.size();
                self.children[left] = united;
                self.drop_child(left + 1);
                return;
            }
        }
    }
}

impl Node {
    pub(super) fn size(&self) -> Size {
        match self {
            Self::Leaf(leaf) => leaf.size(),
            Self::Inner(inner) => inner.sizes.iter().copied().sum(),
        }
    }

    fn is_small(&self) -> bool {
        match self {
            Self::Leaf(leaf) => leaf.size().keys < leaf::KEYS_MAX / 4,
            Self::Inner(inner) => inner.children.len() < INNER_CHILDREN_MAX / 4,
        }
    }

    /// Sets the key's metadata to the result of `change`, which gets the old metadata.
    pub(super) fn upsert(
        &mut self,
        key: &[u8],
        change: &mut dyn FnMut(Option<KeyMeta>) -> KeyMeta,
    ) -> Option<Split> {
        match self {
            Self::Leaf(leaf) => {
                let place = leaf.find(key);
                let new = leaf.with(&place, key, &change(leaf.found(&place).map(|item| item.meta())));
                if !new.is_too_large() {
                    *leaf = new.into();
                    return None;
                }
                // Keys inserted in ascending order leave full leaves behind.
                let keys = new.size().keys;
                let middle = if place.rank + 1 == keys { place.rank } else { keys / 2 };
                let key_at = |rank| new.items().nth(rank).expect("both halves have keys").to_key();
                let separator = separator(&key_at(middle - 1), &key_at(middle));
                *leaf = new.without(middle..keys).into();
                Some(Split { separator, right: Self::Leaf(new.without(0..middle).into()) })
            }
            Self::Inner(inner) => {
                let inner = Arc::make_mut(inner);
                let at = inner.child_of(key);
                let split = inner.children[at].upsert(key, change);
                inner.sizes[at] = inner.children[at].size();
                inner.take_in(at, split?);
                let len = inner.children.len();
                let middle = if at + 2 >= len { len - 1 } else { len / 2 };
                (len > INNER_CHILDREN_MAX).then(|| inner.split(middle))
            }
        }
    }

    /// Removes some of the keys, but not all. It visits only the nodes at both ends of the range.
    pub(super) fn remove(&mut self, ranks: Range<usize>) {
        let inner = match self {
            Self::Leaf(leaf) => {
                *leaf = leaf.without(ranks).into();
                return;
            }
            Self::Inner(inner) => Arc::make_mut(inner),
        };
        let mut at = 0;
        let mut first = 0;
        let mut cut = [None; 2];
        while first < ranks.end {
            let keys = inner.sizes[at].keys;
            let part = ranks.start.saturating_sub(first)..keys.min(ranks.end - first);
            first += keys;
            if part.len() == keys {
                inner.drop_child(at);
                continue;
            }
            if !part.is_empty() {
                inner.children[at].remove(part);
                inner.sizes[at] = inner.children[at].size();
                cut = [Some(at), cut[0]];
            }
            at += 1;
        }
        for at in cut.into_iter().flatten() {
            if inner.children[at].is_small() {
                inner.unite(at);
            }
        }
    }

    fn united(a: &Self, b: &Self, separator: &[u8]) -> Option<Self> {
        match (a, b) {
            (Self::Leaf(a), Self::Leaf(b)) => Some(Self::Leaf(a.joined(b)?.into())),
            // Leave some room, otherwise the next insert would split the merged node again.
            (Self::Inner(a), Self::Inner(b))
                if a.children.len() + b.children.len() <= INNER_CHILDREN_MAX * 3 / 4 =>
            {
                let mut separators = a.separators.clone();
                separators.push(separator);
                (0..b.separators.len()).for_each(|at| separators.push(&b.separators.to_vec(at)));
                Some(Self::Inner(Arc::new(Inner {
                    separators,
                    children: [&a.children[..], &b.children].concat(),
                    sizes: [&a.sizes[..], &b.sizes].concat(),
                })))
            }
            _ => None,
        }
    }

    /// Checks the node and everything below it; its keys must be in `from..to`. Returns the node's height.
    ///
    /// # Panics
    /// An invariant is broken.
    pub(super) fn check_invariants(&self, from: Option<&[u8]>, to: Option<&[u8]>, is_root: bool) -> usize {
        match self {
            Self::Leaf(leaf) => {
                leaf.check_invariants(from, to);
                assert!(is_root || leaf.size().keys > 0, "a leaf is empty");
                1
            }
            Self::Inner(inner) => {
                inner.separators.check_invariants();
                let len = inner.children.len();
                assert!(len <= INNER_CHILDREN_MAX && len > usize::from(is_root), "{len} children");
                assert_eq!((inner.separators.len() + 1, inner.sizes.len()), (len, len));
                let separators: Vec<_> = (0..len - 1).map(|at| inner.separators.to_vec(at)).collect();
                let mut depths = (0..len).map(|at| {
                    let child = &inner.children[at];
                    assert_eq!(inner.sizes[at], child.size(), "child {at} is miscounted");
                    let from = at.checked_sub(1).map_or(from, |at| Some(&separators[at]));
                    child.check_invariants(from, separators.get(at).map_or(to, |to| Some(to)), false)
                });
                let depth = depths.next().expect("there are children");
                assert!(depths.all(|other| other == depth), "the leaves are at different depths");
                depth + 1
            }
        }
    }
}
