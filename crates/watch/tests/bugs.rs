//! Regression tests for known watch bugs. `#n` is an issue of etcd.

use crate::common::{IDENTITY, Inbox, World, delete, event_name, put, request};
use api::etcdserverpb::WatchCreateRequest;
use etcd_rs_watch::{NO_WATCH_ID, Options};

/// #15220: a progress notification could be sent before events that were still queued for a watcher, so a
/// client that resumed from it missed them.
#[test]
fn progress_is_not_sent_while_a_watcher_lacks_events() {
    let mut world = World::new();
    let inbox = Inbox::with_room(1);
    let stream = world.hub.open(inbox.clone());
    world.hub.create(stream, &request("a"));
    world.put("a", "1");
    assert_eq!(world.hub.stats().slow, 1, "the created reply fills the inbox");

    world.hub.progress(stream);
    assert!(inbox.read()[0].created);
    world.hub.progress(stream);
    assert!(inbox.read().is_empty(), "there is room, but event 2 has not been sent");
    world.sync();
    assert_eq!(inbox.events(), ["2 put a"]);
    world.hub.progress(stream);
    let progress = inbox.read();
    assert_eq!((progress[0].watch_id, progress[0].header.unwrap().revision), (NO_WATCH_ID, 2));
}

/// #15220, second part: the store was ahead of the published revision, and progress reported the store's
/// revision.
#[test]
fn progress_reports_the_published_revision_and_waits_for_commits() {
    let mut world = World::new();
    let inbox = Inbox::endless();
    let stream = world.hub.open(inbox.clone());
    world.hub.create(stream, &request("a"));
    inbox.read();
    let commit = world.commit(|txn| put(txn, "a", "1"));
    world.hub.progress(stream);
    world.hub.progress(stream);
    assert!(inbox.read().is_empty());
    world.hub.publish(&commit).unwrap();
    let sent = inbox.read();
    assert_eq!(sent.len(), 2);
    assert_eq!((sent[0].events.len(), sent[0].header.unwrap().revision), (1, 2));
    assert_eq!((sent[1].events.len(), sent[1].header.unwrap().revision), (0, 2));
}

/// #17247: an event arrived twice, once from history and once live, if a watcher became synced while a commit
/// was being published.
#[test]
fn an_event_committed_but_not_yet_published_is_sent_once() {
    let mut world = World::new();
    world.put("a", "1");
    let inbox = Inbox::endless();
    let stream = world.hub.open(inbox.clone());
    world.hub.create(stream, &WatchCreateRequest { start_revision: 2, ..request("a") });
    let on_its_way = world.commit(|txn| put(txn, "a", "2"));
    // Created in between: for this watcher revision 3 is in the past, though it is not published yet.
    world.hub.create(stream, &request("a"));
    world.hub.create(stream, &WatchCreateRequest { start_revision: 3, ..request("a") });
    world.sync();
    world.hub.publish(&on_its_way).unwrap();
    world.put("a", "3");
    world.sync();
    let sent = inbox.read();
    let of = |id| {
        let events = sent.iter().filter(move |response| response.watch_id == id).flat_map(|r| &r.events);
        events.map(event_name).collect::<Vec<_>>()
    };
    assert_eq!(of(0), ["2 put a", "3 put a", "4 put a"]);
    assert_eq!(of(1), ["4 put a"]);
    assert_eq!(of(2), ["3 put a", "4 put a"]);
}

/// #17247 as well: the same commits are published again after a snapshot that includes them.
#[test]
fn a_commit_included_in_a_reset_is_skipped() {
    let mut world = World::new();
    let inbox = Inbox::endless();
    let stream = world.hub.open(inbox.clone());
    world.hub.create(stream, &request("a"));
    let in_the_queue = world.commit(|txn| put(txn, "a", "1"));
    world.hub.reset(world.store.reader());
    world.hub.publish(&in_the_queue).unwrap();
    world.sync();
    assert_eq!(inbox.events(), ["2 put a"]);
}

/// #17529: a slow watcher lost its pending events when it was moved between the sets of synced and unsynced
/// watchers.
#[test]
fn a_slow_watcher_loses_no_events_when_it_repeatedly_falls_behind() {
    let mut world = World::with(Options { history_revisions: 3, ..Options::new(IDENTITY) });
    let inbox = Inbox::with_room(2);
    let stream = world.hub.open(inbox.clone());
    world.hub.create(stream, &request("a"));
    let mut seen = Vec::new();
    for round in 0..100 {
        world.put("a", &round.to_string());
        if round % 3 == 0 {
            seen.extend(inbox.next().iter().flat_map(|response| &response.events).map(event_name));
            world.sync();
        }
    }
    while world.hub.stats().unsynced > 0 {
        seen.extend(inbox.events());
        world.sync();
    }
    seen.extend(inbox.events());
    let expected: Vec<String> = (2..=101).map(|revision| format!("{revision} put a")).collect();
    assert_eq!(seen, expected);
}

