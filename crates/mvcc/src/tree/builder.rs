//! Builds a tree bottom-up from keys in ascending order.

use super::Tree;
use super::keys::Keys;
use super::leaf::{LeafWriter, Meter};
use super::node::{self, INNER_CHILDREN_MAX, Inner, Node};
use crate::KeyMeta;

/// Some room stays, so that the first changes do not split the node.
const INNER_CHILDREN: usize = INNER_CHILDREN_MAX * 7 / 8;

#[derive(Default)]
pub(crate) struct Builder {
    meter: Meter,
    leaf: LeafWriter,
    /// The separator before the open leaf.
    separator: Vec<u8>,
    /// The finished leaves, each with the separator before it.
    leaves: Vec<(Vec<u8>, Node)>,
}

impl Builder {
    /// A builder for a part of the tree with this meter.
    pub(crate) fn new(meter: Meter) -> Self {
        Self { meter, ..Self::default() }
    }

    /// Whether the key is greater than all keys pushed so far.
    pub(crate) fn takes(&self, key: &[u8]) -> bool {
        self.leaf.keys == 0 || self.leaf.last() < key
    }

    /// Adds a key that the builder [takes](Self::takes).
    pub(crate) fn push(&mut self, key: &[u8], meta: &KeyMeta) {
        debug_assert!(self.takes(key), "keys must be pushed in ascending order");
        if self.leaf.keys == 0 {
            self.separator = key.to_vec();
        } else if self.leaf.is_full() {
            self.end_leaf();
            self.separator = node::separator(self.leaf.last(), key);
        }
        self.leaf.push(key, meta);
    }

    fn end_leaf(&mut self) {
        let leaf = Node::Leaf(self.leaf.take(&self.meter).into());
        self.leaves.push((std::mem::take(&mut self.separator), leaf));
    }

    /// Drops the finished leaves, and returns their memory.
    pub(crate) fn discard(&mut self) -> usize {
        self.leaves.drain(..).map(|(_, leaf)| leaf.size().memory).sum()
    }

    /// Adds the next part of the same tree.
    pub(crate) fn append(&mut self, next: Self) {
        if next.leaf.keys == 0 {
            return;
        }
        if self.leaf.keys > 0 {
            self.end_leaf();
        }
        self.leaves.extend(next.leaves);
        self.leaf = next.leaf;
        self.separator = next.separator;
    }

    pub(crate) fn finish(mut self) -> Tree {
        self.end_leaf();
        let mut level = self.leaves;
        while level.len() > 1 {
            // Distribute the children evenly, so that no node has a single child.
            let nodes = level.len().div_ceil(INNER_CHILDREN);
            let mut above = Vec::with_capacity(nodes);
            let mut rest = level.into_iter();
            for at in 0..nodes {
                let children = rest.len().div_ceil(nodes - at);
                let mut group = rest.by_ref().take(children);
                let (before, first) = group.next().expect("every node gets a child");
                let mut separators = Keys::default();
                let mut children = Vec::with_capacity(children);
                children.push(first);
                for (separator, child) in group {
                    separators.push(&separator);
                    children.push(child);
                }
                let separators = separators.slice(0..separators.len());
                above.push((before, Node::Inner(Inner::new(separators, children).into())));
            }
            level = above;
        }
        let (_, root) = level.pop().expect("there is at least one leaf");
        Tree { root, meter: self.meter }
    }
}
