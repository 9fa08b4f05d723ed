//! `check cluster`: what is slow, running out or unsafe. The crate [`diagnosis`] has the rules.

use std::time::Duration;

use api::etcdrs::v1::finding::Severity;
use api::etcdrs::v1::{CheckClusterResponse, Finding};
use api::status;
use client::{Client, Code, Error};
use diagnosis::Certificate;
use tls::Validity;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{continuous_backup, probe, visits};
use crate::command::du::is_json;
use crate::command::{Command, Invocation};
use crate::failure::{Failure, Result};
use crate::global::Globals;
use crate::go::printable_lines;
use crate::output::{out, out_line};
use crate::trouble;

/// A member responds within five seconds, whatever its peers do.
const CALL_TIMEOUT: Duration = Duration::from_millis(6500);
const TIMEOUT: Duration = Duration::from_millis(9500);
/// The usual two seconds are too short for a login on slow disks.
const DIAL_TIMEOUT: &str = "5s";
const METRICS_DELAY: Duration = Duration::from_secs(2);
const COLUMNS: usize = 80;
/// The width of the column with the severity.
const INDENT: usize = 11;

pub(super) static COMMAND: Command =
    Command::new("cluster", "", "Reports what is slow, running out or unsafe", run!(run)).long(
        "Reports what is slow, running out or unsafe on any member, worst first. It\n\
         changes no data, needs only one endpoint, and takes less than 10 seconds.\n\
         It tries each given and advertised client URL. It also works against etcd,\n\
         from the status and metrics of its members. If the variable BACKUP names the\n\
         location of the continuous backup, it compares that with the live revision.\n\
         \n\
         The exit status is 1 with a warning or critical finding, 2 if no endpoint can\n\
         be used, and higher after a mistake in the command line. Advice and unchecked\n\
         items do not fail the command.\n\
         \n\
         These are the thresholds of the checks that have one:\n\
         \n\
         reachability  no response within 2 s; lost over 3 times in 15 minutes\n\
         standby       over 5 s behind its source\n\
         fsync         50 ms on average, or one over 1 s in the last minute; critical\n\
         \x20             from 1 s on average\n\
         cpu           throttled in 25 % of the scheduler periods; waits for a core 20\n\
         \x20             times as long as it runs, or 12 times (*); uses 80 % of its\n\
         \x20             cores (*)\n\
         round-trip    longer than both 100 ms and the heartbeat interval\n\
         lag           over 3 s behind another member\n\
         elections     over 3 in 15 minutes, and more than one per voter\n\
         clients       over 60 % of the calls or traffic, from 100 calls/s or 1 MB/s (*)\n\
         writes        300 ms on average\n\
         reads         1 s on average; 50 ms for half of the time (*)\n\
         errors        at least 10 requests, and 5 % fail because of the server; advice\n\
         \x20             if 25 % fail because of their client\n\
         watchers      behind for 5 s; 10,000 on a member (*); advice if a compacted\n\
         \x20             revision cancels 10 within seconds\n\
         leases        10,000 more leases than keys (*)\n\
         quota         80 % for the store or a prefix; critical from 95 % for the store\n\
         memory        60 % of the keys' budget; critical from 95 %; advice if there is\n\
         \x20             no memory limit\n\
         descriptors   80 % of the connection limit; critical at the limit\n\
         certificates  21 days before expiry, critical from 3; 21 days for a connected\n\
         \x20             client whose certificate was issued for 30 days or more;\n\
         \x20             10 client certificates rejected in a minute\n\
         compaction    none for a day: advice, and a warning from half the quota\n\
         clocks        1 minute off; advice from 10 s\n\
         backup        lacks a revision for 8 s, and has saved nothing for a minute\n\
         \n\
         (*) A heavy load may be intended, so this is advice unless writes are slow.\n\
         \n\
         Latencies are averages of the last 5 to 10 seconds, or of up to a minute on a\n\
         quiet member. The expiry of a spare CA in a bundle is only advice. So is the\n\
         expiry of a short-lived certificate, until the last fifth of its lifetime.\n\
         \n\
         Against etcd, clients, disk and memory are unchecked, and these are partial:\n\
         \n\
         reachability  losses only within 15 minutes of the peers' start\n\
         agreement     values only up to 256 MiB, and for the role root\n\
         cpu           only the use\n\
         round-trip    seldom, because etcd samples it every 30 s\n\
         elections     only if few, or within 15 minutes of the start\n\
         writes        from etcd 3.7, or with --metrics=extensive\n\
         reads         from etcd 3.6, or with --metrics=extensive\n\
         watchers      not the cancelled ones\n\
         leases        only those granted since the start\n\
         quota         without the largest prefix\n\
         certificates  only the server certificate\n\
         compaction    only from 10,000 old revisions\n\
         auth, tls     only the advertised URLs\n\
         limits        only the quota",
    );

