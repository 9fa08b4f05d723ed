//! What each host knows about the last restore: a record, and while that restore is pending, its request in the settings.

use ctl::failure::{Failure, Result};
use serde::{Deserialize, Serialize};

use crate::deployment::hosts::{Census, ClusterHost, ETC, Host, MEMBER, REQUEST, shell_word};
use crate::deployment::init::env_file;

const RECORD_FILE: &str = ".restore";
/// The comment above the request. Once both are removed, the settings again equal what `install` has recorded.
const COMMENT: &str = "\n# `etcd-rs-utl restore` removes this request when it ends, or with --cancel.\n";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RestoreRecord {
    /// The flags that chose the point, as words of a shell.
    pub(super) flags: String,
    pub(super) number: u64,
    pub(super) request: String,
    /// The point in words, its cluster and its revision.
    pub(super) point: String,
    pub(super) cluster: u64,
    pub(super) revision: i64,
    /// When all members served the restored data, in milliseconds since 1970.
    pub(super) finished: Option<i64>,
    /// Whether the command has also seen the backup follow, and so has ended.
    pub(super) is_backed_up: bool,
}

impl RestoreRecord {
    fn read(host: &ClusterHost) -> Result<Option<Self>> {
        let path = format!("{ETC}/{RECORD_FILE}");
        let text = host.read(&format!("{ETC}/{RECORD_FILE}"))?;
        let record = (!text.is_empty()).then(|| serde_json::from_str(&text)).transpose();
        record.map_err(|error| host.failure(&format!("{path}: {error}")))
    }

    /// A run may have been interrupted between two hosts, so the most advanced record counts.
    pub(super) fn newest(hosts: &[ClusterHost]) -> Result<Option<Self>> {
        let records = hosts.iter().map(Self::read).collect::<Result<Vec<_>>>()?;
        Ok(records
            .into_iter()
            .flatten()
            .max_by_key(|record| (record.number, record.finished, record.is_backed_up)))
    }

    pub(super) fn command(&self, directory: &str) -> String {
        format!("etcd-rs-utl restore {directory} {}", self.flags).trim_end().to_owned()
    }

    /// Whether the restored cluster serves.
    pub(super) fn has_run(&self, census: &Census) -> bool {
        census.serving().is_some_and(|status| server::request_number(status.cluster) == self.number)
    }

    /// Writes the record. A finished restore also loses its request.
    pub(super) fn store(&self, host: &ClusterHost) -> Result {
        let mut script = String::new();
        if self.finished.is_some() {
            script += &Host::replacement(MEMBER.file, &without_own_request(&MEMBER.settings_text(host)?));
        }
        let json = serde_json::to_string(self).map_err(Failure::error)?;
        host.run(&(script + &Host::replacement(RECORD_FILE, &(json + "\n")))).map(drop)
    }

    /// Adds the request and restarts the member in one step, so that no request waits for a later reboot.
    pub(super) fn arm(&self, host: &ClusterHost) -> Result {
        let settings = without_own_request(&MEMBER.settings_text(host)?);
        let settings = format!("{settings}{COMMENT}{REQUEST}={}\n", self.request);
        host.run(&(Host::replacement(MEMBER.file, &settings) + &MEMBER.restarting())).map(drop)
    }

    pub(super) fn hosts_that_moved_data<'a>(&self, hosts: &'a [ClusterHost]) -> Result<Vec<&'a str>> {
        let mut names = Vec::new();
        for host in hosts {
            let directory = shell_word(&MEMBER.settings(host)?.remove("ETCD_DATA_DIR").unwrap_or_default());
            let script = format!("test -e {directory}/member.before-restore-{}", self.number);
            names.extend(host.try_run(&script)?.is_success.then_some(host.name()));
        }
        Ok(names)
    }
}

/// Removes each request from a host, and the record of a pending restore.
pub(super) fn withdraw(host: &ClusterHost, restarts: bool) -> Result {
    let stored = MEMBER.settings_text(host)?;
    let mut script = String::new();
    let settings = env_file::set(&without_own_request(&stored), REQUEST, "", None);
    if settings != stored {
        script += &Host::replacement(MEMBER.file, &settings);
    }
    if restarts {
        script += &MEMBER.restarting();
    }
    if RestoreRecord::read(host)?.is_some_and(|record| record.finished.is_none()) {
        script += &format!("rm {ETC}/{RECORD_FILE}\n");
    }
    host.run(&script).map(drop)
}

/// A deploy would restart members with the request, or take the request for an edit.
pub(crate) fn expect_none_pending(hosts: &[ClusterHost], directory: &str) -> Result {
    let records = hosts.iter().map(|host| host.attempt(RestoreRecord::read)).collect::<Result<Vec<_>>>()?;
    let unfinished = records.iter().flatten().flatten().find(|record| record.finished.is_none());
    unfinished.map_or(Ok(()), |record| Err(pending(record, directory)))
}

pub(super) fn pending(record: &RestoreRecord, directory: &str) -> Failure {
    let text = format!(
        "the restore of {} is pending. Finish it with `{}`, or withdraw it with `etcd-rs-utl restore {directory} --cancel`",
        record.point,
        record.command(directory)
    );
    Failure::error(ctl::go::printable(text.as_bytes()))
}

fn without_own_request(settings: &str) -> String {
    match settings.split_once(&format!("{COMMENT}{REQUEST}=")) {
        Some((before, rest)) => [before, rest.split_once('\n').map_or("", |(_, after)| after)].concat(),
        None => settings.to_owned(),
    }
}
