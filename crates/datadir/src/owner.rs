//! Gives the files that root creates in a restore or a migration to the user of the member.
//!
//! Only root can read the files of an etcd that runs as another user. The member runs as the owner of its data
//! directory, and could not open files that belong to root.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Dir, Mode, OFlags, openat};
use rustix::path::Arg;

const ROOT: u32 = 0;

/// The user and the group of a data directory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner {
    user: u32,
    group: u32,
}

impl Owner {
    /// The owner of `data_dir`, or of its nearest parent if it does not exist; `None` for root.
    pub(crate) fn of(data_dir: &Path) -> Option<Self> {
        let data_dir = std::path::absolute(data_dir).ok()?;
        let metadata = data_dir.ancestors().find_map(|dir| fs::metadata(dir).ok())?;
        (metadata.uid() != ROOT).then(|| Self { user: metadata.uid(), group: metadata.gid() })
    }

    /// Gives a new directory and its contents to this owner, if root has created it. Root may lack the permission,
    /// as in a container. The data is complete all the same, so that is only a warning.
    pub(crate) fn give(self, dir: &Path) {
        if let Err(error) = self.give_tree(CWD, dir) {
            tracing::warn!(directory = %dir.display(), user = self.user, %error, "cannot change the owner");
        }
    }

    /// The owner can replace `name` by a link at any time, so this follows no link and works on open files. It changes
    /// the contents first, so that the owner cannot change a directory while root walks through it.
    fn give_tree(self, parent: BorrowedFd<'_>, name: impl Arg) -> io::Result<()> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(openat(parent, name, flags, Mode::empty())?);
        let metadata = file.metadata()?;
        if metadata.uid() != ROOT {
            return Ok(());
        }
        if metadata.is_dir() {
            for entry in Dir::read_from(&file)? {
                let entry = entry?;
                if ![c".", c".."].contains(&entry.file_name()) {
                    self.give_tree(file.as_fd(), entry.file_name())?;
                }
            }
        }
        fchown(&file, Some(self.user), Some(self.group))
    }
}

/// The outermost directory that creating `path` would create; `None` if `path` exists.
pub(crate) fn first_missing(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    let is_missing = |dir: &&Path| dir.try_exists().is_ok_and(|exists| !exists);
    path.ancestors().take_while(is_missing).last().map(Path::to_owned)
}
