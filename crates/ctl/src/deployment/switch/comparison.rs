//! Compares the data of the stopped members, and chooses the source of a switch.
//!
//! A log's position does not prove its data: etcd 3.5.0 to 3.5.2 could skip entries, and a restore begins another log. So the
//! source is the member with the most up-to-date log in a majority that agrees. That log has every committed entry.

use std::collections::{BTreeMap, BTreeSet};

use datadir::MemberRecord;

use super::check::{DataFacts, HistoryHash, LogFacts};
use super::record::initial_cluster;

/// A member whose log can be read.
#[derive(Debug)]
pub(super) struct Candidate<'a> {
    pub(super) name: &'a str,
    pub(super) log: LogFacts,
    /// The hashes at the [wanted](Self::wanted_revisions) revisions, unless those are compacted.
    pub(super) hashes: BTreeMap<i64, HistoryHash>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Choice {
    /// An index of the candidates.
    pub(super) source: usize,
    /// The highest revision that the majority has committed.
    pub(super) revision: i64,
    pub(super) warnings: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Agrees,
    Unknown,
    Diverged,
    OtherLife,
}

impl Verdict {
    const fn is_conflict(self) -> bool {
        matches!(self, Self::Diverged | Self::OtherLife)
    }

    fn sentence(self, one: &str, other: &str) -> Option<String> {
        Some(match self {
            Self::Agrees => return None,
            Self::Unknown => format!("the data of {one} cannot be compared with the data of {other}"),
            Self::Diverged => format!("the data of {one} differs from the data of {other}"),
            Self::OtherLife => format!(
                "{one} and {other} belong to different lives of the cluster, as before and after a restore"
            ),
        })
    }
}

impl Candidate<'_> {
    /// The earlier revisions at which this member's hash is needed.
    pub(super) fn wanted_revisions(&self, all: &[Self]) -> BTreeSet<i64> {
        let common = all.iter().filter_map(|other| self.common_revision(other).ok());
        common.filter(|revision| self.hash(*revision).is_none()).collect()
    }

    /// The voters that its data lists.
    fn voters(&self) -> impl Iterator<Item = &MemberRecord> {
        self.log.data.iter().flat_map(|data| &data.provenance.members).filter(|member| !member.is_learner)
    }

    fn hash(&self, revision: i64) -> Option<HistoryHash> {
        let newest = self.log.data.as_ref().filter(|data| data.newest.1 == revision);
        newest.map(|data| data.hash).or_else(|| self.hashes.get(&revision).copied())
    }

    /// The error is the verdict if no hash is needed for it.
    fn common_revision(&self, other: &Self) -> Result<i64, Verdict> {
        let (ours, theirs) = self.log.data.as_ref().zip(other.log.data.as_ref()).ok_or(Verdict::Unknown)?;
        if ours.provenance.is_other_life(&theirs.provenance) {
            return Err(Verdict::OtherLife);
        }
        // The leader of a later term may have replaced the entries that were not committed.
        let state = |data: &DataFacts, is_earlier| if is_earlier { data.committed } else { data.newest };
        let ours = state(ours, self.log.term < other.log.term);
        let theirs = state(theirs, other.log.term < self.log.term);
        let lacks_writes = |one: (u64, i64), other: (u64, i64)| one.0 >= other.0 && one.1 < other.1;
        if lacks_writes(ours, theirs) || lacks_writes(theirs, ours) {
            return Err(Verdict::Diverged);
        }
        Ok(ours.1.min(theirs.1))
    }

    fn compare(&self, other: &Self) -> Verdict {
        match self.common_revision(other).map(|revision| self.hash(revision).zip(other.hash(revision))) {
            Err(verdict) => verdict,
            Ok(Some((ours, theirs))) if ours == theirs => Verdict::Agrees,
            Ok(Some((ours, theirs))) if ours.compact_revision == theirs.compact_revision => Verdict::Diverged,
            Ok(_) => Verdict::Unknown,
        }
    }
}

