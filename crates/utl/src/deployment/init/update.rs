//! Computes the changes that apply a request to a cluster directory.
//!
//! ```text
//! cluster.env     the variables of all members; with a backup also backup.env
//! cluster-files/  ca.crt, peer-ca.crt, and the user's files for all members
//! cluster.json    the plan of the last run
//! derived.json    what the last run gave to the members
//! authorities/    ca.crt, ca.key, peer-ca.crt, peer-ca.key
//! MEMBER/         server.*, peer.*, install, .versions; derived: etcd-rs.env, root-password, the cluster's files
//!                 with a backup: backup.key, bucket.env; on one member also etcd-rs-backup.env, backup-client.*
//! CLIENT/         ca.crt, client.*, env
//! root/           a client that also has root-password, grant, revoke, backup.key, bucket.env and bucket.awk
//! ```
//!
//! The certificates say who the members and clients are, so the directories of `make-certs` need no conversion.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::rand::{SystemRandom, generate};
use ctl::failure::{Failure, Result};
use ctl::output::err_line;
use rcgen::KeyPair;
use time::OffsetDateTime;

use super::authority::{CERTIFICATE_LIFETIME, CertificateAuthority};
use super::certificate::{self, CertificateHolder, StoredCertificate};
use super::derivation::Derivation;
use super::env_file::{self, Checksums};
use super::file_changes::{FileChanges, PRIVATE, PUBLIC, SCRIPT, failed};
use super::host_address::HostAddress;
use super::next_steps::quoted;
use super::plan::{BUCKET_EXPORT, ClusterPlan, RELEASED_BUCKET_EXPORT};
use super::request::{API_SERVER, AUTHORITIES, BACKUP_USER, InitRequest, PLAN_FILE, ROOT, is_name};
use super::shared_files::CLUSTER_FILES;
use super::shared_variables::{BACKUP_SETTINGS, MEMBER_SETTINGS};
use super::{INSTALL, hex, mount, versions};

/// Each release that changes [`INSTALL`] changes this line in it, and adds the earlier script's SHA-256 hash below.
const INSTALL_VERSION: &str = "# This is the script of etcd-rs 0.3.0.";
const RELEASED_INSTALLS: [&str; 4] = [
    "86a79e403a4e7a2d4cc3ca23786fdd6bb58e147e6a83db3e2b63078fb35135a4",
    "7dfcbe38d9a944c402277a121b71f25e1937091560c396f76d26c33fd453d167",
    "0dc798231402e0463dc1234df70d3398d9af5eb31af99c95a352b00bd95c4e5e",
    "e019b5ed7d01161163581768b24572fb9ca93524abef6b37cdf050f984c67304",
];

