//! `migrate-from-etcd --check`: what would stop or change the member if etcd-rs took the place of the running etcd.
//!
//! The check writes no file, and sends etcd only `GET` requests, which need no user. The flags pass the server's own parser,
//! and the certificates its own TLS code.

mod cluster;
mod contents;
mod http;
mod log;
mod process;
mod resources;
mod settings;
mod unit;

use std::path::{Component, Path, PathBuf};

use datadir::MemberRecord;
use serde::{Deserialize, Serialize};

pub(super) use self::log::{DataFacts, HistoryHash, LogFacts};
use self::process::MemberProcess;
pub(super) use self::process::SEVERAL_MEMBERS;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use self::unit::with_binary;
pub(super) use self::unit::{RESTORE_TOOL, UnitFacts};
use crate::command::{Invocation, say};
use crate::failure::{Failure, Outcome};
use crate::flags::Parsed;
use crate::printer::Format;
use crate::{files, go, secrets};

/// The differences of compatibility.md that can stop a member or a client, and that this host does not show.
const UNCHECKED: &str = "the certificates of other clients, proxies between the members, the filters of SELinux, AppArmor and \
                         seccomp, and scripts that read etcd's files, logs or Go metrics";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Severity {
    /// The member would stop, or lose something.
    Problem,
    /// `switch-from-etcd` cannot handle this host, but the manual steps can.
    Manual,
    Advice,
    Unchecked,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Finding {
    pub(super) severity: Severity,
    check: String,
    text: String,
    action: String,
}

/// What a switch must know about a member.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct MemberFacts {
    pub(super) data_dir: PathBuf,
    /// Its `--wal-dir`.
    #[serde(default)]
    pub(super) wal_dir: Option<PathBuf>,
    /// Its own record, and those of all members.
    pub(super) own: MemberRecord,
    pub(super) members: Vec<MemberRecord>,
    pub(super) unit: Option<UnitFacts>,
    pub(super) has_v2_keys: bool,
    /// The files of `--cert` and `--key`, which later checks need too.
    pub(super) certificate: Option<(PathBuf, PathBuf)>,
    /// The estimated pause of writes.
    pub(super) pause_seconds: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) findings: Vec<Finding>,
    pub(super) is_etcd_rs: bool,
    pub(super) is_healthy: bool,
    /// The size of the live data.
    #[serde(default)]
    pub(super) data_bytes: Option<u64>,
    pub(super) member: MemberFacts,
}

impl MemberFacts {
    /// A switch moves the log by renaming it, so the log must be inside the data directory.
    pub(super) fn has_log_inside(&self) -> bool {
        self.wal_dir.as_ref().is_none_or(|wal_dir| {
            wal_dir.strip_prefix(&self.data_dir).is_ok_and(|rest| {
                !["", "member"].map(Path::new).contains(&rest)
                    && rest.components().all(|it| it != Component::ParentDir)
            })
        })
    }
}

impl Finding {
    pub(super) fn lines(&self) -> String {
        let Self { severity, check, text, action } = self;
        let first = format!("{:<10} [{check}] {text}", format!("{severity:?}").to_uppercase());
        go::printable_lines(format!("{first}\n{:<10} {action}", "").trim_end().as_bytes())
    }
}

impl Report {
    fn add(&mut self, severity: Severity, check: &str, text: impl Into<String>, action: impl Into<String>) {
        self.findings.push(Finding {
            severity,
            check: check.to_owned(),
            text: secrets::redact(&text.into()),
            action: action.into(),
        });
    }

    fn has(&self, severity: Severity) -> bool {
        self.findings.iter().any(|finding| finding.severity == severity)
    }
}

/// With this variable, the JSON has the unit's command. Only the switch sets it, because the flags may include a password.
pub(super) const WITH_COMMAND: &str = "ETCD_RS_REPORT_COMMAND";

