//! `migrate-from-etcd --check`: what would stop or change the member if etcd-rs took the place of the running etcd.
//!
//! The check writes no file, and sends etcd only `GET` requests, which need no user. The flags pass the server's own parser,
//! and the certificates its own TLS code.

mod cluster;
mod contents;
mod http;
mod process;
mod resources;
mod settings;
mod unit;

use std::path::{Path, PathBuf};

use ctl::command::{Invocation, say};
use ctl::failure::{Failure, Result};
use ctl::flags::Parsed;
use ctl::printer::Format;
use ctl::{files, go, secrets};
use datadir::MemberRecord;
use datadir::takeover::LockedEtcd;
use serde::{Deserialize, Serialize};

pub(super) use self::process::MemberProcess;

pub(super) const OTHER_WAYS: &str = "In a container, change the image; see takeover.md. Otherwise start etcd-rs with the variables of that page.";
/// The name of the finding that etcd's client port accepts none of the certificates that this check has.
const LOGIN: &str = "login";
/// The differences of compatibility.md that can stop a member or a client, and that this host does not show.
const UNCHECKED: &str = "the certificates of other clients, proxies between the members, the filters of SELinux, AppArmor and \
                         seccomp, and scripts that read etcd's files, logs or Go metrics";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Severity {
    /// The member would stop, or lose something.
    Problem,
    /// `switch-from-etcd` cannot handle this host, but another method can.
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
    /// The member's own record, and the records of all members.
    pub(super) own: MemberRecord,
    pub(super) members: Vec<MemberRecord>,
    pub(super) has_v2_keys: bool,
    /// The changes for clients that the operator accepts with the switch.
    #[serde(default)]
    pub(super) risks: Vec<String>,
    /// The estimated pause of writes.
    pub(super) pause_seconds: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) findings: Vec<Finding>,
    pub(super) is_etcd_rs: bool,
    /// Whether the member has a quorum, and no alarm but NOSPACE.
    pub(super) is_healthy: bool,
    pub(super) is_full: bool,
    /// The size of the live data.
    pub(super) data_bytes: Option<u64>,
    pub(super) member: MemberFacts,
}

impl Finding {
    pub(super) fn lines(&self) -> String {
        let Self { severity, check, text, action } = self;
        let first = format!("{:<10} [{check}] {text}", format!("{severity:?}").to_uppercase());
        go::printable_lines(format!("{first}\n{:<10} {action}", "").trim_end().as_bytes())
    }
}

impl Report {
    pub(super) fn add(
        &mut self,
        severity: Severity,
        check: &str,
        text: impl Into<String>,
        action: impl Into<String>,
    ) {
        self.findings.push(Finding {
            severity,
            check: check.to_owned(),
            text: secrets::redact(&text.into()),
            action: action.into(),
        });
    }

    /// Drops the findings about a member that is about to restart, unless this check could not see it serve afterwards.
    pub(super) fn keep_only_login(&mut self) {
        self.findings.retain(|finding| finding.check == LOGIN);
    }

    fn has(&self, severity: Severity) -> bool {
        self.findings.iter().any(|finding| finding.severity == severity)
    }
}

pub(crate) async fn run(invocation: Invocation) -> Result {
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
        let data =
            LockedEtcd::open(&directory, parsed.get("wal-dir").map(Path::new)).map_err(Failure::error)?;
        let (term, index) = data.log_end();
        return say(match is_json {
            true => serde_json::json!({ "term": term, "index": index }).to_string(),
            false => format!("The log ends with entry {index} of term {term}."),
        });
    }
    let process = MemberProcess::find(directory.as_deref())?
        .ok_or_else(|| Failure::error("no etcd runs here, or only root can see it"))?;
    let report = Box::pin(examine(&process, &parsed, true)).await?;
    if is_json {
        say(serde_json::to_string(&report).map_err(Failure::error)?)?;
    } else {
        report.findings.iter().try_for_each(|finding| say(finding.lines()))?;
        say(summary(&report))?;
    }
    if report.has(Severity::Problem) { Err(Failure::silent(1)) } else { Ok(()) }
}

/// Without `is_whole`, this only asks for the health and the members.
pub(super) async fn examine(process: &MemberProcess, parsed: &Parsed, is_whole: bool) -> Result<Report> {
    let file = |flag| parsed.get(flag).map(std::path::absolute).transpose();
    let certificate = match (file("cert")?, file("key")?) {
        (Some(cert), Some(key)) => Some((cert, key)),
        (None, None) => None,
        _ => return Err(Failure::bad_args("give both --cert and --key")),
    };
    // The member's relative paths begin there.
    std::env::set_current_dir(process.path("cwd"))?;
    let mut report = Report { is_etcd_rs: process.is_etcd_rs(), ..Report::default() };
    let is_whole = is_whole && !report.is_etcd_rs;
    if let Some((accepted, config)) = settings::parse(process, &mut report) {
        let config = &config;
        report.member.data_dir = std::path::absolute(&config.data_dir)?.components().collect();
        let metrics = Box::pin(cluster::examine(config, certificate, is_whole, &mut report)).await;
        report.data_bytes = metrics.as_ref().and_then(resources::data_bytes);
        if is_whole {
            let unit = unit::examine(process, &mut report);
            settings::examine(process, &accepted, config, unit.is_some(), &mut report);
            contents::examine(config, metrics.as_ref(), &mut report);
            resources::examine(config, unit.as_ref(), metrics.as_ref(), &mut report);
            report.add(Severity::Unchecked, "other", UNCHECKED, "");
        }
    }
    report.findings.sort_by_key(|finding| finding.severity);
    Ok(report)
}

fn summary(report: &Report) -> String {
    let name = go::printable(report.member.own.name.as_bytes());
    let seconds = report.member.pause_seconds;
    if report.is_etcd_rs {
        format!("{name} runs etcd-rs already.")
    } else if report.has(Severity::Problem) {
        "etcd-rs cannot replace this member yet.".to_owned()
    } else {
        let way = if report.has(Severity::Manual) { ", but not by switch-from-etcd" } else { "" };
        format!("etcd-rs can replace {name}{way}. The conversion pauses writes for about {seconds} s.")
    }
}
