//! Runs one process with a deadline, and leaves none of its children or temporary files behind.

use std::fs::{self, Permissions};
use std::io::{Read as _, Seek as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};

/// A long test is polled less often, because each wakeup takes CPU time from the tests.
const POLL_MIN: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_millis(50);

/// A process that has succeeded.
#[derive(Debug)]
pub(crate) struct Success {
    pub(crate) output: String,
    /// Includes the children for which the process has waited. Zero without `/proc`.
    pub(crate) cpu: Duration,
}

/// If the process fails, the error has its output.
pub(crate) fn run(mut command: Command, deadline: Duration, is_interrupted: &AtomicBool) -> Result<Success> {
    // A pipe would stay open in a child that survives.
    let mut file = tempfile::tempfile()?;
    // Some tests start programs as another user.
    let directory = tempfile::tempdir()?;
    fs::set_permissions(&directory, Permissions::from_mode(0o1777))?;
    command.env("TMPDIR", directory.path());
    command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file.try_clone()?);
    let mut child = command.process_group(0).spawn()?;
    let began = Instant::now();
    let pid = Pid::from_child(&child);
    // The process keeps its id until it is waited for, so no other group can have that id below.
    let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    let has_ended = loop {
        let has_ended = waitid(WaitId::Pid(pid), peek)?.is_some();
        if has_ended || began.elapsed() >= deadline || is_interrupted.load(Ordering::Relaxed) {
            break has_ended;
        }
        thread::sleep((began.elapsed() / 50).clamp(POLL_MIN, POLL_MAX));
    };
    let cpu = cpu_time(child.id()).unwrap_or_default();
    // This fails if no process of the group is left.
    kill_process_group(pid, Signal::KILL).ok();
    let status = child.wait()?;
    let mut output = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut output)?;
    let output = String::from_utf8_lossy(&output).into_owned();
    ensure!(has_ended, "{output}killed after {:.0?}", began.elapsed());
    ensure!(status.success(), "{output}{status}");
    Ok(Success { output, cpu })
}

/// The sum of the fields 14 to 17 of `stat`, which count ticks of 10 ms. The name before them may contain blanks.
fn cpu_time(pid: u32) -> Option<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let fields = stat.rsplit_once(") ")?.1.split(' ').skip(11).take(4);
    fields.map(|ticks| Some(Duration::from_millis(10) * ticks.parse().ok()?)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, deadline: Duration) -> Result<Success, String> {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        run(command, deadline, &AtomicBool::new(false)).map_err(|error| error.to_string())
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_cpu_time_of_a_child_counts() {
        let script = "sh -c 'ulimit -c 0; ulimit -t 1; while :; do :; done'; true";
        assert!(shell(script, Duration::MAX).unwrap().cpu >= Duration::from_millis(500));
    }

    #[test]
    fn the_temporary_files_of_a_process_are_deleted() {
        let made = shell("echo >\"$TMPDIR/left\" && echo \"$TMPDIR/left\"", Duration::MAX).unwrap();
        assert!(!fs::exists(made.output.trim()).unwrap());
    }

    #[test]
    fn a_process_passes_only_if_it_succeeds_in_time() {
        assert_eq!(shell("sleep 9999 & echo done", Duration::MAX).unwrap().output, "done\n");
        assert_eq!(shell("echo why >&2; exit 3", Duration::MAX).unwrap_err(), "why\nexit status: 3");
        assert!(shell("sleep 9999", Duration::ZERO).unwrap_err().starts_with("killed after"));
    }
}
