//! The calls of the console on a port that requires client certificates.

use e2e::Target;

use etcd_rs_e2e as e2e;

use super::certificates::Certificates;
use super::server::{Server, ours};

/// The header that the page adds to its calls.
const CONSOLE: &str = "Etcd-Rs-Console: 1\r\n";
/// The header with which a browser confirms that the page has the origin of the member.
const OWN_PAGE: &str = "Sec-Fetch-Site: same-origin\r\n";
const REFUSED: &str = "CommonName of client sending a request against gateway will be ignored";

/// Regression: the gateway refused every call with a client certificate, so the console had no login.
#[tokio::test]
async fn only_the_page_of_the_console_logs_in_with_the_certificate() {
    let certificates = Certificates::make();
    let root = certificates.named("root");
    for has_console in [true, false] {
        let flags =
            [certificates.client_side(), vec![format!("--console={has_console}"), "--cors=*".to_owned()]]
                .concat();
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
        assert!(list_users(OWN_PAGE).contains(REFUSED));
        let page = format!("{CONSOLE}{OWN_PAGE}");
        if !has_console {
            assert!(list_users(&page).contains(REFUSED));
            continue;
        }
        assert!(list_users(&page).contains(r#""users":["root"]"#));
        let survey = |headers: &str| {
            let request = format!("GET /console/members.json HTTP/1.0\r\nHost: localhost\r\n{headers}\r\n");
            certificates.send(&server.endpoint(), &request, &certificates.shown("root"))
        };
        assert!(survey(&page).contains("voters"));
        for headers in ["", OWN_PAGE, CONSOLE, &format!("{page}Via: x\r\n")] {
            assert!(survey(headers).contains("etcdserver: user name is empty"), "{headers}");
        }
        let sites = ["cross-site", "same-site", "none"].map(|site| format!("Sec-Fetch-Site: {site}\r\n"));
        let proxies = ["Forwarded", "Via", "X-Forwarded-For", "X-Real-IP"];
        let proxied = proxies.map(|name| format!("{OWN_PAGE}{name}: x\r\n"));
        for headers in sites.into_iter().chain(proxied).chain([String::new()]) {
            let response = list_users(&format!("{CONSOLE}{headers}"));
            assert!(response.contains("etcdserver: user name is empty"), "{headers}{response}");
        }

        let login = send("POST", "auth/authenticate", CONSOLE, r#"{"name":"root","password":"secret"}"#);
        let login: serde_json::Value = serde_json::from_str(login.split_once("\r\n\r\n").unwrap().1).unwrap();
        let token = format!("Authorization: {}\r\n", login["token"].as_str().unwrap());
        assert!(list_users(&format!("{CONSOLE}{token}")).contains(r#""users":["root"]"#));
        assert!(survey(&format!("{CONSOLE}{token}")).contains("voters"));
        assert!(list_users(&token).contains(REFUSED));

        // A browser sends the header for a page of another origin only if this response allows it. Not even `--cors=*` does.
        let asks = "Origin: https://other.example\r\nAccess-Control-Request-Headers: etcd-rs-console\r\n";
        let preflight = send("OPTIONS", "auth/authenticate", asks, "").to_lowercase();
        let allowed = "access-control-allow-headers: accept, content-type, authorization\r\n";
        assert!(preflight.contains(allowed), "{preflight}");
    }
}
