//! A running member: start, supervision and shutdown.

mod check_files;
mod environment;
mod forced_start;
mod memory_limit;
mod peer_log;
mod ports;
mod root_password;
mod running_member;
pub(crate) mod sole_member;
mod start;
mod starting;
pub(crate) mod systemd;
mod tasks;
mod temporary;
pub(crate) mod threads;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use ::serve::StartGuard;
use client::ConnectOptions;
use config::Config;
use config::logging::{self, FATAL};
use host::JoinedThread;
use raftlog::{Dial, Io};
use resources::ThreadBudget;
use tokio::sync::{mpsc, oneshot};

pub use self::environment::Environment;
pub use self::memory_limit::of_process as process_memory_limit;
use self::ports::Ports;
use self::running_member::GONE;
pub use self::sole_member::lists_only_others;
use crate::error::{Error, Result};
use crate::transport::security::Security;
use crate::transport::serve::{self, Capacity};

/// The buffer of a connection within the process, in each direction.
const IN_PROCESS_BYTES: usize = 256 * 1024;

/// A running member. It stops by itself if it [fails](Self::failed).
///
/// Dropping this stops the member in the background, for which its runtime must go on. [`shutdown`](Self::shutdown)
/// waits for the end.
#[derive(Debug)]
pub struct Server {
    addresses: Vec<SocketAddr>,
    /// Takes the member's end of each connection within this process.
    in_process: mpsc::UnboundedSender<Box<dyn Io + Sync>>,
    #[cfg(test)]
    pub(crate) proposals: Arc<crate::propose::Proposals>,
    #[cfg(test)]
    pub(crate) membership: Arc<crate::cluster::membership::Membership>,
    /// Closing this channel stops the member.
    failure: mpsc::UnboundedReceiver<Error>,
    repeated_failure: Option<Error>,
    stopped: oneshot::Receiver<Result<()>>,
    /// The thread of a [temporary](Self::temporary) member. It must be dropped after `failure`.
    runtime_thread: Option<JoinedThread>,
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
        // Before the first file is written: a generated certificate would create the data directory.
        for dir in std::iter::once(&config.data_dir).chain(&config.wal_dir) {
            datadir::data_dir::check_no_comment(dir)?;
        }
        let capacity = Capacity::of_process()?;
        let security = Security::prepare(&config)?;
        let ports = Ports::bind(&config, &security, capacity, environment.network.as_deref())?;
        let dial = environment.network.clone().map_or(security.dial as Arc<dyn Dial>, |network| network);
        Box::pin(start::start(config, environment, dial, ports)).await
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

    /// Connects a client with the [`client_options`](Self::client_options).
    ///
    /// # Errors
    /// As [`client::Client::connect`].
    pub async fn client(&self) -> std::result::Result<client::Client, client::Error> {
        client::Client::connect(self.client_options()).await
    }

    /// Waits until the member fails. It then stops by itself, and [`shutdown`](Self::shutdown) waits for that.
    pub async fn failed(&mut self) -> Error {
        let error = self.failure.recv().await.or_else(|| self.repeated_failure.take()).unwrap_or(GONE);
        self.repeated_failure = Some(copy_of(&error));
        error
    }

    /// Stops the member: gives running calls a short time to end, and flushes all data. Afterwards the data
    /// directory can be opened again at once.
    ///
    /// # Errors
    /// Returns the error of a failed flush, or the one that had stopped the member before.
    pub async fn shutdown(self) -> Result<()> {
        #[cfg(test)]
        drop((self.proposals, self.membership));
        drop(self.failure);
        let stopped = self.stopped.await;
        drop(self.runtime_thread);
        stopped.unwrap_or(Err(GONE))
    }

    /// Runs a member as a program: until a signal or a fatal error stops it.
    #[must_use]
    pub fn run(config: Config) -> ExitCode {
        serve::raise_file_limit();
        // With huge pages a member takes up to half as much memory again. Only answers of many megabytes would need
        // less CPU time.
        #[cfg(target_os = "linux")]
        nix::sys::prctl::set_thp_disable(true).ok();
        threads::log(ThreadBudget::of_process_within(config.memory_limit_bytes));
        let start_guard = StartGuard::install();
        let runtime = match ::serve::program_runtime() {
            Ok(runtime) => runtime,
            Err(error) => {
                tracing::error!(target: FATAL, %error, "cannot start threads");
                return ExitCode::FAILURE;
            }
        };
        let outcome = runtime.block_on(Self::run_until_signal(config, start_guard));
        runtime.shutdown_timeout(Duration::from_secs(1));
        outcome
    }

    async fn run_until_signal(config: Config, start_guard: StartGuard) -> ExitCode {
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
        drop(start_guard);
        notify_systemd();
        let (failure, signal) = tokio::select! {
            _ = interrupt.recv() => (None, "interrupt"),
            _ = terminate.recv() => (None, "terminated"),
            error = server.failed() => (Some(error), ""),
        };
        match &failure {
            None => tracing::info!(signal, "received signal; shutting down"),
            Some(Error::Removed) => drop(removed()),
            // The supervisor has logged it.
            Some(_) => {}
        }
        tracing::info!("closing etcd server");
        let stopped = server.shutdown().await;
        match (failure, stopped) {
            (None, Ok(()) | Err(Error::Removed)) => {
                tracing::info!("closed etcd server");
                ended_by(signal)
            }
            (None, Err(error)) => {
                tracing::error!(error = error.to_string(), "shutdown failed");
                ExitCode::FAILURE
            }
            (Some(Error::Removed), _) => ExitCode::SUCCESS,
            (Some(_), _) => ExitCode::FAILURE,
        }
    }
}

/// Reads the TLS files and the keys for tokens as a start does, and serves nothing.
///
/// # Errors
/// A file is missing or invalid, a URL requires TLS without a certificate, or the signing method is unsupported.
pub fn check_keys(config: &Config) -> Result<()> {
    Security::prepare(config)?;
    crate::member::authenticator::tokens(config).map(drop)
}

/// A copy of a failure, as far as its kind allows one.
fn copy_of(error: &Error) -> Error {
    match error {
        Error::Removed => Error::Removed,
        Error::Diverged(why) => Error::Diverged(why.clone()),
        Error::Damaged(found) => Error::Damaged(found.clone()),
        Error::Log(error) => Error::Log(error.clone()),
        other => {
            Error::Io { what: "run the member".to_owned(), source: std::io::Error::other(other.to_string()) }
        }
    }
}

/// Logs that this member was removed from its cluster. The first message is etcd's.
fn removed() -> ExitCode {
    tracing::warn!(error = Error::Removed.to_string(), "server error");
    tracing::warn!("data-dir used by this member must be moved aside before a member is added on this host");
    ExitCode::SUCCESS
}

fn broken_off(signal: &str) -> ExitCode {
    tracing::info!(signal, "received signal; shutting down");
    ended_by(signal);
    // The start goes on in another thread, which would panic without its runtime.
    signal_hook::low_level::exit(0)
}

/// Ends the process by the signal, like etcd, so that the parent process sees the reason. As pid 1 the
/// process exits instead, because it cannot be killed by its own signal.
fn ended_by(signal: &str) -> ExitCode {
    let signal =
        if signal == "interrupt" { signal_hook::consts::SIGINT } else { signal_hook::consts::SIGTERM };
    logging::flush();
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
