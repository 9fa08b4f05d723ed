//! Whether the cluster and its members serve requests.

use api::etcdrs::v1::Finding;
use api::etcdrs::v1::finding::Severity::{Advice, Critical, Warning};
use api::etcdserverpb::{AlarmMember, AlarmType};

use super::{FINE, Found, finding, found, peers, unchecked, voters};
use crate::facts::{CATCH_UP, ClusterFacts, Presence, Replication, SurveyedMember};
use crate::units::{count, time};

/// The gRPC codes for which the server is to blame.
const SERVER_ERRORS: [&str; 6] =
    ["Unavailable", "ResourceExhausted", "DeadlineExceeded", "Internal", "DataLoss", "Unknown"];
/// A backup finds the compacted revision by reads that fail with `OutOfRange`.
const HARMLESS: [&str; 2] = ["OK", "OutOfRange"];
const STANDBY_LAG_SECONDS: f64 = 5.0;

pub(super) fn quorum(cluster: &ClusterFacts) -> Vec<Finding> {
    let all = voters(cluster).count();
    let responding = voters(cluster).filter(|voter| voter.responds()).count();
    let see_others = "Fix the other findings first. The members' logs say what they wait for.";
    vec![match (cluster.is_partial, &cluster.read) {
        (true, None) => {
            let action = "A login is a write, so the cluster is slow or has no quorum. Raise --dial-timeout, or use a client certificate.";
            let text = "the login took too long, so only the metrics of --endpoints were read";
            finding("slow-login", Warning, text, action)
        }
        // The leader may reach voters that the asked member does not reach.
        (false, None | Some(Err(_))) if responding <= all / 2 => {
            let text = format!(
                "only {responding} of {all} voters can be reached, and a quorum needs {}",
                all / 2 + 1
            );
            let action =
                "Start the missing members, or repair the network. If they are lost, see docs/recovery.md.";
            finding("lost", Critical, text, action)
        }
        (_, Some(Err(error))) => {
            finding("read-fails", Critical, format!("a linearizable read fails: {error}"), see_others)
        }
        _ if voters(cluster).any(|voter| voter.facts.is_stuck && voter.facts.leader == Some(voter.id)) => {
            finding("stuck", Critical, "the leader commits no writes", see_others)
        }
        _ if cluster.write_error.is_some() => {
            let error = cluster.write_error.as_deref().unwrap_or_default();
            let text = format!("a request through the Raft log fails: {error}");
            finding("write-fails", Critical, text, see_others)
        }
        (_, None) => unchecked("the endpoint serves no linearizable reads"),
        (_, Some(Ok(()))) => return Vec::new(),
    }]
}

pub(super) fn alarms(cluster: &ClusterFacts) -> Vec<Finding> {
    let Some(alarms) = &cluster.alarms else { return vec![unchecked("no member reported its status")] };
    let explain = |alarm: &AlarmMember| {
        let (id, text, action) = match alarm.alarm() {
            AlarmType::Nospace => (
                "nospace",
                "the alarm NOSPACE blocks puts",
                "Free quota or disk space. Then etcd-rs clears its own alarm; any other needs `alarm disarm`. See docs/space.md.",
            ),
            AlarmType::Corrupt if state::standby::Fence::of(alarm).is_some() => (
                "fenced",
                "the cluster is fenced, and refuses writes",
                "Use the promoted cluster. Do not disarm the fence. See docs/standby.md.",
            ),
            AlarmType::Corrupt => (
                "corrupt",
                "the alarm CORRUPT blocks writes",
                "The members' data differs. See docs/recovery.md.",
            ),
            AlarmType::None => return None,
        };
        let mut finding = finding(id, Critical, text, action);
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
            let action =
                "Start the member at its peer URL. While a quorum runs, `member remove` undoes its addition.";
            return found("not-started", severity, "has not started", action);
        }
        Presence::Unreachable(how) => {
            let action = "Check that the member runs, then its log and the network.";
            return found("unreachable", severity, how, action);
        }
        Presence::OnlySmallMessages(how) => {
            let text = format!("small messages pass, but large ones do not; it is {how}");
            let action = "Check the MTU of both hosts and of the path, that no firewall drops ICMP, and that the link is not saturated.";
            return found("large-messages-lost", severity, text, action);
        }
        Presence::Starting(obstacle) => {
            let action = "If it keeps waiting, remove the cause. Its log has the details.";
            return found("starting", severity, format!("is starting, and waits: {obstacle}"), action);
        }
        Presence::Responds => {}
    }
    let mut findings = Vec::new();
    if !member.is_voter && !member.is_learner {
        let action = "It gets one when it has caught up. Remove no other voter until then.";
        findings.push(finding("no-vote", Warning, "has no vote yet", action));
    }
    if member.facts.leader? == 0 {
        let action = "Check that a quorum runs, and that this member reaches it.";
        findings.push(finding("no-leader", severity, "has no leader", action));
    }
    let cut_off = peers(cluster, member).filter(|peer| member.facts.links.get(&peer.id) == Some(&false));
    for peer in cut_off {
        let text = format!("cannot reach {}", peer.name);
        findings
            .push(Finding { peer: peer.name.clone(), ..finding("peer-unreachable", Warning, text, network) });
    }
    // A rolling restart costs one connection. If a peer has kept its own, the other peer is to blame.
    let losses = peers(cluster, member).filter_map(|peer| peer.facts.disconnects.get(&member.id).copied());
    if let Some(losses) = losses.reduce(f64::min).filter(|losses| *losses > 3.0) {
        let text = format!("its peers lost it {losses:.0} times within 15 minutes");
        let action = "Look for crashes, OOM kills, failed liveness probes and packet loss.";
        findings.push(finding("often-lost", Warning, text, action));
    }
    Some(findings)
}

