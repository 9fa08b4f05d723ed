//! The keys, users and roles of the v2 API in the data directory of an etcd that still has it.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use e2e::random::Source;
use e2e::{Http, Member, Session, Settings, Target, eventually, run_alone};
use serde_json::Value;

use crate::migrate::{in_log, overwrite};
use crate::{e2e, succeeded, text};

const V2: &[&str] = &["--enable-v2=true"];
/// A snapshot every hundred entries, so that most keys are in one and the others in the log.
const V2_WITH_SNAPSHOTS: &[&str] = &["--enable-v2=true", "--snapshot-count=100"];
/// The user `root` with the password `r`.
const ROOT: &str = "Authorization: Basic cm9vdDpy";

/// Returns the index in the headers, and the body.
pub(crate) async fn ask(member: &Member, method: &str, path: &str, body: &str) -> (i64, Value) {
    let kind = match path.starts_with("/auth") {
        true => "Content-Type: application/json",
        false => "Content-Type: application/x-www-form-urlencoded",
    };
    let response = Http::send(member, method, &format!("/v2{path}"), &[kind, ROOT], body).await;
    let index = response.headers.lines().find_map(|line| line.strip_prefix("x-etcd-index: "));
    let index = index.map_or(0, |index| index.parse().unwrap());
    (index, serde_json::from_str(&response.body().await).unwrap_or_default())
}

/// Changes nodes at random, also with conditions on indexes.
pub(crate) async fn write(member: &Member, random: &mut Source) {
    let mut index = 0;
    for number in 0..150 {
        let mut pick =
            |from: &[&'static str]| from[usize::try_from(random.below(from.len() as u64)).unwrap()];
        let path = format!("/keys{}{}", pick(&["/a", "/b", "/_h"]), pick(&["", "/a", "/a", "/c/d"]));
        let conditional = format!("prevIndex={index}&value={number}");
        let (method, form) =
            match pick(&["put", "put", "put", "post", "dir", "ttl", "swap", "swap", "delete"]) {
                "put" => ("PUT", format!("value={number}")),
                "post" => ("POST", format!("value={number}")),
                "dir" => ("PUT", "dir=true&ttl=10000".to_owned()),
                "ttl" => ("PUT", format!("value={number}&ttl=10000")),
                "swap" => ("PUT", conditional),
                _ => ("DELETE", String::new()),
            };
        let recursive = if method == "DELETE" { "?recursive=true" } else { "" };
        let (_, changed) = ask(member, method, &format!("{path}{recursive}"), &form).await;
        // The next condition holds if the same node is picked.
        index = changed["node"]["modifiedIndex"].as_i64().unwrap_or(index);
    }
}

/// All nodes, users and roles.
pub(crate) async fn state(member: &Member) -> Vec<Value> {
    let mut found = Vec::new();
    for path in ["/keys/?recursive=true&sorted=true", "/keys/_h?recursive=true&sorted=true", "/auth/users"] {
        let mut answer = ask(member, "GET", path, "").await.1;
        without_ttl(&mut answer);
        found.push(answer);
    }
    found
}

fn without_ttl(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.remove("ttl");
            fields.values_mut().for_each(without_ttl);
        }
        Value::Array(items) => items.iter_mut().for_each(without_ttl),
        _ => {}
    }
}

/// Restores the database in a data directory. Returns the member, and what the command said about the v2 API.
async fn restore(data_dir: &Path) -> (Member, String) {
    let database = data_dir.join("member/snap/db");
    let (mut member, output) = Member::restored(Target::Binary, &database, &["--skip-hash-check"]);
    succeeded(&output);
    member.set_flags(V2);
    member.launch().await;
    let said = text(&output.stderr);
    (member, said.lines().filter(|line| line.contains("v2 API")).collect::<Vec<_>>().join("\n"))
}