pub(crate) async fn run(invocation: Invocation) -> Outcome {
    let directory = match invocation.args() {
        [] => None,
        [stdin] if stdin == b"-" => return settings::check_start(),
        [directory] => Some(files::path(directory)),
        _ => return Err(Failure::bad_args("--check takes at most one data directory")),
    };
    let (session, parsed) = invocation.session()?;
    let is_json = session.format() == Format::Json;
    // This locks the directory, which would disturb a member that is starting. So it needs a flag of its own.
    if parsed.on("whole-log") {
        let directory = directory.ok_or_else(|| Failure::bad_args("--whole-log needs a data directory"))?;
        let end = Box::pin(log::read(&directory, parsed.get("wal-dir").map(Path::new))).await?;
        let text = format!("The log ends with entry {} of term {}.", end.index, end.term);
        return say(if is_json { serde_json::to_string(&end).map_err(Failure::error)? } else { text });
    }
    let process = MemberProcess::find(directory.as_deref())?.ok_or_else(|| {
        Failure::error("no etcd runs here, or only root can see it. If a switch was interrupted, repeat it")
    })?;
    let report = Box::pin(examine(&process, &parsed)).await?;
    if is_json {
        let mut report = serde_json::to_value(&report).map_err(Failure::error)?;
        if std::env::var_os(WITH_COMMAND).is_none()
            && let Some(serde_json::Value::Object(unit)) = report.pointer_mut("/member/unit")
        {
            unit.remove("command");
        }
        say(report.to_string())?;
    } else {
        report.findings.iter().try_for_each(|finding| say(finding.lines()))?;
        say(summary(&report))?;
    }
    if report.has(Severity::Problem) { Err(Failure::silent(1)) } else { Ok(()) }
}

async fn examine(process: &MemberProcess, parsed: &Parsed) -> Outcome<Report> {
    let file = |flag| parsed.get(flag).map(std::path::absolute).transpose();
    let certificate = match (file("cert")?, file("key")?) {
        (Some(cert), Some(key)) => Some((cert, key)),
        (None, None) => None,
        _ => return Err(Failure::bad_args("give both --cert and --key")),
    };
    // The member's relative paths begin there.
    std::env::set_current_dir(process.path("cwd"))?;
    let mut report = Report { is_etcd_rs: process.is_etcd_rs(), ..Report::default() };
    report.member.certificate.clone_from(&certificate);
    if let Some((accepted, config)) = settings::parse(process, &mut report) {
        let config = &config;
        let absolute =
            |path: &PathBuf| std::path::absolute(path).map(|path| path.components().collect::<PathBuf>());
        report.member.data_dir = absolute(&config.data_dir)?;
        report.member.wal_dir = config.wal_dir.as_ref().map(absolute).transpose()?;
        let metrics = Box::pin(cluster::examine(config, certificate, &mut report)).await;
        report.data_bytes = metrics.as_ref().and_then(resources::data_bytes);
        if !report.is_etcd_rs {
            unit::examine(process, config, &mut report);
            settings::examine(process, &accepted, config, &mut report);
            contents::examine(config, metrics.as_ref(), &mut report);
            resources::examine(config, metrics.as_ref(), &mut report);
            report.add(Severity::Unchecked, "other", UNCHECKED, "");
        }
    }
    report.findings.sort_by_key(|finding| finding.severity);
    Ok(report)
}

fn summary(report: &Report) -> String {
    let (name, seconds) = (go::printable(report.member.own.name.as_bytes()), report.member.pause_seconds);
    if report.is_etcd_rs {
        format!("{name} runs etcd-rs already.")
    } else if report.has(Severity::Problem) {
        "etcd-rs cannot replace this member yet.".to_owned()
    } else {
        let way = if report.has(Severity::Manual) { ", by the manual steps" } else { "" };
        format!("etcd-rs can replace {name}{way}. The conversion pauses writes for about {seconds} s.")
    }
}
