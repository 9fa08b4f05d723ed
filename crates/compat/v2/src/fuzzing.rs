//! Entry points for fuzzing the decoders of requests and of stored keys: each takes any bytes and panics if
//! an invariant breaks.

use api::mvccpb::{Event, KeyValue};
use bytes::Bytes;
use http::{Method, Request};

use crate::Replay;
use crate::node::Stored;
use crate::occurrence::occurrences;
use crate::path::{NodePath, Place, place};
use crate::routes::parse;

/// Parses a request: a line with the method, a line with the path and the query, then the body.
pub fn request(bytes: &[u8]) {
    let mut lines = bytes.splitn(3, |byte| *byte == b'\n');
    let mut line = || lines.next().unwrap_or_default();
    let method = line();
    let uri = [b"/v2/keys", line()].concat();
    let Ok(method) = Method::from_bytes(method) else { return };
    let body = Bytes::copy_from_slice(line());
    let Ok(request) = Request::builder().method(method).uri(uri).body(body) else { return };
    let Ok(parsed) = parse(&request) else { return };
    let path = parsed.path;
    assert_eq!(NodePath::new(path.as_str()), path, "a normalized path stays as it is");
    if let Some(parent) = path.parent() {
        assert_eq!(parent.child(path.name()), path);
        assert_eq!(place(&path.file()), Some(Place::File(path.clone())));
        assert_eq!(place(&path.directory()), Some(Place::Directory(path)));
    }
}

/// Reads a key, up to the first line end, and its value, as a client of the v3 API may have put them.
pub fn stored(bytes: &[u8]) {
    let split = bytes.iter().position(|byte| *byte == b'\n').unwrap_or(bytes.len());
    let key = Bytes::copy_from_slice(&bytes[..split]);
    let value = &bytes[(split + 1).min(bytes.len())..];
    let value = Bytes::copy_from_slice(value);
    let kv = KeyValue { key, value, mod_revision: 2, ..KeyValue::default() };
    if let Some(Place::File(path)) = place(&kv.key) {
        assert!(Stored::new(path, false, &kv).view(0).value.is_some());
    }
    let change = Event { kv: Some(kv.clone()), ..Event::default() };
    for occurrence in occurrences(&[change]) {
        let node = Stored::new(occurrence.path.clone(), occurrence.effects.directory.is_some(), &kv);
        let line = occurrence.event(occurrence.effects, Some(&node), Some(node.clone()), 0).line();
        assert!(line.ends_with(b"\n"));
    }
}

/// Replays a request from the log of an old etcd on a snapshot: the JSON up to the first line end, and what
/// follows.
pub fn replay(bytes: &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    let mut part = || parts.next().unwrap_or_default();
    let json = part();
    let Ok(mut store) = Replay::from_snapshot(json) else { return };
    let before = store.index();
    if store.apply(Bytes::copy_from_slice(part())).is_ok() {
        assert!(store.index() >= before);
    }
    let mut export = crate::Export::default();
    for put in store.finish(|_| 1) {
        let is_account = put.key.starts_with(b"__etcd_v2//");
        assert!(is_account || place(&put.key).is_some(), "{:?}", put.key);
        if crate::Export::takes(&put.key) {
            export.add(KeyValue { key: put.key, value: put.value, ..KeyValue::default() }, false);
        }
    }
    drop(export.into_store(json, store.index()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_damaged_requests_break_no_invariant() {
        testing::smoke::run("v2_request", request);
    }

    #[test]
    fn seeds_and_damaged_stores_break_no_invariant() {
        testing::smoke::run("v2_replay", replay);
    }

    #[test]
    fn seeds_and_damaged_keys_break_no_invariant() {
        testing::smoke::run("v2_stored", stored);
    }
}
