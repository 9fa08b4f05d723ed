//! The JSON gateway: the API over plain HTTP, for scripts and programs without gRPC.

use api::etcdserverpb as pb;
use e2e::{Http, Member, Settings, Target, each_target, run_alone};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use etcd_rs_e2e as e2e;

/// The status and the JSON of a response, with the member's own values masked.
type Answer = (u16, Vec<Value>);

async fn call_as(member: &Member, headers: &[&str], path: &str, body: &str) -> Answer {
    let answer = Http::send(member, "POST", path, headers, body).await;
    assert!(answer.headers.contains("content-type: application/json"), "{path}: {}", answer.headers);
    let status = answer.status;
    let text = answer.body().await.replace(member.client_url(), "<client URL>");
    let objects = serde_json::Deserializer::from_str(&text).into_iter::<Value>();
    let objects =
        objects.map(|object| masked(object.unwrap_or_else(|error| panic!("{path}: {error}: {text}"))));
    (status, objects.collect())
}

async fn call(member: &Member, path: &str, body: &str) -> Answer {
    call_as(member, &[], path, body).await
}

/// Masks IDs, terms and remaining times, and removes fields that only some versions have.
fn masked(mut value: Value) -> Value {
    match &mut value {
        Value::Object(fields) => {
            for name in ["cluster_id", "member_id", "raft_term"] {
                if let Some(field) = fields.get_mut(name) {
                    *field = field.is_string().into();
                }
            }
            if fields.contains_key("code") {
                fields.retain(|name, _| !["error", "grpc_code", "http_code"].contains(&&**name));
            }
            if fields.contains_key("grantedTTL") {
                fields.remove("TTL");
            }
            fields.values_mut().for_each(|field| *field = masked(field.take()));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| *item = masked(item.take())),
        _ => {}
    }
    value
}

