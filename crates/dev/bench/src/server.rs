//! A server to measure, with one or more members. Its members run on free loopback ports with their own data
//! directories, and are killed when the server is dropped.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use api::etcdserverpb as pb;

use crate::closed_loop::call;
use crate::conditions::{self, Conditions};
use crate::messages::{STATUS, framed, unframed};
use crate::proc::{self, Usage};
use crate::reserved_port::ReservedPort;
use crate::tls::Tls;
use crate::wire::Connection;

/// The timeout for a server to become healthy, or to stop.
const SERVER_TIMEOUT: Duration = Duration::from_secs(300);
/// How often a starting or stopping server is polled.
const POLL: Duration = Duration::from_millis(2);

/// 32 GiB, enough for the largest load.
const QUOTA: &str = "34359738368";

/// A program to measure.
#[derive(Debug, Clone)]
pub(crate) struct Product {
    /// The name in the tables.
    pub(crate) name: String,
    /// The executable.
    pub(crate) program: PathBuf,
    /// The version that the program reports.
    pub(crate) version: String,
}

impl Product {
    /// Runs `--version` to get the version of a program.
    pub(crate) fn new(name: &str, program: &Path) -> Result<Self> {
        let output = Command::new(program)
            .arg("--version")
            .output()
            .with_context(|| format!("run {} --version", program.display()))?;
        let version = version_in(&String::from_utf8_lossy(&output.stdout));
        Ok(Self { name: name.to_owned(), program: program.to_owned(), version })
    }
}

/// The version and the commit in the output of `--version`. etcd-rs also prints the version of etcd that it implements.
fn version_in(text: &str) -> String {
    let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let version = field("etcd-rs Version:").or_else(|| field("etcd Version:")).unwrap_or("unknown");
    let commit = field("Git SHA:").filter(|commit| commit.bytes().all(|byte| byte.is_ascii_hexdigit()));
    commit.map_or_else(|| version.to_owned(), |commit| format!("{version} ({commit})"))
}

/// What lies between the members, their clients and their disks.
#[derive(Debug)]
pub(crate) enum Setup {
    Plain,
    /// Mutual TLS for clients and peers.
    Tls,
    /// Slow syncs and links.
    Delayed(Conditions),
}

/// A running server.
#[derive(Debug)]
pub(crate) struct Server {
    product: Product,
    directory: PathBuf,
    members: Vec<Member>,
    /// Further flags for each member.
    flags: Vec<String>,
    variables: Vec<(&'static str, String)>,
    /// The delays of syncs and links, if the members have any.
    conditions: Option<Conditions>,
    /// The token that the loads send; `None` without authentication.
    token: Option<String>,
}

/// The address of a member, and the credentials for it.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    pub(crate) address: SocketAddr,
    token: Option<String>,
    pub(crate) tls: Option<Tls>,
}

impl Target {
    /// A target without TLS and authentication.
    pub(crate) const fn plain(address: SocketAddr) -> Self {
        Self { address, token: None, tls: None }
    }

    /// Opens a connection that sends the token.
    pub(crate) async fn connect(&self) -> Result<Connection> {
        let mut connection =
            Connection::open_with(self.address, self.tls.as_ref()).await.context("connect")?;
        connection.show(self.token.clone());
        Ok(connection)
    }
}

/// A member of the server.
#[derive(Debug)]
pub(crate) struct Member {
    name: String,
    pub(crate) client: SocketAddr,
    pub(crate) peer: SocketAddr,
    /// The address at which the other members reach `peer`.
    pub(crate) advertised: SocketAddr,
    /// The address that serves `/health` without TLS.
    health: SocketAddr,
    tls: Option<Tls>,
    child: Option<Child>,
    /// Keeps the ports of the member, also while it does not run.
    ports: Vec<ReservedPort>,
}

impl Server {
    /// Starts a product with this number of members and empty data directories in `data`, and waits until all
    /// are healthy. Each member gets the further `flags`.
    pub(crate) async fn start(
        product: &Product,
        members: usize,
        data: &Path,
        flags: Vec<String>,
        setup: Setup,
    ) -> Result<Self> {
        let directory = data.join(product.name.replace(' ', "-"));
        if directory.exists() {
            fs::remove_dir_all(&directory).with_context(|| format!("delete {}", directory.display()))?;
        }
        fs::create_dir_all(&directory).with_context(|| format!("create {}", directory.display()))?;
        let (tls, conditions) = match setup {
            Setup::Plain => (None, None),
            Setup::Tls => (Some(Tls::create(&directory)?), None),
            Setup::Delayed(conditions) => (None, Some(conditions)),
        };
        let members = (1..=members)
            .map(|number| {
                let mut member = Member::new(&format!("bench{number}"))?;
                if let Some(conditions) = &conditions {
                    member.advertised = conditions::relay(member.peer, &conditions.link)?;
                }
                if tls.is_some() {
                    let health = ReservedPort::new()?;
                    member.tls = tls.clone();
                    member.health = health.address;
                    member.ports.push(health);
                }
                Ok(member)
            })
            .collect::<Result<_>>()?;
        let mut server = Self {
            product: product.clone(),
            directory,
            members,
            flags,
            variables: Vec::new(),
            conditions,
            token: None,
        };
        server.spawn()?;
        server.healthy().await?;
        Ok(server)
    }

