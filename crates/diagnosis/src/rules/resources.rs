//! What is running out.

use api::etcdrs::v1::finding::Severity::{Advice, Critical, Warning};

use super::{FINE, Found, finding, found, grade};
use crate::facts::{Certificate, ClusterFacts, DiskSpace, Share, SurveyedMember};
use crate::units::{size, time};

const DAY: f64 = 86_400.0;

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
    let action = "Raise the member's memory limit. At 100 % it refuses new keys. See docs/limits.md.";
    grade(memory.percent(), 60.0, 95.0).map_or(FINE, |severity| {
        found(severity, format!("the keys in memory take {}", of_limit(memory)), action)
    })
}

pub(super) fn files(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    let files @ Share { used, limit } = member.facts.files?;
    let text =
        format!("{used:.0} file descriptors are open, and the limit allows about {limit:.0} connections");
    let action = "Raise LimitNOFILE or `ulimit -n`, or find the client that leaks connections.";
    grade(files.percent(), 80.0, 100.0).map_or(FINE, |severity| found(severity, text, action))
}

pub(super) fn compaction(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    let (facts, history) = (&member.facts, member.facts.history?);
    let idle = facts.uptime_seconds.min(facts.now as f64 - history.compacted_at);
    let was_compacted = history.compact_revision > 0.0;
    // At least this many revisions hold no current value.
    let old = history.revision - history.compact_revision - history.keys;
    let fills_quota =
        old > history.keys.max(10.0) && facts.quota.is_some_and(|quota| quota.percent() >= 50.0);
    if history.is_automatic || was_compacted && idle < DAY || old < 10_000.0 && !fills_quota {
        return FINE;
    }
    let since = if was_compacted {
        format!("not compacted for {}", time(idle))
    } else {
        "never compacted".to_owned()
    };
    // Rounded, so that the members of a busy cluster share the finding.
    let step = 10_f64.powf(old.log10().floor());
    let text =
        format!("the history was {since}, and has at least {:.0} old revisions", (old / step).floor() * step);
    let action = "Set --auto-compaction-retention, unless a client such as Kubernetes compacts.";
    if fills_quota {
        found(Warning, text + ", with over half of the quota in use", action)
    } else {
        found(Advice, text, action)
    }
}

pub(super) fn certificates(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    let (facts, now) = (&member.facts, member.facts.now as f64);
    let check = |Certificate { source, subject, not_before, not_after, is_spare }: &Certificate| {
        let (left, age) = (*not_after as f64 - now, now - *not_before as f64);
        // cert-manager renews a certificate of 90 days when 30 are left.
        let severity = grade(-left, -21.0 * DAY, -3.0 * DAY)?;
        let when = if left > 0.0 {
            format!("expires in {}", time(left))
        } else {
            format!("expired {} ago", time(-left))
        };
        let text = format!("the certificate {subject:?} in {source} {when}");
        // A short-lived certificate always expires soon. It is a problem when its renewal is overdue.
        let is_rotated = (age + 1.0 < facts.uptime_seconds || age + left < DAY) && left > (age + left) / 5.0;
        Some(if *is_spare {
            finding(Advice, text, "Remove this CA from the bundle, or renew it if it is still in use.")
        } else if is_rotated {
            finding(Advice, text, "It is short-lived, so make sure that it is renewed automatically.")
        } else {
            finding(
                severity,
                text,
                "Renew it. New connections fail once it has expired. See docs/security.md.",
            )
        })
    };
    Some(facts.certificates.as_ref()?.iter().filter_map(check).collect())
}
