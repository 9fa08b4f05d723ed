//! Which chains may have a point, by the names alone. Where the names contradict each other, the user chooses.

use crate::catalog::Chain;
use crate::{Catalog, Error, Result, Target, times};

/// Two writers with right clocks see a revision within this many milliseconds of each other.
pub(crate) const LAG_MILLIS: i64 = 5000;
/// A writer saves a segment within this many milliseconds, even if nothing changes.
pub(crate) const SILENCE_MILLIS: i64 = 11 * 60_000;
/// The distances at which a lineage counts as a later one. The lineages of older versions are random.
pub(crate) const SUCCESSORS: std::ops::Range<u16> = 1..64;
pub(crate) const WRONG_CLOCK: &str =
    "the times contradict the order of the changes, so a clock is or was wrong";

impl Catalog {
    /// The chains that may have a target. There is at least one, and the most likely one is the first.
    pub(crate) fn candidates(&self, target: Target) -> Result<Vec<&Chain>> {
        match target {
            Target::Latest => self.chains_at(i64::MAX),
            Target::Time(time) => self.chains_at(time),
            Target::Revision(revision) => {
                let found: Vec<_> =
                    self.chains.iter().rev().filter(|chain| chain.has_revision(revision)).collect();
                if found.is_empty() { Err(self.outside(&format!("revision {revision}"))) } else { Ok(found) }
            }
        }
    }

    /// The route to a target in the most likely chain.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn route_to(&self, target: Target) -> Result<crate::catalog::Route> {
        self.candidates(target)?[0].route_to(target)
    }

    /// The chain that reaches closest to a time, and the chains that were written beside it or are ahead of it.
    fn chains_at(&self, time: i64) -> Result<Vec<&Chain>> {
        let mut begun: Vec<&Chain> = self.chains.iter().filter(|chain| chain.begin_time() <= time).collect();
        begun.sort_by_cached_key(|chain| (chain.last_time().min(time), chain.begin_time()));
        let best = begun
            .pop()
            .ok_or_else(|| self.outside(&format!("state of {} or earlier", times::format(time))))?;
        let begin = best.begin_time();
        let end = best.end();
        let mut found = vec![best];
        // The clock of the store does not depend on the writers. It only shows that a lineage has come later.
        let is_successor =
            |chain: &Chain| SUCCESSORS.contains(&chain.id.lineage().wrapping_sub(best.id.lineage()));
        for other in begun.into_iter().rev() {
            let is_related = other.id.has_lineage_of(best.id);
            let overlaps = other.last_time() > begin;
            let is_beside =
                overlaps && other.last_time() >= end.time.min(time).saturating_sub(SILENCE_MILLIS);
            // Users may have changed without a revision.
            let is_as_far = times::is_future(end.time) && other.end().revision == end.revision;
            if times::is_future(end.time) && !is_related {
                return Err(ambiguous(
                    "a chain ends in the future, so a clock is or was wrong",
                    &[other, best],
                ));
            } else if overlaps && other.id.cluster != best.id.cluster {
                return Err(ambiguous("two clusters were saved here at the same time", &[other, best]));
            } else if is_beside || (is_related && (other.end().revision > best.first_revision() || is_as_far))
            {
                found.push(other);
            } else if is_successor(other) && other.written > best.written {
                return Err(ambiguous(WRONG_CLOCK, &[other, best]));
            }
        }
        Ok(found)
    }

    fn outside(&self, what: &str) -> Error {
        let ranges = self.ranges();
        let first = ranges.first().map(|range| format!(": it begins with {}", range.from));
        let last = ranges
            .iter()
            .map(|range| range.to)
            .max_by_key(|to| to.time)
            .map(|to| format!(" and ends with {to}"));
        Error::Invalid(format!(
            "the backup has no {what}{}{}; `backup list` shows what it has",
            first.unwrap_or_default(),
            last.unwrap_or_default()
        ))
    }
}

pub(crate) fn ambiguous(what: &str, chains: &[&Chain]) -> Error {
    let describe = |chain: &&Chain| {
        format!("{} (cluster {:x}, until {})", chain.id, chain.id.cluster, times::format(chain.last_time()))
    };
    let list: Vec<String> = chains.iter().map(describe).collect();
    Error::Ambiguous { reason: what.to_owned(), chains: list.join(", ") }
}

/// Of the candidates for the newest state, which have one history, the chain with the highest revision.
pub(crate) fn furthest<'a>(chains: &[&'a Chain]) -> Result<&'a Chain> {
    let newest = chains[0];
    let order =
        |chain: &&Chain| (chain.end().revision, !times::is_future(chain.last_time()), chain.last_time());
    let furthest = chains.iter().copied().max_by_key(order).unwrap_or(newest);
    let is_later =
        newest.last_time() - furthest.last_time() > LAG_MILLIS && newest.written > furthest.written;
    // Within a lineage the revisions never descend, so clocks do not matter. A store that is a directory has only
    // the writer's clock.
    match is_later && !newest.id.has_lineage_of(furthest.id) {
        true => Err(ambiguous("a later chain ends with an earlier revision", &[furthest, newest])),
        false => Ok(furthest),
    }
}
