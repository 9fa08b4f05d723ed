//! `undelete --prefix`, and `undelete` of Kubernetes objects, against members of both kinds.

use api::etcdserverpb as pb;
use e2e::IntoOp as _;
use e2e::{Member, Said, Shell, Target, each_target, pairs, put, range, run_alone};
use serde_json::{Value, json};

use etcd_rs_e2e as e2e;

/// The keys that begin with `p/`, with their values.
async fn below(member: &Member) -> Vec<String> {
    pairs(&member.range(range("p/", "p0")).await.kvs)
}

fn fails(said: &Said, error: &str) {
    assert_eq!((said.out.as_str(), said.err.trim_end()), ("", format!("Error: {error}").as_str()));
    assert_ne!(said.code, Some(0));
}

/// A custom resource, as Kubernetes stores it.
fn object(spec: &str, is_terminating: bool) -> String {
    let timestamp = is_terminating.then_some("2027-01-01T00:00:00Z");
    json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"deletionTimestamp": timestamp}, "spec": spec}).to_string()
}

each_target! {
    everywhere;

    /// Keys that were deleted earlier stay deleted, and keys that exist again keep their values.
    async fn only_the_keys_of_the_deletion_come_back(member) {
        let ctl = Shell::ours(&member);
        for key in ["o", "p/a", "p/b", "p/c\x1b", "p/old1", "p/old2", "q"] {
            member.put(key, "first").await;
        }
        member.put("p/a", "second").await;
        ctl.says(&["del", "p/old", "--prefix"]);
        ctl.says(&["del", "", "--prefix"]);
        member.put("p/c\x1b", "new").await;
        let said = ctl.run(&["undelete", "p/", "--prefix"]);
        assert_eq!(said.out, "Restored 2 of 3 keys that revision 11 deleted\n");
        let left_out = "Left out \"p/c\\x1b\": exists again\n\
                        Left out \"p/old1\": belongs to the deletion --rev=10\n\
                        Left out \"p/old2\": belongs to the deletion --rev=10\n\
                        The prefix lost 2 more keys in other revisions. To undo all these deletions, use --since=10.\n";
        assert_eq!((said.err.as_str(), said.code), (left_out, Some(0)));
        assert_eq!(below(&member).await, ["p/a=second", "p/b=first", "p/c\x1b=new"]);
        assert_eq!((member.get("o").await, member.get("q").await), (None, None));

        let again: Value = serde_json::from_str(&ctl.says(&["undelete", "", "--prefix", "-w=json"])).unwrap();
        let exists = ["cC9h", "cC9i", "cC9jGw=="];
        assert_eq!(
            again,
            json!({"revision": 11, "deleted": 5, "restored": 2, "exists": exists,
                   "other_deletions": [{"key": "cC9vbGQx", "revision": 10}, {"key": "cC9vbGQy", "revision": 10}],
                   "deleted_again": [], "no_value": [], "lease_ended": [], "terminating": [], "too_large": []})
        );
    }

    /// Regression: of keys that were deleted one by one, the last came back as "1 of 1", and no other was named.
    async fn the_missing_keys_of_other_deletions_are_named(member) {
        let ctl = Shell::ours(&member);
        for key in ["p/a", "p/b", "p/c"] {
            member.put(key, "v").await;
            member.delete(key).await;
        }
        let [a, b] = [("a", 3), ("b", 5)].map(|(key, at)| format!("Left out \"p/{key}\": belongs to the deletion --rev={at}\n"));
        let lost = |keys: &str| format!("The prefix lost {keys} in other revisions. To undo all these deletions, use --since=3.\n");
        let both = b + &a + &lost("2 more keys");
        for (flag, named) in [("--rev=0", both), ("--rev=5", a + &lost("1 more key")), ("--rev=3", String::new())] {
            assert_eq!(ctl.run(&["undelete", "p/", "--prefix", flag]).err, named);
        }
    }

    /// Regression: no command restored all keys that were deleted one by one, as by Kubernetes.
    async fn all_deletions_since_a_revision_are_undone(member) {
        let ctl = Shell::ours(&member);
        for (key, value) in [("p/old", "v"), ("p/a", "first"), ("p/b", "v"), ("p/a", "second"), ("p/c", "v")] {
            member.put(key, value).await;
            member.delete(key).await;
        }
        member.put("p/c", "new").await;
        let undelete = |flag: &str| ctl.run(&["undelete", "p/", "--prefix", flag]);
        fails(&undelete("--since=12"), "revision 12 and later ones deleted no key with prefix \"p/\"");
        fails(&undelete("--since=0"), "--since must be at least 1");
        fails(&ctl.run(&["undelete", "p/a", "--since=4"]), "--since requires --prefix");
        fails(&ctl.run(&["undelete", "p/", "--prefix", "--since=4", "--rev=5"]), "give either --rev or --since");
        assert_eq!(undelete("--since=4").out, "Restored 2 of 3 keys that revision 4 and later ones deleted\n");
        assert_eq!(below(&member).await, ["p/a=second", "p/b=v", "p/c=new"]);
    }

    /// Regression: an object came back with its deletion timestamp, so Kubernetes deleted it again.
    async fn an_object_comes_back_as_it_was_before_its_termination(member) {
        let ctl = Shell::ours(&member);
        for (spec, is_terminating) in [("old", false), ("last", false), ("last", true), ("finalized", true)] {
            member.put("p/a", &object(spec, is_terminating)).await;
        }
        let refused = ctl.run(&["restore", "p/a", "--rev=5"]);
        assert!(refused.code == Some(1) && refused.err.ends_with("with --rev=3.\n"), "{refused:?}");
        let active = [format!("p/a={}", object("last", false))];
        for words in [&["undelete", "p/a"][..], &["undelete", "p/", "--prefix"]] {
            member.delete("p/a").await;
            ctl.says(words);
            assert_eq!(below(&member).await, active);
            member.put("p/a", &object("again", true)).await;
        }

        member.compact(member.revision().await).await;
        member.delete("p/a").await;
        for words in [&["undelete", "p/a"][..], &["undelete", "p/", "--prefix"]] {
            let said = ctl.run(words);
            assert!(said.code == Some(1) && said.err.contains("backup restore-keys"), "{said:?}");
            assert_eq!(member.get("p/a").await, None);
        }
    }

    /// A key gets its lease back. A key whose lease has ended would never end, so it stays deleted.
    async fn keys_come_back_with_their_leases(member) {
        let ctl = Shell::ours(&member);
        member.grant(1, 600).await;
        member.grant(2, 600).await;
        ctl.says(&["put", "p/alive", "v", "--lease=1"]);
        ctl.says(&["put", "p/lock", "v", "--lease=2"]);
        ctl.says(&["del", "p/", "--prefix"]);
        ctl.says(&["lease", "revoke", "2"]);
        let said = ctl.run(&["undelete", "p/", "--prefix"]);
        assert_eq!(said.err, "Left out \"p/lock\": its lease has ended\n");
        assert_eq!(below(&member).await, ["p/alive=v"]);
        assert_eq!(member.get("p/alive").await.unwrap().lease, 1);
    }

    /// After a later deletion of one key, the user chooses the deletion.
    async fn an_ambiguous_deletion_is_not_guessed(member) {
        let ctl = Shell::ours(&member);
        member.put("p/a", "v").await;
        member.put("p/b", "v").await;
        ctl.says(&["del", "p/", "--prefix"]);
        member.put("p/c", "v").await;
        member.delete("p/c").await;
        let undelete = |flag: &str| ctl.run(&["undelete", "p/", "--prefix", flag]);
        let choice = "--rev=4 deleted 2 keys; --rev=6 is the latest and deleted only \"p/c\"; --since=4 undoes both and all between";
        fails(&undelete("--rev=0"), &format!("choose a deletion: {choice}"));
        for revision in [1, 5, 7] {
            let error = format!("revision {revision} deleted no key with prefix \"p/\"");
            fails(&undelete(&format!("--rev={revision}")), &error);
        }
        fails(&undelete("-w=table"), "undelete --prefix supports only the output formats simple and json");
        assert_eq!(member.revision().await, 6);
        assert_eq!(undelete("--rev=4").out, "Restored 2 of 2 keys that revision 4 deleted\n");
        assert_eq!(below(&member).await, ["p/a=v", "p/b=v"]);
    }

    /// Undoing an earlier deletion does not undo a later one.
    async fn a_key_that_was_deleted_again_stays_deleted(member) {
        let ctl = Shell::ours(&member);
        member.put("p/a", "v").await;
        member.put("p/b", "v").await;
        ctl.says(&["del", "p/", "--prefix"]);
        member.put("p/a", "new").await;
        member.delete("p/a").await;
        let said = ctl.run(&["undelete", "p/", "--prefix", "--rev=4"]);
        assert_eq!(said.err, "Left out \"p/a\": was deleted again later\n");
        assert_eq!(below(&member).await, ["p/b=v"]);
    }

    /// Regression: a key without a value before the deletion was reported as compacted, which ended the command.
    async fn a_key_that_the_deleting_transaction_had_created_is_left_out(member) {
        let ctl = Shell::ours(&member);
        member.put("p/b", "v").await;
        let nested = |op| pb::TxnRequest { success: vec![op], ..Default::default() }.op();
        let delete = pb::DeleteRangeRequest { key: "p/".into(), range_end: "p0".into(), prev_kv: false };
        member.txn(Vec::new(), vec![nested(put("p/a", "v").op()), nested(delete.op())], Vec::new()).await;
        let said = ctl.run(&["undelete", "p/", "--prefix"]);
        assert_eq!(said.err, "Left out \"p/a\": did not exist before the deletion\n");
        assert_eq!((said.code, below(&member).await), (Some(0), vec!["p/b=v".to_owned()]));
    }

    /// The values are there until the revision of the deletion is compacted.
    async fn a_compacted_deletion_cannot_be_undone(member) {
        let ctl = Shell::ours(&member);
        let undelete = |flag: &str| ctl.run(&["undelete", "p/", "--prefix", flag]);
        member.put("p/a", "v").await;
        fails(&undelete("--rev=0"), "no key with prefix \"p/\" was ever deleted");
        member.delete("p/a").await;
        member.compact(2).await;
        assert_eq!(undelete("--rev=0").out, "Restored 1 of 1 key that revision 3 deleted\n");
        member.delete("p/a").await;
        member.compact(5).await;
        let error = "no key with prefix \"p/\" was deleted after revision 5, and older revisions are compacted";
        fails(&undelete("--rev=0"), error);
        fails(&undelete("--rev=5"), "the values before revision 5 are compacted");
    }

    /// A deletion may have more keys and more bytes than a transaction.
    async fn many_keys_and_large_values_come_back(member) {
        let ctl = Shell::ours(&member);
        for hundred in 0..3 {
            let puts = (0..100).map(|number| put(&format!("p/{hundred}/{number}"), &number.to_string()).op());
            member.txn(Vec::new(), puts.collect(), Vec::new()).await;
        }
        for key in ["p/large1", "p/large2"] {
            member.put(key, &"x".repeat(1 << 20)).await;
        }
        let before = below(&member).await;
        ctl.says(&["del", "p/", "--prefix"]);
        assert_eq!(ctl.says(&["undelete", "p/", "--prefix"]), "Restored 302 of 302 keys that revision 7 deleted\n");
        assert!(below(&member).await == before);
    }

    /// A transaction has its key twice, so it can exceed the limit that the put has kept. The other keys come back.
    async fn a_key_that_fits_no_transaction_is_reported(member) {
        let ctl = Shell::ours(&member);
        member.put(&format!("p/a{}", "k".repeat(20_000)), &"x".repeat((3 << 19) - 30_000)).await;
        member.put("p/b", "v").await;
        ctl.says(&["del", "p/", "--prefix"]);
        let said = ctl.run(&["undelete", "p/", "--prefix"]);
        assert_eq!((said.out.as_str(), said.code), ("Restored 1 of 2 keys that revision 4 deleted\n", Some(1)));
        assert!(said.err.ends_with("read them with `get --rev=3` and put them\n"));
        assert_eq!(below(&member).await, ["p/b=v"]);
    }
}

/// A refused write ends the command, which says how far it came. The same command then writes the rest.
#[test]
fn an_interrupted_undelete_is_continued() {
    run_alone(async {
        let member = Member::start(Target::Binary).await;
        let ctl = Shell::ours(&member);
        let puts = (0..50).map(|number| put(&format!("p/{number}"), "v").op());
        member.txn(Vec::new(), puts.collect(), Vec::new()).await;
        ctl.says(&["del", "p/", "--prefix"]);
        ctl.says(&["quota", "set", "p/", "--keys=12"]);
        let said = ctl.run(&["undelete", "p/", "--prefix"]);
        assert_eq!(
            (said.out.as_str(), said.code),
            ("Restored 12 of 50 keys that revision 3 deleted\n", Some(1))
        );
        assert!(said.err.ends_with("To continue, repeat the command with --rev=3.\n"), "{}", said.err);
        ctl.says(&["quota", "remove", "p/"]);
        let said = ctl.run(&["undelete", "p/", "--prefix", "--rev=3"]);
        assert_eq!(said.out, "Restored 38 of 50 keys that revision 3 deleted\n");
        assert!(said.err.ends_with("exists again\nLeft out 2 more for the same reason\n"), "{}", said.err);
    });
}
