//! The steps of a switch, which run as root on a member's host. The unit's command may have secrets, so it stays there.

use std::process::Command;
use std::time::{Duration, Instant};

use ctl::command::say;
use ctl::failure::{Failure, Result};
use ctl::flags::Parsed;
use datadir::takeover::{Layout, Store};
use serde::{Deserialize, Serialize};

use super::check::Severity::Problem;
use super::check::{self, MemberProcess, Report};
use super::unit::{self, DROP_IN, FLAGS_DROP_IN, Unit};
use super::{NEW_HOST, rollback};
use crate::deployment::hosts::log_line;

const REMOVAL_MAX: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Prints the name of the member's unit.
    Find,
    /// Prints the [`UnitState`].
    Status,
    /// The same, with all findings for the target.
    Examine,
    /// Writes the drop-in for the target, and restarts the unit.
    Select,
    /// Removes the drop-in, and restarts the unit.
    Release,
}

impl Step {
    const ALL: [Self; 5] = [Self::Find, Self::Status, Self::Examine, Self::Select, Self::Release];

    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(super) struct UnitState {
    pub(super) report: Report,
    /// Whether the unit neither runs nor starts.
    pub(super) has_ended: bool,
    /// Whether the present or the next process of the unit is etcd-rs, even if only as the parent of etcd.
    pub(super) has_our_binary: bool,
    /// Whether one of these processes has the variables of a rollback.
    pub(super) rolls_back: bool,
    pub(super) has_etcd_data: bool,
    /// After its swap, a member only waits for the others.
    pub(super) is_converting: bool,
    /// Whether the log says that the takeover needs the operator.
    pub(super) is_held_back: bool,
    /// Why the last attempt of the process has failed, and its last line about the takeover.
    log: Vec<String>,
}

impl UnitState {
    pub(super) fn serving(&self) -> Option<Store> {
        self.report.is_healthy.then_some(if self.report.is_etcd_rs { Store::EtcdRs } else { Store::Etcd })
    }

