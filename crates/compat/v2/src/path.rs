//! Paths of nodes, and the keys that hold them.
//!
//! | key | holds |
//! |---|---|
//! | `__etcd_v2/a/b` | the file `/a/b` |
//! | `__etcd_v2/a/` | the directory `/a`; the root has no key |
//! | `__etcd_v2/a//event` | the last change of a child of `/a` |
//! | `__etcd_v2/a//lease` | the lease of the directory `/a`, if it has a time to live |
//! | `__etcd_v2//users/alice` | a user, see [`accounts`](crate::accounts) |
//!
//! So a directory with all that is below it is one range, and no path can name the last three keys.

use bytes::Bytes;

/// The prefix of all keys of this layer.
pub const PREFIX: &str = "__etcd_v2";

const EVENT: &str = "/event";
const LEASE: &str = "/lease";

/// A path without empty elements, `.` and `..`. The root is empty, all others begin with a slash.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct NodePath(String);

/// A range of keys from the first to before the second; with an empty second, only the first key.
pub(crate) type Range = (Bytes, Bytes);

/// What a key holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    File(NodePath),
    Directory(NodePath),
    /// The last change of a child of this directory.
    Event(NodePath),
    /// The lease of this directory.
    Lease(NodePath),
}

impl NodePath {
    /// Normalizes a path as it stands in a URL, after decoding.
    pub(crate) fn new(text: &str) -> Self {
        let mut path = String::new();
        for element in text.split('/') {
            match element {
                "" | "." => {}
                ".." => path.truncate(path.rfind('/').unwrap_or(0)),
                name => path.extend(["/", name]),
            }
        }
        Self(path)
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn child(&self, name: &str) -> Self {
        Self(format!("{}/{name}", self.0))
    }

    /// The directory that contains the node. The root has none.
    pub(crate) fn parent(&self) -> Option<Self> {
        self.0.rsplit_once('/').map(|(parent, _)| Self(parent.to_owned()))
    }

    pub(crate) fn name(&self) -> &str {
        self.0.rsplit_once('/').map_or("", |(_, name)| name)
    }

    /// The path of a node relative to this directory, with a slash at its start.
    pub(crate) fn relative<'a>(&self, below: &'a Self) -> Option<&'a str> {
        below.0.strip_prefix(&self.0).filter(|rest| rest.starts_with('/'))
    }

    /// Whether a node is below this directory, and neither hidden nor in a hidden directory below it.
    pub(crate) fn shows(&self, below: &Self) -> bool {
        self.relative(below).is_some_and(|rest| !rest.contains("/_"))
    }

    /// The number of names in the path.
    pub(crate) fn levels(&self) -> usize {
        self.0.matches('/').count()
    }

    /// The key of the file with this path.
    pub(crate) fn file(&self) -> Bytes {
        format!("{PREFIX}{}", self.0).into()
    }

    /// The key of the directory with this path.
    pub(crate) fn directory(&self) -> Bytes {
        format!("{PREFIX}{}/", self.0).into()
    }

    /// The key for the last change of a child.
    pub(crate) fn event(&self) -> Bytes {
        format!("{PREFIX}{}/{EVENT}", self.0).into()
    }

    /// The key that ends with the directory's lease.
    pub(crate) fn lease(&self) -> Bytes {
        format!("{PREFIX}{}/{LEASE}", self.0).into()
    }

    /// The end of the range that begins with the directory.
    pub(crate) fn end(&self) -> Bytes {
        format!("{PREFIX}{}0", self.0).into()
    }

    /// The directory and everything below it.
    pub(crate) fn subtree(&self) -> Range {
        (self.directory(), self.end())
    }

    /// Everything below the directory, without what only this layer uses.
    pub(crate) fn children(&self) -> [Range; 2] {
        let key = |end: &str| Bytes::from(format!("{PREFIX}{}/{end}", self.0));
        [(key("\0"), key("/")), (key("0"), self.end())]
    }
}

/// The range of all keys of this layer.
#[must_use]
pub fn keys() -> (Bytes, Bytes) {
    NodePath::default().subtree()
}

/// What a key holds; `None` if it does not belong to this layer.
pub(crate) fn place(key: &[u8]) -> Option<Place> {
    let path = std::str::from_utf8(key).ok()?.strip_prefix(PREFIX)?;
    let (directory, own) = path.split_once("//").map_or((path, ""), |(directory, own)| (directory, own));
    let place = match own {
        "" if path.ends_with("//") => return None,
        "" => match path.strip_suffix('/') {
            Some(directory) => Place::Directory(NodePath(directory.to_owned())),
            None => Place::File(NodePath(path.to_owned())),
        },
        "event" => Place::Event(NodePath(directory.to_owned())),
        "lease" => Place::Lease(NodePath(directory.to_owned())),
        _ => return None,
    };
    path.starts_with('/').then_some(place)
}

/// The directory whose lease has this key.
pub(crate) fn leased_directory(key: &[u8]) -> Option<NodePath> {
    match key.ends_with(LEASE.as_bytes()).then(|| place(key))?? {
        Place::Lease(directory) => Some(directory),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_normalized() {
        for (text, expected) in
            [("", ""), ("/", ""), ("a", "/a"), ("//a///b/", "/a/b"), ("/a/./../b", "/b"), ("/../..", "")]
        {
            assert_eq!(NodePath::new(text).as_str(), expected, "{text}");
        }
    }

    #[test]
    fn each_key_holds_what_it_was_made_for() {
        for path in ["/a", "/a/b c", "/-/0"].map(NodePath::new) {
            assert_eq!(place(&path.file()), Some(Place::File(path.clone())));
            assert_eq!(place(&path.directory()), Some(Place::Directory(path.clone())));
            assert_eq!(place(&path.event()), Some(Place::Event(path.clone())));
            assert_eq!(place(&path.lease()), Some(Place::Lease(path.clone())));
        }
        assert_eq!(place(&NodePath::default().event()), Some(Place::Event(NodePath::default())));
        for foreign in ["", "__etcd_v2", "__etcd_v2x", "__etcd_v2/a//", "__etcd_v2/a//b", "a/b"] {
            assert_eq!(place(foreign.as_bytes()), None, "{foreign}");
        }
    }

    #[test]
    fn the_range_of_a_directory_contains_its_children_and_no_siblings() {
        let directory = NodePath::new("/a");
        let contains = |range: &Range, key: &Bytes| range.0 <= *key && *key < range.1;
        let subtree = directory.subtree();
        let children = directory.children();
        for name in ["b", "-", "0", "!", "~", "b/c"] {
            let child = NodePath::new(&format!("/a/{name}"));
            for key in [child.file(), child.directory()] {
                assert!(contains(&subtree, &key));
                assert_eq!(children.iter().filter(|range| contains(range, &key)).count(), 1, "{key:?}");
            }
        }
        for own in [directory.directory(), directory.event(), directory.lease()] {
            assert!(contains(&subtree, &own));
            assert!(!children.iter().any(|range| contains(range, &own)), "{own:?}");
        }
        for outside in ["/a-", "/a0", "/ab", "/"] {
            assert!(!contains(&subtree, &NodePath::new(outside).file()), "{outside}");
        }
    }
}
