//! Reads that run beside the hub. In most tests, all previous values are on the disk.

use std::sync::Arc;

use crate::common::{IDENTITY, Inbox, World, delete, event_name, put, request};
use api::etcdserverpb::WatchCreateRequest;
use etcd_rs_watch::{NO_WATCH_ID, Options, Read, StreamId};

/// With the smaller size, each revision of several changes is large.
const HISTORY_BYTES: [usize; 2] = [0, 1 << 20];

/// Revision 2 has created `a0` to `a9`, and `b0` to `b9`.
fn cold_world(history_bytes: usize) -> World {
    let mut world = World::cold(Options { history_bytes, ..Options::new(IDENTITY) }, 1);
    world.write(|txn| (0..20).for_each(|n| put(txn, &format!("{}{}", ["a", "b"][n / 10], n % 10), "old")));
    world
}

fn prefix(letter: &str, prev_kv: bool) -> WatchCreateRequest {
    WatchCreateRequest { range_end: format!("{letter}~").into(), prev_kv, ..request(letter) }
}

fn watch(world: &mut World, requests: &[WatchCreateRequest]) -> (StreamId, Arc<Inbox>) {
    let inbox = Inbox::endless();
    let stream = world.hub.open(inbox.clone());
    requests.iter().for_each(|request| world.hub.create(stream, request));
    inbox.read();
    (stream, inbox)
}

fn update(world: &mut World, keys: &[&str]) {
    let commit = world.commit(|txn| keys.iter().for_each(|key| put(txn, key, "new")));
    world.in_memory(|hub| hub.publish_from_memory(&commit.changes, false));
}

fn start(world: &mut World) -> Vec<Read> {
    world.in_memory(|hub| hub.start_reads(2))
}

fn finish(world: &mut World, reads: Vec<Read>) {
    for finished in reads.into_iter().map(Read::run) {
        world.in_memory(|hub| hub.finish_read(finished)).unwrap();
    }
}

/// Runs all reads that can start. Returns their number.
fn settle(world: &mut World) -> usize {
    let reads = start(world);
    let count = reads.len();
    finish(world, reads);
    if count == 0 { 0 } else { count + settle(world) }
}

/// The events and progress responses.
fn told(inbox: &Inbox) -> Vec<String> {
    let mut lines = Vec::new();
    for response in inbox.read() {
        let previous =
            |event: &api::mvccpb::Event| if event.prev_kv.is_some() { " with previous" } else { "" };
        lines.extend(response.events.iter().map(|event| event_name(event) + previous(event)));
        if response.watch_id == NO_WATCH_ID {
            lines.push(format!("progress {}", response.header.unwrap().revision));
        }
        lines.extend(response.canceled.then(|| format!("compacted {}", response.compact_revision)));
    }
    lines
}

#[test]
fn the_hub_takes_only_few_previous_values_from_the_page_cache() {
    for (keys, reads) in [(5, 0), (50, 1)] {
        let mut world = World::cold(Options::new(IDENTITY), 0);
        world.write(|txn| (0..keys).for_each(|n| put(txn, &format!("a{n}"), &"v".repeat(100_000))));
        let (_, inbox) = watch(&mut world, &[prefix("a", true)]);
        let commit = world.commit(|txn| delete(txn, "a", "b"));
        world.in_memory(|hub| hub.publish_from_memory(&commit.changes, false));
        assert_eq!(settle(&mut world).min(1), reads);
        assert_eq!(told(&inbox).iter().filter(|line| line.ends_with("with previous")).count(), keys);
    }
}

/// Regression: one thread read the previous values of all streams.
#[test]
fn a_stalled_read_of_previous_values_delays_no_other_stream() {
    for history_bytes in HISTORY_BYTES {
        let mut world = cold_world(history_bytes);
        let [(_, stalled), (plain_stream, plain), (_, cold)] =
            [prefix("a", true), prefix("a", false), prefix("b", true)].map(|one| watch(&mut world, &[one]));
        update(&mut world, &["a0"]);
        let stalled_reads = start(&mut world);
        update(&mut world, &["a1"]);
        update(&mut world, &["b0"]);
        world.hub.progress(plain_stream);
        let (_, late) = watch(&mut world, &[WatchCreateRequest { start_revision: 3, ..prefix("a", false) }]);
        settle(&mut world);
        assert_eq!(told(&plain), ["3 put a0", "4 put a1", "progress 5"]);
        assert_eq!(told(&cold), ["5 put b0 with previous"]);
        assert_eq!(told(&late), ["3 put a0", "4 put a1"]);
        assert!(told(&stalled).is_empty());
        finish(&mut world, stalled_reads);
        settle(&mut world);
        assert_eq!(told(&stalled), ["3 put a0 with previous", "4 put a1 with previous"]);
        assert_eq!(world.hub.stats().unsynced, 0);
    }
}

