//! Unsafe settings. They are advice, because they may be intended: a mesh can supply TLS and authentication.

use std::net::IpAddr;

use api::etcdrs::v1::Finding;
use api::etcdrs::v1::finding::Severity::Advice;

use super::{FINE, Found, finding, found, unchecked};
use crate::facts::{ClusterFacts, MEMORY_LIMIT, SurveyedMember};
use crate::units::size;

/// The first URL with this scheme that other hosts may reach.
fn exposed<'a>(urls: &'a [String], scheme: &str) -> Option<&'a String> {
    urls.iter().find(|url| {
        url.to_lowercase().strip_prefix(scheme).is_some_and(|address| {
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
            host != "localhost" && !host.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
        })
    })
}

pub(super) fn tls(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    let listeners = member.facts.listeners.as_ref()?;
    let action = "Use https:// URLs, unless a mesh or VPN encrypts the traffic. See docs/security.md.";
    let ports = [("clients", &listeners.client_urls), ("peers", &listeners.peer_urls)];
    let plain = ports.into_iter().filter(|(_, urls)| exposed(urls, "http://").is_some());
    Some(
        plain
            .map(|(who, _)| finding(Advice, format!("serves {who} beyond loopback without TLS"), action))
            .collect(),
    )
}

pub(super) fn auth(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    let listeners = member.facts.listeners.as_ref()?;
    let check = |who: &str, urls, verifies: Option<bool>, has_auth: Option<bool>, action| {
        let verifies = match exposed(urls, "http://") {
            Some(_) => Some(false),
            None => exposed(urls, "https://").map(|_| verifies)?,
        };
        match (verifies, has_auth) {
            (Some(true), _) | (_, Some(true)) => None,
            (Some(false), Some(false)) => {
                Some(finding(Advice, format!("accepts {who} beyond loopback without authentication"), action))
            }
            _ => Some(unchecked("the member does not tell which credentials it demands")),
        }
    };
    let for_clients = "Run `auth enable`, or use only https:// URLs with --trusted-ca-file, unless a mesh or firewall limits access.";
    let for_peers = "The peer port exposes all data. Use only https:// peer URLs with --peer-trusted-ca-file, unless a \
                     mesh or firewall limits access.";
    let clients =
        check("clients", &listeners.client_urls, listeners.verifies_clients, cluster.has_auth, for_clients);
    let peers = check("peers", &listeners.peer_urls, listeners.verifies_peers, Some(false), for_peers);
    Some(clients.into_iter().chain(peers).collect())
}

pub(super) fn voters(cluster: &ClusterFacts) -> Vec<Finding> {
    let voters = super::voters(cluster).count();
    if voters % 2 == 1 || voters == 0 || cluster.is_partial {
        return Vec::new();
    }
    let text = format!("{voters} voters survive no more failures than {}", voters - 1);
    vec![finding(Advice, text, "Add or remove a voter, so that their number is odd.")]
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
    found(Advice, format!("runs {own}, but {other} runs {usual}"), "Finish the rolling upgrade.")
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
            finding(Advice, text, "Give all members the same value, so that a failover changes nothing.")
        })
    });
    (!member.facts.limits.is_empty()).then(|| differing.collect())
}
