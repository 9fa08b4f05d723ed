mod auth;
mod fake;
mod limits;
mod queues;
mod replay;
mod waits;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use fake::Fake;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt as _};
use http::{Method, Request, Response, StatusCode};
use serde_json::{Value, json};

use crate::{Body, Member, Service};

/// Makes requests like `PUT /a value=b`, and returns the status with the body.
#[derive(Clone, Default)]
struct Client {
    member: Fake,
    service: Arc<Service>,
    /// Whether the background work of the service was started.
    started: Arc<OnceLock<()>>,
}

impl Client {
    async fn respond(&self, request: &str) -> Response<Body> {
        self.respond_to("", request).await
    }

    /// Makes a request as a user: `alice:password`, or empty for none.
    async fn respond_to(&self, user: &str, request: &str) -> Response<Body> {
        let mut words = request.split(' ');
        let mut word = || words.next().unwrap_or_default();
        let method = word();
        let path = word();
        let form = word();
        let method: Method = method.parse().unwrap();
        let has_body = matches!(method, Method::PUT | Method::POST);
        let query = if has_body { String::new() } else { format!("?{form}") };
        let body = Bytes::from(if has_body { form.to_owned() } else { String::new() });
        let path = if path.starts_with("/v2/") { path.to_owned() } else { format!("/v2/keys{path}") };
        let mut request = Request::builder().method(method).uri(path + &query);
        if !user.is_empty() {
            request = request.header("authorization", format!("Basic {}", STANDARD.encode(user)));
        }
        let request = request.body(body).unwrap();
        self.service.serve(&self.member, request).await
    }

    async fn ask(&self, request: &str) -> (StatusCode, Value) {
        let response = self.respond(request).await;
        let status = response.status();
        let Body::Full(body) = response.into_body() else { panic!("{request} is a stream") };
        (status, serde_json::from_slice(&body).unwrap())
    }

    /// The paths and values below a node, with a slash at the end of directories.
    async fn tree(&self, path: &str) -> Vec<String> {
        fn list(node: &Value, found: &mut Vec<String>) {
            for node in node["nodes"].as_array().into_iter().flatten() {
                let key = node["key"].as_str().unwrap();
                found.push(match node["value"].as_str() {
                    Some(value) => format!("{key}={value}"),
                    None => format!("{key}/"),
                });
                list(node, found);
            }
        }
        let mut found = Vec::new();
        list(&self.ask(&format!("GET {path} recursive=true")).await.1["node"], &mut found);
        found
    }

    async fn watch(&self, path: &str, form: &str) -> BoxStream<'static, Bytes> {
        self.watch_as("", path, form).await
    }

    async fn watch_as(&self, user: &str, path: &str, form: &str) -> BoxStream<'static, Bytes> {
        self.started.get_or_init(|| {
            let member = self.member.with_all_permissions();
            let service = self.service.clone();
            tokio::spawn(async move { service.expire_directories(&member).await });
        });
        match self.respond_to(user, &format!("GET {path} wait=true&{form}")).await.into_body() {
            Body::Stream(events) => events,
            Body::Full(body) => panic!("{body:?}"),
        }
    }
}

/// Returns the action and the key of the next event.
async fn next(events: &mut BoxStream<'static, Bytes>) -> String {
    let line = tokio::time::timeout(Duration::from_secs(120), events.next()).await.unwrap().unwrap();
    let event: Value = serde_json::from_slice(&line).unwrap();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    format!("{} {}", text(&event["action"]), text(&event["node"]["key"]))
}

#[tokio::test]
async fn a_file_keeps_its_created_index_only_when_it_is_updated() {
    let client = Client::default();
    let (status, set) = client.ask("PUT /a/b value=1").await;
    assert_eq!(status, StatusCode::CREATED);
    let node = json!({"key": "/a/b", "value": "1", "modifiedIndex": 2, "createdIndex": 2});
    assert_eq!(set, json!({"action": "set", "node": node}));
    let (status, updated) = client.ask("PUT /a/b prevExist=true&value=2").await;
    assert_eq!(status, StatusCode::OK);
    let new = json!({"key": "/a/b", "value": "2", "modifiedIndex": 3, "createdIndex": 2});
    assert_eq!(updated, json!({"action": "update", "node": new, "prevNode": node}));
    let (_, set) = client.ask("PUT /a/b value=3").await;
    assert_eq!(set["node"]["createdIndex"], 4);
    let (_, swapped) = client.ask("PUT /a/b prevIndex=4&prevValue=3&value=4").await;
    assert_eq!((&swapped["action"], &swapped["node"]["createdIndex"]), (&"compareAndSwap".into(), &4.into()));
    assert_eq!(client.ask("GET /a/b ").await.1["node"], swapped["node"]);
}