    /// The product that runs.
    pub(crate) const fn product(&self) -> &Product {
        &self.product
    }

    /// The name of the product.
    pub(crate) fn name(&self) -> &str {
        &self.product.name
    }

    /// The delays of syncs and links.
    pub(crate) fn conditions(&self) -> Result<&Conditions> {
        self.conditions.as_ref().context("the server was started without delays")
    }

    /// The index of the leader among the [`targets`](Self::targets).
    pub(crate) async fn leader(&self) -> Result<usize> {
        for (index, target) in self.targets().iter().enumerate() {
            let status = call(&mut target.connect().await?, STATUS, &framed(&pb::StatusRequest {})).await?;
            let status: pb::StatusResponse = unframed(&status)?;
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                return Ok(index);
            }
        }
        bail!("there is no leader")
    }

    /// The leader and a follower.
    pub(crate) async fn roles(&self) -> Result<[Target; 2]> {
        let leader = self.leader().await?;
        let targets = self.targets();
        Ok([leader, (leader + 1) % targets.len()].map(|index| targets[index].clone()))
    }

    /// The client address of the first member.
    pub(crate) fn address(&self) -> SocketAddr {
        self.members[0].client
    }

    /// The targets for loads, one for each member.
    pub(crate) fn targets(&self) -> Vec<Target> {
        let target = |member: &Member| Target {
            address: member.client,
            token: self.token.clone(),
            tls: member.tls.clone(),
        };
        self.members.iter().map(target).collect()
    }

    /// Sets the token that loads send.
    pub(crate) fn show(&mut self, token: Option<String>) {
        self.token = token;
    }

    /// The resource usage of all members together.
    pub(crate) fn usage(&self) -> Result<Usage> {
        let mut total = Usage::default();
        for child in self.members.iter().filter_map(|member| member.child.as_ref()) {
            let usage = Usage::of(child.id())?;
            total.cpu += usage.cpu;
            total.resident += usage.resident;
        }
        Ok(Usage { written: proc::device_written(&self.directory), ..total })
    }

    /// Stops the server with a signal and starts it again with the same data. Returns the time from the start
    /// until it is healthy.
    pub(crate) async fn restart(&mut self, signal: &str) -> Result<Duration> {
        self.stop(signal).await?;
        self.start_again().await
    }

    /// Kills a member; [`start_again`](Self::start_again) restarts it.
    pub(crate) fn kill(&mut self, member: usize) -> Result<()> {
        if let Some(mut child) = self.members[member].child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Starts the members that are not running, with their existing data. Returns the time until all are
    /// healthy.
    pub(crate) async fn start_again(&mut self) -> Result<Duration> {
        let started = now();
        self.spawn()?;
        self.healthy().await?;
        Ok(started.elapsed())
    }

    /// The flags for restoring a snapshot to the first member, as a cluster of one member.
    pub(crate) fn restore_flags(&self) -> Vec<String> {
        let Member { name, peer, .. } = &self.members[0];
        let flags = [
            ("name", name.clone()),
            ("data-dir", self.data_dir().display().to_string()),
            ("initial-cluster", format!("{name}=http://{peer}")),
            ("initial-advertise-peer-urls", format!("http://{peer}")),
        ];
        flags.map(|(flag, value)| format!("--{flag}={value}")).to_vec()
    }

    /// The data directory of the first member.
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.directory.join(&self.members[0].name)
    }

    /// The data directories of all members.
    pub(crate) fn data_dirs(&self) -> impl Iterator<Item = PathBuf> {
        self.members.iter().map(|member| self.directory.join(&member.name))
    }

    /// The program of the product.
    pub(crate) fn program(&self) -> &Path {
        &self.product.program
    }

    /// The directory with the product's programs.
    pub(crate) fn programs(&self) -> &Path {
        self.product.program.parent().unwrap_or(Path::new("."))
    }

    /// The process id of the first member.
    pub(crate) fn pid(&self) -> Option<u32> {
        self.members[0].child.as_ref().map(Child::id)
    }

    /// Sends a signal to all members and waits until they have exited.
    pub(crate) async fn stop(&mut self, signal: &str) -> Result<()> {
        for member in &mut self.members {
            member.stop(signal).await?;
        }
        Ok(())
    }

    /// Restarts one member after the other as another product, with these variables.
    pub(crate) async fn replace(
        &mut self,
        product: &Product,
        variables: Vec<(&'static str, String)>,
    ) -> Result<()> {
        self.product = product.clone();
        self.variables = variables;
        for index in 0..self.members.len() {
            self.members[index].stop("TERM").await?;
            self.start_again().await?;
        }
        Ok(())
    }

    fn spawn(&mut self) -> Result<()> {
        let cluster: Vec<String> = self.members.iter().map(Member::cluster_entry).collect();
        for member in self.members.iter_mut().filter(|member| member.child.is_none()) {
            let mut command = member.command(&self.product, &self.directory, &cluster.join(","))?;
            command.args(&self.flags).envs(self.variables.iter().cloned());
            let child = match &self.conditions {
                Some(conditions) => conditions::with_slow_syncs(&conditions.sync, || command.spawn()),
                None => command.spawn(),
            };
            member.child = Some(child.with_context(|| format!("start {}", self.product.program.display()))?);
        }
        Ok(())
    }

    async fn healthy(&mut self) -> Result<()> {
        let started = now();
        let log = self.directory.display();
        for member in &mut self.members {
            while !answers_healthy(member.health) {
                if let Some(status) = member.child.as_mut().map(Child::try_wait).transpose()?.flatten() {
                    bail!("{} exited during startup: {status}; see the logs in {log}", self.product.name);
                }
                let waited = started.elapsed();
                ensure!(
                    waited < SERVER_TIMEOUT,
                    "{} is not healthy; see the logs in {log}",
                    self.product.name
                );
                tokio::time::sleep(POLL).await;
            }
        }
        Ok(())
    }

    /// Waits until the server is idle, but at most [`SERVER_TIMEOUT`].
    pub(crate) async fn settle(&self) -> Result<()> {
        let step = Duration::from_millis(150);
        let limit = SERVER_TIMEOUT;
        let started = now();
        let mut before = self.usage()?.cpu;
        while started.elapsed() < limit {
            tokio::time::sleep(step).await;
            let after = self.usage()?.cpu;
            // An idle member uses far less than a tenth of a core.
            if after.saturating_sub(before) <= step / 10 * u32::try_from(self.members.len())? {
                break;
            }
            before = after;
        }
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        for member in &mut self.members {
            if let Some(child) = &mut member.child {
                // Both calls fail if the member has exited, which does not matter here.
                drop(child.kill());
                drop(child.wait());
            }
            drop(fs::remove_dir_all(self.directory.join(&member.name)));
        }
    }
}

