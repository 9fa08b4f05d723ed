//! etcd's unit in systemd. A switch keeps that unit, and replaces only the binary in its command.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::{Deserialize, Serialize};
use server::Config;

use super::Report;
use super::Severity::{Advice, Manual, Problem};
use super::process::MemberProcess;
use crate::deployment::init::env_file;
use crate::deployment::switch::unit_text::UnitText;

const BY_HAND: &str =
    "For kubeadm, follow kubeadm.md. Otherwise convert the data directory by hand; see migration.md.";

/// Prints etcd's own tool for a restore, if the binary `$etcd` has one.
pub(crate) const RESTORE_TOOL: &str = include_str!("restore_tool.sh");

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct UnitFacts {
    pub(crate) name: String,
    /// The value of `ExecStart` with the binary of etcd-rs.
    pub(crate) command: String,
    /// The binaries of etcd and of etcd-rs, as the commands name them.
    pub(crate) binaries: [String; 2],
    /// etcd's own tool that restores a snapshot.
    pub(crate) restore_tool: PathBuf,
    /// The running units that depend on it.
    pub(crate) dependents: Vec<String>,
    pub(crate) memory_bytes_max: Option<u64>,
}

/// Each property, with its values in their lines.
type Properties = BTreeMap<String, String>;

pub(super) fn examine(process: &MemberProcess, config: &Config, report: &mut Report) {
    let Some((name, properties)) = find(process) else {
        return report.add(Manual, "unit", "etcd is not the main process of a systemd unit", BY_HAND);
    };
    let property = |name: &str| properties.get(name).map_or("", String::as_str);
    let server = std::env::current_exe().unwrap_or_default().with_file_name("etcd-rs");
    let Some((command, replaced)) = with_binary(&systemctl(&["cat", &name]), &process.binary, &server) else {
        return report.add(Manual, "unit", format!("{name} starts etcd through a script"), BY_HAND);
    };
    let changed = changed_variables(process, property("EnvironmentFiles"));
    if property("NeedDaemonReload") == "yes" || !changed.is_empty() {
        let what = if changed.is_empty() { format!("the unit {name}") } else { changed.join(", ") };
        let action = "Run `systemctl daemon-reload` and restart etcd, so that this check sees what the next start gets.";
        report.add(Problem, "unit", format!("{what} has changed since etcd started"), action);
    }
    let own = show("etcd-rs.service");
    if own.get("UnitFileState").is_some_and(|it| it == "enabled")
        || own.get("MainPID").is_some_and(|it| it != "0")
    {
        let text = "etcd-rs.service is enabled or runs, so it may take etcd's ports with an empty store";
        report.add(Problem, "unit", text, "Run `systemctl disable --now etcd-rs`.");
    }
    let restore_tool = restore_tool(&process.binary).unwrap_or_else(|| {
        let action =
            "Install the etcdutl of this etcd's release. For etcd 3.4, install its etcdctl (Debian's etcd-client).";
        report.add(
            Problem,
            "rollback",
            "this host lacks etcd's own tool for a restore in etcd's version, which a rollback needs",
            action,
        );
        PathBuf::new()
    });
    if Path::new("/var/lib/dpkg/info/etcd-server.postrm").exists()
        && config.data_dir.starts_with("/var/lib/etcd")
    {
        let text = "`apt purge etcd-server` would delete /var/lib/etcd, with the data of etcd-rs";
        report.add(Advice, "unit", text, "Keep that package: `apt-mark hold etcd-server`.");
    }
    let running = |names: &[&str]| {
        let units = names
            .iter()
            .flat_map(|name| property(name).split_whitespace())
            .filter(|it| it.ends_with(".service"));
        units
            .filter(|unit| systemctl(&["is-active", unit]).trim() == "active")
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    let (staying, stopping) = (running(&["RequiredBy", "ConsistsOf"]), running(&["BoundBy"]));
    if !staying.is_empty() {
        let action = "They keep running, but cannot reach the store during the pause.";
        report.add(Advice, "dependents", format!("these units need {name}: {}", staying.join(", ")), action);
    }
    if !stopping.is_empty() {
        let action = "systemd stops them with etcd. The switch starts them again.";
        report.add(
            Advice,
            "dependents",
            format!("these units are bound to {name}: {}", stopping.join(", ")),
            action,
        );
    }
    let memory_bytes_max =
        ["MemoryMax", "MemoryLimit"].iter().filter_map(|name| property(name).parse().ok()).min();
    let dependents = [staying, stopping].concat();
    report.member.unit = Some(UnitFacts {
        name,
        command,
        binaries: [replaced, server.display().to_string()],
        restore_tool,
        dependents,
        memory_bytes_max,
    });
}

fn find(process: &MemberProcess) -> Option<(String, Properties)> {
    let groups = fs::read_to_string(process.path("cgroup")).ok()?;
    let name = groups.split(['/', '\n']).rfind(|part| part.ends_with(".service"))?;
    let properties = show(name);
    (properties.get("MainPID") == Some(&process.pid.to_string())).then(|| (name.to_owned(), properties))
}

/// Empty if the command cannot run.
fn systemctl(args: &[&str]) -> String {
    let output = Command::new("systemctl").args(args).output();
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

fn show(unit: &str) -> Properties {
    let mut properties = Properties::new();
    for (name, value) in systemctl(&["show", unit]).lines().filter_map(|line| line.split_once('=')) {
        properties
            .entry(name.to_owned())
            .and_modify(|all| *all += &format!("\n{value}"))
            .or_insert_with(|| value.to_owned());
    }
    properties
}

/// The unit's last `ExecStart`, with `new` in place of the one word that names `old`; and that word.
pub(crate) fn with_binary(unit: &str, old: &Path, new: &Path) -> Option<(String, String)> {
    let (_, command) = UnitText::parse(unit).values("ExecStart").pop()?;
    let is_separator = |letter: char| letter.is_whitespace() || "\"'".contains(letter);
    let mut start = 0;
    for word in command.split(is_separator) {
        let path = word.trim_start_matches(['-', '+', '!', ':']);
        let is_bare = start == 0 && Some(path.as_ref()) == old.file_name();
        if is_bare || (path.starts_with('/') && Path::new(path).canonicalize().is_ok_and(|it| it == old)) {
            let end = start + word.len();
            return Some((
                format!("{}{}{}", &command[..end - path.len()], new.display(), &command[end..]),
                path.to_owned(),
            ));
        }
        start += word.len() + command[start + word.len()..].chars().next().map_or(0, char::len_utf8);
    }
    None
}

/// The variables in the unit's files that the process lacks. Those of the bootstrap have no effect any more.
fn changed_variables(process: &MemberProcess, files: &str) -> Vec<String> {
    let paths = files.lines().filter_map(|line| line.rsplit_once(" (").map(|(path, _)| path));
    let variables: BTreeMap<_, _> =
        paths.flat_map(|path| env_file::values(&fs::read_to_string(path).unwrap_or_default())).collect();
    let changed = variables.into_iter().filter(|variable| !process.environment.contains(variable));
    changed.map(|(name, _)| name).filter(|name| !name.contains("INITIAL_CLUSTER")).collect()
}

fn restore_tool(etcd: &Path) -> Option<PathBuf> {
    let output = Command::new("sh").args(["-euc", RESTORE_TOOL]).env("etcd", etcd).output().ok()?;
    String::from_utf8_lossy(&output.stdout).lines().next().map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    /// Regression: the check accepted the etcdctl of 3.4 for an etcd 3.7, and the rollback then left etcd without a quorum.
    #[test]
    fn only_a_tool_of_the_same_minor_version_restores() {
        let dir = tempfile::tempdir().unwrap();
        let install = |name: &str, version: &str| {
            let path = dir.path().join(name);
            fs::write(
                &path,
                format!("#!/bin/sh\necho '{name} version: {version}'; echo --initial-cluster\n"),
            )
            .unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
            path
        };
        let etcd = install("etcd", "3.40.2");
        install("etcdutl", "3.4.2");
        assert_eq!(restore_tool(&etcd), None);
        let etcdctl = install("etcdctl", "3.40.0-rc.1");
        assert_eq!(restore_tool(&etcd), Some(etcdctl));
    }

    #[test]
    fn only_the_binary_in_the_last_command_changes() {
        let old = Path::new("/usr/bin/env").canonicalize().unwrap();
        for (unit, expected) in [
            ("ExecStartPre=/usr/bin/env\nExecStart=/usr/bin/env $ARGS\n#ExecStart=no", Some("/new $ARGS")),
            ("ExecStart=no\nExecStart=\n ExecStart = -env --name=%H", Some("-/new --name=%H")),
            (
                "ExecStart=/usr/bin/env \\\r\n  --a ${A} \\\n# b \\\n  --dir=/usr/bin/env",
                Some("/new  --a ${A}  --dir=/usr/bin/env"),
            ),
            (
                "ExecStart=/bin/sh -c \"N=$(nproc) /usr/bin/env --a\"",
                Some("/bin/sh -c \"N=$(nproc) /new --a\""),
            ),
            ("ExecStart=/opt/wrapper env", None),
        ] {
            assert_eq!(
                with_binary(unit, &old, Path::new("/new")).map(|(command, _)| command).as_deref(),
                expected,
                "{unit}"
            );
        }
    }
}
