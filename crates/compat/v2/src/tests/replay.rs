//! The store of an old etcd, rebuilt from its files.

use api::etcdserverpb::PutRequest;
use prost::Message as _;

use crate::Replay;
use crate::node::{Record, SECOND};
use crate::replay::Logged;

const SNAPSHOT: &str = r#"{"Root":{"Path":"/","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z",
    "ACL":"","Value":"","Children":{
        "0":{"Path":"/0","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{}},
        "1":{"Path":"/1","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{
            "a":{"Path":"/1/a","CreatedIndex":4,"ModifiedIndex":7,"ExpireTime":"1970-01-01T01:00:09+01:00","Value":"x","Children":null}}},
        "2":{"Path":"/2","CreatedIndex":5,"ModifiedIndex":5,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{
            "enabled":{"Path":"/2/enabled","CreatedIndex":6,"ModifiedIndex":6,"ExpireTime":"0001-01-01T00:00:00Z","Value":"true","Children":null}}}
    }},"WatcherHub":{},"CurrentIndex":10,"Stats":{},"CurrentVersion":2}"#;

fn replay(requests: &[Logged]) -> Replay {
    let mut replay = Replay::from_snapshot(SNAPSHOT.as_bytes()).unwrap();
    for request in requests {
        replay.apply(request.encode_to_vec().into()).unwrap();
    }
    replay
}

fn put(path: &str, value: &'static str) -> Logged {
    Logged { method: "PUT".into(), path: path.into(), value: value.into(), ..Logged::default() }
}

fn keys(puts: &[PutRequest]) -> Vec<&str> {
    puts.iter().map(|put| std::str::from_utf8(&put.key).unwrap()).collect()
}

#[test]
fn nodes_keep_their_indexes_and_time_to_live() {
    let replay = replay(&[put("/1/d/b", "y"), put("/1", "refused"), put("/0/members", "ignored")]);
    assert_eq!(replay.index(), 12);
    let mut granted = Vec::new();
    let puts = replay.puts(4 * SECOND, |ttl| {
        granted.push(ttl);
        7
    });
    assert_eq!(granted, [5]);
    let expected = ["__etcd_v2/a", "__etcd_v2/d/", "__etcd_v2/d/b", "__etcd_v2//enabled", "__etcd_v2//event"];
    assert_eq!(keys(&puts), expected);
    let record = |at: usize| Record::decode(puts[at].value.clone()).unwrap();
    assert_eq!((record(0).created, record(0).modified, puts[0].lease), (4, 7, 7));
    assert_eq!((record(2).created, record(2).modified, &record(2).value[..]), (11, 11, &b"y"[..]));
    assert_eq!(puts[3].value, "true");
}

/// A request in the log may have been refused, and must be refused again.
#[test]
fn conditions_are_decided_by_the_old_indexes() {
    let swap = |prev_index, value| Logged { prev_index, ..put("/1/a", value) };
    let replay = replay(&[swap(6, "refused"), swap(7, "first"), swap(7, "refused"), swap(11, "second")]);
    assert_eq!(replay.index(), 12);
    let puts = replay.puts(0, |_| 0);
    assert_eq!(Record::decode(puts[0].value.clone()).unwrap().value, "second");
}

#[test]
fn nodes_expire_at_the_time_in_the_log() {
    let sync = |seconds: i64| Logged { method: "SYNC".into(), time: seconds * SECOND, ..Logged::default() };
    let replay = replay(&[sync(8)]);
    assert_eq!((replay.index(), replay.puts(0, |_| 1).len()), (10, 3));
    let replay = self::replay(&[sync(9)]);
    assert_eq!((replay.index(), replay.puts(0, |_| 1).len()), (11, 2));
}

#[test]
fn a_store_without_keys_and_users_needs_no_puts() {
    let mut replay = Replay::default();
    replay.apply(put("/0/members/ab/attributes", "{}").encode_to_vec().into()).unwrap();
    replay.skip(1);
    assert_eq!((replay.index(), replay.puts(0, |_| 0)), (2, Vec::new()));
}
