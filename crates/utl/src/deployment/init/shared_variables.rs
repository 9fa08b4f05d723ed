//! Derives the members' variables from the cluster's.
//!
//! A member gets the variables that the plan generates for it, overridden by the cluster's file. An edit in the member's
//! file overrides both. Once all members have the same edit, it moves into the cluster's file.

use ctl::failure::Result;

use super::env_file::{self, Checksums, checksum_in};
use super::file_changes::PRIVATE;
use super::mistakes::Readers;
use super::plan::ClusterPlan;
use super::update::DirectoryUpdate;
use super::versions::VERSIONS_FILE;

/// The settings of one service.
#[derive(Debug)]
pub(super) struct SettingsFile {
    /// The cluster's file.
    pub(super) source: &'static str,
    /// The file in a member's directory.
    pub(super) derived: &'static str,
    readers: Readers,
    generated: fn(&ClusterPlan, &str) -> Option<String>,
    defaults: fn(&ClusterPlan) -> Option<String>,
}

pub(super) const MEMBER_SETTINGS: SettingsFile = SettingsFile {
    source: "cluster.env",
    derived: "etcd-rs.env",
    readers: Readers::Members,
    generated: ClusterPlan::member_settings,
    defaults: |plan| Some(plan.cluster_defaults()),
};

pub(super) const BACKUP_SETTINGS: SettingsFile = SettingsFile {
    source: "backup.env",
    derived: "etcd-rs-backup.env",
    readers: Readers::Backup,
    generated: |plan, _| plan.backup_settings(),
    defaults: ClusterPlan::backup_defaults,
};

/// These variables must describe the member, or the current list of members.
const OWN_VARIABLES: [&str; 2] = ["ETCD_NAME", "ETCD_INITIAL_CLUSTER"];

/// A member that has the derived file already.
struct Holder<'a> {
    name: &'a str,
    text: String,
    found: Checksums,
    /// What the last run gave to this member.
    given: Checksums,
}

impl DirectoryUpdate {
    /// Brings the cluster's file and the derived files of these members up to date.
    pub(super) fn derive_variables(&mut self, file: &SettingsFile, members: &[String]) -> Result {
        let old = self.old.clone().unwrap_or_else(|| self.plan.clone());
        self.settings(file.source, file.defaults)?;
        let mut stored = self.changes.read_text(file.source)?.unwrap_or_default();
        env_file::check(&stored).map_err(|error| self.changes.invalid(file.source, error))?;
        if let Some(own) =
            env_file::assignments(&stored).iter().find(|assignment| OWN_VARIABLES.contains(&assignment.name))
        {
            let error = format!("init sets {} for each member, so remove it here", own.name);
            return Err(self.changes.invalid(file.source, error));
        }
        let found = env_file::checksums(&stored);
        let given = self.before.variables.get(file.source).cloned();
        for assignment in env_file::assignments(&stored) {
            let is_new =
                given.as_ref().is_none_or(|given| given.get(assignment.name) != found.get(assignment.name));
            self.check_assignment(file.source, file.readers, &assignment, is_new)?;
        }
        let defaults = env_file::checksums(&(file.defaults)(&old).unwrap_or_default());
        let base = given.unwrap_or_else(|| {
            // The user may have appended to the file before any run wrote its defaults.
            stored =
                env_file::merge(&stored, &Checksums::new(), &(file.defaults)(&self.plan).unwrap_or_default())
                    .text;
            defaults.clone()
        });
        let has_history = |name: &String| self.changes.exists(&format!("{name}/{VERSIONS_FILE}"));
        let mut holders = Vec::new();
        for name in members {
            let Some(text) = self.changes.read_text(&format!("{name}/{}", file.derived))? else { continue };
            let generated = (file.generated)(&old, name).or_else(|| (file.generated)(&self.plan, name));
            let mut given = env_file::checksums(&generated.unwrap_or_default());
            // 0.1.4 may have added the member to a converted directory.
            let is_released = !has_history(name) && members.iter().any(has_history);
            given.extend(if is_released { defaults.clone() } else { base.clone() });
            holders.push(Holder { name, found: env_file::checksums(&text), text, given });
        }
        holders.iter().try_for_each(|holder| self.check_edits(file, holder))?;

        let shared = self.with_common_edits(file, &stored, &base, &holders);
        if self.changes.read_text(file.source)?.as_ref() != Some(&shared) {
            self.changes.replace(file.source, shared.clone(), PRIVATE);
        }
        self.after.variables.insert(file.source.to_owned(), env_file::checksums(&shared));
        for name in members {
            let path = format!("{name}/{}", file.derived);
            let derived = overridden(&(file.generated)(&self.plan, name).unwrap_or_default(), &shared);
            let Some(holder) = holders.iter().find(|holder| holder.name == name) else {
                self.changes.replace(&path, derived, PRIVATE);
                continue;
            };
            let merged = self.merge(&path, &holder.text, &holder.given, &derived);
            let found = env_file::checksums(&merged);
            for variable in differences(&found, &env_file::checksums(&derived)) {
                self.after.add_override(name, variable, checksum_in(&found, variable));
            }
        }
        Ok(())
    }

