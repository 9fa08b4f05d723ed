//! The response to the read of a directory.
//!
//! Each node is encoded when its page arrives, so a large directory does not occupy a thread for long. The
//! nodes are nested without recursion, so any depth is listed.

use std::cmp::Ordering;

use bytes::Bytes;

use crate::node::Node;
use crate::path::NodePath;

const START: &[u8] = br#"{"action":"get","node":"#;
const END: &[u8] = b"}\n";
const CHILDREN: &[u8] = br#","nodes":["#;
/// The field that follows the children. No text can contain it, because quotes in texts are escaped.
const AFTER_CHILDREN: &[u8] = br#","modifiedIndex":"#;
/// The memory of an entry beside its texts, including the overhead of the allocator and of sorting.
const ENTRY_BYTES: usize = 128;

/// A directory and the nodes below it.
#[derive(Debug)]
pub(crate) struct Listing {
    /// The first entry is the directory.
    entries: Vec<ListedNode>,
    /// An upper bound for the size of the response.
    response_bytes: usize,
    path_bytes: usize,
    /// A node grows here, so that its own memory is allocated once.
    buffer: Vec<u8>,
}

#[derive(Debug)]
struct ListedNode {
    path: NodePath,
    dir: bool,
    /// The node without its children.
    json: Box<[u8]>,
}

/// A directory whose children are being written.
struct OpenDirectory {
    path: NodePath,
    has_children: bool,
    /// The fields after the children.
    rest: Vec<u8>,
}

impl Listing {
    pub(crate) fn new(path: NodePath, directory: &Node) -> Self {
        let mut listing = Self {
            entries: Vec::new(),
            response_bytes: START.len() + END.len(),
            path_bytes: 0,
            buffer: Vec::new(),
        };
        listing.push(path, directory);
        listing
    }

    pub(crate) fn push(&mut self, path: NodePath, node: &Node) {
        self.buffer.clear();
        serde_json::to_writer(&mut self.buffer, node).expect("texts and numbers can be written");
        let json: Box<[u8]> = self.buffer[..].into();
        self.response_bytes += json.len() + 1 + if node.dir { CHILDREN.len() } else { 0 };
        self.path_bytes += path.as_str().len();
        self.entries.push(ListedNode { path, dir: node.dir, json });
    }

    /// The memory for the entries and the response together.
    pub(crate) fn memory(&self) -> usize {
        2 * self.response_bytes + self.path_bytes + self.buffer.capacity() + ENTRY_BYTES * self.entries.len()
    }

    /// The response as a line of JSON. The children of each directory are sorted by name.
    pub(crate) fn line(mut self) -> Bytes {
        self.entries
            .sort_by(|one, other| by_levels(one.path.as_str().as_bytes(), other.path.as_str().as_bytes()));
        let mut line = Vec::with_capacity(self.response_bytes);
        let mut open = Vec::<OpenDirectory>::new();
        line.extend_from_slice(START);
        for ListedNode { path, dir, json } in self.entries {
            while let Some(complete) = open.pop_if(|directory| directory.path.relative(&path).is_none()) {
                complete.close(&mut line);
            }
            if let Some(parent) = open.last_mut() {
                // Only a client of the v3 API can put a key without its directory. Such a key is not a node.
                if parent.path.as_str().len() + 1 + path.name().len() != path.as_str().len() {
                    continue;
                }
                line.extend_from_slice(if parent.has_children { b"," } else { CHILDREN });
                parent.has_children = true;
            }
            if !dir {
                line.extend_from_slice(&json);
                continue;
            }
            // The root has no indexes.
            let split = json.windows(AFTER_CHILDREN.len()).rposition(|field| field == AFTER_CHILDREN);
            let (fields, rest) = json.split_at(split.unwrap_or(json.len() - 1));
            line.extend_from_slice(fields);
            open.push(OpenDirectory { path, has_children: false, rest: rest.to_vec() });
        }
        while let Some(complete) = open.pop() {
            complete.close(&mut line);
        }
        line.extend_from_slice(END);
        line.into()
    }
}

/// Compares paths name by name, so a slash comes before all other bytes.
fn by_levels(one: &[u8], other: &[u8]) -> Ordering {
    let common = one.iter().zip(other).take_while(|(one, other)| one == other).count();
    let rank = |path: &[u8]| path.get(common).map(|byte| (*byte != b'/', *byte));
    rank(one).cmp(&rank(other))
}

impl OpenDirectory {
    fn close(self, line: &mut Vec<u8>) {
        if self.has_children {
            line.push(b']');
        }
        line.extend_from_slice(&self.rest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_is_written_as_etcd_writes_it() {
        let mut listing = Listing::new(NodePath::default(), &Node { dir: true, ..Node::default() });
        for (key, dir) in [("/a-b", false), ("/a", true), ("/a/b", false), ("/c/orphan", false), ("/e", true)]
        {
            let value = (!dir).then(|| r#","modifiedIndex":"#.to_owned());
            let node = Node { key: key.to_owned(), value, dir, modified_index: 2, ..Node::default() };
            listing.push(NodePath::new(key), &node);
        }
        let file = |key| format!(r#"{{"key":"{key}","value":",\"modifiedIndex\":","modifiedIndex":2}}"#);
        let first = format!(r#"{{"key":"/a","dir":true,"nodes":[{}],"modifiedIndex":2}}"#, file("/a/b"));
        let nodes = format!(r#"[{first},{},{{"key":"/e","dir":true,"modifiedIndex":2}}]"#, file("/a-b"));
        let expected = format!(r#"{{"action":"get","node":{{"dir":true,"nodes":{nodes}}}}}"#);
        assert_eq!(listing.line(), expected + "\n");
    }
}
