//! Why a process must restart, as a pure function of what it runs with and of what it should run with.

use std::collections::BTreeMap;

use crate::deployment::hosts::{BACKUP, ETC, Process, REQUEST, Service};

/// A member reads these variables only before it is ready, so a change needs no restart afterwards.
const READ_BEFORE_READY: [&str; 2] = ["ETCD_INITIAL_CLUSTER", REQUEST];
/// A process that has such a variable got it from its settings, and not from systemd.
const PREFIXES: [&str; 6] = ["ETCD_", "ETCDCTL_", "BACKUP_", "AWS_", "AZURE_", "GOOGLE_"];
/// A process reads the files of variables with these suffixes again when it needs them.
const RELOADED: [&str; 8] = [
    "_CERT_FILE",
    "_KEY_FILE",
    "_CA_FILE",
    "_CRL_FILE",
    "_ROOT_PASSWORD_FILE",
    "ETCDCTL_CACERT",
    "ETCDCTL_CERT",
    "ETCDCTL_KEY",
];

pub(super) type Variables = BTreeMap<String, String>;

/// What a service should run with.
#[derive(Debug)]
pub(super) struct ServiceTarget {
    pub(super) service: Service,
    pub(super) variables: Variables,
    /// The variables that systemd drop-ins set. For such a variable, the process's environment does not show the
    /// value in the settings file.
    pub(super) other_settings: String,
}

impl ServiceTarget {
    /// The variables and files that a copy changes, and that the process reads only at its start.
    pub(super) fn changes(&self, process: &Process, installed: &Variables, files: &[String]) -> Vec<String> {
        let is_read_once = |file: &&String| {
            let path = format!("{ETC}/{file}");
            let mut naming = self.variables.iter().filter(|(_, value)| value.contains(&path));
            naming.any(|(name, _)| !process.is_ready() || !RELOADED.iter().any(|end| name.ends_with(end)))
                || (self.service == BACKUP && *file == "backup.key")
        };
        let variables = differing(installed, &self.variables).filter(|name| matters(process, name));
        // Someone may have edited the file without a restart.
        let variables = variables.filter(|name| {
            self.is_hidden(process, name) || process.environment.get(*name) != self.variables.get(*name)
        });
        variables.chain(files.iter().filter(is_read_once)).cloned().collect()
    }

    /// How the process differs from these variables and from its files.
    pub(super) fn differences(&self, process: &Process) -> Vec<String> {
        let is_setting = |name: &&String| {
            self.variables.contains_key(*name) || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        };
        let variables = differing(&process.environment, &self.variables).filter(is_setting);
        let mut found: Vec<String> = variables
            .filter(|name| matters(process, name) && !self.is_hidden(process, name))
            .cloned()
            .collect();
        if process.is_outdated && found.is_empty() {
            found.push("its new files".to_owned());
        }
        found.extend(process.has_old_binary.then(|| "the new binary".to_owned()));
        found
    }

    fn is_hidden(&self, process: &Process, name: &str) -> bool {
        let assignments =
            self.other_settings.split(['\r', '\n']).filter(|line| !line.trim_start().starts_with(['#', ';']));
        let mut words = assignments.flat_map(|line| line.split([' ', '"']));
        process.environment.is_empty()
            || words.any(|word| word.split_once('=').is_some_and(|pair| pair.0 == name))
    }
}

fn matters(process: &Process, name: &str) -> bool {
    !(process.is_ready() && READ_BEFORE_READY.contains(&name))
}

pub(super) fn differing<'a>(old: &'a Variables, new: &'a Variables) -> impl Iterator<Item = &'a String> {
    let removed = old.keys().filter(|name| !new.contains_key(*name));
    new.keys().filter(|name| old.get(*name) != new.get(*name)).chain(removed)
}
