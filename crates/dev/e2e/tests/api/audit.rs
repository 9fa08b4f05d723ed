//! The audit log: each way to change or read a key, and each method, has its line.

use std::path::PathBuf;

use api::Method;
use api::etcdserverpb as pb;
use e2e::{
    Cluster, Http, IntoOp as _, Member, Session, Shape, Target, call_first, delete, eventually, get, put,
};
use etcd_rs_e2e as e2e;
use prost::Message as _;
use serde_json::{Value, json};

use crate::websocket::JsonSocket;

/// Each password and value. Its base64 is `LWhpZGRlbi0=`.
const SECRET: &str = "-hidden-";

fn file(member: &Member) -> PathBuf {
    member.scratch().join("audit.log")
}

fn add_flags(member: &mut Member, flags: &[&str]) {
    let log = format!("--audit-log={}", file(member).display());
    member.add_flags(flags.iter().chain(&[&*log, "--bcrypt-cost=4"]).map(|flag| (*flag).to_owned()));
}

async fn start(flags: &[&str]) -> Member {
    let mut member = Member::stopped(Target::Binary);
    add_flags(&mut member, flags);
    member.launch().await;
    member
}

/// The whole lines that have these fields. Neither log may have a secret.
fn find(member: &Member, fields: &Value) -> Vec<Value> {
    let [text, log] = [file(member), member.log()].map(|path| std::fs::read_to_string(path).unwrap());
    for secret in [SECRET, "LWhpZGRlbi0", "$2a$", "$2b$"] {
        assert!(!text.contains(secret) && !log.contains(secret), "{secret} in {text}{log}");
    }
    let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    let has_fields =
        |line: &Value| fields.as_object().unwrap().iter().all(|(name, value)| line[name] == *value);
    lines.map(|line| serde_json::from_str(line).unwrap()).filter(has_fields).collect()
}

async fn line(member: &Member, fields: Value) -> Value {
    eventually(&fields.to_string(), async || find(member, &fields).pop()).await
}