/// The exit status 1 means a finding, so a mistake in the command line gets another one.
pub(in crate::command) fn no_finding(failure: Failure) -> Failure {
    if failure.code == 1 { Failure { code: Failure::bad_args("").code, ..failure } } else { failure }
}

async fn run(invocation: Invocation) -> Result {
    if !invocation.args().is_empty() {
        return Err(Failure::bad_args(
            "check cluster accepts no arguments; give the address with --endpoints",
        ));
    }
    let (mut session, _) = invocation.session().map_err(no_finding)?;
    session.globals.set_default("dial-timeout", DIAL_TIMEOUT);
    let is_json = is_json(&session, "check cluster")?;
    let globals = &session.globals;
    let all = async {
        tokio::try_join!(examine(globals), visits::all(globals), continuous_backup::compare(globals))
    };
    let ((mut report, is_partial), visits, backup) = Box::pin(all).await.map_err(no_finding)?;
    if let Some(backup) = &backup {
        diagnosis::add_backup(&mut report, backup);
    }
    if !is_partial {
        diagnosis::add_visits(&mut report, &visits, probe::now());
    }
    if let (_, Some(own)) = session.globals.plain_http("")? {
        let own = Validity::of_files(own.cert_file.as_deref(), own.trusted_ca_file.as_deref());
        let own = Certificate::list(own, "this client's --cert", "this client's --cacert");
        diagnosis::add_own_certificates(&mut report, own, probe::now());
    }
    if is_json {
        out_line(diagnosis::json(&report).to_string())?;
    } else {
        out(text(&report, backup.is_some_and(|facts| facts.is_err())))?;
    }
    if report.findings.iter().any(diagnosis::is_problem) { Err(Failure::silent(1)) } else { Ok(()) }
}

/// A login is a write, so it may hang just when the diagnosis is needed. The metrics need none, and are read meanwhile.
/// Also returns whether the report rests on them alone.
async fn examine(globals: &Globals) -> Result<(CheckClusterResponse, bool)> {
    let logs_in = globals.credentials()?.is_some();
    let endpoints = globals.endpoints().await?.join(",");
    let deadline = Instant::now() + TIMEOUT.max(globals.command_timeout());
    let asking = async {
        // A report or an error ends the wait for the metrics.
        let asked = timeout_at(deadline, Box::pin(ask(globals))).await.unwrap_or(Ok(None));
        asked.transpose().map_or(Ok(()), Err)
    };
    let scraping = async {
        sleep(METRICS_DELAY).await;
        Ok(if logs_in { Box::pin(probe::endpoints(globals)).await } else { None })
    };
    let outcome = match tokio::try_join!(asking, scraping) {
        Err(asked) => asked.map(|report| (report, false)),
        Ok(((), Some(cluster))) => Ok((diagnosis::diagnose(&cluster), true)),
        Ok(((), None)) => Err(Failure::bad_connection(format!("no response from {endpoints}"))
            .with_hint("Give another member as --endpoints. A member that is starting does not respond, and logs what it waits for.")),
    };
    if outcome.is_err() {
        timeout_at(deadline, globals.log_trouble()).await.unwrap_or(());
    }
    outcome
}

