//! The members of a trial, one on each host, and what an operator does with them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use api::etcdserverpb as pb;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout_at};

use super::network::{address, host_name, namespace};
use crate::closed_loop::{self, Numbered, Shape, Until};
use crate::conditions::{Conditions, with_slow_syncs};
use crate::flags::Flags;
use crate::messages::{self, PUT, STATUS, frame, framed, unframed};
use crate::server::Target;
use crate::wire::Connection;

/// The port at which each member listens for the others.
pub(crate) const PEER_PORT: u16 = 2380;
/// etcd refuses changes of the members until they have been connected for 5 s.
const SETTLE: Duration = Duration::from_secs(6);
const STEP_TIMEOUT: Duration = Duration::from_secs(40);
const POLL: Duration = Duration::from_millis(10);

/// A cluster. A member has the number of its host.
#[derive(Debug)]
pub(super) struct Members<'a> {
    flags: &'a Flags,
    /// Further flags for each member.
    further: &'a [&'a str],
    count: u8,
    running: BTreeMap<u8, (Child, Conditions)>,
}

impl<'a> Members<'a> {
    /// Starts a cluster, and waits until it has run for a while.
    pub(super) async fn start(flags: &'a Flags, count: u8, further: &'a [&'a str]) -> Result<Self> {
        fs::create_dir_all(&flags.out)?;
        let mut members = Self { flags, further, count, running: BTreeMap::new() };
        for member in 0..count {
            members.spawn(member, "new")?;
        }
        for member in 0..count {
            passes(member, "/health").await?;
        }
        sleep(SETTLE).await;
        Ok(members)
    }

    /// Starts a member with this `--initial-cluster-state`.
    pub(super) fn spawn(&mut self, member: u8, state: &str) -> Result<()> {
        let log = File::create(self.flags.out.join(format!("m{member}-{state}.log")))?;
        let mut command = command(self.flags, member, &Vec::from_iter(0..self.count), state, &[]);
        command.args(self.further).stdout(log.try_clone()?).stderr(log);
        let conditions = Conditions::default();
        self.running.insert(member, (with_slow_syncs(&conditions.sync, || command.spawn())?, conditions));
        Ok(())
    }

    /// Kills a member. Its host then refuses connections.
    pub(super) fn kill(&mut self, member: u8) -> Result<()> {
        let (mut child, _) = self.running.remove(&member).context("the member does not run")?;
        Ok(child.kill()?)
    }

    /// Adds time to each sync of a member.
    pub(super) fn slow_down(&self, member: u8, millis: u64) {
        self.running[&member].1.set(Duration::from_millis(millis), Duration::ZERO);
    }

    /// Slows down all members that run.
    pub(super) fn slow_down_all(&self, millis: u64) {
        self.running.keys().for_each(|member| self.slow_down(*member, millis));
    }

    /// The leader and the next two members. In a cluster of two, the third is the leader again.
    pub(super) async fn roles(&self) -> Result<[u8; 3]> {
        retry("find the leader", async || {
            for &member in self.running.keys() {
                if status(member).await?.leader == id(member).await? {
                    return Ok([0, 1, 2].map(|step| (member + step) % self.count));
                }
            }
            bail!("there is no leader")
        })
        .await
    }

    /// Adds a voter to the list of members, and returns its number. It does not run yet.
    pub(super) async fn add(&mut self, leader: u8) -> Result<u8> {
        let request = pb::MemberAddRequest { peer_ur_ls: vec![peer_url(self.count)], is_learner: false };
        retry("add a member", async || call(leader, "/etcdserverpb.Cluster/MemberAdd", &request).await)
            .await?;
        // A new etcd stops if it asks a member that has not applied the change.
        sleep(Duration::from_millis(500)).await;
        self.count += 1;
        Ok(self.count - 1)
    }
}

impl Drop for Members<'_> {
    fn drop(&mut self) {
        // The syncs of a member fail when this process ends, and that error in its log would mislead.
        self.running.values_mut().for_each(|(child, _)| drop(child.kill()));
    }
}

