//! A running member: start, supervision and shutdown.

mod check_files;
mod environment;
mod peer_log;
mod program;
mod start;
pub(crate) mod systemd;
mod tasks;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use ::migrate::DataDir;
use ::state::MemberRole;
use client::ConnectOptions;
use futures_util::FutureExt as _;
use host::{Host, Worker};
use nix::sys::prctl::set_thp_disable;
use raftlog::{Dial, Io, Node};
use tokio::sync::{mpsc, oneshot, watch};

pub use self::environment::Environment;
pub use self::program::main;
use self::start::Ports;
use self::tasks::Tasks;
use crate::cluster::membership::Membership;
use crate::cluster::peer::PeerPort;
use crate::config::Config;
use crate::config::logging::FATAL;
use crate::error::{Error, Result};
use crate::net::security::Security;
use crate::net::serve::{self, Capacity};
use crate::propose::Proposals;
use crate::services::peer_handler::PeerHandler;
use crate::spans::Tracer;
use crate::state::compactor::Compactions;
use crate::watch_hub::Watches;

/// How long a removed member keeps running, as in etcd.
const REMOVED_STOP: Duration = Duration::from_secs(1);
/// How long calls may take to end after their connections were closed.
const CALLS_END: Duration = Duration::from_secs(1);
/// The buffer of a connection within the process, in each direction.
const IN_PROCESS_BYTES: usize = 256 * 1024;

/// A running member.
#[derive(Debug)]
pub struct Server {
    addresses: Vec<SocketAddr>,
    /// Takes the member's end of each connection within this process.
    in_process: mpsc::UnboundedSender<Box<dyn Io + Sync>>,
    node: Node,
    watches: Watches,
    pub(crate) proposals: Arc<Proposals>,
    compactions: Compactions,
    pub(crate) membership: Arc<Membership>,
    peer_handler: Arc<PeerHandler>,
    /// The role of this member in its cluster.
    role: watch::Receiver<MemberRole>,
    /// The reason why this member must stop serving clients because it has diverged.
    diverged: watch::Receiver<Option<String>>,
    /// The corruption that a read found.
    damage: watch::Receiver<Option<String>>,
    /// Closed when the last call has ended.
    open_calls: mpsc::Receiver<()>,
    /// Becomes true when the member begins to stop.
    stopping: watch::Sender<bool>,
    /// The tasks that serve clients.
    serving: Vec<tokio::task::JoinHandle<()>>,
    peers: PeerPort,
    tasks: Tasks,
    threads: Threads,
    /// Sends the spans of calls, if tracing is enabled.
    tracer: Option<Tracer>,
    #[expect(dead_code, reason = "it holds the lock on the directory")]
    data_dir: DataDir,
}

/// The member's dedicated threads.
#[derive(Debug, Default)]
struct Threads {
    handles: Vec<Worker>,
    /// Dropping this stops the thread that flushes.
    flusher: Option<oneshot::Sender<()>>,
}

impl Server {
    /// Starts a member, and returns when it serves clients.
    ///
    /// # Errors
    /// Fails if the configuration, the data directory or an address cannot be used. Then nothing is left
    /// running.
    pub async fn start(config: Config) -> Result<Self> {
        Self::start_in(config, Environment::default()).await
    }

