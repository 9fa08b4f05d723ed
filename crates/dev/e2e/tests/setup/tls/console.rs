//! The calls of the console on a port that requires client certificates.

use e2e::Target;

use etcd_rs_e2e as e2e;

use super::certificates::Certificates;
use super::server::{Server, ours};

/// The header that the page adds to its calls.
const CONSOLE: &str = "Etcd-Rs-Console: 1\r\n";
const REFUSED: &str = "CommonName of client sending a request against gateway will be ignored";

/// Regression: the gateway refused every call with a client certificate, so the console had no login.
#[tokio::test]
async fn the_console_logs_in_with_a_password_and_never_with_the_certificate() {
    let certificates = Certificates::make();
    let root = certificates.named("root");
    for has_console in [true, false] {
        let flags = [certificates.client_side(), vec![format!("--console={has_console}")]].concat();
        let server = Server::start(Target::Binary, &flags).await;
        for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
            server.says(&ours(), &root, line);
        }
        let send = |method: &str, path: &str, headers: &str, body: &str| {
            let head = format!("{method} /v3/{path} HTTP/1.0\r\nHost: localhost\r\n{headers}");
            let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
            certificates.send(&server.endpoint(), &request, &certificates.shown("root"))
        };
        let list_users = |headers: &str| send("POST", "auth/user/list", headers, "{}");
        assert!(list_users("").contains(REFUSED));
        if !has_console {
            assert!(list_users(CONSOLE).contains(REFUSED));
            continue;
        }
        assert!(list_users(CONSOLE).contains("etcdserver: user name is empty"));

        let login = send("POST", "auth/authenticate", CONSOLE, r#"{"name":"root","password":"secret"}"#);
        let login: serde_json::Value = serde_json::from_str(login.split_once("\r\n\r\n").unwrap().1).unwrap();
        let token = format!("Authorization: {}\r\n", login["token"].as_str().unwrap());
        assert!(list_users(&format!("{CONSOLE}{token}")).contains(r#""users":["root"]"#));
        assert!(list_users(&token).contains(REFUSED));

        // A browser sends the header for a page of another origin only if this response allows it.
        let asks = "Origin: https://other.example\r\nAccess-Control-Request-Headers: etcd-rs-console\r\n";
        let preflight = send("OPTIONS", "auth/authenticate", asks, "").to_lowercase();
        let allowed = "access-control-allow-headers: accept, content-type, authorization\r\n";
        assert!(preflight.contains(allowed), "{preflight}");
    }
}
