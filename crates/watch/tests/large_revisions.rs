//! Revisions that the hub reads in parts.

use crate::common::{IDENTITY, Inbox, World, delete, put, request};
use api::etcdserverpb::{WatchCreateRequest, WatchResponse};
use etcd_rs_watch::Options;
use prost::Message as _;

/// The responses to watchers from revision 1 on. Revision 2 creates 100 keys, 3 deletes them, and 4 puts one.
fn responses(history_bytes: usize, limit: usize, requests: &[WatchCreateRequest]) -> Vec<Vec<WatchResponse>> {
    let mut world = World::with(Options {
        fragment_bytes: 500,
        history_revisions: 1,
        history_bytes,
        ..Options::new(IDENTITY)
    });
    world.hub.limit_responses(limit);
    world.write(|txn| (0..100).rev().for_each(|n| put(txn, &format!("k{n:02}"), "old")));
    world.write(|txn| {
        put(txn, "k50", "changed twice");
        delete(txn, "k60", "");
        put(txn, "k60", "changed three times");
        delete(txn, "k", "l");
    });
    world.put("k07", "later");
    let inboxes: Vec<_> = requests.iter().map(|_| Inbox::endless()).collect();
    for (inbox, request) in inboxes.iter().zip(requests) {
        let stream = world.hub.open(inbox.clone());
        world.hub.create(stream, &WatchCreateRequest { start_revision: 1, ..request.clone() });
    }
    world.sync();
    inboxes.iter().map(|inbox| inbox.read().split_off(1)).collect()
}

fn all_keys() -> WatchCreateRequest {
    WatchCreateRequest { range_end: "l".into(), ..request("k") }
}

#[test]
fn the_size_of_the_parts_changes_no_response() {
    let requests = [
        all_keys(),
        all_keys(),
        WatchCreateRequest { prev_kv: true, ..all_keys() },
        WatchCreateRequest { filters: vec![1], ..all_keys() },
        request("k50"),
        request("other"),
    ];
    let whole = responses(usize::MAX, usize::MAX, &requests);
    assert_eq!(whole[0].iter().map(|response| response.events.len()).collect::<Vec<_>>(), [100, 103, 1]);
    for history_bytes in [0, 100, 1000] {
        assert_eq!(responses(history_bytes, usize::MAX, &requests), whole);
    }
}

#[test]
fn fragments_are_small_and_the_last_one_ends_its_revision() {
    let found =
        responses(100, usize::MAX, &[all_keys(), WatchCreateRequest { fragment: true, ..all_keys() }]);
    assert!(found[1].iter().all(|response| response.encoded_len() < 500));
    let joined = found[1].split_inclusive(|response| !response.fragment);
    let joined =
        joined.map(|fragments| fragments.iter().flat_map(|one| one.events.clone()).collect::<Vec<_>>());
    assert!(joined.eq(found[0].iter().map(|response| response.events.clone())));
}

#[test]
fn only_the_watcher_whose_events_exceed_the_limit_is_cancelled() {
    let requests = [WatchCreateRequest { prev_kv: true, filters: vec![0], ..all_keys() }, request("k07")];
    let whole = responses(100, usize::MAX, &requests);
    assert_eq!(responses(100, 4000, &requests), whole);
    let limited = responses(100, 2000, &requests);
    let [cancel] = &limited[0][..] else { panic!("{limited:?}") };
    assert!(cancel.canceled && cancel.compact_revision == 4 && cancel.events.is_empty());
    assert_eq!(limited[1], whole[1]);
}

/// Regression: such revisions reset the hub, so a compaction cancelled even the watchers of other keys.
#[test]
fn synced_watchers_get_stored_revisions_until_their_compaction_runs() {
    for (history_bytes, has_run) in
        [0, 100, 1000, usize::MAX].into_iter().flat_map(|bytes| [(bytes, false), (bytes, true)])
    {
        let mut world = World::with(Options { history_bytes, ..Options::new(IDENTITY) });
        let watch = |world: &mut World, request| {
            let inbox = Inbox::endless();
            let stream = world.hub.open(inbox.clone());
            world.hub.create(stream, &request);
            inbox
        };
        let from = |start_revision| WatchCreateRequest { start_revision, ..all_keys() };
        let synced = [all_keys(), from(3), request("other")].map(|request| watch(&mut world, request));
        world.commit(|txn| (0..100).for_each(|n| put(txn, &format!("k{n:02}"), "old")));
        world.commit(|txn| delete(txn, "k", "l"));
        world.commit(|txn| put(txn, "other", "later"));
        let mut compaction = None;
        world.commit(|txn| compaction = txn.compact(4).ok());
        if has_run {
            compaction.unwrap().run_chunk(1).unwrap();
        }
        let late = watch(&mut world, from(3));
        while world.hub.revision() < 4 {
            world.hub.publish_stored(4).unwrap();
            world.sync();
        }
        let outcome = |inbox: &Inbox| {
            let responses = inbox.read();
            (
                responses.iter().map(|one| one.events.len()).sum::<usize>(),
                responses.last().unwrap().compact_revision,
            )
        };
        let expected = if has_run { [(0, 4); 3] } else { [(200, 0), (100, 0), (1, 0)] };
        assert_eq!(synced.map(|inbox| outcome(&inbox)), expected, "{history_bytes}");
        assert_eq!(outcome(&late), (0, 4), "a new watcher cannot start in compacted history");
    }
}
