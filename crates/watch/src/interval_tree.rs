//! An interval tree that finds all ranges containing a key. It is an AVL tree ordered by the ranges' starts,
//! in which each node stores the greatest end in its subtree.
//!
//! Finding all m ranges that contain a key takes O(log n + m) steps unless ranges nest deeply, and never more
//! than O(m log n): a subtree is skipped if its greatest end is at or before the key, or if all its starts
//! are after it.
//!
//! ```text
//!                [f, k)  farthest: none (from m on)
//!               /      \
//!        [b, d)         [m, none)         key "c": before the root, so only the left subtree: [b, d)
//!    farthest: d        farthest: none    key "z": skip the left subtree (ends at d) and the root
//! ```
//!
//! Nodes are stored in one vector and refer to each other by index; free slots are reused.

use std::cmp::Ordering;

use bytes::Bytes;

/// The exclusive end of a range.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum End {
    /// The range ends before this key.
    Before(Bytes),
    /// The range has no end: it contains all keys from its start on.
    Open,
}

impl End {
    pub(crate) fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key < end.as_ref(),
            Self::Open => true,
        }
    }
}

impl Ord for End {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Open, Self::Open) => Ordering::Equal,
            (Self::Open, Self::Before(_)) => Ordering::Greater,
            (Self::Before(_), Self::Open) => Ordering::Less,
            (Self::Before(a), Self::Before(b)) => a.cmp(b),
        }
    }
}

impl PartialOrd for End {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

type Link = Option<usize>;

#[derive(Debug)]
struct Node<V> {
    start: Bytes,
    end: End,
    value: V,
    left: Link,
    right: Link,
    height: u8,
    /// The node with the greatest end in this subtree.
    farthest: usize,
}

/// A map from ranges to values, searched by key.
#[derive(Debug)]
pub(crate) struct IntervalTree<V> {
    nodes: Vec<Option<Node<V>>>,
    free: Vec<usize>,
    root: Link,
}

impl<V> Default for IntervalTree<V> {
    fn default() -> Self {
        Self { nodes: Vec::new(), free: Vec::new(), root: None }
    }
}

impl<V: Copy> IntervalTree<V> {
    /// The value of exactly this range.
    pub(crate) fn get(&self, start: &[u8], end: &End) -> Option<V> {
        let mut link = self.root;
        while let Some(at) = link {
            let node = self.node(at);
            link = match order(start, end, node) {
                Ordering::Less => node.left,
                Ordering::Greater => node.right,
                Ordering::Equal => return Some(node.value),
            };
        }
        None
    }

    /// Inserts a range that is not in the tree.
    pub(crate) fn insert(&mut self, start: Bytes, end: End, value: V) {
        debug_assert!(self.get(&start, &end).is_none());
        let node = Node { start, end, value, left: None, right: None, height: 1, farthest: 0 };
        let at = self.free.pop().unwrap_or_else(|| {
            self.nodes.push(None);
            self.nodes.len() - 1
        });
        self.nodes[at] = Some(node);
        self.update(at);
        self.root = Some(self.insert_below(self.root, at));
    }

    /// Removes exactly this range.
    pub(crate) fn remove(&mut self, start: &[u8], end: &End) -> Option<V> {
        let (root, removed) = self.remove_below(self.root, start, end);
        self.root = root;
        let removed = removed?;
        self.free.push(removed);
        self.nodes[removed].take().map(|node| node.value)
    }

    /// Calls `found` with the value of each range that contains `key`, ordered by start, then end.
    pub(crate) fn stab(&self, key: &[u8], found: &mut impl FnMut(V)) {
        self.stab_below(self.root, key, found);
    }

    fn stab_below(&self, mut link: Link, key: &[u8], found: &mut impl FnMut(V)) {
        while let Some(at) = link {
            let node = self.node(at);
            if !self.node(node.farthest).end.is_after(key) {
                return;
            }
            self.stab_below(node.left, key, found);
            if key < node.start.as_ref() {
                return;
            }
            if node.end.is_after(key) {
                found(node.value);
            }
            link = node.right;
        }
    }

    fn insert_below(&mut self, link: Link, new: usize) -> usize {
        let Some(at) = link else { return new };
        let node = self.node(at);
        let below = self.node(new);
        if order(&below.start, &below.end, node) == Ordering::Less {
            let left = self.insert_below(node.left, new);
            self.node_mut(at).left = Some(left);
        } else {
            let right = self.insert_below(node.right, new);
            self.node_mut(at).right = Some(right);
        }
        self.balance(at)
    }

    /// Removes the range from the subtree. Returns the new subtree and the removed node.
    fn remove_below(&mut self, link: Link, start: &[u8], end: &End) -> (Link, Link) {
        let Some(at) = link else { return (None, None) };
        let node = self.node(at);
        let left = node.left;
        let right = node.right;
        let removed = match order(start, end, node) {
            Ordering::Less => {
                let (left, removed) = self.remove_below(left, start, end);
                self.node_mut(at).left = left;
                removed
            }
            Ordering::Greater => {
                let (right, removed) = self.remove_below(right, start, end);
                self.node_mut(at).right = right;
                removed
            }
            Ordering::Equal => return (self.join(left, right), Some(at)),
        };
        (Some(self.balance(at)), removed)
    }

    /// Joins two trees; all ranges of the right tree are after the ranges of the left tree.
    fn join(&mut self, left: Link, right: Link) -> Link {
        let Some(right) = right else { return left };
        let (rest, first) = self.take_first(right);
        let node = self.node_mut(first);
        node.left = left;
        node.right = rest;
        Some(self.balance(first))
    }

