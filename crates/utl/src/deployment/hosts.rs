//! The hosts of a cluster from `init`, as `deploy` and `restore` reach them: through the user's `ssh` and `sudo`.
//!
//! A host needs a POSIX shell, coreutils, util-linux and systemd. The commands use only what the last release has, too.
//! Queries to the members and the backup run on the hosts, so the workstation needs to reach nothing but sshd.

mod backup;
mod census;
mod cluster_host;
mod connection;
mod host;
pub(super) mod log_line;
mod service;
mod waits;

use std::io::IsTerminal as _;
use std::time::Duration;

use ctl::failure::{Failure, Result};
use ctl::flags::{Flag, Parsed};
use ctl::go;
use ctl::output::{err_line, out_line};

pub(super) use self::backup::{SavedPoint, as_service, expect_one_location, saved_ends, scratch_directory};
pub(super) use self::census::{Census, cluster_ids, is_member_empty};
pub(super) use self::cluster_host::ClusterHost;
pub(super) use self::connection::{LOCAL, shell_word};
pub(super) use self::host::{ETC, Host};
pub(super) use self::service::{BACKUP, MEMBER, Process, Service};
pub(super) use self::waits::Waits;
use super::init::ClusterDirectory;

pub(super) const DRY_RUN: Flag =
    Flag::bool("dry-run", "check the hosts and show the plan, but change nothing");
pub(super) const DATA_DIR: &str = "ETCD_DATA_DIR";
/// The variable that makes a starting member replace its data.
pub(super) const REQUEST: &str = "ETCD_RESTORE_REQUEST";

/// Connects to the hosts and locks them, in the order of their names. `excuse` returns the hint for a host that cannot be
/// reached, or `None` if the run can do without it.
pub(super) fn connect(
    directory: &ClusterDirectory,
    excuse: impl Fn(&str) -> Option<String>,
) -> Result<Vec<ClusterHost>> {
    let mut hosts = Vec::new();
    let mut password = None;
    for member in &directory.members {
        match Host::connect(&member.name, &member.address, &mut password) {
            Ok(host) => {
                let host = ClusterHost::new(host, member.clone(), excuse(&member.name).is_some());
                // The queries to the members need the root user's client certificate.
                host.attempt(|host| {
                    host.lock().and_then(|()| host.upload_directory("root", &directory.root_files))
                })?;
                hosts.extend(host.is_reached().then_some(host));
            }
            Err(failure) => match excuse(&member.name) {
                Some(hint) => return Err(failure.with_hint(hint)),
                None => err_line(format!("Warning: {}", failure.message.unwrap_or_default())),
            },
        }
    }
    if hosts.is_empty() { Err(Failure::error("no host can be reached")) } else { Ok(hosts) }
}

/// Prints a step. A closed pipe must not end a run halfway.
pub(super) fn report(line: impl AsRef<str>) {
    out_line(go::printable_lines(ctl::secrets::redact(line.as_ref()).as_bytes())).unwrap_or(());
}

/// States a consequence and asks for confirmation, unless this is a dry run or the flag agrees in advance.
pub(super) fn confirm(parsed: &Parsed, flag: &str, consequence: &str, question: &str) -> Result {
    report(consequence);
    if parsed.on(flag) || parsed.on("dry-run") {
        return Ok(());
    }
    if !std::io::stdin().is_terminal() {
        return Err(Failure::error(format!(
            "this needs a confirmation, but there is no terminal; add --{flag}"
        )));
    }
    match ctl::prompt::agrees(question)? {
        true => Ok(()),
        false => Err(Failure::error("not confirmed")),
    }
}

/// The value of the flag `--wait`.
pub(super) fn wait_limit(parsed: &Parsed, default: &str) -> Result<Duration> {
    let text = parsed.get("wait").unwrap_or(default);
    ::backup::times::parse_duration(text).map_err(|error| Failure::bad_args(format!("--wait: {error}")))
}
