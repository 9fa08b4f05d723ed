//! Gives the members copies of the cluster's files, and of root's secrets.
//!
//! A copy follows its source unless the user has edited it. Once all members have the same edit, it becomes the source.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use ctl::failure::Result;

use super::file_changes::{PRIVATE, PUBLIC};
use super::request::ROOT;
use super::update::DirectoryUpdate;
use super::{checksum, env_file};

/// Every member gets the files in this directory.
pub(super) const CLUSTER_FILES: &str = "cluster-files";
pub(super) const CREDENTIALS: &str = "bucket.env";

/// `init` writes these files for each member, from other sources.
const OWN_FILES: &str = "backup.key backup-client.crt backup-client.key bucket.env etcd-rs.env etcd-rs-backup.env \
                         install peer.crt peer.key root-password server.crt server.key";

impl DirectoryUpdate {
    /// `bundles` has the name and the default contents of each file of trusted CAs.
    pub(super) fn derive_files(&mut self, bundles: [(&str, &[u8]); 2]) -> Result {
        let members: Vec<String> = self.plan.members.keys().cloned().collect();
        let is_known = |name: &&str| self.old.as_ref().is_none_or(|old| old.members.contains_key(*name));
        let known = members.iter().map(String::as_str).filter(is_known);
        let known: Vec<&str> =
            known.filter(|name| self.changes.exists(&format!("{name}/peer.crt"))).collect();

        let is_shared = |file: &String| !OWN_FILES.split(' ').any(|own| own == file);
        let mut files = self.changes.files_in(CLUSTER_FILES)?;
        if let Some(own) = files.iter().find(|file| !is_shared(file)) {
            let error = "init writes this file for each member, so move it away";
            return Err(self.changes.invalid(&format!("{CLUSTER_FILES}/{own}"), error));
        }
        files.extend(
            bundles.iter().map(|(file, _)| (*file).to_owned()).chain(self.before.files.keys().cloned()),
        );
        for member in &known {
            files.extend(self.changes.files_in(member)?);
        }
        for file in files.into_iter().filter(is_shared) {
            let source = format!("{CLUSTER_FILES}/{file}");
            let is_own = matches!(known[..], [sole] if self.plan.mentions(sole, &file));
            if let Some(edited) = self.common_edit(&source, &file, &known)?.filter(|_| !is_own) {
                self.changes.replace(&source, edited, mode(&file));
            }
            if let Some((_, default)) = bundles.iter().find(|(name, _)| *name == file) {
                self.changes.create(&source, *default, PUBLIC);
            }
            let clients = self.clients.keys().filter(|_| file == bundles[0].0);
            let holders: Vec<String> = members.iter().chain(clients).cloned().collect();
            self.copy(&source, &file, &holders)?;
        }
        Ok(())
    }

    /// Gives all members a secret of root. `new` is used only if no directory has one.
    pub(super) fn share_secret(&mut self, file: &str, new: String) -> Result {
        let source = format!("{ROOT}/{file}");
        let members = Vec::from_iter(self.plan.members.keys().cloned());
        let existing = self.before.unedited_copy(&self.changes, &self.plan, file)?;
        self.changes.create(&source, existing.unwrap_or_else(|| new.into_bytes()), PRIVATE);
        // `backup new-key` adds a key to root's file. Before the first run, nothing else shows that a copy is older.
        let current = self.changes.read_text(&source)?.unwrap_or_default();
        for copy in members
            .iter()
            .map(|name| format!("{name}/{file}"))
            .filter(|_| !self.before.files.contains_key(file))
        {
            let is_older = |old: String| {
                old != current && old.lines().all(|line| current.lines().any(|kept| kept == line))
            };
            if self.changes.read_text(&copy)?.is_some_and(is_older) {
                self.changes.replace(&copy, current.clone(), PRIVATE);
            }
        }
        // A member's edit never replaces the source, because the backup may need a key that only the source has.
        for name in self.copy(&source, file, &members)? {
            self.warn_about_copy(&name, file, &source);
        }
        Ok(())
    }

