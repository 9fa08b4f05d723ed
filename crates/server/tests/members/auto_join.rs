//! Members with `--auto-join` found, join and replace themselves.

use std::net::SocketAddr;
use std::time::Duration;

use etcd_rs_server::{ClusterState, Config, Error, Server};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::cluster::{Cluster, TEST_TIMEOUT, eventually, get, peer_url, retry_while_unhealthy};
use crate::options::log_in;

/// A cluster in which these members have URLs, and none runs.
async fn planned(names: &[&str]) -> Cluster {
    let mut cluster = Cluster::start_with(&[], Duration::ZERO, Duration::from_secs(1)).await;
    cluster.urls.extend(names.iter().map(|name| ((*name).to_owned(), peer_url())));
    cluster
}

/// The flags of a member whose `--initial-cluster` has the members `listed`.
pub(crate) fn flags(cluster: &Cluster, name: &str, listed: &[&str]) -> Config {
    let listed: Vec<String> = listed.iter().map(|name| format!("{name}={}", cluster.urls[*name])).collect();
    Config { auto_join: true, initial_cluster: listed.join(","), ..cluster.config(name, ClusterState::New) }
}

async fn start(cluster: &mut Cluster, names: &[&str], listed: &[&str]) {
    let configs = names.iter().map(|name| flags(cluster, name, listed)).collect();
    cluster.start_all(configs).await;
}

async fn lose(cluster: &mut Cluster, name: &str) {
    cluster.stop(name).await;
    std::fs::remove_dir_all(cluster.dir.path().join(name)).unwrap();
}

async fn put(cluster: &Cluster, name: &str, key: &str) {
    eventually(async || cluster.put(name, key).await.is_ok()).await;
}

async fn assert_has(cluster: &Cluster, name: &str, key: &str) {
    eventually(async || cluster.count(name, key, false).await.is_ok()).await;
    assert_eq!(cluster.count(name, key, true).await, Ok(1), "{key} on {name}");
}

async fn names(cluster: &Cluster, through: &str) -> Vec<String> {
    let mut names: Vec<String> =
        cluster.members(through).await.into_iter().map(|member| member.name).collect();
    names.sort();
    names
}

fn peer_address(cluster: &Cluster, name: &str) -> SocketAddr {
    cluster.urls[name].trim_start_matches("http://").parse().unwrap()
}

/// The request that a member without data sends to the leader.
async fn request(cluster: &Cluster, name: &str, id: u64) -> Value {
    let cluster_id = cluster.status("a").await.header.unwrap().cluster_id;
    json!({
        "cluster_id": cluster_id, "token": "etcd-cluster", "id": id, "name": name,
        "peer_urls": [cluster.urls[name]], "is_learner": false,
    })
}

