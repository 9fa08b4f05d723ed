//! Keys, retention, metrics, `restore-keys`, and mistakes on the command line.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use api::etcdserverpb as pb;
use etcd_rs_e2e::{Http, Shell, Target, eventually, put, run};

use super::{Backup, logs};

/// The value of a metric of the backup.
pub(super) fn metric<'a>(page: &'a str, name: &str) -> &'a str {
    let start = format!("etcd_rs_backup_{name} ");
    page.lines().find_map(|line| line.strip_prefix(&start)).unwrap_or_else(|| panic!("no {name} in {page}"))
}

#[test]
fn keys_are_rotated_and_a_wrong_key_is_named() {
    run(Target::Binary, async |member| {
        let backup = Backup::of(Shell::ours(&member));
        assert_eq!(fs::metadata(backup.path("key")).unwrap().permissions().mode() & 0o777, 0o600);
        drop(backup.begin(&member, "").await);
        let revision = member.revision().await;
        fs::copy(backup.path("key"), backup.path("old")).unwrap();
        let id = backup.json("new-key key")["id"].as_str().unwrap().to_owned();
        let running = backup.start("");
        logs(&running, "following");
        member.put("secret", "x").await;
        backup.finish(running, &member).await;
        let last = format!(
            "{id}, which the key file lacks; the last point before it that can be restored is revision {revision} "
        );
        backup.refuses("export store --key-file old wrong.db", &last);
        backup.refuses(
            "export store wrong.db",
            "--key-file nor a member's --backup-key-file is given; no point before it can be restored",
        );
        backup.refuses("verify store --key-file old", "the backup has ");
        assert!(backup.ask("verify store").err.starts_with("Error: the backup has "));
        let mut files: Vec<_> =
            fs::read_dir(backup.path("")).unwrap().map(|file| file.unwrap().file_name()).collect();
        files.sort();
        assert_eq!(files, ["key", "old", "out.db", "store"]);
    });
}

#[test]
fn old_objects_are_deleted_and_the_monitored_metrics_are_served() {
    run(Target::Binary, async |member| {
        let backup = Backup::of(Shell::ours(&member));
        let running =
            backup.start("--retention 300ms --snapshot-interval 100ms --listen-metrics 127.0.0.1:0");
        let line = logs(&running, "serving http://");
        let address = line.split('/').nth(2).unwrap();
        logs(&running, "saved a snapshot");
        fs::write(backup.path("store/notes.txt"), "").unwrap();
        member.put("a", "1").await;
        eventually("the retention", async || backup.ranges().first().filter(|range| range.1 == 2).map(drop))
            .await;

        let page = Http::send_to(address, "GET", "/metrics", &[], "").await.body().await;
        assert_eq!((metric(&page, "revision"), metric(&page, "chains_total")), ("2", "1"));
        let rules = include_str!("../../../../../../contrib/prometheus/etcd-rs-backup.rules.yaml");
        let named: Vec<&str> = rules
            .split([' ', '(', ')', '[', '\n'])
            .filter_map(|it| it.strip_prefix("etcd_rs_backup_"))
            .collect();
        assert!(!named.is_empty() && named.iter().all(|name| metric(&page, name).parse::<f64>().is_ok()));

        running.signal("INT");
        assert!(running.ended().await.0.success());
        assert_eq!(backup.export("").0, 2);
        let said = backup.ask("verify @");
        assert!(
            said.code == Some(1) && said.out.contains("\"notes.txt\" is not an object of a backup"),
            "{said:?}"
        );
    });
}

