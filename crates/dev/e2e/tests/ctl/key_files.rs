//! `ls`, `export` and `import`, against etcd-rs and etcd.

use std::fs;

use api::etcdserverpb as pb;
use e2e::{Http, Member, Shell, Target, each_target};
use serde_json::{Value, json};

use etcd_rs_e2e as e2e;

/// Writes a file, and returns its path.
fn file(member: &Member, name: &str, content: impl AsRef<[u8]>) -> String {
    let path = member.scratch().join(name);
    fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(&path, content)).unwrap();
    path.display().to_string()
}

fn input(member: &Member, pairs: impl IntoIterator<Item = (String, String)>) -> String {
    let keys: Value = pairs.into_iter().map(|(key, value)| json!({ "key": key, "value": value })).collect();
    file(member, "input.json", json!({ "keys": keys }).to_string())
}

fn numbered(count: usize, value: &str) -> impl Iterator<Item = (String, String)> {
    (0..count).map(move |number| (format!("k/{number:05}"), value.to_owned()))
}

async fn stored(member: &Member) -> Vec<String> {
    e2e::pairs(&member.range(e2e::range("\0", "\0")).await.kvs)
}

async fn put_leased(member: &Member, key: &str) {
    member.put_with(pb::PutRequest { lease: member.grant(0, 600).await.id, ..e2e::put(key, "leased") }).await;
}

/// The number of `Range` requests that a command sends, and its output.
async fn ranges(member: &Member, words: &[&str]) -> (usize, String) {
    let started = async || {
        let page = Http::send(member, "GET", "/metrics", &[], "").await.body().await;
        let line =
            page.lines().find(|line| line.starts_with("grpc_server_started_total{grpc_method=\"Range\""));
        line.map_or(0, |line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap())
    };
    let before = started().await;
    let output = Shell::ours(member).says(words);
    (started().await - before, output)
}

#[track_caller]
fn fails(ctl: &Shell, words: &[&str], cause: &str) {
    let said = ctl.run(words);
    assert!(said.code != Some(0) && said.err.contains(cause), "{words:?}: {said:?}");
}

