//! Other clusters that are saved to the same location, such as a copy with the settings of production.
//!
//! A location has one cluster at a time. A restore takes a later cluster for the successor of an earlier one, unless their
//! chains overlap. A cluster that must not be saved neither writes nor deletes.
//!
//! | the cluster | is refused |
//! |---|---|
//! | is a *copy*: its first chain began while another cluster was being saved | for ever, so the overlap stays |
//! | returns after another cluster has taken its place | while that [rival](rivals) is still saved |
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
    /// Each copy, with an earlier cluster that it overlaps.
    copies: BTreeMap<u64, u64>,
}

impl Neighbours {
    /// `own` is the open chain of this process.
    pub(super) fn find(outline: &Catalog, own: Option<ChainId>, now: i64) -> Self {
        let mut found = Self { copies: copies(&outline.chains), ..Self::default() };
        let Some(own) = outline.chains.iter().find(|chain| Some(chain.id) == own) else { return found };
        let others = outline.chains.iter().filter(|chain| chain.id.cluster != own.id.cluster);
        let recent: Vec<_> = others.filter(|chain| chain.last_time() > now - SILENCE_MILLIS).collect();
        found.writers.extend(recent.iter().filter(|chain| overlap(chain, own)).map(|chain| chain.id.cluster));
        found.is_uncertain = recent.iter().any(|chain| !found.writers.contains(&chain.id.cluster));
        found
    }

    /// Fails with [`Error::Occupied`] if a cluster is a copy.
    pub(super) fn admit(&self, cluster: u64, location: &str) -> Result<()> {
        self.copies.get(&cluster).map_or(Ok(()), |earlier| {
            Err(Error::Occupied(format!(
                "{location} is the backup of cluster {earlier:x}, which was still saved there after this cluster, \
                 {cluster:x}, had begun; give this cluster its own location"
            )))
        })
    }
}

fn copies(chains: &[Chain]) -> BTreeMap<u64, u64> {
    // A cluster may begin a new chain at any time, so its first chain says when it came.
    let mut firsts = BTreeMap::new();
    for chain in chains {
        let first = firsts.entry(chain.id.cluster).or_insert(chain);
        if precedes(chain, first) {
            *first = chain;
        }
    }
    let copies = firsts.into_iter().filter_map(|(cluster, first)| {
        let is_overlapped_by =
            |other: u64| chains.iter().any(|chain| chain.id.cluster == other && overlap(chain, first));
        let earlier = chains.iter().filter(|chain| precedes(chain, first) && went_on(chain, first));
        let other = earlier
            .map(|chain| chain.id.cluster)
            .find(|other| *other != cluster && is_overlapped_by(*other))?;
        Some((cluster, other))
    });
    copies.collect()
}

/// The last chain of each other cluster that keeps the location from the chain `own`, unless its writer has stopped.
///
/// Two clusters are never each other's rival: a chain that overlaps a later one yields only when it is no longer recent.
pub(super) fn rivals<'a>(outline: &'a Catalog, own: &Chain, now: i64) -> Vec<&'a Chain> {
    let copies = copies(&outline.chains);
    let lasts: BTreeMap<u64, &Chain> = outline.chains.iter().map(|chain| (chain.id.cluster, chain)).collect();
    let is_rival = |other: &&Chain| {
        let has_priority = match precedes(own, other) {
            true => !went_on(own, other) || last_sign(own) <= now - SILENCE_MILLIS,
            false => overlap(own, other),
        };
        let cluster = other.id.cluster;
        let is_recent = last_sign(other) > now - SILENCE_MILLIS;
        cluster != own.id.cluster && !copies.contains_key(&cluster) && is_recent && has_priority
    };
    lasts.into_values().filter(is_rival).collect()
}

/// When the writer of a chain was last seen. Its clock may be ahead, and a copied object has a later time in the store.
pub(super) fn last_sign(chain: &Chain) -> i64 {
    chain.last_time().min(chain.written)
}

