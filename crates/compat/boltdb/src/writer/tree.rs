//! Builds the tree of a bucket bottom-up while writing it.

use std::io::Write;

use super::{KEY_BYTES_MAX, VALUE_BYTES_MAX, empty_leaf};
use crate::page::{BRANCH, ELEMENT_BYTES, HEADER_BYTES, LEAF, header};
use crate::{Error, Result};

/// The size from which a leaf takes no further page. Only its last page has padding, so a file is hardly larger than
/// its records. bbolt splits such a leaf when it first changes it.
pub(super) fn leaf_bytes(page_size: usize) -> usize {
    (16 * page_size).min(64 << 10)
}

/// Writes pages and numbers them in order.
#[derive(Debug)]
pub(super) struct Pages<W> {
    sink: W,
    page_size: usize,
    /// The id of the next page.
    next: u64,
    /// No node may reach this page.
    limit: u64,
    /// A page of padding.
    zeros: Vec<u8>,
    /// Whether a leaf has overflow pages only for a single large record.
    pub(super) has_small_leaves: bool,
}

impl<W: Write> Pages<W> {
    /// Starts after the two meta pages.
    pub(super) fn new(sink: W, page_size: u32) -> Self {
        let page_size = page_size as usize;
        Self { sink, page_size, next: 2, limit: u64::MAX, zeros: vec![0; page_size], has_small_leaves: false }
    }

    pub(super) fn page_size(&self) -> usize {
        self.page_size
    }

    /// Whether an element of this size begins the next leaf.
    fn is_full(&self, leaf: &Node, element_bytes: usize) -> bool {
        let size = leaf.size();
        if self.has_small_leaves {
            !leaf.elements.is_empty() && size + element_bytes > self.page_size
        } else {
            size >= leaf_bytes(self.page_size) && size + element_bytes > size.next_multiple_of(self.page_size)
        }
    }

    /// Makes the writing of a node fail if the node reaches this page.
    pub(super) fn set_limit(&mut self, limit: u64) {
        self.limit = limit;
    }

    /// Counts pages without writing them.
    pub(super) fn skip(&mut self, pages: u64) {
        self.next += pages;
    }

    /// Writes empty pages up to the limit.
    pub(super) fn pad(&mut self) -> Result<()> {
        while self.next < self.limit {
            self.sink.write_all(&self.zeros)?;
            self.next += 1;
        }
        Ok(())
    }

    pub(super) fn finish(self) -> (W, u64) {
        (self.sink, self.next)
    }

    /// Writes the root of a tree, and returns its id.
    pub(super) fn write_root(&mut self, root: &RootNode) -> Result<u64> {
        self.write(&root.node, root.kind)
    }

    /// Writes a node as one page, with overflow pages if it is larger, and returns its id.
    fn write(&mut self, node: &Node, kind: u16) -> Result<u64> {
        let id = self.next;
        let pages = node.size().div_ceil(self.page_size).max(1);
        let overflow = u32::try_from(pages - 1).map_err(|_| Error::Size)?;
        if id + u64::from(overflow) >= self.limit {
            return Err(Error::Shape);
        }
        self.sink.write_all(&node.head(id, kind, overflow))?;
        self.sink.write_all(&node.data)?;
        self.sink.write_all(&self.zeros[..pages * self.page_size - node.size()])?;
        self.next += u64::from(overflow) + 1;
        Ok(id)
    }
}

/// The contents of a page to be written.
#[derive(Debug, Default)]
struct Node {
    elements: Vec<Element>,
    /// The concatenated keys and values.
    data: Vec<u8>,
}

/// The top of a tree whose other nodes are written.
#[derive(Debug)]
pub(super) struct RootNode {
    node: Node,
    kind: u16,
}

/// An element whose position is not known yet.
#[derive(Clone, Copy, Debug)]
struct Element {
    flags: u32,
    key: u32,
    value: u32,
    child: u64,
}

