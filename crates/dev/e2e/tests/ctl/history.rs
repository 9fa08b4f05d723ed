//! `history`, `restore`, `undelete` and `du`, which etcdctl does not have, against members of both kinds.

use e2e::IntoOp as _;
use e2e::{Member, Shell, each_target, put};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use etcd_rs_e2e as e2e;

/// Runs a command that writes a value. Another client changes the key `k` just before the member gets that value.
/// Returns the exit code and the error message.
async fn overtaken(member: &Member, words: &[&str], value: &str) -> (Option<i32>, String) {
    let between = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = between.local_addr().unwrap().to_string();
    let command = Shell::ours(member).to(&address).start(words);
    let (mut client, _) = between.accept().await.unwrap();
    let mut server = TcpStream::connect(member.client_url().trim_start_matches("http://")).await.unwrap();
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let forth = async {
        let mut sent = Vec::new();
        let mut is_changed = false;
        loop {
            let length = from_client.read_buf(&mut sent).await.unwrap_or(0);
            if length == 0 {
                break drop(to_server.shutdown().await);
            }
            if !is_changed && sent.windows(value.len()).any(|part| part == value.as_bytes()) {
                member.put("k", "from elsewhere").await;
                is_changed = true;
            }
            to_server.write_all(&sent[sent.len() - length..]).await.unwrap();
        }
    };
    drop(tokio::join!(tokio::io::copy(&mut from_server, &mut to_client), forth));
    let (status, _, errors) = command.ended().await;
    (status.code(), errors.join("\n"))
}

