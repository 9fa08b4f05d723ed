//! Open streams when users and roles change: they last exactly as long as their user may read their keys.

use api::authpb::Permission;
use api::etcdserverpb as pb;
use api::etcdserverpb::watch_request::RequestUnion;
use api::status;
use api::v3electionpb::{LeaderRequest, LeaderResponse};
use e2e::{
    Http, Member, Session, Settings, Shell, Target, Watcher, delete, each_target, eventually, prefix_end,
    put, revision, run_alone,
};
use etcd_rs_e2e as e2e;
use futures_util::{StreamExt as _, stream};
use tonic::{Code, Streaming};

use crate::websocket::JsonSocket;

const DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
const PASSWORD: &str = "pw";
/// The users that [`revoke`] deprives of their permission.
const REVOKED: [&str; 4] = ["ann", "bob", "cy", "eve"];

fn on(key: &'static str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.into(), ..Default::default() }
}

fn readable(prefix: &'static str) -> Permission {
    Permission { key: prefix.into(), range_end: prefix_end(prefix), ..Default::default() }
}

/// Adds users that may read the prefix through a role of their name. `kept` has a second role, and all may read `open`.
async fn add_users(member: &Member, prefix: &'static str) -> Session {
    let admin = Session::anonymous(member);
    for (role, prefix) in [("second", prefix), ("open", "open")] {
        admin.add_role(role).await;
        admin.permit(role, readable(prefix)).await;
    }
    for name in REVOKED.into_iter().chain(["kept"]) {
        admin.add_user(name, PASSWORD).await;
        admin.add_role(name).await;
        admin.permit(name, readable(prefix)).await;
        admin.grant_role(name, name).await;
        admin.grant_role(name, "open").await;
    }
    admin.grant_role("kept", "second").await;
    admin.enable(PASSWORD).await;
    Session::login(member, "root", PASSWORD).await
}

/// Ends the permission in each of the four ways. `kept` loses one role, and its token by a new password.
async fn revoke(root: &Session, prefix: &'static str) {
    let mut auth = root.auth();
    let Permission { key, range_end, .. } = readable(prefix);
    for name in ["ann", "kept"] {
        auth.user_revoke_role(pb::AuthUserRevokeRoleRequest { name: name.into(), role: name.into() })
            .await
            .unwrap();
    }
    let permission = pb::AuthRoleRevokePermissionRequest { role: "bob".into(), key, range_end };
    auth.role_revoke_permission(permission).await.unwrap();
    root.delete_role("cy").await;
    auth.user_delete(pb::AuthUserDeleteRequest { name: "eve".into() }).await.unwrap();
    let password = pb::AuthUserChangePasswordRequest {
        name: "kept".into(),
        password: "new".into(),
        ..Default::default()
    };
    auth.user_change_password(password).await.unwrap();
}

/// A request with the metadata of Go's client.
fn as_in_go<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("client-api-version", "3.7".parse().unwrap());
    request
}

/// Opens a stream as Go's client does. Also returns the responses to the creations.
async fn watch_as_in_go(
    session: &Session,
    keys: &[&'static str],
    start_revision: i64,
) -> (Streaming<pb::WatchResponse>, Vec<pb::WatchResponse>) {
    let creations = Vec::from_iter(keys.iter().map(|key| {
        let create = pb::WatchCreateRequest { start_revision, ..on(key) };
        pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    }));
    let request = as_in_go(stream::iter(creations).chain(stream::pending()));
    let mut responses = session.watch().watch(request).await.unwrap().into_inner();
    let mut created = Vec::new();
    for _ in keys {
        created.push(responses.message().await.unwrap().unwrap());
    }
    (responses, created)
}

async fn observe(session: &Session) -> Streaming<LeaderResponse> {
    session.election().observe(as_in_go(LeaderRequest { name: "app".into() })).await.unwrap().into_inner()
}

async fn leader(observer: &mut Streaming<LeaderResponse>) -> bytes::Bytes {
    observer.message().await.unwrap().unwrap().kv.unwrap().value
}

async fn start(flags: &'static [&'static str]) -> Member {
    Member::start_with(Target::Binary, Settings { flags, ..Settings::default() }).await
}

