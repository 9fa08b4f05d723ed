//! Bootstrap of members: flags, configuration files, IDs, errors and the peer port.

use std::fs::{self, File};
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};

use api::etcdserverpb as pb;
use api::etcdserverpb::{cluster_client::ClusterClient, kv_client::KvClient};
use e2e::{Target, eventually, free_port, run_alone, send_signal};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tonic::transport::{Channel, Endpoint};

use etcd_rs_e2e as e2e;

use crate::{on_both, program};

/// A server process whose data and log survive its end.
pub(crate) struct Server {
    pub(crate) target: Target,
    directory: TempDir,
    name: String,
    client_url: String,
    pub(crate) peer_url: String,
    process: Option<Child>,
}

impl Server {
    pub(crate) fn new(target: Target, name: &str) -> Self {
        let url = || format!("http://127.0.0.1:{}", free_port());
        let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
        Self { target, directory, name: name.to_owned(), client_url: url(), peer_url: url(), process: None }
    }

    pub(crate) fn named(target: Target) -> Vec<Self> {
        ["a", "b", "c"].map(|name| Self::new(target, name)).into()
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    fn command(&self) -> Command {
        let log = File::options().create(true).append(true).open(self.directory.path().join("log")).unwrap();
        let mut command = program(self.target);
        command.current_dir(self.directory.path()).stdin(Stdio::null());
        command.stdout(log.try_clone().unwrap()).stderr(log);
        command
    }

    /// The flags of a member without `--initial-cluster`.
    fn flags(&self) -> Vec<String> {
        let data = self.data().display().to_string();
        let flags = [
            ("name", &*self.name),
            ("data-dir", &data),
            ("listen-client-urls", &self.client_url),
            ("advertise-client-urls", &self.client_url),
            ("listen-peer-urls", &self.peer_url),
            ("initial-advertise-peer-urls", &self.peer_url),
        ];
        flags.map(|(flag, value)| format!("--{flag}={value}")).into()
    }

    pub(crate) fn start(&mut self, further: &[&str]) {
        let child = self.command().args(self.flags()).args(further).spawn().unwrap();
        self.process = Some(child);
    }

    async fn ended(&mut self) -> ExitStatus {
        let process = self.process.as_mut().unwrap();
        let status = eventually("the process to end", async || process.try_wait().unwrap()).await;
        self.process = None;
        status
    }

    pub(crate) async fn stop(&mut self) -> ExitStatus {
        send_signal(self.process.as_ref().unwrap(), "TERM");
        self.ended().await
    }

    /// Starts the server, which must exit with this text in its log.
    pub(crate) async fn refuses(&mut self, further: &[&str], text: &str) {
        self.start(further);
        let status = self.ended().await;
        let log = self.log().replace("\\\"", "\"");
        assert!(!status.success(), "{log}");
        assert!(log.contains(text), "{:?} should have said {text}\n{log}", self.target);
    }

    pub(crate) fn channel(&self) -> Channel {
        Endpoint::from_shared(self.client_url.clone()).unwrap().connect_lazy()
    }

    /// Waits until the server responds to clients, and returns the response header.
    pub(crate) async fn serves(&self) -> pb::ResponseHeader {
        eventually("a member that serves", async || {
            let range = pb::RangeRequest { key: "probe".into(), ..Default::default() };
            KvClient::new(self.channel()).range(range).await.ok()?.into_inner().header
        })
        .await
    }

    async fn members(&self) -> Vec<pb::Member> {
        let request = pb::MemberListRequest::default();
        ClusterClient::new(self.channel()).member_list(request).await.unwrap().into_inner().members
    }

    /// Waits until a line of the log contains all of these texts.
    pub(crate) async fn says(&self, parts: &[&str]) {
        let is_said = |line: &str| parts.iter().all(|part| line.contains(part));
        let said = async || self.log().lines().any(is_said).then_some(());
        eventually(&format!("a line with {parts:?}"), said).await;
    }

    /// Waits for a successful response from the peer port.
    pub(crate) async fn peer(&self, path: &str) -> Answer {
        eventually("an answer on the peer port", async || {
            let answer = get(&self.peer_url, path).await.ok()?;
            (answer.status == 200).then_some(answer)
        })
        .await
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take() {
            drop(process.kill());
            drop(process.wait());
        }
    }
}

/// The value of `--initial-cluster` for these servers.
pub(crate) fn initial_cluster(servers: &[Server]) -> String {
    let pairs: Vec<String> =
        servers.iter().map(|server| format!("{}={}", server.name, server.peer_url)).collect();
    format!("--initial-cluster={}", pairs.join(","))
}

/// A response: status, headers in lower case, body.
#[derive(Debug)]
pub(crate) struct Answer {
    status: u16,
    head: String,
    body: String,
}

impl Answer {
    pub(crate) fn cluster_id(&self) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix("x-etcd-cluster-id: "))
    }
}

