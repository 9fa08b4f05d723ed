//! Tests of opening, flushing and closing streams.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::common::{Inbox, World, put, request};
use api::etcdserverpb::WatchCreateRequest;
use etcd_rs_watch::Outbox;

/// Counts the calls to the outbox.
#[derive(Default)]
struct Counter {
    pushed: AtomicUsize,
    flushed: AtomicUsize,
}

impl Outbox for Counter {
    fn push(&self, _: &[&[u8]]) {
        self.pushed.fetch_add(1, Ordering::Relaxed);
    }

    fn has_room(&self) -> bool {
        true
    }

    fn flush(&self) {
        self.flushed.fetch_add(1, Ordering::Relaxed);
    }
}

impl Counter {
    fn take(&self) -> (usize, usize) {
        (self.pushed.swap(0, Ordering::Relaxed), self.flushed.swap(0, Ordering::Relaxed))
    }
}

#[test]
fn an_outbox_is_flushed_once_for_any_number_of_responses() {
    let mut world = World::new();
    let busy = Arc::new(Counter::default());
    let idle = Arc::new(Counter::default());
    let stream = world.hub.open(busy.clone());
    let _quiet = world.hub.open(idle.clone());
    for _ in 0..10 {
        world.hub.create(stream, &request("a"));
    }
    assert_eq!((world.hub.flush(), busy.take()), (1, (10, 1)));
    let mut txn = world.store.write();
    for value in ["1", "2", "3"] {
        put(&mut txn, "a", value);
        txn.end_request();
    }
    let commit = txn.commit().unwrap();
    world.hub.publish(&commit).unwrap();
    world.put("a", "4");
    assert_eq!((world.hub.flush(), busy.take()), (1, (40, 1)));
    world.put("b", "no watcher");
    world.sync();
    assert_eq!((world.hub.flush(), busy.take()), (0, (0, 0)));
    assert_eq!(idle.take(), (0, 0));
}

#[test]
fn a_closed_stream_gets_no_events_or_responses() {
    let mut world = World::new();
    let gone = Inbox::endless();
    let stays = Inbox::endless();
    let first = world.hub.open(gone.clone());
    let second = world.hub.open(stays.clone());
    for stream in [first, second] {
        world.hub.create(stream, &request("a"));
        world.hub.create(stream, &WatchCreateRequest { start_revision: 1, ..request("a") });
    }
    // When the stream closes, one of its watchers waits for room, another for history, and a progress request
    // waits for a commit.
    gone.set_room(0);
    world.put("a", "1");
    let commit = world.commit(|txn| put(txn, "a", "2"));
    world.hub.progress(first);
    gone.read();
    world.hub.close(first);
    world.hub.close(first);
    world.hub.publish(&commit).unwrap();
    world.sync();
    world.hub.create(first, &request("a"));
    world.hub.cancel(first, 0);
    world.hub.progress(first);
    world.hub.tick_progress(first);
    assert!(gone.read().is_empty());
    assert_eq!(stays.events(), ["2 put a", "3 put a", "2 put a", "3 put a"]);
    assert_eq!((world.hub.stats().streams, world.hub.stats().watchers), (1, 2));
}

#[test]
fn the_ranges_of_many_watchers_are_chosen_evenly() {
    let mut world = World::new();
    let stream = world.hub.open(Inbox::endless());
    for watcher in 0..100 {
        let range_end = if watcher % 2 == 0 { "" } else { "z" };
        let create = WatchCreateRequest { range_end: range_end.into(), ..request(&format!("{watcher:02}")) };
        world.hub.create(stream, &create);
    }
    assert_eq!(world.hub.ranges(100).len(), 100);
    assert_eq!(world.hub.ranges(100)[1], ("01".into(), "z".into()));
    let keys: Vec<_> = world.hub.ranges(3).into_iter().map(|(key, _)| key).collect();
    assert_eq!(keys, ["00", "34", "68"]);
    assert!(world.hub.ranges(0).len() <= 1);
}

