//! A server process with client TLS, and the command-line clients that connect to it.

use std::fs::{self, File};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use e2e::{Target, eventually, free_port};
use tempfile::TempDir;

use etcd_rs_e2e as e2e;

use crate::program;

pub(super) struct Server {
    directory: TempDir,
    command: Command,
    process: Child,
    /// The client port.
    pub(super) port: u16,
    /// The address of the peer port, as `HOST:PORT`.
    pub(super) peer: String,
}

impl Server {
    /// Starts a single member and waits until it serves requests.
    pub(super) async fn start(target: Target, flags: &[String]) -> Self {
        Self::alone(program(target), "http", flags).await
    }

    /// Starts a member of etcd-rs with peer TLS as well. The environment of `program` is kept.
    pub(super) async fn start_among_peers(program: Command, flags: &[String]) -> Self {
        Self::alone(program, "https", flags).await
    }

    async fn alone(program: Command, scheme: &str, flags: &[String]) -> Self {
        let peer = format!("{scheme}://127.0.0.1:{}", free_port());
        let mut server = Self::begin(program, "alone", &peer, &format!("alone={peer}"), flags);
        server.serves().await;
        server
    }

    pub(super) fn begin(
        mut program: Command,
        name: &str,
        peer: &str,
        cluster: &str,
        flags: &[String],
    ) -> Self {
        let directory = TempDir::with_prefix("etcd-e2e-").unwrap();
        let port = free_port();
        let client = format!("https://127.0.0.1:{port}");
        program
            .arg(format!("--name={name}"))
            .arg(format!("--data-dir={}", directory.path().join("data").display()))
            .args([format!("--listen-client-urls={client}"), format!("--advertise-client-urls={client}")])
            .args([format!("--listen-peer-urls={peer}"), format!("--initial-advertise-peer-urls={peer}")])
            .arg(format!("--initial-cluster={cluster}"))
            .args(flags);
        Self::run(program, directory, port, peer)
    }

    /// Runs a server command with this client port and peer URL.
    pub(super) fn run(mut command: Command, directory: TempDir, port: u16, peer: &str) -> Self {
        let process = launch(&mut command, directory.path());
        let (_, peer) = peer.split_once("://").unwrap();
        Self { directory, command, process, port, peer: peer.to_owned() }
    }

    /// Kills and restarts the server with a new log, and waits until it serves requests.
    pub(super) async fn restart(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
        self.process = launch(&mut self.command, self.directory.path());
        self.serves().await;
    }

    pub(super) async fn serves(&mut self) {
        self.is_ready().await;
        // A real etcd logs its readiness shortly before.
        eventually("an open port", async || TcpStream::connect(("127.0.0.1", self.port)).ok()).await;
    }

    /// Waits until the server logs its readiness.
    pub(super) async fn is_ready(&mut self) {
        eventually("a member that serves", async || {
            let log = self.log();
            assert!(self.process.try_wait().unwrap().is_none(), "the member ended:\n{log}");
            log.contains("ready to serve client requests").then_some(())
        })
        .await;
    }

    /// Waits until the server exits with an error, and returns its log.
    pub(super) async fn refuses(mut self) -> String {
        let ended = async || self.process.try_wait().unwrap();
        assert!(!eventually("the end of the server", ended).await.success());
        self.log()
    }

    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
    }

    /// The log lines that contain this text.
    pub(super) fn lines(&self, text: &str) -> Vec<String> {
        self.log().lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
    }

    pub(super) fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub(super) fn open_sockets(&self) -> usize {
        let files = fs::read_dir(format!("/proc/{}/fd", self.process.id())).unwrap();
        // The file may have been closed meanwhile.
        let targets = files.filter_map(|file| fs::read_link(file.unwrap().path()).ok());
        targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count()
    }

    /// Runs a command-line client with this server as its endpoint.
    pub(super) fn ask(&self, program: &Path, flags: &[String], line: &str) -> Output {
        self.ask_at(program, &self.endpoint(), flags, line)
    }

    pub(super) fn ask_at(&self, program: &Path, endpoint: &str, flags: &[String], line: &str) -> Output {
        Command::new(program)
            .env_remove("ETCDCTL_API")
            .args(e2e::LONG_TIMEOUTS)
            .args(["--endpoints", endpoint])
            .args(flags)
            .args(line.split_whitespace())
            .output()
            .unwrap()
    }

    pub(super) fn says(&self, program: &Path, flags: &[String], line: &str) -> String {
        let output = self.ask(program, flags, line);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{line}: {errors}\n{}", self.log());
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Runs a command, which must fail within a second.
    pub(super) fn fails(&self, program: &Path, flags: &[String], line: &str) {
        let output = self.ask(program, flags, &format!("--command-timeout=1s {line}"));
        assert!(!output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stdout));
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

fn launch(command: &mut Command, directory: &Path) -> Child {
    let log = File::create(directory.join("log")).unwrap();
    command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap()
}

pub(super) fn ours() -> PathBuf {
    e2e::programs().ctl.clone()
}

pub(super) fn theirs() -> PathBuf {
    e2e::real_etcd().join("etcdctl")
}