#[test]
fn the_previous_values_of_a_stored_delete_delay_only_their_watchers() {
    for history_bytes in HISTORY_BYTES {
        let mut world = cold_world(history_bytes);
        let [(_, stalled), (_, plain), (_, other)] =
            [prefix("a", true), prefix("a", false), prefix("c", true)].map(|one| watch(&mut world, &[one]));
        world.commit(|txn| delete(txn, "a", "b"));
        world.in_memory(|hub| hub.publish_by_reads(3));
        update(&mut world, &["c0"]);
        let mut events = Vec::new();
        while events.is_empty() {
            let reads = start(&mut world);
            finish(&mut world, reads);
            events = told(&plain);
        }
        assert_eq!((events.len(), told(&stalled).len()), (10, 0));
        settle(&mut world);
        assert_eq!(told(&other), ["4 put c0"]);
        assert_eq!(told(&stalled), Vec::from_iter((0..10).map(|n| format!("3 del a{n} with previous"))));
    }
}

#[test]
fn a_progress_response_follows_the_events_that_wait_for_the_disk_and_precedes_later_ones() {
    for history_bytes in HISTORY_BYTES {
        let mut world = cold_world(history_bytes);
        let (stream, inbox) = watch(&mut world, &[prefix("a", true), prefix("b", false)]);
        update(&mut world, &["a0", "a1"]);
        update(&mut world, &["b0"]);
        world.hub.progress(stream);
        update(&mut world, &["b1", "b2"]);
        assert_eq!(told(&inbox), ["4 put b0"]);
        settle(&mut world);
        assert_eq!(
            told(&inbox),
            ["3 put a0 with previous", "3 put a1 with previous", "progress 4", "5 put b1", "5 put b2"]
        );
    }
}

/// Regression: the notification had the published revision, and the held response followed it with an older one.
#[test]
fn a_periodic_notification_does_not_overtake_a_held_progress_response() {
    let mut world = cold_world(1 << 20);
    let quiet = WatchCreateRequest { progress_notify: true, ..request("quiet") };
    let (stream, inbox) = watch(&mut world, &[prefix("a", true), quiet]);
    update(&mut world, &["a0"]);
    world.hub.progress(stream);
    update(&mut world, &["b0"]);
    world.hub.tick_progress(stream);
    settle(&mut world);
    world.hub.tick_progress(stream);
    let notifications = inbox.read().into_iter().filter(|response| response.events.is_empty());
    let revisions = notifications.map(|response| (response.watch_id, response.header.unwrap().revision));
    assert_eq!(Vec::from_iter(revisions), [(1, 3), (NO_WATCH_ID, 3), (1, 4)]);
}

#[test]
fn stalled_replays_of_a_long_history_delay_no_watcher_near_the_published_revision() {
    for prev_kv in [false, true] {
        let mut world = World::cold(Options { history_revisions: 2, ..Options::new(IDENTITY) }, 1);
        (2..=40).for_each(|_| world.put("a0", "old"));
        let from = |start_revision| WatchCreateRequest { start_revision, ..prefix("a", prev_kv) };
        watch(&mut world, &[3, 20].map(from));
        let mut stalled = start(&mut world);
        for _ in 0..2 {
            finish(&mut world, stalled);
            stalled = start(&mut world);
        }
        assert_eq!(stalled.len(), 2);
        let (_, near) = watch(&mut world, &[from(40)]);
        settle(&mut world);
        assert_eq!(told(&near).len(), 1);
    }
}

#[test]
fn a_stalled_replay_of_previous_values_delays_no_later_replay_that_needs_none() {
    let mut world = World::cold(Options { history_revisions: 2, ..Options::new(IDENTITY) }, 1);
    (2..=40).for_each(|_| world.put("a0", "old"));
    world.put("b0", "new");
    let from = |letter, start_revision| WatchCreateRequest { start_revision, ..prefix(letter, true) };
    watch(&mut world, &[from("a", 3)]);
    let first_chunk = start(&mut world);
    finish(&mut world, first_chunk);
    let _stalled = start(&mut world);
    let (_, quiet) = watch(&mut world, &[from("b", 20)]);
    settle(&mut world);
    assert_eq!(told(&quiet), ["41 put b0"]);
}

