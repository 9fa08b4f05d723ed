//! Turns the keys of this layer into the v2 store of an etcd up to 3.5. It is the reverse of a [`Replay`](crate::Replay).

use std::collections::BTreeMap;

use api::mvccpb::KeyValue;
use bytes::Bytes;
use serde::de::Error as _;
use serde_json::{Value, json};

use crate::accounts;
use crate::node::{Record, Stored, timestamp};
use crate::path::{NodePath, PREFIX, Place, place};
use crate::replay::{ACCOUNTS, KEYS};
use crate::routes::LEVELS_MAX;

/// Go's zero time, which stands for no expiration.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// Collects the present nodes, users and roles from a history.
#[derive(Debug, Default)]
pub struct Export {
    keys: BTreeMap<Bytes, KeyValue>,
}

impl Export {
    /// Whether a key belongs to this layer. A client of the v3 API may have put other keys below the prefix.
    #[must_use]
    pub fn takes(key: &[u8]) -> bool {
        let is_valid = |path: &NodePath| path.levels() <= LEVELS_MAX && NodePath::new(path.as_str()) == *path;
        match place(key) {
            Some(Place::File(path) | Place::Directory(path)) => is_valid(&path) && !path.is_root(),
            Some(Place::Event(path) | Place::Lease(path)) => is_valid(&path),
            None => account(key).is_some_and(|path| is_valid(&path)),
        }
    }

    /// Adds the next change of a key that this layer [takes](Self::takes).
    pub fn add(&mut self, kv: KeyValue, is_deleted: bool) {
        if is_deleted {
            self.keys.remove(&kv.key);
        } else {
            self.keys.insert(kv.key.clone(), kv);
        }
    }

    /// Whether etcd would show each client a value that a client has written here. An imported node has its own index, and
    /// etcd has served it under the same v2 users before.
    #[must_use]
    pub fn opens_new_values(&self) -> bool {
        let switch = NodePath::new(ACCOUNTS).child("enabled");
        let nodes = || self.keys.values().filter_map(node);
        let has_authentication = nodes().any(|node| node.path == switch && node.record.value == "true");
        !has_authentication
            && nodes()
                .any(|node| !node.dir && node.record.modified == 0 && node.path.as_str().starts_with(KEYS))
    }

    /// Adds the nodes, users and roles to the JSON of a store that has only members. `index` is the present revision.
    ///
    /// # Errors
    /// The JSON is not a store.
    pub fn into_store(self, store: &[u8], index: i64) -> Result<Vec<u8>, serde_json::Error> {
        let mut store: Value = serde_json::from_slice(store)?;
        if !store["Root"]["Children"].is_object() {
            return Err(serde_json::Error::custom("the store has no root"));
        }
        // A file precedes the directory with the same path, and a directory precedes its children.
        for node in self.keys.values().filter_map(node) {
            insert(&mut store["Root"], &node);
        }
        store["CurrentIndex"] = index.into();
        // The store has no events. So a watch at an earlier index must fail, or it would miss changes.
        store["WatcherHub"] =
            json!({ "EventHistory": { "StartIndex": index.saturating_add(1), "LastIndex": index } });
        serde_json::to_vec(&store)
    }
}

/// The path of a user, a role or the switch of authentication, below their directory in etcd's store.
fn account(key: &[u8]) -> Option<NodePath> {
    let path = std::str::from_utf8(key).ok()?.strip_prefix(PREFIX)?;
    accounts::is_key(key).then(|| NodePath::new(path))
}

/// The node of a key, with its path in etcd's store. `None` for a key that only this layer needs.
fn node(kv: &KeyValue) -> Option<Stored> {
    let below = |top: &str, path: NodePath| NodePath::new(&format!("{top}{}", path.as_str()));
    match place(&kv.key) {
        Some(Place::File(path)) => Some(Stored::new(below(KEYS, path), false, kv)),
        Some(Place::Directory(path)) => Some(Stored::new(below(KEYS, path), true, kv)),
        Some(Place::Event(_) | Place::Lease(_)) => None,
        None => Some(Stored {
            path: below(ACCOUNTS, account(&kv.key)?),
            dir: false,
            record: Record { value: kv.value.clone(), ..Record::default() },
            created: kv.create_revision,
            modified: kv.mod_revision,
            revision: kv.mod_revision,
            lease: 0,
        }),
    }
}