each_target! {
    everywhere;

    /// The prefixes end before, at and after the end of a page.
    async fn ls_lists_one_level_with_counts(member) {
        let ctl = Shell::ours(&member);
        let sizes = [254, 1, 1, 1000, 256, 2];
        let keys = (0..).zip(sizes).flat_map(|(at, size)| (0..size).map(move |key| format!("/a/{at}/{key}/x")));
        let keys = keys.chain(["/a/0", "/a/\u{7f}", "b"].map(str::to_owned));
        ctl.says(&["import", &input(&member, keys.map(|key| (key, String::new())))]);
        let prefixes = String::from_iter((0..).zip(sizes).map(|(at, size)| format!("{size:8}  /a/{at}/\n")));
        assert_eq!(ctl.says(&["ls", "/a/"]), format!("       -  /a/0\n{prefixes}       -  \"/a/\\x7f\"\n"));
        assert_eq!(ctl.says(&["ls", "/a/2"]), "       1  /a/2/0/\n");
        assert_eq!(ctl.says(&["ls", "/a/3/"]).lines().count(), 1000);
        let top = json!([{ "prefix": "L2Ev", "is_key": false, "keys": 1516 }, { "prefix": "Yg==", "is_key": true, "keys": 1 }]);
        assert_eq!(ctl.says(&["ls", "-w", "json"]), format!("{top}\n"));
        assert_eq!(ctl.says(&["ls", "none", "-w", "json"]), "[]\n");
    }

    /// Regression: `ls` sent two requests for each prefix, and etcd counted all later keys for one of them.
    async fn ls_reads_many_prefixes_in_few_pages(member) {
        let keys = (0..2000).map(|key| (format!("{:02}/{key}", key % 50), String::new()));
        Shell::ours(&member).says(&["import", &input(&member, keys)]);
        let expected = String::from_iter((0..50).map(|prefix| format!("      40  {prefix:02}/\n")));
        assert_eq!(ranges(&member, &["ls"]).await, (3, expected));
    }

    /// Regression: `export --dir` refused the keys with which APISIX marks its collections.
    async fn keys_that_name_directories_survive_as_files(member) {
        let ctl = Shell::ours(&member);
        let dir = &member.scratch().join("out").display().to_string();
        for key in ["", "plugins", "plugins/", "routes/", "routes/1", "ssls/"] {
            member.put(&format!("/apisix/{key}"), &format!("of {key}")).await;
        }
        let before = stored(&member).await;
        let import = ["import", dir, "--prefix=/apisix", "--prune"];
        ctl.says(&["export", "/apisix", "--dir", dir]);
        assert!(ctl.says(&import).contains("0 deleted, 6 unchanged"));
        member.delete_with(e2e::delete("\0", "\0")).await;
        ctl.says(&import);
        assert_eq!(stored(&member).await, before);
        assert_eq!(fs::read_to_string(format!("{dir}/plugins/..value")).unwrap(), "of plugins");
        fs::remove_file(format!("{dir}/ssls/..marker")).unwrap();
        assert!(ctl.says(&import).contains("1 deleted, 5 unchanged"));
    }

    /// Regression: a truncated file emptied its key without a word.
    async fn an_empty_file_that_empties_a_key_is_reported(member) {
        let ctl = Shell::ours(&member);
        let dir = &member.scratch().join("out").display().to_string();
        member.put("k/full", "value").await;
        member.put("k/empty", "").await;
        for name in ["out/full", "out/empty", "out/new"] {
            file(&member, name, "");
        }
        for mode in ["--dry-run", "--dry-run=false"] {
            let said = ctl.run(&["import", dir, "--prefix=k/", mode]);
            assert_eq!((said.code, &*said.err), (Some(0), "Warning: an empty file empties \"k/full\"\n"));
        }
        assert_eq!(stored(&member).await, ["k/empty=", "k/full=", "k/new="]);
    }

    /// A leased key is in neither format, and a second import writes nothing.
    async fn any_bytes_survive_json(member) {
        let ctl = Shell::ours(&member);
        for bytes in [&Vec::from_iter(0..=255)[..], b"\xff\xff", "\u{feff}\"\\\r\n\u{9b}".as_bytes()] {
            member.put_with(pb::PutRequest { key: bytes.to_vec().into(), value: bytes.to_vec().into(), ..Default::default() }).await;
        }
        member.put("empty", "").await;
        let all = async || Vec::from_iter(member.range(e2e::range("\0", "\0")).await.kvs.into_iter().map(|kv| (kv.key, kv.value)));
        let expected = all().await;
        put_leased(&member, "lock").await;
        let exported = ctl.run(&["export", ""]);
        assert_eq!(exported.err, "Exported 4 keys at revision 6; skipped 1 with a lease\n");
        let etcdctl = if member.target() == Target::Real { Shell::theirs(&member) } else { ctl.clone() };
        for text in [exported.out, etcdctl.says(&["get", "", "--prefix", "-w", "json"])] {
            member.delete_with(e2e::delete("\0", "\0")).await;
            let path = file(&member, "all.json", text);
            let before = member.revision().await;
            assert!(ctl.says(&["import", &path]).contains("4 created"));
            assert!(ctl.says(&["import", &path]).contains("4 unchanged"));
            assert_eq!((&all().await, member.revision().await), (&expected, before + 1));
        }
    }

    /// Only `--prune` deletes, and it spares leased keys and other prefixes.
    async fn an_edited_directory_is_imported(member) {
        let ctl = Shell::ours(&member);
        let dir = &member.scratch().join("out").display().to_string();
        for key in ["/app/a", "/app/b/c", "/app/gone", "/apple", "/app/../x", "/app/a/b"] {
            member.put(key, "old").await;
        }
        put_leased(&member, "/app/lock").await;
        let refused = ctl.run(&["export", "/app", "--dir", dir]).err;
        assert!(["/apple", "/app/../x"].iter().all(|key| refused.contains(&format!("{key:?} cannot"))), "{refused}");
        assert!(!fs::exists(dir).unwrap());
        ctl.says(&["export", "/app/", "--dir", dir, "--rev=5"]);
        fails(&ctl, &["export", "/app/", "--dir", dir], "must name a new directory");
        fs::remove_file(format!("{dir}/gone")).unwrap();
        for (name, value) in [("out/a", "new\n"), ("out/a~", "old"), ("out/.git/HEAD", ""), ("out/d", "new")] {
            file(&member, name, value);
        }
        fails(&ctl, &["import", dir], "needs --prefix");
        fails(&ctl, &["import", dir, "--prefix", "--dry-run"], "needs a value");
        // Regression: the last prefix silently replaced the others.
        fails(&ctl, &["import", dir, "--prefix=/app", "--prefix=/other"], "takes one --prefix");
        fails(&ctl, &["import", dir, "--prefix=", "--prune"], "--prefix is empty");
        assert!(ctl.says(&["import", dir, "--prefix=", "--dry-run"]).contains("3 created"));
        let before = stored(&member).await;
        let diff = ctl.says(&["import", dir, "--prefix=/app", "--prune", "--dry-run"]);
        assert!(diff.starts_with("update /app/a (gets a final newline)\n@@ -1 +1 @@\n-old\n+new\ncreate /app/d\n"), "{diff}");
        assert!(diff.contains("delete /app/gone\n") && stored(&member).await == before, "{diff}");
        file(&member, "out/lock", "new");
        let counts = "Imported: 1 created, 1 updated, 0 deleted, 1 unchanged, 1 skipped with a lease\n";
        assert_eq!(ctl.says(&["import", dir, "--prefix=/app"]), counts);
        fs::remove_file(format!("{dir}/lock")).unwrap();
        ctl.says(&["import", dir, "--prefix=/app", "--prune"]);
        let expected = ["/app/../x=old", "/app/a=new\n", "/app/b/c=old", "/app/d=new", "/app/lock=leased", "/apple=old"];
        assert_eq!(stored(&member).await, expected);
    }

    /// The fault is at the end of the input, or the input is only a part of the prefix.
    async fn an_invalid_input_writes_nothing(member) {
        let ctl = Shell::ours(&member);
        member.put("k/a", "1").await;
        member.put("k/b", "2").await;
        for (key, bytes, cause) in [("k/00001", 0, "twice"), ("", 0, "is empty"), ("z", 0, "lacks the prefix"), ("k/z", 1_600_000, "\"k/z\" with")] {
            let path = input(&member, numbered(200, "").chain([(key.to_owned(), "v".repeat(bytes))]));
            fails(&ctl, &["import", &path, "--prefix=k/"], cause);
        }
        for (read, cause, is_fine_without_prune) in [
            ("get k/ --prefix --keys-only", "--keys-only", false),
            ("get k/ --prefix --limit=1", "needs all keys", true),
            ("export k/a", "needs all keys", true),
            ("get typo --prefix", "would delete all", true),
        ] {
            let path = file(&member, "part.json", ctl.says(&Vec::from_iter(read.split(' ').chain(["-wjson"]))));
            fails(&ctl, &["import", &path, "--prefix=k/", "--prune"], cause);
            assert_eq!(ctl.run(&["import", &path]).code == Some(0), is_fine_without_prune);
        }
        assert_eq!(member.revision().await, 3);
    }

    /// Another client writes the last key after the import has made its plan.
    async fn a_large_import_keeps_a_concurrent_change_and_can_be_repeated(member) {
        let ctl = Shell::ours(&member);
        let path = input(&member, numbered(5000, "file"));
        let import = e2e::eventually("a paused import", async || {
            member.delete_with(e2e::delete("\0", "\0")).await;
            let import = ctl.start(&["import", &path]);
            assert!(import.complaint().contains("not atomic"));
            import.signal("STOP");
            let put = pb::PutRequest { prev_kv: true, ..e2e::put("k/04999", "theirs") };
            member.put_with(put).await.prev_kv.is_none().then_some(import)
        })
        .await;
        import.signal("CONT");
        let (status, _, errors) = import.ended().await;
        assert!(!status.success() && errors[0].contains("changed \"k/04999\""), "{errors:?}");
        assert_eq!(member.get("k/04999").await.unwrap().value, "theirs");
        assert!(ctl.says(&["import", &path]).contains("7 created, 1 updated, 0 deleted, 4992 unchanged"));
        assert_eq!(ctl.says(&["export", "k/"]).lines().count(), 5002);
    }
}

