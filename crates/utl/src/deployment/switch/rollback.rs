//! Whether etcd can start in a unit, before a rollback restarts anything. This never starts etcd.

use std::path::Path;

use ctl::printer::si;
use datadir::takeover::Store;
use server::takeover::Etcd;

use super::check::Severity::{Advice, Problem};
use super::check::{MemberProcess, Report};
use super::unit::Unit;
use super::unit_command::UnitCommand;

const BY_HAND: &str = "follow \"Roll back to etcd\" in migration.md";
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;
/// The smallest records take nearly twice their size in etcd's database.
const GROWTH: u64 = 2;
/// etcd allocates two segments of its log in advance.
const WAL_BYTES: u64 = 128_000_000;

/// Replaces the findings of the report. A member need not be healthy.
pub(super) fn examine(unit: &Unit, process: Option<&MemberProcess>, data_dir: &Path, report: &mut Report) {
    report.keep_only_login();
    let now = unit.command();
    let next = unit.etcd_command();
    if next.binary.is_empty() || next.is_etcd_rs() {
        let text = format!("the command in {} would not start etcd", next.file);
        let action =
            format!("Name etcd's binary there. If this cluster has not switched from etcd, {BY_HAND}.");
        return report.add(Problem, "unit", text, action);
    }
    let places = |command: &UnitCommand| (command.data_dir(), command.setting("wal-dir").map(str::to_owned));
    if places(&now) != places(&next) {
        let text = format!("etcd would get another --data-dir or --wal-dir from {}", next.file);
        report.add(Problem, "data", text, format!("Name the right ones both there and in {}.", now.file));
    }
    if let Some(text) = process.and_then(|process| unit.other_data_dir(process)) {
        let action = format!(
            "Correct the settings. If the latter has the right data, run `systemctl stop {}`.",
            unit.name
        );
        report.add(Problem, "data", text, action);
    }
    if !data_dir.join("member/snap").exists() && !data_dir.join("member/state").exists() {
        let action = format!("Replace or remove this member first. Without a quorum, {BY_HAND}.");
        let (severity, doubt) =
            if now.is_exact { (Problem, "") } else { (Advice, ", unless the unit passes another directory") };
        report.add(severity, "data", format!("{} has no data{doubt}", data_dir.display()), action);
    }
    if [&now, &next].iter().any(|command| {
        command.setting("force-new-cluster").is_some_and(|value| !["false", "0"].contains(&value))
    }) {
        report.add(
            Problem,
            "flags",
            "--force-new-cluster is set, so a restart splits the cluster",
            "Remove it.",
        );
    }
    let Ok(etcd) = Etcd::examine(&next.path()) else {
        return report.add(
            Problem,
            "rollback",
            format!("{} is not etcd", next.binary),
            "Install etcd again.",
        );
    };
    // etcd first runs with the flags of our drop-in.
    let rejected = [&now, &next].into_iter().find_map(|command| {
        let values = |flag: &str| Vec::from_iter(command.setting(flag).map(str::to_owned));
        Some((etcd.rejected_flag(&command.args, values)?, command))
    });
    if let Some((flag, command)) = rejected {
        let action = format!(
            "Change or remove it in {}, or in its variables or configuration file. etcd takes sizes in bytes.",
            command.file
        );
        // A wrapper may pass other flags. The member checks those at its start.
        report.add(
            if command.is_exact { Problem } else { Advice },
            "flags",
            format!("etcd rejects {flag}"),
            action,
        );
    }
    if !data_dir.join("member/snap/db").is_file() {
        let missing_tool = etcd.restore_tool().err().map(|error| error.to_string());
        for obstacle in [missing_tool, unit.selecting(Store::Etcd).err()].into_iter().flatten() {
            report.add(Problem, "rollback", obstacle, "");
        }
        if let Some(error) = now.refusal() {
            let text = format!("etcd-rs converts the data, but rejects the settings: {error}");
            report.add(Problem, "flags", text, "Change or remove that setting until the rollback has ended.");
        }
        warn_of_losses(&etcd, &next, data_dir, report);
    }
}

/// The sizes are estimates, so they must not block a rollback. The members check the real size.
fn warn_of_losses(etcd: &Etcd, command: &UnitCommand, data_dir: &Path, report: &mut Report) {
    if report.member.has_v2_keys && !etcd.release.has_v2_store() {
        let text = "the keys of the v2 API will become v3 keys under __etcd_v2/";
        report.add(Advice, "v2", text, "Clients of that API lose them.");
    }
    let bytes =
        report.data_bytes.unwrap_or_else(|| server::takeover::data_bytes(data_dir)).saturating_mul(GROWTH);
    // A negative quota is no limit.
    let quota = command.setting("quota-backend-bytes").map_or(Some(0), |quota| quota.parse().ok());
    if let Some(quota) =
        quota.map(|quota| if quota == 0 { DEFAULT_QUOTA_BYTES } else { quota }).filter(|quota| bytes > *quota)
    {
        let text = format!(
            "etcd may need {}, and the members do not roll back above its quota of {}",
            si(bytes),
            si(quota)
        );
        report.add(Advice, "quota", text, "Raise --quota-backend-bytes, or compact the history.");
    }
    // The snapshot, and the restored copy.
    let needed = bytes.saturating_mul(2).saturating_add(WAL_BYTES);
    if let Some(free) = host::free_disk_bytes(data_dir).filter(|free| *free < needed) {
        let text = format!("the data's disk has {} free, but the rollback may need {}", si(free), si(needed));
        report.add(Advice, "disk", text, "Free some space, or compact the history.");
    }
}
