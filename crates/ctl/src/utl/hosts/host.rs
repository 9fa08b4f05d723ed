//! The host of one member: its lock, its files, and commands as its root.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::connection::{Connection, Response, shell_word};
use crate::failure::{Failure, Outcome};
use crate::go;
use crate::output::err_line;
use crate::progress::{self, Progress};
use crate::utl::init::MemberDirectory;

pub(crate) const ETC: &str = "/etc/etcd-rs";
/// An interrupted run keeps the lock until its last command has ended, or until its connection has been silent for 30 s.
const LOCK_WAIT: Duration = Duration::from_secs(120);
/// A part of an upload must arrive within those 30 s.
const PART_BYTES: usize = 384 << 10;

#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) member: MemberDirectory,
    connection: Connection,
}

impl Host {
    pub(super) fn connect(member: &MemberDirectory, password: &mut Option<String>) -> Outcome<Self> {
        let MemberDirectory { name, address, .. } = member;
        let connection = Connection::open(address, password)
            .map_err(|error| Failure::error(format!("cannot log in to {name} at {address}: {error}")))?;
        Ok(Self { member: member.clone(), connection })
    }

    /// Takes the host's lock, and gives the connection root's certificate for its queries.
    pub(super) fn prepare(&self, root_files: &BTreeMap<String, Vec<u8>>) -> Outcome {
        self.run(
            "for tool in systemctl flock runuser; do
                command -v $tool >/dev/null || { echo \"the host lacks $tool\" >&2; exit 1; }
            done",
        )?;
        let (start, mut is_announced) = (Instant::now(), false);
        while !self.try_run("flock -w 1 9")?.is_success {
            let holder = self.run("cat $state/holder 2>/dev/null || true")?;
            let text = format!("another deploy or restore runs there ({})", holder.trim());
            if start.elapsed() > LOCK_WAIT {
                return Err(self.failure(&text));
            } else if !std::mem::replace(&mut is_announced, true) {
                err_line(format!("Waiting for {}: {}", self.name(), go::printable(text.as_bytes())));
            }
        }
        self.run("echo \"${SUDO_USER:-root} since $(date -u +%FT%TZ)\" >$state/holder")?;
        self.upload_directory("root", root_files)
    }

    pub(crate) fn name(&self) -> &str {
        &self.member.name
    }

    /// An error about this host. The text may come from the host.
    pub(crate) fn failure(&self, text: &str) -> Failure {
        Failure::error(format!("{}: {}", self.name(), go::printable_lines(text.trim().as_bytes())))
    }

    /// Runs a script, and fails only if the connection does. `$state` is a directory that lasts until the next boot.
    pub(crate) fn try_run(&self, script: &str) -> Outcome<Response> {
        let lost = |error: String| self.failure(&error).with_hint("Repeat the command to finish its job.");
        self.connection.request(script).map_err(lost)
    }

    /// Returns the stdout of a script that must succeed.
    pub(crate) fn run(&self, script: &str) -> Outcome<String> {
        let Response { is_success, stdout, stderr } = self.try_run(script)?;
        if is_success { Ok(stdout) } else { Err(self.failure(&stderr)) }
    }

    /// A missing file is empty.
    pub(crate) fn read(&self, path: &str) -> Outcome<String> {
        self.run(&format!("[ ! -e {path} ] || cat {path}", path = shell_word(path)))
    }

    /// The lines of a script that replace a file in [`ETC`] durably, or create a private one.
    pub(crate) fn replacement(file: &str, text: &str) -> String {
        let (path, text) = (shell_word(&format!("{ETC}/{file}")), shell_word(text));
        format!(
            "[ ! -e {path} ] || cp -p {path} {path}.part
            printf %s {text} >{path}.part
            sync {path}.part
            mv {path}.part {path}
            sync {ETC}\n"
        )
    }

    /// Writes a file in the connection's private directory.
    pub(crate) fn upload(&self, path: &str, bytes: &[u8]) -> Outcome {
        let (mut progress, parts) = (Progress::logged("uploading"), bytes.chunks(PART_BYTES));
        let (path, count) = (shell_word(path), parts.len() as u64);
        for (done, part) in (0..).zip(parts.chain(bytes.is_empty().then_some(bytes))) {
            let redirection = if done == 0 { ">" } else { ">>" };
            self.run(&format!("printf %s '{}' | base64 -d {redirection}{path}", BASE64.encode(part)))?;
            if count > 1 {
                progress.show(Some(progress::part(done, count)), || format!("uploading to {}", self.name()));
            }
        }
        progress.hide();
        Ok(())
    }

    pub(crate) fn upload_directory(&self, directory: &str, files: &BTreeMap<String, Vec<u8>>) -> Outcome {
        self.run(&format!("mkdir {directory}"))?;
        files.iter().try_for_each(|(file, bytes)| self.upload(&format!("{directory}/{file}"), bytes))
    }

    /// The host's clock, in milliseconds since 1970. The times of a backup come from a host, too.
    pub(crate) fn now(&self) -> Outcome<i64> {
        let text = self.run("date +%s%N")?;
        text.trim()
            .parse::<i64>()
            .map(|nanos| nanos / 1_000_000)
            .map_err(|_| self.failure("cannot read its clock"))
    }
}