    /// Says what the member does, and why.
    pub(super) fn describe(&self, subject: &str) -> String {
        let doing = match (self.serving(), self.is_converting) {
            (Some(store), _) => format!("serves as {store}"),
            (None, true) => "converts its data".to_owned(),
            (None, false) => "does not serve".to_owned(),
        };
        let findings = self
            .report
            .findings
            .iter()
            .filter(|finding| finding.severity == Problem)
            .map(check::Finding::lines);
        let details = self.log.iter().map(|line| format!("  {line}")).chain(findings);
        let text = details.fold(format!("{subject} {doing}"), |text, line| format!("{text}\n{line}"));
        ctl::go::printable_lines(ctl::secrets::redact(&text).as_bytes())
    }
}

pub(super) async fn run(step: &str, unit: Option<&str>, target: Store, parsed: &Parsed) -> Result {
    let step = Step::ALL.into_iter().find(|known| known.name() == step);
    let (step, name) = match (step, unit) {
        (Some(Step::Find), None) => return say(find(target == Store::Etcd && !parsed.on("dry-run"))?),
        (Some(step), Some(name)) if step != Step::Find => (step, name),
        _ => return Err(Failure::bad_args("only the command itself passes --step")),
    };
    let unit = Unit::read(name).ok_or_else(|| Failure::error(format!("systemd has no unit {name}")))?;
    match step {
        Step::Select => {
            if let Some(text) = unit.selecting(target).map_err(Failure::error)? {
                unit.write(DROP_IN, &text)?;
            }
            unit.restart()
        }
        Step::Release => {
            let state = Box::pin(state(&unit, None, parsed)).await?;
            if !state.has_etcd_data || state.is_converting {
                return Err(Failure::error("the member has begun to convert its data meanwhile"));
            }
            if state.serving().is_some() && state.rolls_back {
                wait_for_removal(&unit).await;
            }
            if let Some(text) = unit.kept_flags() {
                unit.write(FLAGS_DROP_IN, &text)?;
                say(format!(
                    "the member keeps its flags in {FLAGS_DROP_IN}, which overrides the unit's command"
                ))?;
            }
            unit.remove(DROP_IN)?;
            unit.restart()
        }
        _ => {
            let state = Box::pin(state(&unit, (step == Step::Examine).then_some(target), parsed)).await?;
            say(serde_json::to_string(&state).map_err(Failure::error)?)
        }
    }
}

/// Gives the parent of etcd the time to remove the data of etcd-rs. Nothing would do that after the release.
async fn wait_for_removal(unit: &Unit) {
    let Some(process) = unit.member_process() else { return };
    let layout = Layout { data_dir: process.in_root(process.data_dir()), wal_dir: None };
    let deadline = Instant::now() + REMOVAL_MAX;
    while layout.has_previous() && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The unit with our drop-in, or else the running member's unit, or else `etcd.service`.
fn find(may_reload: bool) -> Result<String> {
    let name = match &unit::switched()[..] {
        [name] => name.clone(),
        [] => match MemberProcess::find(None) {
            Ok(Some(process)) => Unit::of(&process).map(|unit| unit.name).ok_or_else(|| {
                Failure::error("the member is not the main process of a systemd unit")
                    .with_hint(check::OTHER_WAYS)
            })?,
            Ok(None) => {
                // A site with a unit of its own disables the distribution's unit, which may have another store.
                let unit =
                    Unit::read("etcd.service").filter(|unit| unit.property("UnitFileState") != "disabled");
                unit.map(|unit| unit.name).ok_or_else(|| {
                    Failure::error("no member runs here, and no unit etcd.service is enabled")
                        .with_hint(format!("Start the member's unit. {NEW_HOST}"))
                })?
            }
            Err(_) => {
                return Err(Failure::error("several members run here").with_hint(
                    "Stop the other members on this host, and repeat the command. Start them again once it asks for confirmation.",
                ));
            }
        },
        names => return Err(Failure::error(format!("several units have {DROP_IN}: {}", names.join(", ")))),
    };
    // systemd lists a new drop-in only after a reload, which a rollback would cause anyway. The check refuses a pending one.
    if may_reload && Unit::read(&name).is_some_and(|unit| unit.property("NeedDaemonReload") == "yes") {
        unit::reload()?;
    }
    Ok(name)
}

/// With a target, the findings say what keeps this host from switching to it.
async fn state(unit: &Unit, target: Option<Store>, parsed: &Parsed) -> Result<UnitState> {
    let command = unit.command();
    let main = unit.main_process();
    let process = unit.member_process();
    let has_our_binary = command.is_etcd_rs() || main.is_some_and(|main| main.is_ours);
    let mut report = match &process {
        Some(process) => match Box::pin(check::examine(process, parsed, target == Some(Store::EtcdRs))).await
        {
            // A takeover may end the process at any time.
            Err(_) if target.is_none() && !process.path("cwd").exists() => Report::default(),
            report => report?,
        },
        None => Report::default(),
    };
    let data_dir = match &process {
        Some(process) => process.in_root(process.data_dir()),
        None => command.data_dir(),
    };
    let has_etcd_data = data_dir.join("member/snap/db").is_file();
    match target {
        Some(Store::Etcd) => rollback::examine(unit, process.as_ref(), &data_dir, &mut report),
        // A member that has the drop-in and does not serve needs the restart, so its findings must not block it.
        Some(Store::EtcdRs) if has_our_binary && !report.is_healthy => report.keep_only_login(),
        Some(Store::EtcdRs) if process.is_none() => {
            report.add(
                Problem,
                "health",
                "etcd does not run",
                "Start it, so that this command can check it.",
            );
        }
        _ => {}
    }
    let log = if main.is_some() { takeover_log(unit) } else { Vec::new() };
    let last = log.last().map_or("", String::as_str);
    // An interrupted conversion leaves its directory, which only the next parent deletes.
    let is_parent =
        main.is_some_and(|main| main.is_ours && (main.rolls_back || process.is_none())) && !report.is_healthy;
    Ok(UnitState {
        report,
        has_ended: main.is_none() && unit.property("Job").is_empty(),
        has_our_binary,
        rolls_back: command.takeover_target() == Some(Store::Etcd)
            || main.is_some_and(|main| main.rolls_back),
        has_etcd_data,
        is_converting: is_parent && Layout { data_dir, wal_dir: None }.has_unswapped_work(),
        is_held_back: last.contains(server::takeover::HELD_BACK),
        log,
    })
}

/// Empty if the member logs to a file.
fn takeover_log(unit: &Unit) -> Vec<String> {
    let run = format!("_SYSTEMD_INVOCATION_ID={}", unit.property("InvocationID"));
    let output =
        Command::new("journalctl").args([&run, "--lines=2000", "--output=cat", "--no-pager"]).output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    let last = |words: &[&str]| text.lines().rfind(|line| words.iter().any(|word| line.contains(word)));
    [last(&["the attempt has"]), last(&["the takeover", "the rollback"])]
        .into_iter()
        .flatten()
        .map(log_line::readable)
        .collect()
}
