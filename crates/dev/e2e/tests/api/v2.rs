//! The v2 API: sends the same random requests to etcd-rs and to a real etcd that still has it, and compares
//! all responses.
//!
//! Indexes are compared relative to the first write. A failure prints its seed; `ETCD_RS_SEED=N` runs an
//! additional one.

mod clients;
mod deletes;
mod limits;

use std::time::Duration;

use api::authpb::{Permission, permission};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use e2e::random::Source;
use e2e::{Http, Member, Session, Settings, Target, run_alone};
use serde_json::Value;

use etcd_rs_e2e as e2e;

/// etcd 3.5 has the API, too, but returns an internal error instead of some others. 3.6 removed it.
const COMPARED_BEFORE: &str = "3.5";
const REQUESTS: usize = 400;
const FORM: &str = "Content-Type: application/x-www-form-urlencoded";

/// A member with the v2 API, and the index of its first write.
struct Server {
    member: Member,
    base: i64,
}

/// A status, the index in the headers, and the body.
#[derive(Debug, PartialEq)]
struct Answer(u16, i64, Value);

impl Server {
    async fn start(target: Target) -> Self {
        let settings = Settings { flags: &["--enable-v2=true"], ..Settings::default() };
        let mut server = Self { member: Member::start_with(target, settings).await, base: 0 };
        let first = server.ask("PUT", "/first", "value=1").await;
        server.base = first.2["node"]["createdIndex"].as_i64().expect("a created node");
        server
    }

    /// Sends a request in which `{N}` stands for the index of the Nth write.
    async fn send(&self, method: &str, path: &str, form: &str) -> Http {
        let index = |text: &str| match text.split_once('{') {
            Some((before, rest)) => {
                let (number, after) = rest.split_once('}').expect("a closing brace");
                let number: i64 = number.parse().expect("a number");
                format!("{before}{}{after}", number + self.base)
            }
            None => text.to_owned(),
        };
        let path = format!("/v2/keys{path}");
        let form = index(form);
        if matches!(method, "PUT" | "POST") {
            Http::send(&self.member, method, &path, &[FORM], &form).await
        } else {
            Http::send(&self.member, method, &format!("{path}?{form}"), &[], "").await
        }
    }

    async fn ask(&self, method: &str, path: &str, form: &str) -> Answer {
        self.answer(self.send(method, path, form).await).await
    }

    async fn answer(&self, response: Http) -> Answer {
        let header = |name: &str| {
            let line = response.headers.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
            line.map(str::to_owned)
        };
        assert_eq!(header("content-type").as_deref(), Some("application/json"), "{}", response.headers);
        assert!(header("x-etcd-cluster-id").is_some(), "{}", response.headers);
        assert_eq!(header("x-raft-term").is_some(), response.status < 300, "{}", response.headers);
        let index = header("x-etcd-index").expect("an index").parse().expect("a number");
        let status = response.status;
        let mut body = serde_json::from_str(&response.body().await).unwrap_or_default();
        self.mask(&mut body);
        Answer(status, self.relative(index), body)
    }

    /// Index 0 stands for none.
    fn relative(&self, index: i64) -> i64 {
        if index == 0 { i64::MIN } else { index - self.base }
    }

    /// Makes indexes relative, and masks times.
    fn mask(&self, value: &mut Value) {
        match value {
            Value::Object(fields) => {
                for (name, field) in fields {
                    match (&**name, field.as_i64()) {
                        ("modifiedIndex" | "createdIndex" | "index", Some(index)) => {
                            *field = self.relative(index).into();
                        }
                        ("ttl", _) => *field = "some".into(),
                        ("expiration", _) => {
                            *field = field.as_str().is_some_and(|time| time.ends_with('Z')).into();
                        }
                        _ => self.mask(field),
                    }
                }
            }
            Value::Array(nodes) => {
                nodes.iter_mut().for_each(|node| self.mask(node));
                nodes.sort_by_key(|node| node["key"].to_string());
            }
            Value::String(text) => *text = self.masked(text),
            _ => {}
        }
    }

