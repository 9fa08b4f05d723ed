//! `du` and `top`, which etcdctl does not have, against a member that knows the answers. `history.rs` runs `du`
//! against an etcd, too.

use e2e::{IntoOp as _, Shell, Terminal, each_target};
use serde_json::{Value, json};

use etcd_rs_e2e as e2e;

each_target! {
    ours;

    /// With `--all`, keys are shown among the prefixes. Names that would confuse a terminal are quoted.
    async fn du_shows_keys_if_asked(member) {
        let ctl = Shell::ours(&member);
        member.put("/config/large", &"v".repeat(5000)).await;
        member.put("/config/small", "v").await;
        member.put("/config/deep/key", "v").await;
        member.put("red\x1b[31m", "v").await;
        let expected = "\
5.1 kB  4  (all keys)
5.0 kB  3    /config/
5.0 kB  1      /config/large
  17 B  1      /config/deep/
  14 B  1      /config/small
   9 B  1    \"red\\x1b[31m\"
";
        assert_eq!(ctl.says(&["du", "--all"]), expected);
        assert_eq!(ctl.says(&["du", "-a", "/config/deep/"]), "17 B  1  /config/deep/\n17 B  1    /config/deep/key\n");
    }

    /// Regression: `du` showed a small store while the history of one key filled it.
    async fn du_shows_the_history_and_advises_a_compaction(member) {
        let ctl = Shell::ours(&member);
        member.put("other/a", &"v".repeat(60_000)).await;
        for _ in 0..4 {
            member.put("churn/one", &"v".repeat(50_000)).await;
        }
        member.put("gone/a", &"v".repeat(1000)).await;
        member.delete("gone/a").await;
        let expected = "  SIZE  KEYS  HISTORY  PREFIX
110 kB     2   151 kB  (all keys)
 50 kB     1   150 kB    churn/
 60 kB     1      0 B    other/
   0 B     0   1.1 kB    gone/

History takes 151 kB of 261 kB. A compaction frees it: etcd-rs-ctl compaction now
To keep it small, start the members with --auto-compaction-retention.
";
        assert_eq!(ctl.says(&["du"]), expected);
        let found: Value = serde_json::from_str(&ctl.says(&["du", "-w", "json"])).unwrap();
        let churn = json!({
            "prefix": "Y2h1cm4v", "is_key": false, "keys": 1, "bytes": 50_009, "history_bytes": 150_111, "children": [],
        });
        assert_eq!((&found["children"][0], &found["compaction_advised"]), (&churn, &json!(true)));
        let current = "110 kB  2  (all keys)\n 60 kB  1    other/\n 50 kB  1    churn/\n";
        assert_eq!(ctl.says(&["du", "--current"]), current);
        ctl.says(&["compaction", "now"]);
        assert_eq!(ctl.says(&["du"]), current);
    }

    /// Regression: `du` advised a compaction, although kube-apiserver compacts its store itself.
    async fn du_leaves_the_compaction_to_kubernetes(member) {
        let ctl = Shell::ours(&member);
        for _ in 0..4 {
            member.put("/blue/leases/one", &"v".repeat(50_000)).await;
        }
        // No client compacts the store of a hosted control plane, which has only its own prefix.
        for (key, is_advised) in [("/registry/pods/a", false), ("compact_rev_key", false), ("/registry-old/a", true)] {
            member.put(key, "v").await;
            let text = ctl.says(&["du", "/blue/"]);
            assert_eq!(text.contains("compaction"), is_advised, "{text}");
            assert_eq!(text.contains("kube-apiserver compacts it"), !is_advised, "{text}");
            let found: Value = serde_json::from_str(&ctl.says(&["du", "-w", "json"])).unwrap();
            assert_eq!(found["compaction_advised"], is_advised);
            member.delete(key).await;
        }
    }

    /// `top` counts the writes that a quota refuses, and names their sender.
    async fn top_shows_refused_writes_and_clients(member) {
        let ctl = Shell::ours(&member);
        ctl.says(&["quota", "set", "full/", "1"]);
        // A write leaves the sample after ten seconds, so each attempt sends another.
        let found = e2e::eventually("a refused write", async || {
            member.kv().put(e2e::put("full/k", "v")).await.unwrap_err();
            let found: Value = serde_json::from_str(&ctl.says(&["top", "full/", "-w", "json"])).unwrap();
            let has_table = ctl.says(&["top"]).contains("ADDRESS");
            (has_table && found["clients"].is_array()).then_some(found)
        })
        .await;
        let entry = &found["entries"][0];
        let client = &found["clients"][0];
        assert!(entry["refused"].as_f64() > Some(0.0) && entry["heat"]["writes"].is_null(), "{found}");
        assert_eq!(client["refused"], entry["refused"]);
        assert!(client["address"].as_str().unwrap().starts_with("127."), "{found}");
    }

    /// In a pipe, `top` prints once: the total, then a row for each busy key and prefix.
    async fn top_prints_rows_in_a_pipe(member) {
        let ctl = Shell::ours(&member);
        for _ in 0..20 {
            member.put("jobs/busy", "v").await;
        }
        member.put("jobs/idle", &"v".repeat(1000)).await;
        let names = |words: &[&str]| -> Vec<String> {
            ctl.says(words).lines().take_while(|row| !row.is_empty()).map(|row| row.split_whitespace().last().unwrap().to_owned()).collect()
        };
        assert_eq!(names(&["top", "jobs/"]), ["KEY/PREFIX", "jobs/", "jobs/busy", "jobs/idle"]);
        assert_eq!(names(&["top", "jobs/", "--sort=bytes"]), ["KEY/PREFIX", "jobs/", "jobs/idle", "jobs/busy"]);
        for (words, error) in [
            (&["top", "a", "b"], "top command accepts one prefix as its argument"),
            (&["top", "--sort", "size"], "top cannot sort by \"size\"; use ops, reads, writes, bytes or watchers"),
        ] {
            let said = ctl.run(words);
            assert_eq!(said.err.lines().next(), Some(&*format!("Error: {error}")));
        }
    }

    /// On a terminal, `top` updates its table.
    async fn top_is_live_on_a_terminal(member) {
        member.put("first", "v").await;
        let terminal = Terminal::start(&mut Shell::ours(&member).command(&["top"]));
        terminal.shows("first").await;
        member.put("second", "v").await;
        terminal.shows("second").await;
    }

    /// Regression: the titles scrolled out of a terminal. A pipe still gets all rows, and whole names.
    async fn top_fits_a_terminal_as_it_is_resized(member) {
        let ctl = Shell::ours(&member);
        let long = "long".repeat(50);
        // The rates cover only ten seconds, so each attempt writes again.
        let write = async || {
            member.txn(Vec::new(), (0..30).map(|key| e2e::put(&format!("{long}{key}"), "v").op()).collect(), Vec::new()).await
        };
        let terminal = Terminal::start(&mut ctl.command(&["top"]));
        for (lines, columns) in [(12, 100), (24, 50)] {
            terminal.resize(lines, columns);
            e2e::eventually("a frame that fills the terminal", async || {
                write().await;
                let text = terminal.text();
                let frame = text.rsplit("\x1b[2J").next()?;
                let size = (frame.lines().count() + 1, frame.lines().map(str::len).max()?);
                (size == (lines.into(), columns.into())).then_some(())
            })
            .await;
        }
        e2e::eventually("all rows", async || {
            write().await;
            (ctl.says(&["top", "long", "--limit=31"]).matches(&long).count() == 30).then_some(())
        })
        .await;
    }
}
