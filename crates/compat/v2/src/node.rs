//! Nodes: how they are stored, and how clients see them.

use std::time::{SystemTime, UNIX_EPOCH};

use api::mvccpb::KeyValue;
use bytes::Bytes;
use prost::Message;
use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::path::NodePath;

/// A second in nanoseconds.
pub(crate) const SECOND: i64 = 1_000_000_000;

/// The value of a key that holds a node. The node's other properties come from the key's metadata.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Record {
    /// The content of a file.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) value: Bytes,
    /// The index at which the node was created; 0 if that is the revision of this record.
    #[prost(int64, tag = "2")]
    pub(crate) created: i64,
    /// The index of the last change; 0 if that is the revision of this record. As in etcd, a new time to live
    /// does not count as a change of a directory.
    #[prost(int64, tag = "3")]
    pub(crate) modified: i64,
    /// When the node expires, in nanoseconds of Unix time; 0 for never. Clients are shown this time, but the
    /// lease decides.
    #[prost(int64, tag = "4")]
    pub(crate) expiration: i64,
    /// The lease of a directory. The lease of a file is attached to its key.
    #[prost(int64, tag = "5")]
    pub(crate) lease: i64,
}

/// The last change of a child of a directory. It is stored in the same revision, for watchers.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Change {
    #[prost(enumeration = "Action", tag = "1")]
    pub(crate) action: i32,
    /// The name of the child.
    #[prost(string, tag = "2")]
    pub(crate) name: String,
    /// Whether only the time to live was renewed, which watchers are not told.
    #[prost(bool, tag = "3")]
    pub(crate) refresh: bool,
}

/// What happened to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration, Serialize)]
#[serde(rename_all = "camelCase")]
#[repr(i32)]
pub(crate) enum Action {
    Get = 0,
    Set = 1,
    Create = 2,
    Update = 3,
    CompareAndSwap = 4,
    Delete = 5,
    CompareAndDelete = 6,
    Expire = 7,
}

/// A node as read from its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) path: NodePath,
    pub(crate) dir: bool,
    pub(crate) record: Record,
    pub(crate) created: i64,
    pub(crate) modified: i64,
    /// The revision of the key.
    pub(crate) revision: i64,
    /// 0 for none.
    pub(crate) lease: i64,
}

impl Stored {
    /// The root, which has no key.
    pub(crate) fn root() -> Self {
        let path = NodePath::default();
        let record = Record::default();
        Self { path, dir: true, record, created: 0, modified: 0, revision: 0, lease: 0 }
    }

    pub(crate) fn new(path: NodePath, dir: bool, kv: &KeyValue) -> Self {
        // Anything else was put by a client of the v3 API.
        let record = Record::decode(kv.value.clone())
            .unwrap_or_else(|_| Record { value: kv.value.clone(), ..Record::default() });
        let own = |index: i64| if index == 0 { kv.mod_revision } else { index };
        Self {
            path,
            dir,
            created: own(record.created),
            modified: own(record.modified),
            revision: kv.mod_revision,
            lease: if dir { record.lease } else { kv.lease },
            record,
        }
    }

    /// The memory for this node in a response.
    pub(crate) fn response_memory(&self) -> usize {
        response_memory(&self.path, &self.record.value)
    }

    pub(crate) fn view(&self, now: i64) -> Node {
        let expiration = Some(self.record.expiration).filter(|time| *time != 0);
        Node {
            key: self.path.as_str().to_owned(),
            value: (!self.dir).then(|| String::from_utf8_lossy(&self.record.value).into_owned()),
            dir: self.dir,
            expiration: expiration.map(timestamp),
            ttl: expiration.map_or(0, |time| seconds_left(time, now)),
            modified_index: self.modified,
            created_index: self.created,
        }
    }
}

/// The memory for a path and a value while they become a response: as they are read, as text, and as JSON.
pub(crate) fn response_memory(path: &NodePath, value: &[u8]) -> usize {
    // A control character becomes `\u0000`, and an invalid byte becomes a character of three bytes.
    let width = |byte: &u8| match byte {
        0..0x20 => 6,
        b'"' | b'\\' => 2,
        0x20..0x80 => 1,
        0x80.. => 3,
    };
    path.as_str().as_bytes().iter().chain(value).map(|byte| 2 + width(byte)).sum()
}

/// A node as clients see it, without its [children](crate::listing).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Node {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) dir: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) expiration: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) ttl: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) modified_index: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) created_index: i64,
}

/// The response to a request, and what a watcher receives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Event {
    pub(crate) action: Action,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<Node>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) prev_node: Option<Node>,
}

impl Event {
    /// The event as a line of JSON.
    pub(crate) fn line(&self) -> Bytes {
        let mut line = serde_json::to_vec(self).expect("texts and numbers can be written");
        line.push(b'\n');
        // The memory of an unread response is counted by its length.
        line.shrink_to_fit();
        line.into()
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The current time in nanoseconds of Unix time.
pub(crate) fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}

/// The time in `seconds` seconds; never 0, which means "never".
pub(crate) fn time_in(seconds: u64, now: i64) -> i64 {
    let seconds = i64::try_from(seconds).unwrap_or(i64::MAX);
    now.saturating_add(seconds.saturating_mul(SECOND)).max(1)
}

/// The time left, rounded up to seconds.
fn seconds_left(time: i64, now: i64) -> i64 {
    let left = time.saturating_sub(now);
    left / SECOND + i64::from(left % SECOND > 0)
}

/// A time in the format of RFC 3339, without zeros at the end of the fraction.
pub(crate) fn timestamp(time: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp_nanos(time.into()).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    time.format(&Rfc3339).expect("the year has four digits")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_the_format_of_go() {
        for (time, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_400 * SECOND + 500_000_000, "2000-02-29T00:00:00.5Z"),
            (1_735_689_599 * SECOND + 1, "2024-12-31T23:59:59.000000001Z"),
            (4_107_542_400 * SECOND, "2100-03-01T00:00:00Z"),
            (i64::MAX, "2262-04-11T23:47:16.854775807Z"),
        ] {
            assert_eq!(timestamp(time), text);
        }
    }

    #[test]
    fn the_time_left_is_rounded_up() {
        assert_eq!(seconds_left(5 * SECOND, SECOND), 4);
        assert_eq!(seconds_left(5 * SECOND, SECOND + 1), 4);
        assert_eq!(seconds_left(5 * SECOND + 1, SECOND), 5);
        assert_eq!(seconds_left(SECOND, 5 * SECOND), -4);
    }

    #[test]
    fn an_event_is_written_as_etcd_writes_it() {
        let kv = KeyValue {
            mod_revision: 7,
            value: Record { value: "".into(), created: 5, ..Record::default() }.encode_to_vec().into(),
            ..KeyValue::default()
        };
        let node = Stored::new(NodePath::new("/a"), false, &kv).view(0);
        let event = Event { action: Action::CompareAndSwap, node: Some(node), prev_node: None };
        let line = r#"{"action":"compareAndSwap","node":{"key":"/a","value":"","modifiedIndex":7,"createdIndex":5}}"#;
        assert_eq!(event.line(), format!("{line}\n"));
    }
}
