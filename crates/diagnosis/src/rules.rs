//! The table of checks. `docs/check.md` lists their thresholds.

mod availability;
mod resources;
mod safety;
mod speed;

use api::etcdrs::v1::Finding;
use api::etcdrs::v1::finding::Severity;

use crate::facts::{Check, ClusterFacts, SurveyedMember};

/// `None` if the facts are missing.
type Found = Option<Vec<Finding>>;

pub(crate) enum Rule {
    Cluster(fn(&ClusterFacts) -> Vec<Finding>),
    Member(fn(&ClusterFacts, &SurveyedMember) -> Found),
}

/// Findings of equal severity keep this order, which has causes before their effects.
pub(crate) const RULES: &[(Check, &str, Rule)] = &[
    (Check::Quorum, "quorum", Rule::Cluster(availability::quorum)),
    (Check::Alarms, "alarms", Rule::Cluster(availability::alarms)),
    (Check::Reachability, "reachability", Rule::Member(availability::reachability)),
    (Check::Fsync, "fsync", Rule::Member(speed::fsync)),
    (Check::Cpu, "cpu", Rule::Member(speed::cpu)),
    (Check::RoundTrip, "round-trip", Rule::Member(speed::round_trip)),
    (Check::Lag, "lag", Rule::Member(availability::lag)),
    (Check::Elections, "elections", Rule::Member(availability::elections)),
    (Check::Clients, "clients", Rule::Member(speed::clients)),
    (Check::Writes, "writes", Rule::Member(speed::writes)),
    (Check::Watchers, "watchers", Rule::Member(speed::watchers)),
    (Check::Disk, "disk", Rule::Member(resources::disk)),
    (Check::Quota, "quota", Rule::Member(resources::quota)),
    (Check::Memory, "memory", Rule::Member(resources::memory)),
    (Check::Files, "descriptors", Rule::Member(resources::files)),
    (Check::Certificates, "certificates", Rule::Member(resources::certificates)),
    (Check::Compaction, "compaction", Rule::Member(resources::compaction)),
    (Check::Auth, "auth", Rule::Member(safety::auth)),
    (Check::Tls, "tls", Rule::Member(safety::tls)),
    (Check::Voters, "voters", Rule::Cluster(safety::voters)),
    (Check::Versions, "versions", Rule::Member(safety::versions)),
    (Check::Limits, "limits", Rule::Member(safety::limits)),
];

const FINE: Found = Some(Vec::new());

fn finding(severity: Severity, text: impl Into<String>, action: &str) -> Finding {
    let mut finding = Finding::default();
    (finding.severity, finding.text, finding.action) = (severity.into(), text.into(), action.to_owned());
    finding
}

fn found(severity: Severity, text: impl Into<String>, action: &str) -> Found {
    Some(vec![finding(severity, text, action)])
}

pub(crate) fn unchecked(why: &str) -> Finding {
    finding(Severity::Unchecked, why, "")
}

/// The severity of a value that has reached one of two thresholds.
fn grade(value: f64, warning: f64, critical: f64) -> Option<Severity> {
    (value >= warning).then_some(if value >= critical { Severity::Critical } else { Severity::Warning })
}

/// The other members that respond.
fn peers<'a>(
    cluster: &'a ClusterFacts,
    member: &'a SurveyedMember,
) -> impl Iterator<Item = &'a SurveyedMember> {
    cluster.members.iter().filter(|peer| peer.id != member.id && peer.responds())
}

fn voters(cluster: &ClusterFacts) -> impl Iterator<Item = &SurveyedMember> {
    cluster.members.iter().filter(|member| member.is_voter)
}