    /// Names in order and failed comparisons contain indexes.
    fn masked(&self, text: &str) -> String {
        let word = |word: &str| match word.parse::<i64>() {
            Ok(number) if word.len() == 20 || text.starts_with('[') => format!("<{}>", self.relative(number)),
            _ => word.to_owned(),
        };
        text.split_inclusive(['/', ' ', '[', ']'])
            .map(|part| {
                let end = part.trim_end_matches(['/', ' ', '[', ']']).len();
                format!("{}{}", word(&part[..end]), &part[end..])
            })
            .collect()
    }
}

/// Returns a random request. `writes` is the number of writes so far.
fn request(random: &mut Source, writes: u64) -> (&'static str, String, String) {
    let mut pick = |from: &[&'static str]| from[usize::try_from(random.below(from.len() as u64)).unwrap()];
    let method = pick(&["GET", "GET", "HEAD", "PUT", "PUT", "PUT", "PUT", "PUT", "POST", "DELETE", "DELETE"]);
    let mut path = String::new();
    for _ in 0..pick(&["", "1", "22", "22", "333"]).len() {
        path.push_str(pick(&["/a", "/a", "/b", "/b", "/_h", "/c%20d", "/-"]));
    }
    let values = ["value=v", "value=w", "value=a%26b+%C3%A4", "", "value="];
    let mut form = vec![pick(&values).to_owned()];
    let flags = [
        "dir=true",
        "dir=true",
        "dir=false",
        "recursive=true",
        "recursive=true",
        "quorum=true",
        "sorted=true",
        "prevExist=true",
        "prevExist=true",
        "prevExist=false",
        "prevValue=v",
        "prevValue=w",
        "ttl=10000",
        "ttl=",
        "refresh=true",
        "noValueOnSuccess=true",
        "",
        "",
        "",
        "",
    ];
    let wrong = [
        "dir=x",
        "recursive",
        "ttl=x",
        "prevIndex=x",
        "prevValue=",
        "prevExist=2",
        "refresh=x",
        "wait=true",
        "value=%zz",
        "quorum=x",
        "waitIndex=-1",
        "noValueOnSuccess=x",
    ];
    for _ in 0..3 {
        form.push(pick(&flags).to_owned());
    }
    if random.below(6) == 0 {
        form.push(format!("prevIndex={{{}}}", writes.saturating_sub(random.below(4))));
    }
    if random.below(12) == 0 {
        let wrong = wrong[usize::try_from(random.below(wrong.len() as u64)).unwrap()];
        if !(wrong == "wait=true" && method == "GET") {
            form.push(wrong.to_owned());
        }
    }
    (method, path, form.join("&"))
}

async fn compare(seed: u64) {
    let (ours, real) = tokio::join!(Server::start(Target::Binary), Server::start(Target::Real));
    let mut random = Source::new(seed);
    let mut writes = 0;
    for number in 0..REQUESTS {
        let (method, path, form) = request(&mut random, writes);
        let (one, other) = tokio::join!(ours.ask(method, &path, &form), real.ask(method, &path, &form));
        assert_eq!(one, other, "seed {seed}, request {number}: {method} {path} {form}");
        writes = writes.max(u64::try_from(one.1).unwrap_or_default());
        if number % 10 == 0 {
            // The write wakes both if there was no earlier event.
            let path = ["/w", "/a", "/b"][number / 10 % 3];
            let from = writes.saturating_sub(random.below(20));
            let wait = format!("wait=true&waitIndex={{{from}}}");
            let waiting = tokio::join!(ours.send("GET", path, &wait), real.send("GET", path, &wait));
            for method in ["DELETE", "PUT"] {
                let woken = tokio::join!(
                    ours.ask(method, path, "recursive=true&value=v"),
                    real.ask(method, path, "recursive=true&value=v")
                );
                assert_eq!(woken.0, woken.1, "seed {seed}, request {number}: {method} {path}");
                writes = writes.max(u64::try_from(woken.0.1).unwrap_or_default());
            }
            let events = tokio::join!(ours.answer(waiting.0), real.answer(waiting.1));
            assert_eq!(events.0, events.1, "seed {seed}, request {number}: GET {path} {wait}");
        }
    }
}

#[test]
fn etcd_rs_and_a_real_etcd_return_the_same() {
    if Target::Real.is_before(COMPARED_BEFORE, "the v2 API") {
        let each = (1..=3).chain(crate::extra_seed()).map(compare);
        run_alone(async { drop(futures_util::future::join_all(each).await) });
    }
}

/// Requests to the other routes in their order: user and password, method, path and body.
const SCRIPT: &[(&str, &str, &str, &str)] = &[
    ("", "GET", "/auth/enable", ""),
    ("", "HEAD", "/auth/enable", ""),
    ("", "GET", "/auth/enable/", ""),
    ("", "GET", "/auth/nothing", ""),
    ("", "GET", "/auth/users", ""),
    ("", "GET", "/auth/users/", ""),
    ("", "POST", "/auth/users", ""),
    ("", "GET", "/auth/users/a/b", ""),
    ("", "GET", "/auth/roles", ""),
    ("", "PUT", "/auth/enable", ""),
    ("", "DELETE", "/auth/enable", ""),
    // Users.
    ("", "PUT", "/auth/users/alice", ""),
    ("", "PUT", "/auth/users/alice", "{"),
    ("", "PUT", "/auth/users/alice", "null"),
    ("", "PUT", "/auth/users/alice", r#"{"user":"bob","password":"a"}"#),
    ("", "PUT", "/auth/users/alice", r#"{"user":"alice"}"#),
    ("", "PUT", "/auth/users/alice", r#"{"user":"alice","grant":["r"]}"#),
    ("", "PUT", "/auth/users/alice", r#"{"user":"alice","password":"a"} trailing"#),
    ("", "GET", "/auth/users/alice", ""),
    ("", "PUT", "/auth/users/alice", r#"{"user":"alice"}"#),
    ("", "PUT", "/auth/users/alice", r#"{"user":"alice"}"#),
    ("", "PUT", "/auth/users/alice", r#"{"user":"alice","password":"a"}"#),
    ("", "PUT", "/auth/users/alice", r#"{"user":"alice","password":"a","roles":["r"]}"#),
    ("", "PUT", "/auth/users/alice", r#"{"user":"alice","grant":["r","q"]}"#),
    ("", "PUT", "/auth/users/alice", r#"{"user":"alice","grant":["r"]}"#),
    ("", "PUT", "/auth/users/alice", r#"{"user":"alice","revoke":["x"]}"#),
    ("", "PUT", "/auth/users/alice", r#"{"user":"alice","revoke":["x"],"roles":["q"]}"#),
    ("", "GET", "/auth/users/alice", ""),
    ("", "GET", "/auth/users", ""),
    ("", "PUT", "/auth/users/alice", r#"{"user":"alice","revoke":["q"]}"#),
    ("", "PUT", "/auth/users/bob", r#"{"user":"bob","password":"b","roles":["z","r","z"]}"#),
    ("", "PUT", "/auth/users/bob", r#"{"user":"bob"}"#),
    ("", "DELETE", "/auth/users/carol", ""),
    ("", "GET", "/auth/users/carol", ""),
    // Roles.
    ("", "PUT", "/auth/roles/r", r#"{"role":"q"}"#),
    ("", "PUT", "/auth/roles/root", r#"{"role":"root"}"#),
    ("", "PUT", "/auth/roles/r", r#"{"role":"r","grant":{"kv":{"read":["/a"]}}}"#),
    ("", "PUT", "/auth/roles/r", r#"{"role":"r","permissions":{"kv":{"read":["/b","/a/*"]}}}"#),
    ("", "PUT", "/auth/roles/r", r#"{"role":"r"}"#),
    ("", "PUT", "/auth/roles/r", r#"{"role":"r","grant":{"kv":{"read":["/b"]}}}"#),
    ("", "PUT", "/auth/roles/r", r#"{"role":"r","grant":{"kv":{"write":["/a/*"]}}}"#),
    ("", "PUT", "/auth/roles/r", r#"{"role":"r","revoke":{"kv":{"write":["/x"]}}}"#),
    ("", "PUT", "/auth/roles/r", r#"{"role":"r","revoke":{"kv":{}},"permissions":{"kv":{"read":["/c"]}}}"#),
    (
        "",
        "PUT",
        "/auth/roles/r",
        r#"{"role":"r","revoke":{"kv":{"read":["/c"]}},"permissions":{"kv":{"read":["/c"]}}}"#,
    ),
    ("", "PUT", "/auth/roles/s", r#"{"role":"s","grant":{}}"#),
    ("", "GET", "/auth/roles/s", ""),
    ("", "DELETE", "/auth/roles/s", ""),
    ("", "DELETE", "/auth/roles/s", ""),
    ("", "DELETE", "/auth/roles/root", ""),
    ("", "GET", "/auth/roles/root", ""),
    ("", "GET", "/auth/roles/", ""),
    ("", "GET", "/auth/roles/none", ""),
    ("", "GET", "/auth/users/alice", ""),
    // Authentication.
    ("", "PUT", "/auth/users/root", r#"{"user":"root","password":"r"}"#),
    ("", "PUT", "/auth/enable", ""),
    ("", "PUT", "/auth/enable", ""),
    ("root:r", "PUT", "/auth/enable", ""),
    ("", "GET", "/auth/enable", ""),
    ("", "GET", "/auth/users", ""),
    ("alice:a", "GET", "/auth/users", ""),
    ("root:r", "GET", "/auth/users", ""),
    ("root:r", "GET", "/auth/roles", ""),
    ("root:r", "DELETE", "/auth/users/root", ""),
    ("", "PUT", "/keys/a/b", "value=1"),
    ("", "PUT", "/keys/c", "value=1"),
    ("root:r", "PUT", "/auth/roles/guest", r#"{"role":"guest","revoke":{"kv":{"write":["/*"]}}}"#),
    ("", "PUT", "/keys/c", "value=2"),
    ("", "GET", "/keys/c", ""),
    ("", "GET", "/keys/?recursive=true&sorted=true", ""),
    ("", "GET", "/keys", ""),
    ("alice:a", "GET", "/keys/a/b", ""),
    ("alice:a", "PUT", "/keys/a/b", "value=2"),
    ("alice:a", "GET", "/keys/a/b?recursive=true", ""),
    ("alice:a", "GET", "/keys/a", ""),
    ("alice:a", "GET", "/keys/a/", ""),
    ("alice:a", "DELETE", "/keys/a?recursive=true", ""),
    ("alice:a", "GET", "/keys/b", ""),
    ("alice:a", "GET", "/keys/b?recursive=true", ""),
    ("alice:a", "GET", "/keys/c", ""),
    ("alice:wrong", "GET", "/keys/a/b", ""),
    ("nobody:a", "GET", "/keys/a/b", ""),
    ("alice:a", "GET", "/keys/a/b?recursive=x", ""),
    ("root:r", "DELETE", "/keys/a?recursive=true", ""),
    ("alice:a", "GET", "/members", ""),
    ("alice:a", "DELETE", "/members/1", ""),
    ("", "POST", "/members", ""),
    // Members.
    ("root:r", "DELETE", "/members/1", ""),
    ("root:r", "DELETE", "/members/x", ""),
    ("root:r", "DELETE", "/members", ""),
    ("root:r", "PUT", "/members/1", r#"{"peerURLs":["http://127.0.0.1:1"]}"#),
    ("root:r", "POST", "/members", r#"{"peerURLs":["OWN"]}"#),
    ("", "HEAD", "/members", ""),
    ("", "GET", "/members/x", ""),
    ("", "POST", "/machines", ""),
    ("", "POST", "/stats/store", ""),
    ("", "GET", "/stats/x", ""),
    ("", "GET", "/", ""),
    ("root:r", "DELETE", "/auth/enable", ""),
    ("", "DELETE", "/auth/enable", ""),
    ("", "DELETE", "/auth/users/root", ""),
];

/// The status and the body of a response, without what differs between servers.
async fn respond(member: &Member, (user, method, path, body): (&str, &str, &str, &str)) -> (u16, Value) {
    let credentials = format!("Authorization: Basic {}", STANDARD.encode(user));
    let kind = if path.starts_with("/keys") { FORM } else { "Content-Type: application/json" };
    let headers = if user.is_empty() { vec![kind] } else { vec![kind, &*credentials] };
    let body = body.replace("OWN", member.peer_url());
    let response = Http::send(member, method, &format!("/v2{path}"), &headers, &body).await;
    let status = response.status;
    let text = response.body().await;
    let mut body = serde_json::from_str(&text).unwrap_or(Value::String(text));
    without_own(&mut body);
    (status, body)
}

fn without_own(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| {
                !["index", "modifiedIndex", "createdIndex", "id", "clientURLs", "peerURLs"].contains(&&**name)
            });
            fields.values_mut().for_each(without_own);
        }
        Value::Array(items) => items.iter_mut().for_each(without_own),
        _ => {}
    }
}

#[test]
fn users_roles_and_members_are_served_as_in_etcd() {
    if !Target::Real.is_before(COMPARED_BEFORE, "the v2 API") {
        return;
    }
    run_alone(async {
        let settings = || Settings { flags: &["--enable-v2=true"], ..Settings::default() };
        let (ours, real) = tokio::join!(
            Member::start_with(Target::Binary, settings()),
            Member::start_with(Target::Real, settings())
        );
        let mut different = Vec::new();
        for request in SCRIPT {
            let (one, other) = tokio::join!(respond(&ours, *request), respond(&real, *request));
            if one != other {
                different.push(format!("{request:?}\n  etcd-rs: {one:?}\n  etcd:    {other:?}"));
            }
        }
        assert!(different.is_empty(), "{}", different.join("\n"));
    });
}

/// Expired nodes and their watchers, on both.
#[test]
fn nodes_with_a_time_to_live_expire() {
    let body = async |target| {
        let server = Server::start(target).await;
        let watch = server.send("GET", "", "wait=true&recursive=true&stream=true").await;
        let below = server.send("GET", "/d/e", "wait=true").await;
        server.ask("PUT", "/d/e", "value=1").await;
        server.ask("PUT", "/f", "value=1&ttl=1").await;
        server.ask("PUT", "/d", "dir=true&prevExist=true&ttl=5").await;
        let mut events = watch;
        let mut said = Vec::new();
        while said.len() < 5 {
            let line = tokio::time::timeout(Duration::from_secs(60), events.line()).await.expect("an event");
            let event: Value = serde_json::from_str(&line).expect("JSON");
            said.push(format!(
                "{} {}",
                event["action"].as_str().unwrap(),
                event["node"]["key"].as_str().unwrap()
            ));
        }
        assert_eq!(said, ["set /d/e", "set /f", "update /d", "expire /f", "expire /d"]);
        assert_eq!(server.answer(below).await.2["action"], "set");
        assert_eq!(server.ask("GET", "/d/e", "").await.0, 404);
    };
    run_alone(body(Target::Binary));
    if Target::Real.is_before(COMPARED_BEFORE, "the v2 API") {
        run_alone(body(Target::Real));
    }
}

/// Without the flag the paths do not exist.
#[test]
fn the_api_is_off_by_default() {
    run_alone(async {
        let member = Member::start(Target::InProcess).await;
        assert_eq!(Http::send(&member, "GET", "/v2/keys", &[], "").await.status, 404);
    });
}

/// The v2 API must not be a way around the permissions for its keys.
#[test]
fn permissions_for_keys_apply_to_the_v2_api() {
    run_alone(async {
        let server = Server::start(Target::Binary).await;
        server.ask("PUT", "/open", "value=SECRET").await;
        server.ask("PUT", "/open", "dir=true").await;
        server.ask("PUT", "/closed/a", "value=1").await;
        let admin = Session::anonymous(&server.member);
        admin.add_user("alice", "secret").await;
        admin.add_role("open").await;
        admin.grant_role("alice", "open").await;
        let key = "__etcd_v2/open/".into();
        let range_end = "__etcd_v2/open0".into();
        let perm_type = permission::Type::Readwrite.into();
        admin.permit("open", Permission { perm_type, key, range_end }).await;
        admin.enable("secret").await;
        // The passwords are `secret` and `wrong`.
        let [alice, wrong] =
            ["YWxpY2U6c2VjcmV0", "YWxpY2U6d3Jvbmc="].map(|code| format!("Authorization: Basic {code}"));
        let root = "Authorization: Basic cm9vdDpzZWNyZXQ=";
        for (user, method, path, status) in [
            (&*alice, "PUT", "/open/a/b", 201),
            (&alice, "GET", "/open/a/b", 200),
            (&alice, "GET", "/open?recursive=true", 200),
            (&alice, "DELETE", "/open/a?recursive=true", 200),
            (&alice, "GET", "/open/none", 404),
            (&alice, "GET", "/closed/a", 401),
            (&alice, "GET", "/closed/a?wait=true", 401),
            (&alice, "GET", "/", 401),
            (&alice, "PUT", "/closed/a", 401),
            (&alice, "DELETE", "/open?recursive=true", 401),
            (&wrong, "GET", "/open", 401),
            ("Accept: */*", "GET", "/open", 401),
            ("Accept: */*", "PUT", "/open/a", 401),
            (root, "GET", "/closed/a", 200),
            (root, "PUT", "/closed/a", 200),
        ] {
            let url = format!("/v2/keys{path}");
            let response = Http::send(&server.member, method, &url, &[user, FORM], "value=2").await;
            assert_eq!(response.status, status, "{method} {path} by {user}");
        }
        // Regression: a recursive wait showed the file that had the path of the permitted directory.
        for (user, sees_file) in [(root, true), (&alice, false)] {
            let wait = "/v2/keys/open?wait=true&recursive=true&waitIndex=1";
            let event = Http::send(&server.member, "GET", wait, &[user], "").await.body().await;
            assert!(event.contains(r#""key":"/open""#) && event.contains("SECRET") == sees_file, "{event}");
        }
        // Once the v2 API has users of its own, a request needs the permission of both.
        let json = "Content-Type: application/json";
        for (user, method, path, body, status) in [
            (&*alice, "PUT", "/auth/enable", "", 401),
            (&alice, "PUT", "/auth/users/root", r#"{"user":"root","password":"secret"}"#, 401),
            (root, "PUT", "/auth/users/root", r#"{"user":"root","password":"secret"}"#, 201),
            (root, "PUT", "/auth/enable", "", 200),
            (&alice, "GET", "/keys/open", "", 401),
            (
                root,
                "PUT",
                "/auth/users/alice",
                r#"{"user":"alice","password":"secret","roles":["guest"]}"#,
                200,
            ),
            (&alice, "GET", "/keys/open", "", 200),
            (&alice, "GET", "/keys/closed/a", "", 401),
            ("Accept: */*", "GET", "/keys/open", "", 401),
        ] {
            let response =
                Http::send(&server.member, method, &format!("/v2{path}"), &[user, json], body).await;
            assert_eq!(response.status, status, "{method} {path} by {user}");
        }
    });
}