/// Returns `None` if the cluster does not respond in time.
async fn ask(globals: &Globals) -> Result<Option<CheckClusterResponse>> {
    let failed = |error: Error| match Failure::bad_connection(trouble::readable(error.clone())) {
        _ if is_late(&error) => Ok(None),
        _ if matches!(error, Error::Tls(_)) => Err(Failure::bad_args(error)),
        failure => Err(failure),
    };
    let client = match Client::connect(globals.own_options(globals.endpoints().await?)?).await {
        Ok(client) => client,
        Err(error) => return failed(error),
    };
    client.transport().skip_silent_endpoints().await;
    let checked = timeout(globals.explicit_timeout().unwrap_or(CALL_TIMEOUT), client.check_cluster()).await;
    let error = match checked.unwrap_or(Err(Error::DeadlineExceeded)) {
        Ok(report) => return Ok(Some(report)),
        Err(error) if error.code() != Some(Code::Unimplemented) => error,
        Err(_) => match client.members_serializable().await {
            Ok(list) => {
                let header = list.header;
                let mut report =
                    diagnosis::diagnose(&Box::pin(probe::members(globals, &client, list)).await?);
                report.header = header;
                return Ok(Some(report));
            }
            Err(error) => error,
        },
    };
    failed(error.clone()).map_err(|failure| match failure {
        _ if error.is(status::USER_EMPTY) => {
            failure.with_hint("The cluster has authentication. Give --user.")
        }
        _ if error.is(status::NOT_SUPPORTED_FOR_LEARNER) => failure.with_hint("Give a voter as --endpoints."),
        _ => failure,
    })
}

fn is_late(error: &Error) -> bool {
    let statuses = [
        status::NO_LEADER,
        status::TIMEOUT,
        status::TIMEOUT_DUE_TO_LEADER_FAIL,
        status::TIMEOUT_DUE_TO_CONNECTION_LOST,
        status::TIMEOUT_WAIT_APPLIED_INDEX,
        status::CONTEXT_DEADLINE_EXCEEDED,
    ];
    matches!(error, Error::DeadlineExceeded) || statuses.into_iter().any(|known| error.is(known))
}

fn text(report: &CheckClusterResponse, is_backup_unreadable: bool) -> String {
    let subject = |checks: &str, Finding { members, text, .. }: &Finding| match &members[..] {
        [] => format!("[{checks}] {text}"),
        _ => format!("[{checks}] {}: {text}", members.join(", ")),
    };
    let mut text = String::new();
    let mut unchecked = Vec::<(String, &Finding)>::new();
    for finding in &report.findings {
        let has_same_cause = |(_, first): &&mut (_, &Finding)| {
            (&first.members, &first.text) == (&finding.members, &finding.text)
        };
        if finding.severity() != Severity::Unchecked {
            // This line is not wrapped, so that grep shows all of it.
            let line = printable_lines(subject(&finding.check, finding).as_bytes()).replace('\n', "\\n");
            text += &format!(
                "{:INDENT$}{line}\n{}",
                finding.severity().as_str_name(),
                wrapped("", &finding.action)
            );
        } else if let Some((checks, _)) = unchecked.iter_mut().find(has_same_cause) {
            *checks += &format!(", {}", finding.check);
        } else {
            unchecked.push((finding.check.clone(), finding));
        }
    }
    for (checks, finding) in &unchecked {
        text += &wrapped("UNCHECKED", &subject(checks, finding));
    }
    if !report.passed.is_empty() {
        text += &wrapped("PASSED", &report.passed.join(", "));
    }
    let is_known = |finding: &Finding| {
        finding.severity() != Severity::Unchecked || diagnosis::OUTSIDE.contains(&&*finding.check)
    };
    text + &match report.findings.iter().filter(|finding| diagnosis::is_problem(finding)).count() {
        0 if !is_backup_unreadable && report.findings.iter().all(is_known) => {
            "No problems found.\n".to_owned()
        }
        0 => "No problems found in what could be checked.\n".to_owned(),
        1 => "1 problem found.\n".to_owned(),
        problems => format!("{problems} problems found.\n"),
    }
}

fn wrapped(label: &str, text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in printable_lines(text.as_bytes()).split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < COLUMNS => *line += &format!(" {word}"),
            Some(_) => lines.push(format!("{:INDENT$}{word}", "")),
            None => lines.push(format!("{label:INDENT$}{word}")),
        }
    }
    lines.into_iter().map(|line| line + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_text_and_checks_with_one_obstacle_share_a_line() {
        let mut report = CheckClusterResponse::default();
        for (severity, check) in
            [(Severity::Warning, "lag"), (Severity::Unchecked, "cpu"), (Severity::Unchecked, "disk")]
        {
            let finding = Finding {
                severity: severity.into(),
                check: check.into(),
                members: vec!["a\x1b\nb".into()],
                text: "text".into(),
                action: "Act.".into(),
                ..Finding::default()
            };
            report.findings.push(finding);
        }
        let expected = r"WARNING    [lag] a\x1b\nb: text
           Act.
UNCHECKED  [cpu, disk] a\x1b b: text
1 problem found.
";
        assert_eq!(text(&report, false), expected);
    }
}