/// #18089, #19179: a delete at the compacted revision was missing for a watcher that started at that
/// revision, which is allowed.
#[test]
fn a_watcher_starting_at_the_compacted_revision_gets_its_delete() {
    let mut world = World::new();
    world.put("a", "1");
    world.put("b", "1");
    world.delete("a");
    world.compact(4);
    world.put("c", "1");
    let inbox = Inbox::endless();
    let stream = world.hub.open(inbox.clone());
    let all = WatchCreateRequest { range_end: "\0".into(), ..request("\0") };
    world.hub.create(stream, &WatchCreateRequest { start_revision: 4, ..all.clone() });
    world.sync();
    assert_eq!(inbox.events(), ["4 del a", "5 put c"]);

    world.hub.create(stream, &WatchCreateRequest { start_revision: 3, ..all });
    world.sync();
    let sent = inbox.read();
    assert!(sent[0].created && !sent[0].canceled);
    assert!(sent[1].canceled && sent[1].compact_revision == 4 && sent[1].header.unwrap().revision == 0);
    assert_eq!((sent.len(), &sent[1].cancel_reason[..]), (2, ""));
}

/// #20221: a watcher with a future start revision was sent earlier events after its stream had been slow, or
/// after a resync.
#[test]
fn a_watcher_with_a_future_start_revision_gets_no_earlier_events() {
    let mut world = World::new();
    let inbox = Inbox::endless();
    let stream = world.hub.open(inbox.clone());
    world.hub.create(stream, &WatchCreateRequest { start_revision: 5, ..request("a") });
    inbox.read();
    inbox.set_room(0);
    world.put("a", "2");
    world.hub.reset(world.store.reader());
    world.sync();
    world.put("a", "3");
    inbox.set_room(10);
    world.put("a", "4");
    inbox.set_room(0);
    world.put("a", "5");
    world.put("a", "6");
    inbox.set_room(10);
    world.sync();
    assert_eq!(inbox.events(), ["5 put a", "6 put a"]);
}

/// #20221, second part: such a watcher was sent progress for revisions before its start revision.
#[test]
fn a_watcher_gets_no_progress_before_its_start_revision() {
    let mut world = World::new();
    let inbox = Inbox::endless();
    let stream = world.hub.open(inbox.clone());
    world
        .hub
        .create(stream, &WatchCreateRequest { start_revision: 3, progress_notify: true, ..request("a") });
    inbox.read();
    world.put("b", "2");
    world.hub.progress(stream);
    world.hub.tick_progress(stream);
    assert!(inbox.read().is_empty());
    world.put("b", "3");
    world.hub.progress(stream);
    world.hub.tick_progress(stream);
    let sent = inbox.read();
    assert_eq!(
        sent.iter().map(|r| (r.watch_id, r.header.unwrap().revision)).collect::<Vec<_>>(),
        [(-1, 3), (0, 3)]
    );
}

/// #15271: after the installation of a snapshot, watchers were sent old events again. They must continue
/// where they were, and get the events they missed from the new history.
#[test]
fn a_watch_continues_where_it_was_after_a_snapshot() {
    let mut world = World::new();
    let inbox = Inbox::endless();
    let stream = world.hub.open(inbox.clone());
    world.hub.create(stream, &request("a"));
    world.put("a", "2");
    world.put("a", "3");
    assert_eq!(inbox.events(), ["2 put a", "3 put a"]);
    // The snapshot's history continues where this member lost its connection.
    for value in ["4", "5"] {
        let _unseen = world.commit(|txn| put(txn, "a", value));
    }
    world.hub.reset(world.store.reader());
    assert!(inbox.read().is_empty());
    world.sync();
    world.put("a", "6");
    assert_eq!(inbox.events(), ["4 put a", "5 put a", "6 put a"]);
}