/// Requests that are sent to both members in this order. `YQ==` is `a`, `Yg==` is `b` and so on;
/// 10276657743932975437 is the ID of the member.
const REQUESTS: &[(&str, &str)] = &[
    ("kv/put", r#"{"key":"YQ==","value":"MQ=="}"#),
    ("kv/put", r#"{"key":"YQ==","value":"Mg==","prev_kv":true}"#),
    ("kv/put", r#"{"key":"Yg==","value":"MQ==","prevKv":true,"stranger":{"a":[1]}}"#),
    ("kv/put", r#"{"key":"/+8=","value":"/+8="}"#),
    ("kv/put", ""),
    ("kv/range", r#"{"key":"YQ=="}"#),
    ("kv/range", r#"{"key":"YQ==","range_end":"AA==","limit":"1"}"#),
    ("kv/range", r#"{"key":"YQ==","range_end":"AA==","sort_order":"DESCEND","sort_target":"KEY"}"#),
    ("kv/range", r#"{"key":"YQ==","range_end":"AA==","sort_order":2,"sort_target":"VERSION"}"#),
    ("kv/range", r#"{"key":"YQ==","range_end":"AA==","count_only":true}"#),
    ("kv/range", r#"{"key":"bm9uZQ=="}"#),
    ("kv/range", r#"{"key":"YQ==","revision":2}"#),
    ("kv/range", r#"{"key":"YQ==","revision":"1000"}"#),
    (
        "kv/txn",
        r#"{"compare":[{"key":"YQ==","target":"VALUE","result":"EQUAL","value":"Mg=="}],
            "success":[{"request_put":{"key":"Yw==","value":"Mw=="}},{"request_range":{"key":"YQ=="}}],
            "failure":[{"request_delete_range":{"key":"YQ=="}}]}"#,
    ),
    (
        "kv/txn",
        r#"{"compare":[{"key":"YQ==","target":"CREATE","create_revision":"0"}],
            "failure":[{"request_delete_range":{"key":"Yw==","prev_kv":true}},
                       {"request_txn":{"success":[{"request_range":{"key":"YQ=="}}]}}]}"#,
    ),
    ("kv/deleterange", r#"{"key":"Yg==","prev_kv":true}"#),
    ("kv/deleterange", r#"{"key":"Yg=="}"#),
    ("kv/compaction", r#"{"revision":"3","physical":true}"#),
    ("kv/range", r#"{"key":"YQ==","revision":"2"}"#),
    ("lease/grant", r#"{"TTL":"1000","ID":"7"}"#),
    ("lease/grant", r#"{"TTL":"1000","ID":"7"}"#),
    ("kv/put", r#"{"key":"bA==","value":"","lease":"7"}"#),
    ("kv/put", r#"{"key":"bA==","lease":"8"}"#),
    ("kv/range", r#"{"key":"bA=="}"#),
    ("lease/keepalive", r#"{"ID":"7"}{"ID":"8"}"#),
    ("lease/timetolive", r#"{"ID":"7","keys":true}"#),
    ("kv/lease/timetolive", r#"{"ID":"7"}"#),
    ("kv/lease/timetolive", r#"{"ID":"8"}"#),
    ("lease/leases", ""),
    ("kv/lease/leases", "{}"),
    ("lock/lock", r#"{"name":"bg==","lease":"7"}"#),
    ("lock/unlock", r#"{"key":"bi83"}"#),
    ("election/leader", r#"{"name":"ZQ=="}"#),
    ("election/campaign", r#"{"name":"ZQ==","value":"bWU=","lease":"7"}"#),
    ("election/leader", r#"{"name":"ZQ=="}"#),
    ("election/proclaim", r#"{"value":"bWU="}"#),
    ("election/resign", ""),
    ("lease/revoke", r#"{"ID":"7"}"#),
    ("kv/lease/revoke", r#"{"ID":"7"}"#),
    ("maintenance/alarm", r#"{"action":"GET"}"#),
    ("maintenance/alarm", r#"{"action":"ACTIVATE","memberID":"5","alarm":"NOSPACE"}"#),
    ("kv/put", r#"{"key":"YQ==","value":"MQ=="}"#),
    ("maintenance/alarm", r#"{"action":"DEACTIVATE","memberID":"5","alarm":"NOSPACE"}"#),
    ("maintenance/defragment", ""),
    ("maintenance/transfer-leadership", r#"{"targetID":"10276657743932975437"}"#),
    ("maintenance/transfer-leadership", r#"{"targetID":"12345"}"#),
    ("cluster/member/list", ""),
    ("cluster/member/add", r#"{"peerURLs":["nonsense"]}"#),
    ("cluster/member/update", r#"{"ID":"10276657743932975437","peerURLs":["http://localhost:2380"]}"#),
    ("cluster/member/promote", r#"{"ID":"10276657743932975437"}"#),
    ("cluster/member/remove", r#"{"ID":"12345"}"#),
    ("auth/role/add", r#"{"name":"r"}"#),
    ("auth/role/add", r#"{"name":"r"}"#),
    ("auth/role/grant", r#"{"name":"r","perm":{"permType":"READWRITE","key":"YQ==","range_end":"Yg=="}}"#),
    ("auth/role/get", r#"{"role":"r"}"#),
    ("auth/role/list", ""),
    ("auth/user/add", r#"{"name":"u","password":"p"}"#),
    ("auth/user/grant", r#"{"user":"u","role":"r"}"#),
    ("auth/user/get", r#"{"name":"u"}"#),
    ("auth/user/list", ""),
    ("auth/user/revoke", r#"{"name":"u","role":"r"}"#),
    ("auth/user/changepw", r#"{"name":"u","password":"q"}"#),
    ("auth/user/changepw", r#"{"name":"nobody","password":"q"}"#),
    ("auth/user/delete", r#"{"name":"nobody"}"#),
    ("auth/role/revoke", r#"{"role":"r","key":"YQ==","range_end":"Yg=="}"#),
    ("auth/role/revoke", r#"{"role":"r","key":"YQ==","range_end":"Yg=="}"#),
    ("auth/role/delete", r#"{"role":"r"}"#),
    ("auth/role/delete", r#"{"role":"r"}"#),
    ("auth/enable", ""),
    ("auth/disable", ""),
    ("auth/authenticate", r#"{"name":"u","password":"p"}"#),
];

/// etcd-rs and the real etcd return the same status and JSON for every request.
#[test]
fn responses_match_a_real_etcd() {
    run_alone(async {
        let settings = Settings { default_peer_url: true, ..Settings::default() };
        let ours = Member::start_with(Target::Binary, settings.clone()).await;
        let theirs = Member::start_with(Target::Real, settings).await;
        for (path, body) in REQUESTS {
            let path = format!("/v3/{path}");
            let (status, expected) = call(&theirs, &path, body).await;
            // Newer versions map a failed precondition to status 400.
            let status = if status == 412 { 400 } else { status };
            let (our_status, mut answer) = call(&ours, &path, body).await;
            if path.ends_with("/alarm") && expected[0].get("header").is_none() {
                // Newer versions add a header.
                answer[0].as_object_mut().unwrap().remove("header");
            }
            assert_eq!((our_status, answer), (status, expected), "{path} {body}");
        }
    });
}

/// Regression: headers had the field `leader_id` of etcd 3.8, which strict parsers for 3.7 refuse.
#[test]
fn headers_lack_the_leader() {
    run_alone(async {
        let member =
            Member::start_with(Target::Binary, Settings { default_peer_url: true, ..Settings::default() })
                .await;
        let mut headers = 0;
        for (path, body) in REQUESTS {
            let text = Http::send(&member, "POST", &format!("/v3/{path}"), &[], body).await.body().await;
            let count = |field: &str| text.matches(&format!(r#""{field}":"10276657743932975437""#)).count();
            assert!(!text.contains("leader_id"), "{path}: {text}");
            headers += count("member_id");
        }
        assert!(headers > REQUESTS.len() / 2, "{headers}");
    });
}

/// Enables authentication with the password `p` for root.
async fn enable_auth(member: &Member) {
    for (path, body) in [
        ("/v3/auth/user/add", r#"{"name":"root","password":"p"}"#),
        ("/v3/auth/role/add", r#"{"name":"root"}"#),
        ("/v3/auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("/v3/auth/enable", "{}"),
    ] {
        assert_eq!(call(member, path, body).await.0, 200, "{path}");
    }
}

/// The decoded length of a base64 text.
fn decoded_bytes(text: &str) -> usize {
    text.trim_end_matches('=').len() * 3 / 4
}

/// The next line of a stream.
async fn result(stream: &mut Http) -> Value {
    let line = stream.line().await;
    masked(serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line:?}")))
}

/// The next HTTP chunk of a response.
async fn chunk(answer: &mut BufReader<TcpStream>) -> String {
    let mut length = String::new();
    answer.read_line(&mut length).await.unwrap();
    let length = usize::from_str_radix(length.trim_end(), 16).unwrap();
    let mut chunk = vec![0; length + "\r\n".len()];
    answer.read_exact(&mut chunk).await.unwrap();
    chunk.truncate(length);
    String::from_utf8(chunk).unwrap()
}

each_target! {
    everywhere;

    /// Some clients, such as OpenStack's etcd3gw, parse each chunk as one JSON text, so a chunk must contain
    /// exactly one message.
    async fn each_line_of_a_stream_is_a_chunk(member) {
        let body = r#"{"create_request":{"key":"YQ=="}}"#.repeat(5);
        let address = member.client_url().trim_start_matches("http://");
        let request = format!("POST /v3/watch HTTP/1.1\r\nHost: {address}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let mut answer = BufReader::new(TcpStream::connect(address).await.unwrap());
        answer.write_all(request.as_bytes()).await.unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(answer.read_line(&mut head).await.unwrap(), 0, "{head}");
        }
        for _ in 0..5 {
            let chunk = chunk(&mut answer).await;
            let created: Value = serde_json::from_str(&chunk).unwrap_or_else(|error| panic!("{error}: {chunk:?}"));
            assert_eq!(created["result"]["created"], json!(true));
        }
    }

    /// A watch continues after the end of the request body, and sends each event on a line of its own.
    async fn a_watch_sends_each_event_on_a_line(member) {
        let body = r#"{"create_request":{"key":"YQ==","prev_kv":true}}"#;
        let mut watch = Http::send(&member, "POST", "/v3/watch", &[], body).await;
        assert_eq!(watch.status, 200);
        let created = result(&mut watch).await;
        assert_eq!(created["result"]["created"], json!(true));
        member.put("a", "1").await;
        let put = result(&mut watch).await;
        let kv = json!({"key": "YQ==", "create_revision": "2", "mod_revision": "2", "version": "1", "value": "MQ=="});
        assert_eq!(put["result"]["events"], json!([{ "kv": kv }]));
        let (status, _) = call(&member, "/v3/kv/deleterange", r#"{"key":"YQ=="}"#).await;
        assert_eq!(status, 200);
        let deleted = result(&mut watch).await;
        let gone = json!([{ "type": "DELETE", "kv": {"key": "YQ==", "mod_revision": "3"}, "prev_kv": kv }]);
        assert_eq!(deleted["result"]["events"], gone);
    }

    /// The token is sent in a header, as with curl.
    async fn a_token_in_a_header_authenticates(member) {
        enable_auth(&member).await;
        let body = r#"{"key":"YQ=="}"#;
        let (status, refused) = call(&member, "/v3/kv/range", body).await;
        assert_eq!((status, &refused[0]["message"]), (400, &json!("etcdserver: user name is empty")));
        let login = r#"{"name":"root","password":"p"}"#;
        let (_, answer) = call(&member, "/v3/auth/authenticate", login).await;
        let token = answer[0]["token"].as_str().unwrap();
        for header in [format!("Authorization: {token}"), format!("Grpc-Metadata-Token: {token}")] {
            assert_eq!(call_as(&member, &[&header], "/v3/kv/range", body).await.0, 200, "{header}");
        }
        let wrong = call_as(&member, &["Authorization: x.1"], "/v3/kv/range", body).await;
        assert_eq!((wrong.0, &wrong.1[0]["message"]), (401, &json!("etcdserver: invalid auth token")));
        let header = format!("Authorization: {token}");
        assert_eq!(call_as(&member, &[&header], "/v3/auth/disable", "").await.0, 200);
        assert_eq!(call(&member, "/v3/kv/range", body).await.0, 200);
    }

    /// The leader key from the response to a campaign is used to change the proposal and to resign.
    async fn a_leader_proclaims_and_resigns(member) {
        let name = r#"{"name":"ZQ=="}"#;
        let campaign = r#"{"name":"ZQ==","value":"b25l"}"#;
        let (status, elected) = call(&member, "/v3/election/campaign", campaign).await;
        assert_eq!(status, 200);
        let mut observer = Http::send(&member, "POST", "/v3/election/observe", &[], name).await;
        assert_eq!(observer.status, 200);
        assert_eq!(result(&mut observer).await["result"]["kv"]["value"], json!("b25l"));
        let body = json!({"leader": elected[0]["leader"], "value": "dHdv"}).to_string();
        assert_eq!(call(&member, "/v3/election/proclaim", &body).await.0, 200);
        assert_eq!(result(&mut observer).await["result"]["kv"]["value"], json!("dHdv"));
        assert_eq!(call(&member, "/v3/election/resign", &body).await.0, 200);
        for (path, body, refusal) in [
            ("/v3/election/leader", name, "election: no leader"),
            ("/v3/election/proclaim", &*body, "election: not leader"),
        ] {
            let (status, answer) = call(&member, path, body).await;
            assert_eq!((status, &answer[0]["message"]), (500, &json!(refusal)), "{path}");
        }
    }

    /// A learner is identified by the ID in the response, and cannot be promoted before it has started.
    async fn a_learner_is_added_moved_and_removed(member) {
        let body = r#"{"peerURLs":["http://127.0.0.1:9"],"isLearner":true}"#;
        let (status, answer) = call(&member, "/v3/cluster/member/add", body).await;
        let learner = &answer[0]["member"];
        assert_eq!((status, &learner["peerURLs"]), (200, &json!(["http://127.0.0.1:9"])));
        assert_eq!(learner["isLearner"], json!(true));
        let moved = json!({"ID": learner["ID"], "peerURLs": ["http://127.0.0.1:11"]}).to_string();
        assert_eq!(call(&member, "/v3/cluster/member/update", &moved).await.0, 200);
        let id = json!({"ID": learner["ID"]}).to_string();
        let (_, refused) = call(&member, "/v3/cluster/member/promote", &id).await;
        let why = "etcdserver: can only promote a learner member which is in sync with leader";
        assert_eq!(refused[0]["message"], json!(why));
        let (status, answer) = call(&member, "/v3/cluster/member/remove", &id).await;
        assert_eq!((status, answer[0]["members"].as_array().unwrap().len()), (200, 1));
    }

    /// The status differs between members, so it is compared with the one over gRPC.
    async fn the_status_matches_grpc(member) {
        let (status, answer) = call(&member, "/v3/maintenance/status", "").await;
        let expected = member.maintenance().status(pb::StatusRequest {}).await.unwrap().into_inner();
        assert_eq!((status, &answer[0]["version"]), (200, &json!(expected.version)));
        assert_eq!(answer[0]["leader"], json!(expected.leader.to_string()));
        assert!(answer[0]["dbSize"].as_str().unwrap().parse::<u64>().unwrap() > 0, "{answer:?}");
        let (status, answer) = call(&member, "/v3/maintenance/hash", "").await;
        assert!(status == 200 && answer[0]["hash"].is_u64(), "{answer:?}");
    }

    /// A snapshot is sent in parts: whole pages, then the 32 bytes of the hash.
    async fn a_snapshot_comes_with_its_hash(member) {
        let (status, pieces) = call(&member, "/v3/maintenance/snapshot", "").await;
        let blobs = pieces.iter().map(|piece| piece["result"]["blob"].as_str().unwrap());
        let bytes: usize = blobs.map(decoded_bytes).sum();
        assert_eq!((status, bytes % 512), (200, 32));
    }
}

each_target! {
    ours;

    /// Unknown paths and invalid requests are rejected with a JSON error. Older versions return plain text.
    async fn unknown_paths_and_invalid_requests_are_rejected(member) {
        let refused = |code: u8, message: &str| vec![json!({"code": code, "message": message})];
        assert_eq!(call(&member, "/v3/nothing", "{}").await, (404, refused(5, "Not Found")));
        assert_eq!(call(&member, "/v3/kv/put", r#"{"key":"#).await, (400, refused(3, "unexpected EOF")));
        let why = "proto: (line 1:8): invalid value for bytes field key: \"foo!\"";
        assert_eq!(call(&member, "/v3/kv/put", r#"{"key":"foo!"}"#).await, (400, refused(3, why)));
        assert_eq!(Http::send(&member, "GET", "/v3/kv/range", &[], "").await.status, 501);
        assert_eq!(Http::send(&member, "POST", "/v3alpha/kv/range", &[], "").await.status, 404);
    }

    /// Regression: errors lacked the fields of etcd 3.4, so Patroni up to 4.1.0 could not tell them apart.
    async fn errors_also_have_the_fields_of_older_versions(member) {
        let error = async |path, body| {
            serde_json::from_str::<Value>(&Http::send(&member, "POST", path, &[], body).await.body().await).unwrap()
        };
        let text = "etcdserver: requested lease not found";
        let unary = error("/v3/kv/put", r#"{"key":"YQ==","lease":7}"#).await;
        assert_eq!(unary, json!({"code": 5, "message": text, "error": text}));
        let line = error("/v3/lease/keepalive", "{").await;
        assert_eq!(line["error"], json!({"code": 3, "message": "unexpected EOF", "grpc_code": 3, "http_code": 400}));
    }

    /// The error of a rejected stream is a line like its messages, because clients read line by line.
    async fn a_rejected_stream_returns_its_error_as_a_line(member) {
        enable_auth(&member).await;
        let refused = json!({"code": 3, "message": "etcdserver: user name is empty"});
        for path in ["/v3/maintenance/snapshot", "/v3/lease/keepalive"] {
            let answer = call(&member, path, r#"{"ID":"7"}"#).await;
            assert_eq!(answer, (400, vec![json!({ "error": refused })]), "{path}");
        }
    }

    /// The real etcd lacks these methods, or has them at other paths.
    async fn newer_methods_are_served(member) {
        let expected = member.maintenance().hash_kv(pb::HashKvRequest::default()).await.unwrap().into_inner();
        let validate = r#"{"action":"VALIDATE","version":"3.6"}"#;
        for (path, body, field, value) in [
            ("/v3/maintenance/hashkv", "", "hash", json!(expected.hash)),
            ("/v3/maintenance/downgrade", validate, "version", json!("3.7")),
            ("/v3/auth/status", "", "authRevision", json!("1")),
        ] {
            let (status, answer) = call(&member, path, body).await;
            assert_eq!((status, &answer[0][field]), (200, &value), "{path}");
        }
    }

    /// A response larger than the send buffer is complete.
    async fn a_large_response_is_complete(member) {
        for number in 0..40 {
            member.put(&format!("key{number:02}"), &"x".repeat(10_000)).await;
        }
        let (status, answer) = call(&member, "/v3beta/kv/range", r#"{"key":"AA==","range_end":"AA=="}"#).await;
        assert_eq!((status, &answer[0]["count"]), (200, &json!("40")));
        let kvs = answer[0]["kvs"].as_array().unwrap();
        assert_eq!((kvs.len(), kvs[39]["value"].as_str().unwrap().len()), (40, 13_336));
    }
}

/// Regression: a web page could post to the peer port, where JSON adds a member.
#[test]
fn the_peer_port_refuses_web_pages() {
    run_alone(async {
        let mut member = Member::stopped(Target::Binary);
        member.add_flags([format!("--listen-peer-urls={}", member.peer_url())]);
        member.launch().await;
        let address = member.peer_url().trim_start_matches("http://");
        for (headers, status) in [(&[][..], 200), (&["Origin: http://news.example"], 403)] {
            assert_eq!(Http::send_to(address, "GET", "/version", headers, "").await.status, status);
        }
    });
}
