//! Users and roles: what they let a client do. Their routes are compared with a real etcd's elsewhere.

use futures_util::{FutureExt as _, StreamExt as _};
use http::StatusCode;

use super::{Client, next};

impl Client {
    async fn status(&self, user: &str, request: &str) -> u16 {
        self.respond_to(user, request).await.status().as_u16()
    }
}

/// A service with authentication, whose user `alice` may read and write below `/open`.
async fn protected() -> Client {
    let client = Client::default();
    for request in [
        "PUT /closed value=1",
        "PUT /open/a value=1",
        r#"PUT /v2/auth/roles/open {"role":"open","permissions":{"kv":{"read":["/open/*"],"write":["/open/*"]}}}"#,
        r#"PUT /v2/auth/users/alice {"user":"alice","password":"a","roles":["open"]}"#,
        r#"PUT /v2/auth/users/root {"user":"root","password":"r"}"#,
        "PUT /v2/auth/enable ",
        r#"PUT /v2/auth/roles/guest {"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}"#,
    ] {
        let user = if request.contains("guest") { "root:r" } else { "" };
        assert!(client.respond_to(user, request).await.status().is_success(), "{request}");
    }
    client
}

#[tokio::test]
async fn a_role_permits_its_paths_only() {
    let client = protected().await;
    for (user, request, status) in [
        ("alice:a", "GET /open/a ", 200),
        ("alice:a", "PUT /open/b value=1", 201),
        ("alice:a", "GET /closed ", 401),
        ("alice:a", "PUT /closed value=1", 401),
        ("alice:a", "DELETE /open recursive=true", 401),
        ("alice:a", "GET / recursive=true", 401),
        ("alice:wrong", "GET /open/a ", 401),
        ("nobody:a", "GET /open/a ", 401),
        ("", "GET /open/a ", 401),
        ("root:r", "GET /closed ", 200),
        ("alice:a", "PUT /v2/auth/enable ", 401),
        ("alice:a", "GET /v2/auth/users ", 401),
        ("alice:a", "POST /v2/members ", 401),
        ("", "GET /v2/auth/enable ", 200),
    ] {
        assert_eq!(client.status(user, request).await, status, "{request} as {user:?}");
    }
}

/// The path of the node decides, and not how the request spells it.
#[tokio::test]
async fn a_path_through_a_permitted_directory_permits_nothing_else() {
    let client = protected().await;
    for path in ["/open/../closed", "/open/%2e%2e/closed", "/open//..//closed", "/open/%2E./closed"] {
        assert_eq!(client.status("alice:a", &format!("GET {path} ")).await, 401, "{path}");
    }
    assert_eq!(client.status("alice:a", "GET /closed/../open/a ").await, 200);
}

#[tokio::test]
async fn users_and_roles_are_no_nodes() {
    let client = protected().await;
    let response = client.respond_to("root:r", "GET / recursive=true").await;
    assert_eq!(response.status(), StatusCode::OK);
    let crate::Body::Full(body) = response.into_body() else { panic!("a listing is complete") };
    let listed = String::from_utf8(body.to_vec()).unwrap();
    assert!(listed.contains("/open/a") && !listed.contains("alice") && !listed.contains("hash"), "{listed}");
    assert_eq!(client.status("root:r", "GET //users/alice ").await, 404);
}

/// Regression: a waiter outlived the permission of its user.
#[tokio::test]
async fn a_waiter_ends_with_its_permission() {
    for (change, goes_on) in [
        (r#"PUT /v2/auth/users/alice {"user":"alice","revoke":["open"]}"#, false),
        (r#"PUT /v2/auth/roles/open {"role":"open","revoke":{"kv":{"read":["/open/*"]}}}"#, false),
        ("DELETE /v2/auth/roles/open ", false),
        ("DELETE /v2/auth/users/alice ", false),
        (r#"PUT /v2/auth/roles/open {"role":"open","revoke":{"kv":{"write":["/open/*"]}}}"#, true),
        (r#"PUT /v2/auth/users/alice {"user":"alice","password":"new"}"#, true),
        ("DELETE /v2/auth/enable ", true),
    ] {
        // A waiter that starts in the past reads the history, which may be ahead of the notification.
        for form in ["stream=true", "stream=true&waitIndex=4"] {
            let client = protected().await;
            let mut events = client.watch_as("alice:a", "/open/a", form).await;
            if !form.contains("waitIndex") {
                tokio::task::yield_now().await;
                assert!(events.next().now_or_never().is_none());
            }
            for request in [change, "PUT /open/a value=2"] {
                assert_eq!(client.status("root:r", request).await, 200, "{request}");
            }
            assert_eq!(events.next().await.is_some(), goes_on, "{change} {form}");
        }
    }
}

#[tokio::test]
async fn enabling_authentication_ends_only_the_waiters_that_are_not_known_to_be_permitted() {
    let client = Client::default();
    let mut guest = client.watch("/a", "stream=true").await;
    let mut unverified = client.watch_as("root:wrong", "/a", "stream=true").await;
    for request in [r#"PUT /v2/auth/users/root {"user":"root","password":"r"}"#, "PUT /v2/auth/enable "] {
        assert!(client.respond(request).await.status().is_success(), "{request}");
    }
    assert_eq!(unverified.next().await, None);
    client.ask("PUT /a value=1").await;
    assert_eq!(next(&mut guest).await, "set /a");
    assert_eq!(client.status("root:r", "DELETE /v2/auth/roles/guest ").await, 200);
    assert_eq!(guest.next().await, None);
}

/// A change of accounts must not send an idle waiter to the history since its last event, which is compacted.
#[tokio::test]
async fn an_idle_waiter_keeps_its_place_when_accounts_change() {
    let client = Client::default();
    let mut quiet = client.watch("/quiet", "stream=true").await;
    let mut all = client.watch("/", "stream=true&recursive=true").await;
    for _ in 0..=crate::recent_changes::CHANGES_MAX + 2 {
        client.ask("PUT /busy value=1").await;
        next(&mut all).await;
        tokio::task::yield_now().await;
        assert!(quiet.next().now_or_never().is_none());
    }
    client.member.compact(10);
    client.ask(r#"PUT /v2/auth/users/root {"user":"root","password":"r"}"#).await;
    tokio::task::yield_now().await;
    assert!(quiet.next().now_or_never().is_none());
    client.ask("PUT /quiet value=1").await;
    assert_eq!(next(&mut quiet).await, "set /quiet");
}
