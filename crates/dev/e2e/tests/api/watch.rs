//! Watches: creation, events and their order, and cancellation.

use std::time::Duration;

use api::etcdserverpb as pb;
use api::etcdserverpb::WatchCreateRequest as Create;
use api::mvccpb::{Event, event::EventType};
use e2e::{IntoOp, Watcher, delete, each_target, prefix_end, put};

use etcd_rs_e2e as e2e;

fn on(key: &str) -> Create {
    Create { key: key.to_owned().into(), ..Default::default() }
}

fn on_prefix(prefix: &str) -> Create {
    Create { range_end: prefix_end(prefix), ..on(prefix) }
}

/// Events as text: `PUT a=1 @2` or `DELETE a @3`.
fn told(events: &[Event]) -> Vec<String> {
    let text = |event: &Event| {
        let kv = event.kv.as_ref().unwrap();
        let key = String::from_utf8_lossy(&kv.key);
        let value = String::from_utf8_lossy(&kv.value);
        match event.r#type() {
            EventType::Put => format!("PUT {key}={value} @{}", kv.mod_revision),
            EventType::Delete => format!("DELETE {key} @{}", kv.mod_revision),
        }
    };
    events.iter().map(text).collect()
}

each_target! {
    everywhere + proxy;

    /// A watch is confirmed with an ID that starts at 0, and then reports each change.
    async fn a_watch_reports_changes(member) {
        member.put("a", "before").await;
        let (mut watcher, created) = Watcher::open(&member, on("a")).await;
        assert!(created.created && !created.canceled);
        assert_eq!((created.watch_id, created.header.unwrap().revision), (0, 2));
        member.put("a", "1").await;
        let response = watcher.next().await;
        assert_eq!((response.watch_id, response.header.unwrap().revision), (0, 3));
        assert_eq!(told(&response.events), ["PUT a=1 @3"]);
        member.put("other", "1").await;
        member.delete("a").await;
        assert_eq!(told(&watcher.events(1).await), ["DELETE a @5"]);
    }

    /// All headers have the current term, even before the first write in it.
    async fn headers_have_the_current_term(member) {
        let (_watcher, created) = Watcher::open(&member, on("a")).await;
        let status = member.maintenance().status(pb::StatusRequest {}).await.unwrap().into_inner();
        assert_eq!(created.header, status.header);
        assert!(created.header.unwrap().raft_term > 0);
    }

    /// The event of a put has the whole key-value pair, that of a delete only the key and the revision.
    async fn events_of_puts_and_deletes_have_their_fields(member) {
        let (mut watcher, _) = Watcher::open(&member, on("a")).await;
        member.put("a", "1").await;
        member.put("a", "2").await;
        member.delete("a").await;
        let events = watcher.events(3).await;
        let kv = events[1].kv.as_ref().unwrap();
        assert_eq!((kv.create_revision, kv.mod_revision, kv.version, &kv.value[..]), (2, 3, 2, &b"2"[..]));
        let kv = events[2].kv.as_ref().unwrap();
        assert_eq!((kv.create_revision, kv.mod_revision, kv.version, kv.value.len()), (0, 4, 0, 0));
        assert!(events.iter().all(|event| event.prev_kv.is_none()));
    }

    /// A watch from an old revision returns all events since then, and continues with new ones without gaps
    /// or duplicates.
    async fn a_watch_of_history_continues_with_new_events(member) {
        for value in 1..=50 {
            member.put("a", &value.to_string()).await;
        }
        let (mut watcher, _) = Watcher::open(&member, Create { start_revision: 2, ..on("a") }).await;
        for value in 51..=100 {
            member.put("a", &value.to_string()).await;
        }
        let revisions: Vec<i64> =
            watcher.events(100).await.iter().map(|event| event.kv.as_ref().unwrap().mod_revision).collect();
        assert_eq!(revisions, (2..=101).collect::<Vec<_>>());
    }

    /// A watch from a future revision sends no events before it.
    async fn a_watch_from_a_future_revision_waits(member) {
        let (mut watcher, created) = Watcher::open(&member, Create { start_revision: 4, ..on("a") }).await;
        assert!(created.created);
        for value in ["1", "2", "3"] {
            member.put("a", value).await;
        }
        assert_eq!(told(&watcher.events(1).await), ["PUT a=3 @4"]);
    }

    /// A watch from before the compacted revision is confirmed and then cancelled with the compacted
    /// revision.
    async fn a_watch_from_a_compacted_revision_is_cancelled(member) {
        for value in ["1", "2", "3"] {
            member.put("a", value).await;
        }
        member.compact(3).await;
        let (mut watcher, created) = Watcher::open(&member, Create { start_revision: 2, ..on("a") }).await;
        assert!(created.created && !created.canceled);
        let canceled = watcher.next().await;
        assert!(canceled.canceled);
        assert_eq!((canceled.compact_revision, canceled.header.unwrap().revision), (3, 0));
        assert_eq!(canceled.cancel_reason, "");
    }

    /// A watch can start at the compacted revision itself.
    async fn the_compacted_revision_itself_can_be_watched(member) {
        for value in ["1", "2", "3"] {
            member.put("a", value).await;
        }
        member.compact(3).await;
        let (mut watcher, _) = Watcher::open(&member, Create { start_revision: 3, ..on("a") }).await;
        assert_eq!(told(&watcher.events(2).await), ["PUT a=2 @3", "PUT a=3 @4"]);
    }

    /// Watches of a prefix, of all keys from one on, and of all keys.
    async fn ranges_are_watched(member) {
        let (mut prefix, _) = Watcher::open(&member, on_prefix("a/")).await;
        let (mut onwards, _) = Watcher::open(&member, Create { range_end: "\0".into(), ..on("a/2") }).await;
        let (mut everything, _) = Watcher::open(&member, Create { range_end: "\0".into(), ..on("") }).await;
        for key in ["a", "a/1", "a/2", "b"] {
            member.put(key, "v").await;
        }
        assert_eq!(told(&prefix.events(2).await), ["PUT a/1=v @3", "PUT a/2=v @4"]);
        assert_eq!(told(&onwards.events(2).await), ["PUT a/2=v @4", "PUT b=v @5"]);
        assert_eq!(everything.events(4).await.len(), 4);
    }

    /// All changes of a transaction are in one response, in their order.
    async fn a_revision_is_never_split(member) {
        member.put("k0", "old").await;
        let (mut watcher, _) = Watcher::open(&member, on_prefix("k")).await;
        let mut ops: Vec<_> = (1..100).map(|number| put(&format!("k{number:02}"), "v").op()).collect();
        ops.push(delete("k0", "").op());
        member.txn(vec![], ops, vec![]).await;
        let response = watcher.next().await;
        let told = told(&response.events);
        assert_eq!((told.len(), &*told[0], &*told[99]), (100, "PUT k01=v @3", "DELETE k0 @3"));
    }

    /// With `prev_kv` each event has the previous key-value pair, if there was one.
    async fn events_can_have_the_previous_value(member) {
        let (mut watcher, _) = Watcher::open(&member, Create { prev_kv: true, ..on("a") }).await;
        member.put("a", "1").await;
        member.put("a", "2").await;
        member.delete("a").await;
        member.put("a", "3").await;
        let before: Vec<Option<i64>> =
            watcher.events(4).await.iter().map(|event| event.prev_kv.as_ref().map(|kv| kv.mod_revision)).collect();
        assert_eq!(before, [None, Some(2), Some(3), None]);
    }

    /// In old events the previous pair may be missing because of a compaction.
    async fn the_previous_value_may_be_compacted(member) {
        for value in ["1", "2", "3"] {
            member.put("a", value).await;
        }
        member.compact(3).await;
        let create = Create { prev_kv: true, start_revision: 3, ..on("a") };
        let (mut watcher, _) = Watcher::open(&member, create).await;
        let before: Vec<Option<i64>> =
            watcher.events(2).await.iter().map(|event| event.prev_kv.as_ref().map(|kv| kv.mod_revision)).collect();
        assert_eq!(before, [None, Some(3)]);
    }

    /// Filters exclude puts or deletes.
    async fn filters_exclude_events(member) {
        let (mut no_puts, _) = Watcher::open(&member, Create { filters: vec![0], ..on("a") }).await;
        let (mut no_deletes, _) = Watcher::open(&member, Create { filters: vec![1], ..on("a") }).await;
        member.put("a", "1").await;
        member.delete("a").await;
        member.put("a", "2").await;
        member.delete("a").await;
        assert_eq!(told(&no_puts.events(2).await), ["DELETE a @3", "DELETE a @5"]);
        assert_eq!(told(&no_deletes.events(2).await), ["PUT a=1 @2", "PUT a=2 @4"]);
    }

    /// The IDs of watches are unique within a stream. A client can choose an ID, but not reuse an active one.
    async fn watch_ids_are_unique_within_a_stream(member) {
        let (mut watcher, first) = Watcher::open(&member, on("a")).await;
        assert_eq!(first.watch_id, 0);
        assert_eq!(watcher.create(on("b")).await.watch_id, 1);
        assert_eq!(watcher.create(Create { watch_id: 7, ..on("c") }).await.watch_id, 7);
        assert_eq!(watcher.create(on("d")).await.watch_id, 2);
        let duplicate = watcher.create(Create { watch_id: 7, ..on("e") }).await;
        assert!(duplicate.created && duplicate.canceled);
        assert_eq!(duplicate.watch_id, -1);
        assert_eq!(duplicate.cancel_reason, "mvcc: duplicate watch ID provided on the WatchStream");
        member.put("c", "1").await;
        assert_eq!(watcher.next().await.watch_id, 7);
    }

    /// A watch of an empty range is rejected; the stream stays open.
    async fn an_empty_range_is_rejected(member) {
        let (mut watcher, refused) = Watcher::open(&member, Create { range_end: "a".into(), ..on("b") }).await;
        assert!(refused.created && refused.canceled);
        assert_eq!((refused.watch_id, &*refused.cancel_reason), (-1, "mvcc: watcher range is empty"));
        assert_eq!(watcher.create(on("a")).await.watch_id, 0);
    }

    /// A cancelled watch is confirmed and sends no more events; its ID can be reused.
    async fn a_cancelled_watch_sends_no_events(member) {
        let (mut watcher, _) = Watcher::open(&member, Create { watch_id: 5, ..on("a") }).await;
        member.put("a", "1").await;
        watcher.events(1).await;
        watcher.cancel(5).await;
        let canceled = watcher.next().await;
        assert!(canceled.canceled && !canceled.created);
        assert_eq!((canceled.watch_id, canceled.header.unwrap().revision), (5, 2));
        member.put("a", "2").await;
        let again = watcher.create(Create { watch_id: 5, ..on("a") }).await;
        assert_eq!((again.watch_id, again.canceled), (5, false));
        member.put("a", "3").await;
        assert_eq!(told(&watcher.events(1).await), ["PUT a=3 @4"]);
    }

    /// Cancelling an unknown watch gets no response.
    async fn cancelling_an_unknown_watch_is_ignored(member) {
        let (mut watcher, _) = Watcher::open(&member, on("a")).await;
        watcher.cancel(99).await;
        member.put("a", "1").await;
        assert_eq!(told(&watcher.next().await.events), ["PUT a=1 @2"]);
    }

    /// A progress request is answered when the watches of the stream are up to date.
    async fn progress_requests_are_answered(member) {
        let (mut watcher, _) = Watcher::open(&member, on("a")).await;
        member.put("b", "1").await;
        member.put("b", "2").await;
        watcher.progress().await;
        let progress = watcher.next().await;
        assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, 3));
        assert!(progress.events.is_empty() && !progress.created && !progress.canceled);
    }

    /// Watches continue after the client closes its side of the stream.
    async fn watches_continue_on_a_half_closed_stream(member) {
        let (mut watcher, _) = Watcher::open(&member, on("a")).await;
        watcher.half_close();
        member.put("a", "1").await;
        assert_eq!(told(&watcher.events(1).await), ["PUT a=1 @2"]);
    }

    /// The keys of a revoked lease are reported as deletes in one revision, in key order.
    async fn a_revoked_lease_is_reported_as_deletes(member) {
        member.grant(3, 100).await;
        for key in ["b", "a", "c"] {
            member.put_with(pb::PutRequest { lease: 3, ..put(key, "v") }).await;
        }
        let (mut watcher, _) = Watcher::open(&member, on_prefix("")).await;
        member.lease().lease_revoke(pb::LeaseRevokeRequest { id: 3 }).await.unwrap();
        let response = watcher.next().await;
        assert_eq!(told(&response.events), ["DELETE a @5", "DELETE b @5", "DELETE c @5"]);
    }

    /// Each watcher receives each event once and in order, whatever the writers do and wherever it started.
    async fn every_watcher_receives_all_events_once_in_order(member) {
        const WRITES: i64 = 300;
        let writer = async {
            for number in 0..WRITES {
                member.put(&format!("k/{}", number % 7), &number.to_string()).await;
            }
        };
        let watch = async |start_revision: i64| {
            let (mut watcher, created) = Watcher::open(&member, Create { start_revision, ..on_prefix("k/") }).await;
            let first = if start_revision > 0 { start_revision } else { created.header.unwrap().revision + 1 };
            let mut next = first;
            while next < WRITES + 2 {
                let response = watcher.next().await;
                assert!(response.header.unwrap().revision >= next);
                for event in &response.events {
                    assert_eq!(event.kv.as_ref().unwrap().mod_revision, next);
                    next += 1;
                }
            }
        };
        tokio::join!(writer, watch(2), watch(0), watch(2), watch(100), watch(250));
    }

    /// A client that lost its watch and continues after the last revision it received gets all later events
    /// and no duplicates.
    async fn a_new_watch_can_continue_a_lost_one(member) {
        let (mut lost, _) = Watcher::open(&member, on_prefix("k")).await;
        member.txn(vec![], vec![put("k1", "a").op(), put("k2", "a").op()], vec![]).await;
        let last = lost.events(2).await[1].kv.as_ref().unwrap().mod_revision;
        drop(lost);
        member.put("k1", "b").await;
        let (mut next, _) = Watcher::open(&member, Create { start_revision: last + 1, ..on_prefix("k") }).await;
        member.put("k2", "b").await;
        assert_eq!(told(&next.events(2).await), ["PUT k1=b @3", "PUT k2=b @4"]);
    }

    /// A watcher that falls far behind still receives all events once and in order (etcd #17529: events were
    /// lost).
    async fn a_slow_watcher_misses_nothing(member) {
        let (mut slow, _) = Watcher::open(&member, on_prefix("k")).await;
        let value = "x".repeat(10_000);
        for round in 0..30 {
            let keys: Vec<String> = (0..100).map(|number| format!("k{round}-{number}")).collect();
            futures_util::future::join_all(keys.iter().map(|key| member.put(key, &value))).await;
        }
        let revisions: Vec<i64> =
            slow.events(3000).await.iter().map(|event| event.kv.as_ref().unwrap().mod_revision).collect();
        assert_eq!(revisions, (2..=3001).collect::<Vec<_>>());
    }

    /// If requested by the client, large responses of a single revision are fragmented, and all fragments but
    /// the last are marked.
    async fn large_responses_are_fragmented_on_request(member) {
        let value = "x".repeat(600_000);
        for key in ["k1", "k2", "k3", "k4", "k5"] {
            member.put(key, &value).await;
        }
        let create = Create { prev_kv: true, fragment: true, ..on_prefix("k") };
        let (mut watcher, created) = Watcher::open(&member, create).await;
        assert!(created.created);
        member.delete_with(delete("k", "l")).await;
        let mut pieces = Vec::new();
        loop {
            let response = watcher.next().await;
            assert_eq!(response.header.unwrap().revision, 7);
            pieces.push(response.events.len());
            if !response.fragment {
                break;
            }
        }
        assert_eq!(pieces, [3, 2]);
    }

    /// One stream can have thousands of watches without losing its connection.
    async fn a_stream_can_have_thousands_of_watches(member) {
        let (mut watcher, _) = Watcher::open(&member, on("a")).await;
        for expected in 1..3000 {
            assert_eq!(watcher.create(on("a")).await.watch_id, expected);
        }
        member.put("a", "1").await;
        assert_eq!(watcher.events(3000).await.len(), 3000);
    }
}

