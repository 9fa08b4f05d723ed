//! The two services of a host, as systemd and their processes show them.

use std::collections::BTreeMap;

use ctl::failure::{Failure, Result};

use super::host::{ETC, Host};
use crate::deployment::init::env_file;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Service {
    pub(crate) unit: &'static str,
    /// The name of the service's settings file in [`ETC`].
    pub(crate) file: &'static str,
    /// What messages call the service.
    pub(crate) noun: &'static str,
}

pub(crate) const MEMBER: Service = Service { unit: "etcd-rs", file: "etcd-rs.env", noun: "the member" };
pub(crate) const BACKUP: Service =
    Service { unit: "etcd-rs-backup", file: "etcd-rs-backup.env", noun: "the backup" };

/// The state of a service.
#[derive(Debug, Default)]
pub(crate) struct Process {
    /// 0 if there is no process.
    pid: u32,
    sub_state: String,
    /// Whether systemd is about to start or stop the service.
    has_job: bool,
    /// Whether the binary was replaced after the process had started.
    pub(crate) has_old_binary: bool,
    /// Whether a deploy has changed what the process read at its start.
    pub(crate) is_outdated: bool,
    /// The variables that are not empty.
    pub(crate) environment: BTreeMap<String, String>,
}

impl Process {
    pub(crate) fn parse(text: &str) -> Self {
        let (properties, environment) = text.split_once("\n\n").unwrap_or((text, ""));
        let properties: BTreeMap<_, _> = properties.lines().filter_map(|line| line.split_once('=')).collect();
        let property = |name| properties.get(name).copied().unwrap_or_default();
        let variables = environment.split('\0').filter_map(|variable| variable.split_once('='));
        Self {
            pid: property("MainPID").parse().unwrap_or(0),
            sub_state: property("SubState").to_owned(),
            has_job: !["", "0"].contains(&property("Job")),
            has_old_binary: !property("OldBinary").is_empty(),
            is_outdated: !property("Outdated").is_empty(),
            environment: (variables.filter(|(_, value)| !value.is_empty()))
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        }
    }

    /// A member is ready once it has caught up with a quorum. It stays so if it loses that quorum.
    pub(crate) fn is_ready(&self) -> bool {
        self.sub_state == "running" && !self.has_job
    }

    /// Whether a process runs that is ready, or may become so.
    pub(crate) fn is_started(&self) -> bool {
        self.pid != 0 && (self.is_ready() || self.sub_state == "start")
    }

    /// Whether the process has ended, and no start is in progress.
    pub(crate) fn is_down(&self) -> bool {
        self.sub_state == "auto-restart" || (self.pid == 0 && !self.has_job)
    }

    /// Empty if the process lacks the variable.
    pub(crate) fn variable(&self, name: &str) -> &str {
        self.environment.get(name).map_or("", String::as_str)
    }
}

impl Service {
    pub(crate) fn process(self, host: &Host) -> Result<Process> {
        Ok(Process::parse(&host.run(&format!("unit={}\n{}", self.unit, include_str!("process.sh")))?))
    }

    pub(crate) fn settings_text(self, host: &Host) -> Result<String> {
        host.read(&format!("{ETC}/{}", self.file))
    }

    /// The variables that the service gets at its next start.
    pub(crate) fn settings(self, host: &Host) -> Result<BTreeMap<String, String>> {
        Ok(env_file::values(&self.settings_text(host)?))
    }

    /// The text of the variables that drop-ins give the service.
    pub(crate) fn other_settings(self, host: &Host) -> Result<String> {
        let Self { unit, file, .. } = self;
        host.run(&format!(
            "systemctl show --value --property=Environment {unit}
            systemctl show --value --property=EnvironmentFiles {unit} | while read -r path _; do
                [ \"$path\" = {ETC}/{file} ] || cat \"$path\" 2>/dev/null || true
            done"
        ))
    }

    /// The lines of a script that mark the running process as outdated.
    pub(crate) fn outdating(self) -> String {
        format!(
            "systemctl show --value --property=MainPID {unit} >$state/outdated-{unit}\n",
            unit = self.unit
        )
    }

    /// The lines of a script that start or restart the service, without waiting for it.
    pub(crate) fn restarting(self) -> String {
        let unit = self.unit;
        format!("systemctl reset-failed {unit} 2>/dev/null || true\nsystemctl restart --no-block {unit}\n")
    }

    /// The last line that a process has logged.
    pub(super) fn last_line(self, host: &Host, process: &Process) -> Result<String> {
        let unit = self.unit;
        let pid = process.pid;
        let log =
            host.try_run(&format!("journalctl --unit={unit} _PID={pid} --lines=1 --output=cat --no-pager"))?;
        Ok(log.stdout.lines().last().unwrap_or_default().to_owned())
    }

    /// The variables that the running member has not recognized. Only its own release knows which ones exist.
    pub(crate) fn unknown_variables(self, host: &Host) -> Result<Vec<String>> {
        let unit = self.unit;
        let pid = self.process(host)?.pid;
        let found = host.try_run(&format!(
            "journalctl --unit={unit} _PID={pid} --boot --output=cat --no-pager | head -n 300 |
                grep 'unrecognized environment variable' | grep -o 'ETCD_[A-Za-z0-9_]*'"
        ))?;
        Ok(found.stdout.lines().map(str::to_owned).collect())
    }

    pub(crate) fn failure(self, host: &Host, text: &str) -> Failure {
        host.failure_with_log(self.unit, text)
    }
}
