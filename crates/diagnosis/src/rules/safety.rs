//! Unsafe settings. They are advice, because they may be intended: a mesh can supply TLS and authentication.

use api::etcdrs::v1::Finding;
use api::etcdrs::v1::finding::Severity::{Advice, Warning};

use super::{FINE, Found, finding, found, host, is_local, unchecked};
use crate::facts::{ClusterFacts, MEMORY_LIMIT, SurveyedMember};
use crate::units::{size, time};

/// The first URL with this scheme that other hosts may reach.
fn exposed<'a>(urls: &'a [String], scheme: &str) -> Option<&'a String> {
    urls.iter().find(|url| url.to_lowercase().starts_with(scheme) && !is_local(url))
}

pub(super) fn tls(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    let listeners = member.facts.listeners.as_ref()?;
    let action = "Use https:// URLs, unless a mesh or VPN encrypts the traffic. See docs/security.md.";
    let ports = [
        ("plain-clients", "clients", &listeners.client_urls),
        ("plain-peers", "peers", &listeners.peer_urls),
    ];
    let plain = ports.into_iter().filter(|(_, _, urls)| exposed(urls, "http://").is_some());
    let findings = plain
        .map(|(id, who, _)| finding(id, Advice, format!("serves {who} beyond loopback without TLS"), action));
    Some(findings.collect())
}

pub(super) fn auth(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    let listeners = member.facts.listeners.as_ref()?;
    // `None` if no other host can connect, and otherwise whether it needs a certificate.
    let verifies = |urls, verifies: Option<bool>| match exposed(urls, "http://") {
        Some(_) => Some(Some(false)),
        None => exposed(urls, "https://").map(|_| verifies),
    };
    let unknown = || unchecked("the member does not tell which credentials it demands");
    let for_clients =
        "Add users and run `auth enable`, unless a mesh or firewall limits access. See docs/security.md.";
    let clients = match (verifies(&listeners.client_urls, listeners.verifies_clients), cluster.has_auth) {
        (None, _) | (_, Some(true)) => None,
        (_, None) => Some(unknown()),
        (Some(Some(false)), _) => Some(finding(
            "open-to-clients",
            Advice,
            "accepts clients beyond loopback without authentication",
            for_clients,
        )),
        // kube-apiserver needs full access, and logs in by its certificate alone.
        (Some(Some(true)), _) if cluster.has_kubernetes => None,
        (Some(None), _) if cluster.has_kubernetes => Some(unknown()),
        (Some(_), _) => {
            Some(finding("full-access", Advice, "gives each client that connects full access", for_clients))
        }
    };
    let for_peers = "The peer port exposes all data. Use only https:// peer URLs with --peer-trusted-ca-file, unless a \
                     mesh or firewall limits access.";
    let peers = match verifies(&listeners.peer_urls, listeners.verifies_peers) {
        None | Some(Some(true)) => None,
        Some(None) => Some(unknown()),
        Some(Some(false)) => Some(finding(
            "open-to-peers",
            Advice,
            "accepts peers beyond loopback without authentication",
            for_peers,
        )),
    };
    Some(clients.into_iter().chain(peers).collect())
}

pub(super) fn voters(cluster: &ClusterFacts) -> Vec<Finding> {
    let voters: Vec<_> = super::voters(cluster).filter(|_| !cluster.is_partial).collect();
    let mut findings = Vec::from_iter(match voters.len() {
        1 => Some(finding(
            "single",
            Advice,
            "a single voter survives no failure",
            "Add two members on other hosts.",
        )),
        all if all % 2 == 1 || all == 0 => None,
        all => {
            let text = format!("{all} voters survive no more failures than {}", all - 1);
            Some(finding("even", Advice, text, "Add or remove a voter, so that their number is odd."))
        }
    });
    let hosts: Vec<_> = voters.iter().filter_map(|voter| Some(host(voter.peer_url.as_ref()?))).collect();
    let on = |name: &String| hosts.iter().filter(|other| *other == name).count();
    if let Some(name) = hosts.iter().find(|name| on(name) > 1 && 2 * on(name) >= voters.len()) {
        let text = format!("{} of {} voters are on the host {name}", on(name), voters.len());
        let action = "Give each member its own host, or the quorum fails with that host.";
        findings.push(finding("shared-host", Advice, text, action));
    }
    findings
}

/// A member that has the most common value, and that value.
fn usual<'a, T: PartialEq + Copy>(
    members: impl Iterator<Item = &'a SurveyedMember>,
    of: impl Fn(&'a SurveyedMember) -> Option<T>,
) -> Option<(&'a str, T)> {
    let values: Vec<_> = members.filter_map(|member| Some((&*member.name, of(member)?))).collect();
    values.iter().copied().max_by_key(|(_, value)| values.iter().filter(|(_, other)| other == value).count())
}

pub(super) fn versions(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    let own = member.version.as_ref()?;
    let (other, usual) = usual(cluster.members.iter(), |any| any.version.as_ref())?;
    if own == usual {
        return FINE;
    }
    found("differs", Advice, format!("runs {own}, but {other} runs {usual}"), "Finish the rolling upgrade.")
}

pub(super) fn limits(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    let differing = member.facts.limits.iter().filter_map(|(name, own)| {
        let (other, usual) = usual(super::voters(cluster), |any| any.facts.limits.get(name).copied())?;
        // Hosts of the same size report slightly different memory.
        let (differs, [own, usual]) = match name.as_str() {
            MEMORY_LIMIT => (own.max(usual) > 1.25 * own.min(usual), [*own, usual].map(size)),
            _ => (*own != usual, [*own, usual].map(|value| value.to_string())),
        };
        let text = format!("{name} is {own}, but {usual} on {other}");
        differs.then(|| {
            let action = "Give all members the same value, so that a failover changes nothing.";
            finding("differs", Advice, text, action)
        })
    });
    (!member.facts.limits.is_empty()).then(|| differing.collect())
}

/// Tokens and certificates depend on the wall clock; consensus and leases do not.
pub(super) fn clocks(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    let mut clocks: Vec<_> = cluster.members.iter().filter_map(|any| Some((any.clock?, &any.name))).collect();
    clocks.sort_unstable();
    let own = member.clock?;
    let (usual, other) = *clocks.get(clocks.len() / 2)?;
    let severity = match own.abs_diff(usual) {
        ..10 => return FINE,
        10..60 => Advice,
        _ => Warning,
    };
    let side = if own > usual { "ahead of" } else { "behind" };
    let text = format!("its clock is {} {side} the clock of {other}", time(own.abs_diff(usual) as f64));
    let action = "Synchronise the clocks with NTP. Tokens and certificates depend on them.";
    found("differs", severity, text, action)
}

/// A green report must not suggest that the cluster has a backup or alerts.
pub(super) fn outside(_: &ClusterFacts) -> Vec<Finding> {
    vec![unchecked("members cannot see backups or alerts")]
}
