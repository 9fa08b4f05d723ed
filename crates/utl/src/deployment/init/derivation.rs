//! What the last run gave to the members. A member's value that differs from it is an edit.

use std::collections::{BTreeMap, BTreeSet};

use ctl::failure::{Failure, Result};
use serde::{Deserialize, Serialize};

use super::checksum;
use super::env_file::Checksums;
use super::file_changes::{FileChanges, PRIVATE};
use super::plan::ClusterPlan;
use super::request::ROOT;
use super::shared_files::CREDENTIALS;
use super::shared_variables::{BACKUP_SETTINGS, MEMBER_SETTINGS, SettingsFile};

pub(super) const DERIVATION_FILE: &str = "derived.json";

/// A directory of 0.1.4 has no derivation. Its members got the defaults of its plan.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Derivation {
    /// The variables of each of the cluster's settings files.
    pub(super) variables: BTreeMap<String, Checksums>,
    /// The cluster's other files, and root's secrets.
    pub(super) files: Checksums,
    /// The edits that only one member had, as `MEMBER NAME CHECKSUM`. They remain that member's own edits when the
    /// other members leave.
    pub(super) overrides: BTreeSet<String>,
}

impl Derivation {
    pub(super) fn read(changes: &FileChanges) -> Result<Self> {
        let Some(text) = changes.read_text(DERIVATION_FILE)? else { return Ok(Self::default()) };
        serde_json::from_str(&text).map_err(|error| changes.invalid(DERIVATION_FILE, error))
    }

    pub(super) fn store(&self, changes: &mut FileChanges) -> Result {
        let json = serde_json::to_string_pretty(self).map_err(Failure::error)?;
        changes.replace(DERIVATION_FILE, json + "\n", PRIVATE);
        Ok(())
    }

    /// Fails if a source that the last run has used is missing, as in a checkout that ignores it. A new source would replace
    /// the hosts' settings by the defaults, or their secret by another one.
    pub(super) fn expect_sources(&self, changes: &FileChanges, plan: &ClusterPlan) -> Result {
        let missing = |name: &str, remedy: &str| {
            let text =
                format!("the file is missing, although {DERIVATION_FILE} lists it. Nothing was changed");
            Err(changes
                .invalid(name, text)
                .with_hint(format!("Get it from another copy of the directory. {remedy}")))
        };
        for SettingsFile { source, derived, .. } in [MEMBER_SETTINGS, BACKUP_SETTINGS] {
            if self.variables.contains_key(source) && !changes.exists(source) {
                return missing(
                    source,
                    &format!(
                        "Or write it again from /etc/etcd-rs/{derived} on a host, without the variables that differ between the hosts."
                    ),
                );
            }
        }
        let credentials = plan.bucket_settings().map(|_| CREDENTIALS);
        for file in ["root-password", "backup.key"].into_iter().chain(credentials) {
            let source = format!("{ROOT}/{file}");
            if !self.files.contains_key(file) || changes.exists(&source) {
                continue;
            } else if file == CREDENTIALS {
                return missing(&source, "To use the hosts' cloud identity instead, create an empty file.");
            } else if self.unedited_copy(changes, plan, file)?.is_none() {
                return missing(&source, &format!("Or copy /etc/etcd-rs/{file} from a host."));
            }
        }
        Ok(())
    }

    /// A member's copy of a file, as the last run gave it. Before the first run, any copy counts.
    pub(super) fn unedited_copy(
        &self,
        changes: &FileChanges,
        plan: &ClusterPlan,
        file: &str,
    ) -> Result<Option<Vec<u8>>> {
        let copies = plan.members.keys().map(|name| changes.read(&format!("{name}/{file}")));
        let mut copies = copies.collect::<Result<Vec<_>>>()?.into_iter().flatten();
        Ok(copies.find(|copy| self.files.get(file).is_none_or(|given| *given == checksum(copy))))
    }

    pub(super) fn add_override(&mut self, member: &str, name: &str, checksum: &str) {
        self.overrides.insert(format!("{member} {name} {checksum}"));
    }

    /// Whether one of these members has made this edit since the last run.
    pub(super) fn is_new_edit<'a>(
        &self,
        mut members: impl Iterator<Item = &'a str>,
        name: &str,
        checksum: &str,
    ) -> bool {
        members.any(|member| !self.overrides.contains(&format!("{member} {name} {checksum}")))
    }
}
