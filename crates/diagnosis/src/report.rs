//! Runs all rules, and sorts and merges their findings.

use std::cmp::Reverse;

use api::etcdrs::v1::finding::Severity;
use api::etcdrs::v1::{CheckClusterResponse, Finding};
use serde_json::{Value, json};

use crate::facts::{Certificate, Check, ClusterFacts, MemberFacts, Presence, SurveyedMember};
use crate::rules::backup::BackupFacts;
use crate::rules::{OUTSIDE, RULES, Rule, endpoints, unchecked};
use crate::visits::Visit;

/// The findings of a cluster, worst first.
#[must_use]
pub fn diagnose(cluster: &ClusterFacts) -> CheckClusterResponse {
    let members = cluster.members.iter().map(|member| member.name.clone()).collect();
    let mut report = CheckClusterResponse { members, ..CheckClusterResponse::default() };
    report.members.sort();
    for (check, name, rule) in RULES {
        report.passed.push((*name).to_owned());
        let mut findings = match rule {
            Rule::Cluster(rule) => rule(cluster),
            Rule::Member(rule) => cluster
                .members
                .iter()
                .flat_map(|member| of_member(*check, member, rule(cluster, member)))
                .collect(),
        };
        findings.sort_by(|a, b| a.members.cmp(&b.members));
        if cluster.is_partial {
            findings.push(unchecked("the member list is unavailable"));
        }
        add(&mut report, name, findings);
    }
    report
}

/// Names the member in its findings, and says what is unknown about it.
fn of_member(check: Check, member: &SurveyedMember, found: Option<Vec<Finding>>) -> Vec<Finding> {
    let why = match member.presence {
        Presence::Responds => member.why_unknown.as_str(),
        Presence::Starting(_) => "the member is starting",
        Presence::Unreachable(_) | Presence::OnlySmallMessages(_) => "the member is unreachable",
    };
    let gap = member.gaps.get(&check).map(String::as_str).or(found.is_none().then_some(why));
    let mut findings: Vec<_> = found.into_iter().flatten().chain(gap.map(unchecked)).collect();
    for finding in &mut findings {
        finding.members = vec![member.name.clone()];
    }
    findings
}

/// Members with the same finding share it.
fn add(report: &mut CheckClusterResponse, check: &str, findings: Vec<Finding>) {
    for mut new in findings {
        check.clone_into(&mut new.check);
        report.passed.retain(|passed| passed != check);
        let is_same = |old: &&mut Finding| {
            (old.severity, &old.check, &old.text) == (new.severity, &new.check, &new.text)
        };
        match report.findings.iter_mut().find(is_same) {
            Some(old) => {
                old.members.extend(new.members);
                old.members.sort();
                old.members.dedup();
            }
            None => report.findings.push(new),
        }
    }
    report.findings.sort_by_key(|finding| Reverse(finding.severity));
}

/// Adds the findings for the files of the client that asks, at the time `now`.
pub fn add_own_certificates(report: &mut CheckClusterResponse, certificates: Vec<Certificate>, now: i64) {
    let facts = MemberFacts { now, certificates: Some(certificates), ..MemberFacts::default() };
    let (name, mut findings) = run_alone(Check::Certificates, facts);
    findings.retain(|finding| finding.severity() != Severity::Unchecked);
    add(report, name, findings);
}

/// Adds what a client has found at the given and the advertised URLs, at the time `now`.
pub fn add_visits(report: &mut CheckClusterResponse, visits: &[Visit], now: i64) {
    report.passed.push(endpoints::NAME.to_owned());
    for (check, finding) in endpoints::findings(report, visits) {
        add(report, check, vec![finding]);
    }
    // A load balancer may have a certificate of its own.
    let mut certificates: Vec<_> = visits.iter().flat_map(|visit| visit.certificates.clone()).collect();
    certificates
        .retain(|new| !report.findings.iter().any(|old| old.text.contains(&format!("{:?}", new.subject))));
    add_own_certificates(report, certificates, now);
}

/// Replaces the check `backup`, which no member can run, with what a client has found. The error is why it could not look.
pub fn add_backup(report: &mut CheckClusterResponse, facts: &Result<BackupFacts, String>) {
    let [name, _] = OUTSIDE;
    report.findings.retain(|finding| finding.check != name);
    report.passed.push(name.to_owned());
    let finding = facts.as_ref().map_or_else(|why| Some(unchecked(why)), BackupFacts::finding);
    add(report, name, Vec::from_iter(finding));
}

/// The warnings and critical findings of a check that needs no other member.
#[must_use]
pub fn problems(check: Check, facts: &MemberFacts) -> Vec<Finding> {
    run_alone(check, facts.clone()).1.into_iter().filter(is_problem).collect()
}

fn run_alone(check: Check, facts: MemberFacts) -> (&'static str, Vec<Finding>) {
    let Some((_, name, Rule::Member(rule))) = RULES.iter().find(|(known, ..)| *known == check) else {
        unreachable!("{check:?} is not a check of one member");
    };
    (
        name,
        rule(&ClusterFacts::default(), &SurveyedMember { facts, ..SurveyedMember::default() })
            .unwrap_or_default(),
    )
}

/// Whether a finding fails the check.
#[must_use]
pub fn is_problem(finding: &Finding) -> bool {
    finding.severity >= Severity::Warning.into()
}

/// The report for scripts and the console. Unlike the JSON of the gateway, it omits no empty field.
#[must_use]
pub fn json(report: &CheckClusterResponse) -> Value {
    let mut findings = Vec::new();
    let mut unchecked = Vec::new();
    for finding @ Finding { check, id, members, peer, text, action, .. } in &report.findings {
        if finding.severity() == Severity::Unchecked {
            unchecked.push(json!({ "check": check, "members": members, "text": text }));
        } else {
            let severity = finding.severity().as_str_name().to_lowercase();
            findings.push(json!({
                "severity": severity,
                "check": check,
                "id": id,
                "members": members,
                "peer": peer,
                "text": text,
                "action": action,
            }));
        }
    }
    let ok = !report.findings.iter().any(is_problem);
    json!({ "ok": ok, "members": report.members, "findings": findings, "unchecked": unchecked, "passed": report.passed })
}
