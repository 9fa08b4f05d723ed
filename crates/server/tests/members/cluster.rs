//! A cluster whose members run in the test process and are addressed by name.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use api::etcdserverpb as pb;
use api::status;
use etcd_rs_server::{ClusterState, Config, Error, Server};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::common::{Client, Status, config, own_address};

pub(crate) type Answer<M> = Result<M, Status>;

/// Long enough to prevent unexpected elections on a busy machine.
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than any step takes on a slow machine.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns an unused peer URL.
pub(crate) fn peer_url() -> String {
    format!("http://{}", own_address())
}

/// The running members, by name.
pub(crate) struct Cluster {
    pub(crate) dir: tempfile::TempDir,
    pub(crate) urls: BTreeMap<String, String>,
    pub(crate) running: BTreeMap<String, (Server, Client)>,
    corrupt_check_time: Duration,
    election_timeout: Duration,
}

impl Cluster {
    pub(crate) async fn start(names: &[&str]) -> Self {
        Self::start_with(names, Duration::ZERO, ELECTION_TIMEOUT).await
    }

    /// Starts a cluster with this interval of the corruption check (zero disables it) and this election
    /// timeout.
    pub(crate) async fn start_with(
        names: &[&str],
        corrupt_check_time: Duration,
        election_timeout: Duration,
    ) -> Self {
        let urls = names.iter().map(|name| ((*name).to_owned(), peer_url())).collect();
        let mut cluster = Self {
            dir: tempfile::tempdir().unwrap(),
            urls,
            running: BTreeMap::new(),
            corrupt_check_time,
            election_timeout,
        };
        cluster.start_all(names.iter().map(|name| cluster.config(name, ClusterState::New)).collect()).await;
        cluster
    }

    /// Starts members at the same time.
    pub(crate) async fn start_all(&mut self, configs: Vec<Config>) {
        let starts = futures_util::future::join_all(configs.iter().cloned().map(Server::start).map(Box::pin));
        let servers = tokio::time::timeout(TEST_TIMEOUT, starts).await.expect("the members start");
        for (config, server) in configs.iter().zip(servers) {
            self.runs(&config.name, server.unwrap()).await;
        }
    }

    pub(crate) async fn runs(&mut self, name: &str, server: Server) {
        let client = Client::connect(&server).await;
        self.running.insert(name.to_owned(), (server, client));
    }

    pub(crate) fn config(&self, name: &str, state: ClusterState) -> Config {
        let url = &self.urls[name];
        Config {
            name: name.to_owned(),
            data_dir: self.dir.path().join(name),
            listen_peer_urls: vec![url.clone()],
            initial_advertise_peer_urls: vec![url.clone()],
            initial_cluster: self
                .urls
                .iter()
                .map(|(name, url)| format!("{name}={url}"))
                .collect::<Vec<_>>()
                .join(","),
            initial_cluster_state: state,
            heartbeat_interval: Duration::from_millis(30),
            election_timeout: self.election_timeout,
            corrupt_check_time: self.corrupt_check_time,
            compact_hash_check: true,
            compact_hash_check_time: Duration::from_millis(200),
            snapshot_count: 50,
            snapshot_catchup_entries: 10,
            ..config(self.dir.path())
        }
    }

    /// Starts a member that was added, or restarts one.
    pub(crate) async fn join(&mut self, name: &str) {
        let server = Box::pin(Server::start(self.config(name, ClusterState::Existing))).await.unwrap();
        self.runs(name, server).await;
    }

    /// Adds and starts these voters, one after the other.
    pub(crate) async fn grow(&mut self, through: &str, names: &[&str]) {
        for name in names {
            retry_while_unhealthy(async || self.add(through, name, false).await).await.unwrap();
            self.join(name).await;
        }
    }

    pub(crate) fn client(&self, name: &str) -> &Client {
        &self.running[name].1
    }

    pub(crate) async fn stop(&mut self, name: &str) {
        let (server, client) = self.running.remove(name).unwrap();
        drop(client);
        server.shutdown().await.unwrap();
    }

    pub(crate) async fn status(&self, name: &str) -> pb::StatusResponse {
        self.client(name).call("/etcdserverpb.Maintenance/Status", &pb::StatusRequest {}).await.unwrap()
    }

    /// The response to `/metrics`, with its headers.
    pub(crate) async fn metrics(&self, name: &str) -> String {
        get(self.running[name].0.client_addresses()[0], "/metrics").await
    }

    pub(crate) async fn id(&self, name: &str) -> u64 {
        self.status(name).await.header.unwrap().member_id
    }

    /// The name of the leader. Waits until all running members agree on it.
    pub(crate) async fn leader(&self) -> String {
        let mut leader = None;
        eventually(async || {
            let mut seen = Vec::new();
            let mut names = BTreeMap::new();
            for name in self.running.keys() {
                let status = self.status(name).await;
                seen.push(status.leader);
                names.insert(status.header.unwrap().member_id, name.clone());
            }
            leader = names.remove(&seen[0]);
            leader.is_some() && seen.iter().all(|id| *id == seen[0])
        })
        .await;
        leader.unwrap()
    }

