//! Finds the lines of a settings file that systemd or the services would read differently than their author meant.
//!
//! A message names the file and the line, and quotes nothing. Even the text before an equals sign may be part of a secret.

use ctl::failure::Result;
use ctl::global;

use super::env_file::{self, Assignment};
use super::update::DirectoryUpdate;

/// The beginnings of the variables that the clouds' libraries, the runtime and the C library read in either service.
const COMMON_PREFIXES: [&str; 11] =
    ["AWS_", "AZURE_", "GOOGLE_", "IDENTITY_", "MSI_", "SSL_", "RUST_", "MIMALLOC_", "TOKIO_", "LD_", "LC_"];
const COMMON_NAMES: [&str; 4] = ["LANG", "PATH", "TMPDIR", "TZ"];

/// The services that get the variables of a file.
#[derive(Clone, Copy, Debug)]
pub(super) enum Readers {
    Members,
    Backup,
    Both,
}

impl Readers {
    fn read(self, name: &str) -> bool {
        let is_common = COMMON_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            || COMMON_NAMES.contains(&name)
            || name.ends_with("_PROXY")
            || name.ends_with("_proxy");
        is_common
            || match self {
                Self::Members => is_member_variable(name),
                Self::Backup => is_backup_variable(name),
                Self::Both => is_member_variable(name) || is_backup_variable(name),
            }
    }

    const fn advice(self) -> &'static str {
        match self {
            Self::Members => "A member reads ETCD_ followed by a flag of `etcd-rs --help` in capitals",
            Self::Backup => "The backup reads BACKUP_FLAGS, and the variables of etcd-rs-ctl",
            Self::Both => "Credentials are in capitals, and begin with AWS_, AZURE_ or GOOGLE_",
        }
    }
}

/// Whether a member of this release knows a variable.
pub(crate) fn is_member_variable(name: &str) -> bool {
    let parsed = || config::flags::settings_from(&[], &[(name.to_owned(), "1".to_owned())]);
    name.starts_with("ETCD_")
        && !parsed().is_ok_and(|(_, notices)| notices.ignored().iter().any(|ignored| ignored == name))
}

/// Whether the backup's unit or its command knows a variable.
pub(crate) fn is_backup_variable(name: &str) -> bool {
    ["BACKUP_LOCATION", "BACKUP_FLAGS", "ETCDCTL_API"].contains(&name)
        || global::FLAGS.iter().any(|flag| global::variable(flag) == name)
}

impl DirectoryUpdate {
    /// Checks one assignment in a file. An unknown name only causes a warning, because the hosts may have another release.
    pub(super) fn check_assignment(
        &mut self,
        file: &str,
        readers: Readers,
        assignment: &Assignment<'_>,
        is_new: bool,
    ) -> Result {
        let line = assignment.line;
        if !readers.read(assignment.name) {
            let cause = format!("nothing reads the variable in line {line}. {}", readers.advice());
            self.report_mistake(file, &cause, false)?;
        }
        if assignment.has_comment {
            let cause = format!(
                "the comment in line {line} would be part of the value. Move it to its own line, or put the whole \
                 value in quotes if that text belongs to it"
            );
            self.report_mistake(file, &cause, is_new)?;
        }
        if assignment.introduction.ends_with("\\\n") {
            let cause = format!(
                "the comment above line {line} ends with a backslash, so systemd before version 254 skips that line. \
                 Remove the backslash"
            );
            self.report_mistake(file, &cause, is_new)?;
        }
        Ok(())
    }

    /// Checks a file of credentials for the bucket.
    pub(super) fn check_credentials(&mut self, file: &str, text: &str, is_new: bool) -> Result {
        if let Err(error) = env_file::check(text) {
            self.report_mistake(file, &error, is_new)?;
        }
        let assignments = env_file::assignments(text);
        assignments
            .iter()
            .try_for_each(|assignment| self.check_assignment(file, Readers::Both, assignment, is_new))
    }

    /// Fails for a new mistake. The hosts may depend on one that an earlier run has passed on, so that causes a warning.
    pub(super) fn report_mistake(&mut self, file: &str, cause: &str, is_new: bool) -> Result {
        if is_new && !self.is_for_restore {
            return Err(self.changes.invalid(file, cause));
        }
        self.warnings.insert(format!("{}: {cause}", self.changes.path(file).display()));
        Ok(())
    }
}