async fn get(url: &str, path: &str) -> io::Result<Answer> {
    exchange(TcpStream::connect(url.trim_start_matches("http://")).await?, path).await
}

async fn exchange(socket: impl AsyncRead + AsyncWrite + Unpin, path: &str) -> io::Result<Answer> {
    exchange_with(socket, path, "").await
}

async fn exchange_with(
    mut socket: impl AsyncRead + AsyncWrite + Unpin,
    path: &str,
    body: &str,
) -> io::Result<Answer> {
    let length = body.len();
    let head = format!("GET {path} HTTP/1.0\r\nHost: member\r\nContent-Length: {length}\r\n\r\n");
    socket.write_all(head.as_bytes()).await?;
    // The write fails if the server rejects the request before it has read the body.
    drop(socket.write_all(body.as_bytes()).await);
    let mut text = String::new();
    socket.read_to_string(&mut text).await?;
    let (head, body) = text.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    let status = status.ok_or(io::ErrorKind::InvalidData)?;
    Ok(Answer { status, head: head.to_lowercase(), body: body.to_owned() })
}

/// etcd #22147: the peer port read request bodies of any size. The largest valid one is a few bytes of JSON;
/// a larger one must be rejected before it is read completely.
#[test]
fn a_large_request_body_is_rejected_on_the_peer_port() {
    run_alone(async {
        let mut server = Server::new(Target::Binary, "a");
        let own = format!("--initial-cluster=a={}", server.peer_url);
        server.start(&[&own]);
        server.serves().await;
        let address = server.peer_url.trim_start_matches("http://").to_owned();
        let ask = async |body: &str| {
            exchange_with(TcpStream::connect(&address).await.unwrap(), "/members/hashkv", body).await.unwrap()
        };
        assert_eq!(ask("{\"revision\":1}").await.status, 200);
        let padded = format!("{{\"revision\":1{}}}", " ".repeat(70_000));
        let refused = ask(&padded).await;
        assert_eq!((refused.status, &*refused.body), (400, "error reading body\n"));
        assert_eq!(server.peer("/members").await.status, 200);
    });
}

/// Even before the other members start, the peer port returns the same future members as a real etcd with
/// these flags.
#[test]
fn ids_depend_only_on_urls_and_token() {
    run_alone(async {
        let mut real = Server::new(Target::Real, "a");
        let second = format!("http://127.0.0.1:{}", free_port());
        let urls = format!("{},{second}", real.peer_url);
        let all = format!(
            "--initial-cluster=b=http://127.0.0.1:1,a={},c=http://127.0.0.1:2,a={second}",
            real.peer_url
        );
        let peers = [format!("--listen-peer-urls={urls}"), format!("--initial-advertise-peer-urls={urls}")];
        let flags = [&*all, "--initial-cluster-token=a-token", &peers[0], &peers[1]];
        real.start(&flags);
        let expected = real.peer("/members").await;
        assert!(expected.body.contains("\"name\":\"c\""), "{expected:?}");
        let client_url = real.client_url.clone();
        let peer_url = real.peer_url.clone();
        drop(real);
        let mut ours = Server::new(Target::Binary, "a");
        ours.client_url = client_url;
        ours.peer_url = peer_url;
        ours.start(&flags);
        let found = ours.peer("/members").await;
        assert_eq!(found.cluster_id(), expected.cluster_id());
        let sorted = |body: &str| {
            let mut fields: Vec<String> = body.split(['[', ']', '{', '}', ',']).map(str::to_owned).collect();
            fields.sort();
            fields
        };
        assert_eq!(sorted(&found.body), sorted(&expected.body));
    });
}

