//! What clients ask of the cluster: calls, watchers and leases.

use std::collections::BTreeMap;

use api::etcdrs::v1::finding::Severity::{Advice, Warning};

use super::speed::by_harm;
use super::{FINE, Found, finding, found, unchecked};
use crate::facts::{ClientRate, ClusterFacts, SurveyedMember, Watchers};
use crate::units::{about, count, size};

/// A client below both of these rates loads no cluster.
const CLIENT_CALLS: f64 = 100.0;
const CLIENT_BYTES: f64 = 1e6;
/// A large Kubernetes cluster has a few thousand watchers, and no lease without a key.
const LEAK: f64 = 10_000.0;

pub(super) fn watchers(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    let slow = member.facts.slow_watchers?;
    let mut findings = Vec::new();
    if slow > 0.0 {
        let text = format!("{} not keeping up with the events", count(slow, "watcher is", "watchers are"));
        let action = "Look for a paused or overloaded client. A compaction cancels watchers that are behind.";
        findings.push(finding("behind", Warning, text, action));
    }
    let Some(Watchers { count: all, streams, compacted }) = member.facts.watchers else {
        findings.push(unchecked(&member.why_unknown));
        return Some(findings);
    };
    if all >= LEAK {
        let text = format!("has {all:.0} watchers on {}", count(streams, "stream", "streams"));
        let action = "Look for a client that never cancels them. On etcd-rs, `top` shows their keys.";
        findings.push(finding("too-many", by_harm(cluster), text, action));
    }
    match compacted {
        Some(..10.0) => {}
        Some(cancelled) => {
            let text = format!(
                "cancelled {cancelled:.0} watchers within seconds, because their revision is compacted"
            );
            let action = "If this goes on, a client retries the same revision. It must read the keys again, and watch from there.";
            findings.push(finding("compacted", Advice, text, action));
        }
        None if member.facts.history.is_some_and(|history| history.compact_revision <= 0.0) => {}
        None => {
            findings.push(unchecked("the member does not count watchers that a compaction has cancelled"));
        }
    }
    Some(findings)
}

pub(super) fn leases(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    let unused = member.facts.leases? - member.facts.history?.keys;
    if unused < LEAK {
        return FINE;
    }
    let action = "Look for a client that grants a lease for each write, and neither reuses nor revokes it.";
    found("without-keys", by_harm(cluster), format!("at least {} leases have no key", about(unused)), action)
}

pub(super) fn clients(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    let own = member.facts.clients.as_ref()?;
    let mut sums: BTreeMap<&str, (f64, f64)> = BTreeMap::new();
    let mut all_calls = 0.0;
    let mut all_bytes = 0.0;
    for ClientRate { name, calls, bytes } in
        cluster.members.iter().flat_map(|any| &any.facts.clients).flatten()
    {
        let sum = sums.entry(name).or_default();
        *sum = (sum.0 + calls, sum.1 + bytes);
        all_calls += calls;
        all_bytes += bytes;
    }
    let severity = by_harm(cluster);
    let dominant = |client: &ClientRate| {
        let (calls, bytes) = *sums.get(&*client.name)?;
        let kinds = [
            ("calls", client.calls, calls, all_calls, CLIENT_CALLS),
            ("traffic", client.bytes, bytes, all_bytes, CLIENT_BYTES),
        ];
        let (what, here, sum, all, _) =
            kinds.into_iter().find(|(_, _, sum, all, min)| sum >= min && *sum > 0.6 * all)?;
        let name = &client.name;
        let percent = 100.0 * sum / all;
        let text =
            format!("{name} causes {percent:.0} % of all {what}: {calls:.0} calls/s, {}/s", size(bytes));
        (here >= 0.1 * sum)
            .then(|| finding("dominant", severity, text, "If this load is unexpected, `top` shows the keys."))
    };
    Some(own.iter().filter_map(dominant).collect())
}
