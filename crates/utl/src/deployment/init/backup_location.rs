//! The backup has one location. If its service wrote to another one than the members read, a restore would serve an old point.

use std::collections::BTreeMap;

use ctl::failure::{Failure, Result};

use super::next_steps::quoted;
use super::shared_files::CREDENTIALS;
use super::shared_variables::{BACKUP_SETTINGS, MEMBER_SETTINGS};
use super::update::DirectoryUpdate;
use super::{env_file, mount};

pub(crate) const WRITTEN: &str = "BACKUP_LOCATION";
pub(crate) const READ: &str = "ETCD_BACKUP_LOCATION";
/// These variables say which server has a bucket.
const SERVER_VARIABLES: [&str; 5] = [
    "AWS_ENDPOINT",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AZURE_STORAGE_ACCOUNT_NAME",
    "AZURE_STORAGE_ENDPOINT",
];

type Variables = BTreeMap<String, String>;

/// The variables of a host's services.
#[derive(Debug)]
pub(crate) struct HostVariables<'a> {
    pub(crate) name: &'a str,
    pub(crate) member: Variables,
    /// Empty unless the host runs the backup.
    pub(crate) backup: Variables,
}

/// Fails unless each member reads where the backup writes. Another host may mount a directory under another path, and may
/// reach a bucket through another endpoint. The error quotes no value, because a URL may have a password.
pub(crate) fn expect_one(hosts: &[HostVariables<'_>], directory: &str) -> Result {
    for writer in hosts {
        let Some(written) = writer.backup.get(WRITTEN).map(|location| plain(location)) else { continue };
        for reader in hosts {
            let Some(read) = reader.member.get(READ).map(|location| plain(location)) else { continue };
            let is_same_host = reader.name == writer.name;
            let is_directory = written.starts_with('/');
            let is_other_mount = !is_same_host && is_directory && read.starts_with('/');
            let cause = if read != written && !is_other_mount {
                Some(format!("{WRITTEN} differs from {READ}"))
            } else {
                let mut names = SERVER_VARIABLES.iter().filter(|_| is_same_host && !is_directory);
                let name = names.find(|name| writer.backup.get(**name) != reader.member.get(**name));
                name.map(|name| format!("{name} differs"))
            };
            if let Some(cause) = cause {
                let text = format!(
                    "the backup on {} and the member {} have different locations, so a restore would miss writes: {cause}",
                    writer.name, reader.name
                );
                return Err(Failure::error(text).with_hint(remedy(directory)));
            }
        }
    }
    Ok(())
}

impl DirectoryUpdate {
    /// Checks the members' files. `requested` is the location of `--backup`, which no variable may override.
    pub(super) fn expect_one_location(&self, requested: Option<&str>) -> Result {
        let mut hosts = Vec::new();
        for name in self.plan.members.keys() {
            let read = |file: &str| self.changes.read_text(&format!("{name}/{file}"));
            // `install` appends the credentials to the settings of both services.
            let credentials = read(CREDENTIALS)?.unwrap_or_default().replace("\nexport ", "\n");
            let credentials = credentials.trim_start_matches("export ");
            let variables = |text: String| env_file::values(&format!("{text}\n{credentials}"));
            let member = read(MEMBER_SETTINGS.derived)?.map(variables).unwrap_or_default();
            let backup = read(BACKUP_SETTINGS.derived)?.map(variables).unwrap_or_default();
            hosts.push(HostVariables { name, member, backup });
        }
        let directory = quoted(self.changes.path("").components().as_path());
        expect_one(&hosts, &directory)?;
        let mut written = hosts.iter().filter_map(|host| host.backup.get(WRITTEN));
        match written.any(|location| requested.is_some_and(|requested| plain(requested) != plain(location))) {
            true => {
                Err(Failure::error(format!("{WRITTEN} would override --backup"))
                    .with_hint(remedy(&directory)))
            }
            false => Ok(()),
        }
    }
}

fn remedy(directory: &str) -> String {
    format!(
        "The newest points are where the backup has written so far, so keep that location. \
         Set it only with `etcd-rs-utl init {directory} --backup LOCATION`, and a bucket's server only in \
         {directory}/root/bucket.env. Remove those variables from all other files, and deploy."
    )
}

/// One spelling for the forms of a location.
fn plain(location: &str) -> &str {
    let location = location.trim();
    let path = backup::Store::directory_in(location).ok().flatten().unwrap_or(location);
    mount::without_mark(path.trim_end_matches('/')).trim_end_matches('/')
}