/// If the snapshot's history does not include the revision that a watcher needs, the watcher must be
/// cancelled, not skip events.
#[test]
fn a_watch_that_needs_revisions_compacted_in_a_snapshot_is_cancelled() {
    let mut world = World::new();
    let inbox = Inbox::endless();
    let stream = world.hub.open(inbox.clone());
    world.hub.create(stream, &request("a"));
    inbox.read();
    for value in ["2", "3", "4"] {
        let _unseen = world.commit(|txn| put(txn, "a", value));
    }
    world.compact(4);
    world.hub.reset(world.store.reader());
    world.sync();
    let sent = inbox.read();
    assert_eq!((sent.len(), sent[0].canceled, sent[0].compact_revision), (1, true, 4));
    world.hub.progress(stream);
    assert!(inbox.read().is_empty(), "it blocks progress until its client cancels it");
    world.hub.cancel(stream, 0);
    assert!(inbox.read()[0].canceled);
}

/// #16839: slow clients made memory grow without bounds. Here a client that does not read is sent nothing,
/// and the hub stores only a revision for it.
#[test]
fn a_client_that_does_not_read_is_sent_no_events() {
    let mut world = World::new();
    let inbox = Inbox::with_room(1);
    let stream = world.hub.open(inbox.clone());
    world.hub.create(stream, &request("a"));
    for _ in 0..1000 {
        world.put("a", "value");
        assert!(!world.hub.sync(1).unwrap(), "nothing can be sent without room");
    }
    assert_eq!(inbox.read().len(), 1);
    world.sync();
    let sent = inbox.read();
    assert_eq!((sent.len(), sent[0].events.len()), (1, 1000), "all of history in one response");
}

/// The limit for a chunk of history did not include previous values, so a thousand deletes of large values
/// loaded all these values into memory at once.
#[test]
fn the_size_limit_of_history_responses_includes_previous_values() {
    let mut world = World::with(Options { history_bytes: 1000, ..Options::new(IDENTITY) });
    let keys = ["a", "b", "c", "d"];
    let value = "x".repeat(1000);
    keys.iter().for_each(|key| world.put(key, &value));
    keys.iter().for_each(|key| world.delete(key));
    let inbox = Inbox::endless();
    let stream = world.hub.open(inbox.clone());
    let deletes =
        WatchCreateRequest { range_end: "z".into(), start_revision: 6, prev_kv: true, ..request("a") };
    world.hub.create(stream, &deletes);
    inbox.read();
    world.sync();
    let sent = inbox.read();
    assert_eq!(sent.iter().map(|response| response.events.len()).collect::<Vec<_>>(), [1; 4]);
    assert!(sent.iter().all(|response| response.events[0].prev_kv.as_ref().unwrap().value == value));
}

/// The events of one revision stay together and in the transaction's order, also from history and with
/// several groups of watchers.
#[test]
fn the_events_of_a_transaction_are_delivered_together_live_and_from_history() {
    let mut world = World::new();
    let inbox = Inbox::endless();
    let stream = world.hub.open(inbox.clone());
    let prefix = WatchCreateRequest { range_end: "b".into(), ..request("a") };
    world.hub.create(stream, &prefix);
    world.put("a3", "0");
    world.write(|txn| {
        put(txn, "a2", "1");
        put(txn, "b", "1");
        delete(txn, "a3", "");
        put(txn, "a1", "1");
    });
    world.hub.create(stream, &WatchCreateRequest { start_revision: 3, ..prefix });
    world.sync();
    let sent = inbox.read();
    let names = |at: usize| sent[at].events.iter().map(event_name).collect::<Vec<_>>();
    assert_eq!(names(2), ["3 put a2", "3 del a3", "3 put a1"]);
    assert_eq!(names(4), names(2));
}

/// After a bulk load without watchers, the first watcher got no event until the hub had read the whole load from the store.
#[test]
fn stored_revisions_before_the_first_watcher_are_not_read() {
    const LAST: i64 = 12;
    for start_revision in 2..=LAST + 2 {
        let mut world = World::with(Options { history_revisions: 1, ..Options::new(IDENTITY) });
        for _ in 2..=LAST {
            world.commit(|txn| put(txn, "k", "v"));
        }
        let starts = [LAST + 3, start_revision];
        let inboxes = starts.map(|start_revision| {
            let inbox = Inbox::endless();
            let stream = world.hub.open(inbox.clone());
            world.hub.create(stream, &WatchCreateRequest { start_revision, ..request("k") });
            inbox
        });
        let mut chunks = 0;
        while world.hub.revision() < LAST {
            world.hub.publish_stored(LAST).unwrap();
            chunks += 1;
        }
        assert_eq!(chunks, (LAST + 1 - start_revision).max(1));
        (0..3).for_each(|_| world.put("k", "v"));
        for (inbox, start) in inboxes.iter().zip(starts) {
            assert_eq!(
                inbox.events(),
                Vec::from_iter((start..=LAST + 3).map(|revision| format!("{revision} put k")))
            );
        }
    }
}
