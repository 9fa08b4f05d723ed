//! What makes requests slow.

use std::collections::BTreeMap;

use api::etcdrs::v1::finding::Severity::{Advice, Critical, Warning};

use super::{FINE, Found, finding, found, grade, peers, unchecked};
use crate::facts::{ClientRate, ClusterFacts, Fsyncs, HEARTBEAT, STALL_SECONDS, SurveyedMember};
use crate::units::{count, size, time};

const FSYNC_SECONDS: f64 = 0.05;
/// Together, the fsyncs must have taken this long, so that one outlier on a quiet member is no finding.
const FSYNC_TOTAL_SECONDS: f64 = 0.25;
const ROUND_TRIP_SECONDS: f64 = 0.1;
/// etcd logs a request that takes longer.
const WRITE_SECONDS: f64 = 0.3;
/// A client below both of these rates loads no cluster.
const CLIENT_CALLS: f64 = 100.0;
const CLIENT_BYTES: f64 = 1e6;

pub(super) fn fsync(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    let Fsyncs { latency, stalls, current_seconds } = member.facts.fsyncs?;
    let action = "Move other I/O off this disk, or use a faster one. Aim for less than 10 ms.";
    if current_seconds > STALL_SECONDS.max(2.0 * latency.mean().unwrap_or(0.0)) {
        let text = format!("an fsync has not returned for {}", time(current_seconds));
        return found(Critical, text, "Check the disk, its I/O limits and the kernel log.");
    }
    let Some(mean) = latency.mean() else { return Some(vec![unchecked("there was no recent write")]) };
    match grade(mean, FSYNC_SECONDS, STALL_SECONDS) {
        Some(severity) if latency.seconds >= FSYNC_TOTAL_SECONDS => {
            found(severity, format!("an fsync takes {} on average", time(mean)), action)
        }
        _ if stalls > 0.0 => found(
            Warning,
            format!("{} took over 1 s in the last minute", count(stalls, "fsync", "fsyncs")),
            action,
        ),
        Some(_) => Some(vec![unchecked("there were too few recent writes")]),
        None => FINE,
    }
}

pub(super) fn cpu(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    let periods = member.facts.throttling?;
    if periods.percent() < 25.0 || periods.used < 10.0 {
        return FINE;
    }
    let text =
        format!("its CPU limit throttled it in {} % of the recent scheduler periods", periods.percent());
    found(Warning, text, "Raise or remove the CPU limit of its container or unit.")
}

/// A slow link is reported at the end that has more of them.
pub(super) fn round_trip(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    // Some messages also wait for a disk or a quorum, so the faster direction is closer to the network's time.
    let between = |a: &SurveyedMember, b: &SurveyedMember| {
        a.facts
            .round_trips
            .get(&b.id)
            .into_iter()
            .chain(b.facts.round_trips.get(&a.id))
            .copied()
            .reduce(f64::min)
    };
    // A cluster that is tuned for distant members has a heartbeat interval of about one round trip.
    let heartbeat = member.facts.limits.get(HEARTBEAT).map_or(0.0, |millis| millis / 1000.0);
    let limit = ROUND_TRIP_SECONDS.max(heartbeat);
    let slow_links = |from| {
        let links = peers(cluster, from).filter_map(|peer| Some((peer, between(from, peer)?)));
        links.filter(|(_, seconds)| *seconds > limit).collect::<Vec<_>>()
    };
    if !member.responds() {
        return None;
    }
    let own = slow_links(member);
    let blamed = own.iter().filter(|(peer, _)| slow_links(peer).len() <= own.len());
    let times: Vec<_> =
        blamed.map(|(peer, seconds)| format!("{} to {}", time(*seconds), peer.name)).collect();
    if !times.is_empty() {
        let action = "Check its network and CPU. If it is far away, raise --heartbeat-interval and --election-timeout.";
        return found(Warning, format!("a round trip takes {}", times.join(", ")), action);
    }
    if peers(cluster, member).any(|peer| between(member, peer).is_none()) {
        return Some(vec![unchecked("not every link was measured recently")]);
    }
    FINE
}

/// The mean duration of the writes through a member, if it is too long. One slow write may be a large one.
fn slow_writes(member: &SurveyedMember) -> Option<f64> {
    member.facts.writes.filter(|writes| writes.count >= 3.0)?.mean().filter(|mean| *mean >= WRITE_SECONDS)
}

pub(super) fn writes(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    member.facts.writes?;
    let action = "If no other finding explains it, look for large requests in `top` and under `request stats` in the log.";
    slow_writes(member)
        .map_or(FINE, |mean| found(Warning, format!("a write takes {} on average", time(mean)), action))
}

pub(super) fn watchers(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    let slow = member.facts.slow_watchers?;
    if slow <= 0.0 {
        return FINE;
    }
    let text = format!("{} not keeping up with the events", count(slow, "watcher is", "watchers are"));
    found(
        Warning,
        text,
        "Look for a paused or overloaded client. A compaction cancels watchers that are behind.",
    )
}

/// Many healthy clusters have one main client, so it is a problem only while writes are slow.
pub(super) fn clients(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    let own = member.facts.clients.as_ref()?;
    let mut sums: BTreeMap<&str, (f64, f64)> = BTreeMap::new();
    let (mut all_calls, mut all_bytes) = (0.0, 0.0);
    for ClientRate { name, calls, bytes } in
        cluster.members.iter().flat_map(|any| &any.facts.clients).flatten()
    {
        let sum = sums.entry(name).or_default();
        *sum = (sum.0 + calls, sum.1 + bytes);
        (all_calls, all_bytes) = (all_calls + calls, all_bytes + bytes);
    }
    let severity =
        if cluster.members.iter().any(|any| slow_writes(any).is_some()) { Warning } else { Advice };
    let dominant = |client: &ClientRate| {
        let (calls, bytes) = *sums.get(&*client.name)?;
        let kinds = [
            ("calls", client.calls, calls, all_calls, CLIENT_CALLS),
            ("traffic", client.bytes, bytes, all_bytes, CLIENT_BYTES),
        ];
        let (what, here, sum, all, _) =
            kinds.into_iter().find(|(_, _, sum, all, min)| sum >= min && *sum > 0.6 * all)?;
        let (name, percent) = (&client.name, 100.0 * sum / all);
        let text =
            format!("{name} causes {percent:.0} % of all {what}: {calls:.0} calls/s, {}/s", size(bytes));
        (here >= 0.1 * sum)
            .then(|| finding(severity, text, "If this load is unexpected, `top` shows the keys."))
    };
    Some(own.iter().filter_map(dominant).collect())
}