#[test]
fn a_watcher_that_has_fallen_behind_keeps_a_read_only_for_a_short_chunk() {
    let mut world = cold_world(1 << 20);
    let (_, inbox) = watch(&mut world, &[prefix("a", true)]);
    (0..300).for_each(|_| update(&mut world, &["a0"]));
    let reads = start(&mut world);
    finish(&mut world, reads);
    assert_eq!(told(&inbox).len(), 128);
}

#[test]
fn a_watcher_is_synced_after_one_read_although_commits_follow_each_read() {
    let mut world = cold_world(1 << 20);
    let (_, inbox) = watch(&mut world, &[WatchCreateRequest { start_revision: 2, ..request("a0") }]);
    let finished = start(&mut world).pop().unwrap().run();
    update(&mut world, &["a0"]);
    world.hub.finish_read(finished).unwrap();
    assert_eq!((settle(&mut world), world.hub.stats().unsynced), (0, 0));
    assert_eq!(told(&inbox), ["2 put a0", "3 put a0"]);
}

/// Regression: a compaction waited while the hub read previous values that the events of compacted revisions lack anyway.
#[test]
fn a_compaction_waits_for_no_previous_value_and_for_no_watcher_that_lags_by_itself() {
    for (history_bytes, has_room) in
        HISTORY_BYTES.into_iter().flat_map(|bytes| [(bytes, true), (bytes, false)])
    {
        let mut world = cold_world(history_bytes);
        let (_, inbox) = watch(&mut world, &[prefix("a", true)]);
        inbox.set_room(if has_room { 100 } else { 0 });
        update(&mut world, &["a0", "a1"]);
        update(&mut world, &["a2"]);
        let reads = start(&mut world);
        let mut compaction = None;
        world.commit(|txn| compaction = txn.compact(4).ok());
        assert!(world.hub.has_delivered(2) && !world.hub.has_delivered(4));
        finish(&mut world, reads);
        settle(&mut world);
        assert!(world.hub.has_delivered(4));
        compaction.unwrap().run_chunk(100).unwrap();
        inbox.set_room(100);
        settle(&mut world);
        let expected: &[&str] =
            if has_room { &["3 put a0", "3 put a1", "4 put a2"] } else { &["compacted 4"] };
        assert_eq!(told(&inbox), expected);
    }
}

#[test]
fn a_compaction_waits_for_no_read_of_later_values() {
    let mut world = cold_world(1 << 20);
    let late = |key| WatchCreateRequest { prev_kv: true, ..request(key) };
    update(&mut world, &["a0"]);
    watch(&mut world, &[late("b0"), late("b1")]);
    update(&mut world, &["b0"]);
    update(&mut world, &["b1"]);
    let _stalled = start(&mut world);
    let (_, inbox) = watch(&mut world, &[WatchCreateRequest { start_revision: 3, ..prefix("a", true) }]);
    settle(&mut world);
    assert!(told(&inbox).is_empty(), "both reads of previous values are running");
    world.commit(|txn| drop(txn.compact(3)));
    settle(&mut world);
    assert_eq!(told(&inbox), ["3 put a0"]);
}

#[test]
fn watchers_of_the_same_values_share_a_read_and_those_without_a_free_read_share_the_next() {
    let mut world = cold_world(1 << 20);
    let crowd = Vec::from_iter((0..100).map(|_| watch(&mut world, &[prefix("a", true)]).1));
    let single = |n| WatchCreateRequest { prev_kv: true, ..request(&format!("b{n}")) };
    let (_, singles) = watch(&mut world, &Vec::from_iter((0..10).map(single)));
    update(&mut world, &["a0"]);
    (0..10).for_each(|n| update(&mut world, &[&format!("b{n}")]));
    let reads = start(&mut world);
    assert_eq!((reads.len(), start(&mut world).len()), (2, 0));
    finish(&mut world, reads);
    assert_eq!(settle(&mut world), 1);
    assert!(
        crowd.iter().all(|inbox| told(inbox) == ["3 put a0 with previous"]) && told(&singles).len() == 10
    );
}

#[test]
fn a_read_whose_watchers_have_left_takes_no_values_from_the_disk() {
    let mut world = cold_world(1 << 20);
    let (stream, _) = watch(&mut world, &[prefix("a", true)]);
    update(&mut world, &["a0", "a1", "a2"]);
    let reads = start(&mut world);
    world.hub.close(stream);
    let (_, successor) = watch(&mut world, &[prefix("a", true)]);
    let before = world.disk_reads();
    finish(&mut world, reads);
    assert_eq!(world.disk_reads(), before + 1, "it scans the history");
    assert!(told(&successor).is_empty());
}
