//! What makes requests slow.

use api::etcdrs::v1::finding::Severity::{self, Advice, Critical, Warning};

use super::{FINE, Found, found, grade, peers, unchecked};
use crate::facts::{ClusterFacts, CpuTime, Fsyncs, HEARTBEAT, STALL_SECONDS, SurveyedMember};
use crate::units::{count, time};

const FSYNC_SECONDS: f64 = 0.05;
/// Together, the fsyncs must have taken this long, so that one outlier on a quiet member is no finding.
const FSYNC_TOTAL_SECONDS: f64 = 0.25;
const ROUND_TRIP_SECONDS: f64 = 0.1;
/// etcd logs a request that takes longer.
const WRITE_SECONDS: f64 = 0.3;
/// On a busy host, threads wait a few times as long as they run.
const WAIT_PER_RUN: f64 = 12.0;
const STARVED_WAIT_PER_RUN: f64 = 20.0;
/// An idle member waits less than this, in seconds per second, however busy its host is.
const WAIT_MIN: f64 = 0.5;

pub(super) fn fsync(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    let Fsyncs { latency, stalls, current_seconds } = member.facts.fsyncs?;
    let action = match member.facts.cpu.and_then(|cpu| cpu.waiting) {
        Some(_) => "Move other I/O off this disk, or use a faster one. Aim for less than 10 ms.",
        None => {
            "Move other I/O off this disk, or use a faster one. Aim for less than 10 ms. A lack of CPU looks the same."
        }
    };
    if current_seconds > STALL_SECONDS.max(2.0 * latency.mean().unwrap_or(0.0)) {
        let text = format!("an fsync has not returned for {}", time(current_seconds));
        return found("hangs", Critical, text, "Check the disk, its I/O limits and the kernel log.");
    }
    let Some(mean) = latency.mean() else { return Some(vec![unchecked("there was no recent write")]) };
    match grade(mean, FSYNC_SECONDS, STALL_SECONDS) {
        // The time of an fsync includes the wait for a core after it.
        Some(_) if starvation(member).is_some() && mean < STALL_SECONDS => {
            Some(vec![unchecked("the member waits too long for a core to time its disk")])
        }
        Some(severity) if latency.seconds >= FSYNC_TOTAL_SECONDS => {
            found("slow", severity, format!("an fsync takes {} on average", time(mean)), action)
        }
        _ if stalls > 0.0 => found(
            "stalls",
            Warning,
            format!("{} took over 1 s in the last minute", count(stalls, "fsync", "fsyncs")),
            action,
        ),
        Some(_) => Some(vec![unchecked("there were too few recent writes")]),
        None => FINE,
    }
}

/// How many times as long as it ran the member has waited for a core, if that is too long.
fn starvation(member: &SurveyedMember) -> Option<f64> {
    let CpuTime { running, waiting, .. } = member.facts.cpu?;
    waiting
        .filter(|waiting| *waiting >= WAIT_MIN.max(WAIT_PER_RUN * running))
        .map(|waiting| waiting / running.max(0.001))
}

pub(super) fn cpu(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    if let Some(periods) =
        member.facts.throttling.filter(|periods| periods.percent() >= 25.0 && periods.used >= 10.0)
    {
        let text =
            format!("its CPU limit throttled it in {} % of the recent scheduler periods", periods.percent());
        return found("throttled", Warning, text, "Raise or remove the CPU limit of its container or unit.");
    }
    if let Some(times) = starvation(member) {
        let action = "Move other work off its host, or raise its CPU request, weight or priority.";
        let severity = if times >= STARVED_WAIT_PER_RUN { Warning } else { by_harm(cluster) };
        let text = format!("waits for a core {times:.0} times as long as it runs");
        return found("starved", severity, text, action);
    }
    let CpuTime { running, waiting, cores } = member.facts.cpu?;
    if cores > 0.0 && running >= 0.8 * cores {
        let text = format!("uses {running:.1} of {}", count(cores, "core", "cores"));
        let action = "Add cores, or reduce the load. On etcd-rs, `top` shows the busiest clients.";
        return found("saturated", by_harm(cluster), text, action);
    }
    waiting.map_or_else(|| Some(vec![unchecked("the member does not report its wait for a core")]), |_| FINE)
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
        return found("slow", Warning, format!("a round trip takes {}", times.join(", ")), action);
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

/// A heavy load may be intended, so it is a problem only while writes are slow.
pub(super) fn by_harm(cluster: &ClusterFacts) -> Severity {
    if cluster.members.iter().any(|any| slow_writes(any).is_some()) { Warning } else { Advice }
}

pub(super) fn writes(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    member.facts.writes?;
    let action = "If no other finding explains it, look for large requests under `request stats` in the log.";
    slow_writes(member).map_or(FINE, |mean| {
        found("slow", Warning, format!("a write takes {} on average", time(mean)), action)
    })
}

/// A few reads a second can cost as much as thousands, if each scans many keys.
pub(super) fn reads(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    let reads = member.facts.reads?;
    let severity = match reads.mean().unwrap_or(0.0) {
        _ if reads.count < 3.0 || reads.seconds < 2.5 => return FINE,
        ..0.05 => return FINE,
        ..1.0 => by_harm(cluster),
        _ => Warning,
    };
    let action = "If no other finding explains it, look for large ranges under `request stats` in the log.";
    found("slow", severity, format!("a read takes {} on average", time(reads.seconds / reads.count)), action)
}
