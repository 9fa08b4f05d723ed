//! Certificates that stop new connections, now or soon. Open connections hide these faults until a restart.

use api::etcdrs::v1::Finding;
use api::etcdrs::v1::finding::Severity::{self, Advice, Critical, Warning};

use super::{Found, finding, grade, peers, unchecked};
use crate::facts::{Certificate, Check, ClusterFacts, MemberFacts, SurveyedMember};
use crate::units::{DAY, count, time};

/// An operator who tries a wrong file causes fewer in a minute.
const REJECTIONS: f64 = 10.0;

pub(super) fn certificates(cluster: &ClusterFacts, member: &SurveyedMember) -> Found {
    let facts = &member.facts;
    let mut findings: Vec<_> =
        facts.certificates.as_ref()?.iter().filter_map(|one| validity(facts, one)).collect();
    findings.extend(facts.client_certificates.iter().filter_map(|one| client(one, facts.now)));
    for error in facts.reload_errors.iter().flatten() {
        let text = format!("cannot use its changed TLS files, so its next start fails: {error}");
        let action = "Repair the files. Until then, the member keeps the previous ones.";
        findings.push(finding("reload-fails", Warning, text, action));
    }
    if facts.reload_errors.is_none() && !member.gaps.contains_key(&Check::Certificates) {
        findings.push(unchecked(&member.why_unknown));
    }
    for peer in peers(cluster, member) {
        findings.extend(facts.handshake_errors.get(&peer.id).map(|error| {
            let action = "Check the peer certificates and CAs of both. Restart neither until then.";
            let text = format!("a new connection to {} fails: {error}", peer.name);
            Finding { peer: peer.name.clone(), ..finding("peer-handshake-fails", Warning, text, action) }
        }));
    }
    if let Some((rejections, reason)) = facts.rejections.as_ref().filter(|(rejections, _)| *rejections > 0.0)
    {
        let severity = if *rejections >= REJECTIONS { Warning } else { Advice };
        let certificates = count(*rejections, "client certificate", "client certificates");
        let text = format!("rejected {certificates} in the last minute: {reason}");
        let action = "`rejected connection` in its log has the client's address. Renew that certificate, or stop the client.";
        findings.push(finding("clients-rejected", severity, text, action));
    }
    Some(findings)
}

fn validity(facts: &MemberFacts, certificate: &Certificate) -> Option<Finding> {
    let Certificate { source, subject, not_before, not_after, is_spare } = certificate;
    let left = *not_after as f64 - facts.now as f64;
    let age = facts.now as f64 - *not_before as f64;
    let name = format!("the certificate {subject:?} in {source}");
    if age < 0.0 && !is_spare {
        let text = format!("{name} is not valid before {}", tls::date(*not_before));
        let action = "Check the clocks of this host and of the CA.";
        return Some(finding("not-yet-valid", Critical, text, action));
    }
    let severity = urgency(left)?;
    let when = when(left);
    let text = format!("{name} {when}, at {}", tls::date(*not_after));
    // A short-lived certificate always expires soon. It is a problem when its renewal is overdue.
    let is_rotated = (age + 1.0 < facts.uptime_seconds || age + left < DAY) && left > (age + left) / 5.0;
    Some(if *is_spare {
        let action = "Remove this CA from the bundle, or renew it if it is still in use.";
        finding("spare-ca", Advice, text, action)
    } else if is_rotated {
        let action = "It is short-lived, so make sure that it is renewed automatically.";
        finding("short-lived", Advice, text, action)
    } else {
        let id = if left > 0.0 { "expiring" } else { "expired" };
        let action = "Renew it. New connections fail once it has expired. See docs/security.md.";
        finding(id, severity, text, action)
    })
}

/// The finding for the certificate of a connected client.
fn client(certificate: &Certificate, now: i64) -> Option<Finding> {
    let severity = client_severity(certificate, now)?;
    let Certificate { subject, not_after, .. } = certificate;
    let when = when(*not_after as f64 - now as f64);
    let text = format!(
        "a client is connected with the certificate {subject:?}, which {when}, at {}",
        tls::date(*not_after)
    );
    let action = match severity {
        Advice => "It is short-lived, so make sure that it is renewed automatically.",
        _ => {
            "Renew it, unless that is done, and restart that client. It cannot reconnect with an expired certificate."
        }
    };
    Some(finding("client-expiring", severity, text, action))
}

/// A short-lived certificate never fails the check, and gets advice only on its last day, if it had a whole day.
pub(crate) fn client_severity(certificate: &Certificate, now: i64) -> Option<Severity> {
    let left = certificate.not_after as f64 - now as f64;
    let lifetime = certificate.not_after as f64 - certificate.not_before as f64;
    match certificate.is_short_lived() {
        true => (lifetime >= DAY && (0.0..=DAY).contains(&left)).then_some(Advice),
        // The client may have a renewed file, which only its next connection shows.
        false => urgency(left).map(|_| Warning),
    }
}

/// cert-manager renews a certificate of 90 days when 30 are left.
fn urgency(seconds_left: f64) -> Option<Severity> {
    grade(-seconds_left, -21.0 * DAY, -3.0 * DAY)
}

fn when(seconds_left: f64) -> String {
    match seconds_left > 0.0 {
        true => format!("expires in {}", time(seconds_left)),
        false => format!("expired {} ago", time(-seconds_left)),
    }
}
