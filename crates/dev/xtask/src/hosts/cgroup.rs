//! A child of this process's cgroup in each hierarchy.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use super::commands::eventually;
use crate::dist::{list, read, text, write};

/// A line of `/proc/self/cgroup`.
pub(super) struct Hierarchy {
    /// The mount options. The hierarchy of version 2 has none.
    pub(super) controllers: String,
    pub(super) mount_point: String,
    /// The directory of this process's cgroup.
    current: PathBuf,
}

impl Hierarchy {
    pub(super) fn all() -> Result<Vec<Self>, String> {
        let table = read(Path::new("/proc/self/cgroup"))?;
        Ok(String::from_utf8_lossy(&table).lines().filter_map(Self::parse).collect())
    }

    fn parse(line: &str) -> Option<Self> {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let name = if controllers.is_empty() { "unified" } else { controllers.trim_start_matches("name=") };
        let mount_point = format!("/sys/fs/cgroup/{name}");
        let current = format!("{mount_point}{path}").into();
        Some(Self { controllers: controllers.to_owned(), mount_point, current })
    }
}

pub(super) struct Cgroup {
    directories: Vec<PathBuf>,
}

impl Cgroup {
    pub(super) fn named(name: &str) -> Result<Self, String> {
        let directories = Hierarchy::all()?.iter().map(|hierarchy| hierarchy.current.join(name)).collect();
        Ok(Self { directories })
    }

    /// Creates the cgroup, and lets the user `owner` divide it.
    pub(super) fn create(&self, owner: u32) -> Result<(), String> {
        for directory in &self.directories {
            fs::create_dir(directory).map_err(|error| format!("{}: {error}", directory.display()))?;
            // A new cpuset is empty, and takes no process.
            for file in ["cpuset.cpus", "cpuset.mems"].iter().filter(|file| directory.join(file).exists()) {
                write(&directory.join(file), &read(&directory.with_file_name(file))?)?;
            }
            // The weight of four threads. With that of one, a build on the same machine starves Kubernetes.
            if directory.join("cpu.shares").exists() {
                write(&directory.join("cpu.shares"), b"4096")?;
            }
        }
        text(Command::new("chown").args(["-R", &format!("{owner}:{owner}")]).args(&self.directories))
            .map(drop)
    }

    /// Starts a process in the cgroup. The caller enters the cgroup meanwhile, so that the process cannot fork outside.
    pub(super) fn spawn(&self, command: &mut Command) -> Result<Child, String> {
        let enter =
            |file| self.directories.iter().try_for_each(|directory| write(&directory.join(file), b"0"));
        let child = enter("cgroup.procs")
            .and_then(|()| command.spawn().map_err(|error| format!("{command:?}: {error}")));
        enter("../cgroup.procs").and(child)
    }

    /// Waits until all processes of the cgroup have ended, and removes it.
    pub(super) fn remove(&self) -> Result<(), String> {
        eventually(|| self.directories.iter().try_for_each(|directory| remove_tree(directory)))
    }
}

/// The files of a cgroup cannot be deleted; they go with their directory.
fn remove_tree(path: &Path) -> Result<(), String> {
    if !path.is_dir() {
        return Ok(());
    }
    list(path)?.iter().try_for_each(|child| remove_tree(child))?;
    fs::remove_dir(path).map_err(|error| format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_hierarchy_leads_to_the_cgroup_of_the_process() {
        for (line, directory) in [
            ("3:cpu,cpuacct:/jobs/a:b", "/sys/fs/cgroup/cpu,cpuacct/jobs/a:b"),
            ("1:name=systemd:/user.slice", "/sys/fs/cgroup/systemd/user.slice"),
            ("0::/", "/sys/fs/cgroup/unified"),
        ] {
            assert_eq!(Hierarchy::parse(line).unwrap().current, Path::new(directory));
        }
    }
}
