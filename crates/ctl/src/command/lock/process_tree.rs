//! Runs a command, and can stop it together with its descendants.
//!
//! The command stays in this program's process group, so that it gets Ctrl-C and can prompt on the terminal. A signal to that
//! group would also reach the calling script. So this program adopts orphans, and finds its descendants in `/proc`. Without
//! `/proc`, it reaches only the command itself.

use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus};
use std::time::Duration;
use std::{fs, io};

use futures_util::FutureExt as _;
use rustix::process::{Pid, Signal, WaitOptions, getpgid, getpgrp, getpid, kill_process, wait};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{Instant, sleep};

use super::witness::Witness;
use crate::signals::Signals;

/// The time from SIGTERM to SIGKILL.
const TERM_TIMEOUT: Duration = Duration::from_secs(5);
/// A process of another user, or one in a hanging system call, may outlive SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A running command. It reaps all children of this program, so nothing else may wait for one.
#[derive(Debug)]
pub(super) struct ProcessTree {
    command: Pid,
    /// Set once the command is reaped. Another process may then get its id.
    status: Option<ExitStatus>,
    /// The children that a shell has left to this program, such as the reader of `> >(tee log)`.
    inherited: Vec<Pid>,
    witness: Option<Witness>,
    child_signals: unix::Signal,
}

impl ProcessTree {
    pub(super) fn spawn(command: &mut Command) -> io::Result<Self> {
        let child_signals = unix::signal(SignalKind::child())?;
        // Where a sandbox forbids this, only the orphans escape.
        #[cfg(target_os = "linux")]
        rustix::process::set_child_subreaper(Some(getpid())).unwrap_or(());
        let inherited = children(&processes(), getpid()).collect();
        let witness = Witness::spawn();
        #[cfg(target_os = "linux")]
        kill_with_parent(command);
        let command = Pid::from_child(&command.spawn()?);
        // Neither signal may end this program before the command. The handlers stay, and come late so that the command
        // inherits what `nohup` has set.
        for kind in [SignalKind::hangup(), SignalKind::quit()] {
            drop(unix::signal(kind));
        }
        Ok(Self { command, status: None, inherited, witness, child_signals })
    }

    /// Waits for the end of the command, and passes SIGTERM on. After that signal, this also waits for the descendants, because
    /// a shell dies at once and leaves its children to clean up. Cancel safe, except that a SIGTERM may be lost.
    pub(super) async fn ended(&mut self, signals: &mut Signals) -> ExitStatus {
        let mut is_terminating = false;
        loop {
            self.reap();
            if let Some(status) = self.status
                && (!is_terminating || self.running().is_empty())
            {
                return status;
            }
            tokio::select! {
                biased;
                () = signals.next_sigterm() => {
                    is_terminating = true;
                    self.pass_on_sigterm(signals).await;
                }
                _ = self.child_signals.recv() => {}
            }
        }
    }

    /// Sends SIGTERM to the processes that its sender has not reached.
    async fn pass_on_sigterm(&mut self, signals: &mut Signals) {
        let has_reached_group = match self.witness.take() {
            Some(witness) => witness.got_sigterm().await,
            None => false,
        };
        // `timeout` signals this program and then its group, which counts once.
        signals.next_sigterm().now_or_never();
        self.witness = Witness::spawn();
        let mut running = self.running();
        running.retain(|pid| !has_reached_group || getpgid(Some(*pid)) != Ok(getpgrp()));
        send(&running, Signal::TERM);
    }

    /// Ends the command and its descendants. Returns those that still run.
    pub(super) async fn stop(mut self) -> Vec<Pid> {
        // Only once, so that the processes of a shell's trap can clean up.
        send(&self.running(), Signal::TERM);
        let kill_time = Instant::now() + TERM_TIMEOUT;
        loop {
            sleep(POLL_INTERVAL).await;
            let running = self.running();
            let now = Instant::now();
            if now >= kill_time {
                send(&running, Signal::KILL);
            }
            if running.is_empty() || now >= kill_time + KILL_TIMEOUT {
                return running;
            }
        }
    }

    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            self.inherited.retain(|other| *other != pid);
            let status = ExitStatus::from_raw(status.as_raw());
            if let Some(witness) = self.witness.as_mut().filter(|witness| witness.is(pid)) {
                witness.note_end(status);
            } else if pid == self.command {
                self.status.get_or_insert(status);
            }
        }
    }

    /// A parent comes before its children. Otherwise a script would go on to its next step when its child ends.
    fn running(&mut self) -> Vec<Pid> {
        self.reap();
        let processes = processes();
        let mut found = Vec::from_iter(self.status.is_none().then_some(self.command));
        let add_children = |found: &mut Vec<Pid>, parent| {
            for child in children(&processes, parent) {
                let is_witness = self.witness.as_ref().is_some_and(|witness| witness.is(child));
                if !found.contains(&child) && !self.inherited.contains(&child) && !is_witness {
                    found.push(child);
                }
            }
        };
        add_children(&mut found, getpid());
        let mut next = 0;
        while let Some(&parent) = found.get(next) {
            add_children(&mut found, parent);
            next += 1;
        }
        found
    }
}

/// Nothing renews the lock after the death of this program, and nothing could follow an ignored SIGTERM with SIGKILL. The kernel
/// sends the signal when the spawning thread ends, which is the main thread.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "only the child can ask for a signal at the end of its parent")]
fn kill_with_parent(command: &mut Command) {
    let parent = getpid();
    let ask = move || {
        // Where a sandbox forbids this, the command still runs.
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL)).unwrap_or(());
        let is_orphan = rustix::process::getppid().is_some_and(|now| now != parent);
        if is_orphan { Err(io::ErrorKind::NotFound.into()) } else { Ok(()) }
    };
    // SAFETY: The closure makes two system calls, and neither allocates nor locks.
    unsafe { std::os::unix::process::CommandExt::pre_exec(command, ask) };
}

fn send(processes: &[Pid], signal: Signal) {
    for pid in processes {
        // The process may have ended meanwhile.
        kill_process(*pid, signal).unwrap_or(());
    }
}

fn children(processes: &[(Pid, Pid)], parent: Pid) -> impl Iterator<Item = Pid> {
    processes.iter().filter(move |(_, own)| *own == parent).map(|(pid, _)| *pid)
}

/// Each process with its parent. Empty if `/proc` is missing, or has the ids of another PID namespace.
fn processes() -> Vec<(Pid, Pid)> {
    let pid = |text: &str| Pid::from_raw(text.parse().ok()?);
    if fs::read_link("/proc/self").ok().and_then(|link| pid(link.to_str()?)) != Some(getpid()) {
        return Vec::new();
    }
    let with_parent = |entry: fs::DirEntry| {
        let own = pid(entry.file_name().to_str()?)?;
        // `PID (NAME) STATE PARENT`, where the name may have any bytes.
        let stat = fs::read(entry.path().join("stat")).ok()?;
        let parent = pid(String::from_utf8_lossy(&stat).rsplit_once(") ")?.1.split(' ').nth(1)?)?;
        Some((own, parent))
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(with_parent).collect()
}