    fn take_first(&mut self, at: usize) -> (Link, usize) {
        let Some(left) = self.node(at).left else { return (self.node(at).right, at) };
        let (left, first) = self.take_first(left);
        self.node_mut(at).left = left;
        (Some(self.balance(at)), first)
    }

    /// Updates a node whose children are correct, and rotates if one side is too high.
    fn balance(&mut self, at: usize) -> usize {
        let left = self.node(at).left;
        let right = self.node(at).right;
        if let Some(left) = left
            && self.height(Some(left)) > self.height(right) + 1
        {
            if self.height(self.node(left).left) < self.height(self.node(left).right) {
                let left = self.rotate_left(left);
                self.node_mut(at).left = Some(left);
            }
            return self.rotate_right(at);
        }
        if let Some(right) = right
            && self.height(Some(right)) > self.height(left) + 1
        {
            if self.height(self.node(right).right) < self.height(self.node(right).left) {
                let right = self.rotate_right(right);
                self.node_mut(at).right = Some(right);
            }
            return self.rotate_left(at);
        }
        self.update(at);
        at
    }

    fn rotate_right(&mut self, at: usize) -> usize {
        let top = self.node(at).left.expect("the higher side is not empty");
        let middle = self.node_mut(top).right.replace(at);
        self.node_mut(at).left = middle;
        self.update(at);
        self.update(top);
        top
    }

    fn rotate_left(&mut self, at: usize) -> usize {
        let top = self.node(at).right.expect("the higher side is not empty");
        let middle = self.node_mut(top).left.replace(at);
        self.node_mut(at).right = middle;
        self.update(at);
        self.update(top);
        top
    }

    fn update(&mut self, at: usize) {
        let node = self.node(at);
        let height = 1 + self.height(node.left).max(self.height(node.right));
        let mut farthest = at;
        for child in [node.left, node.right].into_iter().flatten() {
            let candidate = self.node(child).farthest;
            if self.node(candidate).end > self.node(farthest).end {
                farthest = candidate;
            }
        }
        let node = self.node_mut(at);
        node.height = height;
        node.farthest = farthest;
    }

    fn height(&self, link: Link) -> u8 {
        link.map_or(0, |at| self.node(at).height)
    }

    fn node(&self, at: usize) -> &Node<V> {
        self.nodes[at].as_ref().expect("links refer to existing nodes")
    }

    fn node_mut(&mut self, at: usize) -> &mut Node<V> {
        self.nodes[at].as_mut().expect("links refer to existing nodes")
    }
}

fn order<V>(start: &[u8], end: &End, node: &Node<V>) -> Ordering {
    start.cmp(&node.start).then_with(|| end.cmp(&node.end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn end(at: u8) -> End {
        if at >= 40 { End::Open } else { End::Before(vec![at].into()) }
    }

    impl IntervalTree<u32> {
        fn found(&self, key: u8) -> Vec<u32> {
            let mut found = Vec::new();
            self.stab(&[key], &mut |value| found.push(value));
            found
        }

        /// Checks the order, the balance and the greatest ends; returns the number of nodes.
        fn check_invariants(&self, link: Link) -> usize {
            let Some(at) = link else { return 0 };
            let node = self.node(at);
            let left = self.height(node.left);
            let right = self.height(node.right);
            assert!(left.abs_diff(right) <= 1 && node.height == 1 + left.max(right));
            let mut farthest = &node.end;
            for child in [node.left, node.right].into_iter().flatten() {
                farthest = farthest.max(&self.node(self.node(child).farthest).end);
            }
            assert_eq!(farthest, &self.node(node.farthest).end);
            1 + self.check_invariants(node.left) + self.check_invariants(node.right)
        }
    }

    proptest! {
        #[test]
        fn the_tree_finds_the_same_ranges_as_a_sorted_map(
            steps in proptest::collection::vec((any::<bool>(), 0..40_u8, 1..45_u8), 1..200),
            key in 0..45_u8,
        ) {
            let mut tree = IntervalTree::default();
            let mut plain: BTreeMap<(u8, End), u32> = BTreeMap::new();
            for (number, (add, start, to)) in (0..).zip(steps) {
                let range = (start, end(to));
                let known = plain.get(&range).copied();
                assert_eq!(tree.get(&[start], &range.1), known);
                if add && known.is_none() {
                    tree.insert(vec![start].into(), range.1.clone(), number);
                    plain.insert(range, number);
                } else if !add {
                    assert_eq!(tree.remove(&[start], &range.1), plain.remove(&range));
                }
                assert_eq!(tree.check_invariants(tree.root), plain.len());
            }
            let expected: Vec<u32> = plain
                .iter()
                .filter(|((start, end), _)| *start <= key && end.is_after(&[key]))
                .map(|(_, value)| *value)
                .collect();
            assert_eq!(tree.found(key), expected);
        }
    }

    #[test]
    fn a_tree_finds_nothing_before_inserts_and_after_removals() {
        let mut tree = IntervalTree::default();
        assert!(tree.found(1).is_empty());
        tree.insert(Bytes::from_static(b"a"), End::Open, 1);
        assert_eq!(tree.found(b'b'), [1]);
        assert_eq!(tree.remove(b"a", &End::Before(Bytes::from_static(b"b"))), None);
        assert_eq!(tree.remove(b"a", &End::Open), Some(1));
        assert!(tree.found(b'b').is_empty());
    }
}