each_target! {
    everywhere;

    /// Every value is shown with its revision, version and lease, also after a deletion.
    async fn the_history_of_a_key_has_every_revision(member) {
        let ctl = Shell::ours(&member);
        member.put("color", "red").await;
        member.put("shape", "round").await;
        member.grant(0x1234, 600).await;
        ctl.says(&["put", "color", "blue", "--lease=1234"]);
        assert_eq!(
            ctl.says(&["history", "color"]),
            "revision 2, version 1\nred\nrevision 4, version 2, lease 0000000000001234\nblue\n"
        );
        member.delete("color").await;
        member.put("color", "green\nlight").await;
        member.delete("color").await;
        let whole = ctl.run(&["history", "color"]);
        assert!(whole.out.ends_with(
            "blue\nrevision 5, deleted\nrevision 6, version 1\ngreen\nlight\nrevision 7, deleted\n"
        ), "{}", whole.out);
        assert_eq!(whole.err, "");
    }

    /// With `--diff` changed lines are marked, and JSON is that of a watch.
    async fn changes_are_shown_as_differences(member) {
        let ctl = Shell::ours(&member);
        member.put("k", "a\nb\nc\n").await;
        member.put("k", "a\nB\nc\n").await;
        assert_eq!(
            ctl.says(&["history", "k", "--diff"]),
            "revision 2, version 1\na\nb\nc\n\nrevision 3, version 2\n@@ -1,3 +1,3 @@\n a\n-b\n+B\n c\n"
        );
        let json: serde_json::Value =
            serde_json::from_str(&ctl.says(&["history", "k", "--diff", "-w", "json"])).unwrap();
        assert_eq!(json["Events"][1]["kv"]["mod_revision"], 3);
        assert_eq!(json["Events"][1]["prev_kv"]["mod_revision"], 2);
        assert_eq!(json["CompactRevision"], 0);
    }

    /// The history begins with the state at the compacted revision, and says so.
    async fn a_compacted_history_shows_what_is_left(member) {
        let ctl = Shell::ours(&member);
        for value in ["1", "2", "3"] {
            member.put("k", value).await;
        }
        member.put("gone", "x").await;
        member.delete("gone").await;
        member.compact(3).await;
        let left = ctl.run(&["history", "k"]);
        assert_eq!(left.out, "revision 3, version 2\n2\nrevision 4, version 3\n3\n");
        assert_eq!(left.err, "Older revisions than 3 are compacted.\n");
        member.put("k", "4").await;
        member.compact(6).await;
        assert_eq!(ctl.says(&["history", "k"]), "revision 4, version 3\n3\nrevision 7, version 4\n4\n");
        member.put("other", "").await;
        assert_eq!(ctl.says(&["compaction", "now"]), "compacted revision 8\n");
        assert_eq!(ctl.says(&["history", "k"]), "revision 7, version 4\n4\n");
        let absent = ctl.run(&["history", "gone"]);
        let why = "has not existed since revision 8, and older revisions are compacted";
        assert_eq!(absent.err.trim_end(), format!("Error: key \"gone\" {why}"));
        assert_eq!(absent.code, Some(1));
        assert_eq!(ctl.run(&["undelete", "gone"]).err, absent.err);
        let compacted = ctl.run(&["restore", "k", "--rev=2"]);
        assert!(compacted.err.contains("revision 2 is compacted"), "{}", compacted.err);
    }

    /// A long history is complete.
    async fn a_long_history_is_complete(member) {
        let ctl = Shell::ours(&member);
        for _ in 0..12 {
            for _ in 0..100 {
                member.put("k", "v").await;
            }
            member.delete("k").await;
        }
        let history = ctl.says(&["history", "k"]);
        assert_eq!(history.lines().filter(|line| line.ends_with("deleted")).count(), 12);
        assert_eq!(history.lines().filter(|line| *line == "v").count(), 1200);
    }

    /// An old value is written back, with a lease only if the key still has it.
    async fn old_values_are_restored(member) {
        let ctl = Shell::ours(&member);
        member.grant(7, 600).await;
        ctl.says(&["put", "k", "first", "--lease=7"]);
        ctl.says(&["put", "k", "second", "--lease=7"]);
        assert_eq!(ctl.says(&["restore", "k", "--rev", "2"]), "OK\n");
        let kv = member.get("k").await.unwrap();
        assert_eq!((&kv.value[..], kv.lease, kv.version), (&b"first"[..], 7, 3));

        let exists = ctl.run(&["undelete", "k"]);
        assert!(exists.err.contains("key \"k\" exists"), "{}", exists.err);
        member.delete("k").await;
        let undeleted = ctl.run(&["undelete", "k"]);
        assert_eq!(undeleted.out, "OK\n");
        assert_eq!(undeleted.err, "The key had lease 0000000000000007; now it has none.\n");
        let kv = member.get("k").await.unwrap();
        assert_eq!((&kv.value[..], kv.lease, kv.version), (&b"first"[..], 0, 1));

        for (words, error) in [
            (&["restore", "k", "--rev=1"][..], "key \"k\" did not exist at revision 1"),
            (&["restore", "k"], "restore command requires a revision, as --rev=<revision>"),
            (&["restore", "k", "--rev=99"], "etcdserver: mvcc: required revision is a future revision"),
            (&["undelete", "never"], "key \"never\" has never existed"),
            (&["history"], "history command requires one key as its argument"),
        ] {
            let said = ctl.run(words);
            assert!(said.err.starts_with(&format!("Error: {error}\n")), "{words:?}: {}", said.err);
            assert_eq!(said.out, "");
        }
    }

    /// A key that another client changes at the same time keeps the value of that client.
    async fn changes_by_others_are_not_overwritten(member) {
        let refused = (Some(1), "Error: key \"k\" was changed in the meantime; nothing was written".to_owned());
        member.put("k", "the first value").await;
        member.put("k", "the second value").await;
        assert_eq!(overtaken(&member, &["restore", "k", "--rev=2"], "the first value").await, refused);
        assert_eq!(member.get("k").await.unwrap().value, "from elsewhere");
        member.put("k", "the last value").await;
        member.delete("k").await;
        assert_eq!(overtaken(&member, &["undelete", "k"], "the last value").await, refused);
        assert_eq!(member.get("k").await.unwrap().value, "from elsewhere");
    }

    /// Prefixes are shown with their keys and bytes, largest first.
    async fn disk_usage_is_shown_by_prefix(member) {
        let ctl = Shell::ours(&member);
        let names: Vec<String> = (0..2500).map(|number| format!("/big/{}/{number:04}", number % 3)).collect();
        for names in names.chunks(100) {
            let ops = names.iter().map(|name| put(name, "0123456789").op()).collect();
            member.txn(Vec::new(), ops, Vec::new()).await;
        }
        member.put("/small/a", "1").await;
        member.put("top", "12").await;
        let expected = "\
52 kB  2502  (all keys)
52 kB  2500    /big/
18 kB   834      /big/0/
18 kB   833      /big/1/
18 kB   833      /big/2/
  9 B     1    /small/
";
        assert_eq!(ctl.says(&["du"]), expected);
        assert_eq!(ctl.says(&["du", "/big", "--depth=0"]), "52 kB  2500  /big\n");
    }
}