#[test]
fn each_way_to_change_a_key_names_its_client() {
    e2e::run_alone(async {
        let member = start(&["--log-level=debug"]).await;
        Session::anonymous(&member).enable(SECRET).await;
        let token = member.authenticate("root", SECRET).await.unwrap();
        let root = Session::with_token(&member, &token);
        root.lease().lease_grant(pb::LeaseGrantRequest { id: 10, ttl: 600 }).await.unwrap();
        for (key, lease) in [("a/1", 0), ("a/2", 0), ("b", 0), ("leased", 10)] {
            root.kv().put(pb::PutRequest { lease, ..put(key, SECRET) }).await.unwrap();
        }
        root.kv().delete_range(delete("a/", "a0")).await.unwrap();
        let success = vec![delete("b", "").op(), put("c", SECRET).op()];
        root.kv().txn(pb::TxnRequest { success, ..Default::default() }).await.unwrap();
        let authorization = format!("Authorization: {token}");
        for (path, body) in [
            ("/v3/kv/put", r#"{"key":"ZA==","value":"LWhpZGRlbi0="}"#),
            ("/v3/lock/lock", r#"{"name":"ZA==","lease":10}"#),
        ] {
            assert_eq!(Http::send(&member, "POST", path, &[&authorization], body).await.status, 200);
        }
        // Regression: the log had the errors of these requests, which quote their secrets.
        for (path, body) in [
            ("/v3/kv/put", r#"{"key":"ZA==","value":"-hidden-!"}"#),
            ("/v3/kv/put", "value=-hidden-"),
            ("/v3/auth/user/add", r#"{"name":"a","password":["-hidden-"]}"#),
        ] {
            assert_eq!(Http::send(&member, "POST", path, &[&authorization], body).await.status, 400);
        }
        root.lease().lease_revoke(pb::LeaseRevokeRequest { id: 10 }).await.unwrap();
        for fields in [
            json!({"event": "put", "key": "leased", "revision": 5, "lease": "000000000000000a", "via": "grpc"}),
            json!({"event": "delete", "key": "a/1", "revision": 6, "operation": "DeleteRange"}),
            json!({"event": "delete", "key": "a/2", "revision": 6}),
            json!({"event": "delete", "key": "b", "revision": 7, "operation": "Txn"}),
            json!({"event": "put", "key": "c", "revision": 7}),
            json!({"event": "put", "key": "d", "via": "json"}),
            json!({"event": "put", "key": "d/a", "via": "json"}),
            json!({"event": "delete", "key": "leased", "operation": "LeaseRevoke", "lease": "000000000000000a"}),
            json!({"event": "call", "operation": "LeaseGrant", "lease": "000000000000000a", "result": "ok"}),
        ] {
            let line = line(&member, fields).await;
            assert!(
                line["user"] == "root" && line["address"].as_str().unwrap().starts_with("127."),
                "{line}"
            );
        }
        line(&member, json!({"event": "call", "operation": "Authenticate", "user": "root"})).await;
        eventually("a put within a short lease", async || {
            root.lease().lease_grant(pb::LeaseGrantRequest { id: 11, ttl: 1 }).await.ok()?;
            root.kv().put(pb::PutRequest { lease: 11, ..put("short", "") }).await.ok()
        })
        .await;
        line(
            &member,
            json!({"key": "short", "operation": "LeaseExpire", "lease": "000000000000000b", "user": null}),
        )
        .await;
        for path in [file(&member), member.log()] {
            assert!(!std::fs::read_to_string(path).unwrap().contains(token.split('.').next().unwrap()));
        }
    });
}

#[test]
fn reads_of_a_listed_prefix_have_lines_and_others_have_none() {
    e2e::run_alone(async {
        let member = start(&["--audit-reads=s/"]).await;
        for key in ["other", "s/a"] {
            let serializable = pb::RangeRequest { serializable: true, ..get(key) };
            let create = pb::WatchCreateRequest { key: key.into(), ..Default::default() };
            let watch = pb::WatchRequest {
                request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
            };
            let txn = pb::TxnRequest {
                compare: vec![],
                success: vec![get(key).op()],
                failure: vec![get("s/b").op()],
            };
            for (method, request) in [
                (Method::Put, put(key, SECRET).encode_to_vec()),
                (Method::Range, serializable.encode_to_vec()),
                (Method::RangeStream, get(key).encode_to_vec()),
                (Method::Watch, watch.encode_to_vec()),
                (Method::Txn, txn.encode_to_vec()),
                (Method::Usage, get(key).encode_to_vec()),
                (Method::Put, pb::PutRequest { prev_kv: true, ..put(key, SECRET) }.encode_to_vec()),
                (
                    Method::DeleteRange,
                    pb::DeleteRangeRequest { prev_kv: true, ..delete(key, "") }.encode_to_vec(),
                ),
            ] {
                call_first(&member, method.path(), request.into()).await.unwrap();
            }
        }
        line(&member, json!({"event": "delete", "key": "s/a"})).await;
        let reads = find(&member, &json!({"event": "read"}));
        assert!(reads.iter().all(|line| line["key"] == "s/a"), "{reads:?}");
        let operations: Vec<_> = reads.iter().map(|line| &line["operation"]).collect();
        assert_eq!(operations, ["Range", "RangeStream", "Watch", "Txn", "Usage", "Put", "DeleteRange"]);
    });
}

/// Calls a method through each way in that has it. Returns those ways, each with the beginning of its response.
async fn call_each_way(member: &Member, method: Method) -> Vec<(&'static str, String)> {
    // The requests pass the checks of their arguments.
    let (message, body): (&[u8], _) = match method {
        Method::Watch => (b"\x0a\x03\x0a\x01k", r#"{"create_request":{"key":"aw=="}}"#),
        Method::Txn => (b"\x0a\x03\x1a\x01k", r#"{"compare":[{"key":"aw=="}]}"#),
        Method::Range | Method::RangeStream | Method::Put | Method::DeleteRange | Method::Unlock => {
            (b"\x0a\x01k", r#"{"key":"aw=="}"#)
        }
        Method::Proclaim | Method::Resign => (b"\x0a\x03\x12\x01k", r#"{"leader":{"key":"aw=="}}"#),
        Method::UserAdd | Method::UserGet => (b"\x0a\x01k", r#"{"name":"k"}"#),
        _ => (b"", "{}"),
    };
    let mut responses =
        vec![("grpc", format!("{:?}", call_first(member, method.path(), message.into()).await))];
    for path in method.json_paths().iter().take(1) {
        let path = if path.starts_with('/') { (*path).to_owned() } else { format!("/v3/{path}") };
        responses.push(("websocket", JsonSocket::open(member, &path, "").ask(body).to_string()));
        for (via, headers) in [("json", &[][..]), ("console", &["etcd-rs-console: 1"])] {
            responses.push((via, Http::send(member, "POST", &path, headers, body).await.line().await));
        }
    }
    responses
}

#[test]
fn each_refused_method_has_a_line_through_each_way_in() {
    e2e::run_alone(async {
        let member = start(&["--console"]).await;
        let mut open = Vec::new();
        Session::anonymous(&member).enable(SECRET).await;
        for &method in Method::ALL {
            for (via, response) in call_each_way(&member, method).await {
                if response.contains("user name is empty") || response.contains("authentication failed") {
                    line(&member, json!({"event": "refusal", "operation": method.names().1, "via": via}))
                        .await;
                } else {
                    open.push(format!("{method:?}"));
                }
            }
        }
        open.dedup();
        open.retain(|name| !name.starts_with("Health") && !name.starts_with("Reflection"));
        open.sort();
        // A new member needs valid URLs first.
        assert_eq!(open, ["AuthStatus", "MemberAdd"]);
    });
}

#[test]
fn administration_has_a_line_through_each_way_in_and_monitoring_has_none() {
    const MONITORING: &str = "Alarm LeaseKeepAlive LeaseTimeToLive LeaseLeases MemberList Status AuthStatus Top Activity Load \
        ListQuotas ListLimits Builds StandbyStatus StandbyDetails HealthCheck HealthList HealthWatch Reflection ReflectionAlpha \
        ClusterLoad CheckCluster";
    const KEYS: &str = "Range RangeStream Put DeleteRange Txn Watch Usage Space Lock Unlock Campaign Proclaim Leader Observe Resign";
    let is_in = |list: &str, method: Method| list.split(' ').any(|name| name == format!("{method:?}"));
    e2e::run_alone(async {
        let member = start(&["--console"]).await;
        let mut expected = Vec::new();
        let mut methods: Vec<_> =
            Method::ALL.iter().copied().filter(|method| !is_in(KEYS, *method)).collect();
        methods.sort_by_key(|method| (*method == Method::StandbyFence, !is_in(MONITORING, *method)));
        for method in methods {
            for (via, _) in call_each_way(&member, method).await {
                expected.extend((!is_in(MONITORING, method)).then(|| json!([method.names().1, via])));
            }
        }
        let calls = eventually("all lines", async || {
            Some(find(&member, &json!({"event": "call"}))).filter(|calls| calls.len() >= expected.len())
        });
        let calls: Vec<_> = calls.await.iter().map(|line| json!([line["operation"], line["via"]])).collect();
        assert_eq!(calls, expected);
    });
}

#[test]
fn a_client_of_the_v2_api_has_its_own_name() {
    e2e::run_alone(async {
        let member = start(&["--enable-v2", "--audit-reads=__etcd_v2/a"]).await;
        let root = "Authorization: Basic cm9vdDotaGlkZGVuLQ==";
        for (method, path, credentials, body, status) in [
            ("PUT", "/v2/auth/users/root", &[][..], r#"{"user":"root","password":"-hidden-"}"#, 201),
            ("PUT", "/v2/auth/enable", &[], "", 200),
            ("PUT", "/v2/keys/guest?value=-hidden-", &[], "", 201),
            ("PUT", "/v2/keys/a?value=-hidden-", &[root], "", 201),
            ("PUT", "/v2/keys/b?value=-hidden-", &["Authorization: Basic cm9vdDp4"], "", 401),
            ("GET", "/v2/keys/a2?wait=true", &[root], "", 200),
        ] {
            assert_eq!(Http::send(&member, method, path, credentials, body).await.status, status, "{path}");
        }
        line(&member, json!({"event": "put", "key": "__etcd_v2/guest", "user": null, "via": "v2"})).await;
        line(&member, json!({"event": "put", "key": "__etcd_v2/a", "user": "root", "via": "v2"})).await;
        line(&member, json!({"event": "refusal", "request": "/v2/keys/b", "user": null, "via": "v2"})).await;
        line(&member, json!({"event": "read", "key": "__etcd_v2/a2", "user": "root"})).await;
    });
}

#[test]
fn a_delete_in_parts_has_a_line_for_each_key_although_a_compaction_follows() {
    e2e::run_alone(async {
        let member = start(&["--memory-limit-bytes=128MiB"]).await;
        let value = "v".repeat(10_000);
        for part in 0..4 {
            let puts = (0..100).map(|n| put(&format!("a/{part}/{n}"), &value).op());
            member.txn(vec![], puts.collect(), vec![]).await;
        }
        member.delete_with(delete("a/", "a0")).await;
        member.put("last", "").await;
        member.compact(7).await;
        line(&member, json!({"key": "last"})).await;
        assert_eq!(find(&member, &json!({"event": "delete", "revision": 6, "via": "grpc"})).len(), 400);
    });
}

#[test]
fn the_author_does_not_count_towards_the_limit_of_a_request() {
    e2e::run_alone(async {
        let member = start(&["--max-request-bytes=1000"]).await;
        member.put("a", &"v".repeat(975)).await;
        member.kv().put(put("a", &"v".repeat(1000))).await.unwrap_err();
    });
}

#[test]
fn a_member_that_was_down_has_the_same_line_and_a_call_without_a_quorum_is_unknown() {
    e2e::run_alone(async {
        let mut cluster = Cluster::stopped(Target::Binary, Shape::default()).await;
        (0..2).for_each(|number| add_flags(&mut cluster[number], &[]));
        cluster.launch_all().await;
        cluster[1].stop("TERM").await;
        let written = eventually("a put", async || cluster[0].kv().put(put("a", SECRET)).await.ok()).await;
        let fields =
            json!({"key": "a", "revision": written.into_inner().header.unwrap().revision, "via": "grpc"});
        cluster.launch(1).await;
        let first = line(&cluster[0], fields.clone()).await;
        let second = line(&cluster[1], fields).await;
        assert_eq!((&first["time"], &first["address"]), (&second["time"], &second["address"]));
        (1..3).for_each(|number| cluster[number].kill());
        eventually("an unknown result", async || {
            let mut leases = cluster[0].lease();
            let grant = pb::LeaseGrantRequest { id: 0, ttl: 60 };
            drop(
                tokio::time::timeout(std::time::Duration::from_millis(300), leases.lease_grant(grant)).await,
            );
            find(&cluster[0], &json!({"operation": "LeaseGrant", "result": "unknown"})).pop()
        })
        .await;
    });
}
