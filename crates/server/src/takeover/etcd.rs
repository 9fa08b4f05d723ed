//! The user's etcd: its release, its flags, and its tool for a restore. This never starts a member.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// On other architectures than amd64, etcd 3.4 exits without this variable, even if it only prints its version.
const ARCH_VARIABLE: &str = "ETCD_UNSUPPORTED_ARCH";

/// Why an etcd cannot take part in a takeover or a rollback.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum EtcdError {
    /// The binary does not run, or is not etcd.
    #[error("ETCD_TAKEOVER_FROM names {}, which {fault}", path.display())]
    Binary {
        /// The binary.
        path: PathBuf,
        /// What is wrong with it, and the remedy.
        fault: String,
    },
    /// No tool of etcd's release can restore a snapshot.
    #[error("a rollback needs the {} of etcd's release. Put it beside {}", names.join(" or "), path.display())]
    NoRestoreTool {
        /// The tools that would do.
        names: &'static [&'static str],
        /// The binary of etcd.
        path: PathBuf,
    },
}

/// The major, minor and patch number of an etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtcdRelease([u32; 3]);

impl EtcdRelease {
    /// Reads a version such as `3.6.0-rc.1`.
    #[must_use]
    pub fn parse(version: &str) -> Option<Self> {
        let mut numbers = version.split(['.', '-', '+']).map(|number| number.parse().ok());
        Some(Self([numbers.next()??, numbers.next()??, numbers.next()??]))
    }

    /// Finds a line such as `etcd Version: 3.6.0`. A notice may precede it.
    fn find(output: &str) -> Option<Self> {
        output.lines().find_map(|line| Self::parse(line.split_once("ersion: ")?.1))
    }

    /// Whether it has the store of the v2 API.
    #[must_use]
    pub fn has_v2_store(self) -> bool {
        self.0 < [3, 6, 0]
    }

    /// Whether it responds to `MemberList` without a token, even with authentication. etcd-rs does not.
    #[must_use]
    pub fn lists_members_without_token(self) -> bool {
        matches!(self.0, [3, 4, ..43] | [3, 5, ..28] | [3, 6, ..9])
    }
}

/// A binary of etcd.
#[derive(Clone, Debug)]
pub struct Etcd {
    pub(super) path: PathBuf,
    /// The release that it prints.
    pub release: EtcdRelease,
}

impl Etcd {
    /// Asks the binary for its release.
    ///
    /// # Errors
    /// The binary does not run, or is not etcd.
    pub fn examine(path: &Path) -> Result<Self, EtcdError> {
        let refusal = |fault: &str| EtcdError::Binary { path: path.to_owned(), fault: fault.to_owned() };
        let output = run(path, |command| command.arg("--version")).map_err(|error| {
            refusal(&format!("cannot be run: {error}. Name the binary of etcd by its full path"))
        })?;
        let text = String::from_utf8_lossy(&output.stdout);
        if text.contains("etcd-rs") {
            return Err(refusal("is etcd-rs. Build the image on that of etcd"));
        }
        let release = EtcdRelease::find(&text).ok_or_else(|| refusal("prints no version of etcd"))?;
        Ok(Self { path: path.to_owned(), release })
    }

    /// # Errors
    /// A takeover from this release is not supported.
    pub(super) fn check_release(&self) -> Result<(), String> {
        if ([3, 4, 0]..[3, 8, 0]).contains(&self.release.0) {
            return Ok(());
        }
        Err(format!(
            "etcd {}.{} is not supported. Use a release from 3.4 to 3.7",
            self.release.0[0], self.release.0[1]
        ))
    }

    /// Other releases can skip entries after a crash.
    pub(super) fn survives_kill(&self) -> bool {
        ([3, 4, 21]..[3, 5, 0]).contains(&self.release.0) || self.release.0 >= [3, 5, 6]
    }

    /// Finds the `etcdutl` of this release, or the `etcdctl` of etcd 3.4. etcd finds no quorum on what another release has restored.
    ///
    /// # Errors
    /// There is none.
    pub fn restore_tool(&self) -> Result<PathBuf, EtcdError> {
        let names = if self.release.0 < [3, 6, 0] { &["etcdutl", "etcdctl"][..] } else { &["etcdutl"] };
        let fits = |tool: &PathBuf| {
            let Ok(output) = run(tool, |command| command.arg("version")) else { return false };
            let text = String::from_utf8_lossy(&output.stdout);
            !text.contains("etcd-rs")
                && EtcdRelease::find(&text).is_some_and(|release| release.0[..2] == self.release.0[..2])
        };
        let linked = self.path.canonicalize().unwrap_or_default();
        let places = [&*self.path, &*linked, Path::new("/usr/local/bin/etcd"), Path::new("/usr/bin/etcd")];
        places
            .iter()
            .flat_map(|etcd| names.iter().map(|name| etcd.with_file_name(name)))
            .find(fits)
            .ok_or_else(|| EtcdError::NoRestoreTool { names, path: self.path.clone() })
    }

