//! Other clusters that are saved to the same location, such as a copy with the settings of production.
//!
//! A location has one cluster at a time. A restore takes a later cluster for the successor of an earlier one, unless their
//! chains overlap. So the later of two clusters that overlap is refused. It then neither writes nor deletes, and the
//! overlap stays.
//!
//! A standby is never refused, also after its promotion. It continues the history of its source, and overlaps that cluster
//! in a migration, when the source follows it in turn, or when the source returns before it is fenced.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::Chain;
use crate::choice::{LAG_MILLIS, SILENCE_MILLIS, SUCCESSORS};
use crate::name::ChainId;
use crate::{Catalog, Error, Result};

/// What a listing shows of other clusters.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Neighbours {
    /// The clusters that are still saved beside this one.
    pub(super) writers: BTreeSet<u64>,
    /// Whether a cluster was saved until shortly before this one. An idle writer is silent for minutes, and meanwhile its
    /// cluster looks like one that a restore has replaced.
    pub(super) is_uncertain: bool,
    /// Each refused cluster, with an earlier one that it overlaps.
    refused: BTreeMap<u64, u64>,
}

impl Neighbours {
    /// `own` is the open chain of this process.
    pub(super) fn find(outline: &Catalog, own: Option<ChainId>, now: i64) -> Self {
        let mut found = Self { refused: refused(&outline.chains), ..Self::default() };
        let Some(own) = outline.chains.iter().find(|chain| Some(chain.id) == own) else { return found };
        let others = outline.chains.iter().filter(|it| it.id.cluster != own.id.cluster);
        let recent: Vec<_> = others.filter(|it| it.last_time() > now - SILENCE_MILLIS).collect();
        found.writers.extend(recent.iter().filter(|it| overlap(it, own)).map(|it| it.id.cluster));
        found.is_uncertain = recent.iter().any(|it| !found.writers.contains(&it.id.cluster));
        found
    }

    /// Fails with [`Error::Invalid`] if a cluster must not be saved here.
    pub(super) fn admit(&self, cluster: u64, location: &str) -> Result<()> {
        self.refused.get(&cluster).map_or(Ok(()), |earlier| {
            Err(Error::Invalid(format!(
                "{location} is the backup of cluster {earlier:x}, which was still saved there after this cluster, \
                 {cluster:x}, had begun; give this cluster its own location"
            )))
        })
    }
}

fn refused(chains: &[Chain]) -> BTreeMap<u64, u64> {
    // A cluster may begin a new chain at any time, so its first chain says when it came.
    let mut firsts = BTreeMap::new();
    for chain in chains {
        let first = firsts.entry(chain.id.cluster).or_insert(chain);
        if precedes(chain, first) {
            *first = chain;
        }
    }
    let pairs = chains.iter().flat_map(|early| chains.iter().map(move |late| (early, late)));
    let clusters = pairs.filter_map(|(early, late)| {
        let (first, second) = (early.id.cluster, late.id.cluster);
        (first != second && precedes(firsts[&first], firsts[&second]) && overlap(early, late))
            .then_some((second, first))
    });
    clusters.collect()
}

/// Whether one chain began before another. The lineages still show that after the retention has deleted the beginnings.
fn precedes(one: &Chain, other: &Chain) -> bool {
    let leads =
        |from: &Chain, to: &Chain| SUCCESSORS.contains(&to.id.lineage().wrapping_sub(from.id.lineage()));
    leads(one, other) || (!leads(other, one) && (one.begin_time(), one.id) < (other.begin_time(), other.id))
}

/// Whether the earlier of two chains went on after the later one had begun.
fn overlap(one: &Chain, other: &Chain) -> bool {
    let (early, late) = if precedes(one, other) { (one, other) } else { (other, one) };
    let millis = early.last_time().saturating_sub(late.begin_time());
    // A writer needs a moment to notice the fence of a promotion, but saves no revision that the successor lacks.
    let is_handover = millis <= LAG_MILLIS && early.end().revision <= late.first_revision();
    // The clocks of two writers may differ, and an upload may be late. So the names and the store must agree.
    millis > 0 && early.written >= late.first_written && !is_handover
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::CatalogBuilder;
    use crate::listed::{Listed, Stamp};
    use crate::name::{Kind, Name};

    /// The cluster, the lineage, the first and the last second, the only revision, and how far the writer's clock is ahead.
    type Saved = (u64, u16, [i64; 2], i64, i64);

    fn outline(chains: &[Saved]) -> Catalog {
        let mut builder = CatalogBuilder::default();
        for &(cluster, lineage, seconds, last, ahead) in chains {
            let (chain, [since, until]) =
                (ChainId::in_lineage(cluster, lineage), seconds.map(|it| it * 1000));
            let snapshot = Name { chain, start: last, last, since, until: since, kind: Kind::Snapshot };
            for name in [snapshot, Name { until, kind: Kind::Segment, ..snapshot }] {
                builder.add(
                    Listed::new(name.to_string(), 1, name.until - ahead * 1000, Stamp::default()).unwrap(),
                );
            }
        }
        builder.finish()
    }

    fn refused_clusters(chains: &[Saved]) -> Vec<u64> {
        refused(&outline(chains).chains).into_keys().collect()
    }

    #[test]
    fn the_later_of_two_clusters_that_overlap_is_refused() {
        let copy = (2, 1, [100, 200], 5, 0);
        for production in [
            &[(1, 0, [10, 101], 9, 0)][..],
            &[(1, 0, [10, 110], 3, 0)],
            // The retention has deleted the beginning.
            &[(1, 0, [500, 900], 9, 0)],
            // The writer was away when the copy began.
            &[(1, 0, [10, 50], 9, 0), (1, 2, [150, 300], 9, 0)],
            // Earlier versions chose random lineages.
            &[(1, 900, [10, 150], 9, 0)],
        ] {
            assert_eq!(refused_clusters(&[production, &[copy]].concat()), [2], "{production:?}");
        }
    }

    #[test]
    fn a_successor_is_admitted() {
        let successor = (2, 1, [100, 200], 9, 0);
        for others in [
            &[(1, 0, [10, 99], 20, 0)][..],
            // A promotion.
            &[(1, 0, [10, 101], 9, 0)],
            // The clock of the old writer was ahead, or its last upload was late.
            &[(1, 0, [70, 150], 20, 60)],
            &[(1, 0, [10, 90], 20, -60)],
            // The first cluster has taken over again.
            &[(1, 0, [10, 99], 9, 0), (1, 2, [201, 300], 9, 0)],
        ] {
            assert_eq!(refused_clusters(&[others, &[successor]].concat()), [0; 0], "{others:?}");
        }
    }

    #[test]
    fn a_cluster_that_was_saved_until_shortly_before_may_be_idle() {
        let look = |end, now: i64| {
            let outline = outline(&[(1, 0, [10, end], 9, 0), (2, 1, [100, now], 5, 0)]);
            let found = Neighbours::find(&outline, Some(outline.chains[1].id), now * 1000);
            (found.writers.len(), found.is_uncertain)
        };
        assert_eq!([look(99, 110), look(105, 110), look(99, 1000)], [(0, true), (1, false), (0, false)]);
    }
}
