//! The host of one member: its lock, its files, and commands as its root.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ctl::failure::{Failure, Result};
use ctl::go;
use ctl::output::err_line;
use ctl::progress::{self, Progress};

use super::connection::{Connection, Response, SILENCE, shell_word};
use super::log_line;

pub(crate) const ETC: &str = "/etc/etcd-rs";
/// An interrupted run keeps the lock until its last command has ended, or until its connection has been silent for 30 s.
const LOCK_WAIT: Duration = Duration::from_secs(120);
/// The installation of a package waits up to five minutes for its lock, and then for the services.
const LONG_SCRIPT: Duration = Duration::from_secs(600);
/// The size of one part of an upload. A part must arrive within the 30 s after which a silent connection ends.
const PART_BYTES: usize = 1 << 20;
const LINES_SHOWN: usize = 10;

#[derive(Debug)]
pub(crate) struct Host {
    name: String,
    address: String,
    connection: Connection,
    /// How long a script may take. A switch has no limit, because it waits for a member to stop.
    limit: Option<Duration>,
    /// How long a script may take in [`try_run_long`](Self::try_run_long).
    long_limit: Option<Duration>,
}

impl Host {
    pub(crate) fn connect(name: &str, address: &str, password: &mut Option<String>) -> Result<Self> {
        let place = if name == address { name.to_owned() } else { format!("{name} at {address}") };
        let connection = Connection::open(address, password)
            .map_err(|error| Failure::error(format!("cannot log in to {place}: {error}")))?;
        Ok(Self {
            name: name.to_owned(),
            address: address.to_owned(),
            connection,
            limit: None,
            long_limit: None,
        })
    }

    /// Ends the connection if a script hangs. A run waits for no long script on a host that it does not need.
    pub(super) fn limit_scripts(&mut self, is_needed: bool) {
        self.limit = Some(SILENCE);
        self.long_limit = Some(if is_needed { LONG_SCRIPT } else { SILENCE });
    }

