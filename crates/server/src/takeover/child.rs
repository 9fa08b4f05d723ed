//! The child process, and the signals of its parent.

use std::ffi::OsStr;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use config::flags::TAKEOVER_VARIABLES;
use config::logging;
use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, setrlimit};
use tokio::process::Command;
use tokio::signal::unix::{self, SignalKind};

/// The binary of a child.
#[derive(Debug)]
pub(super) enum Binary {
    Etcd(PathBuf),
    Own,
}

/// Runs a binary with the arguments of this process, and receives the signals that end this process.
#[derive(Debug)]
pub(super) struct Child {
    binary: Binary,
    survives_kill: bool,
    process: Option<tokio::process::Child>,
    interrupt: unix::Signal,
    terminate: unix::Signal,
    /// Whether a signal has asked this process to end. No attempt may stop and restart the child then.
    pub(super) is_ending: bool,
    /// The socket on which the child tells that it is ready, if systemd waits for that.
    notify_socket: Option<String>,
}

impl Child {
    /// The child does not run yet.
    pub(super) fn new(binary: Binary, survives_kill: bool) -> io::Result<Self> {
        let interrupt = unix::signal(SignalKind::interrupt())?;
        let terminate = unix::signal(SignalKind::terminate())?;
        Ok(Self {
            binary,
            survives_kill,
            process: None,
            interrupt,
            terminate,
            is_ending: false,
            notify_socket: relay_readiness()?,
        })
    }

    pub(super) const fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Starts the child, unless it runs. The caller must be the main thread, because the child ends with that thread.
    pub(super) fn start(&mut self) -> io::Result<()> {
        if self.is_running() {
            return Ok(());
        }
        // Start scripts look for the one process whose command begins with `etcd`, so the child's command is a full
        // path.
        let (path, name) = match &self.binary {
            Binary::Etcd(path) => (path.clone(), path.clone()),
            Binary::Own => {
                let path = own_binary();
                // This binary acts by the last part of its name.
                let own_name = PathBuf::from(std::env::args_os().next().unwrap_or_default());
                let name = path.with_file_name(own_name.file_name().unwrap_or_default());
                (path, name)
            }
        };
        let mut command =
            with_own_arguments(&path, std::path::absolute(name)?.as_os_str(), &TAKEOVER_VARIABLES);
        command.envs(self.notify_socket.iter().map(|socket| ("NOTIFY_SOCKET", socket)));
        end_with_parent(&mut command, if self.survives_kill { Signal::KILL } else { Signal::TERM });
        self.process = Some(Command::from(command).spawn()?);
        Ok(())
    }

    /// Stops the child. etcd waits some seconds for open watches, so it is killed after `patience`.
    pub(super) async fn stop(&mut self, patience: Duration) {
        self.send(Signal::TERM);
        let Some(mut process) = self.process.take() else { return };
        if self.survives_kill && tokio::time::timeout(patience, process.wait()).await.is_err() {
            // This fails only if the process has ended.
            drop(process.start_kill());
        }
        drop(process.wait().await);
    }

    /// Passes signals on to the child. Returns when the child has ended by itself, or when a signal finds no child.
    pub(super) async fn ended(&mut self) -> ExitStatus {
        loop {
            let waiting = async {
                match &mut self.process {
                    Some(process) => process.wait().await.unwrap_or(ExitStatus::from_raw(1 << 8)),
                    None => std::future::pending().await,
                }
            };
            let signal = tokio::select! {
                status = waiting => {
                    self.process = None;
                    return status;
                }
                _ = self.interrupt.recv() => Signal::INT,
                _ = self.terminate.recv() => Signal::TERM,
            };
            self.send(signal);
            self.is_ending = true;
            if !self.is_running() {
                return ExitStatus::from_raw(signal.as_raw());
            }
        }
    }