    /// Like [`start`](Self::start), in an environment that may be simulated.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub async fn start_in(config: Config, environment: Environment) -> Result<Self> {
        config.check()?;
        let capacity = Capacity::of_process()?;
        let security = Security::prepare(&config)?;
        let ports = Ports::bind(&config, &security, capacity, environment.network.as_deref())?;
        let dial = environment.network.clone().map_or(security.dial as Arc<dyn Dial>, |network| network);
        start::start(Arc::new(config), environment, dial, ports).await
    }

    /// The addresses on which clients are served, one for each URL that is not a Unix socket.
    #[must_use]
    pub fn client_addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Options for a client that reaches this member without a socket; pass them to [`client::Client::connect`].
    ///
    /// Limits and permissions apply as they do to other clients. The connection has no TLS and no certificate, so with
    /// authentication the client needs a [user](ConnectOptions::user).
    pub fn client_options(&self) -> ConnectOptions {
        let listener = self.in_process.clone();
        ConnectOptions::in_process(move || {
            let (client, member) = tokio::io::duplex(IN_PROCESS_BYTES);
            listener.send(Box::new(member)).map_err(|_| ErrorKind::ConnectionRefused)?;
            Ok(client)
        })
    }

    /// Waits until the member fails. It must then be [shut down](Self::shutdown).
    pub async fn failed(&mut self) -> Error {
        // The guards of the channels must not be held during a wait: their senders would block.
        let is_removed = async { self.role.wait_for(|role| *role == MemberRole::Removed).await.is_ok() };
        tokio::select! {
            error = first_failure(&self.node, &mut self.tasks) => error,
            true = is_removed => {
                // Give the member time to respond to the client that removed it.
                tokio::time::sleep(REMOVED_STOP).await;
                Error::Removed
            }
            Some(why) = reason(&mut self.diverged) => {
                // Stop serving clients at once, because responses could be wrong.
                self.stopping.send_replace(true);
                Error::Diverged(why)
            }
            Some(found) = reason(&mut self.damage) => {
                self.stopping.send_replace(true);
                Error::Damaged(found)
            }
        }
    }

    /// Stops the member: gives running calls a short time to end, and flushes all data. Afterwards the data
    /// directory can be opened again at once.
    ///
    /// # Errors
    /// Returns the error of a failed flush, or the one that had stopped the member before.
    pub async fn shutdown(mut self) -> Result<()> {
        self.membership.hand_over().await;
        self.stopping.send_replace(true);
        self.watches.stop();
        for task in self.serving.drain(..) {
            drop(task.await);
        }
        self.proposals.stop();
        // The connections are closed, so calls end the next time they are polled. Only a call that is busy on
        // a thread takes longer.
        drop(tokio::time::timeout(CALLS_END, self.open_calls.recv()).await);
        if let Some(tracer) = self.tracer.take() {
            tracer.stop().await;
        }
        self.tasks.stop().await;
        self.peer_handler.stop();
        let stopped = self.node.shutdown().await;
        self.peers.stop().await;
        self.compactions.stop();
        self.threads.flusher = None;
        // The threads use the store, so they must end before it can be opened again.
        let threads = std::mem::take(&mut self.threads.handles);
        drop(self.node);
        drop(self.membership);
        drop(self.proposals);
        for thread in threads {
            drop(thread.join().await);
        }
        Ok(stopped?)
    }

    fn start_thread<E: Into<Error> + 'static>(
        &mut self,
        host: Host,
        name: &'static str,
        work: impl Future<Output = std::result::Result<(), E>> + Send + 'static,
    ) -> Result<()> {
        let thread =
            host.worker(name, self.tasks.supervised(name, work.map(|outcome| outcome.map_err(E::into))));
        self.threads.handles.push(thread.map_err(Error::io(format!("start thread {name}")))?);
        Ok(())
    }

    /// Starts the task of a listener, which ends when the member begins to stop.
    fn start_listener(&mut self, serving: impl Future<Output = ()> + Send + 'static) {
        self.serving.push(tokio::spawn(self.tasks.supervised("listener", serving.map(Ok))));
    }

    /// Runs a member as a program: until a signal or a fatal error stops it.
    #[must_use]
    pub fn run(config: Config) -> ExitCode {
        serve::raise_file_limit();
        // With huge pages a member takes up to half as much memory again. Only answers of many megabytes would need
        // less CPU time.
        set_thp_disable(true).ok();
        let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => {
                tracing::error!(target: FATAL, %error, "cannot start threads");
                return ExitCode::FAILURE;
            }
        };
        let outcome = runtime.block_on(Self::run_until_signal(config));
        runtime.shutdown_timeout(Duration::from_secs(1));
        outcome
    }

    async fn run_until_signal(config: Config) -> ExitCode {
        use tokio::signal::unix::{SignalKind, signal};
        let signals = (signal(SignalKind::interrupt()), signal(SignalKind::terminate()));
        let (Ok(mut interrupt), Ok(mut terminate)) = signals else {
            tracing::error!(target: FATAL, "cannot listen for signals");
            return ExitCode::FAILURE;
        };
        // Starting may take long if many entries are replayed. It can be interrupted at any point, like by a
        // crash.
        let started = tokio::select! {
            started = Self::start(config) => started,
            _ = interrupt.recv() => return broken_off("interrupt"),
            _ = terminate.recv() => return broken_off("terminated"),
        };
        let mut server = match started {
            Ok(server) => server,
            Err(Error::Removed) => return removed(),
            Err(error) => {
                tracing::error!(target: FATAL, error = error.to_string(), "failed to start the member");
                return ExitCode::FAILURE;
            }
        };
        notify_systemd();
        let (failure, signal) = tokio::select! {
            _ = interrupt.recv() => (None, "interrupt"),
            _ = terminate.recv() => (None, "terminated"),
            error = server.failed() => (Some(error), ""),
        };
        match &failure {
            None => tracing::info!(signal, "received signal; shutting down"),
            Some(Error::Removed) => drop(removed()),
            Some(error) => tracing::error!(error = error.to_string(), "member stopped"),
        }
        let stopped = server.shutdown().await;
        match (failure, stopped) {
            (None, Ok(())) => ended_by(signal),
            (None, Err(error)) => {
                tracing::error!(error = error.to_string(), "shutdown failed");
                ExitCode::FAILURE
            }
            (Some(Error::Removed), _) => ExitCode::SUCCESS,
            (Some(_), _) => ExitCode::FAILURE,
        }
    }
}