    pub(crate) async fn follower(&self) -> String {
        let leader = self.leader().await;
        self.running.keys().find(|name| **name != leader).unwrap().clone()
    }

    pub(crate) async fn put(&self, name: &str, key: &str) -> Answer<pb::PutResponse> {
        let request = pb::PutRequest { key: key.to_owned().into(), value: "v".into(), ..Default::default() };
        self.client(name).call("/etcdserverpb.KV/Put", &request).await
    }

    pub(crate) async fn count(&self, name: &str, key: &str, serializable: bool) -> Answer<i64> {
        let request = pb::RangeRequest { key: key.to_owned().into(), serializable, ..Default::default() };
        let answer: Answer<pb::RangeResponse> =
            self.client(name).call("/etcdserverpb.KV/Range", &request).await;
        answer.map(|answer| answer.count)
    }

    pub(crate) async fn members(&self, name: &str) -> Vec<pb::Member> {
        let request = pb::MemberListRequest { linearizable: true };
        let answer: Answer<pb::MemberListResponse> =
            self.client(name).call("/etcdserverpb.Cluster/MemberList", &request).await;
        answer.unwrap().members
    }

    /// Adds a member, with a request to the member `through`.
    pub(crate) async fn add(&mut self, through: &str, name: &str, is_learner: bool) -> Answer<pb::Member> {
        let url = peer_url();
        let request = pb::MemberAddRequest { peer_ur_ls: vec![url.clone()], is_learner };
        let answer: pb::MemberAddResponse =
            self.client(through).call("/etcdserverpb.Cluster/MemberAdd", &request).await?;
        self.urls.insert(name.to_owned(), url);
        Ok(answer.member.unwrap())
    }

    pub(crate) async fn remove(&self, through: &str, id: u64) -> Answer<pb::MemberRemoveResponse> {
        let request = pb::MemberRemoveRequest { id };
        self.client(through).call("/etcdserverpb.Cluster/MemberRemove", &request).await
    }

    pub(crate) async fn promote(&self, through: &str, id: u64) -> Answer<pb::MemberPromoteResponse> {
        let request = pb::MemberPromoteRequest { id };
        self.client(through).call("/etcdserverpb.Cluster/MemberPromote", &request).await
    }

    pub(crate) async fn move_leader(&self, through: &str, target_id: u64) -> Answer<pb::MoveLeaderResponse> {
        let request = pb::MoveLeaderRequest { target_id };
        self.client(through).call("/etcdserverpb.Maintenance/MoveLeader", &request).await
    }

    /// Waits until a member detects its removal, and stops it.
    pub(crate) async fn is_removed(&mut self, name: &str) {
        let (mut server, client) = self.running.remove(name).unwrap();
        let failed = tokio::time::timeout(TEST_TIMEOUT, server.failed()).await.unwrap();
        assert!(matches!(failed, Error::Removed), "{failed}");
        drop(client);
        // The log may have detected the removal, too, and then fails.
        drop(server.shutdown().await);
        self.urls.remove(name);
    }

    pub(crate) async fn end(mut self) {
        for (_, (server, client)) in std::mem::take(&mut self.running) {
            drop(client);
            server.shutdown().await.unwrap();
        }
    }
}

/// Returns the error of a start that must fail, when its peer port is free again.
pub(crate) async fn refusal(config: Config) -> String {
    let address = config.listen_peer_urls[0].trim_start_matches("http://").to_owned();
    let error = Box::pin(Server::start(config)).await.unwrap_err();
    eventually(async || std::net::TcpListener::bind(&address).is_ok()).await;
    error.to_string()
}

/// Requests a path over HTTP/1, and returns the response with its headers.
pub(crate) async fn get(address: SocketAddr, path: &str) -> String {
    let mut socket = TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).await.unwrap();
    answer
}

/// Waits until the condition is true.
pub(crate) async fn eventually(mut condition: impl AsyncFnMut() -> bool) {
    let waited = async {
        let mut interval = tokio::time::interval(Duration::from_millis(20));
        while !condition().await {
            interval.tick().await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, waited).await.expect("the condition becomes true");
}

/// Repeats the call while the cluster reports that it is unhealthy, which may last for a moment after a
/// membership change.
pub(crate) async fn retry_while_unhealthy<M>(mut call: impl AsyncFnMut() -> Answer<M>) -> Answer<M> {
    let mut answer = None;
    eventually(async || {
        let called = call().await;
        let passing = called.as_ref().is_err_and(|refusal| refusal.is(status::UNHEALTHY));
        answer = Some(called);
        !passing
    })
    .await;
    answer.unwrap()
}