/// The error says why no majority of the voters agrees.
pub(super) fn choose(candidates: &[Candidate<'_>], voters: usize) -> Result<Choice, String> {
    if 2 * candidates.len() <= voters {
        return Err("no majority of the logs can be read, so writes may be lost".to_owned());
    }
    let all = || 0..candidates.len();
    let verdict = |one: usize, other: usize| {
        if one == other { Verdict::Agrees } else { candidates[one].compare(&candidates[other]) }
    };
    let sentence =
        |one: usize, other: usize| verdict(one, other).sentence(candidates[one].name, candidates[other].name);
    // A member that lags agrees with both sides of a later divergence, so its vote decides nothing.
    let votes = |one| {
        let verdicts = || all().map(|other| verdict(one, other));
        (
            verdicts().filter(|it| !it.is_conflict()).count(),
            verdicts().filter(|it| *it == Verdict::Agrees).count(),
        )
    };
    let winner = |one| all().find(|other| verdict(one, *other).is_conflict() && votes(*other) > votes(one));
    let majority: Vec<usize> = all().filter(|one| winner(*one).is_none()).collect();
    let is_united =
        majority.iter().all(|one| majority.iter().all(|other| !verdict(*one, *other).is_conflict()));
    let position = |one: &usize| {
        let log = &candidates[*one].log;
        (log.term, log.index, log.data.as_ref().map(|data| data.newest))
    };
    let Some(source) =
        majority.iter().copied().max_by_key(position).filter(|_| is_united && 2 * majority.len() > voters)
    else {
        let pairs = all().flat_map(|one| all().skip(one).map(move |other| (one, other)));
        let conflicts = pairs.filter(|(one, other)| verdict(*one, *other).is_conflict());
        let sentences: Vec<String> = conflicts.filter_map(|(one, other)| sentence(one, other)).collect();
        return Err(format!("no majority of the members agrees: {}", sentences.join("; ")));
    };
    // After `--force-new-cluster`, the former members have no vote on the survivor's data. Nothing tells which life is newer.
    let urls = |one: usize| BTreeSet::from_iter(candidates[one].voters().flat_map(|voter| &voter.peer_urls));
    let has_other_voters = |one: usize| !urls(one).is_empty() && urls(one) != urls(source);
    if let Some(one) = all().find(|one| verdict(*one, source) == Verdict::OtherLife && has_other_voters(*one))
    {
        let name = candidates[one].name;
        return Err(format!(
            "{}, and have different voters. If the data of {name} counts, name only the hosts of {}. Otherwise move its \
             data directory aside, and repeat the command",
            sentence(one, source).unwrap_or_default(),
            initial_cluster(candidates[one].voters())
        ));
    }
    let warning = |one: usize| match winner(one) {
        Some(other) => Some(format!(
            "{} is outvoted, and gets the data of the majority: {}",
            candidates[one].name,
            sentence(one, other)?
        )),
        None => sentence(one, source),
    };
    let committed = majority.iter().filter_map(|one| Some(candidates[*one].log.data.as_ref()?.committed.1));
    Ok(Choice {
        source,
        revision: committed.max().unwrap_or(0),
        warnings: all().filter_map(warning).collect(),
    })
}

#[cfg(test)]
mod tests {
    use datadir::Provenance;

    use super::*;

    /// A member whose log ends at `index`, and whose history has one hash for each revision from 1 on.
    #[derive(Clone)]
    struct Member {
        log: LogFacts,
        history: Vec<u32>,
    }

    fn member(term: u64, index: u64, history: &[u32]) -> Member {
        let newest = (index, history.len().try_into().unwrap());
        let hash = HistoryHash { hash: *history.last().unwrap(), compact_revision: -1 };
        let data = DataFacts { provenance: Provenance::default(), committed: newest, newest, hash };
        Member { log: LogFacts { term, index, data: Some(data) }, history: history.to_owned() }
    }

    impl Member {
        fn with(mut self, change: impl FnOnce(&mut DataFacts)) -> Self {
            change(self.log.data.as_mut().unwrap());
            self
        }
    }

    /// The name of the source and the warnings, or the refusal.
    fn outcome(members: &[&Member], voters: usize) -> String {
        let named = members.iter().zip(["a", "b", "c", "d", "e"]);
        let mut candidates: Vec<_> = named
            .map(|(member, name)| Candidate { name, log: member.log.clone(), hashes: BTreeMap::new() })
            .collect();
        for (index, member) in members.iter().enumerate() {
            for revision in candidates[index].wanted_revisions(&candidates) {
                let hash = member.history[usize::try_from(revision - 1).unwrap()];
                candidates[index]
                    .hashes
                    .insert(revision, HistoryHash { hash, ..member.log.data.as_ref().unwrap().hash });
            }
        }
        choose(&candidates, voters)
            .map_or_else(|error| error, |it| format!("{} {:?}", candidates[it.source].name, it.warnings))
    }

    /// Regression: one diverged member had the longest log, and its data replaced that of two healthy ones.
    #[test]
    fn a_majority_outvotes_a_diverged_member_with_a_longer_log() {
        let (healthy, behind) = (member(2, 9, &[1, 2, 3]), member(2, 5, &[1]));
        for diverged in
            [member(3, 10, &[1, 2, 7]), member(2, 12, &[1, 7, 8, 9]), member(2, 9, &[1]), member(3, 10, &[1])]
        {
            let found = outcome(&[&healthy, &healthy, &diverged], 3);
            assert!(found.starts_with("b [\"c is outvoted"), "{found}");
            let found = outcome(&[&healthy, &healthy, &diverged, &behind, &behind], 5);
            assert!(found.starts_with("b [\"c is outvoted"), "{found}");
            for members in [&[&healthy, &diverged][..], &[&healthy, &diverged, &behind]] {
                assert_eq!(
                    outcome(members, 3),
                    "no majority of the members agrees: the data of a differs from the data of b"
                );
            }
        }
    }

    #[test]
    fn lag_and_entries_that_were_never_committed_are_no_divergence() {
        let leader = member(3, 9, &[1, 2, 3]);
        let deposed = member(2, 12, &[1, 2, 7, 8]).with(|data| data.committed = (6, 2));
        assert_eq!(outcome(&[&leader, &deposed], 3), "a []");
        assert_eq!(outcome(&[&member(3, 8, &[1, 2]), &leader, &member(1, 2, &[1])], 3), "b []");
        assert!(outcome(&[&leader], 2).starts_with("no majority of the logs can be read"));
    }

    #[test]
    fn members_that_cannot_be_compared_cause_only_a_warning() {
        let leader = member(3, 9, &[1, 2, 3]).with(|data| data.hash.compact_revision = 2);
        let mut old_release = member(3, 8, &[1]);
        old_release.log.data = None;
        for other in [old_release, member(3, 8, &[7, 8])] {
            assert_eq!(
                outcome(&[&leader, &other], 3),
                r#"a ["the data of b cannot be compared with the data of a"]"#
            );
        }
    }

    /// Regression: the members that `--force-new-cluster` had removed outvoted the survivor, and its later writes were lost.
    #[test]
    fn former_members_do_not_outvote_a_life_with_other_voters() {
        let with_voters = |names: &[&str], forced_mark| {
            let voter = |name: &&str| {
                let mut voter = MemberRecord::default();
                (voter.name, voter.peer_urls) = ((*name).to_owned(), vec![format!("http://{name}")]);
                voter
            };
            member(2, 9, &[1]).with(|data| {
                data.provenance.members = names.iter().map(voter).collect();
                data.provenance.forced_mark = forced_mark;
            })
        };
        let former = with_voters(&["a", "b", "c"], 0);
        let found = outcome(&[&with_voters(&["a"], 1), &former, &former], 3);
        assert!(found.contains("If the data of a counts, name only the hosts of a=http://a."), "{found}");
        // One member has missed a restore, and another one has missed the growth of its cluster.
        let found = outcome(&[&with_voters(&["c", "b", "a"], 1), &former, &former], 3);
        assert!(found.starts_with("c [\"a is outvoted"), "{found}");
        assert_eq!(outcome(&[&with_voters(&["a"], 0), &former, &former], 3), "c []");
    }

    #[test]
    fn the_log_of_another_life_counts_for_nothing() {
        let restored = member(0, 0, &[1, 2]).with(|data| data.provenance.cluster_id = 1).with(|data| {
            data.provenance.incarnations.insert(1, 1);
        });
        let changes: [fn(&mut DataFacts); 4] = [
            |data| data.provenance.cluster_id = 2,
            |data| data.provenance.start = 2,
            |data| data.provenance.forced_mark = 2,
            |data| data.provenance.incarnations = BTreeMap::from([(1, 2)]),
        ];
        let same =
            member(5, 90, &[1, 2, 3]).with(|data| data.provenance.incarnations = BTreeMap::from([(2, 2)]));
        assert_eq!(outcome(&[&restored, &restored, &same], 3), "c []");
        for change in changes {
            let old = same.clone().with(change);
            let found = outcome(&[&restored, &restored, &old], 3);
            assert!(found.starts_with("b [\"c is outvoted") && found.contains("different lives"), "{found}");
            assert!(outcome(&[&restored, &old], 3).starts_with("no majority of the members agrees"));
        }
    }
}