/// Regression: `du` and `get` read pages of a fixed size, and etcd counted all later keys for each.
#[test]
fn du_and_get_read_an_etcd_without_streams_in_growing_pages() {
    e2e::run_alone(async {
        let member = Member::start_with(Target::Real, e2e::Settings::default()).await;
        Shell::ours(&member).says(&["import", &input(&member, numbered(7000, "v"))]);
        let (requests, output) = ranges(&member, &["du", "k/"]).await;
        assert!(requests <= 12 && output == "56 kB  7000  k/\n", "{requests} {output}");
        let (requests, output) = ranges(&member, &["get", "--prefix", "k/"]).await;
        assert!(requests <= 7 && output.lines().count() == 14_000, "{requests}");
    });
}

#[test]
fn an_import_is_atomic_up_to_the_limit_of_the_cluster() {
    e2e::run_alone(async {
        for (flags, limit) in [(&["--max-txn-ops=5"], 5), (&["--max-txn-ops=300"], 300)] {
            let member =
                Member::start_with(Target::Binary, e2e::Settings { flags, ..Default::default() }).await;
            for count in [limit, limit + 1] {
                let path = input(&member, numbered(count, &count.to_string()));
                let before = member.revision().await;
                let said = Shell::ours(&member).run(&["import", &path]);
                assert_eq!(
                    [member.revision().await > before + 1, said.err.contains("not atomic")],
                    [count > limit; 2]
                );
                assert_eq!(stored(&member).await.len(), count);
            }
        }
    });
}
