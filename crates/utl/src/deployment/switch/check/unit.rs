//! Whether a switch can replace the binary in etcd's unit, and whether the next start gets what this check has seen.

use datadir::takeover::Store;
use server::takeover::Etcd;

use super::Severity::{Advice, Manual, Problem};
use super::process::MemberProcess;
use super::{OTHER_WAYS, Report};
use crate::deployment::switch::unit::{Unit, systemctl};

pub(super) fn examine(process: &MemberProcess, report: &mut Report) -> Option<Unit> {
    let Some(unit) = Unit::of(process) else {
        report.add(Manual, "unit", "etcd is not the main process of a systemd unit", OTHER_WAYS);
        return None;
    };
    let name = &unit.name;
    let etcd = unit.etcd_command();
    if !etcd.path().canonicalize().is_ok_and(|path| path == process.binary) {
        report.add(Manual, "unit", format!("{name} starts etcd through a script"), OTHER_WAYS);
        return None;
    }
    if let Err(obstacle) = unit.selecting(Store::EtcdRs) {
        report.add(Manual, "unit", obstacle, OTHER_WAYS);
    }
    let command = unit.command();
    if command.args != etcd.args {
        let text =
            format!("the command in {} has changed, but {} still overrides it", etcd.file, command.file);
        report.add(Problem, "unit", text, "Run `switch-to-etcd` first, which removes that drop-in.");
    }
    if let Some(text) = unit.other_data_dir(process) {
        report.add(Problem, "unit", text, "Correct the unit's settings.");
    }
    let changed = command.changes(&process.args, &process.environment);
    if unit.property("NeedDaemonReload") == "yes" || !changed.is_empty() {
        let what = if changed.is_empty() { format!("the unit {name}") } else { changed.join(", ") };
        let action = "Run `systemctl daemon-reload` and restart etcd, so that this check sees what the next start gets.";
        report.add(Problem, "unit", format!("{what} has changed since etcd started"), action);
    }
    if Unit::read("etcd-rs.service")
        .is_some_and(|own| own.property("UnitFileState") == "enabled" || own.main_process().is_some())
    {
        let text = "etcd-rs.service is enabled or runs, so it may take etcd's ports with an empty store";
        report.add(Problem, "unit", text, "Run `systemctl disable --now etcd-rs`.");
    }
    if let Err(obstacle) = Etcd::examine(&etcd.path()).and_then(|etcd| etcd.restore_tool()) {
        report.add(
            Problem,
            "rollback",
            obstacle.to_string(),
            "Debian has that tool in the package etcd-client.",
        );
    }
    let dependents = ["RequiredBy", "ConsistsOf", "BoundBy"]
        .iter()
        .flat_map(|relation| unit.property(relation).split_whitespace());
    let running: Vec<&str> = dependents
        .filter(|name| name.ends_with(".service") && systemctl(&["is-active", "--", name]).is_ok())
        .collect();
    if !running.is_empty() {
        let action = "They keep running, but cannot reach this member during its restart and the pause.";
        report.add(Advice, "dependents", format!("these units need {name}: {}", running.join(", ")), action);
    }
    Some(unit)
}