impl Member {
    /// A member with free ports, which does not run yet.
    pub(crate) fn new(name: &str) -> Result<Self> {
        let ports = vec![ReservedPort::new()?, ReservedPort::new()?];
        let name = name.to_owned();
        let client = ports[0].address;
        let peer = ports[1].address;
        Ok(Self { name, client, peer, advertised: peer, health: client, tls: None, child: None, ports })
    }

    async fn stop(&mut self, signal: &str) -> Result<()> {
        let Some(child) = &mut self.child else { return Ok(()) };
        let pid = child.id().to_string();
        let sent = Command::new("kill").args(["-s", signal, &pid]).status().context("run kill")?;
        ensure!(sent.success(), "kill -s {signal} {pid} failed");
        let started = now();
        while child.try_wait()?.is_none() {
            ensure!(started.elapsed() < SERVER_TIMEOUT, "the member {} does not stop", self.name);
            tokio::time::sleep(POLL).await;
        }
        self.child = None;
        Ok(())
    }

    fn url(&self, address: SocketAddr) -> String {
        format!("{}://{address}", if self.tls.is_some() { "https" } else { "http" })
    }

    /// The member's part of `--initial-cluster`.
    pub(crate) fn cluster_entry(&self) -> String {
        format!("{}={}", self.name, self.url(self.advertised))
    }

    /// The command that starts the member, with its data and its log in `directory`.
    pub(crate) fn command(&self, product: &Product, directory: &Path, cluster: &str) -> Result<Command> {
        let name = &self.name;
        let log = File::options().create(true).append(true).open(directory.join(format!("{name}.log")))?;
        let [client, peer, advertised] =
            [self.client, self.peer, self.advertised].map(|address| self.url(address));
        let mut command = Command::new(&product.program);
        command
            .env_clear()
            .args(["--name", name])
            .arg("--data-dir")
            .arg(directory.join(name))
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &advertised])
            .args(["--initial-cluster", cluster])
            .args(["--quota-backend-bytes", QUOTA])
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        if let Some(tls) = &self.tls {
            command.args(tls.flags()).arg(format!("--listen-metrics-urls=http://{}", self.health));
        }
        Ok(command)
    }
}

pub(crate) fn answers_healthy(address: SocketAddr) -> bool {
    let ask = || -> std::io::Result<bool> {
        let mut socket = TcpStream::connect(address)?;
        socket.set_read_timeout(Some(Duration::from_secs(10)))?;
        socket.write_all(b"GET /health HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n\r\n")?;
        let mut answer = String::new();
        socket.read_to_string(&mut answer)?;
        Ok(answer.replace(' ', "").contains("\"health\":\"true\""))
    };
    ask().unwrap_or(false)
}

/// The only place that reads the clock.
pub(crate) fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_product_has_its_own_version_and_its_commit() {
        let ours = "etcd Version: 3.7.1\nGit SHA: f8427ee\netcd-rs Version: 0.1.3\n";
        assert_eq!(version_in(ours), "0.1.3 (f8427ee)");
        assert_eq!(version_in("etcd Version: 3.7.4\nGit SHA: Not provided\n"), "3.7.4");
    }
}