impl Node {
    fn size(&self) -> usize {
        HEADER_BYTES + self.elements.len() * ELEMENT_BYTES + self.data.len()
    }

    fn push_child(&mut self, key: &[u8], child: u64) -> Result<()> {
        let key_len = u32::try_from(key.len()).map_err(|_| Error::Size)?;
        self.elements.push(Element { flags: 0, key: key_len, value: 0, child });
        self.data.extend_from_slice(key);
        Ok(())
    }

    fn first_key(&self) -> &[u8] {
        self.elements.first().map_or(&[], |first| &self.data[..first.key as usize])
    }

    /// Encodes the header and the elements, which precede the data.
    fn head(&self, id: u64, kind: u16, overflow: u32) -> Vec<u8> {
        let count = u16::try_from(self.elements.len()).expect("a page has fewer than 65536 elements");
        let mut data_at = HEADER_BYTES + self.elements.len() * ELEMENT_BYTES;
        let mut bytes = Vec::with_capacity(data_at);
        bytes.extend_from_slice(&header(id, kind, count, overflow));
        for element in &self.elements {
            let pos = u32::try_from(data_at - bytes.len()).expect("a page is smaller than 4 GiB");
            let Element { flags, key, value, child } = *element;
            if kind == LEAF {
                [flags, pos, key, value].iter().for_each(|n| bytes.extend_from_slice(&n.to_le_bytes()));
            } else {
                [pos, key].iter().for_each(|n| bytes.extend_from_slice(&n.to_le_bytes()));
                bytes.extend_from_slice(&child.to_le_bytes());
            }
            data_at += key as usize + value as usize;
        }
        bytes
    }

    fn clear(&mut self) {
        self.elements.clear();
        self.data.clear();
    }
}

/// The incomplete pages of a bucket: a leaf, and a branch for each level above it.
#[derive(Debug, Default)]
pub(super) struct Tree {
    leaf: Node,
    branches: Vec<Node>,
    last_key: Vec<u8>,
}

impl Tree {
    /// Checks the size limits of a record and that its key is greater than the previous one.
    pub(super) fn expect(&mut self, key: &[u8], value_len: usize) -> Result<()> {
        if key.is_empty() || key.len() > KEY_BYTES_MAX || value_len > VALUE_BYTES_MAX {
            return Err(Error::Size);
        }
        if key <= self.last_key.as_slice() {
            return Err(Error::Order);
        }
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
        Ok(())
    }

    /// Adds a record that [`expect`](Self::expect) has checked.
    pub(super) fn put<W: Write>(
        &mut self,
        flags: u32,
        key: &[u8],
        value: &[u8],
        pages: &mut Pages<W>,
    ) -> Result<()> {
        if pages.is_full(&self.leaf, ELEMENT_BYTES + key.len() + value.len()) {
            let id = pages.write(&self.leaf, LEAF)?;
            let first = self.leaf.first_key().to_vec();
            self.leaf.clear();
            self.adopt(0, &first, id, pages)?;
        }
        let len = |bytes: &[u8]| u32::try_from(bytes.len()).map_err(|_| Error::Size);
        self.leaf.elements.push(Element { flags, key: len(key)?, value: len(value)?, child: 0 });
        self.leaf.data.extend_from_slice(key);
        self.leaf.data.extend_from_slice(value);
        Ok(())
    }

    /// Adds a child to the branch at this level. A branch has at least two children, however long their keys
    /// are, so each level has at most half as many pages as the one below it.
    fn adopt<W: Write>(&mut self, level: usize, key: &[u8], id: u64, pages: &mut Pages<W>) -> Result<()> {
        if level == self.branches.len() {
            self.branches.push(Node::default());
        }
        let branch = &mut self.branches[level];
        let size = branch.size() + ELEMENT_BYTES + key.len();
        let full = (branch.elements.len() >= 2 && size > pages.page_size).then(|| std::mem::take(branch));
        branch.push_child(key, id)?;
        match full {
            None => Ok(()),
            Some(full) => {
                let id = pages.write(&full, BRANCH)?;
                self.adopt(level + 1, full.first_key(), id, pages)
            }
        }
    }

