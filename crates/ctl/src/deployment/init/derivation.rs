//! What the last run gave to the members. A member's value that differs from it is an edit.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::env_file::Checksums;
use super::file_changes::{FileChanges, PRIVATE};
use crate::failure::{Failure, Outcome};

pub(super) const DERIVATION_FILE: &str = "derived.json";

/// A directory of 0.1.4 has no derivation. Its members got the defaults of its plan.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Derivation {
    /// The variables of each of the cluster's settings files.
    pub(super) variables: BTreeMap<String, Checksums>,
    /// The cluster's other files, and root's secrets.
    pub(super) files: Checksums,
    /// The edits that were a member's own, as `MEMBER NAME CHECKSUM`. They stay so when the other members leave.
    pub(super) overrides: BTreeSet<String>,
}

impl Derivation {
    pub(super) fn read(changes: &FileChanges) -> Outcome<Self> {
        let Some(text) = changes.read_text(DERIVATION_FILE)? else { return Ok(Self::default()) };
        serde_json::from_str(&text).map_err(|error| changes.invalid(DERIVATION_FILE, error))
    }

    pub(super) fn store(&self, changes: &mut FileChanges) -> Outcome {
        let json = serde_json::to_string_pretty(self).map_err(Failure::error)?;
        changes.replace(DERIVATION_FILE, json + "\n", PRIVATE);
        Ok(())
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