#[test]
fn keys_and_users_of_the_v2_api_are_migrated_and_restored_with_their_indexes() {
    if !Target::Real.is_before("3.6", "the v2 API") {
        return;
    }
    run_alone(async {
        let settings = Settings { flags: V2_WITH_SNAPSHOTS, ..Settings::default() };
        let mut etcd = Member::start_with(Target::Real, settings).await;
        let mut random = Source::new(15);
        write(&etcd, &mut random).await;
        ask(&etcd, "PUT", "/keys/gone", "value=1&ttl=1").await;
        eventually("the end of a node", async || {
            (ask(&etcd, "GET", "/keys/gone", "").await.1["errorCode"] == 100).then_some(())
        })
        .await;
        for (path, body) in [
            ("/auth/roles/r", r#"{"role":"r","permissions":{"kv":{"read":["/a/*"]}}}"#),
            ("/auth/users/alice", r#"{"user":"alice","password":"a","roles":["r"]}"#),
            ("/auth/users/root", r#"{"user":"root","password":"r"}"#),
            ("/auth/enable", ""),
        ] {
            ask(&etcd, "PUT", path, body).await;
        }
        // A migration refuses users that only the v2 API has.
        Session::anonymous(&etcd).enable("r").await;
        write(&etcd, &mut random).await;
        let (index, _) = ask(&etcd, "PUT", "/keys/last", "value=1").await;
        let expected = state(&etcd).await;
        let nodes = &expected[0]["node"]["nodes"];
        let users = &expected[2]["users"];
        assert!(nodes.as_array().unwrap().len() > 1 && users.as_array().unwrap().len() == 2, "{expected:?}");
        let files = std::fs::read_dir(etcd.data_dir().join("member/snap")).unwrap();
        let names: Vec<_> = files.map(|file| file.unwrap().file_name()).collect();
        assert!(names.iter().any(|name| name.to_string_lossy().ends_with(".snap")), "{names:?}");
        etcd.kill();

        let copy = etcd.scratch().join("copy");
        succeeded(&Command::new("cp").arg("-r").args([&etcd.data_dir(), &copy]).output().unwrap());
        let (restored, said) = restore(&copy).await;
        assert_eq!(state(&restored).await, expected);
        let told = "restored the keys, users and roles of the v2 API";
        assert!(said.ends_with(&format!("{told}\t{{\"etcd-index\": {index}}}")), "{said}");

        let (mut ours, mut command) = Member::migrating(&etcd.data_dir(), &[]);
        succeeded(&command.output().unwrap());
        ours.set_flags(V2);
        ours.launch().await;
        assert_eq!(state(&ours).await, expected);
        // A client that waits for the next change does not miss it.
        let wait = format!("/v2/keys/?wait=true&recursive=true&waitIndex={}", index + 1);
        let mut waiting = Http::send(&ours, "GET", &wait, &[ROOT], "").await;
        ask(&ours, "PUT", "/keys/next", "value=1").await;
        let line = tokio::time::timeout(Duration::from_secs(60), waiting.line()).await.expect("an event");
        let event: Value = serde_json::from_str(&line).unwrap();
        assert_eq!(event["node"]["key"], "/next");
        assert!(event["node"]["createdIndex"].as_i64() > Some(index), "{event}");
        assert_eq!(Http::send(&ours, "GET", "/v2/auth/users", &[], "").await.status, 401);
    });
}

/// A damaged log is a reason to restore the database, so it must not prevent that.
#[test]
fn a_database_beside_a_damaged_log_is_restored_with_the_saved_v2_keys() {
    if !Target::Real.is_before("3.6", "the v2 API") {
        return;
    }
    run_alone(async {
        let settings = Settings { flags: V2_WITH_SNAPSHOTS, ..Settings::default() };
        let mut etcd = Member::start_with(Target::Real, settings).await;
        ask(&etcd, "PUT", "/keys/saved", "value=1").await;
        let snap = etcd.data_dir().join("member/snap");
        let has_snapshot = || {
            let names = std::fs::read_dir(&snap).unwrap().map(|file| file.unwrap().file_name());
            names.into_iter().any(|name| name.to_string_lossy().ends_with(".snap"))
        };
        while !has_snapshot() {
            etcd.put("k", "v").await;
        }
        ask(&etcd, "PUT", "/keys/logged", "value=marked").await;
        etcd.stop("TERM").await;
        let (segment, at) = in_log(&etcd, b"marked");
        overwrite(&segment, at, b"M");

        let (restored, said) = restore(&etcd.data_dir()).await;
        assert_eq!(restored.get("k").await.unwrap().value, "v");
        assert_eq!(ask(&restored, "GET", "/keys/saved", "").await.1["node"]["value"], "1");
        assert_eq!(ask(&restored, "GET", "/keys/logged", "").await.1["errorCode"], 100);
        let warning = "cannot read the log of etcd; changes of the v2 API in it are missing";
        let warned = said.contains(warning) && said.contains(&format!("{} at offset", segment.display()));
        assert!(warned, "{said}");
    });
}
