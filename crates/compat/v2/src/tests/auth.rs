//! Users and roles: what they let a client do. Their routes are compared with a real etcd's elsewhere.

use http::StatusCode;

use super::Client;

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