/// Whether another cluster was saved at the same time as a chain.
pub(super) fn is_overlapped(outline: &Catalog, chain: &Chain) -> bool {
    outline.chains.iter().any(|other| other.id.cluster != chain.id.cluster && overlap(chain, other))
}

/// Whether one chain began before another. The lineages still show that after the retention has deleted the beginnings.
pub(super) fn precedes(one: &Chain, other: &Chain) -> bool {
    let leads =
        |from: &Chain, to: &Chain| SUCCESSORS.contains(&to.id.lineage().wrapping_sub(from.id.lineage()));
    leads(one, other) || (!leads(other, one) && (one.begin_time(), one.id) < (other.begin_time(), other.id))
}

/// Whether a chain went on after a later one had begun. The clocks of two writers may differ, and an upload may be late. So
/// the names and the store must agree.
fn went_on(early: &Chain, late: &Chain) -> bool {
    early.last_time() > late.begin_time() && early.written >= late.first_written
}

/// Whether two chains were written at the same time, and not only during a handover.
fn overlap(one: &Chain, other: &Chain) -> bool {
    let (early, late) = if precedes(one, other) { (one, other) } else { (other, one) };
    let millis = early.last_time().saturating_sub(late.begin_time());
    // A writer needs a moment to notice the fence of a promotion, but saves no revision that the successor lacks.
    let is_handover = millis <= LAG_MILLIS && early.end().revision <= late.first_revision();
    went_on(early, late) && !is_handover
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
            let chain = ChainId::in_lineage(cluster, lineage);
            let [since, until] = seconds.map(|second| second * 1000);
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
        copies(&outline(chains).chains).into_keys().collect()
    }

    #[test]
    fn the_later_of_two_clusters_that_overlap_is_refused() {
        let copy = (2, 1, [100, 200], 5, 0);
        for production in [
            &[(1, 0, [10, 101], 9, 0)][..],
            &[(1, 0, [10, 110], 3, 0)],
            // The retention has deleted the beginning.
            &[(1, 0, [500, 900], 9, 0)],
            // The writer was restarted just after the copy began, which alone looks like a handover.
            &[(1, 0, [10, 101], 3, 0), (1, 2, [102, 300], 3, 0)],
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
            // The first cluster has returned while its successor was being saved.
            &[(1, 0, [10, 50], 9, 0), (1, 2, [150, 300], 9, 0)],
        ] {
            assert_eq!(refused_clusters(&[others, &[successor]].concat()), [0; 0], "{others:?}");
        }
    }

    /// Regression: the old cluster returned once, and its successor was refused for ever.
    #[test]
    fn the_cluster_that_is_being_saved_keeps_the_location() {
        let old = (1, 0, [10, 50], 9, 0);
        let returned = |seconds| (1, 2, seconds, 9, 0);
        let new = |end| (2, 1, [100, end], 20, 0);
        for (chains, now, yielding) in [
            (&[old, new(200)][..], 210, &[1][..]),
            // An idle writer is silent for ten minutes.
            (&[old, new(200)], 810, &[1]),
            (&[old, new(200)], 900, &[]),
            // A return to the old cluster.
            (&[old, new(200), returned([201, 300])], 310, &[2]),
            // Both write, because they began together, or because an earlier version has admitted the old cluster.
            (&[old, new(200), returned([150, 190])], 210, &[1]),
            (&[old, new(200), returned([150, 300])], 310, &[1]),
            (&[old, new(200), returned([150, 5000])], 5010, &[2]),
            // A copy is no rival.
            (&[(1, 0, [10, 150], 9, 0), new(5000)], 5010, &[]),
            // The clock of the other writer is far ahead.
            (&[old, (2, 1, [9100, 9200], 20, 9000)], 900, &[]),
        ] {
            let outline = outline(chains);
            let yields = |cluster: &u64| {
                let own = outline.chains.iter().rfind(|chain| chain.id.cluster == *cluster).unwrap();
                !rivals(&outline, own, now * 1000).is_empty()
            };
            assert_eq!(
                [1, 2].into_iter().filter(yields).collect::<Vec<_>>(),
                yielding,
                "{chains:?} at {now}"
            );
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