#[test]
fn the_peer_port_serves_only_peer_requests() {
    run_alone(async {
        let mut server = Server::new(Target::Binary, "a");
        let own = format!("--initial-cluster=a={}", server.peer_url);
        server.start(&[&own]);
        server.serves().await;
        assert_eq!(server.peer("/raft/probing").await.body.split(',').next(), Some("{\"OK\":true"));
        assert!(server.peer("/version").await.body.contains("\"etcdcluster\":\"3."));
        assert_eq!(get(&server.peer_url, "/metrics").await.unwrap().status, 404);
    });
}

async fn waits_for_the_other_members(target: Target) {
    let mut servers = Server::named(target);
    let all = initial_cluster(&servers);
    servers[0].start(&[&all]);
    servers[0].peer("/members").await;
    // Alone the member neither exits nor serves requests, but a signal stops it.
    let status = servers[0].stop().await;
    assert_eq!(status.signal(), Some(15), "{}", servers[0].log());
    for server in &mut servers {
        server.start(&[&all]);
    }
    let mut clusters = Vec::new();
    for server in &servers {
        clusters.push(server.serves().await.cluster_id);
    }
    assert!(clusters.windows(2).all(|two| two[0] == two[1]));
}

async fn keeps_its_id_after_a_restart(target: Target) {
    let mut server = Server::new(target, "a");
    let all = format!("--initial-cluster=a={}", server.peer_url);
    server.start(&[&all, "--initial-cluster-token=first"]);
    let before = server.serves().await;
    server.stop().await;
    server.start(&["--initial-cluster=z=http://127.0.0.1:1", "--initial-cluster-token=second"]);
    let after = server.serves().await;
    assert_eq!((after.member_id, after.cluster_id), (before.member_id, before.cluster_id));
}

async fn rejects_contradictory_flags(target: Target) {
    let server = || Server::new(target, "a");
    let missing = "couldn't find local name \"a\" in the initial cluster configuration";
    server().refuses(&["--initial-cluster=b=http://127.0.0.1:1"], missing).await;
    let mut twice = server();
    let own = twice.peer_url.clone();
    let all = format!("--initial-cluster=a={own},b={own}");
    twice.refuses(&[&all], &format!("initial cluster a={own},b={own} has duplicate url")).await;
    let mut elsewhere = server();
    let advertised = elsewhere.peer_url.clone();
    let text = format!(
        "--initial-cluster has a=http://127.0.0.1:1 but missing from --initial-advertise-peer-urls={advertised} \
         (resolved urls: \"{advertised}\" != \"http://127.0.0.1:1\")"
    );
    elsewhere.refuses(&["--initial-cluster=a=http://127.0.0.1:1"], &text).await;
    let mut unlisted = server();
    let own = unlisted.peer_url.clone();
    let all = format!("--initial-cluster=a={own}");
    let advertised = format!("--initial-advertise-peer-urls={own},http://127.0.0.1:1");
    let text = format!(
        "--initial-advertise-peer-urls has http://127.0.0.1:1 but missing from --initial-cluster=a=http://127.0.0.1:1,a={own}"
    );
    unlisted.refuses(&[&all, &advertised], &text).await;
}

/// An initial member that lost its data cannot start with these flags.
async fn is_rejected_without_data(target: Target, flags: &[&str]) {
    let mut servers = Server::named(target);
    let all = initial_cluster(&servers);
    for server in &mut servers {
        server.start(&[&all]);
    }
    let mut ids = Vec::new();
    for server in &servers {
        ids.push(server.serves().await.member_id);
    }
    servers[1].stop().await;
    fs::remove_dir_all(servers[1].data()).unwrap();
    let text = format!("member {:x} has already been bootstrapped", ids[1]);
    servers[1].refuses(&[&[all.as_str()], flags].concat(), &text).await;
}

async fn cannot_bootstrap_twice(target: Target) {
    is_rejected_without_data(target, &[]).await;
}

async fn joins_only_an_existing_cluster(target: Target) {
    let mut alone = Server::new(target, "a");
    let all = format!("--initial-cluster=a={},b=http://127.0.0.1:1", alone.peer_url);
    let anonymous = "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs";
    alone.refuses(&[&all, "--initial-cluster-state=existing"], anonymous).await;

    let mut running = Server::new(target, "r");
    let own = format!("--initial-cluster=r={}", running.peer_url);
    running.start(&[&own]);
    running.serves().await;
    let all = format!("--initial-cluster=r={},a={}", running.peer_url, alone.peer_url);
    alone.refuses(&[&all, "--initial-cluster-state=existing"], "member count is unequal").await;
}