/// A CA, and the name of its files without the extension.
type NamedAuthority = (&'static str, CertificateAuthority);

/// The members and clients, by the names of their directories.
#[derive(Debug, Default)]
struct Holders {
    members: BTreeMap<String, Vec<HostAddress>>,
    /// The user of each client.
    clients: BTreeMap<String, String>,
}

#[derive(Debug)]
pub(super) struct DirectoryUpdate {
    pub(super) changes: FileChanges,
    pub(super) warnings: BTreeSet<String>,
    /// The plan of the last run.
    pub(super) old: Option<ClusterPlan>,
    pub(super) plan: ClusterPlan,
    /// The user of each client.
    pub(super) clients: BTreeMap<String, String>,
    /// What the last run gave to the members, and what this run gives them.
    pub(super) before: Derivation,
    pub(super) after: Derivation,
    renews: bool,
    /// Whether the run ships no files, so that a mistake in them must not stop it.
    pub(super) is_for_restore: bool,
}

impl DirectoryUpdate {
    /// Reads the directory, and writes nothing.
    pub(super) fn prepare(request: &InitRequest) -> Result<Self> {
        let mut changes = FileChanges::new(&request.directory);
        let old = changes.read_text(PLAN_FILE)?.map(|text| serde_json::from_str::<ClusterPlan>(&text));
        let old = old.transpose().map_err(|error| changes.invalid(PLAN_FILE, error))?;
        let kubernetes = request.kubernetes.or(old.as_ref().map(|old| old.kubernetes)).unwrap_or_default();
        let mut holders = Holders::read(&changes)?;
        let token = match &old {
            Some(old) => Some(old.token.clone()),
            None => holders.token(&changes)?,
        };
        let is_takeover = token.is_none() && !holders.members.is_empty();
        let mut own_users = match &old {
            Some(old) => old.own_users.clone(),
            None if holders.members.is_empty() => {
                let users = [request.backup.as_ref().map(|_| BACKUP_USER), kubernetes.then_some(API_SERVER)];
                users.into_iter().flatten().map(str::to_owned).collect()
            }
            None => Vec::new(),
        };
        // A standby has the users of its source.
        for name in own_users.extract_if(.., |_| request.standby.is_some()) {
            holders.clients.entry(name).and_modify(|user| *user = ROOT.to_owned());
        }
        holders.add(request, kubernetes, &own_users)?;

        let client_ca = open_authority(&mut changes, &holders, "ca", "etcd client authority")?;
        let peer_ca = open_authority(&mut changes, &holders, "peer-ca", "etcd peer authority")?;
        let new_token = || hex(&digest(&SHA256, &peer_ca.1.file).as_ref()[..8]);
        let mut plan = ClusterPlan {
            token: token.unwrap_or_else(new_token),
            members: holders.advertised_addresses()?,
            kept_hosts: None,
            is_guarded: false,
            backup: request.backup.clone().or_else(|| old.as_ref()?.backup.clone()),
            is_marked: false,
            kubernetes,
            own_users,
        };
        // The mark counts also while this workstation does not have the network mount.
        plan.is_marked = old.as_ref().is_some_and(|old| old.is_marked && old.backup == plan.backup)
            || plan.backup_directory().is_some_and(|path| mount::is_marked(path) || mount::has_backup(path));
        if let Some(old) = &old {
            plan.record_moves_since(old, &Vec::from_iter(holders.members.values().flatten()));
        }
        let clients = holders.clients.clone();
        let renews = request.renew;
        let is_for_restore = request.is_for_restore;
        let before = Derivation::read(&changes)?;
        let after = Derivation::default();
        if !is_for_restore {
            before.expect_sources(&changes, &plan)?;
        }
        let mut update = Self {
            changes,
            warnings: BTreeSet::new(),
            old,
            plan,
            clients,
            before,
            after,
            renews,
            is_for_restore,
        };
        update.warn_about_members(request, is_takeover);
        update.expect_known_host(&holders)?;

        // After an interruption, the stored plan must be the one that the existing settings were generated from.
        if update.old.is_none() {
            update.store_plan()?;
        }
        if let Some(source) = &request.standby {
            update.follow(source, &client_ca.1.file)?;
        }
        update.derive_files([("ca.crt", &client_ca.1.file), ("peer-ca.crt", &peer_ca.1.file)])?;
        for (name, addresses) in &holders.members {
            update.member(name, addresses, &client_ca, &peer_ca)?;
        }
        let members: Vec<String> = holders.members.into_keys().collect();
        update.derive_variables(&MEMBER_SETTINGS, &members)?;
        for (name, user) in &holders.clients {
            update.client(name, user, &client_ca)?;
        }
        update.script(&format!("{ROOT}/grant"), include_str!("scripts/grant"), SCRIPT)?;
        update.script(&format!("{ROOT}/revoke"), include_str!("scripts/revoke"), SCRIPT)?;
        let password = generate::<[u8; 16]>(&SystemRandom::new()).map_err(Failure::error)?;
        update.share_secret("root-password", hex(&password.expose()) + "\n")?;
        update.backup(&members, &client_ca)?;
        if !is_for_restore {
            update.expect_one_location(request.backup.as_deref())?;
        }
        members.iter().try_for_each(|name| versions::record(&mut update.changes, name))?;
        if update.after != update.before {
            update.after.store(&mut update.changes)?;
        }
        if update.old.as_ref().is_some_and(|old| *old != update.plan) {
            update.store_plan()?;
        }
        Ok(update)
    }

    /// The backup's directory, if it needs its mark. An empty one may be a bare mount point, unless it is new in this run.
    pub(super) fn unmarked_mount(&self) -> Option<&Path> {
        let is_new = self.old.as_ref().is_none_or(|old| old.backup != self.plan.backup);
        self.plan
            .backup_directory()
            .filter(|path| !mount::is_marked(path) && (is_new || mount::has_backup(path)))
    }

    pub(super) fn print_warnings(&self) {
        self.warnings.iter().for_each(|warning| err_line(format!("Warning: {warning}")));
    }

    fn warn_about_members(&mut self, request: &InitRequest, is_takeover: bool) {
        let voters = self.plan.members.len();
        let is_changed = self.old.as_ref().is_none_or(|old| old.members.len() != voters);
        if voters.is_multiple_of(2) && (is_changed || !request.members.is_empty()) {
            let fewer = voters - 1;
            self.warnings
                .insert(format!("{voters} voters survive no more failures than {fewer}; use an odd number"));
        }
        if is_takeover {
            self.warnings.insert(
                "the new settings describe a new cluster. If these members already run, copy only certificates to them. \
                 A member that is to join them needs their ETCD_INITIAL_CLUSTER_TOKEN, and enables authentication \
                 unless you remove ETCD_AUTH_ROOT_PASSWORD_FILE"
                    .to_owned(),
            );
        }
    }

    /// Fails if no member stays on its host. The new hosts would find no cluster to join, and bootstrap an empty one. If
    /// the members leave in several runs, only `deploy` can see whether the data has moved with them.
    fn expect_known_host(&mut self, holders: &Holders) -> Result {
        let Some(old) = &self.old else { return Ok(()) };
        let is_old = |address: &HostAddress| old.members.values().any(|known| known == address);
        if holders.members.values().flatten().any(is_old) {
            return Ok(());
        }
        let hosts = Vec::from_iter(old.members.values().map(HostAddress::to_string)).join(", ");
        let way = "To move a running cluster, replace one member at a time, and deploy after each; see \"Move to other \
                   hosts\" in production.md";
        if old.guards(&self.plan) {
            self.warnings.insert(format!(
                "no member stays on its host. If the cluster has run, keep {hosts} off, and restore the backup on the new \
                 hosts. {way}"
            ));
            return Ok(());
        }
        let text =
            format!("no member would stay on {hosts}, so the new hosts would start a second, empty cluster");
        Err(Failure::error(text).with_hint(format!(
            "Nothing was changed. {way}.\n\
             If the old hosts are lost, were never deployed, or only get new addresses, list a member's old address after \
             its new one: NAME=NEW,OLD. A later run can drop it. For members that keep their data, see \"Unreachable members\" in clustering.md."
        )))
    }

    fn store_plan(&mut self) -> Result {
        let json = serde_json::to_string_pretty(&self.plan).map_err(Failure::error)?;
        self.changes.replace(PLAN_FILE, json + "\n", PUBLIC);
        Ok(())
    }

    fn member(
        &mut self,
        name: &str,
        addresses: &[HostAddress],
        client_ca: &NamedAuthority,
        peer_ca: &NamedAuthority,
    ) -> Result {
        let holder =
            |name: &str| CertificateHolder { common_name: name.to_owned(), addresses: addresses.to_vec() };
        // At the client port, a common name would be a user.
        self.certificate(name, "server", &holder(""), client_ca)?;
        self.certificate(name, "peer", &holder(name), peer_ca)?;
        self.install_script(&format!("{name}/install"))
    }

    /// Creates the script, or replaces an earlier release's script unless the user has edited it.
    fn install_script(&mut self, name: &str) -> Result {
        let stored = self.changes.read_text(name)?.map(|script| script.trim_end().to_owned() + "\n");
        let is_released =
            |script: &str| RELEASED_INSTALLS.contains(&&*hex(digest(&SHA256, script.as_bytes()).as_ref()));
        match stored {
            Some(script) if script.contains(INSTALL_VERSION) => {}
            Some(script) if !is_released(&script) => {
                let path = self.changes.path(name);
                self.warnings.insert(format!(
                    "kept your edit of {}, which lacks the checks of this release. Move it aside, and run init again",
                    path.display()
                ));
            }
            _ => self.changes.replace(name, INSTALL, SCRIPT),
        }
        self.changes.repair_script(name, SCRIPT)
    }

    fn script(&mut self, name: &str, text: &str, mode: u32) -> Result {
        self.changes.create(name, text, mode);
        self.changes.repair_script(name, mode)
    }

    fn client(&mut self, name: &str, user: &str, client_ca: &NamedAuthority) -> Result {
        let holder = CertificateHolder { common_name: user.to_owned(), addresses: Vec::new() };
        self.certificate(name, "client", &holder, client_ca)?;
        let directory = self.changes.path(name);
        let absolute = quoted(&std::path::absolute(&directory).map_err(failed(&directory))?);
        if name == ROOT && self.plan.backup.is_some() {
            self.script(&format!("{ROOT}/bucket.awk"), include_str!("scripts/bucket.awk"), PRIVATE)?;
        }
        let script = format!("{name}/env");
        self.settings(&script, |plan| Some(plan.client_settings(name, &absolute)))?;
        self.changes.repair_script(&script, PRIVATE)
    }

    fn backup(&mut self, members: &[String], client_ca: &NamedAuthority) -> Result {
        let Some(defaults) = self.plan.backup_defaults() else { return Ok(()) };
        self.share_secret("backup.key", backup::Keys::new_line())?;
        if let Some(template) = self.plan.bucket_settings() {
            self.share_credentials(template)?;
        }
        // The service stays on its host when a member with an earlier name is added.
        let runs_it = |name: &&String| self.changes.exists(&format!("{name}/{}", BACKUP_SETTINGS.derived));
        let mut hosts: Vec<String> = members.iter().filter(runs_it).cloned().collect();
        if hosts.is_empty() {
            hosts.push(members[0].clone());
            let is_lost = |old: &ClusterPlan| {
                old.backup.is_some() && old.members.keys().any(|name| !members.contains(name))
            };
            if self.old.as_ref().is_some_and(is_lost) {
                // In 0.1.4 the settings left with their member. Without the flag, a backup keeps its retention.
                self.changes.create(BACKUP_SETTINGS.source, defaults.replace("--retention=7d ", ""), PRIVATE);
            }
        }
        let holder =
            CertificateHolder { common_name: self.plan.backup_user().to_owned(), addresses: Vec::new() };
        hosts.iter().try_for_each(|name| self.certificate(name, "backup-client", &holder, client_ca))?;
        self.derive_variables(&BACKUP_SETTINGS, &hosts)
    }

    /// Issues the certificate `DIRECTORY/STEM.crt` if it is missing, outdated or to be renewed.
    fn certificate(
        &mut self,
        directory: &str,
        stem: &str,
        holder: &CertificateHolder,
        (ca_stem, authority): &NamedAuthority,
    ) -> Result {
        let [name, key_name] = ["crt", "key"].map(|extension| format!("{directory}/{stem}.{extension}"));
        let bundle_name = format!("{directory}/{ca_stem}.crt");
        let ca_name = format!("{AUTHORITIES}/{ca_stem}.crt");
        if let Some(stored) = read_certificate(&self.changes, &name)? {
            // An interrupted renewal leaves a new key with the old certificate. A key may be missing because the
            // user has moved it to its client.
            let key = self.changes.read(&key_name)?.and_then(|file| certificate::parse_key(&file).ok());
            if !self.renews && stored.holder == *holder && key.is_none_or(|key| stored.belongs_to(&key)) {
                return Ok(());
            }
            if !authority.is_named_in(&stored) {
                let path = self.changes.path(&name);
                self.warnings.insert(format!("kept {}, because another CA has issued it", path.display()));
                return Ok(());
            }
        }
        if self.changes.read(&bundle_name)?.is_some_and(|bundle| !authority.is_in_bundle(&bundle)) {
            let ca = self.changes.path(&ca_name);
            let error = format!("it lacks {}, so the holder would reject new certificates", ca.display());
            return Err(self.changes.invalid(&bundle_name, error));
        }
        let (key, issued) = authority.issue(holder).map_err(|error| self.changes.invalid(&ca_name, error))?;
        if authority.expiry < OffsetDateTime::now_utc() + CERTIFICATE_LIFETIME {
            self.warnings.insert(format!(
                "the CA {} expires on {}. Its certificates stop working then, so rotate it before that date",
                self.changes.path(&ca_name).display(),
                authority.expiry.date()
            ));
        }
        self.changes.replace(&key_name, key, PRIVATE);
        self.changes.replace(&name, issued, PUBLIC);
        Ok(())
    }

    /// Creates a file of variables, or applies the differences between the plans to it.
    pub(super) fn settings(
        &mut self,
        name: &str,
        generate: impl Fn(&ClusterPlan) -> Option<String>,
    ) -> Result {
        let new = generate(&self.plan).unwrap_or_default();
        let Some(stored) = self.changes.read_text(name)? else {
            self.changes.replace(name, new, PRIVATE);
            return Ok(());
        };
        let current = stored.replace(RELEASED_BUCKET_EXPORT, BUCKET_EXPORT);
        if current != stored {
            self.changes.replace(name, current.clone(), PRIVATE);
        }
        let old = self.old.as_ref().and_then(&generate).unwrap_or_default();
        self.merge(name, &current, &env_file::checksums(&old), &new);
        Ok(())
    }

    /// Updates a file after a change of its source, except where the user has edited it. Returns its text.
    pub(super) fn merge(&mut self, name: &str, current: &str, old: &Checksums, new: &str) -> String {
        let merged = env_file::merge(current, old, new);
        for variable in merged.conflicts {
            let path = self.changes.path(name);
            self.warnings
                .insert(format!("kept your edit in {}, so {variable} has not changed there", path.display()));
        }
        if merged.text != current {
            self.changes.replace(name, merged.text.clone(), PRIVATE);
        }
        merged.text
    }
}

impl Holders {
    fn read(changes: &FileChanges) -> Result<Self> {
        let mut holders = Self::default();
        let directory = changes.path("");
        let entries = match fs::read_dir(&directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(holders),
            entries => entries.map_err(failed(&directory))?,
        };
        for entry in entries {
            let entry = entry.map_err(failed(&directory))?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if !is_name(&name) || !entry.path().is_dir() {
                continue;
            }
            if let Some(stored) = read_certificate(changes, &format!("{name}/peer.crt"))? {
                holders.members.insert(name, stored.holder.addresses);
            } else if let Some(stored) = read_certificate(changes, &format!("{name}/client.crt"))? {
                holders.clients.insert(name, stored.holder.common_name);
            }
        }
        Ok(holders)
    }

    /// The token in the settings that the user has fetched from the hosts.
    fn token(&self, changes: &FileChanges) -> Result<Option<String>> {
        let files =
            self.members.keys().map(|name| changes.read_text(&format!("{name}/{}", MEMBER_SETTINGS.derived)));
        let files = files.collect::<Result<Vec<_>>>()?;
        Ok(files
            .iter()
            .flatten()
            .find_map(|text| env_file::values(text).remove("ETCD_INITIAL_CLUSTER_TOKEN")))
    }

    fn add(&mut self, request: &InitRequest, kubernetes: bool, own_users: &[String]) -> Result {
        self.members.extend(request.members.clone());
        // kube-apiserver compacts, which only the role root may do.
        for name in [ROOT].into_iter().chain(kubernetes.then_some(API_SERVER)) {
            let user = if own_users.iter().any(|user| user == name) { name } else { ROOT };
            self.clients.entry(name.to_owned()).or_insert_with(|| user.to_owned());
        }
        for (name, user) in &request.clients {
            let user = user.as_ref().or(self.clients.get(name)).unwrap_or(name).clone();
            self.clients.insert(name.clone(), user);
        }
        if let Some(name) = self.members.keys().find(|name| self.clients.contains_key(*name)) {
            return Err(Failure::bad_args(format!("{name} would name both a member and a client")));
        }
        if self.members.keys().chain(self.clients.keys()).any(|name| name == CLUSTER_FILES) {
            return Err(Failure::error(format!(
                "the name {CLUSTER_FILES} is reserved, so rename that directory"
            )));
        }
        if self.members.is_empty() {
            let directory = request.directory.display();
            return Err(Failure::bad_args(format!("{directory} has no members; name them as NAME=ADDRESS")));
        }
        Ok(())
    }

    fn advertised_addresses(&self) -> Result<BTreeMap<String, HostAddress>> {
        let mut advertised = BTreeMap::new();
        for (name, addresses) in &self.members {
            let Some(address) = addresses.iter().find(|address| !address.is_wildcard()) else {
                return Err(Failure::bad_args(format!(
                    "{name} has no address for its URLs; write {name}=ADDRESS"
                )));
            };
            if let Some((other, _)) = advertised.iter().find(|(_, other)| *other == address) {
                return Err(Failure::bad_args(format!(
                    "{other} and {name} both have the address {address}, but each member needs its own host"
                )));
            }
            advertised.insert(name.clone(), address.clone());
        }
        Ok(advertised)
    }
}

/// Reads the CA `authorities/STEM.*`, or creates it if no member or client trusts one yet.
fn open_authority(
    changes: &mut FileChanges,
    holders: &Holders,
    stem: &'static str,
    common_name: &str,
) -> Result<NamedAuthority> {
    let [name, key_name] = ["crt", "key"].map(|extension| format!("{AUTHORITIES}/{stem}.{extension}"));
    let copies =
        holders.members.keys().chain(holders.clients.keys()).map(|holder| format!("{holder}/{stem}.crt"));
    let trusted = copies.chain([name.clone()]).find(|copy| changes.exists(copy));
    if let (Some(trusted), Some(missing)) =
        (trusted, [&key_name, &name].into_iter().find(|file| !changes.exists(file)))
    {
        let error =
            format!("the file is missing, and a new CA would not match {}", changes.path(&trusted).display());
        return Err(changes.invalid(missing, error));
    }
    let key = match changes.read(&key_name)? {
        Some(file) => certificate::parse_key(&file).map_err(|error| changes.invalid(&key_name, error))?,
        None => KeyPair::generate().map_err(Failure::error)?,
    };
    let file = match changes.read(&name)? {
        Some(file) => file,
        None => CertificateAuthority::self_sign(common_name, &key).map_err(Failure::error)?.into_bytes(),
    };
    changes.create(&key_name, key.serialize_pem(), PRIVATE);
    changes.create(&name, file.clone(), PUBLIC);
    Ok((stem, CertificateAuthority::new(file, key).map_err(|error| changes.invalid(&name, error))?))
}

fn read_certificate(changes: &FileChanges, name: &str) -> Result<Option<StoredCertificate>> {
    let parsed = changes.read(name)?.map(|file| StoredCertificate::parse(&file));
    parsed.transpose().map_err(|error| changes.invalid(name, error))
}