    /// Checks the host's tools, and takes its lock.
    pub(crate) fn lock(&self) -> Result {
        self.run(
            "for tool in systemctl flock runuser; do
                command -v $tool >/dev/null || { echo \"the host lacks $tool\" >&2; exit 1; }
            done",
        )?;
        let start = Instant::now();
        let mut is_announced = false;
        while !self.try_run("flock -w 1 9")?.is_success {
            let holder = self.run("cat $state/holder 2>/dev/null || true")?;
            let text = format!("another run of etcd-rs-utl has locked the host ({})", holder.trim());
            if start.elapsed() > LOCK_WAIT {
                return Err(self.failure(&text));
            } else if !std::mem::replace(&mut is_announced, true) {
                err_line(format!("Waiting for {}: {}", self.name(), go::printable(text.as_bytes())));
            }
        }
        self.run("echo \"${SUDO_USER:-root} since $(date -u +%FT%TZ)\" >$state/holder").map(drop)
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// An error about this host. The text may come from the host.
    pub(crate) fn failure(&self, text: &str) -> Failure {
        Failure::error(format!("{}: {}", self.name(), go::printable_lines(text.trim().as_bytes())))
    }

    /// An error with the end of a unit's log.
    pub(crate) fn failure_with_log(&self, unit: &str, text: &str) -> Failure {
        let script =
            format!("journalctl --sync || true\njournalctl --unit={unit} --lines=60 --output=cat --no-pager");
        let log = self.try_run(&script).map(|log| log.stdout).unwrap_or_default();
        let lines: Vec<String> = log.lines().map(log_line::readable).collect();
        // A command's usage may follow its error.
        let error =
            lines.windows(2).rposition(|pair| pair[0].starts_with("Error: ") && pair[1].starts_with("Usage"));
        let end = error.map_or(lines.len(), |error| error + 1);
        let log = go::printable_lines(lines[end.saturating_sub(LINES_SHOWN)..end].join("\n").as_bytes());
        self.failure(text).with_hint(format!("The end of `journalctl -u {unit}` on {}:\n{log}", self.address))
    }

    fn request(&self, script: &str, stdin: &[u8], limit: Option<Duration>) -> Result<Response<Vec<u8>>> {
        let lost = |error: String| self.failure(&error).with_hint("Repeat the command to finish its job.");
        self.connection.request(script, stdin, limit).map_err(lost)
    }

    /// Returns the stdout of a script that must succeed.
    fn exchange(&self, script: &str, stdin: &[u8]) -> Result<Vec<u8>> {
        let Response { is_success, stdout, stderr } = self.request(script, stdin, self.limit)?;
        if is_success { Ok(stdout) } else { Err(self.failure(&stderr)) }
    }

    /// Runs a script, and fails only if the connection does. `$state` is a directory that lasts until the next boot.
    pub(crate) fn try_run(&self, script: &str) -> Result<Response> {
        self.try_run_within(script, self.limit)
    }

    /// Like [`try_run`](Self::try_run), for a script that waits for a service, a package manager or a backup.
    pub(crate) fn try_run_long(&self, script: &str) -> Result<Response> {
        self.try_run_within(script, self.long_limit)
    }

    fn try_run_within(&self, script: &str, limit: Option<Duration>) -> Result<Response> {
        let Response { is_success, stdout, stderr } = self.request(script, &[], limit)?;
        Ok(Response { is_success, stdout: String::from_utf8_lossy(&stdout).into_owned(), stderr })
    }

    /// Returns the stdout of a script that must succeed.
    pub(crate) fn run(&self, script: &str) -> Result<String> {
        Ok(String::from_utf8_lossy(&self.exchange(script, &[])?).into_owned())
    }

    /// Like [`try_run`](Self::try_run), for a long script that changes nothing. It ends with the connection.
    pub(crate) fn try_run_job(&self, script: &str) -> Result<Response> {
        self.upload("job.sh", format!("trap 'exit 1' TERM\n{script}\n").as_bytes())?;
        self.run("rm -f job.status; setsid sh -c 'echo $$ >job; sh -eu job.sh; echo $? >job.status' >job.out 2>job.err 9>&- &")?;
        while !self
            .try_run("for _ in $(seq 20); do [ ! -s job.status ] || exit 0; sleep 0.05; done; exit 1")?
            .is_success
        {}
        self.try_run("rm job; cat job.out; cat job.err >&2; exit $(cat job.status)")
    }

    /// A missing file is empty.
    pub(crate) fn read(&self, path: &str) -> Result<String> {
        self.run(&format!("[ ! -e {path} ] || cat {path}", path = shell_word(path)))
    }

    /// The lines of a script that replace a file in [`ETC`] durably, or create a private one.
    pub(crate) fn replacement(file: &str, text: &str) -> String {
        let path = shell_word(&format!("{ETC}/{file}"));
        let text = shell_word(text);
        format!(
            "[ ! -e {path} ] || cp -p {path} {path}.part
            printf %s {text} >{path}.part
            sync {path}.part
            mv {path}.part {path}
            sync {ETC}\n"
        )
    }

    /// Writes a file in the connection's private directory.
    pub(crate) fn upload(&self, path: &str, bytes: &[u8]) -> Result {
        let mut progress = Progress::logged("uploading");
        let parts = bytes.chunks(PART_BYTES);
        let path = shell_word(path);
        let count = parts.len() as u64;
        for (done, part) in (0..).zip(parts.chain(bytes.is_empty().then_some(bytes))) {
            let redirection = if done == 0 { ">" } else { ">>" };
            self.exchange(&format!("cat {redirection}{path}"), part)?;
            if count > 1 {
                progress.show(Some(progress::part(done, count)), || format!("uploading to {}", self.name()));
            }
        }
        progress.hide();
        Ok(())
    }

    pub(crate) fn upload_directory(&self, directory: &str, files: &BTreeMap<String, Vec<u8>>) -> Result {
        self.run(&format!("mkdir {directory}"))?;
        files.iter().try_for_each(|(file, bytes)| self.upload(&format!("{directory}/{file}"), bytes))
    }

    /// The host's clock, in milliseconds since 1970. The times of a backup come from a host, too.
    pub(crate) fn now(&self) -> Result<i64> {
        let text = self.run("date +%s%N")?;
        text.trim()
            .parse::<i64>()
            .map(|nanos| nanos / 1_000_000)
            .map_err(|_| self.failure("cannot read its clock"))
    }
}
