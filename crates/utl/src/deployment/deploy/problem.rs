//! The findings of `check cluster` that a change of a host can cause or repair, and which member is at fault.
//!
//! The other findings come from load, from clients, or from the rollout itself, such as elections and differing
//! versions.

use serde_json::Value;

/// The checks that find a member full, each with the variable that sets its limit.
const LIMITS: [(&str, &str); 3] = [
    ("quota", "ETCD_QUOTA_BACKEND_BYTES"),
    ("memory", "ETCD_MEMORY_LIMIT_BYTES"),
    ("disk", "ETCD_DISK_RESERVE_BYTES"),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ProblemKind {
    /// A new connection to this peer fails.
    Handshake(String),
    /// The member cannot use a TLS file, or has a certificate outside its dates.
    TlsFile,
    Divergence,
    /// An alarm, by its text. It holds for the cluster, whichever member has raised it.
    Alarm(String),
    /// The member is at the limit that this variable sets. Only the next write may raise the alarm.
    Full(&'static str),
}

#[derive(Clone, Debug)]
pub(super) struct Problem {
    /// Empty for an alarm.
    pub(super) member: String,
    pub(super) kind: ProblemKind,
    pub(super) text: String,
}

impl Problem {
    /// Reads the JSON of `check cluster`.
    pub(super) fn list(report: &Value) -> Vec<Self> {
        let mut problems = Vec::new();
        for finding in report["findings"].as_array().into_iter().flatten() {
            let Some(kind) = kind(finding) else { continue };
            let text = field(finding, "text");
            if let ProblemKind::Alarm(_) = kind {
                problems.push(Self { member: String::new(), kind, text: text.to_owned() });
                continue;
            }
            for member in finding["members"].as_array().into_iter().flatten().filter_map(Value::as_str) {
                problems.push(Self {
                    member: member.to_owned(),
                    kind: kind.clone(),
                    text: format!("{member}: {text}"),
                });
            }
        }
        problems
    }

    /// The text may differ, because it has times and sizes.
    pub(super) fn is_in(&self, problems: &[Self]) -> bool {
        problems.iter().any(|other| other.member == self.member && other.kind == self.kind)
    }

    /// The members whose hosts may be the cause.
    pub(super) fn members(&self) -> Vec<&str> {
        match &self.kind {
            ProblemKind::Handshake(peer) => vec![&self.member, peer],
            ProblemKind::Alarm(_) => Vec::new(),
            _ => vec![&self.member],
        }
    }

    /// The members that are certainly at fault. Either end can make a handshake fail, so an end counts only if its
    /// handshakes with another peer fail, too.
    pub(super) fn culprits(&self, problems: &[Self]) -> Vec<&str> {
        let mut members = self.members();
        if let [one, other] = members[..] {
            let fails_elsewhere = |end: &str| {
                let mut pairs = problems.iter().map(Self::members).filter(|pair| pair.contains(&end));
                pairs.any(|pair| pair.iter().any(|peer| ![one, other].contains(peer)))
            };
            members.retain(|end| fails_elsewhere(end));
        }
        members
    }
}

fn field<'a>(finding: &'a Value, name: &str) -> &'a str {
    finding[name].as_str().unwrap_or_default()
}

fn kind(finding: &Value) -> Option<ProblemKind> {
    let is_critical = finding["severity"] == "critical";
    match (field(finding, "check"), field(finding, "id")) {
        ("alarms", _) => Some(ProblemKind::Alarm(field(finding, "text").to_owned())),
        ("agreement", _) => Some(ProblemKind::Divergence),
        ("certificates", "peer-handshake-fails") => {
            Some(ProblemKind::Handshake(field(finding, "peer").to_owned()))
        }
        ("certificates", "expired" | "not-yet-valid" | "reload-fails") => Some(ProblemKind::TlsFile),
        ("certificates", "") => kind_by_text(field(finding, "text"), is_critical),
        (check, _) => LIMITS
            .iter()
            .find(|(name, _)| is_critical && *name == check)
            .map(|(_, variable)| ProblemKind::Full(variable)),
    }
}

