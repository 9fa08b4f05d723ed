//! `--listen-metrics-urls`: a separate port for metrics and health.

use std::net::SocketAddr;
use std::time::Duration;

use etcd_rs_server::{Config, Server};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::common::{config, own_address, raw};

/// Longer than any step here takes, and shorter than the minute after which an unfinished connection is
/// closed.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Requests a path and returns the whole response.
pub(crate) async fn get(address: SocketAddr, path: &str) -> String {
    let mut socket = TcpStream::connect(address).await.expect("the server listens");
    let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).await.expect("the server reads the request");
    let mut answer = String::new();
    socket.read_to_string(&mut answer).await.expect("text");
    answer
}

#[tokio::test(flavor = "multi_thread")]
async fn the_metrics_port_serves_only_metrics_and_health() {
    let dir = tempfile::tempdir().unwrap();
    let address = own_address();
    let listen_metrics_urls = vec![format!("http://{address}")];
    let server = Server::start(Config { listen_metrics_urls, ..config(dir.path()) }).await.unwrap();
    let metrics = get(address, "/metrics").await;
    assert!(metrics.starts_with("HTTP/1.1 200") && metrics.contains("\netcd_server_has_leader 1\n"));
    let health = get(address, "/health").await;
    assert!(health.starts_with("HTTP/1.1 200") && health.contains(r#""health":"true""#), "{health}");
    assert!(!metrics.contains("access-control"), "no CORS headers on this port: {metrics}");
    assert!(get(address, "/version").await.starts_with("HTTP/1.1 404"));
    assert!(get(server.client_addresses()[0], "/metrics").await.starts_with("HTTP/1.1 200"));
    server.shutdown().await.unwrap();
}

/// Connections that never read their response could fill the small connection limit of this port. Health
/// probes must still be answered.
#[tokio::test(flavor = "multi_thread")]
async fn connections_that_never_read_do_not_block_health_probes() {
    let dir = tempfile::tempdir().unwrap();
    let address = own_address();
    let listen_metrics_urls = vec![format!("http://{address}")];
    let server = Server::start(Config { listen_metrics_urls, ..config(dir.path()) }).await.unwrap();
    let mut open = Vec::new();
    for _ in 0..40 {
        let mut connection = raw::Connection::open(address).await;
        // Setting 4 is INITIAL_WINDOW_SIZE; 0 keeps the server from sending a response.
        connection.send(raw::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]).await;
        connection.begin_call(1, "/metrics").await;
        open.push(connection);
    }
    let health =
        tokio::time::timeout(TEST_TIMEOUT, get(address, "/health")).await.expect("the probe is accepted");
    assert!(health.starts_with("HTTP/1.1 200"), "{health}");
    server.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_embedded_member_uses_the_settings_beside_its_config() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { value_cache_bytes: Some(65_536), ..config(dir.path()) };
    let server = Server::start(config).await.unwrap();
    let metrics = get(server.client_addresses()[0], "/metrics").await;
    assert!(metrics.contains("\netcd_rs_value_cache_limit_bytes 65536\n"), "{metrics}");
    server.shutdown().await.unwrap();
}
