//! What is running out.

use api::etcdrs::v1::finding::Severity::{Advice, Critical, Warning};

use super::{FINE, Found, finding, found, grade, peers, unchecked};
use crate::facts::{ClusterFacts, DiskSpace, Share, SurveyedMember};
use crate::units::{DAY, about, size, time};

fn of_limit(share: Share) -> String {
    format!("{} of {} ({} %)", size(share.used), size(share.limit), share.percent())
}

pub(super) fn quota(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    let (quota, mut findings) = (member.facts.quota?, Vec::new());
    if let Some(severity) = grade(quota.percent(), 80.0, 95.0) {
        let action = if member.facts.fragmented > quota.used / 4.0 {
            &format!("Run `defrag` on this member, which frees {}.", size(member.facts.fragmented))
        } else {
            "Compact the history, delete keys (`du` shows the largest), or raise --quota-backend-bytes."
        };
        findings.push(finding(severity, format!("the store takes {}", of_limit(quota)), action));
    }
    if member.facts.fullest_prefix >= 0.8 {
        let text = format!("a prefix uses {:.0} % of its quota", 100.0 * member.facts.fullest_prefix);
        findings.push(finding(
            Warning,
            text,
            "`quota list` names the prefix. Free space in it, or raise its quota.",
        ));
    }
    Some(findings)
}

pub(super) fn disk(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    let DiskSpace { free, missing, snapshot_missing, is_full } = member.facts.disk?;
    let (severity, text) = if snapshot_missing > 0.0 {
        (
            Critical,
            format!(
                "the disk lacks {} for a snapshot, so the member cannot catch up",
                size(snapshot_missing)
            ),
        )
    } else if is_full {
        (Critical, format!("the disk is too full for puts, with {} free", size(free)))
    } else if missing > 0.0 {
        (Warning, format!("the disk has {} free, and should have {} more", size(free), size(missing)))
    } else {
        return FINE;
    };
    found(severity, text, "Enlarge the disk, or free space on it. See docs/space.md.")
}

pub(super) fn memory(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    let memory = member.facts.memory?;
    if let Some(severity) = grade(memory.percent(), 60.0, 95.0) {
        let action = "Raise the member's memory limit. At 100 % it refuses new keys. See docs/limits.md.";
        return found(severity, format!("the keys in memory take {}", of_limit(memory)), action);
    }
    if member.facts.lacks_memory_limit {
        let action = "Set --memory-limit-bytes, or a limit for its container or unit.";
        return found(Advice, "has no memory limit, and budgets for all memory of its host", action);
    }
    FINE
}

pub(super) fn files(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    let files @ Share { used, limit } = member.facts.files?;
    let text =
        format!("{used:.0} file descriptors are open, and the limit allows about {limit:.0} connections");
    let action = "Raise LimitNOFILE or `ulimit -n`, or find the client that leaks connections.";
    grade(files.percent(), 80.0, 100.0).map_or(FINE, |severity| found(severity, text, action))
}

pub(super) fn compaction(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    let (facts, history) = (&member.facts, member.facts.history?);
    let action = "Set --auto-compaction-retention, unless a client such as Kubernetes compacts.";
    if history.is_automatic {
        return FINE;
    }
    if peers(cluster, member).any(|peer| peer.facts.history.is_some_and(|theirs| theirs.is_automatic)) {
        return found(Advice, "has no auto-compaction, so the history grows while it leads", action);
    }
    let idle = facts.uptime_seconds.min(facts.now as f64 - history.compacted_at);
    let was_compacted = history.compact_revision > 0.0;
    // At least this many revisions hold no current value.
    let old = history.revision - history.compact_revision - history.keys;
    let fills_quota =
        old > history.keys.max(10.0) && facts.quota.is_some_and(|quota| quota.percent() >= 50.0);
    let is_recent = was_compacted && idle < DAY;
    if is_recent && history.compacted_at > 0.0 {
        return FINE;
    }
    if is_recent || old < 10_000.0 && !fills_quota && (history.may_be_automatic || was_compacted) {
        return Some(vec![unchecked("the member has seen no recent compaction")]);
    }
    let mut text = if was_compacted {
        format!("the history was not compacted for {}", time(idle))
    } else {
        "the history was never compacted".to_owned()
    };
    if old >= 10_000.0 || fills_quota {
        text += &format!(", and has at least {} old revisions", about(old));
    }
    if fills_quota {
        found(Warning, text + ", with over half of the quota in use", action)
    } else {
        found(Advice, text, action)
    }
}