/// A finding of 0.2.0 has no id, so only its text tells what is wrong with the certificates.
fn kind_by_text(text: &str, is_critical: bool) -> Option<ProblemKind> {
    let peer = text.strip_prefix("a new connection to ").and_then(|rest| rest.split_once(" fails: "));
    let is_outdated = is_critical && (text.contains(" ago, at ") || text.contains(" is not valid before "));
    let is_unusable = is_outdated || text.starts_with("cannot use its changed TLS files");
    peer.map(|(peer, _)| ProblemKind::Handshake(peer.to_owned()))
        .or(is_unusable.then_some(ProblemKind::TlsFile))
}

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn decode_problems(bytes: &[u8]) {
    let problems = Problem::list(&serde_json::from_slice(bytes).unwrap_or_default());
    assert!(
        problems.iter().all(|problem| problem.is_in(&problems) && problem.culprits(&problems).len() <= 2)
    );
}

#[cfg(test)]
mod tests {
    use diagnosis::{Certificate, ClusterFacts, Presence, Share, SurveyedMember};

    use super::*;

    const DAY: i64 = 86_400;

    /// The problems of the members a, b and c, whose ids are 0, 1 and 2.
    fn problems(edit: impl FnOnce(&mut [SurveyedMember])) -> Vec<Problem> {
        let mut cluster = ClusterFacts::default();
        for (id, name) in (0..).zip(["a", "b", "c"]) {
            let mut member = SurveyedMember {
                id,
                name: name.to_owned(),
                presence: Presence::Responds,
                ..SurveyedMember::default()
            };
            member.facts.now = 100 * DAY;
            member.facts.certificates = Some(Vec::new());
            cluster.members.push(member);
        }
        edit(&mut cluster.members);
        let mut report = diagnosis::diagnose(&cluster);
        let problems = Problem::list(&diagnosis::json(&report));

        for finding in &mut report.findings {
            finding.id.clear();
            finding.peer.clear();
        }
        let without_ids = Problem::list(&diagnosis::json(&report));
        assert_eq!(format!("{without_ids:?}"), format!("{problems:?}"), "the report of 0.2.0");
        problems
    }

    fn certificate(first_day: i64, last_day: i64) -> Option<Vec<Certificate>> {
        let source = "--peer-cert-file".to_owned();
        let subject = "a".to_owned();
        Some(vec![Certificate {
            source,
            subject,
            not_before: first_day * DAY,
            not_after: last_day * DAY,
            is_spare: false,
        }])
    }

    #[test]
    fn only_findings_that_a_change_of_a_host_causes_are_problems() {
        let kinds = |edit: &dyn Fn(&mut SurveyedMember)| {
            Vec::from_iter(problems(|members| edit(&mut members[0])).into_iter().map(|problem| problem.kind))
        };
        let handshake = kinds(&|a| a.facts.handshake_errors = [(1, "alert".to_owned())].into());
        assert_eq!(handshake, [ProblemKind::Handshake("b".to_owned())]);
        assert_eq!(
            kinds(&|a| a.facts.reload_errors = Some(vec!["no key".to_owned()])),
            [ProblemKind::TlsFile]
        );
        assert_eq!(kinds(&|a| a.facts.certificates = certificate(0, 99)), [ProblemKind::TlsFile]);
        assert_eq!(kinds(&|a| a.facts.certificates = certificate(101, 200)), [ProblemKind::TlsFile]);
        assert_eq!(
            kinds(&|a| a.differences = Some([(1, "hashes".to_owned())].into())),
            [ProblemKind::Divergence]
        );
        assert_eq!(
            kinds(&|a| a.facts.quota = Some(Share { used: 2.0, limit: 1.0 })),
            [ProblemKind::Full(LIMITS[0].1)]
        );
        let harmless = kinds(&|a| {
            a.facts.certificates = certificate(0, 101);
            a.facts.rejections = Some((50.0, "expired".to_owned()));
            a.facts.quota = Some(Share { used: 9.0, limit: 10.0 });
            a.facts.elections = Some(9.0);
            a.lag = Some(9.0);
        });
        assert_eq!(harmless, []);
    }

    #[test]
    fn the_end_that_also_fails_with_another_peer_is_at_fault() {
        let cases: [(&[(usize, u64)], &str); 4] = [
            (&[(0, 1), (0, 2)], "a"),
            (&[(1, 0), (2, 0)], "a"),
            (&[(0, 1), (1, 0)], ""),
            (&[(0, 1), (1, 2), (2, 0)], "abc"),
        ];
        for (failures, expected) in cases {
            let problems = problems(|members| {
                for (from, to) in failures {
                    members[*from].facts.handshake_errors.insert(*to, "alert".to_owned());
                }
            });
            let culprits = std::collections::BTreeSet::from_iter(
                problems.iter().flat_map(|problem| problem.culprits(&problems)),
            );
            assert_eq!(String::from_iter(culprits), expected, "{failures:?}");
        }
    }
}
