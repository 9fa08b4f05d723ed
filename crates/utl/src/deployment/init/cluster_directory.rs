//! What `deploy` and `restore` read from the cluster directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ctl::failure::{Failure, Result};

use super::file_changes::clean_text;
use super::request::{InitRequest, PLAN_FILE, ROOT};
use super::update::DirectoryUpdate;
use super::versions::VERSIONS_FILE;

#[derive(Debug)]
pub(crate) struct ClusterDirectory {
    pub(crate) path: PathBuf,
    /// In the order of their names.
    pub(crate) members: Vec<MemberDirectory>,
    /// Whether runs of `init` have removed the members from all of the cluster's original hosts.
    pub(crate) has_moved: bool,
    /// Whether the moved members still have the backup of the original hosts, so that they wait for a restore.
    pub(crate) is_guarded: bool,
    /// `ca.crt`, `client.crt` and `client.key` of the administrator.
    pub(crate) root_files: BTreeMap<String, Vec<u8>>,
}

#[derive(Clone, Debug)]
pub(crate) struct MemberDirectory {
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) files: BTreeMap<String, Vec<u8>>,
}

impl ClusterDirectory {
    /// Derives the members' files as `init DIRECTORY` does. A dry run keeps them in memory.
    pub(crate) fn open(path: &Path, is_dry_run: bool) -> Result<Self> {
        Self::derive(&InitRequest { directory: path.to_owned(), ..InitRequest::default() }, is_dry_run)
    }

    /// A restore ships no files, so it writes none, and a missing source does not stop it.
    pub(crate) fn open_for_restore(path: &Path) -> Result<Self> {
        Self::derive(
            &InitRequest { directory: path.to_owned(), is_for_restore: true, ..InitRequest::default() },
            true,
        )
    }

    fn derive(request: &InitRequest, is_dry_run: bool) -> Result<Self> {
        let path = &request.directory;
        if !path.join(PLAN_FILE).exists() {
            let path = path.display();
            return Err(Failure::bad_args(format!(
                "{path} has no {PLAN_FILE}, so it is no directory of `init`"
            )));
        }
        let update = if is_dry_run { DirectoryUpdate::prepare(request)? } else { super::apply(request)? };
        update.print_warnings();
        let read = |holder: &str, files: Vec<String>| {
            let read_file = |file: String| {
                let name = format!("{holder}/{file}");
                let missing = || update.changes.invalid(&name, "the file is missing");
                let bytes = update.changes.read(&name)?.ok_or_else(missing)?;
                Ok((file, str::from_utf8(&bytes).ok().map(clean_text).map_or(bytes, String::into_bytes)))
            };
            files.into_iter().map(read_file).collect::<Result<BTreeMap<_, _>>>()
        };
        let mut members = Vec::new();
        for (name, address) in &update.plan.members {
            let files = update.changes.files_in(name)?.into_iter().chain([VERSIONS_FILE.to_owned()]);
            let files = read(name, files.collect())?;
            members.push(MemberDirectory { name: name.clone(), address: address.to_string(), files });
        }
        let root_files = read(ROOT, ["ca.crt", "client.crt", "client.key"].map(str::to_owned).into())?;
        let has_moved = update.plan.kept_hosts.as_ref().is_some_and(Vec::is_empty);
        Ok(Self { path: path.clone(), members, has_moved, is_guarded: update.plan.is_guarded, root_files })
    }
}

impl MemberDirectory {
    /// Empty if the member lacks the file.
    pub(crate) fn text(&self, file: &str) -> String {
        self.files.get(file).map(|bytes| String::from_utf8_lossy(bytes).into_owned()).unwrap_or_default()
    }
}
