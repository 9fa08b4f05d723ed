//! What our client prints beyond etcdctl: trees of Kubernetes objects, escaped values, and the version of etcd-rs.

use api::etcdserverpb::PutRequest;
use e2e::{Member, Shell, Target, each_target, programs, run_alone};
use serde_json::{Value, json};

use etcd_rs_e2e as e2e;

const CONFIG_MAP: &[u8] = include_bytes!("../../../../../fuzz/corpus/ctl_kubernetes/config_map");
const CONFIG_MAP_TREE: &str = r#"apiVersion: "v1"
kind: "ConfigMap"
metadata:
  name: "settings"
  namespace: "default"
  uid: "7c1f0d52-9a3e-4b7e-8a51-0f6f3c2d9e11"
  generation: 2
  creationTimestamp: 2023-11-14T22:13:20Z
  labels:
    app: "web"
    tier: "front"
  annotations:
    note: "say \"hi\"\u202e"
  ownerReferences:
    kind: "Release"
    name: "shop"
    controller: true
  finalizers: "example.com/keep"
  managedFields:
    manager: "kubectl"
    operation: "Update"
    time: 2023-11-14T22:13:20Z
    fieldsType: "FieldsV1"
    fieldsV1:
      Raw: "{\"f:data\":{}}"
data:
  app.conf: |
    level = info
    port = 80
  empty: ""
binaryData:
  icon: (binary)
    89504e471b5b324a
"#;

async fn put_bytes(member: &Member, value: Vec<u8>) {
    member.put_with(PutRequest { key: "k".into(), value: value.into(), ..Default::default() }).await;
}

each_target! {
    everywhere;

    /// The diff of a Kubernetes object has the changed line of the changed field.
    async fn kubernetes_objects_are_compared_as_trees(member) {
        let mut changed = CONFIG_MAP.to_vec();
        let at = changed.windows(4).position(|part| part == b"info").unwrap();
        changed[at..at + 4].copy_from_slice(b"warn");
        put_bytes(&member, CONFIG_MAP.to_vec()).await;
        put_bytes(&member, changed).await;
        let shown = Shell::ours(&member).says(&["history", "k", "--diff"]);
        let (first, diff) = shown.split_once("revision 3, version 2\n").unwrap();
        assert_eq!(first, format!("revision 2, version 1\n{CONFIG_MAP_TREE}"));
        assert!(diff.contains(" data:\n   app.conf: |\n-    level = info\n+    level = warn\n     port"), "{diff}");
    }

    /// Regression: `history` wrote the escape sequences in values to the terminal.
    async fn values_cannot_control_the_terminal(member) {
        let ctl = Shell::ours(&member);
        member.put("k", "\x1b]0;title\x07\r\u{9b}2J\n\tnext").await;
        member.put("k", "\x1b[2J").await;
        put_bytes(&member, b"\x9b2J".to_vec()).await;
        let first = "revision 2, version 1\n\\x1b]0;title\\a\\r\\u009b2J\n\tnext\nrevision 3, version 2\n";
        assert_eq!(ctl.says(&["history", "k"]), format!("{first}\\x1b[2J\nrevision 4, version 3\n\\x9b2J\n"));
        let diff = ctl.says(&["history", "k", "--diff"]);
        assert!(diff.contains("\n+\\x1b[2J\n"), "{diff}");
        assert!(!diff.contains(|c: char| c.is_control() && !"\n\t".contains(c)), "{diff:?}");
        assert!(ctl.says(&["history", "k", "--hex"]).ends_with("\\x9b\\x32\\x4a\n"));
    }

    /// `--limit` shows the latest revisions, and `--diff` compares the first of them with the one before.
    async fn the_history_has_a_limit(member) {
        let ctl = Shell::ours(&member);
        for value in ["a", "b", "c"] {
            member.put("k", value).await;
        }
        member.delete("k").await;
        let said = ctl.run(&["history", "k", "--limit=2", "--diff"]);
        assert_eq!(said.out, "revision 4, version 3\n@@ -1 +1 @@\n-b\n+c\nrevision 5, deleted\n");
        assert_eq!(said.err, "--limit shows 2 of 4 revisions.\n");
        assert_eq!(ctl.run(&["history", "k", "--limit=4"]), ctl.run(&["history", "k"]));
        let json: Value = serde_json::from_str(&ctl.says(&["history", "k", "--limit=2", "--diff", "-w=json"])).unwrap();
        assert_eq!(json["Events"].as_array().unwrap().len(), 2);
        assert_eq!(json["Events"][0]["prev_kv"]["mod_revision"], 3);
    }

    /// `restore` and `undelete` print the response of a put.
    async fn old_values_are_written_back_with_json_output(member) {
        let ctl = Shell::ours(&member);
        member.put("k", "v").await;
        member.delete("k").await;
        for (words, revision) in [(&["undelete", "k", "-w=json"][..], 4), (&["restore", "k", "--rev=2", "-w=json"], 5)] {
            assert_eq!(serde_json::from_str::<Value>(&ctl.says(words)).unwrap()["header"]["revision"], revision);
        }
    }
}