/// A member without its data must not rejoin with its old ID, because it has forgotten its votes. (etcd
/// allows it.)
#[test]
fn a_member_without_its_data_cannot_rejoin() {
    run_alone(is_rejected_without_data(Target::Binary, &["--initial-cluster-state=existing"]));
}

/// An added member joins with the list that `member add` returned, and receives the existing data.
async fn joins_after_member_add(target: Target) {
    let mut servers = vec![Server::new(target, "a"), Server::new(target, "b")];
    let own = initial_cluster(&servers[..1]);
    servers[0].start(&[&own]);
    let before = servers[0].serves().await;
    write(&servers[0], "k", "v").await;
    let request =
        pb::MemberAddRequest { peer_ur_ls: vec![servers[1].peer_url.clone()], ..Default::default() };
    let added = ClusterClient::new(servers[0].channel()).member_add(request).await.unwrap().into_inner();
    let both = initial_cluster(&servers);
    servers[1].start(&[&both, "--initial-cluster-state=existing", "--initial-cluster-token=of-no-interest"]);
    let header = servers[1].serves().await;
    assert_eq!(header.cluster_id, before.cluster_id);
    assert_eq!(header.member_id, added.member.unwrap().id);
    let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
    let found = KvClient::new(servers[1].channel()).range(range).await.unwrap().into_inner();
    assert_eq!(found.kvs[0].value, "v");
    // With existing data, `--initial-cluster` is ignored.
    servers[1].stop().await;
    let alone = initial_cluster(&servers[1..]);
    servers[1].start(&[&alone]);
    assert_eq!(servers[1].serves().await.member_id, header.member_id);
}

/// When all other members are lost, the last one continues alone with `--force-new-cluster`, with its ID and
/// data.
async fn continues_alone_with_force_new_cluster(target: Target) {
    let mut servers = Server::named(target);
    let all = initial_cluster(&servers);
    for server in &mut servers {
        server.start(&[&all]);
    }
    for server in &servers {
        server.serves().await;
    }
    write(&servers[0], "k", "v").await;
    let before = servers[0].serves().await;
    for server in &mut servers {
        server.stop().await;
    }
    servers.truncate(1);
    servers[0].start(&["--force-new-cluster"]);
    let after = servers[0].serves().await;
    assert_eq!((after.member_id, after.cluster_id), (before.member_id, before.cluster_id));
    let members = servers[0].members().await;
    assert_eq!(members.iter().map(|member| member.id).collect::<Vec<_>>(), [before.member_id]);
    let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
    let found = KvClient::new(servers[0].channel()).range(range).await.unwrap().into_inner();
    assert_eq!(found.kvs[0].value, "v");
    write(&servers[0], "k", "w").await;
    // Without the flag it remains a cluster of one.
    servers[0].stop().await;
    servers[0].start(&[]);
    servers[0].serves().await;
    assert_eq!(servers[0].members().await.len(), 1);
}

pub(crate) async fn write(server: &Server, key: &str, value: &str) {
    let put =
        pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() };
    KvClient::new(server.channel()).put(put).await.unwrap();
}

