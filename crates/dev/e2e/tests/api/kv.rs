//! Puts, ranges, deletes and compactions as single requests.

use api::etcdserverpb as pb;
use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use api::mvccpb::KeyValue;
use e2e::{delete, each_target, get, keys, pairs, prefix_end, put, range, refused, revision};
use tonic::Code;

use etcd_rs_e2e as e2e;

fn sorted_by(target: SortTarget, order: SortOrder) -> pb::RangeRequest {
    pb::RangeRequest { sort_target: target.into(), sort_order: order.into(), ..range("a", "z") }
}

each_target! {
    everywhere + proxy;

    /// A new store is at revision 1, so the first write creates revision 2.
    async fn the_first_write_creates_revision_two(member) {
        assert_eq!(member.revision().await, 1);
        let header = member.put("foo", "bar").await.header.unwrap();
        assert_eq!(header.revision, 2);
        assert!(header.cluster_id != 0 && header.member_id != 0 && header.raft_term > 0);
        let kv = member.get("foo").await.unwrap();
        let expected = KeyValue {
            key: "foo".into(), value: "bar".into(), create_revision: 2, mod_revision: 2, version: 1, lease: 0,
        };
        assert_eq!(kv, expected);
    }

    /// Each put increments the version. After a delete, the next put starts again with version 1.
    async fn a_put_after_a_delete_starts_a_new_generation(member) {
        member.put("k", "1").await;
        member.put("k", "2").await;
        let kv = member.get("k").await.unwrap();
        assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (2, 3, 2));
        assert_eq!(member.delete("k").await, 1);
        assert_eq!(member.get("k").await, None);
        member.put("k", "3").await;
        let kv = member.get("k").await.unwrap();
        assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (5, 5, 1));
    }

    /// A response of megabytes has the same pairs as small reads, also if the range has become much smaller since.
    async fn a_large_range_is_complete_now_and_at_an_older_revision(member) {
        let mut all = Vec::new();
        for number in 0..40 {
            let key = format!("k{:02}", number * 7 % 40);
            member.put(&key, &key.repeat(number * 5000)).await;
            all.push(member.get(&key).await.unwrap());
        }
        let newest = member.range(pb::RangeRequest { limit: 30, ..sorted_by(SortTarget::Mod, SortOrder::Descend) }).await;
        assert!(newest.kvs.iter().eq(all.iter().rev().take(30)));
        assert_eq!((newest.more, newest.count, revision(newest.header.as_ref())), (true, 40, 41));

        all.sort_by(|a, b| a.key.cmp(&b.key));
        assert!(member.range(range("a", "z")).await.kvs == all);
        let deleted = member.delete_with(pb::DeleteRangeRequest { prev_kv: true, ..delete("k12", "z") }).await;
        assert!(deleted.prev_kvs == all[12..]);
        assert_eq!((deleted.deleted, revision(deleted.header.as_ref())), (28, 42));
        for limit in [0, 40] {
            let older = member.range(pb::RangeRequest { revision: 41, limit, ..range("a", "z") }).await;
            assert!(older.kvs == all);
            assert_eq!((older.more, older.count, revision(older.header.as_ref())), (false, 40, 42));
        }
        let future = member.kv().range(pb::RangeRequest { revision: 43, ..range("a", "z") }).await;
        refused(future, Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision");
    }

    /// A delete without a matching key creates no revision.
    async fn deleting_nothing_creates_no_revision(member) {
        member.put("a", "1").await;
        let answer = member.delete_with(delete("b", "")).await;
        assert_eq!((answer.deleted, revision(answer.header.as_ref())), (0, 2));
    }

    /// A range delete creates a single revision.
    async fn a_range_delete_creates_one_revision(member) {
        for key in ["a", "b", "c", "d"] {
            member.put(key, key).await;
        }
        let answer = member.delete_with(pb::DeleteRangeRequest { prev_kv: true, ..delete("b", "d") }).await;
        assert_eq!((answer.deleted, revision(answer.header.as_ref())), (2, 6));
        assert_eq!(pairs(&answer.prev_kvs), ["b=b", "c=c"]);
        assert_eq!(keys(&member.range(range("a", "\0")).await.kvs), ["a", "d"]);
    }

    /// A range is a single key, all keys from one on, a prefix, or an interval.
    async fn ranges_have_four_forms(member) {
        for key in ["a", "ab", "abc", "b", "c"] {
            member.put(key, key).await;
        }
        let found = async |request| keys(&member.range(request).await.kvs);
        assert_eq!(found(get("ab")).await, ["ab"]);
        assert_eq!(found(range("abc", "\0")).await, ["abc", "b", "c"]);
        assert_eq!(found(range("\0", "\0")).await, ["a", "ab", "abc", "b", "c"]);
        assert_eq!(found(pb::RangeRequest { range_end: prefix_end("ab"), ..get("ab") }).await, ["ab", "abc"]);
        assert_eq!(found(range("ab", "c")).await, ["ab", "abc", "b"]);
        assert_eq!(found(range("c", "a")).await, [""; 0]);
        assert_eq!(found(range("b", "b")).await, [""; 0]);
    }

    /// Keys and values are arbitrary bytes.
    async fn keys_and_values_are_any_bytes(member) {
        let key: &[u8] = &[0, 0xff, 0x80, b'a'];
        member.put_with(pb::PutRequest { key: key.to_vec().into(), value: vec![0xfe; 3].into(), ..Default::default() }).await;
        let answer = member.range(pb::RangeRequest { key: key.to_vec().into(), ..Default::default() }).await;
        assert_eq!(answer.kvs[0].value, vec![0xfe; 3]);
    }

    /// `count` is the number of keys in the whole range; `more` is true if the limit omitted some.
    async fn a_limit_does_not_change_the_count(member) {
        for key in ["a", "b", "c", "d", "e"] {
            member.put(key, key).await;
        }
        let limited = async |limit| {
            let answer = member.range(pb::RangeRequest { limit, ..range("a", "z") }).await;
            (keys(&answer.kvs).concat(), answer.more, answer.count)
        };
        assert_eq!(limited(2).await, ("ab".to_owned(), true, 5));
        assert_eq!(limited(4).await, ("abcd".to_owned(), true, 5));
        assert_eq!(limited(5).await, ("abcde".to_owned(), false, 5));
        assert_eq!(limited(0).await, ("abcde".to_owned(), false, 5));
        assert_eq!(limited(-1).await, ("abcde".to_owned(), false, 5));
    }

    /// `count_only` returns no keys, `keys_only` no values.
    async fn count_only_and_keys_only_omit_the_rest(member) {
        member.put("a", "1").await;
        member.put("b", "2").await;
        let counted = member.range(pb::RangeRequest { count_only: true, limit: 1, ..range("a", "z") }).await;
        assert_eq!((counted.kvs.len(), counted.more, counted.count), (0, false, 2));
        let listed = member.range(pb::RangeRequest { keys_only: true, ..range("a", "z") }).await;
        assert_eq!(pairs(&listed.kvs), ["a=", "b="]);
        assert_eq!((listed.kvs[1].create_revision, listed.kvs[1].mod_revision, listed.kvs[1].version), (3, 3, 1));
    }

    /// Sorts by every target in every order; equal values are in key order.
    async fn ranges_are_sorted_by_every_target(member) {
        // Create order c a b, modification order c b a, versions a=3 b=2 c=1, values a=9 b=8 c=7.
        for (key, value) in [("c", "7"), ("a", "0"), ("b", "0"), ("b", "8"), ("a", "1"), ("a", "9")] {
            member.put(key, value).await;
        }
        let order = async |target, order| keys(&member.range(sorted_by(target, order)).await.kvs).concat();
        for (target, ascending, descending) in [
            (SortTarget::Key, "abc", "cba"),
            (SortTarget::Version, "cba", "abc"),
            (SortTarget::Create, "cab", "bac"),
            (SortTarget::Mod, "cba", "abc"),
            (SortTarget::Value, "cba", "abc"),
        ] {
            assert_eq!(order(target, SortOrder::Ascend).await, ascending, "{target:?}");
            assert_eq!(order(target, SortOrder::Descend).await, descending, "{target:?}");
            assert_eq!(order(target, SortOrder::None).await, ascending, "{target:?} without an order ascends");
        }
    }

    /// Keys with equal sort values stay in ascending order, in both directions.
    async fn ties_stay_in_key_order(member) {
        for key in ["b", "a", "c"] {
            member.put(key, "same").await;
        }
        for order in [SortOrder::Ascend, SortOrder::Descend] {
            assert_eq!(keys(&member.range(sorted_by(SortTarget::Version, order)).await.kvs), ["a", "b", "c"]);
        }
    }

    /// With a sort target but no order, the server first selects `limit` + 1 keys in key order, and then
    /// sorts them.
    async fn a_limit_without_an_order_applies_before_sorting(member) {
        // Modification order: d c b a. The first three keys a b c become c b a, of which two are returned.
        for key in ["d", "c", "b", "a"] {
            member.put(key, key).await;
        }
        let mut request = sorted_by(SortTarget::Mod, SortOrder::None);
        request.limit = 2;
        let answer = member.range(request.clone()).await;
        assert_eq!((keys(&answer.kvs).concat(), answer.more), ("cb".to_owned(), true));
        request.sort_order = SortOrder::Ascend.into();
        assert_eq!(keys(&member.range(request).await.kvs).concat(), "dc");
    }

    /// Revision filters include their bounds.
    async fn filters_include_their_bounds(member) {
        for key in ["a", "b", "c", "d"] {
            member.put(key, key).await;
        }
        member.put("a", "again").await;
        let all = || range("a", "z");
        let found = async |request| keys(&member.range(request).await.kvs).concat();
        assert_eq!(found(pb::RangeRequest { min_mod_revision: 4, ..all() }).await, "acd");
        assert_eq!(found(pb::RangeRequest { max_mod_revision: 4, ..all() }).await, "bc");
        assert_eq!(found(pb::RangeRequest { min_create_revision: 3, max_create_revision: 4, ..all() }).await, "bc");
        let answer = member.range(pb::RangeRequest { max_create_revision: 3, limit: 1, ..all() }).await;
        assert_eq!((keys(&answer.kvs).concat(), answer.more, answer.count), ("a".to_owned(), true, 4));
    }

    /// A read at an old revision returns the keys at that revision. Its header has the current one.
    async fn old_revisions_can_be_read(member) {
        member.put("a", "1").await;
        member.put("b", "1").await;
        member.put("a", "2").await;
        member.delete("b").await;
        let at = async |revision| {
            let answer = member.range(pb::RangeRequest { revision, ..range("a", "z") }).await;
            assert_eq!(answer.header.unwrap().revision, 5);
            pairs(&answer.kvs).join(" ")
        };
        assert_eq!(at(1).await, "");
        assert_eq!(at(2).await, "a=1");
        assert_eq!(at(3).await, "a=1 b=1");
        assert_eq!(at(4).await, "a=2 b=1");
        assert_eq!(at(5).await, "a=2");
        assert_eq!(at(0).await, "a=2");
        assert_eq!(at(-7).await, "a=2");
    }

    /// Reads at future and compacted revisions are rejected.
    async fn future_and_compacted_revisions_are_rejected(member) {
        for value in ["1", "2", "3"] {
            member.put("a", value).await;
        }
        let at = async |revision| member.kv().range(pb::RangeRequest { revision, ..get("a") }).await;
        refused(at(5).await, Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision");
        member.compact(3).await;
        refused(at(2).await, Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted");
        assert_eq!(pairs(&at(3).await.unwrap().into_inner().kvs), ["a=2"]);
    }

    /// An empty key is rejected by all requests except watches.
    async fn an_empty_key_is_rejected(member) {
        let text = "etcdserver: key is not provided";
        refused(member.kv().put(put("", "v")).await, Code::InvalidArgument, text);
        refused(member.kv().range(get("")).await, Code::InvalidArgument, text);
        refused(member.kv().delete_range(delete("", "")).await, Code::InvalidArgument, text);
    }

    /// A put can return the previous key-value pair.
    async fn a_put_can_return_the_previous_value(member) {
        let with_previous = || pb::PutRequest { prev_kv: true, ..put("a", "2") };
        assert_eq!(member.put_with(with_previous()).await.prev_kv, None);
        let previous = member.put_with(with_previous()).await.prev_kv.unwrap();
        assert_eq!((&previous.value[..], previous.mod_revision, previous.version), (&b"2"[..], 2, 1));
        assert_eq!(member.put("a", "3").await.prev_kv, None);
    }

    /// A put can keep the value. It still creates a revision.
    async fn a_put_can_keep_the_value(member) {
        let keep = |value: &str| pb::PutRequest { ignore_value: true, ..put("a", value) };
        refused(member.kv().put(keep("")).await, Code::InvalidArgument, "etcdserver: key not found");
        member.put("a", "1").await;
        refused(member.kv().put(keep("x")).await, Code::InvalidArgument, "etcdserver: value is provided");
        member.put_with(keep("")).await;
        let kv = member.get("a").await.unwrap();
        assert_eq!((&kv.value[..], kv.mod_revision, kv.version), (&b"1"[..], 3, 2));
    }

    /// A put can keep the lease.
    async fn a_put_can_keep_the_lease(member) {
        let keep = |lease| pb::PutRequest { ignore_lease: true, lease, ..put("a", "2") };
        refused(member.kv().put(keep(0)).await, Code::InvalidArgument, "etcdserver: key not found");
        refused(member.kv().put(keep(7)).await, Code::InvalidArgument, "etcdserver: lease is provided");
        member.grant(7, 100).await;
        member.put_with(pb::PutRequest { lease: 7, ..put("a", "1") }).await;
        member.put_with(keep(0)).await;
        assert_eq!(member.get("a").await.unwrap().lease, 7);
        member.put("a", "3").await;
        assert_eq!(member.get("a").await.unwrap().lease, 0);
    }

    /// A put with an unknown lease is rejected.
    async fn a_put_with_an_unknown_lease_is_rejected(member) {
        let request = pb::PutRequest { lease: 12345, ..put("a", "1") };
        refused(member.kv().put(request).await, Code::NotFound, "etcdserver: requested lease not found");
        assert_eq!(member.revision().await, 1);
    }

    /// The maximum size of a request is 1.5 MiB.
    async fn a_request_that_is_too_large_is_rejected(member) {
        let value = "x".repeat(1_600_000);
        let result = member.kv().put(put("big", &value)).await;
        refused(result, Code::InvalidArgument, "etcdserver: request is too large");
        let value = "x".repeat(1_500_000);
        member.put("big", &value).await;
        assert_eq!(member.get("big").await.unwrap().value.len(), 1_500_000);
    }

    /// A message above the gRPC limit is rejected before it is read.
    async fn a_message_above_the_grpc_limit_is_rejected(member) {
        let value = "x".repeat(3_000_000);
        let status = member.kv().put(put("big", &value)).await.expect_err("too large");
        assert_eq!(status.code(), Code::ResourceExhausted, "{status:?}");
        assert!(status.message().starts_with("grpc: received message larger than max"), "{status:?}");
    }

    /// A serializable read needs no quorum. With a single member it returns the latest state.
    async fn a_serializable_read_sees_the_last_write(member) {
        member.put("a", "1").await;
        let answer = member.range(pb::RangeRequest { serializable: true, ..get("a") }).await;
        assert_eq!(pairs(&answer.kvs), ["a=1"]);
    }

    /// Compacting again at or below the compacted revision, or at a future one, is rejected. The compacted
    /// revision itself can still be read.
    async fn compactions_at_old_and_future_revisions_are_rejected(member) {
        member.put("a", "1").await;
        member.put("a", "2").await;
        let compact = async |revision| {
            member.kv().compact(pb::CompactionRequest { revision, physical: true }).await
        };
        let future = "etcdserver: mvcc: required revision is a future revision";
        let compacted = "etcdserver: mvcc: required revision has been compacted";
        refused(compact(4).await, Code::OutOfRange, future);
        let answer = compact(2).await.unwrap().into_inner();
        assert_eq!(revision(answer.header.as_ref()), 3);
        refused(compact(2).await, Code::OutOfRange, compacted);
        refused(compact(1).await, Code::OutOfRange, compacted);
        refused(compact(-1).await, Code::OutOfRange, compacted);
        compact(3).await.unwrap();
        assert_eq!(member.get("a").await.unwrap().version, 2);
    }

    /// The compacted revision of a new store is -1, so a compaction at 0 succeeds once.
    async fn compacting_at_zero_succeeds_once(member) {
        let zero = || pb::CompactionRequest::default();
        member.kv().compact(zero()).await.unwrap();
        let compacted = "etcdserver: mvcc: required revision has been compacted";
        refused(member.kv().compact(zero()).await, Code::OutOfRange, compacted);
    }

    /// A compaction keeps the latest version of existing keys and removes deleted ones.
    async fn compaction_keeps_existing_keys(member) {
        member.put("kept", "1").await;
        member.put("gone", "1").await;
        member.delete("gone").await;
        member.put("kept", "2").await;
        member.put("later", "1").await;
        member.compact(5).await;
        let at = async |revision| pairs(&member.range(pb::RangeRequest { revision, ..range("a", "z") }).await.kvs).join(" ");
        assert_eq!(at(5).await, "kept=2");
        assert_eq!(at(6).await, "kept=2 later=1");
        let kv = member.get("kept").await.unwrap();
        assert_eq!((kv.create_revision, kv.version), (2, 2));
    }

    /// Unknown methods return Unimplemented, even without a token, so that clients can detect the supported
    /// features.
    async fn an_unknown_method_is_unimplemented(member) {
        for with_authentication in [false, true] {
            if with_authentication {
                e2e::Session::anonymous(&member).enable("root").await;
            }
            for (path, text) in [
                ("/etcdserverpb.KV/Nothing", "unknown method Nothing for service etcdserverpb.KV"),
                ("/etcdserverpb.Nothing/Range", "unknown service etcdserverpb.Nothing"),
            ] {
                let result = e2e::call_raw(&member, path, bytes::Bytes::new()).await;
                refused(result, Code::Unimplemented, text);
            }
        }
    }

    /// A concurrent read sees either all or none of the writes of a transaction.
    async fn readers_never_see_a_partial_transaction(member) {
        use e2e::IntoOp;
        let write = |value: String| member.txn(vec![], vec![put("x", &value).op(), put("y", &value).op()], vec![]);
        write("0".to_owned()).await;
        let writing = async {
            for round in 1..200 {
                write(round.to_string()).await;
            }
        };
        let reading = async {
            for _ in 0..200 {
                let answer = member.range(range("x", "z")).await;
                assert_eq!(answer.kvs[0].value, answer.kvs[1].value);
                assert_eq!(answer.kvs[0].mod_revision, answer.kvs[1].mod_revision);
            }
        };
        tokio::join!(writing, reading);
    }
}

mod newer {
    //! Behaviour of newer versions of etcd.

    use api::etcdserverpb as pb;
    use e2e::{each_target, get, keys, put, range, refused};
    use etcd_rs_e2e as e2e;
    use tonic::Code;

    each_target! {
        since "3.7" + proxy;

        /// Undefined sort options are rejected. (3.4 crashes on some of them.)
        async fn an_undefined_sort_option_is_rejected(member) {
            let text = "etcdserver: invalid sort option";
            let request = pb::RangeRequest { sort_order: 7, ..get("a") };
            refused(member.kv().range(request).await, Code::InvalidArgument, text);
            let request = pb::RangeRequest { sort_target: 9, ..get("a") };
            refused(member.kv().range(request).await, Code::InvalidArgument, text);
        }

        /// The parts of a streamed range together are the range; only the last one has a header. (Since 3.7.)
        async fn a_streamed_range_is_the_range_in_parts(member) {
            for number in 0..100 {
                member.put(&format!("k{number:03}"), "v").await;
            }
            let mut stream = member.kv().range_stream(range("k", "l")).await.unwrap().into_inner();
            let mut found = Vec::new();
            let mut sizes = Vec::new();
            let mut last = None;
            while let Some(piece) = stream.message().await.unwrap() {
                let piece = piece.range_response.unwrap();
                assert!(last.is_none(), "a part after the one with the header");
                sizes.push(piece.kvs.len());
                found.extend(keys(&piece.kvs));
                last = piece.header.map(|header| (header.revision, piece.count, piece.more));
            }
            assert_eq!(sizes, [10, 20, 40, 30]);
            assert_eq!(last, Some((101, 100, false)));
            assert_eq!(found, keys(&member.range(range("k", "l")).await.kvs));
        }

        /// A streamed range supports neither a sort order nor revision filters.
        async fn a_streamed_range_rejects_orders_and_filters(member) {
            let request = pb::RangeRequest { sort_order: 2, ..range("a", "z") };
            let result = member.kv().range_stream(request).await;
            refused_stream(result, "RangeStream does not support custom sort orders").await;
            let request = pb::RangeRequest { min_mod_revision: 2, ..range("a", "z") };
            let result = member.kv().range_stream(request).await;
            refused_stream(result, "RangeStream does not support revision filters").await;
        }

        /// A streamed range with a limit reports whether there are more keys.
        async fn a_streamed_range_with_a_limit_reports_more(member) {
            for key in ["a", "b", "c"] {
                member.put(key, key).await;
            }
            let request = pb::RangeRequest { limit: 2, ..range("a", "z") };
            let mut stream = member.kv().range_stream(request).await.unwrap().into_inner();
            let piece = stream.message().await.unwrap().unwrap().range_response.unwrap();
            assert_eq!((keys(&piece.kvs).concat(), piece.more, piece.count), ("ab".to_owned(), true, 3));
            assert!(stream.message().await.unwrap().is_none());
        }
    }

    each_target! {
        ours + proxy;

        /// Regression: `keys_only` omitted the lease as etcd 3.7 does, which breaks the locks of Vitess.
        async fn keys_only_has_the_lease(member) {
            member.grant(7, 100).await;
            member.put_with(pb::PutRequest { lease: 7, ..put("a", "1") }).await;
            let revision = member.revision().await;
            for (revision, expected) in [(0, 7), (revision, 7), (0, 0)] {
                for sort_target in 0..5 {
                    let request = pb::RangeRequest { keys_only: true, revision, sort_target, ..range("a", "b") };
                    assert_eq!(member.range(request.clone()).await.kvs[0].lease, expected);
                    let mut stream = member.kv().range_stream(request).await.unwrap().into_inner();
                    let piece = stream.message().await.unwrap().unwrap().range_response.unwrap();
                    assert_eq!(piece.kvs[0].lease, expected);
                }
                member.put("a", "2").await;
            }
        }

        /// A streamed range is sorted as a whole. (etcd sorts each part separately and continues after its
        /// last key, so it repeats and omits keys.)
        async fn a_streamed_range_is_sorted_as_a_whole(member) {
            for number in 0..100 {
                member.put(&format!("k{:02}", number * 37 % 100), &"v".repeat(50_000 - number * 100)).await;
            }
            for sort_target in 1..5 {
                let request = pb::RangeRequest { sort_target, limit: 70, ..range("k", "l") };
                let mut stream = member.kv().range_stream(request.clone()).await.unwrap().into_inner();
                let mut whole = pb::RangeResponse::default();
                let mut pieces = 0;
                while let Some(piece) = stream.message().await.unwrap() {
                    let piece = piece.range_response.unwrap();
                    whole.kvs.extend(piece.kvs);
                    whole.header = piece.header;
                    whole.more = piece.more;
                    whole.count = piece.count;
                    pieces += 1;
                }
                assert_eq!(whole, member.range(request).await);
                assert!(pieces > 1, "3.5 MB in {pieces}");
            }
        }
    }

    type Pieces = tonic::Streaming<pb::RangeStreamResponse>;

    /// A stream can be rejected in the response headers or with the first message.
    async fn refused_stream(result: Result<tonic::Response<Pieces>, tonic::Status>, text: &str) {
        let status = match result {
            Err(status) => status,
            Ok(stream) => {
                stream.into_inner().message().await.expect_err("the stream should have been refused")
            }
        };
        assert_eq!((status.code(), status.message()), (Code::Unimplemented, text));
    }
}