    /// Checks the lines that a member's file does not have from the cluster's.
    fn check_edits(&mut self, file: &SettingsFile, holder: &Holder<'_>) -> Result {
        let path = format!("{}/{}", holder.name, file.derived);
        if let Err(error) = env_file::check(&holder.text) {
            self.report_mistake(&path, &error, false)?;
        }
        for assignment in env_file::assignments(&holder.text) {
            let edit = checksum_in(&holder.found, assignment.name);
            if edit != checksum_in(&holder.given, assignment.name) {
                let is_new = self.before.is_new_edit([holder.name].into_iter(), assignment.name, edit);
                self.check_assignment(&path, file.readers, &assignment, is_new)?;
            }
        }
        Ok(())
    }

    /// The cluster's file with the new edits that all members have. A variable that has changed in that file wins.
    fn with_common_edits(
        &self,
        file: &SettingsFile,
        stored: &str,
        base: &Checksums,
        holders: &[Holder<'_>],
    ) -> String {
        let mut shared = stored.to_owned();
        let current = env_file::checksums(stored);
        let Some(first) = holders.first() else { return shared };
        let written = env_file::assignments(&first.text);
        let names = holders.iter().map(|holder| holder.name);
        let generated = env_file::checksums(&(file.generated)(&self.plan, first.name).unwrap_or_default());
        for variable in differences(&first.found, &first.given) {
            let edit = checksum_in(&first.found, variable);
            let has_edit = |holder: &Holder<'_>| {
                checksum_in(&holder.found, variable) == edit && checksum_in(&holder.given, variable) != edit
            };
            let text = written
                .iter()
                .rfind(|assignment| assignment.name == variable)
                .map(|assignment| assignment.text);
            // With a sole member, no comparison shows which edits concern only that member. The backup always runs
            // on a single host.
            let is_own = holders.len() == 1
                && file.source == MEMBER_SETTINGS.source
                && (variable.ends_with("_URLS")
                    || text.is_some_and(|text| self.plan.mentions(first.name, text)));
            if holders.iter().all(has_edit)
                && self.before.is_new_edit(names.clone(), variable, edit)
                && current.get(variable) == base.get(variable)
                && !is_own
                && !OWN_VARIABLES.contains(&variable)
            {
                let emptied = generated.contains_key(variable).then(|| format!("{variable}="));
                shared = env_file::set(&shared, variable, "", text.or(emptied.as_deref()));
            }
        }
        shared
    }
}

/// The variables whose values differ.
fn differences<'a>(found: &'a Checksums, given: &'a Checksums) -> impl Iterator<Item = &'a str> {
    let names = found.keys().chain(given.keys().filter(|name| !found.contains_key(*name)));
    names.map(String::as_str).filter(|name| checksum_in(found, name) != checksum_in(given, name))
}

/// A generated text with the cluster's variables. An empty one removes the generated variable.
fn overridden(generated: &str, shared: &str) -> String {
    env_file::assignments(shared).iter().fold(generated.to_owned(), |text, assignment| {
        // The comment directly above a variable is about that variable.
        let comment = assignment.introduction.rsplit_once("\n\n").map(|(_, comment)| format!("\n{comment}"));
        let comment = comment.as_deref().unwrap_or(assignment.introduction);
        let line = assignment.text.strip_prefix("export ").unwrap_or(assignment.text).trim_start();
        env_file::set(&text, assignment.name, comment, (!assignment.value.is_empty()).then_some(line))
    })
}