/// Sends a request to a member, and returns the response with its headers.
async fn ask(cluster: &Cluster, name: &str, request: &Value) -> String {
    let body = request.to_string();
    let mut response = String::new();
    let call = format!("POST /members/join HTTP/1.0\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let mut socket = TcpStream::connect(peer_address(cluster, name)).await.unwrap();
    socket.write_all(call.as_bytes()).await.unwrap();
    socket.read_to_string(&mut response).await.unwrap();
    response
}

async fn ask_leader(cluster: &Cluster, request: &Value) -> String {
    let mut response = String::new();
    eventually(async || {
        response = ask(cluster, &cluster.leader().await, request).await;
        !response.starts_with("HTTP/1.0 503")
    })
    .await;
    response
}

#[tokio::test(flavor = "multi_thread")]
async fn members_found_grow_and_replace_themselves_with_the_same_flags() {
    let founders = ["a", "b", "c"];
    let all = ["a", "b", "c", "d", "e"];
    let mut cluster = planned(&all).await;
    // d is not listed, and e has a longer list than the founders.
    let mut configs: Vec<Config> = all[..4].iter().map(|name| flags(&cluster, name, &founders)).collect();
    configs.push(flags(&cluster, "e", &all));
    cluster.start_all(configs).await;
    put(&cluster, "e", "k").await;
    assert_eq!(names(&cluster, "a").await, all);

    let old = cluster.id("a").await;
    let kept = cluster.id("b").await;
    lose(&mut cluster, "a").await;
    cluster.stop("b").await;
    start(&mut cluster, &["a", "b"], &founders).await;
    assert_ne!(cluster.id("a").await, old);
    assert_eq!(cluster.id("b").await, kept);
    assert_has(&cluster, "a", "k").await;
    assert_eq!(names(&cluster, "c").await, all);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_lost_members_of_three_wait_until_the_survivor_is_forced() {
    let all = ["a", "b", "c"];
    let mut cluster = planned(&all).await;
    start(&mut cluster, &all, &all).await;
    put(&cluster, "c", "k").await;
    lose(&mut cluster, "a").await;
    lose(&mut cluster, "b").await;
    cluster.stop("c").await;

    // The survivor is down for more rounds than a bootstrap would take.
    let silent = TcpListener::bind(peer_address(&cluster, "c")).await.unwrap();
    let lost = ["a", "b"].map(|name| tokio::spawn(Server::start(flags(&cluster, name, &all))));
    for _ in 0..100 {
        tokio::time::timeout(TEST_TIMEOUT, silent.accept()).await.unwrap().unwrap();
    }
    drop(silent);
    for name in ["a", "b"] {
        let response = get(peer_address(&cluster, name), "/members/join").await;
        assert!(response.contains("\"view\":null"), "{response}");
    }

    cluster.start_all(vec![Config { force_new_cluster: true, ..flags(&cluster, "c", &all) }]).await;
    let lost = tokio::time::timeout(TEST_TIMEOUT, join_all(lost)).await.unwrap();
    for (name, server) in ["a", "b"].into_iter().zip(lost) {
        cluster.runs(name, server.unwrap().unwrap()).await;
        assert_has(&cluster, name, "k").await;
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_sole_founder_finds_its_grown_cluster() {
    let mut cluster = planned(&["a", "b", "c"]).await;
    start(&mut cluster, &["a", "b", "c"], &["a"]).await;
    put(&cluster, "a", "k").await;
    // Both new members have their votes once they can lead.
    for name in ["b", "c"] {
        let id = cluster.id(name).await;
        eventually(async || cluster.move_leader(&cluster.leader().await, id).await.is_ok()).await;
    }
    lose(&mut cluster, "a").await;
    // A long election timeout makes it listen for longer than a busy machine delays the calls of the leader.
    let election_timeout = Duration::from_secs(30);
    cluster.start_all(vec![Config { election_timeout, ..flags(&cluster, "a", &["a"]) }]).await;
    assert_has(&cluster, "a", "k").await;
    assert_eq!(names(&cluster, "a").await, ["a", "b", "c"]);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn late_repeated_and_foreign_requests_change_nothing() {
    let all = ["a", "b", "c"];
    // The other members have no --auto-join.
    let mut cluster = Cluster::start(&all).await;
    let lost = cluster.id("c").await;
    lose(&mut cluster, "c").await;
    start(&mut cluster, &["c"], &all).await;
    let new = cluster.id("c").await;
    let members = cluster.members("a").await;
    cluster.urls.insert("x".to_owned(), peer_url());

    let with = |mut request: Value, key: &str, value: Value| {
        request[key] = value;
        request
    };
    let stranger = request(&cluster, "x", 7).await;
    for (request, status, text) in [
        (request(&cluster, "c", new).await, 200, "has this member"),
        (request(&cluster, "c", lost).await, 410, "was removed"),
        // An earlier empty directory, or a second process with the flags of c.
        (request(&cluster, "c", 7).await, 409, " responds"),
        (with(stranger.clone(), "name", json!("c")), 409, "has the name of the new member"),
        (with(stranger.clone(), "token", json!("other")), 409, "another --initial-cluster-token"),
        (with(stranger.clone(), "peer_urls", json!([])), 409, "URLs"),
        (with(stranger.clone(), "id", json!("text")), 400, "unmarshalling"),
        (stranger, 409, "cannot reach the new member"),
    ] {
        let response = ask_leader(&cluster, &request).await;
        assert!(response.starts_with(&format!("HTTP/1.0 {status}")) && response.contains(text), "{response}");
    }
    // A member that is down is only replaced by a process at its URL.
    let late = request(&cluster, "c", 7).await;
    cluster.stop("c").await;
    eventually(async || ask_leader(&cluster, &late).await.contains("cannot reach the new member")).await;
    assert_eq!(cluster.members("a").await, members);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_authentication_and_no_peer_certificates_only_an_announced_member_joins() {
    let mut cluster = planned(&["a"]).await;
    cluster.start_all(vec![Config { bcrypt_cost: 4, ..cluster.config("a", ClusterState::New) }]).await;
    cluster.add("a", "b", false).await.unwrap();
    cluster.urls.insert("x".to_owned(), peer_url());
    let stranger = request(&cluster, "x", 7).await;
    log_in(cluster.client("a")).await;
    let response = ask(&cluster, "a", &stranger).await;
    assert!(response.contains("authentication is enabled"), "{response}");
    start(&mut cluster, &["b"], &["a"]).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_data_of_a_removed_member_is_refused_and_kept() {
    let all = ["a", "b", "c"];
    let mut cluster = Cluster::start(&all).await;
    let id = cluster.id("c").await;
    cluster.stop("c").await;
    cluster.leader().await;
    retry_while_unhealthy(async || cluster.remove("a", id).await).await.unwrap();
    let identity = || std::fs::read(cluster.dir.path().join("c/member/IDENTITY")).unwrap();
    let before = identity();
    let run = async {
        // The start may be complete before the member learns of its removal.
        let mut server = Box::pin(Server::start(flags(&cluster, "c", &all))).await?;
        let error = server.failed().await;
        drop(server.shutdown().await);
        Err::<(), Error>(error)
    };
    let ended = tokio::time::timeout(TEST_TIMEOUT, run).await;
    assert!(matches!(ended, Ok(Err(Error::Removed))), "{ended:?}");
    assert_eq!(identity(), before);
    assert_eq!(names(&cluster, "a").await, ["a", "b"]);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn flags_that_lead_to_no_cluster_are_refused() {
    let cluster = planned(&["a", "b"]).await;
    let listen_peer_urls = vec!["http://127.0.0.1:0".to_owned()];
    let alone = Config { listen_peer_urls, ..flags(&cluster, "a", &["a"]) };
    let mut discovering = Config { initial_cluster: String::new(), ..alone.clone() };
    discovering.discovery.srv = "example.invalid".to_owned();
    for (config, text) in [
        (Config { observer: true, ..alone.clone() }, "must list a member"),
        (Config { initial_cluster_state: ClusterState::Existing, ..alone.clone() }, "must list a member"),
        (Config { observer: true, auto_join: false, ..alone.clone() }, "an observer cannot found a cluster"),
        (Config { force_new_cluster: true, ..alone.clone() }, "--force-new-cluster needs data"),
        (Config { name: "x".to_owned(), ..alone }, "under the name \"a\""),
        (discovering, "--auto-join needs --initial-cluster"),
    ] {
        let started = tokio::time::timeout(TEST_TIMEOUT, Box::pin(Server::start(config))).await;
        let error = started.unwrap().unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
    }
}
