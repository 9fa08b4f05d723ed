//! Certificates that stop new connections, now or soon. Open connections hide these faults until a restart.

use api::etcdrs::v1::Finding;
use api::etcdrs::v1::finding::Severity::{Advice, Critical, Warning};

use super::{Found, finding, grade, peers, unchecked};
use crate::facts::{Certificate, Check, ClusterFacts, MemberFacts, SurveyedMember};
use crate::units::{DAY, count, time};

/// An operator who tries a wrong file causes fewer in a minute.
const REJECTIONS: f64 = 10.0;

pub(super) fn certificates(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    let facts = &member.facts;
    let mut findings: Vec<_> =
        facts.certificates.as_ref()?.iter().filter_map(|one| validity(facts, one)).collect();
    for error in facts.reload_errors.iter().flatten() {
        let text = format!("cannot use its changed TLS files, so its next start fails: {error}");
        findings.push(finding(
            Warning,
            text,
            "Repair the files. Until then, the member keeps the previous ones.",
        ));
    }
    if facts.reload_errors.is_none() && !member.gaps.contains_key(&Check::Certificates) {
        findings.push(unchecked(&member.why_unknown));
    }
    for peer in peers(cluster, member) {
        findings.extend(facts.handshake_errors.get(&peer.id).map(|error| {
            let action = "Check the peer certificates and CAs of both. Restart neither until then.";
            finding(Warning, format!("a new connection to {} fails: {error}", peer.name), action)
        }));
    }
    if let Some((rejections, reason)) = facts.rejections.as_ref().filter(|(rejections, _)| *rejections > 0.0)
    {
        findings.push(finding(
            if *rejections >= REJECTIONS { Warning } else { Advice },
            format!("rejected {} in the last minute: {reason}", count(*rejections, "client certificate", "client certificates")),
            "`rejected connection` in its log has the client's address. Renew that certificate, or stop the client.",
        ));
    }
    Some(findings)
}

fn validity(facts: &MemberFacts, certificate: &Certificate) -> Option<Finding> {
    let Certificate { source, subject, not_before, not_after, is_spare } = certificate;
    let (left, age) = (*not_after as f64 - facts.now as f64, facts.now as f64 - *not_before as f64);
    let name = format!("the certificate {subject:?} in {source}");
    if age < 0.0 && !is_spare {
        let text = format!("{name} is not valid before {}", tls::date(*not_before));
        return Some(finding(Critical, text, "Check the clocks of this host and of the CA."));
    }
    // cert-manager renews a certificate of 90 days when 30 are left.
    let severity = grade(-left, -21.0 * DAY, -3.0 * DAY)?;
    let when = if left > 0.0 {
        format!("expires in {}", time(left))
    } else {
        format!("expired {} ago", time(-left))
    };
    let text = format!("{name} {when}, at {}", tls::date(*not_after));
    // A short-lived certificate always expires soon. It is a problem when its renewal is overdue.
    let is_rotated = (age + 1.0 < facts.uptime_seconds || age + left < DAY) && left > (age + left) / 5.0;
    Some(if *is_spare {
        finding(Advice, text, "Remove this CA from the bundle, or renew it if it is still in use.")
    } else if is_rotated {
        finding(Advice, text, "It is short-lived, so make sure that it is renewed automatically.")
    } else {
        finding(severity, text, "Renew it. New connections fail once it has expired. See docs/security.md.")
    })
}
