//! Reads the continuous backup on a host, with the user and the credentials of a service.

use std::collections::BTreeMap;

use backup::times;
use ctl::failure::Result;
use serde_json::Value;

use super::DATA_DIR;
use super::cluster_host::ClusterHost;
use super::connection::shell_word;
use super::host::Host;
use super::service::{BACKUP, MEMBER};
use crate::deployment::init::backup_location::{self, HostVariables, READ, WRITTEN};

/// A point, as the commands of `backup` print it.
#[derive(Debug)]
pub(crate) struct SavedPoint {
    pub(crate) cluster: u64,
    pub(crate) chain: String,
    pub(crate) revision: i64,
    /// Milliseconds since 1970.
    pub(crate) time: i64,
}

impl SavedPoint {
    /// `cluster` returns the cluster of a chain.
    pub(crate) fn parse(json: &Value, cluster: impl FnOnce(&str) -> Option<u64>) -> Option<Self> {
        let chain = json["chain"].as_str()?;
        let time = times::parse(json["time"].as_str()?, 0).ok()?;
        Some(Self {
            cluster: cluster(chain)?,
            chain: chain.to_owned(),
            revision: json["revision"].as_i64()?,
            time,
        })
    }
}

/// A line of a script that runs `etcd-rs-ctl backup ARGUMENTS` as the services' user. Secrets stay out of its arguments.
pub(crate) fn as_service(settings: &BTreeMap<String, String>, arguments: &str) -> String {
    let is_for_store = |name: &str| {
        ["AWS_", "AZURE_", "GOOGLE_", "SSL_"].iter().any(|prefix| name.starts_with(prefix))
            || name.to_ascii_lowercase().ends_with("_proxy")
    };
    let exports = settings.iter().filter(|(name, _)| is_for_store(name));
    let exports: String =
        exports.map(|(name, value)| format!("export {name}={}; ", shell_word(value))).collect();
    format!("(cd /; {exports}runuser -u etcd-rs -- etcd-rs-ctl backup {arguments} --write-out=json)")
}

/// The lines of a script that set `$data` and create `$scratch`.
pub(crate) fn scratch_directory(settings: &BTreeMap<String, String>) -> String {
    let data = settings.get(DATA_DIR).map_or("", String::as_str);
    format!("data={}\n{}", shell_word(data), include_str!("scratch.sh"))
}

/// Fails unless the members of these hosts read the backup where its service writes it. A file may have been edited on a
/// host, and a drop-in may override it.
pub(crate) fn expect_one_location(hosts: &[&ClusterHost], directory: &str) -> Result {
    let mut found = Vec::new();
    for host in hosts {
        let mut member = MEMBER.settings(host)?;
        let mut backup = BTreeMap::new();
        if host.member.files.contains_key(BACKUP.file) {
            backup = BACKUP.settings(host)?;
            backup.extend(BACKUP.process(host)?.environment.remove_entry(WRITTEN));
        }
        // A member that is down has no process that would show how a drop-in overrides its location.
        if MEMBER.other_settings(host)?.contains(READ) {
            member.remove(READ);
        }
        found.push(HostVariables { name: host.name(), member, backup });
    }
    backup_location::expect_one(&found, directory).map_err(|failure| {
        let hint = failure.hint.clone().unwrap_or_default();
        failure.with_hint(format!("{hint} If that deploy finds no quorum, restart {} yourself.", BACKUP.unit))
    })
}

/// The last point of each range of a backup. The inner error says why the host cannot list it.
pub(crate) fn saved_ends(
    host: &Host,
    settings: &BTreeMap<String, String>,
    location: &str,
) -> Result<Result<Vec<SavedPoint>, String>> {
    let response = host.try_run_long(&as_service(settings, &format!("list {}", shell_word(location))))?;
    let Ok(json) = serde_json::from_str::<Value>(&response.stdout) else {
        return Ok(Err(format!(
            "cannot list the backup: {}",
            response.stderr.trim().trim_start_matches("Error: ")
        )));
    };
    let ranges = json["ranges"].as_array().into_iter().flatten();
    Ok(Ok(ranges
        .filter_map(|range| SavedPoint::parse(&range["to"], |_| range["cluster_id"].as_u64()))
        .collect()))
}
