//! The fuzz target for what members send.

use crate::{ClusterFacts, MemberFacts, Scrape, SurveyedMember, diagnose};

/// Diagnoses two members, one of which has sent these bytes as facts, and one as metrics.
pub fn facts(bytes: &[u8]) {
    let mut members = [1, 2].map(|id| SurveyedMember { id, is_voter: true, ..SurveyedMember::default() });
    members[0].facts = MemberFacts::decode(bytes).unwrap_or_default();
    let [before, after] =
        [&bytes[..bytes.len() / 2], bytes].map(|page| Scrape::parse(&String::from_utf8_lossy(page)));
    after.describe(&before, 5.0, &mut members[1]);
    let report = diagnose(&ClusterFacts { members: members.into(), ..ClusterFacts::default() });
    assert!(report.findings.is_sorted_by(|a, b| a.severity >= b.severity));
    assert!(report.findings.iter().all(|finding| !report.passed.contains(&finding.check)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_mutated_seeds_violate_no_invariant() {
        testing::smoke::run("diagnosis_facts", facts);
    }
}
