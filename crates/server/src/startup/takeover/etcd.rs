//! The user's etcd: its release, its flags, and its tool for a restore. This never starts a member.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// The major, minor and patch number.
type Release = [u32; 3];

/// A binary of etcd.
#[derive(Clone, Debug)]
pub struct Etcd {
    pub(super) path: PathBuf,
    release: Release,
}

impl Etcd {
    /// Asks the binary for its release.
    ///
    /// # Errors
    /// The binary does not run, or is not etcd.
    pub fn examine(path: &Path) -> Result<Self, String> {
        let refusal = |what: &str| format!("ETCD_TAKEOVER_FROM names {}, which {what}", path.display());
        let output = run(path, |command| command.arg("--version")).map_err(|error| {
            refusal(&format!("cannot be run: {error}. Name the binary of etcd by its full path"))
        })?;
        let text = String::from_utf8_lossy(&output.stdout);
        if text.contains("etcd-rs") {
            return Err(refusal("is etcd-rs. Build the image on that of etcd"));
        }
        let release = release(&text).ok_or_else(|| refusal("prints no version of etcd"))?;
        Ok(Self { path: path.to_owned(), release })
    }

    /// # Errors
    /// A takeover from this release is not supported.
    pub(super) fn check_release(&self) -> Result<(), String> {
        if ([3, 4, 0]..[3, 8, 0]).contains(&self.release) {
            return Ok(());
        }
        Err(format!(
            "etcd {}.{} is not supported. Use a release from 3.4 to 3.7",
            self.release[0], self.release[1]
        ))
    }

    /// Other releases can skip entries after a crash.
    pub(super) fn survives_kill(&self) -> bool {
        ([3, 4, 21]..[3, 5, 0]).contains(&self.release) || self.release >= [3, 5, 6]
    }

    /// Finds the `etcdutl` of this release, or the `etcdctl` of etcd 3.4. etcd finds no quorum on what another release has restored.
    ///
    /// # Errors
    /// There is none.
    pub fn restore_tool(&self) -> Result<PathBuf, String> {
        let names = if self.release < [3, 6, 0] { &["etcdutl", "etcdctl"][..] } else { &["etcdutl"] };
        let fits = |tool: &PathBuf| {
            let Ok(output) = run(tool, |command| command.arg("version")) else { return false };
            let text = String::from_utf8_lossy(&output.stdout);
            !text.contains("etcd-rs")
                && release(&text).is_some_and(|release| release[..2] == self.release[..2])
        };
        let linked = self.path.canonicalize().unwrap_or_default();
        let places = [&*self.path, &*linked, Path::new("/usr/local/bin/etcd"), Path::new("/usr/bin/etcd")];
        places
            .iter()
            .flat_map(|etcd| names.iter().map(|name| etcd.with_file_name(name)))
            .find(fits)
            .ok_or_else(|| {
                format!(
                    "a rollback needs the {} of etcd's release. Put it beside {}",
                    names.join(" or "),
                    self.path.display()
                )
            })
    }

    /// etcd parses its flags before it prints its version. It does not parse its variables and its file by then.
    /// So `values` returns those of a flag, wherever they are set.
    ///
    /// # Errors
    /// The name of what etcd rejects.
    pub fn check_flags(&self, args: &[String], values: impl Fn(&str) -> Vec<String>) -> Result<(), String> {
        // Only etcd-rs accepts a unit in a size.
        let sizes = ["max-request-bytes", "quota-backend-bytes"].into_iter().flat_map(|flag| {
            let with_unit = values(flag).into_iter().filter(|size| size.ends_with(char::is_alphabetic));
            with_unit.map(move |size| format!("--{flag}={size}"))
        });
        // A later `--version=false` would start etcd.
        let args = args
            .iter()
            .filter(|arg| !(arg.starts_with('-') && arg.trim_start_matches('-').starts_with("version")));
        let output = run(&self.path, |command| command.arg("--version").args(sizes).args(args));
        let output = output.map_err(|error| format!("its start: {error}"))?;
        if output.status.success() {
            return Ok(());
        }
        // The rest of etcd's message may quote a secret.
        let text = String::from_utf8_lossy(&output.stderr);
        let name = ["not defined: -", " for flag -"]
            .iter()
            .find_map(|before| text.lines().next()?.rsplit_once(before));
        let name = name.and_then(|(_, rest)| rest.split(':').next());
        Err(name.map_or("a flag".to_owned(), |name| format!("--{name}")))
    }
}

/// Runs a binary of etcd without the variables of this process.
pub(super) fn run(path: &Path, args: impl FnOnce(&mut Command) -> &mut Command) -> std::io::Result<Output> {
    args(Command::new(path).env_clear().env("ETCDCTL_API", "3").stdin(Stdio::null())).output()
}

/// Reads a first line such as `etcd Version: 3.6.0-rc.1`.
fn release(text: &str) -> Option<Release> {
    let mut numbers =
        text.lines().next()?.rsplit(' ').next()?.split(['.', '-', '+']).map(|it| it.parse().ok());
    Some([numbers.next()??, numbers.next()??, numbers.next()??])
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    /// Regression: the etcdctl of 3.4 passed for an etcd 3.5, and the rollback then left etcd without a quorum.
    #[test]
    fn only_a_tool_of_the_same_minor_version_restores() {
        let dir = tempfile::tempdir().unwrap();
        let install = |name: &str, version: &str| {
            let path = dir.path().join(name);
            std::fs::write(&path, format!("#!/bin/sh\necho '{name} version: {version}'\n")).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
            path
        };
        let etcd = Etcd { path: install("etcd", "2.40.2"), release: [2, 40, 2] };
        install("etcdutl", "2.4.2");
        etcd.restore_tool().unwrap_err();
        let etcdctl = install("etcdctl", "2.40.0-rc.1");
        assert_eq!(etcd.restore_tool(), Ok(etcdctl));
    }

    #[test]
    fn only_releases_that_survive_a_crash_are_killed() {
        let etcd = |version| Etcd {
            path: PathBuf::new(),
            release: release(&format!("etcd Version: {version}\nGit SHA: 1")).unwrap(),
        };
        for (version, is_killed) in [
            ("3.4.20", false),
            ("3.4.21", true),
            ("3.5.0", false),
            ("3.5.5", false),
            ("3.5.6", true),
            ("3.7.0-rc.1", true),
        ] {
            assert_eq!(etcd(version).survives_kill(), is_killed, "{version}");
            etcd(version).check_release().unwrap();
        }
        assert!(etcd("3.3.27").check_release().is_err() && etcd("3.8.0").check_release().is_err());
        assert_eq!(release("etcd Version: 3.5"), None);
    }
}
