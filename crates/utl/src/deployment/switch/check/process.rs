//! Finds the process of a member on this host, and reads what it was started with.

use std::fs;
use std::path::{Path, PathBuf};

use ctl::failure::{Failure, Result};

#[derive(Debug)]
pub(crate) struct MemberProcess {
    pub(crate) pid: u32,
    /// Its binary, which may have been replaced since.
    pub(super) binary: PathBuf,
    /// The database or the lock that it holds open, by its path in the process.
    data_file: PathBuf,
    pub(super) args: Vec<String>,
    pub(super) environment: Vec<(String, String)>,
}

impl MemberProcess {
    pub(crate) fn all() -> Vec<Self> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries.filter_map(|entry| Self::read(entry.file_name().to_str()?.parse().ok()?)).collect()
    }

    /// The member that runs on a data directory, or else the only one. If both run, an etcd is preferred to an etcd-rs.
    pub(crate) fn find(data_dir: Option<&Path>) -> Result<Option<Self>> {
        let mut found = Self::all();
        if let Some(data_dir) = data_dir {
            let data_dir = data_dir.canonicalize().map_err(crate::deployment::init::failed(data_dir))?;
            found.retain(|process| process.data_dir() == data_dir);
        } else if !found.iter().all(Self::is_etcd_rs) {
            found.retain(|process| !process.is_etcd_rs());
        }
        if found.len() > 1 {
            let directories: Vec<String> =
                found.iter().map(|process| format!("{:?}", process.data_dir())).collect();
            let text = format!(
                "several members run here; name one of their data directories: {}",
                directories.join(", ")
            );
            return Err(Failure::error(text));
        }
        Ok(found.pop())
    }

    /// `None` for any other process, such as a proxy, a client, or our parent of an etcd.
    fn read(pid: u32) -> Option<Self> {
        let path = |name: &str| PathBuf::from(format!("/proc/{pid}/{name}"));
        let binary = fs::read_link(path("exe")).ok()?;
        let binary = PathBuf::from(binary.to_str()?.trim_end_matches(" (deleted)"));
        let words = |name| {
            let text = String::from_utf8_lossy(&fs::read(path(name)).ok()?).into_owned();
            Some(text.split_terminator('\0').map(str::to_owned).collect::<Vec<_>>())
        };
        let mut args = words("cmdline")?.into_iter();
        let name = args.next()?;
        if !binary.file_name()?.to_str()?.starts_with("etcd")
            || name.ends_with("ctl")
            || name.ends_with("utl")
        {
            return None;
        }
        let mut files =
            fs::read_dir(path("fd")).ok()?.flatten().filter_map(|entry| fs::read_link(entry.path()).ok());
        let is_ours = binary.file_name()?.to_str()?.starts_with("etcd-rs");
        let data_file = files.find(|file| {
            (file.ends_with("member/LOCK") || (file.ends_with("member/snap/db") && !is_ours))
                && !file.iter().any(|part| part == "member.converting" || part == server::takeover::TRIAL_DIR)
        })?;
        let variable =
            |word: String| word.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
        let environment = words("environ")?.into_iter().filter_map(variable).collect();
        Some(Self { pid, binary, data_file, args: args.collect(), environment })
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/{name}", self.pid))
    }

    /// Where this process finds an absolute path of the member, whose unit may have mounts of its own.
    pub(crate) fn in_root(&self, path: &Path) -> PathBuf {
        self.path("root").join(path.strip_prefix("/").unwrap_or(path))
    }

    pub(super) fn is_etcd_rs(&self) -> bool {
        self.data_file.ends_with("LOCK")
    }

    pub(crate) fn data_dir(&self) -> &Path {
        self.data_file.ancestors().nth(if self.is_etcd_rs() { 2 } else { 3 }).unwrap_or(&self.data_file)
    }

    /// The words of a line in its status, such as `Uid`.
    pub(crate) fn status(&self, name: &str) -> Vec<String> {
        let text = fs::read_to_string(self.path("status")).unwrap_or_default();
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        line.unwrap_or_default().split_whitespace().map(str::to_owned).collect()
    }
}