#[test]
fn watchers_of_one_key_on_many_streams_all_get_its_events() {
    let mut world = World::new();
    let inboxes: Vec<_> = (0..50).map(|_| Inbox::endless()).collect();
    let streams: Vec<_> = inboxes.iter().map(|inbox| world.hub.open(inbox.clone())).collect();
    for watcher in 0..1000 {
        world.hub.create(streams[watcher * 7 % 50], &request("a"));
    }
    // Cancel some watchers from the middle of their groups.
    for stream in &streams {
        world.hub.cancel(*stream, 3);
    }
    inboxes.iter().for_each(|inbox| drop(inbox.read()));
    world.put("a", "1");
    for inbox in &inboxes {
        let mut ids: Vec<i64> = inbox.read().iter().map(|response| response.watch_id).collect();
        ids.sort_unstable();
        let expected: Vec<i64> = (0..20).filter(|id| *id != 3).collect();
        assert_eq!(ids, expected);
    }
}

#[test]
fn revisions_are_joined_only_into_small_responses_that_begin_at_the_start_revision() {
    let cases: [(_, _, &[usize]); 5] = [
        (request("k"), 1, &[4]),
        (request("k"), 2000, &[2, 2]),
        (request("k"), 5000, &[1, 1, 1, 1]),
        (WatchCreateRequest { prev_kv: true, ..request("k") }, 1, &[1, 1, 1, 1]),
        (WatchCreateRequest { start_revision: 4, ..request("k") }, 1, &[1, 1]),
    ];
    for (request, value_bytes, expected) in cases {
        let mut world = World::new();
        let inbox = Inbox::endless();
        let value = "v".repeat(value_bytes);
        let stream = world.hub.open(inbox.clone());
        world.hub.create(stream, &request);
        assert!(inbox.next().unwrap().created);
        let history: Vec<_> =
            (0..4).flat_map(|_| world.commit(|txn| put(txn, "k", &value)).changes).collect();
        world.hub.publish_joined(&history).unwrap();
        let events: Vec<_> = inbox.read().iter().map(|response| response.events.len()).collect();
        assert_eq!(events, expected, "{request:?}");
    }
}

#[test]
fn a_closing_stream_tells_their_progress_only_to_watchers_that_can_resume_from_it() {
    let mut world = World::new();
    let inbox = Inbox::endless();
    let stream = world.hub.open(inbox.clone());
    let from = |start_revision, key| WatchCreateRequest { start_revision, ..request(key) };
    for create in [request("quiet"), request("earlier"), request("last"), from(99, "future")] {
        world.hub.create(stream, &create);
    }
    world.put("earlier", "v");
    world.put("last", "v");
    world.hub.create(stream, &from(1, "last"));
    world.sync();
    world.hub.create(stream, &from(1, "behind"));
    inbox.read();
    world.hub.close_with_progress(stream);
    let told =
        inbox.read().into_iter().map(|response| (response.watch_id, response.header.unwrap().revision));
    assert_eq!(Vec::from_iter(told), [(0, 3), (1, 3)]);
    world.put("quiet", "v");
    assert_eq!((inbox.read().len(), world.hub.stats().watchers), (0, 0));
}

/// Regression: a watcher that a compaction had cancelled was kept and counted until its client cancelled it.
#[test]
fn a_compacted_watcher_keeps_only_its_id() {
    let mut world = World::new();
    let inbox = Inbox::endless();
    (0..5).for_each(|_| world.put("a", "1"));
    world.compact(5);
    let stream = world.hub.open(inbox.clone());
    world.hub.create(stream, &request("a"));
    world.hub.create(stream, &WatchCreateRequest { start_revision: 2, ..request("a") });
    world.sync();
    assert_eq!(inbox.read().pop().map(|last| (last.watch_id, last.compact_revision)), Some((1, 5)));
    assert_eq!((world.hub.stats().watchers, world.hub.ranges(10).len()), (1, 1));

    // The id of each response, and whether it reports a creation and a cancellation.
    let told = || Vec::from_iter(inbox.read().iter().map(|one| (one.watch_id, one.created, one.canceled)));
    let same_id = WatchCreateRequest { watch_id: 1, ..request("a") };
    world.hub.progress(stream);
    world.hub.create(stream, &same_id);
    assert_eq!(told(), [(-1, true, true)]);
    (0..2).for_each(|_| world.hub.cancel(stream, 1));
    world.hub.progress(stream);
    world.hub.create(stream, &same_id);
    assert_eq!(told(), [(1, false, true), (-1, false, false), (1, true, false)]);
}