/// Puts a node below the root, and creates the directories that it lacks.
fn insert(root: &mut Value, node: &Stored) {
    let mut current = root;
    let mut path = NodePath::default();
    for name in node.path.as_str().split('/').skip(1) {
        if !current["Children"].is_object() {
            *current = saved(&Stored {
                path: path.clone(),
                created: node.created,
                modified: node.created,
                ..Stored::root()
            });
        }
        path = path.child(name);
        current = &mut current["Children"][name];
    }
    *current = saved(node);
}

/// A node without children, as etcd saves it.
fn saved(node: &Stored) -> Value {
    let expiration = node.record.expiration;
    json!({
        "Path": node.path.as_str(),
        "CreatedIndex": node.created.max(0),
        "ModifiedIndex": node.modified.max(0),
        "ExpireTime": if expiration == 0 { NEVER.to_owned() } else { timestamp(expiration) },
        "Value": if node.dir { "".into() } else { String::from_utf8_lossy(&node.record.value) },
        "Children": if node.dir { json!({}) } else { Value::Null },
    })
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::Replay;

    const EMPTY: &str = r#"{"Root":{"Path":"/","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"","Value":"","Children":{}}}"#;

    fn kv(key: &'static str, value: impl Into<Bytes>, revision: i64) -> KeyValue {
        KeyValue { key: key.into(), value: value.into(), mod_revision: revision, ..KeyValue::default() }
    }

    #[test]
    fn the_store_has_the_present_nodes_with_their_indexes_and_expirations() {
        let file = Record { value: "v".into(), created: 3, expiration: 5_000_000_000, ..Record::default() };
        let mut export = Export::default();
        export.add(kv("__etcd_v2/a/b", file.encode_to_vec(), 4), false);
        export.add(kv("__etcd_v2/a//event", "", 4), false);
        export.add(kv("__etcd_v2/gone", "", 5), false);
        export.add(kv("__etcd_v2/gone", "", 6), true);
        export.add(kv("__etcd_v2//enabled", "true", 7), false);
        let store = export.into_store(EMPTY.as_bytes(), 9).unwrap();

        let replay = Replay::from_snapshot(&store).unwrap();
        let puts = replay.finish(|_| 1);
        let keys: Vec<_> = puts.iter().map(|put| put.key.clone()).collect();
        assert_eq!(keys, ["__etcd_v2/a/", "__etcd_v2/a/b", "__etcd_v2//enabled", "__etcd_v2//event"]);
        assert_eq!(Record::decode(puts[1].value.clone()).unwrap(), Record { modified: 4, ..file });
        assert_eq!(replay.index(), 9);
        assert!(replay.has_authentication() && !Replay::default().has_authentication());
        Export::default().into_store(b"[]", 9).unwrap_err();
    }

    /// Regression: a rollback let anonymous clients read values that only users of the v3 API could read before.
    #[test]
    fn only_a_value_that_was_written_here_and_has_no_v2_users_is_opened() {
        let value = |modified| Record { value: "v".into(), modified, ..Record::default() }.encode_to_vec();
        let mut export = Export::default();
        export.add(kv("__etcd_v2/imported", value(3), 9), false);
        export.add(kv("__etcd_v2//enabled", "false", 9), false);
        assert!(!export.opens_new_values());
        export.add(kv("__etcd_v2/written", value(0), 10), false);
        assert!(export.opens_new_values());
        export.add(kv("__etcd_v2//enabled", "true", 11), false);
        assert!(!export.opens_new_values());
    }

    #[test]
    fn keys_that_no_v2_client_can_have_written_stay_in_the_v3_api() {
        for key in
            ["__etcd_v2/a", "__etcd_v2/a/", "__etcd_v2//event", "__etcd_v2/a//lease", "__etcd_v2//users/a"]
        {
            assert!(Export::takes(key.as_bytes()), "{key}");
        }
        let deep = format!("__etcd_v2{}", "/a".repeat(LEVELS_MAX + 1));
        for key in ["a", "__etcd_v2", "__etcd_v2/", "__etcd_v2x", "__etcd_v2/../0", "__etcd_v2//other", &deep]
        {
            assert!(!Export::takes(key.as_bytes()), "{key}");
        }
    }
}
