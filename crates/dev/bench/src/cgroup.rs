//! Memory limits for child processes, with version 1 or 2 of the cgroups.
//!
//! Each new cgroup is a child of the cgroup in which this process started, so the limits of that cgroup still apply.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{self, Command};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::server::now;

const ADVICE: &str = "cannot create a cgroup with a memory limit. With cgroup v1, run as root. With v2, start \
                      etcd-rs-bench itself through `systemd-run --user --scope -p Delegate=yes`";
/// How long killed processes may take to leave a cgroup.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);

/// The cgroup in which this process started.
#[derive(Debug)]
pub(crate) struct ParentGroup {
    path: PathBuf,
    is_v2: bool,
    children: Cell<u32>,
    /// Version 2 limits the children only of a cgroup without processes, so this process moves to a child meanwhile.
    refuge: Option<ChildGroup>,
}

impl ParentGroup {
    /// Fails unless this process can limit the memory of members that have their data in `data`.
    pub(crate) fn open(data: &Path) -> Result<Self> {
        ensure!(
            i128::from(rustix::fs::statfs(data)?.f_type) != i128::from(libc::TMPFS_MAGIC),
            "{} is on a tmpfs, whose files count against a memory limit; give --data a directory on a disk",
            data.display()
        );
        let (path, is_v2) = locate(&fs::read_to_string("/proc/self/cgroup")?).context(ADVICE)?;
        let mut parent = Self { path, is_v2, children: Cell::new(0), refuge: None };
        parent.delegate().and_then(|()| parent.limited(128)).context(ADVICE)?;
        Ok(parent)
    }

    fn delegate(&mut self) -> Result<()> {
        if !self.is_v2 || fs::read_to_string(self.path.join("cgroup.subtree_control"))?.contains("memory") {
            return Ok(());
        }
        // The machine's root cgroup lacks this file, too, and so stays unchanged.
        ensure!(self.path.join("memory.max").exists(), "{} has no memory controller", self.path.display());
        let refuge = self.child()?;
        set(&refuge.path, "cgroup.procs", "0")?;
        self.refuge = Some(refuge);
        set(&self.path, "cgroup.subtree_control", "+memory")
    }

    fn child(&self) -> Result<ChildGroup> {
        self.children.update(|count| count + 1);
        let path = self.path.join(format!("etcd-rs-bench-{}-{}", process::id(), self.children.get()));
        fs::create_dir(&path).with_context(|| format!("create {}", path.display()))?;
        Ok(ChildGroup { path })
    }

    /// Creates a cgroup with a limit in MiB and without swap.
    pub(crate) fn limited(&self, mib: u64) -> Result<ChildGroup> {
        let child = self.child()?;
        let (limit, swap) = if self.is_v2 {
            ("memory.max", "memory.swap.max")
        } else {
            ("memory.limit_in_bytes", "memory.swappiness")
        };
        set(&child.path, limit, &(mib << 20).to_string())?;
        if child.path.join(swap).exists() {
            set(&child.path, swap, "0")?;
        }
        Ok(child)
    }
}

impl Drop for ParentGroup {
    fn drop(&mut self) {
        if self.refuge.is_some() {
            // After a failure here, the refuge reports that it stays.
            drop(set(&self.path, "cgroup.subtree_control", "-memory"));
            drop(set(&self.path, "cgroup.procs", "0"));
        }
    }
}

/// A cgroup that is removed when this is dropped. Kill its processes first.
#[derive(Debug)]
pub(crate) struct ChildGroup {
    pub(crate) path: PathBuf,
}

impl Drop for ChildGroup {
    #[expect(clippy::print_stderr, reason = "a destructor cannot return the error")]
    fn drop(&mut self) {
        let begun = now();
        while let Err(error) = fs::remove_dir(&self.path) {
            if begun.elapsed() > REMOVAL_TIMEOUT {
                return eprintln!("cannot remove {}: {error}", self.path.display());
            }
            thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Makes the process of a command enter a cgroup before its program starts, because a member reads its limit at once.
#[expect(unsafe_code, reason = "the standard library has no safe hook between fork and exec")]
pub(crate) fn confine(command: &mut Command, group: &Path) -> Result<()> {
    let mut processes = File::options().write(true).open(group.join("cgroup.procs"))?;
    // SAFETY: the closure only calls `write` on an open file. It neither allocates nor locks.
    unsafe { command.pre_exec(move || processes.write_all(b"0")) };
    Ok(())
}

fn set(group: &Path, file: &str, value: &str) -> Result<()> {
    fs::write(group.join(file), value).with_context(|| format!("write {value} to {}/{file}", group.display()))
}

/// The directory of the memory cgroup in the text of `/proc/self/cgroup`, and whether it has version 2.
fn locate(text: &str) -> Option<(PathBuf, bool)> {
    let v1 = text.lines().find_map(|line| Some(format!("/memory{}", line.split_once(":memory:")?.1)));
    let path = v1.as_deref().or_else(|| text.lines().find_map(|line| line.strip_prefix("0::")))?;
    Some((format!("/sys/fs/cgroup{path}").into(), v1.is_none()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_2_is_used_unless_version_1_has_the_memory_controller() {
        assert_eq!(locate("4:memory:/a\n0::/b\n"), Some(("/sys/fs/cgroup/memory/a".into(), false)));
        assert_eq!(locate("1:cpu:/a\n0::/b\n"), Some(("/sys/fs/cgroup/b".into(), true)));
        assert_eq!(locate("1:cpu:/a\n"), None);
    }
}
