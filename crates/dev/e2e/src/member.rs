//! A member under test, and its gRPC clients.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use api::etcdserverpb::{
    cluster_client::ClusterClient, kv_client::KvClient, lease_client::LeaseClient,
    maintenance_client::MaintenanceClient, watch_client::WatchClient,
};
use api::health::health_client::HealthClient;
use api::v3electionpb::election_client::ElectionClient;
use api::v3lockpb::lock_client::LockClient;
use proxy::{GrpcProxy, GrpcProxyOptions};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use server::Server;
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

use crate::{PowerFailures, Target, clock, eventually, ports, programs, real_etcd, real_utl};

const DEFAULT_PEER_URL: &str = "http://localhost:2380";

/// The minimum. With the default cost, hashing a password takes a large part of a second in a debug build.
const BCRYPT_COST: u32 = 4;

/// The timeout of a readiness probe. Without a leader, the probe would block.
const PROBE_LIMIT: Duration = Duration::from_secs(1);

/// Optional settings of a member.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// `--quota-backend-bytes`, if it is to be set.
    pub quota_backend_bytes: Option<u32>,
    /// The interval of progress notifications for watches; etcd 3.5 and newer.
    pub progress_interval: Option<Duration>,
    /// Whether to advertise etcd's default peer URL, which results in the well-known member and cluster IDs.
    pub default_peer_url: bool,
    /// Additional command-line flags.
    pub flags: &'static [&'static str],
    /// Simulates a power failure whenever the member is killed; etcd-rs only.
    pub power_failures: Option<PowerFailures>,
}

/// The name, addresses and start parameters of a member.
#[derive(Debug, Clone)]
pub(crate) struct Place {
    pub(crate) name: String,
    pub(crate) client_url: String,
    pub(crate) listen_peer_url: String,
    /// The advertised peer URL, which can differ from the one it listens on.
    pub(crate) peer_url: String,
    /// The value of `--initial-cluster`.
    pub(crate) initial_cluster: String,
    /// Whether the member joins an existing cluster.
    pub(crate) joins: bool,
    /// Additional command-line flags.
    pub(crate) flags: Vec<String>,
    /// The command prefix with which the program is run; may be empty.
    pub(crate) inside: Vec<String>,
    /// Whether the member belongs to a [`Cluster`](crate::Cluster), which saves its log if a test fails.
    pub(crate) in_cluster: bool,
    /// The data directory, if it is not next to the log.
    pub(crate) data_dir: Option<PathBuf>,
    /// Whether the wall clock of the member can be set.
    pub(crate) has_clock: bool,
}

impl Place {
    /// The single member of a cluster.
    fn alone(default_peer_url: bool) -> Self {
        // This member has no peers. On a fixed port, its first start would listen for an election timeout.
        let listen_peer_url = "http://127.0.0.1:0".to_owned();
        let free = || format!("http://127.0.0.1:{}", ports::free());
        let peer_url = if default_peer_url { DEFAULT_PEER_URL.to_owned() } else { free() };
        Self {
            name: "default".to_owned(),
            client_url: format!("http://127.0.0.1:{}", ports::free()),
            listen_peer_url,
            initial_cluster: format!("default={peer_url}"),
            peer_url,
            joins: false,
            flags: Vec::new(),
            inside: Vec::new(),
            in_cluster: false,
            data_dir: None,
            has_clock: false,
        }
    }
}

/// How the member runs.
#[derive(Debug)]
enum RunMode {
    Nowhere,
    Here(Box<Server>),
    Process(Child),
}

/// A running member. Dropping it kills the member and deletes its data.
#[derive(Debug)]
pub struct Member {
    target: Target,
    /// The server of [`Target::Binary`], if it is not the one under test.
    program: Option<PathBuf>,
    settings: Settings,
    directory: TempDir,
    place: Place,
    running: RunMode,
    channel: Channel,
    /// The gRPC proxy through which all clients connect, and its URL.
    proxy: Option<(GrpcProxy, String)>,
}

impl Member {
    /// Starts a new member and waits until it serves requests.
    pub async fn start(target: Target) -> Self {
        Self::start_with(target, Settings::default()).await
    }