each_target! {
    ours + proxy;

    /// Regression: a watch outlived the permission of its user.
    async fn a_watch_ends_with_its_permission(member) {
        let root = add_users(&member, "app/").await;
        let mut revoked = Vec::new();
        for name in REVOKED {
            // The proxy shares one watch between these two.
            let session = Session::login(&member, name, PASSWORD).await;
            for _ in 0..2 {
                let (mut watcher, created) = Watcher::open_by(&session, on("app/key")).await;
                assert!(!created.canceled && !watcher.create(on("open")).await.canceled);
                revoked.push((name, watcher, created.watch_id));
            }
        }
        let (mut kept, _) = Watcher::open_by(&Session::login(&member, "kept", PASSWORD).await, on("app/key")).await;
        revoke(&root, "app/").await;
        for (name, watcher, watch_id) in &mut revoked {
            let canceled = watcher.next().await;
            assert!(canceled.canceled && !canceled.created, "{name}: {canceled:?}");
            assert_eq!((canceled.watch_id, &*canceled.cancel_reason), (*watch_id, DENIED));
        }
        for key in ["app/key", "open"] {
            root.kv().put(put(key, "1")).await.unwrap();
        }
        kept.events(1).await;
        for (name, mut watcher, _) in revoked {
            let next = watcher.next().await;
            let keys = Vec::from_iter(next.events.iter().flat_map(|event| &event.kv).map(|kv| &kv.key[..]));
            assert!(if name == "eve" { next.cancel_reason == DENIED } else { keys == [b"open"] }, "{name}: {next:?}");
        }
    }

    /// Regression: Go's client ignores the reason of a cancellation, so its watch closed without an error.
    async fn the_stream_of_a_go_client_ends_so_that_it_resumes_or_is_refused(member) {
        let root = add_users(&member, "app/").await;
        let ann = Session::login(&member, "ann", PASSWORD).await;
        let (mut ended, _) = watch_as_in_go(&ann, &["app/key", "open"], 0).await;
        let (mut unaffected, _) = watch_as_in_go(&Session::login(&member, "ann", PASSWORD).await, &["open"], 0).await;
        let (mut kept, _) = watch_as_in_go(&Session::login(&member, "kept", PASSWORD).await, &["app/key"], 0).await;
        let before = revision(root.kv().put(put("other", "")).await.unwrap().get_ref().header.as_ref());
        revoke(&root, "app/").await;
        root.kv().put(put("app/key", "1")).await.unwrap();
        let end = loop {
            match ended.message().await {
                Ok(progress) => assert!(progress.is_some_and(|next| next.events.is_empty() && !next.canceled)),
                Err(end) => break end,
            }
        };
        assert_eq!(end.code(), Code::Unavailable, "{end:?}");
        assert_eq!(kept.message().await.unwrap().unwrap().events.len(), 1);

        let (_, created) = watch_as_in_go(&ann, &["app/key", "open"], before + 1).await;
        assert_eq!(Vec::from_iter(created.iter().map(|response| &*response.cancel_reason)), [DENIED, ""]);
        root.grant_role("ann", "second").await;
        let (mut resumed, _) = watch_as_in_go(&ann, &["app/key"], before + 1).await;
        assert_eq!(resumed.message().await.unwrap().unwrap().events.len(), 1);
        root.kv().put(put("open", "1")).await.unwrap();
        assert_eq!(unaffected.message().await.unwrap().unwrap().events.len(), 1);
    }

    /// A quiet watch would otherwise resume at a revision that may be compacted.
    async fn a_go_client_is_told_its_progress_before_its_stream_ends(member) {
        let root = add_users(&member, "app/").await;
        let ann = Session::login(&member, "ann", PASSWORD).await;
        let (mut ended, created) = watch_as_in_go(&ann, &["app/key", "open"], 0).await;
        let (mut witness, _) = Watcher::open_by(&root, on("other")).await;
        let last = revision(root.kv().put(put("other", "")).await.unwrap().get_ref().header.as_ref());
        witness.events(1).await;
        revoke(&root, "app/").await;
        for created in created {
            let progress = ended.message().await.unwrap().unwrap();
            assert!(progress.events.is_empty() && !progress.canceled, "{progress:?}");
            assert_eq!((progress.watch_id, revision(progress.header.as_ref())), (created.watch_id, last));
        }
        assert_eq!(ended.message().await.unwrap_err().code(), Code::Unavailable);
    }

    /// Regression: an observer outlived the permission of its user, and failed at the next election without its token.
    async fn an_observer_ends_with_its_permission(member) {
        member.put("app/1", "first").await;
        let root = add_users(&member, "app/").await;
        let mut revoked = observe(&Session::login(&member, "ann", PASSWORD).await).await;
        let mut kept = observe(&Session::login(&member, "kept", PASSWORD).await).await;
        assert_eq!([leader(&mut revoked).await, leader(&mut kept).await], ["first"; 2]);
        revoke(&root, "app/").await;
        root.kv().put(put("app/1", "proclaimed")).await.unwrap();
        assert_eq!(revoked.message().await.unwrap_err().message(), status::PERMISSION_DENIED.text());
        assert_eq!(leader(&mut kept).await, "proclaimed");
        root.kv().put(put("app/2", "second")).await.unwrap();
        root.kv().delete_range(delete("app/1", "")).await.unwrap();
        assert_eq!(leader(&mut kept).await, "second");
    }

    /// Regression: anonymous streams went on after `auth enable`.
    async fn enabling_authentication_ends_anonymous_streams(member) {
        member.put("app/1", "first").await;
        let (mut watcher, _) = Watcher::open(&member, on("app/1")).await;
        let root = add_users(&member, "app/").await;
        root.kv().put(put("app/1", "secret")).await.unwrap();
        let end = loop {
            match watcher.end().await {
                Ok(progress) => assert!(progress.is_some_and(|next| next.events.is_empty() && !next.canceled)),
                Err(end) => break end,
            }
        };
        assert_eq!(end.code(), Code::Unavailable, "{end:?}");
    }
}