/// A difference is reported at the end that has more of them.
pub(super) fn agreement(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    let own = member.differences.as_ref()?;
    let blames = |peer: &&SurveyedMember| {
        own.contains_key(&peer.id) && peer.differences.as_ref().is_none_or(|theirs| theirs.len() <= own.len())
    };
    let others: Vec<_> = cluster.members.iter().filter(blames).collect();
    let Some(first) = others.first() else { return FINE };
    let names: Vec<_> = others.iter().map(|peer| &*peer.name).collect();
    let text = format!("has other data than {}: {}", names.join(", "), own[&first.id]);
    let action = "Find out which data is correct, and replace the other members. See docs/recovery.md.";
    found("diverged", Critical, text, action)
}

pub(super) fn standby(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    let Replication { lag_seconds, has_stopped, is_breached } = member.facts.replication?;
    let action = "`standby status` has the reason. See docs/standby.md.";
    if is_breached {
        let text = "the old source has lost its fence, so two clusters may accept writes";
        found("fence-lost", Critical, text, action)
    } else if has_stopped {
        found("stopped", Critical, "the standby has stopped following its source", action)
    } else if lag_seconds > STANDBY_LAG_SECONDS {
        found("behind", Warning, format!("the standby is {} behind its source", time(lag_seconds)), action)
    } else {
        FINE
    }
}

/// Clients cause some errors in normal operation, as when a token expires.
pub(super) fn errors(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    let results = member.facts.results.as_ref()?;
    let all: f64 = results.values().sum();
    let of_server = "The member is overloaded, full or without a leader. Its log has the errors. See docs/troubleshooting.md.";
    let of_client = match member.is_learner {
        true => {
            "A learner refuses most requests. Promote it, or remove it from the load balancer and the clients' endpoints."
        }
        false => {
            "Look in the member's log for a client with an old password, missing permissions or invalid requests."
        }
    };
    let kinds = [(true, 0.05, Warning, of_server), (false, 0.25, Advice, of_client)];
    let findings = kinds.into_iter().filter_map(|(is_server, share, severity, action)| {
        let errors = results.iter().filter(|(code, _)| {
            !HARMLESS.contains(&code.as_str()) && SERVER_ERRORS.contains(&code.as_str()) == is_server
        });
        let failed: f64 = errors.clone().map(|(_, calls)| calls).sum();
        let (code, _) = errors.max_by(|a, b| a.1.total_cmp(b.1))?;
        let text = format!("{failed:.0} of {all:.0} recent requests failed, mostly with {code}");
        let id = if is_server { "server-errors" } else { "client-errors" };
        (failed >= (share * all).max(10.0)).then(|| finding(id, severity, text, action))
    });
    Some(findings.collect())
}

pub(super) fn lag(_: &ClusterFacts, member: &SurveyedMember) -> Found {
    let entries = member.lag?;
    if entries <= 0.0 {
        return FINE;
    }
    let text =
        format!("is more than {} s behind, by {}", CATCH_UP.as_secs(), count(entries, "entry", "entries"));
    let action =
        "Unless it is catching up after a restart, check its disk, its CPU and its link to the leader.";
    found("behind", Warning, text, action)
}

pub(super) fn elections(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    let changes = member.facts.elections?;
    // A rolling restart may move the leadership once for each voter.
    if changes <= voters(cluster).count().max(3) as f64 {
        return FINE;
    }
    let action = "Look for restarts, disk stalls, CPU throttling and packet loss. On slow links, raise --election-timeout.";
    found("frequent", Warning, format!("saw {changes:.0} leader changes within 15 minutes"), action)
}
