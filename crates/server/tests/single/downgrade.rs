//! Downgrades of the cluster: validation, effects and cancelling.

use std::path::Path;
use std::time::Duration;

use api::etcdserverpb as pb;
use api::etcdserverpb::downgrade_request::DowngradeAction::{Cancel, Enable, Validate};
use api::status;
use etcd_rs_server::{Config, Server};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::common::{Client, Status, config, own_address};

/// Starts a member with a known peer address.
async fn start(dir: &Path) -> (Server, String) {
    let address = own_address().to_string();
    let listen_peer_urls = vec![format!("http://{address}")];
    (Server::start(Config { listen_peer_urls, ..config(dir) }).await.expect("the member starts"), address)
}

/// Requests `/downgrade/enabled` from the peer port. Returns the status line, whether the response has the
/// cluster ID, and the body.
async fn told(address: &str, method: &str) -> (String, bool, String) {
    let mut socket = TcpStream::connect(address).await.expect("the server listens");
    let request =
        format!("{method} /downgrade/enabled HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).await.expect("the server reads the request");
    let mut answer = String::new();
    socket.read_to_string(&mut answer).await.expect("a response");
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
    let status = head.lines().next().expect("a status line").to_owned();
    (status, head.to_lowercase().contains("x-etcd-cluster-id: cdf818194e3a8c32"), body.to_owned())
}

fn enabled_is(word: &str) -> (String, bool, String) {
    ("HTTP/1.1 200 OK".to_owned(), true, word.to_owned())
}

async fn downgrade(client: &Client, action: i32, target: &str) -> Result<String, Status> {
    let request = pb::DowngradeRequest { action, version: target.to_owned() };
    let answer = client.call::<pb::DowngradeResponse>("/etcdserverpb.Maintenance/Downgrade", &request).await;
    answer.map(|answer| answer.version)
}

async fn status(client: &Client) -> pb::StatusResponse {
    client.call("/etcdserverpb.Maintenance/Status", &pb::StatusRequest {}).await.expect("a status")
}

async fn enabled(client: &Client) -> Option<String> {
    let info = status(client).await.downgrade_info.expect("every status has it");
    assert_eq!(info.enabled, !info.target_version.is_empty());
    info.enabled.then_some(info.target_version)
}

/// Waits until the cluster has this version.
async fn cluster_is(client: &Client, version: &str) {
    let waited = async {
        let mut interval = tokio::time::interval(Duration::from_millis(20));
        while status(client).await.storage_version != version {
            interval.tick().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), waited).await.expect("the version changes");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_downgrade_is_validated_enabled_and_cancelled() {
    let dir = tempfile::tempdir().unwrap();
    let (server, peer) = start(dir.path()).await;
    let client = Client::connect(&server).await;
    assert_eq!(told(&peer, "GET").await, enabled_is("false"));
    assert_eq!(told(&peer, "POST").await.0, "HTTP/1.1 405 Method Not Allowed");
    let validate = Validate.into();
    let enable = Enable.into();
    let cancel = Cancel.into();
    for (target, expected) in [
        ("x", status::WRONG_DOWNGRADE_VERSION_FORMAT),
        ("3.7", status::INVALID_DOWNGRADE_TARGET_VERSION),
        ("3.5.0", status::INVALID_DOWNGRADE_TARGET_VERSION),
    ] {
        for action in [validate, enable] {
            let refused = downgrade(&client, action, target).await.unwrap_err();
            assert!(refused.is(expected), "{target}: {refused:?}");
        }
    }
    let refused = downgrade(&client, 9, "3.6").await.unwrap_err();
    assert!(refused.is(status::UNKNOWN_METHOD), "{refused:?}");
    let nothing_to_cancel = downgrade(&client, cancel, "").await;
    assert_eq!(nothing_to_cancel.as_deref(), Ok("3.7"));
    assert_eq!(downgrade(&client, validate, "3.6.0").await.as_deref(), Ok("3.7"));
    assert_eq!(enabled(&client).await, None);

    assert_eq!(downgrade(&client, enable, "3.6").await.as_deref(), Ok("3.7"));
    cluster_is(&client, "3.6.0").await;
    server.shutdown().await.unwrap();
    let (server, peer) = start(dir.path()).await;
    let client = Client::connect(&server).await;
    assert_eq!(told(&peer, "GET").await, enabled_is("true"));
    assert_eq!(enabled(&client).await.as_deref(), Some("3.6.0"), "the downgrade survives a restart");
    let refused = downgrade(&client, enable, "3.5").await.unwrap_err();
    assert!(refused.is(status::DOWNGRADE_IN_PROCESS), "{refused:?}");

    assert_eq!(downgrade(&client, cancel, "").await.as_deref(), Ok("3.6"));
    assert_eq!(enabled(&client).await, None);
    assert_eq!(told(&peer, "GET").await, enabled_is("false"));
    cluster_is(&client, "3.7.0").await;
    server.shutdown().await.unwrap();
}