#[test]
fn json_websocket_and_v2_watches_end_with_their_permission_and_outlive_their_token() {
    run_alone(async {
        let member = start(&["--enable-v2", "--bcrypt-cost=4", "--auth-token-ttl=2"]).await;
        let v2 = async |method, path: &str, headers: &[&str]| {
            Http::send(&member, method, &format!("/v2/keys/{path}"), headers, "").await
        };
        let wait = "a?wait=true&stream=true";
        let anonymous = v2("GET", wait, &[]).await;
        add_users(&member, "__etcd_v2/").await;
        assert_eq!(anonymous.body().await, "");
        // The key is `__etcd_v2/a`.
        let create = r#"{"create_request":{"key":"X19ldGNkX3YyL2E="}}"#;
        let mut streams = Vec::new();
        for name in ["ann", "kept"] {
            let header = format!("Authorization: {}", member.authenticate(name, PASSWORD).await.unwrap());
            let mut json = Http::send(&member, "POST", "/v3/watch", &[&header], create).await;
            let mut socket = JsonSocket::open(&member, "/v3/watch", &format!("{header}\r\n"));
            assert!(
                !json.line().await.contains("canceled") && socket.ask(create)["result"]["canceled"].is_null()
            );
            let waiter = v2("GET", wait, &[&header]).await;
            assert_eq!(waiter.status, 200);
            streams.push((name, json, socket, waiter));
        }
        // A request renews its token, so each probe needs a new one.
        eventually("expired tokens", async || {
            let probe = Session::login(&member, "root", PASSWORD).await;
            tokio::time::sleep(std::time::Duration::from_millis(2500)).await;
            probe.kv().range(e2e::get("a")).await.err()
        })
        .await;
        let admin = Shell::ours(&member).with(&["--user=root:pw"]);
        admin.says(&["user", "revoke-role", "ann", "ann"]);
        admin.says(&["user", "revoke-role", "kept", "kept"]);
        admin.says(&["put", "__etcd_v2/a", ""]);
        for (name, mut json, mut socket, mut waiter) in streams {
            let expected = if name == "ann" { DENIED } else { "X19ldGNkX3YyL2E=" };
            for line in [json.line().await, socket.read().to_string()] {
                assert!(line.contains(expected), "{name}: {line}");
            }
            assert_eq!(waiter.line().await.is_empty(), name == "ann");
        }
    });
}

#[test]
fn the_watch_of_etcdctl_with_a_password_resumes_when_authentication_is_enabled() {
    // The client of etcd 3.4 never logs in once it has found authentication disabled.
    if !Target::Real.is_since("3.7", "a login when a watch resumes") {
        return;
    }
    run_alone(async {
        let member = start(&["--bcrypt-cost=4"]).await;
        member.put("app/key", "before").await;
        let watch = Shell::theirs(&member).with(&["--user=ann:pw"]).start(&["watch", "app/key", "--rev=1"]);
        assert_eq!(watch.lines(3), ["PUT", "app/key", "before"]);
        member.put("other", "").await;
        add_users(&member, "app/").await.kv().put(put("app/key", "after")).await.unwrap();
        let lines =
            std::iter::repeat_with(|| watch.line()).filter(|line| !line.starts_with("progress notify"));
        assert_eq!(Vec::from_iter(lines.take(3)), ["PUT", "app/key", "after"]);
    });
}

#[test]
fn the_command_line_names_a_lost_permission() {
    run_alone(async {
        let member = start(&["--bcrypt-cost=4"]).await;
        member.put("app/key", "before").await;
        let root = add_users(&member, "app/").await;
        let watch = Shell::ours(&member).with(&["--user=ann:pw"]).start(&["watch", "app/key", "--rev=1"]);
        assert_eq!(watch.lines(3), ["PUT", "app/key", "before"]);
        revoke(&root, "app/").await;
        let (exit, _, errors) = watch.ended().await;
        assert!(!exit.success() && errors.concat().contains(status::PERMISSION_DENIED.text()), "{errors:?}");
    });
}