#[test]
fn restore_keys_shows_its_changes_and_writes_them_only_with_yes() {
    run(Target::Binary, async |member| {
        let backup = Backup::of(Shell::ours(&member));
        let running = backup.begin(&member, "").await;
        // More keys than a page has, on each side.
        let shell = Shell::ours(&member);
        for block in 0..3 {
            let puts = (0..100)
                .map(|number| etcd_rs_e2e::IntoOp::op(put(&format!("app/many/{block}{number:02}"), "")));
            member.kv().txn(pb::TxnRequest { success: puts.collect(), ..Default::default() }).await.unwrap();
        }
        for (key, lease) in
            [("app/\x1b[2J", 0), ("app/changed", 0), ("app/held", 1), ("app/lock", 2), ("other", 0)]
        {
            if lease > 0 {
                member.grant(lease, 1000).await;
            }
            member.put_with(pb::PutRequest { lease, ..put(key, "old") }).await;
        }
        let revision = member.revision().await;
        for key in ["app/\x1b[2J", "app/held", "app/many/255", "other"] {
            member.delete(key).await;
        }
        member.lease().lease_revoke(pb::LeaseRevokeRequest { id: 2 }).await.unwrap();
        member.put("app/changed", "new").await;
        let last = etcd_rs_e2e::revision(member.put("app/new", "new").await.header.as_ref());
        backup.finish(running, &member).await;

        let line = format!("restore-keys @ --prefix app/ --to-revision {revision}");
        let plan = "create \"app/\\x1b[2J\"\nupdate \"app/changed\"\ncreate \"app/held\"\n\
                    leave out (its lease has ended) \"app/lock\"\ncreate \"app/many/255\"\n\
                    keep (did not exist then) \"app/new\"\n";
        let shown = backup.says(&line);
        assert!(shown.starts_with(&format!("{plan}Would change 4 keys to revision {revision} ")), "{shown}");
        assert_eq!(member.revision().await, last);
        assert!(backup.says(&format!("{line} --yes")).starts_with(&format!("{plan}Changed 4 keys ")));
        assert_eq!(member.get("app/held").await.unwrap().lease, 1);
        assert_eq!(shell.says(&["get", "app/changed", "--print-value-only"]), "old\n");
        let json = backup.json(&format!("{line} --yes --delete-newer"));
        assert_eq!((&json["unchanged"], &json["deleted"][0]), (&303.into(), &"YXBwL25ldw==".into()));
        assert_eq!((member.get("app/new").await, member.get("other").await), (None, None));
        assert_eq!(member.revision().await, last + 5);

        // The preview names a revision that protects the keys which are put after it.
        assert!(shown.contains(&format!("add --yes --unchanged-since {last}, ")), "{shown}");
        member.put("app/changed", "after the preview").await;
        let said = backup.ask(&format!("{line} --yes --unchanged-since {last}"));
        assert!(said.err.contains("could not write 1 key"), "{said:?}");
        assert_eq!(member.revision().await, last + 6);
    });
}

/// Regression: only the last `--prefix` counted, and a prefix without keys succeeded.
#[test]
fn restore_keys_takes_each_prefix_and_refuses_one_that_selects_nothing() {
    run(Target::Binary, async |member| {
        let shell = Shell::ours(&member);
        let backup = Backup::of(shell.clone());
        for key in ["a/1", "a/2", "b,c/1", "d/1"] {
            member.put(key, "old").await;
        }
        backup.finish(backup.begin(&member, "").await, &member).await;
        shell.says(&["del", "", "--prefix"]);
        member.put("new/1", "new").await;
        let keys = async || etcd_rs_e2e::pairs(&member.range(etcd_rs_e2e::range("a", "z")).await.kvs);
        for (flags, text) in [
            ("--prefix a/ --prefix typo/", "no key with prefix \"typo/\""),
            ("--prefix a/typo --prefix a/", "no key with prefix \"a/typo\""),
            ("--prefix typo/ --delete-newer", "no key with prefix \"typo/\""),
            ("--prefix new/", "no key with prefix \"new/\""),
            ("--prefix= --prefix a/", "must not be empty"),
        ] {
            backup.refuses(&format!("restore-keys @ --yes {flags}"), text);
        }
        assert_eq!(keys().await, ["new/1=new"]);

        let said = backup.says("restore-keys @ --yes --prefix b,c/ --prefix a/1 --prefix a/ --prefix a/2");
        assert!(
            said.starts_with("create \"b,c/1\"\ncreate \"a/1\"\ncreate \"a/2\"\nChanged 3 keys "),
            "{said}"
        );
        assert!(said.ends_with("; 0 unchanged\n"), "{said}");
        // A prefix with only newer keys has something to delete, and that command can be repeated.
        let since = member.revision().await;
        for _ in 0..2 {
            backup.says(&format!(
                "restore-keys @ --yes --prefix new/ --delete-newer --unchanged-since {since}"
            ));
        }
        assert_eq!(keys().await, ["a/1=old", "a/2=old", "b,c/1=old"]);
    });
}

