//! `quota`, which etcdctl does not have: limits for the keys with a prefix.

use e2e::{IntoOp as _, Shell, delete, each_target, put};

use etcd_rs_e2e as e2e;

fn refused(prefix: &str, limit: &str) -> String {
    format!("etcd-rs: quota of prefix {prefix:?} exceeded; maximum {limit}")
}

each_target! {
    ours;

    /// Deletes, smaller values and writes elsewhere go on.
    async fn writes_above_a_quota_are_refused(member) {
        let ctl = Shell::ours(&member);
        assert_eq!(ctl.says(&["quota", "set", "/t/", "100 B", "--keys=3"]), "Quota of /t/ set\n");
        member.put("/t/a", &"v".repeat(90)).await;
        let too_large = ctl.run(&["put", "/t/b", "123"]);
        assert_eq!((too_large.code, too_large.err), (Some(1), format!("Error: {}\n", refused("/t/", "size in bytes: 100"))));
        member.put("/t/b", "12").await;
        member.put("/t/a", &"v".repeat(80)).await;
        member.put("/t/c", "1").await;
        assert_eq!(
            ctl.run(&["put", "/t/d", "1"]).err,
            format!("Error: {}\n", refused("/t/", "number of keys: 3"))
        );
        member.put("/tt", &"v".repeat(1000)).await;
        assert_eq!(ctl.says(&["quota", "list"]), "/t/: size 95 B of 100 B, keys 3 of 3\n");
        assert_eq!(member.delete("/t/c").await, 1);
        member.put("/t/d", "1").await;
        assert_eq!(ctl.says(&["quota", "remove", "/t/"]), "Quota of /t/ removed\n");
        member.put("/t/e", &"v".repeat(1000)).await;
        assert_eq!(ctl.says(&["quota", "list"]), "");
    }

    /// A transaction may delete what makes room for its puts. If it is refused, it changes nothing.
    async fn the_result_of_a_transaction_counts(member) {
        let ctl = Shell::ours(&member);
        ctl.says(&["quota", "set", "t", "--keys=2"]);
        member.txn(vec![], vec![put("t1", "v").op(), put("t2", "v").op()], vec![]).await;
        let swap = vec![put("t3", "v").op(), delete("t1", "").op(), put("other", "v").op()];
        member.txn(vec![], swap, vec![]).await;
        let before = member.revision().await;
        let request = api::etcdserverpb::TxnRequest {
            success: vec![put("other", "new").op(), delete("t3", "").op(), put("t4", "v").op(), put("t5", "v").op()],
            ..Default::default()
        };
        let answer = member.kv().txn(request).await.unwrap_err();
        assert_eq!(answer.message(), refused("t", "number of keys: 2"));
        assert_eq!(answer.code(), tonic::Code::ResourceExhausted);
        assert_eq!(member.revision().await, before);
        assert_eq!(member.get("other").await.unwrap().value, "v");
    }

    /// Keys with a lease count like others, until the lease ends.
    async fn revoking_a_lease_makes_room(member) {
        let ctl = Shell::ours(&member);
        ctl.says(&["quota", "set", "t", "--keys=1"]);
        member.grant(0x1234, 600).await;
        ctl.says(&["put", "t1", "v", "--lease=1234"]);
        assert_eq!(ctl.run(&["put", "t2", "v"]).code, Some(1));
        ctl.says(&["lease", "revoke", "1234"]);
        ctl.says(&["put", "t2", "v"]);
    }

    /// A key counts towards each quota above it. A quota below the current size allows only writes that need no
    /// additional space.
    async fn quotas_may_contain_others(member) {
        let ctl = Shell::ours(&member);
        for key in ["a/1", "a/2", "a/3"] {
            member.put(key, "123").await;
        }
        ctl.says(&["quota", "set", "a/", "12"]);
        ctl.says(&["quota", "set", "a/1", "1.5kB"]);
        ctl.says(&["quota", "set", "", "--keys=1000"]);
        assert_eq!(
            ctl.says(&["quota", "list"]),
            "(all keys): size 18 B, keys 3 of 1000\na/: size 18 B of 12 B, keys 3\na/1: size 6 B of 1.5 kB, keys 1\n"
        );
        ctl.says(&["put", "a/1", "456"]);
        ctl.says(&["put", "a/1", "7"]);
        assert_eq!(ctl.run(&["put", "a/1", "78"]).err, format!("Error: {}\n", refused("a/", "size in bytes: 12")));
        let json: serde_json::Value = serde_json::from_str(&ctl.says(&["quota", "list", "-w", "json"])).unwrap();
        assert_eq!((&json["quotas"][1]["bytes"], &json["quotas"][1]["bytes_used"]), (&12.into(), &16.into()));
    }

    /// Regression: one key that was rewritten filled the store, and no quota could stop it.
    async fn a_quota_of_history_refuses_puts_until_a_compaction(member) {
        let ctl = Shell::ours(&member);
        ctl.says(&["quota", "set", "churn/", "--history=2kB"]);
        for _ in 0..3 {
            member.put("churn/one", &"v".repeat(1000)).await;
        }
        let why = refused("churn/", "size of the history in bytes: 2000; a compaction frees the history");
        assert_eq!(ctl.run(&["put", "churn/one", "v"]).err, format!("Error: {why}\n"));
        member.put("other", "v").await;
        assert_eq!(ctl.says(&["quota", "list"]), "churn/: size 1.0 kB, keys 1, history 2.1 kB of 2.0 kB\n");
        let json: serde_json::Value = serde_json::from_str(&ctl.says(&["quota", "list", "-w", "json"])).unwrap();
        assert_eq!((&json["quotas"][0]["history_bytes"], &json["quotas"][0]["keys_used"]), (&2000.into(), &1.into()));
        ctl.says(&["compaction", "now"]);
        member.put("churn/one", "v").await;
    }

    /// A prefix cannot send commands to a terminal.
    async fn prefixes_are_printed_as_text(member) {
        let ctl = Shell::ours(&member);
        let prefix = "a\x1b[2J\u{9b}";
        for words in [&["set", prefix, "1"][..], &["list"], &["list", "-w", "table"], &["remove", prefix]] {
            let said = ctl.says(&[&["quota"], words].concat());
            assert!(said.contains(r#""a\x1b[2J\u009b""#), "{said:?}");
        }
    }

    /// Only root may change quotas.
    async fn quotas_are_changed_by_root(member) {
        let ctl = Shell::ours(&member);
        for line in [
            &["user", "add", "root:root"][..],
            &["user", "add", "ann:ann"],
            &["user", "grant-role", "root", "root"],
            &["auth", "enable"],
        ] {
            ctl.says(line);
        }
        let root = ctl.clone().with(&["--user=root:root"]);
        let ann = ctl.clone().with(&["--user=ann:ann"]);
        root.says(&["quota", "set", "t", "1MB"]);
        for line in [&["quota", "set", "t", "2MB"][..], &["quota", "remove", "t"]] {
            assert_eq!(ann.run(line).err, "Error: etcdserver: permission denied\n", "{line:?}");
        }
        assert_eq!(root.says(&["quota", "list"]), "t: size 0 B of 1.0 MB, keys 0\n");
        assert_eq!(ann.says(&["quota", "list"]), "");
        assert_eq!(ctl.run(&["quota", "list"]).code, Some(1));
        root.says(&["quota", "remove", "t"]);
    }

    /// Each message names what is wrong.
    async fn mistakes_are_named(member) {
        let ctl = Shell::ours(&member);
        for (line, message) in [
            (&["set"][..], "quota set command needs a prefix and a size"),
            (&["set", "t"], "quota set command needs a size, --keys or --history"),
            (&["set", "t", "5 bananas"], "\"5 bananas\" is not a size; write for example 512MiB, 1.5GB or 1048576"),
            (&["set", "t", "0"], "\"0\" is not a size; write for example 512MiB, 1.5GB or 1048576"),
            (&["remove"], "quota remove command needs a prefix"),
            (&["remove", "t"], "etcd-rs: there is no quota for the prefix \"t\""),
            (&["list", "t"], "quota list command accepts no arguments"),
        ] {
            let said = ctl.run(&[&["quota"], line].concat());
            assert_eq!(said.err.lines().next(), Some(&*format!("Error: {message}")), "{line:?}");
        }
    }
}