    /// Starts a new member with these settings.
    ///
    /// # Panics
    /// If it does not become ready.
    pub async fn start_with(target: Target, settings: Settings) -> Self {
        let place = Place::alone(settings.default_peer_url);
        let power_failures = settings.power_failures.clone();
        let mut member = Self::placed(target, settings, place);
        if let Some(power_failures) = power_failures {
            member.loses_power(&power_failures);
        }
        member.launch().await;
        member
    }

    /// A new, stopped member that is alone in its cluster.
    pub fn stopped(target: Target) -> Self {
        Self::placed(target, Settings::default(), Place::alone(false))
    }

    /// Restores a snapshot with the command-line tool of the target, and returns the stopped member and the
    /// output of the command. `flags` are added to the command line. Without them, both tools keep the revision.
    ///
    /// # Panics
    /// If the command cannot be run.
    pub fn restored(target: Target, snapshot: &Path, flags: &[&str]) -> (Self, Output) {
        let member = Self::stopped(target);
        let program = match target {
            Target::Real => real_utl(),
            Target::InProcess | Target::Binary => programs().ctl.clone(),
        };
        let place = &member.place;
        let output = Command::new(program)
            .env_remove("ETCDCTL_API")
            .args(["snapshot", "restore"])
            .arg(snapshot)
            .arg("--data-dir")
            .arg(member.data_dir())
            .args(["--name", &place.name, "--initial-cluster", &place.initial_cluster])
            .args(["--initial-advertise-peer-urls", &place.peer_url])
            .args((target != Target::Real).then_some("--bump-revision=0"))
            .args(flags)
            .output()
            .expect("the client can be run");
        (member, output)
    }

    /// A new, stopped member of etcd-rs, and the command that migrates the data directory of a stopped etcd
    /// to it.
    pub fn migrating(source: &Path, flags: &[&str]) -> (Self, Command) {
        let member = Self::stopped(Target::Binary);
        let mut command = programs().utl();
        command.arg("migrate-from-etcd").arg(source).arg("--data-dir").arg(member.data_dir()).args(flags);
        (member, command)
    }

