//! The command line of `init`, checked without a look at the directory.

use std::collections::BTreeMap;
use std::path::PathBuf;

use ctl::flags::Parsed;
use ctl::{files, secrets};

use super::derivation::DERIVATION_FILE;
use super::host_address::HostAddress;
use super::shared_files::CLUSTER_FILES;
use super::shared_variables::{BACKUP_SETTINGS, MEMBER_SETTINGS};
use super::standby::StandbySource;

/// The directory of the CAs.
pub(super) const AUTHORITIES: &str = "authorities";
/// The directory of the administrator, and the name of that user.
pub(super) const ROOT: &str = "root";
/// The client that `--kubernetes` adds.
pub(super) const API_SERVER: &str = "kube-apiserver";
/// The user of the backup's service.
pub(super) const BACKUP_USER: &str = "etcd-rs-backup";
/// The file with the plan of the last run.
pub(super) const PLAN_FILE: &str = "cluster.json";

const RESERVED: [&str; 6] =
    [AUTHORITIES, PLAN_FILE, CLUSTER_FILES, DERIVATION_FILE, MEMBER_SETTINGS.source, BACKUP_SETTINGS.source];

/// X.509's limit for a common name.
const NAME_BYTES_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct InitRequest {
    pub(super) directory: PathBuf,
    pub(super) members: BTreeMap<String, Vec<HostAddress>>,
    /// Each client, with its user if the request names one.
    pub(super) clients: BTreeMap<String, Option<String>>,
    pub(super) backup: Option<String>,
    pub(super) kubernetes: Option<bool>,
    pub(super) renew: bool,
    pub(super) standby: Option<StandbySource>,
    /// Whether the result serves only to find the hosts, and to log in to the members.
    pub(super) is_for_restore: bool,
}

impl InitRequest {
    pub(super) fn parse(parsed: &Parsed) -> Result<Self, String> {
        let is_directory = |word: &[u8]| {
            let first = word.split(|byte| *byte == b'/').next().unwrap_or_default();
            !word.is_empty() && !first.contains(&b'=')
        };
        let Some((directory, members)) =
            parsed.positionals.split_first().filter(|(first, _)| is_directory(first))
        else {
            return Err("the first argument must be a directory, as in `init prod node1=10.0.0.1`".to_owned());
        };
        let mut request = Self {
            directory: files::path(directory),
            members: BTreeMap::new(),
            clients: BTreeMap::new(),
            backup: parsed.get("backup").map(backup_location).transpose()?,
            kubernetes: parsed.is_set("kubernetes").then(|| parsed.on("kubernetes")),
            renew: parsed.on("renew"),
            standby: StandbySource::parse(parsed)?,
            is_for_restore: false,
        };
        for member in members {
            request.add_member(&String::from_utf8_lossy(member))?;
        }
        for client in parsed.get("client").into_iter().flat_map(|list| list.split(',')) {
            request.add_client(client.trim())?;
        }
        Ok(request)
    }

    fn add_member(&mut self, argument: &str) -> Result<(), String> {
        if argument.split_once('=').is_some_and(|(_, addresses)| addresses.contains('@')) {
            return Err("an address contains a login; write only the IP address or the host name".to_owned());
        }
        let Some((name, addresses)) = argument.trim().split_once('=') else {
            return Err(format!("{argument:?} is not NAME=ADDRESS; for a client, write --client NAME"));
        };
        self.check_unused(name)?;
        if addresses.contains('=') {
            return Err(format!("{argument:?} has several members; give each as an argument of its own"));
        }
        let addresses = addresses.split(',').map(HostAddress::parse).collect::<Result<_, _>>();
        self.members.insert(name.to_owned(), addresses.map_err(|error| format!("{name}: {error}"))?);
        Ok(())
    }

    fn add_client(&mut self, argument: &str) -> Result<(), String> {
        let (name, user) =
            argument.split_once('=').map_or((argument, None), |(name, user)| (name, Some(user)));
        self.check_unused(name)?;
        if let Some(user) = user.filter(|user| !user.is_empty() && !is_name(user)) {
            return Err(format!(
                "{user:?} cannot name a user; the script {ROOT}/grant gives a user a prefix"
            ));
        }
        self.clients.insert(name.to_owned(), user.map(str::to_owned));
        Ok(())
    }

    fn check_unused(&self, name: &str) -> Result<(), String> {
        if !is_name(name) {
            return Err(format!(
                "{name:?} cannot name a member or a client; use at most {NAME_BYTES_MAX} letters, digits and \
                 characters of \"._:@-\", and begin with no dot or dash"
            ));
        }
        if RESERVED.contains(&name) {
            return Err(format!("the name {name} is reserved"));
        }
        if self.members.contains_key(name) || self.clients.contains_key(name) {
            return Err(format!("the name {name} is given twice"));
        }
        Ok(())
    }
}

/// Whether a name is one component of a path, and needs no quotes in a shell. `make-certs` accepts the same characters.
pub(super) fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.starts_with(['.', '-'])
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._:@-".contains(&byte))
}

/// A bucket's URL or an absolute path, which fits between single quotes.
fn backup_location(given: &str) -> Result<String, String> {
    let given = given.trim();
    if !given.starts_with('/') && secrets::login(given).is_some_and(|login| given[login].contains(':')) {
        return Err(format!("--backup: the URL contains a password; put credentials into {ROOT}/bucket.env"));
    }
    let directory = backup::Store::directory_in(given).map_err(|error| format!("--backup: {error}"))?;
    if directory.is_some_and(|path| !path.starts_with('/')) {
        return Err(format!("--backup: {given:?} is a relative path, but the hosts need an absolute one"));
    }
    if given.contains(|letter: char| letter.is_control() || "'\"".contains(letter)) {
        return Err(format!("--backup: {given:?} has a quote or a control character"));
    }
    Ok(directory.unwrap_or(given).to_owned())
}