mod newer {
    //! Behaviour of newer versions of etcd.

    use super::{Create, on, on_prefix, told};
    use e2e::{Member, Watcher, each_target};
    use etcd_rs_e2e as e2e;

    /// Checks that the last request gets no response: the next one belongs to a later request.
    async fn goes_unanswered(member: &Member, watcher: &mut Watcher) {
        let created = watcher.create(on("later")).await;
        assert!(created.created && !created.canceled, "{created:?}");
        for value in ["1", "2"] {
            let revision = e2e::revision(member.put("later", value).await.header.as_ref());
            let next = watcher.next().await;
            assert_eq!(told(&next.events), [format!("PUT later={value} @{revision}")], "{next:?}");
        }
    }

    each_target! {
        ours + proxy;

        /// A progress response never overtakes events (etcd #15220): all events up to its revision were sent
        /// before. (3.4 sometimes violates this.)
        async fn progress_never_overtakes_events(member) {
            let (mut watcher, _) = Watcher::open(&member, on("a")).await;
            for value in 0..100 {
                member.put("a", &value.to_string()).await;
                watcher.progress().await;
            }
            let mut seen = 1;
            let mut events = 0;
            while events < 100 {
                let response = watcher.next().await;
                let header = response.header.unwrap().revision;
                if response.events.is_empty() {
                    assert!(header <= seen, "progress for {header} with events up to {seen}");
                }
                for event in &response.events {
                    assert_eq!(event.kv.as_ref().unwrap().mod_revision, seen + 1);
                    seen += 1;
                    events += 1;
                }
            }
        }

        /// A delete exactly at the compacted revision is still reported (etcd #18089, #19179: it was lost,
        /// and still is in 3.4).
        async fn a_delete_at_the_compacted_revision_is_not_lost(member) {
            member.put("a", "1").await;
            member.delete("a").await;
            member.put("b", "1").await;
            member.compact(3).await;
            let (mut watcher, _) = Watcher::open(&member, Create { start_revision: 3, ..on_prefix("") }).await;
            assert_eq!(told(&watcher.events(2).await), ["DELETE a @3", "PUT b=1 @4"]);
        }

        /// A negative start revision is rejected at once. (3.5 confirms the watch first and then cancels it.)
        async fn a_negative_start_revision_is_rejected(member) {
            let (_, refused) = Watcher::open(&member, Create { start_revision: -1, ..on("a") }).await;
            assert!(refused.created && refused.canceled);
            assert_eq!((refused.watch_id, refused.compact_revision), (-1, 0));
            assert_eq!(refused.cancel_reason, "etcdserver: mvcc: required revision has been compacted");
        }

        /// There is no progress response while a watch of the stream waits for a future revision. (3.5 sends
        /// one.)
        async fn a_watch_of_a_future_revision_blocks_progress(member) {
            let (mut watcher, _) = Watcher::open(&member, Create { start_revision: 100, ..on("a") }).await;
            watcher.progress().await;
            goes_unanswered(&member, &mut watcher).await;
        }

        /// A watch that was cancelled by a compaction keeps its ID and blocks progress responses until the
        /// client cancels it, too.
        async fn a_watch_cancelled_by_compaction_blocks_progress_until_the_client_cancels_it(member) {
            for value in ["1", "2", "3"] {
                member.put("a", value).await;
            }
            member.compact(3).await;
            let (mut watcher, _) = Watcher::open(&member, Create { start_revision: 1, ..on("a") }).await;
            assert_eq!(watcher.next().await.compact_revision, 3);
            watcher.progress().await;
            goes_unanswered(&member, &mut watcher).await;
            watcher.cancel(0).await;
            assert!(watcher.next().await.canceled);
        }
    }
}

/// A watch with `progress_notify` gets periodic responses even if its keys do not change.
#[test]
fn progress_notifications_are_periodic() {
    e2e::run_alone(async {
        let settings =
            e2e::Settings { progress_interval: Some(Duration::from_millis(100)), ..Default::default() };
        let member = e2e::Member::start_with(e2e::Target::Binary, settings).await;
        let (mut watcher, created) =
            Watcher::open(&member, Create { progress_notify: true, ..on("a") }).await;
        assert!(created.created);
        member.put("b", "1").await;
        loop {
            let progress = watcher.next().await;
            assert!(progress.events.is_empty() && progress.watch_id == 0, "{progress:?}");
            if progress.header.unwrap().revision == 2 {
                break;
            }
        }
    });
}
