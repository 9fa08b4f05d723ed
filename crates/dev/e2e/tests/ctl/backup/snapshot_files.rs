//! `restore-keys` with a snapshot file as its source.

use std::fs;

use etcd_rs_e2e::{Shell, each_target, pairs, range};

use super::Backup;

each_target! {
    everywhere;

    /// Only `--diff` prints a value.
    async fn a_snapshot_gives_the_last_values_of_exactly_the_selected_keys(member) {
        for (key, value) in [("db", "first"), ("db", "s3cret"), ("db-1", "old"), ("p/gone", "old"), ("p/kept", "old")] {
            member.put(key, value).await;
        }
        member.delete("p/gone").await;
        let backup = Backup::of(Shell::ours(&member));
        backup.save_snapshot();
        let saved = member.revision().await;
        for key in ["db", "db-1", "p/kept"] {
            member.put(key, "new").await;
        }
        let line = "restore-keys saved.db --exact-key db --prefix p/ --exact-key p/kept";
        let preview = backup.ask(line);
        let expected = format!("update \"p/kept\"\nupdate \"db\"\nWould change 2 keys to revision {saved} of the snapshot");
        assert!(preview.out.starts_with(&expected) && !format!("{preview:?}").contains("s3cret"), "{preview:?}");
        assert!(preview.err.ends_with(&format!("=p/kept --unchanged-since {} --yes\n", saved + 3)), "{preview:?}");
        assert!(backup.says(&format!("{line} --diff")).contains("update \"db\"\n@@ -1 +1 @@\n-new\n+s3cret\n"));
        assert_eq!(backup.json(&format!("{line} --diff --yes"))["diffs"][0]["diff"], "@@ -1 +1 @@\n-new\n+old\n");
        assert_eq!(pairs(&member.range(range("a", "z")).await.kvs), ["db=s3cret", "db-1=new", "p/kept=old"]);
        backup.refuses("restore-keys saved.db --exact-key p/gone", "the snapshot has no key \"p/gone\"");
    }

    /// A database without a hash works with `--skip-hash-check`, unless a server has locked it.
    async fn a_damaged_file_or_a_point_is_refused_and_leaves_no_temporary_file(member) {
        member.put("key", "a marked value").await;
        let backup = Backup::of(Shell::ours(&member));
        backup.save_snapshot();
        member.delete("key").await;
        fs::create_dir(backup.path("temp")).unwrap();
        let whole = fs::read(backup.path("saved.db")).unwrap();
        let mut flipped = whole.clone();
        flipped[whole.windows(6).position(|part| part == b"marked").unwrap()] ^= 1;
        let line = "restore-keys other.db --exact-key key --temp-dir temp --yes";
        for (contents, flags, text) in [
            (&whole[..], "--to-time 10m", "--to-time needs a continuous backup"),
            (&whole, "--to-revision 2", "--to-revision needs a continuous backup"),
            (&flipped, "", "expected sha256"),
            (&whole[..9000], "", "truncated"),
            (b"\x1f\x8b\x08 and so on", "", "gzip archive"),
            (b"", "", "the file is empty"),
            (b"text", "--skip-hash-check", "invalid database"),
            (&whole[..whole.len() - 32], "", "missing hash"),
        ] {
            fs::write(backup.path("other.db"), contents).unwrap();
            backup.refuses(&format!("{line} {flags}"), text);
        }
        let server = fs::File::open(backup.path("other.db")).unwrap();
        server.lock().unwrap();
        backup.refuses(&format!("{line} --skip-hash-check"), "other.db is in use");
        assert_eq!(member.get("key").await, None);
        server.unlock().unwrap();
        assert!(backup.says(&format!("{line} --skip-hash-check")).starts_with("create \"key\"\n"));
        assert_eq!(fs::read_dir(backup.path("temp")).unwrap().count(), 0);
    }
}
