//! Logins by certificate over JSON and by URI, and the certificate in the audit log.

use std::process::Command;

use e2e::{Target, eventually};
use serde_json::{Value, json};

use etcd_rs_e2e as e2e;

use super::certificates::Certificates;
use super::server::{Server, ours};

const URI: &str = "spiffe://example.org/shop";
const WRITTEN: &str = "\"revision\"";
const NOBODY: &str = "user name is empty";
const DENIED: &str = "permission denied";

async fn start(certificates: &Certificates, flags: &[&str]) -> Server {
    let mut all = certificates.client_side();
    all.extend([format!("--audit-log={}", certificates.path("audit.log")), "--bcrypt-cost=4".to_owned()]);
    all.extend(flags.iter().map(|flag| (*flag).to_owned()));
    Server::start(Target::Binary, &all).await
}

/// Enables authentication, with a user who has no password and may write keys that begin with a slash.
fn enable(server: &Server, certificates: &Certificates, user: &str) {
    for line in [
        "user add root:secret",
        "role add app",
        "role grant-permission app readwrite --prefix /",
        &format!("user add {user} --no-password"),
        &format!("user grant-role {user} app"),
        "auth enable",
    ] {
        server.says(&ours(), &certificates.known(), line);
    }
}

fn post(
    server: &Server,
    certificates: &Certificates,
    name: &str,
    path: &str,
    headers: &str,
    body: &str,
) -> String {
    let request = format!("POST {path} HTTP/1.0\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len());
    certificates.send(&server.endpoint(), &request, &certificates.shown(name))
}

/// Waits for a line of the audit log with these fields.
async fn audited(certificates: &Certificates, fields: Value) {
    let has_fields =
        |line: &Value| fields.as_object().unwrap().iter().all(|(name, value)| line[name] == *value);
    eventually(&fields.to_string(), async || {
        let log = certificates.read("audit.log");
        log.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()).find(has_fields)
    })
    .await;
}