/// The table has a column for the version of etcd-rs only if a member has one.
#[test]
fn the_status_table_has_the_version_of_etcd_rs() {
    run_alone(async {
        let ours = Member::start(Target::Binary).await;
        let real = Member::start(Target::Real).await;
        let last_cells = |endpoints: &str| -> Vec<String> {
            let table = Shell::ours(&ours).to(endpoints).says(&["endpoint", "status", "-w=table"]);
            table.lines().filter_map(|line| Some(line.rsplit('|').nth(1)?.trim().to_owned())).collect()
        };
        assert_eq!(last_cells(real.client_url()), ["DOWNGRADE ENABLED", "false"]);
        let mixed = last_cells(&format!("{},{}", real.client_url(), ours.client_url()));
        assert_eq!(mixed[..2], ["ETCD-RS VERSION", ""]);
        assert!(mixed[2].starts_with(concat!(env!("CARGO_PKG_VERSION"), " (")), "{mixed:?}");
    });
}

/// The commands that only `etcd-rs-utl` has print JSON on request.
#[test]
fn the_added_commands_for_files_print_json() {
    run_alone(async {
        let mut real = Member::start(Target::Real).await;
        real.put("k", "v").await;
        real.stop("TERM").await;
        let (migrated, mut migrate) = Member::migrating(&real.data_dir(), &["-w=json"]);
        let said: Value = serde_json::from_slice(&migrate.output().unwrap().stdout).unwrap();
        assert_eq!((&said["revision"], &said["data_dir"]), (&json!(2), &json!(migrated.data_dir())));

        let mut ours = Member::start(Target::Binary).await;
        ours.stop("TERM").await;
        let file = ours.scratch().join("saved.db");
        let saved =
            programs().utl().args(["snapshot", "save", "-w=json"]).arg(ours.data_dir()).arg(&file).output();
        assert_eq!(serde_json::from_slice::<Value>(&saved.unwrap().stdout).unwrap(), json!({ "path": file }));
    });
}

/// Regression: a file named `-` got the snapshot, and the pipe a line of text.
#[test]
fn a_snapshot_to_a_dash_is_refused_unless_that_is_a_path() {
    etcd_rs_e2e::run(Target::Binary, async |member| {
        let shell = Shell::ours(&member);
        let dir = tempfile::tempdir().unwrap();
        let mut offline = std::process::Command::new(&programs().utl);
        offline.args(["snapshot", "save", "data", "-"]);
        for mut command in [
            shell.command(&["snapshot", "save", "-"]),
            shell.command(&["backup", "export", "store", "-"]),
            shell.command(&["backup", "new-key", "-"]),
            offline,
        ] {
            let output = command.current_dir(&dir).output().unwrap();
            assert_eq!((output.status.code(), output.stdout.len()), (Some(128), 0), "{output:?}");
            assert!(String::from_utf8_lossy(&output.stderr).contains("./-"), "{output:?}");
        }
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
        let output = shell.command(&["snapshot", "save", "./-"]).current_dir(&dir).output().unwrap();
        assert!(output.status.success() && dir.path().join("-").is_file(), "{output:?}");
    });
}
