//! Runs `check cluster` until its reports tell which problems the cluster has.
//!
//! A single report may be wrong in both directions. A restart causes transient findings. Under load, a report omits
//! the members that respond late, and the handshakes that take long.

use std::thread;
use std::time::{Duration, Instant};

use ctl::failure::Result;
use serde_json::Value;

use super::problem::Problem;
use crate::deployment::hosts::{Census, ClusterHost};

const ATTEMPTS: usize = 5;
const PAUSE: Duration = Duration::from_millis(500);
/// A member gives up a handshake with a peer after this time, and its report does not say so.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(750);
const SLOW: &str = "the members respond slowly, which can hide a failed handshake";

#[derive(Debug)]
pub(super) struct CheckResult {
    pub(super) problems: Vec<Problem>,
    /// Why the cluster may have further problems.
    pub(super) gap: Option<String>,
}

#[derive(Debug)]
struct CheckReport {
    problems: Vec<Problem>,
    /// The members that have not responded.
    unchecked: Vec<String>,
    /// Whether the report took so long that it may omit a failed handshake.
    is_slow: bool,
}

impl CheckReport {
    fn new(json: &Value, is_slow: bool) -> Self {
        let gaps =
            json["unchecked"].as_array().into_iter().flatten().filter(|gap| gap["check"] == "certificates");
        let members = gaps.filter_map(|gap| gap["members"].as_array()).flatten().filter_map(Value::as_str);
        Self { problems: Problem::list(json), unchecked: members.map(str::to_owned).collect(), is_slow }
    }

    fn covers(&self, members: &[&str]) -> bool {
        self.unchecked.iter().all(|name| !members.contains(&&**name))
    }
}

impl CheckResult {
    /// Checks the cluster. The ready members and the `changed` member should respond. The `known` problems are from
    /// the last check. A slow report suffices unless the run `changes_tls`.
    pub(super) fn take(
        hosts: &[ClusterHost],
        census: &Census,
        changed: Option<&str>,
        changes_tls: bool,
        known: Vec<Problem>,
    ) -> Result<Self> {
        if !census.has_quorum() {
            return Ok(Self { problems: known, gap: Some("no member shows a quorum".to_owned()) });
        }
        let members = hosts.iter().map(|host| host.name()).zip(&census.members);
        let expected = members.filter(|(name, member)| member.is_ready || changed == Some(name));
        Self::combine(&Vec::from_iter(expected.map(|(name, _)| name)), known, |attempt| {
            if attempt > 0 {
                thread::sleep(PAUSE);
            }
            let start = Instant::now();
            let json = census.check_cluster(hosts, attempt)?;
            Ok(json.map(|json| CheckReport::new(&json, changes_tls && start.elapsed() >= HANDSHAKE_TIMEOUT)))
        })
    }

    /// Combines several reports. A fast and complete report decides, unless it has a problem that no earlier report
    /// had. Without such a report, a problem counts if two reports have it, or if no later report has checked its
    /// members.
    fn combine(
        expected: &[&str],
        known: Vec<Problem>,
        mut ask: impl FnMut(usize) -> Result<Result<CheckReport, String>>,
    ) -> Result<Self> {
        let mut problems = known.clone();
        let mut repeated = Vec::new();
        let mut seen = known;
        let mut unchecked = expected.to_vec();
        let mut has_report = false;
        let mut error = None;
        let mut slowness = Some(SLOW.to_owned());
        for attempt in 0..ATTEMPTS {
            let report = match ask(attempt)? {
                Ok(report) => report,
                Err(reason) => {
                    error = Some(reason);
                    continue;
                }
            };
            if !report.is_slow
                && report.covers(expected)
                && report.problems.iter().all(|problem| problem.is_in(&seen))
            {
                return Ok(Self { problems: report.problems, gap: None });
            }
            unchecked.retain(|name| !report.covers(&[name]));
            repeated.extend(report.problems.iter().filter(|problem| problem.is_in(&seen)).cloned());
            problems.retain(|problem| {
                !problem.is_in(&report.problems)
                    && (problem.is_in(&repeated) || !report.covers(&problem.members()))
            });
            seen.extend(report.problems.iter().cloned());
            problems.extend(report.problems);
            has_report = true;
            slowness = slowness.filter(|_| report.is_slow);
        }
        let late = (!unchecked.is_empty()).then(|| format!("no report covers {}", unchecked.join(", ")));
        Ok(Self { problems, gap: if has_report { late.or(slowness) } else { error } })
    }
}

#[cfg(test)]
mod tests {
    use diagnosis::{ClusterFacts, Presence, SurveyedMember};

    use super::*;

    /// A report on the members a, b and c. With `!`, a cannot use a TLS file. With `a` or `c`, that member has not responded.
    fn report(text: &str) -> CheckReport {
        let mut cluster = ClusterFacts::default();
        for (id, name) in (0..).zip(["a", "b", "c"]) {
            let mut member = SurveyedMember { id, name: name.to_owned(), ..SurveyedMember::default() };
            member.presence = Presence::Unreachable("timeout".to_owned());
            if !text.contains(name) {
                let errors = Vec::from_iter((name == "a" && text.contains('!')).then(|| "no key".to_owned()));
                member.presence = Presence::Responds;
                member.facts.certificates = Some(Vec::new());
                member.facts.reload_errors = Some(errors);
            }
            cluster.members.push(member);
        }
        CheckReport::new(&diagnosis::json(&diagnosis::diagnose(&cluster)), text.contains("slow"))
    }

    /// The number of problems, the number of attempts, and the gap. The last report repeats. The member c is down.
    fn outcome(known: &str, reports: &[&str]) -> (usize, usize, String) {
        let mut attempts = 0;
        let result = CheckResult::combine(&["a", "b"], report(known).problems, |attempt| {
            attempts += 1;
            let text = reports[attempt.min(reports.len() - 1)];
            Ok(if text == "error" { Err(text.to_owned()) } else { Ok(report(text)) })
        });
        result.map(|result| (result.problems.len(), attempts, result.gap.unwrap_or_default())).unwrap()
    }

    /// Regression: under load, a report without the faulty member passed for a healthy cluster.
    #[test]
    fn a_missing_or_incomplete_report_hides_no_problem() {
        for (known, reports, attempts, gap) in [
            ("", &["!"][..], 2, ""),
            ("!", &["!"], 1, ""),
            ("", &["error", "a", "slow", "!"], 5, ""),
            ("", &["!", "slow", "!"], 3, ""),
            ("", &["!", "a", "error"], ATTEMPTS, ""),
            ("", &["! slow", "! slow", "slow"], ATTEMPTS, SLOW),
            ("!", &["a"], ATTEMPTS, "no report covers a"),
            ("!", &["error"], ATTEMPTS, "error"),
        ] {
            assert_eq!(outcome(known, reports), (1, attempts, gap.to_owned()), "{known} {reports:?}");
        }
    }

    #[test]
    fn load_and_a_finding_that_passes_are_no_problem() {
        for (known, reports, attempts, gap) in [
            ("", &["c"][..], 1, ""),
            ("!", &[""], 1, ""),
            ("", &["!", ""], 2, ""),
            ("", &["a", "error", ""], 3, ""),
            ("", &["! slow", "slow"], ATTEMPTS, SLOW),
            ("!", &["slow"], ATTEMPTS, SLOW),
            ("", &["a"], ATTEMPTS, "no report covers a"),
        ] {
            assert_eq!(outcome(known, reports), (0, attempts, gap.to_owned()), "{known} {reports:?}");
        }
    }
}
