//! The limits of a member, as clients of the v2 API meet them.

use api::etcdserverpb::{LeaseLeasesRequest, RangeRequest};
use e2e::{CONDITION_TIMEOUT, Http, Member, Settings, Target, eventually, run_alone};
use futures_util::future::join_all;
use serde_json::Value;
use tokio::time::timeout;

use super::FORM;
use etcd_rs_e2e as e2e;

async fn start(flags: &'static [&'static str]) -> Member {
    Member::start_with(Target::Binary, Settings { flags, ..Settings::default() }).await
}

async fn send(member: &Member, method: &str, path: &str, form: &str) -> Http {
    let path = format!("/v2/keys{path}");
    let sent = Http::send(member, method, &path, &[FORM], form);
    timeout(CONDITION_TIMEOUT, sent).await.unwrap_or_else(|_| panic!("no response to {method} {path}"))
}

async fn json(response: Http) -> Value {
    serde_json::from_str(&response.body().await).expect("a complete body of JSON")
}

async fn ask(member: &Member, method: &str, path: &str, form: &str) -> (u16, Value) {
    let response = send(member, method, path, form).await;
    (response.status, json(response).await)
}

fn value(bytes: usize) -> String {
    format!("value={}", "x".repeat(bytes))
}

/// Regression: each listing held the memory of its first pages while it waited for the memory of the next page.
#[test]
fn requests_that_together_exceed_the_memory_for_responses_are_all_answered() {
    run_alone(async {
        let member = start(&["--enable-v2", "--max-answer-bytes=1000000"]).await;
        // More keys than one page has.
        for batch in 0..22 {
            let paths: Vec<String> = (0..50).map(|name| format!("/d/{batch}-{name}")).collect();
            join_all(paths.iter().map(async |path| ask(&member, "PUT", path, &value(600)).await)).await;
        }
        let large = value(100_000);
        let clients = (0..8).map(async |client| {
            let (_, listed) = ask(&member, "GET", "/d", "").await;
            assert_eq!(listed["node"]["nodes"].as_array().map(Vec::len), Some(1100));
            let path = format!("/large/{client}");
            let wait = send(&member, "GET", &format!("{path}?wait=true"), "").await;
            let (put, event) = tokio::join!(ask(&member, "PUT", &path, &large), json(wait));
            let (_, read) = ask(&member, "GET", &path, "").await;
            assert!(put.0 == 201 && put.1["node"] == event["node"] && read["node"] == event["node"]);
        });
        join_all(clients).await;
    });
}

/// Regression: unread responses were outside the memory limit, so no other client waited for them.
#[test]
fn an_unread_listing_is_cut_off_when_another_client_needs_its_memory() {
    run_alone(async {
        let member = start(&["--enable-v2", "--max-answer-bytes=1000000"]).await;
        // The listing is larger than the buffers of the sockets. JSON has six bytes for each character.
        let form = format!("noValueOnSuccess=true&value={}", "\u{1}".repeat(500_000));
        for name in 0..6 {
            assert_eq!(ask(&member, "PUT", &format!("/d/{name}"), &form).await.0, 201);
        }
        let unread = send(&member, "GET", "/d", "").await;
        assert_eq!(ask(&member, "GET", "/d/0", "").await.0, 200);
        let length = unread.headers.lines().find_map(|line| line.strip_prefix("content-length: "));
        let length: usize = length.expect("a length").parse().unwrap();
        assert!(unread.bytes().await.len() < length);
    });
}

/// Regression: limits were reported as "Raft Internal Error", and refused writes left their leases.
#[test]
fn a_request_beyond_a_limit_is_refused_with_its_cause_and_leaves_nothing() {
    run_alone(async {
        let member = start(&["--enable-v2", "--max-request-bytes=100000"]).await;
        let deep = |levels| "/a".repeat(levels);
        for (method, path, bytes, status, number) in [
            ("PUT", deep(1), 200_000, 413, 600),
            ("PUT", deep(1), 900_000, 413, 600),
            ("PUT", deep(65), 1, 400, 601),
            ("POST", deep(64), 1, 400, 601),
            ("PUT", deep(257), 1, 400, 601),
            ("GET", deep(256), 1, 404, 100),
        ] {
            let (refused, error) = ask(&member, method, &path, &format!("ttl=86400&{}", value(bytes))).await;
            assert_eq!((refused, &error["errorCode"]), (status, &number.into()), "{method} {path}: {error}");
        }
        let leases = async || member.lease().lease_leases(LeaseLeasesRequest {}).await.unwrap().into_inner();
        eventually("no lease is left", async || leases().await.leases.is_empty().then_some(())).await;
        assert_eq!(ask(&member, "GET", "/a", "").await.0, 404);
    });
}

#[test]
fn one_request_creates_62_directories() {
    run_alone(async {
        let member = start(&["--enable-v2"]).await;
        for levels in [62, 124] {
            assert_eq!(ask(&member, "PUT", &format!("{}/f", "/a".repeat(levels)), "value=LEAF").await.0, 201);
        }
        let listed = send(&member, "GET", "/a?recursive=true", "").await.body().await;
        assert_eq!(listed.matches("LEAF").count(), 2);
    });
}

/// Regression: no client of the v2 API compacts, so its writes filled the quota.
#[test]
fn the_history_is_bounded_by_default() {
    run_alone(async {
        let mut member =
            start(&["--enable-v2", "--quota-backend-bytes=4000000", "--auto-compaction-retention=0"]).await;
        let form = value(100_000);
        // The index of each write.
        let write = async |member: &Member, count| {
            let mut indexes = Vec::new();
            for _ in 0..count {
                let (_, written) = ask(member, "PUT", "/a", &form).await;
                indexes
                    .push(written["node"]["modifiedIndex"].as_i64().unwrap_or_else(|| panic!("{written}")));
            }
            indexes
        };
        let is_compacted = async |member: &Member, revision| {
            let range = RangeRequest { key: "k".into(), revision, ..RangeRequest::default() };
            member.kv().range(range).await.is_err_and(|status| status.message().contains("compacted"))
        };
        let mut indexes = write(&member, 15).await;
        assert!(!is_compacted(&member, indexes[0]).await);
        member.stop("TERM").await;
        member.set_flags(&["--enable-v2", "--quota-backend-bytes=4000000"]);
        member.launch().await;
        // The history from before the start counts. Five writes are an eighth of the quota.
        for more in [0, 15] {
            indexes.extend(write(&member, more).await);
            let old = indexes[indexes.len() - 11];
            let kept = indexes[indexes.len() - 4];
            eventually("old writes are compacted", async || is_compacted(&member, old).await.then_some(()))
                .await;
            let (refused, error) = ask(&member, "GET", &format!("/a?wait=true&waitIndex={old}"), "").await;
            assert_eq!((refused, &error["errorCode"]), (400, &401.into()));
            let (_, event) = ask(&member, "GET", &format!("/a?wait=true&waitIndex={kept}"), "").await;
            assert_eq!(event["prevNode"]["modifiedIndex"], kept - 1);
        }
    });
}
