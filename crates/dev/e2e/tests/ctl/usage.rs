//! `du` and `top`, which etcdctl does not have, against a member that knows the answers. `history.rs` runs `du`
//! against an etcd, too.

use e2e::{Shell, Terminal, each_target};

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

    /// In a pipe, `top` prints one table: the total, then a row for each busy key and prefix.
    async fn top_prints_rows_in_a_pipe(member) {
        let ctl = Shell::ours(&member);
        for _ in 0..20 {
            member.put("jobs/busy", "v").await;
        }
        member.put("jobs/idle", &"v".repeat(1000)).await;
        let names = |words: &[&str]| -> Vec<String> {
            ctl.says(words).lines().map(|row| row.split_whitespace().last().unwrap().to_owned()).collect()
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
}