    /// Returns the tree's only page if it is small enough to be stored in the bucket's value.
    pub(super) fn inline(&self, size_max: usize) -> Option<Vec<u8>> {
        if self.leaf.elements.is_empty() {
            return Some(empty_leaf());
        }
        let small = self.branches.is_empty() && self.leaf.size() <= size_max;
        small.then(|| [self.leaf.head(0, LEAF, 0).as_slice(), &self.leaf.data].concat())
    }

    /// Writes the incomplete pages below the root, and returns the root.
    pub(super) fn finish<W: Write>(self, pages: &mut Pages<W>) -> Result<RootNode> {
        let mut top = RootNode { node: self.leaf, kind: LEAF };
        // The last child joins even a full branch, because bbolt panics when it rebalances an only child.
        for mut branch in self.branches {
            branch.push_child(top.node.first_key(), pages.write(&top.node, top.kind)?)?;
            top = RootNode { node: branch, kind: BRANCH };
        }
        Ok(top)
    }
}

#[cfg(test)]
mod tests {
    use crate::Writer;
    use crate::page::{BRANCH, Header};

    /// Writes records of these sizes with keys of 200 bytes, and returns the header of each node.
    fn nodes(page_size: u32, value_sizes: impl Iterator<Item = usize>) -> Vec<Header> {
        nodes_of(Writer::with_page_size(Vec::new(), page_size).unwrap(), value_sizes)
    }

    fn nodes_of(mut writer: Writer<Vec<u8>>, value_sizes: impl Iterator<Item = usize>) -> Vec<Header> {
        let page_size = writer.pages.page_size();
        writer.bucket(b"bucket").unwrap();
        for (number, size) in value_sizes.enumerate() {
            writer.put(format!("{number:0200}").as_bytes(), &vec![7; size]).unwrap();
        }
        let (file, _) = writer.finish().unwrap();
        let mut pages = file.chunks(page_size).skip(2);
        let mut nodes = Vec::new();
        while let Some(header) = pages.next().map(Header::decode) {
            pages.by_ref().take(header.overflow as usize).for_each(drop);
            nodes.push(header);
        }
        nodes
    }

    #[test]
    fn records_of_any_size_need_little_padding() {
        for size in [100, 1900, 4000, 8200, 70_000] {
            let nodes = nodes(4096, std::iter::repeat_n(size, 4_000_000 / (size + 216)));
            let pages: u32 = nodes.iter().map(|node| node.overflow + 1).sum();
            assert!(pages * 4096 < 4_250_000, "{size}: {pages}");
            assert!(nodes.iter().all(|node| node.overflow < 20), "{size}: {nodes:?}");
        }
    }

    #[test]
    fn a_small_leaf_has_overflow_pages_only_for_a_single_record() {
        let writer = Writer::new(Vec::new()).unwrap().small_leaves();
        let nodes = nodes_of(writer, [9000, 100, 100, 2100, 2100, 9000].into_iter());
        let leaves = Vec::from_iter(nodes[..4].iter().map(|node| (node.count, node.overflow)));
        assert_eq!(leaves, [(1, 2), (3, 0), (1, 0), (1, 2)]);
    }

    /// Regression: the last branch of a level could have one child, and etcd then panicked in a compaction.
    #[test]
    fn each_branch_has_at_least_two_children() {
        for leaves in 2..70 {
            let mut branches = nodes(1024, std::iter::repeat_n(20_000, leaves));
            branches.retain(|node| node.flags == BRANCH);
            assert!(branches.iter().map(|branch| branch.count).min() >= Some(2), "{branches:?}");
        }
    }
}