#[tokio::test]
async fn refusals_name_the_cause_and_change_nothing() {
    let client = Client::default();
    client.ask("PUT /d/f value=1").await;
    let keys = client.member.keys();
    for (request, status, number, cause) in [
        ("GET /x/y ", 404, 100, "/x"),
        ("GET /d/x ", 404, 100, "/d/x"),
        ("GET /d/f/x ", 400, 104, "/d/f"),
        ("PUT /d/f/x/y value=1", 400, 104, "/d/f"),
        ("PUT /d value=1", 403, 102, "/d"),
        ("PUT /d prevExist=false&dir=true", 412, 105, "/d"),
        ("PUT /x prevExist=true&value=1", 404, 100, "/x"),
        ("PUT /d prevExist=true&value=1", 403, 102, "/d"),
        ("PUT /d/f prevValue=2&value=1", 412, 101, "[2 != 1]"),
        ("PUT /d/f prevValue=2&prevIndex=9&value=1", 412, 101, "[2 != 1] [9 != 2]"),
        ("PUT /d prevIndex=9&value=1", 403, 102, "/d"),
        ("DELETE /d ", 403, 102, "/d"),
        ("DELETE /d dir=true", 403, 108, "/d"),
        ("DELETE /d/f prevIndex=9", 412, 101, "[9 != 2]"),
        ("PUT / dir=true", 400, 107, "/"),
        ("DELETE / recursive=true", 400, 107, "/"),
        ("POST /d/f value=1", 400, 104, "/d/f"),
    ] {
        let (refused, error) = client.ask(request).await;
        assert_eq!((refused.as_u16(), &error["errorCode"]), (status, &number.into()), "{request}: {error}");
        assert_eq!((&error["cause"], &error["index"]), (&cause.into(), &2.into()), "{request}");
    }
    assert_eq!(client.member.keys(), keys);
}