#[tokio::test]
async fn without_the_flag_json_refuses_a_named_certificate_as_etcd_does() {
    let certificates = Certificates::make();
    for target in [Target::Binary, Target::Real] {
        let server = Server::start(target, &certificates.client_side()).await;
        enable(&server, &certificates, "etcd");
        let response = post(&server, &certificates, "etcd", "/v3/kv/put", "", r#"{"key":"Lw=="}"#);
        assert!(response.contains("CommonName of client"), "{response}");
    }
}

/// Regression: Patroni failed on a cluster of `init`, and nothing named the flag.
#[tokio::test]
async fn the_log_names_the_flag_for_a_refused_certificate_at_a_bounded_rate() {
    const REQUESTS: usize = 30;
    let certificates = Certificates::make();
    let server = start(&certificates, &[]).await;
    certificates.named("patroni");
    let list = || post(&server, &certificates, "patroni", "/v3/cluster/member/list", "", "{}");
    assert!(list().contains("members"));
    enable(&server, &certificates, "patroni");
    assert_eq!(server.lines("--json-cert-auth"), [""; 0]);
    for _ in 0..REQUESTS {
        assert!(list().contains("CommonName of client"));
    }
    // This line follows all others.
    assert!(!server.ask(&ours(), &certificates.known(), "get k --user=root:wrong").status.success());
    eventually("the last line", async || server.lines("login failed").pop()).await;
    let lines = server.lines("--json-cert-auth");
    assert!((1..REQUESTS).contains(&lines.len()) && lines[0].contains("patroni"), "{lines:?}");
}

#[tokio::test]
async fn a_certificate_names_the_user_over_json_unless_it_may_be_lent() {
    let certificates = Certificates::make();
    let server = start(&certificates, &["--json-cert-auth", "--enable-v2"]).await;
    server.says(&ours(), &certificates.named("ann"), "put open 1");
    audited(&certificates, json!({"key": "open", "certificate": "ann", "user": null})).await;
    enable(&server, &certificates, "ann");
    let login = post(
        &server,
        &certificates,
        "ann",
        "/v3/auth/authenticate",
        "",
        r#"{"name":"root","password":"secret"}"#,
    );
    let login: Value = serde_json::from_str(login.split_once("\r\n\r\n").unwrap().1).unwrap();
    let token = format!("Authorization: {}\r\n", login["token"].as_str().unwrap());
    for (headers, key, expected) in [
        ("", "Lw==", WRITTEN),
        ("", "YQ==", DENIED),
        (&token, "YQ==", WRITTEN),
        (&format!("{token}Via: x\r\n"), "YQ==", WRITTEN),
        ("Authorization: wrong\r\n", "Lw==", "invalid auth token"),
        ("Host: localhost\r\nOrigin: https://localhost\r\n", "Lw==", NOBODY),
        ("Origin: null\r\n", "Lw==", "--cors does not name"),
        ("X-Forwarded-For: x\r\n", "Lw==", NOBODY),
    ] {
        let response =
            post(&server, &certificates, "ann", "/v3/kv/put", headers, &json!({"key": key}).to_string());
        assert!(response.contains(expected), "{headers}{response}");
    }
    audited(&certificates, json!({"key": "/", "certificate": "ann", "user": "ann", "via": "json"})).await;
    audited(&certificates, json!({"key": "a", "certificate": "ann", "user": "root"})).await;
    certificates.named("root");
    for (headers, status) in [("", " 201 "), ("Sec-Fetch-Site: cross-site\r\n", " 401 ")] {
        let response = post(&server, &certificates, "root", "/v2/keys/queue?value=1", headers, "");
        assert!(response.contains(status), "{headers}{response}");
    }
}

#[tokio::test]
async fn the_only_uri_of_a_certificate_names_a_user_that_exists() {
    for kind in ["cn", "uri"] {
        let certificates = Certificates::make();
        let server = start(&certificates, &["--json-cert-auth", &format!("--client-cert-user={kind}")]).await;
        enable(&server, &certificates, URI);
        // The response and the name in the audit log, without and with the flag.
        for (key, subject, uris, by_cn, by_uri) in [
            ("/only", "O=shop", URI, (NOBODY, URI), (WRITTEN, URI)),
            ("/both", "CN=eve", URI, (DENIED, "eve"), (WRITTEN, URI)),
            ("/unknown", "CN=root", "spiffe://example.org/new", (WRITTEN, "root"), (WRITTEN, "root")),
            ("/two", "CN=eve", &format!("{URI},URI:{URI}2"), (DENIED, "eve"), (DENIED, "eve")),
            ("/relative", "CN=eve", "root", (DENIED, "eve"), (DENIED, "eve")),
        ] {
            certificates.openssl(&format!(
                "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout uri.key -out uri.crt \
                 -CA ca.crt -CAkey ca.key -subj /{subject} -addext subjectAltName=URI:{uris}"
            ));
            let (expected, name) = if kind == "uri" { by_uri } else { by_cn };
            let mut flags = certificates.trusting();
            flags.push(format!("--cert={}", certificates.path("uri.crt")));
            flags.push(format!("--key={}", certificates.path("uri.key")));
            let output = server.ask(&ours(), &flags, &format!("put {key} 1 -w json"));
            let grpc = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            let json = post(&server, &certificates, "uri", "/v3/kv/put", "", r#"{"key":"Lw=="}"#);
            assert!(grpc.contains(expected) && json.contains(expected), "{kind} {key}: {grpc}{json}");
            audited(&certificates, json!({"key": key, "certificate": name})).await;
        }
    }
}

#[tokio::test]
async fn patroni_elects_a_leader_with_a_certificate_and_no_password() {
    let certificates = Certificates::make();
    let server = start(&certificates, &["--json-cert-auth"]).await;
    certificates.named("patroni");
    enable(&server, &certificates, "patroni");
    // Patroni repeats a refused call for ever.
    let output = Command::new("timeout")
        .args(["120", "/usr/bin/python3", "-c", include_str!("patroni.py"), &server.endpoint()])
        .args(["ca.crt", "patroni.crt", "patroni.key"].map(|name| certificates.path(name)))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    audited(&certificates, json!({"event": "delete", "key": "/service/main/leader", "user": "patroni"}))
        .await;
}