/// The command that starts a member. `hosts` has the host of each member, and `variables` is the whole environment.
pub(crate) fn command(flags: &Flags, member: u8, hosts: &[u8], state: &str, variables: &[&str]) -> Command {
    let host = hosts[usize::from(member)];
    let name = format!("m{member}");
    let client = format!("http://{}", client_address(host));
    let cluster: Vec<String> =
        hosts.iter().enumerate().map(|(other, host)| format!("m{other}={}", peer_url(*host))).collect();
    let mut command = Command::new("nsenter");
    command
        .args([&namespace(host), "env", "-i"])
        .args(variables)
        .arg(&flags.server)
        .args(["--name", &name, "--data-dir"])
        .arg(flags.data.join(&name))
        .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
        .args(["--listen-peer-urls", &format!("http://{}:{PEER_PORT}", address(host))])
        .args(["--initial-advertise-peer-urls", &peer_url(host)])
        .args(["--initial-cluster", &cluster.join(","), "--initial-cluster-state", state]);
    command
}

/// The address at which a member serves clients.
pub(crate) fn client_address(member: u8) -> SocketAddr {
    (address(member), 2379).into()
}

/// The peer URL of the member on a host.
pub(crate) fn peer_url(host: u8) -> String {
    format!("http://{}:{PEER_PORT}", host_name(host))
}

/// Makes one call on a new connection.
pub(crate) async fn call(member: u8, path: &'static str, request: &impl Message) -> Result<Vec<u8>> {
    closed_loop::call(&mut Connection::open(client_address(member)).await?, path, &framed(request)).await
}

/// The status of a member.
pub(crate) async fn status(member: u8) -> Result<pb::StatusResponse> {
    unframed(&call(member, STATUS, &pb::StatusRequest {}).await?)
}

/// The id of a member.
pub(crate) async fn id(member: u8) -> Result<u64> {
    Ok(status(member).await?.header.context("a status without a header")?.member_id)
}

/// Puts this number of keys with 4 kB each, one after the other, so that each has its own entry in the log.
pub(super) async fn fill(member: u8, keys: u64) -> Result<()> {
    let load = Numbered::new(0, |number, out: &mut Vec<u8>| {
        frame(&messages::put(messages::hot_key(number), messages::value_of(number, 4000)), out);
    });
    let shape = Shape { path: PUT, in_flight: 1, until: Until::Requests(keys) };
    let target = Target::plain(client_address(member));
    closed_loop::run_over(&[target], 1, shape, &load.into()).await.map(drop)
}

/// Waits until a member passes the health check at this path.
pub(super) async fn passes(member: u8, path: &str) -> Result<()> {
    let line = format!("GET {path}");
    retry(&format!("wait for {path} of m{member}"), async || http(member, &line, "").await).await
}

/// Sends a request; `line` has its method and path. Unless the status is 200, the error has the response in one line.
pub(crate) async fn http(member: u8, line: &str, body: &str) -> Result<()> {
    let mut socket = TcpStream::connect(client_address(member)).await?;
    let mut response = String::new();
    let headers = format!("Host: bench\r\nConnection: close\r\nContent-Length: {}", body.len());
    socket.write_all(format!("{line} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes()).await?;
    socket.read_to_string(&mut response).await?;
    let status = response.lines().next().unwrap_or("the member closed the connection");
    let text = response.lines().skip_while(|line| !line.is_empty());
    ensure!(status.starts_with("HTTP/1.1 200"), "{status}{}", text.collect::<Vec<_>>().join(" "));
    Ok(())
}

/// Repeats a step until it succeeds, for at most [`STEP_TIMEOUT`].
pub(crate) async fn retry<T>(what: &str, mut step: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        match timeout_at(deadline, step()).await.context(what.to_owned())? {
            Err(_) if Instant::now() + 2 * POLL < deadline => sleep(POLL).await,
            outcome => return outcome.context(what.to_owned()),
        }
    }
}