    /// Starts this binary again in the same process, after the child has stopped.
    pub(super) async fn restart_parent(mut self) -> ExitCode {
        // The new program would not see a signal that has arrived meanwhile.
        if let Ok(status) = tokio::time::timeout(Duration::from_millis(1), self.ended()).await {
            return self.exit_like(status);
        }
        restart(&[])
    }

    /// Ends this process as the child has ended, so that a supervisor sees no difference.
    pub(super) fn exit_like(&self, status: ExitStatus) -> ExitCode {
        logging::flush();
        let Some(signal) = status.signal() else {
            return ExitCode::from(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1));
        };
        // Process 1 cannot be ended by its own signal. etcd then reports a requested stop as a success.
        if std::process::id() != 1 {
            // A core file of this process would replace the child's core file.
            setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) }).ok();
            drop(signal_hook::low_level::emulate_default_handler(signal));
        } else if self.is_ending {
            return ExitCode::SUCCESS;
        }
        ExitCode::from(u8::try_from(128 + signal).unwrap_or(1))
    }

    fn send(&self, signal: Signal) {
        let id = self.process.as_ref().and_then(|process| Pid::from_raw(process.id()?.cast_signed()));
        // This fails only if the process has ended.
        id.and_then(|id| kill_process(id, signal).ok());
    }
}

/// The binary of this process. An upgrade may have replaced the file, or removed its mount.
fn own_binary() -> PathBuf {
    const RUNNING: &str = "/proc/self/exe";
    let file = |path: &Path| std::fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let running = file(Path::new(RUNNING));
    // The path is preferred, because it gives the process its name in `ps`.
    let path = std::env::current_exe().ok().filter(|path| running.is_none() || file(path) == running);
    path.unwrap_or_else(|| RUNNING.into())
}

/// Starts this binary again in the same process, without the `hidden` variables. Returns only if that fails.
pub(super) fn restart(hidden: &[&str]) -> ExitCode {
    logging::flush();
    let name = std::env::args_os().next().unwrap_or_default();
    let error = with_own_arguments(&own_binary(), &name, hidden).exec();
    tracing::error!(%error, "cannot start this binary again; restart this member");
    ExitCode::FAILURE
}

fn with_own_arguments(path: &Path, name: &OsStr, hidden: &[&str]) -> std::process::Command {
    let mut command = std::process::Command::new(path);
    command.arg0(name).args(std::env::args_os().skip(1));
    for name in hidden {
        command.env_remove(name);
    }
    command
}

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "only the child can ask for a signal at the end of its parent")]
pub(super) fn end_with_parent(command: &mut std::process::Command, signal: Signal) {
    let parent = rustix::process::getpid();
    let ask = move || {
        rustix::process::set_parent_process_death_signal(Some(signal))?;
        if rustix::process::getppid() == Some(parent) { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
    };
    // SAFETY: The closure makes two system calls, and neither allocates nor locks.
    unsafe { command.pre_exec(ask) };
}

#[cfg(not(target_os = "linux"))]
pub(super) fn end_with_parent(_: &mut std::process::Command, _: Signal) {}

/// systemd accepts `READY=1` only from the main process. Returns the name of a socket that passes it on.
fn relay_readiness() -> io::Result<Option<String>> {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return Ok(None);
    }
    let name = format!("@etcd-rs-takeover-{:016x}", host::Host::REAL.random());
    let socket =
        std::os::unix::net::UnixDatagram::bind_addr(&crate::startup::systemd::address(name.as_ref())?)?;
    socket.set_nonblocking(true)?;
    let socket = tokio::net::UnixDatagram::from_std(socket)?;
    tokio::spawn(async move {
        let mut message = [0; 64];
        while let Ok(length) = socket.recv(&mut message).await {
            if message[..length].starts_with(b"READY=1")
                && let Err(error) = crate::startup::systemd::notify_ready()
            {
                tracing::error!(%error, "failed to notify systemd for readiness");
            }
        }
    });
    Ok(Some(name))
}