/// Three members of etcd-rs discover each other through a real etcd. A fourth is rejected.
#[test]
fn initial_members_can_use_the_discovery_service() {
    run_alone(async {
        let mut registry = Server::new(Target::Real, "r");
        let own = format!("--initial-cluster=r={}", registry.peer_url);
        registry.start(&[&own]);
        registry.serves().await;
        let endpoints = format!("--discovery-endpoints={}", registry.client_url);
        let flags = [&*endpoints, "--discovery-token=a-token"];

        let key = "/_etcd/registry/a-token/_config/size";
        let failed = "failed to join discovery cluster (discovery: size key";
        Server::new(Target::Binary, "z").refuses(&flags, &format!("{failed} not found)")).await;
        write(&registry, key, "none").await;
        Server::new(Target::Binary, "z").refuses(&flags, &format!("{failed} is bad)")).await;

        write(&registry, key, "3").await;
        let mut servers = Server::named(Target::Binary);
        for server in &mut servers {
            server.start(&flags);
        }
        let mut ids = Vec::new();
        for server in &servers {
            ids.push(server.serves().await);
        }
        assert!(ids.windows(2).all(|two| two[0].cluster_id == two[1].cluster_id));
        let all = initial_cluster(&servers);
        let full = "failed to join discovery cluster (discovery: cluster is full)";
        Server::new(Target::Binary, "z").refuses(&flags, full).await;

        // A member that lost its data finds the others through discovery, and they reject it.
        servers[2].stop().await;
        fs::remove_dir_all(servers[2].data()).unwrap();
        let known = format!("member {:x} has already been bootstrapped", ids[2].member_id);
        servers[2].refuses(&flags, &known).await;

        // The IDs are the same as with `--initial-cluster` and the same token.
        let mut listed = Server::new(Target::Binary, "a");
        servers[0].stop().await;
        listed.client_url = servers[0].client_url.clone();
        listed.peer_url = servers[0].peer_url.clone();
        servers.clear();
        listed.start(&[&all, "--initial-cluster-token=a-token"]);
        let cluster = format!("{:x}", ids[0].cluster_id);
        assert_eq!(listed.peer("/members").await.cluster_id(), Some(&*cluster));
    });
}

async fn reads_a_configuration_file(target: Target) {
    let mut server = Server::new(target, "ignored");
    let file = server.directory.path().join("etcd.yml");
    let text = format!(
        "name: filed\ndata-dir: {}\nlisten-client-urls: {client}\nadvertise-client-urls: {client}\n\
         listen-peer-urls: {peer}\ninitial-advertise-peer-urls: {peer}\ninitial-cluster: filed={peer}\n\
         no-such-key: 1\nheartbeat-interval: 100\ngrpc-keepalive-timeout: 20000000000\n",
        server.data().display(),
        client = server.client_url,
        peer = server.peer_url,
    );
    fs::write(&file, text).unwrap();
    server.process =
        Some(server.command().env("ETCD_CONFIG_FILE", &file).env("ETCD_NAME", "other").spawn().unwrap());
    server.serves().await;
    assert_eq!(server.members().await[0].name, "filed");
    drop(server);

    let mut server = Server::new(target, "a");
    fs::write(server.directory.path().join("bad.yml"), "max-txn-ops: many\n").unwrap();
    let text = match target {
        Target::Real => "error unmarshaling JSON",
        _ => "bad.yml: line 1: invalid value for max-txn-ops: must be a whole number",
    };
    server.refuses(&["--config-file=bad.yml"], text).await;
    server.refuses(&["--config-file=none.yml"], "open none.yml: no such file or directory").await;
}

async fn listens_on_a_socket() {
    let mut server = Server::new(Target::Binary, "a");
    let all = format!("--initial-cluster=a={}", server.peer_url);
    let port = free_port();
    let urls = format!("--listen-client-urls={},unix://localhost:{port}", server.client_url);
    let path = server.directory.path().join(format!("localhost:{port}"));
    for _ in 0..2 {
        server.start(&[&all, &urls]);
        server.serves().await;
        let health = exchange(UnixStream::connect(&path).await.unwrap(), "/health").await.unwrap();
        assert!(health.body.starts_with("{\"health\":\"true\""), "{health:?}");
        // The second start finds the socket file that the killed process left.
        let mut process = server.process.take().unwrap();
        process.kill().unwrap();
        process.wait().unwrap();
    }
}

#[test]
fn clients_are_served_on_a_socket() {
    run_alone(listens_on_a_socket());
}

on_both! {
    an_initial_member_waits_for_the_others(target) run_alone(waits_for_the_other_members(target));
    a_restart_ignores_the_initial_flags(target) run_alone(keeps_its_id_after_a_restart(target));
    contradictory_bootstrap_flags_are_rejected(target) run_alone(rejects_contradictory_flags(target));
    a_member_cannot_bootstrap_twice(target) run_alone(cannot_bootstrap_twice(target));
    a_member_joins_only_a_matching_cluster(target) run_alone(joins_only_an_existing_cluster(target));
    the_configuration_can_be_a_file(target) run_alone(reads_a_configuration_file(target));
    an_added_member_joins(target) run_alone(joins_after_member_add(target));
    force_new_cluster_recovers_a_single_member(target) run_alone(continues_alone_with_force_new_cluster(target));
}