    /// Replaces the additional flags, for the next start.
    pub fn set_flags(&mut self, flags: &'static [&'static str]) {
        self.settings.flags = flags;
    }

    /// Adds flags for all later starts of a process. They override the flags that every member has.
    pub fn add_flags(&mut self, flags: impl IntoIterator<Item = String>) {
        self.place.flags.extend(flags);
    }

    /// Replaces the kind of the member, for the next start.
    pub fn set_target(&mut self, target: Target) {
        self.target = target;
    }

    /// Replaces the server of [`Target::Binary`], for all later starts.
    pub fn set_program(&mut self, program: &Path) {
        self.program = Some(program.to_owned());
    }

    /// Creates a member without starting it.
    pub(crate) fn placed(target: Target, settings: Settings, place: Place) -> Self {
        Self {
            target,
            program: None,
            settings,
            directory: TempDir::with_prefix("etcd-e2e-").expect("a temporary directory can be made"),
            channel: connection(&place.client_url),
            place,
            running: RunMode::Nowhere,
            proxy: None,
        }
    }

    /// Simulates power failures for a member that has not started yet.
    pub(crate) fn loses_power(&mut self, power_failures: &PowerFailures) {
        self.place.inside = power_failures.inside(&self.data_dir(), &self.image());
    }

    /// Runs the member's later processes behind this command prefix.
    pub fn set_inside(&mut self, words: Vec<String>) {
        self.place.inside = words;
    }

    /// Sets the offset of the member's wall clock in seconds, if the clock can be set.
    pub(crate) fn set_clock(&self, ahead: i64) {
        clock::set(&self.clock(), ahead);
    }

    fn clock(&self) -> PathBuf {
        self.directory.path().join("clock")
    }

    fn image(&self) -> PathBuf {
        self.directory.path().join("image")
    }

    /// Starts the member on its existing data and waits until it serves requests.
    ///
    /// # Panics
    /// If it exits instead.
    pub async fn launch(&mut self) {
        self.begin().await;
        self.serves().await;
    }

    /// Starts the member on its existing data, without waiting.
    pub async fn begin(&mut self) {
        self.running = match self.target {
            Target::InProcess => RunMode::Here(Box::new(Box::pin(self.start_here()).await)),
            Target::Binary => {
                RunMode::Process(self.spawn(self.program.as_ref().unwrap_or(&programs().server)))
            }
            Target::Real => RunMode::Process(self.spawn(&real_etcd().join("etcd"))),
        };
        // The old connection may still belong to the previous process.
        self.channel = connection(self.client_url());
    }

    /// Waits until the member serves requests.
    ///
    /// # Panics
    /// If it exits instead.
    pub async fn serves(&mut self) {
        eventually("a member that serves", async || {
            if let Some(status) = self.ended() {
                let log = fs::read_to_string(self.log()).unwrap_or_default();
                panic!("the member ended with {status}:\n{log}");
            }
            let probe = api::etcdserverpb::RangeRequest { key: "probe".into(), ..Default::default() };
            let answer = tokio::time::timeout(PROBE_LIMIT, self.kv().range(probe)).await;
            match answer.ok()? {
                // Authentication is enabled, and the probe has no token.
                Err(status) if status.message() == "etcdserver: user name is empty" => Some(()),
                Err(status) if status.message() == "etcdserver: rpc not supported for learner" => Some(()),
                answer => answer.ok().map(drop),
            }
        })
        .await;
    }

    /// The exit status of the process, if it has ended.
    ///
    /// # Panics
    /// If the process cannot be queried.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        let RunMode::Process(process) = &mut self.running else { return None };
        process.try_wait().expect("our child process")
    }

    fn flags(&self) -> Vec<String> {
        let mut flags: Vec<String> = [
            ("--name", &*self.place.name),
            ("--data-dir", &self.data_dir().to_string_lossy()),
            ("--listen-client-urls", &self.place.client_url),
            ("--advertise-client-urls", &self.place.client_url),
            ("--listen-peer-urls", &self.place.listen_peer_url),
            ("--initial-advertise-peer-urls", &self.place.peer_url),
            ("--initial-cluster", &self.place.initial_cluster),
            ("--initial-cluster-state", if self.place.joins { "existing" } else { "new" }),
        ]
        .iter()
        .map(|(flag, value)| format!("{flag}={value}"))
        .collect();
        flags.push(format!("--bcrypt-cost={BCRYPT_COST}"));
        flags.extend(self.settings.progress_interval.map(progress_flag));
        flags.extend(self.settings.quota_backend_bytes.map(|bytes| format!("--quota-backend-bytes={bytes}")));
        flags.extend_from_slice(&self.place.flags);
        flags.extend(self.settings.flags.iter().map(|flag| (*flag).to_owned()));
        flags
    }

    async fn start_here(&self) -> Server {
        let mut config = server::Config {
            name: self.place.name.clone(),
            data_dir: self.data_dir(),
            listen_client_urls: vec![self.place.client_url.clone()],
            advertise_client_urls: vec![self.place.client_url.clone()],
            listen_peer_urls: vec![self.place.listen_peer_url.clone()],
            initial_advertise_peer_urls: vec![self.place.peer_url.clone()],
            initial_cluster: self.place.initial_cluster.clone(),
            bcrypt_cost: BCRYPT_COST,
            ..server::Config::default()
        };
        if let Some(bytes) = self.settings.quota_backend_bytes {
            config.quota_backend_bytes = Some(bytes.into());
        }
        if let Some(interval) = self.settings.progress_interval {
            config.watch_progress_notify_interval = interval;
        }
        Server::start(config).await.expect("a member that starts")
    }

    fn spawn(&self, program: &Path) -> Child {
        let log = File::options().create(true).append(true).open(self.log()).expect("the log can be opened");
        let clock = self.place.has_clock.then(|| clock::inside(&self.clock()));
        let surroundings = clock.iter().flatten().chain(&self.place.inside);
        let mut words = surroundings.map(OsStr::new).chain([program.as_os_str()]);
        Command::new(words.next().expect("the program at least"))
            .args(words)
            .args(self.flags())
            // These variables are for the tests, not for the server.
            .env_remove("ETCD_REAL")
            .env_remove("ETCD_RS_BIN")
            .env_remove("ETCD_RS_SEED")
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a file handle can be copied"))
            .stderr(log)
            .spawn()
            .unwrap_or_else(|error| panic!("starting {}: {error}", program.display()))
    }

    /// Kills the process. Data that is written but not synced survives in the page cache.
    ///
    /// # Panics
    /// If the member runs in the test process.
    pub fn kill(&mut self) {
        match std::mem::replace(&mut self.running, RunMode::Nowhere) {
            RunMode::Process(mut process) => {
                // This fails only if the process has already ended.
                drop(process.kill());
                drop(process.wait());
            }
            RunMode::Here(_) => panic!("a member in this process cannot be killed alone"),
            RunMode::Nowhere => {}
        }
    }

    /// Deletes the data of a stopped member.
    ///
    /// # Panics
    /// If the member runs, or the data cannot be deleted.
    pub fn wipe(&self) {
        assert!(matches!(self.running, RunMode::Nowhere), "a running member has open files");
        fs::remove_dir_all(self.data_dir()).expect("the data can be removed");
        // The synced data of the simulated disk.
        let image = self.image();
        if image.exists() {
            fs::remove_dir_all(image).expect("the image can be removed");
        }
    }

    /// Stops the member with a signal, and returns the exit status of its process, if it has its own.
    ///
    /// # Panics
    /// If it does not stop.
    pub async fn stop(&mut self, signal: &str) -> Option<ExitStatus> {
        match std::mem::replace(&mut self.running, RunMode::Nowhere) {
            RunMode::Process(mut process) => {
                send_signal(&process, signal);
                let ended = async || process.try_wait().expect("our child process");
                Some(eventually("a stopped member", ended).await)
            }
            RunMode::Here(server) => {
                server.shutdown().await.expect("a member that stops without an error");
                None
            }
            RunMode::Nowhere => panic!("only a running member can be stopped"),
        }
    }

    /// Sends a signal to the process, such as `STOP` or `CONT`.
    ///
    /// # Panics
    /// If the member runs in the test process, or the process has ended.
    pub fn signal(&self, signal: &str) {
        let RunMode::Process(process) = &self.running else { panic!("it has no process of its own") };
        send_signal(process, signal);
    }

    /// The process ID, if the member has its own process.
    pub fn process(&self) -> Option<u32> {
        match &self.running {
            RunMode::Process(process) => Some(process.id()),
            RunMode::Here(_) | RunMode::Nowhere => None,
        }
    }

    /// The kind of the member.
    pub fn target(&self) -> Target {
        self.target
    }

    /// The URL that clients connect to, as `http://HOST:PORT`.
    pub fn client_url(&self) -> &str {
        self.proxy.as_ref().map_or(&self.place.client_url, |(_, url)| url)
    }

    /// The client URL that the member advertises. It differs from [`client_url`](Self::client_url) behind a proxy.
    pub fn advertised_url(&self) -> &str {
        &self.place.client_url
    }

    /// Starts a gRPC proxy in this process. From then on all clients connect to it, also after a restart.
    pub(crate) async fn start_proxy(&mut self) {
        let mut options = GrpcProxyOptions { advertise_client_url: String::new(), ..Default::default() };
        options.clients.listen_addr = "127.0.0.1:0".to_owned();
        options.cluster.members.endpoints = vec![self.place.client_url.clone()];
        // The member is to refuse large requests.
        options.cluster.max_send_bytes = 16 << 20;
        let proxy = GrpcProxy::start(options).await.expect("a proxy that starts");
        let url = format!("http://{}", proxy.address());
        self.channel = connection(&url);
        self.proxy = Some((proxy, url));
    }

    /// The name of the member.
    pub fn name(&self) -> &str {
        &self.place.name
    }

    /// The advertised peer URL.
    pub fn peer_url(&self) -> &str {
        &self.place.peer_url
    }

    pub(crate) fn place_mut(&mut self) -> &mut Place {
        &mut self.place
    }

    /// The data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.place.data_dir.clone().unwrap_or_else(|| self.directory.path().join("data"))
    }

    /// A temporary directory that exists as long as the member.
    pub fn scratch(&self) -> &Path {
        self.directory.path()
    }

    /// The path of the log, which contains the whole output.
    pub fn log(&self) -> PathBuf {
        self.directory.path().join("log")
    }

    /// The resident memory of the process in bytes, if the member has its own process.
    ///
    /// # Panics
    /// If the process has ended.
    pub fn resident_bytes(&self) -> Option<u64> {
        let pid = self.process()?;
        let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs");
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
        let kibibytes: u64 = line.split_whitespace().next()?.parse().ok()?;
        Some(kibibytes << 10)
    }

    /// How often the current threads of the process have gone to sleep, if the member has its own process.
    pub fn sleeps(&self) -> Option<u64> {
        let threads = fs::read_dir(format!("/proc/{}/task", self.process()?)).ok()?;
        let sleeps = |thread: fs::DirEntry| -> Option<u64> {
            let status = fs::read_to_string(thread.path().join("status")).ok()?;
            status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?.trim().parse().ok()
        };
        Some(threads.flatten().filter_map(sleeps).sum())
    }

    /// Has all its clients connect to a proxy.
    pub(crate) fn connect_through(&mut self, url: &str) {
        self.channel = connection(url);
    }

    /// The connection that all its clients share.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// A client of `etcdserverpb.KV`.
    pub fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel()).max_decoding_message_size(usize::MAX)
    }

    /// A client of `etcdserverpb.Watch`.
    pub fn watch(&self) -> WatchClient<Channel> {
        WatchClient::new(self.channel()).max_decoding_message_size(usize::MAX)
    }

    /// A client of `etcdserverpb.Lease`.
    pub fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel())
    }

    /// A client of `etcdserverpb.Cluster`.
    pub fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel())
    }

    /// A client of `etcdserverpb.Maintenance`.
    pub fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel())
    }

    /// A client of `v3electionpb.Election`.
    pub fn election(&self) -> ElectionClient<Channel> {
        ElectionClient::new(self.channel())
    }

    /// A client of `v3lockpb.Lock`.
    pub fn locks(&self) -> LockClient<Channel> {
        LockClient::new(self.channel())
    }

    /// A client of `grpc.health.v1.Health`.
    pub fn health(&self) -> HealthClient<Channel> {
        HealthClient::new(self.channel())
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.proxy = None;
        match std::mem::replace(&mut self.running, RunMode::Nowhere) {
            RunMode::Process(mut process) => {
                drop(process.kill());
                drop(process.wait());
            }
            // After a failed test, the threads and files of an embedded server are left to the end of the
            // process.
            RunMode::Here(server) if !std::thread::panicking() => {
                let handle = tokio::runtime::Handle::current();
                drop(tokio::task::block_in_place(|| handle.block_on(server.shutdown())));
            }
            RunMode::Here(_) => {}
            RunMode::Nowhere => {}
        }
        if std::thread::panicking() && !self.place.in_cluster {
            let log = fs::read_to_string(self.log()).unwrap_or_default();
            let from = log.len().saturating_sub(4000);
            let tail = log.get(from..).unwrap_or(&log);
            // Print the end of the log, which often shows why the test failed.
            #[expect(clippy::print_stderr, reason = "shown only with a failed test")]
            {
                eprintln!("--- the end of the {:?} member's log\n{tail}", self.target);
            }
        }
    }
}

fn connection(url: &str) -> Channel {
    Endpoint::from_shared(url.to_owned()).expect("a well-formed URL").connect_lazy()
}

/// Sends `TERM`, `INT`, `STOP` or `CONT` to a child process.
///
/// # Panics
/// If the process has ended, or on any other signal.
pub fn send_signal(process: &Child, signal: &str) {
    let number = match signal {
        "TERM" => Signal::TERM,
        "HUP" => Signal::HUP,
        "INT" => Signal::INT,
        "STOP" => Signal::STOP,
        "CONT" => Signal::CONT,
        _ => panic!("no test sends {signal}"),
    };
    let sent = kill_process(Pid::from_child(process), number);
    sent.unwrap_or_else(|error| panic!("sending {signal}: {error}"));
    if number == Signal::STOP {
        // The threads run on until one of them has taken the signal. `NOWAIT` leaves the status of an exit to its owner.
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        retry_on_intr(|| waitid(WaitId::Pid(Pid::from_child(process)), options))
            .unwrap_or_else(|error| panic!("waiting for the stop: {error}"));
    }
}

fn progress_flag(interval: Duration) -> String {
    format!("--watch-progress-notify-interval={}ms", interval.as_millis())
}
