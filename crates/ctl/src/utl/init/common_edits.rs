//! Finds the user's edits that belong to the cluster: those that all members have. An edit of some members stays their own.

use std::collections::BTreeMap;
use std::fs;

use super::env_file;
use super::file_changes::{FileChanges, failed};
use super::plan::ClusterPlan;
use crate::failure::Outcome;

/// `init` writes these files for each member, whatever the others have.
const OWN_FILES: &str = "backup.key backup-client.crt backup-client.key bucket.env etcd-rs.env etcd-rs-backup.env \
                         install peer.crt peer.key root-password server.crt server.key";
/// These variables must describe the member, or the current list of members.
const OWN_VARIABLES: [&str; 2] = ["ETCD_NAME", "ETCD_INITIAL_CLUSTER"];

#[derive(Debug, Default)]
pub(super) struct CommonEdits {
    /// The assignment of each edited variable; `None` if the user has removed it.
    pub(super) variables: BTreeMap<String, Option<String>>,
    /// The added files, and the bundles of CAs.
    pub(super) files: BTreeMap<String, Vec<u8>>,
}

impl CommonEdits {
    /// Compares the directories of the members with what the plan `old` has generated for them.
    pub(super) fn read(changes: &FileChanges, old: &ClusterPlan) -> Outcome<Self> {
        let mut members = Vec::new();
        for name in old.members.keys() {
            members.extend(Self::of_member(changes, old, name)?.map(|edits| (name, edits)));
        }
        let Some((name, mut common)) = members.pop() else { return Ok(Self::default()) };
        for (_, other) in &members {
            common.variables.retain(|variable, line| other.variables.get(variable) == Some(line));
            common.files.retain(|file, contents| other.files.get(file) == Some(contents));
        }
        // No other member shows which edits of a sole member are about itself.
        if members.is_empty() {
            let own = [name.clone(), old.members[name].to_string()];
            let is_own = |text: &str| {
                let words = text.split(|letter: char| "/,=[]'\" ".contains(letter));
                let mut stems =
                    words.flat_map(|word| [word, word.rsplit_once([':', '.']).map_or(word, |it| it.0)]);
                stems.any(|stem| own.iter().any(|own| own == stem))
            };
            common.variables.retain(|variable, line| {
                !variable.ends_with("_URLS") && !line.as_deref().is_some_and(is_own)
            });
            common.files.retain(|file, _| !is_own(file));
        }
        Ok(common)
    }

    /// `None` if the member has no settings.
    fn of_member(changes: &FileChanges, old: &ClusterPlan, name: &str) -> Outcome<Option<Self>> {
        let Some(settings) = changes.read(&format!("{name}/etcd-rs.env"))? else { return Ok(None) };
        let generated = old.member_settings(name).unwrap_or_default();
        let mut variables = env_file::edits(&String::from_utf8_lossy(&settings), &generated);
        variables.retain(|variable, _| !OWN_VARIABLES.contains(&&**variable));
        let (directory, mut files) = (changes.path(name), BTreeMap::new());
        for entry in fs::read_dir(&directory).map_err(failed(&directory))? {
            let path = entry.map_err(failed(&directory))?.path();
            let Some(file) = path.file_name().and_then(|file| file.to_str()) else { continue };
            // `install` skips the same leftovers.
            let is_leftover = file.starts_with('.')
                || file.ends_with('~')
                || path.extension().is_some_and(|it| it == "part");
            if path.is_file() && !is_leftover && !OWN_FILES.split(' ').any(|own| own == file) {
                files.insert(file.to_owned(), fs::read(&path).map_err(failed(&path))?);
            }
        }
        Ok(Some(Self { variables, files }))
    }
}