#[tokio::test]
async fn a_listing_has_the_children_in_order_without_hidden_ones() {
    let client = Client::default();
    for path in ["/d/b", "/d/a/x", "/d/a/y/z", "/d/a-b", "/d/_h", "/d/_i/j", "/d/a/_k", "/e"] {
        client.ask(&format!("PUT {path} value=1")).await;
    }
    client.ask("PUT /d/empty dir=true").await;
    let all =
        ["/d/a/", "/d/a/x=1", "/d/a/y/", "/d/a/y/z=1", "/d/a-b=1", "/d/b=1", "/d/empty/"].map(str::to_owned);
    assert_eq!(client.tree("/d").await, all);
    let (_, listed) = client.ask("GET /d ").await;
    let keys: Vec<&str> = listed["node"]["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|node| node["key"].as_str().unwrap())
        .collect();
    assert_eq!(keys, ["/d/a", "/d/a-b", "/d/b", "/d/empty"]);
    assert_eq!(listed["node"]["nodes"][0].get("nodes"), None);
    assert_eq!(client.tree("/d/_i").await, ["/d/_i/j=1"]);
    assert_eq!(client.tree("").await.len(), 2 + all.len());
}

/// The listing is read in pages, and must leave out the rest of a subdirectory without its siblings.
#[tokio::test]
async fn a_listing_of_many_keys_is_complete() {
    let client = Client::default();
    for child in 0..700 {
        client.ask(&format!("PUT /d/a/{child} value=1")).await;
        client.ask(&format!("PUT /d/{child} value=1")).await;
    }
    client.ask("PUT /d/a-b value=1").await;
    client.ask("PUT /d/a0 value=1").await;
    assert_eq!(client.ask("GET /d ").await.1["node"]["nodes"].as_array().unwrap().len(), 703);
    assert_eq!(client.tree("/d").await.len(), 1403);
}

#[tokio::test]
async fn deleting_a_directory_deletes_only_what_is_below_it() {
    let client = Client::default();
    for path in ["/d/a/b", "/d/_c", "/d-", "/d0"] {
        client.ask(&format!("PUT {path} value=1")).await;
    }
    let (status, deleted) = client.ask("DELETE /d recursive=true").await;
    assert_eq!(status, StatusCode::OK);
    assert_eq!(deleted["node"], json!({"key": "/d", "dir": true, "modifiedIndex": 6, "createdIndex": 2}));
    assert_eq!(client.tree("").await, ["/d-=1", "/d0=1"]);
    client.ask("PUT /e dir=true").await;
    assert_eq!(client.ask("DELETE /e dir=true").await.0, StatusCode::OK);
    assert_eq!(client.ask("GET /d ").await.0, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn names_in_order_are_the_index_of_their_creation() {
    let client = Client::default();
    for value in 2..5 {
        let (status, created) = client.ask(&format!("POST /q value={value}")).await;
        assert_eq!(status, StatusCode::CREATED);
        assert_eq!(created["node"]["key"], format!("/q/{value:020}"));
        assert_eq!(created["node"]["createdIndex"], value);
    }
}

/// The member tried the same transaction for ever.
#[tokio::test]
async fn a_key_that_the_view_does_not_have_ends_a_write() {
    let client = Client::default();
    client.ask(&format!("PUT /q/{:020} value=1", 3)).await;
    let (status, error) = client.ask("POST /q value=2").await;
    assert_eq!((status.as_u16(), &error["cause"]), (412, &"/q/00000000000000000003".into()));
    for key in ["__etcd_v2/both", "__etcd_v2/both/"] {
        client.member.put(key);
    }
    assert_eq!(client.ask("PUT /both value=1").await.1["errorCode"], 105);
}

/// A deletion was refused when the quota was exceeded, so that clients could not free space.
#[tokio::test]
async fn nodes_can_be_deleted_when_there_is_no_space_left() {
    let client = Client::default();
    client.ask("PUT /a value=1").await;
    client.ask("PUT /d/b value=1").await;
    client.member.fill();
    assert_eq!(client.ask("PUT /c value=1").await.0, StatusCode::FORBIDDEN);
    let mut events = client.watch("/", "stream=true&recursive=true").await;
    assert_eq!(client.ask("DELETE /a ").await.0, StatusCode::OK);
    assert_eq!(client.ask("DELETE /d recursive=true").await.0, StatusCode::OK);
    assert_eq!(next(&mut events).await, "delete /a");
    assert_eq!(next(&mut events).await, "delete /d");
    assert!(client.tree("").await.is_empty());
}

/// A client that decided by an older state must decide again.
#[tokio::test]
async fn a_write_starts_over_if_another_client_was_faster() {
    let client = Client::default();
    let faster = |request: &'static str| {
        let rival = Client::default();
        *client.member.rival.lock().unwrap() = Some(Box::new(move |member: &Fake| {
            let rival = Client { member: member.clone(), ..rival.clone() };
            rival.ask(request).now_or_never().expect("the fake member never waits");
        }));
    };
    client.ask("PUT /a value=1").await;
    faster("PUT /a value=2");
    assert_eq!(client.ask("PUT /a prevValue=1&value=3").await.1["cause"], "[1 != 2]");
    faster("PUT /b/c value=1");
    assert_eq!(client.ask("PUT /b prevExist=false&value=1").await.1["errorCode"], 105);
    faster("PUT /b/d value=1");
    assert_eq!(client.ask("PUT /b/d prevExist=false&value=1").await.1["errorCode"], 105);
    faster("POST /q value=first");
    client.ask("POST /q value=second").await;
    let queue = client.tree("/q").await;
    assert!(queue[0].ends_with("=first") && queue[1].ends_with("=second"), "{queue:?}");
    client.ask("DELETE /b/c ").await;
    client.ask("DELETE /b/d ").await;
    faster("PUT /b/e value=1");
    assert_eq!(client.ask("DELETE /b dir=true").await.1["errorCode"], 108);
    faster("DELETE /b recursive=true");
    client.ask("PUT /b/f value=1").await;
    assert_eq!(client.tree("/b").await, ["/b/f=1"]);
}

#[tokio::test]
async fn a_watcher_receives_what_concerns_its_node() {
    let client = Client::default();
    client.ask("PUT /d/a value=1").await;
    let mut own = client.watch("/d/a", "stream=true").await;
    let mut below = client.watch("/d", "stream=true&recursive=true").await;
    let mut directory = client.watch("/d", "stream=true").await;
    for request in [
        "PUT /d/a value=2",
        "PUT /d/_hidden value=1",
        "PUT /d/a refresh=true&ttl=9",
        "PUT /d/b/c prevExist=false&value=1",
        "PUT /e value=1",
        "DELETE /d/b/c prevValue=1",
        "DELETE /d recursive=true",
    ] {
        let (status, _) = client.ask(request).await;
        assert!(status.is_success(), "{request}");
    }
    assert_eq!([next(&mut own).await, next(&mut own).await], ["set /d/a", "delete /d"]);
    for expected in ["set /d/a", "create /d/b/c", "compareAndDelete /d/b/c", "delete /d"] {
        assert_eq!(next(&mut below).await, expected);
    }
    assert_eq!(next(&mut directory).await, "delete /d");
}

#[tokio::test]
async fn a_wait_from_the_past_returns_one_event_unless_it_was_compacted() {
    let client = Client::default();
    for value in 2..6 {
        client.ask(&format!("PUT /a value={value}")).await;
    }
    let mut events = client.watch("/a", "waitIndex=3").await;
    let event: Value = serde_json::from_slice(&events.next().await.unwrap()).unwrap();
    assert_eq!((&event["node"]["value"], &event["prevNode"]["value"]), (&"3".into(), &"2".into()));
    assert_eq!(events.next().await, None);
    client.member.compact(4);
    let (status, error) = client.ask("GET /a wait=true&waitIndex=4").await;
    assert_eq!((status.as_u16(), &error["errorCode"]), (400, &401.into()));
    assert_eq!(error["cause"], "the requested history has been cleared [5/4]");
    // Regression: the response was empty.
    let (_, error) = client.ask("GET /a wait=true&waitIndex=1").await;
    assert_eq!(error["cause"], "the requested history has been cleared [5/1]");
    let mut events = client.watch("/a", "waitIndex=5").await;
    assert_eq!(next(&mut events).await, "set /a");
}

#[tokio::test]
async fn nodes_disappear_with_their_lease() {
    let client = Client::default();
    let mut events = client.watch("/", "stream=true&recursive=true").await;
    let (_, created) = client.ask("PUT /a value=1&ttl=5").await;
    assert_eq!(created["node"]["ttl"], 5);
    client.member.end_lease(client.member.last_lease());
    assert_eq!([next(&mut events).await, next(&mut events).await], ["set /a", "expire /a"]);

    client.ask("PUT /d dir=true&ttl=5").await;
    let first = client.member.last_lease();
    client.ask("PUT /d/e value=1&ttl=99").await;
    let mut below = client.watch("/d/e", "").await;
    client.ask("PUT /d prevExist=true&ttl=9").await;
    assert!(client.member.revoked().contains(&first), "the old lease is not needed any more");
    assert_eq!(client.tree("/d").await, ["/d/e=1"]);
    client.member.end_lease(client.member.last_lease());
    assert_eq!(next(&mut below).await, "expire /d");
    for expected in ["set /d", "set /d/e", "update /d", "expire /d"] {
        assert_eq!(next(&mut events).await, expected);
    }
    assert!(client.tree("").await.is_empty());
}

/// Regression: a refused deletion ended the watch that serves all waiters.
#[tokio::test(start_paused = true)]
async fn waiters_get_their_changes_while_a_refused_expiry_is_repeated() {
    let client = Client::default();
    let mut events = client.watch("/", "stream=true&recursive=true").await;
    client.ask("PUT /d dir=true&ttl=5").await;
    assert_eq!(next(&mut events).await, "set /d");
    client.member.refuse_next_write(fake::refusal(api::status::REQUEST_TOO_MANY_REQUESTS), false);
    client.member.end_lease(client.member.last_lease());
    while client.member.will_refuse() {
        tokio::task::yield_now().await;
    }
    client.ask("PUT /a value=1").await;
    assert_eq!([next(&mut events).await, next(&mut events).await], ["set /a", "expire /d"]);
}

/// A directory must also disappear if no member watched when its lease ended.
#[tokio::test]
async fn directories_without_their_lease_are_found_at_the_start() {
    let client = Client::default();
    client.ask("PUT /d dir=true&ttl=5").await;
    client.member.end_lease(client.member.last_lease());
    client.ask("PUT /e dir=true&ttl=5").await;
    let mut events = client.watch("/d", "").await;
    assert_eq!(next(&mut events).await, "expire /d");
    assert_eq!(client.tree("").await, ["/e/"]);
}

#[tokio::test]
async fn responses_carry_the_position() {
    let client = Client::default();
    let response = client.respond("PUT /a value=1").await;
    for (name, value) in
        [("x-etcd-index", "2"), ("x-raft-index", "7"), ("x-raft-term", "2"), ("x-etcd-cluster-id", "ab")]
    {
        assert_eq!(response.headers()[name], value, "{name}");
    }
    assert_eq!(client.member.position().cluster, 0xab);
    assert_eq!(client.respond("GET /b ").await.headers()["x-etcd-index"], "2");
    assert_eq!(client.respond("PATCH /b ").await.status(), StatusCode::METHOD_NOT_ALLOWED);
}