/// Regression: `restore-keys` undid the changes during its replay, and the deletes after its preview.
#[test]
fn restore_keys_leaves_what_has_changed_since_its_start_or_its_preview() {
    run(Target::Binary, async |member| {
        let backup = Backup::of(Shell::ours(&member));
        for key in ["p/brief", "p/deleted", "p/lost", "p/put"] {
            member.put(key, "old").await;
        }
        backup.finish(backup.begin(&member, "").await, &member).await;
        member.delete("p/brief").await;
        member.delete("p/lost").await;
        let preview = backup.ask("restore-keys @ --prefix p/ --delete-newer --to-time now").err;
        let suggested = || {
            let mut shell = std::process::Command::new("/bin/sh");
            shell.args(["-c", preview.lines().last().unwrap()]).env_clear().current_dir(backup.path(""));
            String::from_utf8(shell.output().unwrap().stderr).unwrap()
        };
        for key in ["p/brief", "p/new", "p/put"] {
            member.put(key, "new").await;
        }
        member.delete("p/brief").await;
        member.delete("p/deleted").await;
        assert!(suggested().starts_with("Error: could not write 4 keys\nOther clients have changed"));
        let keys = async || etcd_rs_e2e::pairs(&member.range(etcd_rs_e2e::range("p/", "p0")).await.kvs);
        assert_eq!(keys().await, ["p/lost=old", "p/new=new", "p/put=new"]);
        member.compact(member.revision().await).await;
        assert!(suggested().contains("the changes after it are unknown; nothing was written"));

        // The command is paused once its replay has a directory. If that comes too late, the put follows its write.
        fs::create_dir(backup.path("temp")).unwrap();
        let mut command = backup.command("restore-keys @ --prefix p/put --yes --temp-dir temp");
        let mut child = command.stdout(std::process::Stdio::null()).spawn().unwrap();
        let entries = |path| fs::read_dir(path).into_iter().flatten().flatten().map(|it| it.path());
        let replays = || entries(backup.path("temp")).flat_map(entries).any(|it| it.is_dir());
        while child.try_wait().unwrap().is_none() && !replays() {}
        if child.try_wait().unwrap().is_none() {
            etcd_rs_e2e::send_signal(&child, "STOP");
            member.put("p/put", "during").await;
            etcd_rs_e2e::send_signal(&child, "CONT");
            child.wait().unwrap();
            assert_eq!(keys().await[2], "p/put=during");
        }
        child.wait().unwrap();
    });
}

/// Regression: a restore to a time just after the last upload lacked the newest keys.
#[test]
fn a_time_after_the_end_of_the_backup_is_refused() {
    run(Target::Binary, async |member| {
        let backup = Backup::of(Shell::ours(&member));
        member.put("p/saved", "1").await;
        let running = backup.begin(&member, "").await;
        let newest = || backup.json("export @ out.db")["point"]["time"].as_str().unwrap().to_owned();
        let revision = member.revision().await;
        let before = newest();
        backup.finish(running, &member).await;
        // A stop also saves the observations of an idle cluster.
        let end = newest();
        assert!(end > before);
        member.put("p/unsaved", "1").await;
        // A command waits for no upload if its time is that far ahead.
        let later = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 50;
        for command in ["export @ out.db", "restore-keys @ --prefix p/"] {
            backup
                .refuses(&format!("{command} --to-time {later}"), &format!("use --to-revision {revision} "));
            for time in [&end, "now"] {
                backup.says(&format!("{command} --to-time {time}"));
            }
        }

        // A recent time waits for the next upload.
        let _running = backup.start("");
        eventually("an observation", async || (newest() > end).then_some(())).await;
        let waiting = etcd_rs_e2e::Running::new(&mut backup.command("export @ out.db --to-time 0s"));
        logs(&waiting, "--to-time is");
        // A new lease causes an upload, but no revision.
        member.grant(1, 1000).await;
        let (status, _, log) = waiting.ended().await;
        assert!(status.success(), "{log:?}");
    });
}