/// Waits until the log or a task fails. Tasks end with the log, whose error is then the cause.
async fn first_failure(node: &Node, tasks: &mut Tasks) -> Error {
    let error = tokio::select! {
        error = node.failed() => return error.into(),
        error = tasks.failed() => error,
    };
    let has_log_ended = node.leadership().has_changed().is_err() || node.applied().has_changed().is_err();
    if has_log_ended { node.failed().await.into() } else { error }
}

/// Waits until a reason to stop is set.
async fn reason(of: &mut watch::Receiver<Option<String>>) -> Option<String> {
    of.wait_for(Option::is_some).await.ok()?.clone()
}

/// Logs that this member was removed from its cluster. The first message is etcd's.
fn removed() -> ExitCode {
    tracing::warn!(error = Error::Removed.to_string(), "server error");
    tracing::warn!("data-dir used by this member must be moved aside before a member is added on this host");
    ExitCode::SUCCESS
}

fn broken_off(signal: &str) -> ExitCode {
    tracing::info!(signal, "received signal; shutting down");
    ended_by(signal)
}

/// Ends the process by the signal, like etcd, so that the parent process sees the reason. As pid 1 the
/// process exits instead, because it cannot be killed by its own signal.
fn ended_by(signal: &str) -> ExitCode {
    let signal =
        if signal == "interrupt" { signal_hook::consts::SIGINT } else { signal_hook::consts::SIGTERM };
    if std::process::id() != 1
        && let Err(error) = signal_hook::low_level::emulate_default_handler(signal)
    {
        tracing::warn!(%error, "cannot end the process by the signal; exiting instead");
    }
    ExitCode::SUCCESS
}

/// Tells systemd that the process is ready, if it waits for that.
pub fn notify_systemd() {
    tracing::info!("notifying init daemon");
    match systemd::notify_ready() {
        Ok(()) => tracing::info!("successfully notified init daemon"),
        Err(error) => tracing::error!(%error, "failed to notify systemd for readiness"),
    }
}
