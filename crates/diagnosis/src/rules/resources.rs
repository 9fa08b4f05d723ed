//! What is running out.

use api::etcdrs::v1::finding::Severity::{Advice, Critical, Warning};

use super::{FINE, Found, finding, found, grade, peers, unchecked};
use crate::facts::{ClusterFacts, DiskSpace, MemberFacts, Share, SurveyedMember};
use crate::units::{DAY, about, size, time};

const QUOTA_PERCENT: f64 = 80.0;

fn of_limit(share: Share) -> String {
    format!("{} of {} ({} %)", size(share.used), size(share.limit), share.percent())
}

/// Whether the store gets a finding.
#[must_use]
pub fn is_filling(facts: &MemberFacts) -> bool {
    facts.quota.is_some_and(|quota| quota.percent() >= QUOTA_PERCENT)
}

pub(super) fn quota(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    let facts = &member.facts;
    let quota = member.facts.quota?;
    let mut findings = Vec::new();
    if let Some(severity) = grade(quota.percent(), QUOTA_PERCENT, 95.0) {
        let defragment = format!("Run `defrag` on this member, which frees {}.", size(facts.fragmented));
        let (cause, action) = match facts
            .history_bytes
            .map(|bytes| Share { used: bytes, limit: quota.used }.percent())
        {
            _ if facts.fragmented > quota.used / 4.0 => (String::new(), &*defragment),
            Some(percent @ 50.0..) if cluster.has_kubernetes => (
                format!(", of which {percent} % is history"),
                "Raise --quota-backend-bytes, or slow down the writer that `top` shows. kube-apiserver keeps up to ten minutes of history.",
            ),
            Some(percent @ 50.0..) => (
                format!(", of which {percent} % is history"),
                "Compact more often, slow down the writer that `top` shows, or raise --quota-backend-bytes.",
            ),
            Some(percent) => (
                format!(", of which {} % is live keys", 100.0 - percent),
                "Delete keys and compact, cap their prefix with `quota set --keys`, or raise --quota-backend-bytes.",
            ),
            None => (
                facts.history.map_or_else(String::new, |history| {
                    let revisions = history.revision - history.compact_revision.max(0.0);
                    format!(", with {} live keys and {} revisions of history", history.keys, revisions)
                }),
                "Compact the history, delete keys (`du` shows the largest), or raise --quota-backend-bytes.",
            ),
        };
        let largest = cluster
            .largest_prefix
            .as_ref()
            .map(|(prefix, bytes)| format!("; {prefix:?} takes {}", size(*bytes)));
        let text = format!("the store takes {}{cause}{}", of_limit(quota), largest.unwrap_or_default());
        findings.push(finding("store", severity, text, action));
    }
    if member.facts.fullest_prefix >= 0.8 {
        let text = format!("a prefix uses {:.0} % of its quota", 100.0 * member.facts.fullest_prefix);
        let action = "`quota list` names the prefix and the limit. Delete keys, compact the history, or raise that limit.";
        findings.push(finding("prefix", Warning, text, action));
    }
    Some(findings)
}

pub(super) fn disk(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    let DiskSpace { free, missing, snapshot_missing, is_full } = member.facts.disk?;
    let (id, severity, text) = if snapshot_missing > 0.0 {
        (
            "no-room-for-snapshot",
            Critical,
            format!(
                "the disk lacks {} for a snapshot, so the member cannot catch up",
                size(snapshot_missing)
            ),
        )
    } else if is_full {
        ("full", Critical, format!("the disk is too full for puts, with {} free", size(free)))
    } else if missing > 0.0 {
        ("low", Warning, format!("the disk has {} free, and should have {} more", size(free), size(missing)))
    } else if let Some(path) = &member.facts.previous_data {
        let text = format!("{path} has etcd's data from before the takeover, with all secrets of that time");
        let action = "The next defragmentation removes it. To keep it, move it to your backups.";
        return found("previous-data", Advice, text, action);
    } else {
        return FINE;
    };
    found(id, severity, text, "Enlarge the disk, or free space on it. See docs/space.md.")
}

pub(super) fn memory(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    let memory = member.facts.memory?;
    if let Some(severity) = grade(memory.percent(), 60.0, 95.0) {
        let action = "Raise the member's memory limit. At 100 % it refuses new keys. See docs/limits.md.";
        return found("keys", severity, format!("the keys in memory take {}", of_limit(memory)), action);
    }
    if member.facts.lacks_memory_limit {
        let action = "Set --memory-limit-bytes, or a limit for its container or unit.";
        let text = "has no memory limit, and budgets for all memory of its host";
        return found("no-limit", Advice, text, action);
    }
    FINE
}

pub(super) fn files(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    let files @ Share { used, limit } = member.facts.files?;
    let text =
        format!("{used:.0} file descriptors are open, and the limit allows about {limit:.0} connections");
    let action = "Raise LimitNOFILE or `ulimit -n`, or find the client that leaks connections.";
    grade(files.percent(), 80.0, 100.0)
        .map_or(FINE, |severity| found("connection-limit", severity, text, action))
}

pub(super) fn compaction(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    let facts = &member.facts;
    let history = member.facts.history?;
    let action = "Set --auto-compaction-retention, unless a client such as Kubernetes compacts.";
    if history.is_automatic {
        return FINE;
    }
    if peers(cluster, member).any(|peer| peer.facts.history.is_some_and(|theirs| theirs.is_automatic)) {
        let text = "has no auto-compaction, so the history grows while it leads";
        return found("only-on-others", Advice, text, action);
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
        found("overdue", Warning, text + ", with over half of the quota in use", action)
    } else {
        found("overdue", Advice, text, action)
    }
}