/// Runs the command line of the systemd unit with its environment file, and with other paths and addresses.
#[test]
fn the_systemd_unit_saves_a_backup() {
    run(Target::Binary, async |member| {
        let backup = Backup::of(Shell::ours(&member));
        let unit = include_str!("../../../../../../contrib/etcd-rs-backup.service");
        let line = unit.lines().find_map(|line| line.strip_prefix("ExecStart=/usr/bin/etcd-rs-ctl")).unwrap();
        let line = line.replace("/etc/etcd-rs/backup.key", "key").replace("/var/cache/etcd-rs-backup", ".");
        let settings = include_str!("../../../../../../contrib/etcd-rs-backup.env")
            .replace("BACKUP_LOCATION=", "BACKUP_LOCATION=store")
            // The port of the member may begin with 2382, so it comes last.
            .replace(":2382", ":0")
            .replace("127.0.0.1:2379", member.client_url());
        let mut shell = std::process::Command::new("/bin/sh");
        shell.args(["-ac", &format!("{settings}exec \"$0\"{line}")]).arg(&etcd_rs_e2e::programs().ctl);
        let running = etcd_rs_e2e::Running::new(shell.env_clear().current_dir(backup.path("")));
        logs(&running, "saved a snapshot");
        member.put("last", "change").await;
        backup.finish(running, &member).await;
    });
}

/// Regression: the output of `date` was refused in California, Chicago, China and India.
#[test]
fn the_zone_of_the_host_decides_what_a_shared_name_means() {
    run(Target::Binary, async |member| {
        let backup = Backup::of(Shell::ours(&member));
        fs::write(backup.path("zone"), b"TZif2\0\xff\nCST6CDT,M3.2.0,M11.1.0\n").unwrap();
        for (zone, text) in [
            (format!(":{}", backup.path("zone").display()).as_str(), "is 2020-01-01T18:00:00"),
            ("CST-8", "is 2020-01-01T04:00:00"),
            ("UTC", "replace CST by -0600 or -0500 or +0800"),
        ] {
            let mut command = backup.command("export @ out.db --to-time");
            let output = command.arg("Wed Jan  1 12:00:00 CST 2020").env("TZ", zone).output().unwrap();
            assert!(String::from_utf8_lossy(&output.stderr).contains(text), "{output:?}");
        }
    });
}

#[test]
fn mistakes_are_named() {
    run(Target::Binary, async |member| {
        let shell = Shell::ours(&member);
        let backup = Backup::of(shell.clone());
        for (line, text) in [
            ("run", "backup run expects the arguments <location>"),
            ("run s3:/bucket", "is not a location"),
            ("run @ --retention 7", "--retention: \"7\" is not a duration"),
            ("run @ --interval 0", "--interval must be longer than 0"),
            ("run store --key-file=", "--key-file is empty"),
            ("run store --key-file missing", "cannot read the key file missing"),
            ("list missing", "cannot open missing: No such file"),
            ("list store -w table", "only the output formats simple and json"),
            ("run @ --temp-dir missing", "cannot use a temporary file in missing"),
            ("export @ out.db", "there is no backup in store"),
            ("export @ out.db --to-time yesterday", "is not a time"),
            ("export @ out.db --to-time 1m --to-revision 2", "either --to-time or --to-revision"),
            ("export @ ./key", "is a key file"),
            ("export @ .", "is a directory"),
            ("export store key", "is a key file"),
            ("export @ store/out.db", "is inside the backup"),
            ("restore-keys @", "needs --prefix"),
            ("restore-keys @ --prefix=", "must not be empty"),
        ] {
            backup.refuses(line, text);
        }
        for line in
            ["user add root:secret", "user grant-role root root", "user add ann:secret", "auth enable"]
        {
            shell.says(&line.split(' ').collect::<Vec<_>>());
        }
        backup.refuses("run @", "a backup needs a user with the role root");
        backup.refuses("run @ --user ann:secret", "a backup needs a user with the role root");
        logs(&backup.start("--user root:secret"), "saved a snapshot");
    });
}
