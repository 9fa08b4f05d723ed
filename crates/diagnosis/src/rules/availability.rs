//! Whether the cluster and its members serve requests.

use api::etcdrs::v1::Finding;
use api::etcdrs::v1::finding::Severity::{Critical, Warning};
use api::etcdserverpb::{AlarmMember, AlarmType};

use super::{FINE, Found, finding, found, peers, unchecked, voters};
use crate::facts::{CATCH_UP, ClusterFacts, Presence, SurveyedMember};
use crate::units::count;

pub(super) fn quorum(cluster: &ClusterFacts) -> Vec<Finding> {
    let (all, responding) =
        (voters(cluster).count(), voters(cluster).filter(|voter| voter.responds()).count());
    let see_others = "Fix the other findings first. The members' logs say what they wait for.";
    vec![match (cluster.is_partial, &cluster.read) {
        (true, _) => {
            let action = "A login is a write, so the cluster is slow or has no quorum. Raise --dial-timeout, or use a client certificate.";
            finding(Warning, "the login took too long, so only the metrics of --endpoints were read", action)
        }
        // The leader may reach voters that the asked member does not reach.
        (_, None | Some(Err(_))) if responding <= all / 2 => {
            let text = format!(
                "only {responding} of {all} voters can be reached, and a quorum needs {}",
                all / 2 + 1
            );
            finding(
                Critical,
                text,
                "Start the missing members, or repair the network. If they are lost, see docs/recovery.md.",
            )
        }
        (_, Some(Err(error))) => finding(Critical, format!("a linearizable read fails: {error}"), see_others),
        _ if voters(cluster).any(|voter| voter.facts.is_stuck && voter.facts.leader == Some(voter.id)) => {
            finding(Critical, "the leader commits no writes", see_others)
        }
        (_, None) => unchecked("the endpoint serves no linearizable reads"),
        (_, Some(Ok(()))) => return Vec::new(),
    }]
}

pub(super) fn alarms(cluster: &ClusterFacts) -> Vec<Finding> {
    let Some(alarms) = &cluster.alarms else { return vec![unchecked("no member reported its status")] };
    let explain = |alarm: &AlarmMember| {
        let (text, action) = match alarm.alarm() {
            AlarmType::Nospace => (
                "the alarm NOSPACE blocks puts",
                "Free quota or disk space, then run `alarm disarm`. See docs/space.md.",
            ),
            AlarmType::Corrupt if state::standby::Fence::of(alarm).is_some() => (
                "the cluster is fenced, and refuses writes",
                "Use the cluster that has taken over. Do not disarm the fence. See docs/standby.md.",
            ),
            AlarmType::Corrupt => {
                ("the alarm CORRUPT blocks writes", "The members' data differs. See docs/recovery.md.")
            }
            AlarmType::None => return None,
        };
        let mut finding = finding(Critical, text, action);
        let member = cluster.members.iter().find(|member| member.id == alarm.member_id);
        finding.members.extend(member.map(|member| member.name.clone()));
        Some(finding)
    };
    alarms.iter().filter_map(explain).collect()
}

pub(super) fn reachability(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    let severity = if member.is_voter { Critical } else { Warning };
    let network = "Check the peer URLs, firewalls and peer certificates.";
    match &member.presence {
        Presence::Unreachable(_) if !member.has_started => {
            return found(
                severity,
                "has not started",
                "Start the member, or undo its addition with `member remove`.",
            );
        }
        Presence::Unreachable(how) => {
            return found(severity, how, "Check that the member runs, then its log and the network.");
        }
        Presence::Responds => {}
    }
    let mut findings = Vec::new();
    if !member.is_voter && !member.is_learner {
        findings.push(finding(
            Warning,
            "has no vote yet",
            "It gets one when it has caught up. Remove no other voter until then.",
        ));
    }
    if member.facts.leader? == 0 {
        findings.push(finding(
            severity,
            "has no leader",
            "Check that a quorum runs, and that this member reaches it.",
        ));
    }
    let cut_off = peers(cluster, member).filter(|peer| member.facts.links.get(&peer.id) == Some(&false));
    findings.extend(cut_off.map(|peer| finding(Warning, format!("cannot reach {}", peer.name), network)));
    Some(findings)
}

pub(super) fn lag(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    let entries = member.lag?;
    if entries <= 0.0 {
        return FINE;
    }
    let text =
        format!("is more than {} s behind, by {}", CATCH_UP.as_secs(), count(entries, "entry", "entries"));
    found(
        Warning,
        text,
        "Unless it is catching up after a restart, check its disk, its CPU and its link to the leader.",
    )
}

pub(super) fn elections(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    let changes = member.facts.elections?;
    // A rolling restart may move the leadership once for each voter.
    if changes <= voters(cluster).count().max(3) as f64 {
        return FINE;
    }
    let action = "Look for restarts, disk stalls, CPU throttling and packet loss. On slow links, raise --election-timeout.";
    found(Warning, format!("saw {changes:.0} leader changes within 15 minutes"), action)
}