    /// Gives all members root's credentials for the bucket.
    pub(super) fn share_credentials(&mut self, template: String) -> Result {
        let source = format!("{ROOT}/{CREDENTIALS}");
        let members = Vec::from_iter(self.plan.members.keys().cloned());
        self.changes.create(&source, template, PRIVATE);
        let target = format!("../{source}");
        let current = self.changes.read_text(&source)?.unwrap_or_default();
        let is_conversion = !self.before.files.contains_key(CREDENTIALS);
        let mut known = Vec::new();
        let mut outdated = Vec::new();
        for member in &members {
            let copy = format!("{member}/{CREDENTIALS}");
            // 0.1.4 wrote links. Where git cannot create a link, it writes the target into a file.
            if fs::read_link(self.changes.path(&copy)).is_ok_and(|link| link == Path::new(&target)) {
                outdated.push(copy);
            } else if let Some(text) = self.changes.read_text(&copy)? {
                match text == target {
                    true => outdated.push(copy),
                    false => known.push(member.as_str()),
                }
            }
        }
        let common = if outdated.is_empty() { self.common_contents(CREDENTIALS, &known)? } else { None };
        if let Some(common) = common.filter(|common| checksum(common) != checksum(current.as_bytes())) {
            let is_blank = |text: &str| env_file::assignments(text).is_empty();
            let modified =
                |name: &str| self.changes.path(name).metadata().and_then(|metadata| metadata.modified()).ok();
            let copies = known.iter().map(|member| format!("{member}/{CREDENTIALS}"));
            let is_source_newer = copies.clone().all(|copy| modified(&copy) < modified(&source));
            let has_changed = self.before.files.get(CREDENTIALS) != Some(&checksum(current.as_bytes()));
            if has_changed && !is_blank(&current) {
                // A copy of the directory or an editor has broken the links, so the members have missed the later edits.
                outdated.extend(
                    copies.filter(|_| is_source_newer || is_blank(&String::from_utf8_lossy(&common))),
                );
            } else if is_conversion || self.common_edit(&source, CREDENTIALS, &known)?.is_some() {
                self.changes.replace(&source, common, PRIVATE);
            }
        }
        let contents = self.changes.read(&source)?.unwrap_or_default();
        outdated.iter().for_each(|copy| self.changes.replace(copy, contents.clone(), PRIVATE));
        let text = self.changes.read_text(&source)?.unwrap_or_default();
        self.check_credentials(
            &source,
            &text,
            self.before.files.get(CREDENTIALS) != Some(&checksum(&contents)),
        )?;
        for member in self.copy(&source, CREDENTIALS, &members)? {
            let copy = format!("{member}/{CREDENTIALS}");
            let text = self.changes.read_text(&copy)?.unwrap_or_default();
            let is_new =
                self.before.is_new_edit([&*member].into_iter(), CREDENTIALS, &checksum(text.as_bytes()));
            self.check_credentials(&copy, &text, is_new)?;
        }
        Ok(())
    }

    /// The contents that all these members have.
    fn common_contents(&self, file: &str, members: &[&str]) -> Result<Option<Vec<u8>>> {
        let copies = members.iter().map(|member| self.changes.read(&format!("{member}/{file}")));
        let mut copies = copies.collect::<Result<Vec<_>>>()?;
        let versions: BTreeSet<_> = copies.iter().map(|copy| copy.as_deref().map(checksum)).collect();
        Ok(copies.pop().flatten().filter(|_| versions.len() == 1))
    }

    /// The new edit that all these members have. A source that has changed, too, wins.
    fn common_edit(&self, source: &str, file: &str, members: &[&str]) -> Result<Option<Vec<u8>>> {
        let base = self.before.files.get(file);
        let current = self.changes.read(source)?.as_deref().map(checksum);
        Ok(self.common_contents(file, members)?.filter(|common| {
            let edit = checksum(common);
            current.as_ref() == base
                && base != Some(&edit)
                && self.before.is_new_edit(members.iter().copied(), file, &edit)
        }))
    }

    /// Updates the copies of a source, which may be gone. Returns the holders that keep another version.
    fn copy(&mut self, source: &str, file: &str, holders: &[String]) -> Result<Vec<String>> {
        let base = self.before.files.get(file).cloned();
        let contents = self.changes.read(source)?;
        let wanted = contents.as_deref().map(checksum);
        let mut editors = Vec::new();
        for name in holders {
            let copy = format!("{name}/{file}");
            match (self.changes.read(&copy)?.as_deref().map(checksum), &contents) {
                (found, _) if found == wanted => {}
                (Some(found), _) if Some(&found) != base.as_ref() => {
                    self.after.add_override(name, file, &found);
                    // A client that has always trusted other CAs needs no warning.
                    if wanted != base
                        && wanted.is_some()
                        && (base.is_some() || !self.clients.contains_key(name))
                    {
                        self.warn_about_copy(name, file, source);
                    }
                    editors.push(name.clone());
                }
                (_, Some(contents)) => self.changes.replace(&copy, contents.clone(), mode(file)),
                (_, None) => self.changes.remove(&copy),
            }
        }
        self.after.files.extend(wanted.map(|wanted| (file.to_owned(), wanted)));
        Ok(editors)
    }

    fn warn_about_copy(&mut self, holder: &str, file: &str, source: &str) {
        self.warnings.insert(format!(
            "kept {}, which differs from {}. To use the cluster's version, move the first file aside and repeat",
            self.changes.path(&format!("{holder}/{file}")).display(),
            self.changes.path(source).display()
        ));
    }
}

fn mode(file: &str) -> u32 {
    if Path::new(file).extension().is_some_and(|extension| extension == "crt") { PUBLIC } else { PRIVATE }
}

/// Makes a member's copy of the credentials another name of root's file, where the file system can.
///
/// A script may append the credentials after `init`, and then copy the members' directories at once. Unlike a symbolic
/// link, a hard link is an ordinary file to every tool that copies it.
pub(super) fn link_credentials(directory: &Path, member: &str) -> std::io::Result<()> {
    let [source, copy] = [ROOT, member].map(|name| directory.join(name).join(CREDENTIALS));
    let [shared, own] = [source.symlink_metadata()?, copy.symlink_metadata()?];
    if shared.is_file()
        && own.is_file()
        && shared.ino() != own.ino()
        && fs::read(&source)? == fs::read(&copy)?
    {
        let partial = copy.with_file_name(format!("{CREDENTIALS}.part"));
        // An interrupted run may have left one.
        drop(fs::remove_file(&partial));
        fs::hard_link(source, &partial).and_then(|()| fs::rename(partial, copy))?;
    }
    Ok(())
}
