//! The table of checks. `docs/reference/tools.md` lists them, and `check cluster --help` their thresholds.

mod availability;
pub(crate) mod backup;
mod certificates;
pub(crate) mod endpoints;
mod load;
mod resources;
mod safety;
mod speed;

pub(crate) use self::certificates::client_severity;

use std::net::IpAddr;

use api::etcdrs::v1::Finding;
use api::etcdrs::v1::finding::Severity;

use crate::facts::{Check, ClusterFacts, SurveyedMember};

pub use self::resources::is_filling;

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
    (Check::Agreement, "agreement", Rule::Member(availability::agreement)),
    (Check::Standby, "standby", Rule::Member(availability::standby)),
    (Check::Fsync, "fsync", Rule::Member(speed::fsync)),
    (Check::Cpu, "cpu", Rule::Member(speed::cpu)),
    (Check::RoundTrip, "round-trip", Rule::Member(speed::round_trip)),
    (Check::Lag, "lag", Rule::Member(availability::lag)),
    (Check::Elections, "elections", Rule::Member(availability::elections)),
    (Check::Clients, "clients", Rule::Member(load::clients)),
    (Check::Writes, "writes", Rule::Member(speed::writes)),
    (Check::Reads, "reads", Rule::Member(speed::reads)),
    (Check::Errors, "errors", Rule::Member(availability::errors)),
    (Check::Watchers, "watchers", Rule::Member(load::watchers)),
    (Check::Leases, "leases", Rule::Member(load::leases)),
    (Check::Disk, "disk", Rule::Member(resources::disk)),
    (Check::Quota, "quota", Rule::Member(resources::quota)),
    (Check::Memory, "memory", Rule::Member(resources::memory)),
    (Check::Files, "descriptors", Rule::Member(resources::files)),
    (Check::Certificates, "certificates", Rule::Member(certificates::certificates)),
    (Check::Compaction, "compaction", Rule::Member(resources::compaction)),
    (Check::Auth, "auth", Rule::Member(safety::auth)),
    (Check::Tls, "tls", Rule::Member(safety::tls)),
    (Check::Voters, "voters", Rule::Cluster(safety::voters)),
    (Check::Versions, "versions", Rule::Member(safety::versions)),
    (Check::Limits, "limits", Rule::Member(safety::limits)),
    (Check::Clocks, "clocks", Rule::Member(safety::clocks)),
    (Check::Backup, OUTSIDE[0], Rule::Cluster(safety::outside)),
    (Check::Alerts, OUTSIDE[1], Rule::Cluster(safety::outside)),
];

/// The checks that no member can run.
pub const OUTSIDE: [&str; 2] = ["backup", "alerts"];

const FINE: Found = Some(Vec::new());

/// Scripts match the `id` within its check, so an id never changes.
fn finding(id: &str, severity: Severity, text: impl Into<String>, action: &str) -> Finding {
    Finding {
        id: id.to_owned(),
        severity: severity.into(),
        text: text.into(),
        action: action.to_owned(),
        ..Finding::default()
    }
}

fn found(id: &str, severity: Severity, text: impl Into<String>, action: &str) -> Found {
    Some(vec![finding(id, severity, text, action)])
}

pub(crate) fn unchecked(why: &str) -> Finding {
    finding("", Severity::Unchecked, why, "")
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

/// Whether only this host can reach a URL.
fn is_local(url: &str) -> bool {
    let host = host(url);
    url.starts_with("unix")
        || host == "localhost"
        || host.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
}

fn host(url: &str) -> String {
    let address = url.split_once("://").map_or(url, |(_, address)| address);
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']).to_lowercase()
}

fn voters(cluster: &ClusterFacts) -> impl Iterator<Item = &SurveyedMember> {
    cluster.members.iter().filter(|member| member.is_voter)
}