    /// Returns the name of a flag that etcd rejects, if there is one.
    ///
    /// etcd parses its flags before it prints its version. It does not parse its variables and its file by then.
    /// So `values` returns the values of a flag, wherever they are set.
    pub fn rejected_flag(&self, args: &[String], values: impl Fn(&str) -> Vec<String>) -> Option<String> {
        // Only etcd-rs accepts a unit in a size.
        let sizes = ["max-request-bytes", "quota-backend-bytes"].into_iter().flat_map(|flag| {
            let with_unit = values(flag).into_iter().filter(|size| size.ends_with(char::is_alphabetic));
            with_unit.map(move |size| format!("--{flag}={size}"))
        });
        // A later `--version=false` would start etcd.
        let args = args
            .iter()
            .filter(|arg| !(arg.starts_with('-') && arg.trim_start_matches('-').starts_with("version")));
        let output = match run(&self.path, |command| command.arg("--version").args(sizes).args(args)) {
            Ok(output) if output.status.success() => return None,
            Ok(output) => output,
            Err(error) => return Some(format!("its start: {error}")),
        };
        // The rest of etcd's message may quote a secret.
        let text = String::from_utf8_lossy(&output.stderr);
        let name = ["not defined: -", " for flag -"]
            .iter()
            .find_map(|before| text.lines().next()?.rsplit_once(before));
        let name = name.and_then(|(_, rest)| rest.split(':').next());
        Some(name.map_or("a flag".to_owned(), |name| format!("--{name}")))
    }
}

/// Runs a binary of etcd without the settings in the variables of this process.
pub(super) fn run(path: &Path, args: impl FnOnce(&mut Command) -> &mut Command) -> std::io::Result<Output> {
    // A switch does not run with the variables of etcd's unit.
    let arch = std::env::var_os(ARCH_VARIABLE).unwrap_or_else(|| "arm64".into());
    let mut command = Command::new(path);
    command.env_clear().env("ETCDCTL_API", "3").env(ARCH_VARIABLE, arch).stdin(Stdio::null());
    args(&mut command).output()
}

/// Why etcd or its tool has failed, by its output.
///
/// This is never a whole line of its log, because some start scripts delete the data after a line with the level `fatal`. It
/// has no quoted value, which may be a secret.
pub(super) fn cause(output: &str) -> String {
    let field = |line: &str, name: &str| {
        let fields: serde_json::Value = serde_json::from_str(&line[line.find('{')?..]).ok()?;
        fields[name].as_str().map(str::to_owned)
    };
    let plain = output.lines().find(|line| line.starts_with("panic: ") || line.starts_with("Error: "));
    let last = output.lines().next_back().unwrap_or_default();
    let text = plain
        .map(str::to_owned)
        .or_else(|| output.lines().rev().find_map(|line| field(line, "error")))
        .or_else(|| field(last, "msg"))
        .unwrap_or_else(|| last.split_once(" | ").map_or(last, |(_, text)| text).to_owned());
    text.replace("\\\"", "").split('"').step_by(2).collect::<Vec<_>>().join("...")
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
        let etcd = Etcd { path: install("etcd", "2.40.2"), release: EtcdRelease([2, 40, 2]) };
        install("etcdutl", "2.4.2");
        etcd.restore_tool().unwrap_err();
        let etcdctl = install("etcdctl", "2.40.0-rc.1");
        assert_eq!(etcd.restore_tool(), Ok(etcdctl));
    }

    #[test]
    fn only_releases_that_survive_a_crash_are_killed() {
        let etcd = |version| Etcd {
            path: PathBuf::new(),
            release: EtcdRelease::find(&format!("a notice of arm64\netcd Version: {version}\nGit SHA: 1"))
                .unwrap(),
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
        assert_eq!(EtcdRelease::find("etcd Version: 3.5"), None);
    }

    #[test]
    fn only_older_patch_releases_list_their_members_without_a_token() {
        let lists = |version| EtcdRelease::parse(version).unwrap().lists_members_without_token();
        assert_eq!(["3.4.42", "3.5.27", "3.6.8"].map(lists), [true; 3]);
        assert_eq!(["3.4.43", "3.5.28", "3.6.9", "3.7.0"].map(lists), [false; 4]);
    }

    /// Regression: the log had the last line of a stack.
    #[test]
    fn the_cause_of_a_failure_is_found_in_each_format() {
        for (output, expected) in [
            ("{\"level\":\"info\"}\npanic: too new\n\ngoroutine 1:\n\tmain.go:5", "panic: too new"),
            ("restoring\nError: no space\n", "Error: no space"),
            ("{\"error\":\"earlier\"}\n{\"level\":\"fatal\",\"msg\":\"failed\",\"error\":\"why\"}\n", "why"),
            ("2020\twarn\tfailed to verify flags\t{\"error\": \"why\"}\n", "why"),
            ("{\"level\":\"fatal\",\"msg\":\"invalid datadir\"}", "invalid datadir"),
            (
                "2020 I | a: b\n2020 C | etcdmain: invalid value \"secret\" for X\n",
                "etcdmain: invalid value ... for X",
            ),
            ("unsupported platform\n", "unsupported platform"),
        ] {
            assert_eq!(cause(output), expected);
        }
    }
}
