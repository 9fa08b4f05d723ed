//! Tells whether a SIGTERM was sent to this program alone.
//!
//! systemd and `timeout` signal the command, too. A second SIGTERM would run a shell's trap again, and kill the processes with
//! which the trap cleans up. A signal does not tell who else got it. So an idle child waits in the same process group and
//! cgroup, and dies of such a signal.

use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal};
use tokio::time::{Instant, sleep};

/// Supervisors signal the main process first, and then the others.
const SIGNAL_DELAY: Duration = Duration::from_millis(100);
/// A witness that was stopped does not end.
const END_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub(super) struct Witness {
    child: Child,
    /// Set once the child is reaped. Another process may then get its id.
    status: Option<ExitStatus>,
}

impl Witness {
    /// `cat` ends with its input, and so with this program. `None` without `cat`, as in a minimal container.
    pub(super) fn spawn() -> Option<Self> {
        let child =
            Command::new("cat").stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        Some(Self { child: child.ok()?, status: None })
    }

    /// Whether this process is the witness.
    pub(super) fn is(&self, pid: Pid) -> bool {
        self.status.is_none() && pid == Pid::from_child(&self.child)
    }

    pub(super) fn note_end(&mut self, status: ExitStatus) {
        self.status = Some(status);
    }

    /// Ends the witness, and returns whether it got a SIGTERM. A pending signal ends it before it reads the end of its input,
    /// so the result does not depend on when it runs.
    pub(super) async fn got_sigterm(mut self) -> bool {
        sleep(SIGNAL_DELAY).await;
        drop(self.child.stdin.take());
        let deadline = Instant::now() + END_TIMEOUT;
        while self.status.is_none() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            self.status = self.child.try_wait().ok().flatten();
        }
        self.status.and_then(|status| status.signal()) == Some(Signal::TERM.as_raw())
    }
}

/// Process 1 of a container may never reap an orphan.
impl Drop for Witness {
    fn drop(&mut self) {
        if self.status.is_none() && self.child.kill().is_ok() {
            drop(self.child.wait());
        }
    }
}
