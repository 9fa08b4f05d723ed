//! Access of web pages to the client port: CORS and the host whitelist.

use etcd_rs_server::{Config, Server};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::common::config;

/// Sends a request with these `Host` and `Origin` headers, and returns the whole response.
async fn ask(server: &Server, line: &str, host: &str, origin: &str) -> String {
    let mut socket = TcpStream::connect(server.client_addresses()[0]).await.expect("the server listens");
    let origin = if origin.is_empty() { String::new() } else { format!("origin: {origin}\r\n") };
    let body = if line.starts_with("POST /v3") { r#"{"key":"YQ=="}"# } else { "" };
    let request =
        format!("{line} HTTP/1.0\r\nhost: {host}\r\n{origin}content-length: {}\r\n\r\n{body}", body.len());
    socket.write_all(request.as_bytes()).await.expect("the server reads the request");
    let mut answer = String::new();
    socket.read_to_string(&mut answer).await.expect("text");
    answer
}

/// Regression: any page could read keys, and could write them even if `--cors` named another page.
#[tokio::test(flavor = "multi_thread")]
async fn a_foreign_page_is_refused_before_anything_runs() {
    let dir = tempfile::tempdir().unwrap();
    for cors in [Vec::new(), vec!["http://admin.example".to_owned()]] {
        let server = Server::start(Config { cors, enable_v2: true, ..config(dir.path()) }).await.unwrap();
        for line in [
            "POST /v3/kv/put",
            "POST /v3beta/kv/put",
            "POST /etcdrs/v1/space",
            "POST /v2/keys/a",
            "OPTIONS /v3/kv/put",
            "GET /metrics",
        ] {
            for (host, origin) in [
                ("127.0.0.1:2379", "http://news.example"),
                ("localhost:2379", "http://localhost:3000"),
                ("localhost:2379", "null"),
                ("rebound.example:2379", "http://rebound.example:2379"),
            ] {
                let answer = ask(&server, line, host, origin).await;
                assert!(answer.starts_with("HTTP/1.0 403 ") && answer.contains("--cors"), "{line}: {answer}");
                assert!(!answer.to_lowercase().contains("access-control"), "{answer}");
            }
        }
        for (host, origin) in [
            ("balancer.example", ""),
            ("localhost:2379", "http://localhost:2379"),
            ("10.0.0.1", "http://10.0.0.1"),
        ] {
            let answer = ask(&server, "POST /v3/kv/range", host, origin).await;
            assert!(answer.contains(r#""revision":"1""#), "{host}: {answer}");
        }
        server.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_origin_that_cors_names_may_write_and_read() {
    let dir = tempfile::tempdir().unwrap();
    for (cors, allowed) in [("*", "*"), ("http://a.example:80", "http://a.example")] {
        let server =
            Server::start(Config { cors: vec![cors.to_owned()], ..config(dir.path()) }).await.unwrap();
        for line in ["OPTIONS /v3/kv/put", "POST /v3/kv/put"] {
            let answer = ask(&server, line, "any.example", "http://a.example").await;
            assert!(answer.starts_with("HTTP/1.0 200 OK"), "{answer}");
            assert!(answer.contains(&format!("Access-Control-Allow-Origin: {allowed}\r\n")), "{answer}");
            assert!(
                answer.contains("Access-Control-Allow-Methods: POST, GET, OPTIONS, PUT, DELETE\r\n"),
                "{answer}"
            );
        }
        server.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_is_not_on_the_whitelist_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let host_whitelist = vec!["etcd.example".to_owned()];
    let server = Server::start(Config { host_whitelist, ..config(dir.path()) }).await.unwrap();
    let known = ask(&server, "GET /version", "etcd.example:2379", "").await;
    assert!(known.starts_with("HTTP/1.0 200 OK") && known.contains("etcdserver"), "{known}");
    let other = ask(&server, "GET /version", "evil.example:2379", "").await;
    assert!(other.starts_with("HTTP/1.0 421 "), "{other}");
    assert!(
        other.contains("but the Host header was unrecognized.") && other.contains("\"evil.example\""),
        "{other}"
    );
    assert!(!other.contains("etcdserver"), "{other}");
    server.shutdown().await.unwrap();
}
