//! Whether a request would replace a member's data with an older state than it asks for, as a pure function.

/// The revision of an empty store.
const EMPTY_REVISION: i64 = 1;

/// A state in the backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SavedPoint {
    pub(super) cluster: u64,
    pub(super) chain: String,
    pub(super) revision: i64,
    /// The revision that the request reaches here. A time does not reach the revisions behind the last observation.
    pub(super) timed_revision: i64,
    /// Milliseconds since 1970.
    pub(super) time: i64,
    /// The point in words.
    pub(super) text: String,
}

/// The first and the last point of a stretch that the backup can restore.
pub(super) type SavedRange = [SavedPoint; 2];

/// A stretch without a backup, in which the requested time lies.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BackupGap {
    /// The last point before the gap.
    pub(super) before: SavedPoint,
    /// Where the backup resumes.
    pub(super) after: Option<SavedPoint>,
    /// The last revision of the member's cluster that the request reaches.
    saved_revision: i64,
}

impl BackupGap {
    /// `time` is `None` for the newest point. There is no gap before the backup's start, because the export fails there.
    pub(super) fn find(ranges: &[SavedRange], time: Option<i64>, cluster: u64) -> Option<Self> {
        let time = time.unwrap_or(i64::MAX);
        if ranges.iter().any(|[from, to]| (from.time..=to.time).contains(&time)) {
            return None;
        }
        let ends = || ranges.iter().map(|[_, to]| to).filter(|to| to.time < time);
        let starts = ranges.iter().map(|[from, _]| from).filter(|from| from.time > time);
        let before = ends().max_by_key(|to| to.time)?;
        let after = starts.min_by_key(|from| from.time);
        if after
            .is_some_and(|after| (after.cluster, after.revision) == (before.cluster, before.timed_revision))
        {
            return None;
        }
        // An earlier life of the cluster may have had the same id and a higher revision.
        let own = ends().filter(|to| to.cluster == cluster).max_by_key(|to| to.time);
        let saved_revision = own.map_or(EMPTY_REVISION, |to| to.timed_revision);
        Some(Self { before: before.clone(), after: after.cloned(), saved_revision })
    }

    /// Whether data with this revision has writes from the gap.
    pub(super) const fn drops(&self, revision: i64) -> bool {
        revision > self.saved_revision
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: u64 = 0xa;
    const OTHER: u64 = 0xb;

    fn point(cluster: u64, revision: i64, time: i64) -> SavedPoint {
        SavedPoint {
            cluster,
            chain: String::new(),
            revision,
            timed_revision: revision,
            time,
            text: String::new(),
        }
    }

    /// A range is a cluster, and the revision and the time of both ends. Returns the revision that the gap names.
    fn refused(ranges: &[(u64, [i64; 4])], time: Option<i64>, revision: i64) -> Option<i64> {
        let range = |&(cluster, [first, since, last, until]): &(u64, [i64; 4])| {
            [point(cluster, first, since), point(cluster, last, until)]
        };
        let gap = BackupGap::find(&Vec::from_iter(ranges.iter().map(range)), time, OWN)?;
        gap.drops(revision).then_some(gap.before.revision)
    }

    #[test]
    fn only_unsaved_writes_stop_a_request_beyond_the_end() {
        for time in [Some(99), Some(100), Some(200), Some(201), None] {
            for revision in 1..12 {
                let is_lost = revision > 9 && time.is_none_or(|time| time > 200);
                let found = refused(&[(OWN, [2, 100, 9, 200])], time, revision);
                assert_eq!(found, is_lost.then_some(9), "{time:?} {revision}");
            }
        }
        assert_eq!(refused(&[], None, 5), None);
    }

    #[test]
    fn a_pause_of_the_backup_is_a_gap_unless_the_cluster_was_idle() {
        let paused = |resumed| [(OWN, [2, 100, 9, 200]), (OWN, [resumed, 300, 20, 400])];
        assert_eq!(refused(&paused(15), Some(250), 20), Some(9));
        assert_eq!(refused(&paused(9), Some(250), 20), None);
        for time in [Some(150), Some(350), None] {
            assert_eq!(refused(&paused(15), time, 20), None);
        }
    }

    #[test]
    fn saved_writes_without_a_time_are_in_the_gap_even_if_the_cluster_was_idle_after_them() {
        let ended = [point(OWN, 2, 100), SavedPoint { timed_revision: 7, ..point(OWN, 9, 200) }];
        let ranges = [ended, [point(OWN, 9, 300), point(OWN, 9, 400)]];
        for ranges in [&ranges[..1], &ranges] {
            let gap = BackupGap::find(ranges, Some(250), OWN).unwrap();
            assert_eq!([7, 8, 9].map(|revision| gap.drops(revision)), [false, true, true]);
            assert_eq!(gap.before.revision, 9);
        }
    }

    #[test]
    fn only_the_last_life_of_the_own_cluster_counts_as_saved() {
        let earlier_life = [(OWN, [2, 100, 50, 200]), (OWN, [2, 300, 9, 400])];
        assert_eq!([9, 10].map(|revision| refused(&earlier_life, None, revision)), [None, Some(9)]);
        let never_saved = [(OTHER, [2, 100, 50, 200])];
        assert_eq!([1, 2].map(|revision| refused(&never_saved, None, revision)), [None, Some(50)]);
        let succeeded = [(OWN, [2, 100, 9, 200]), (OTHER, [2, 300, 5, 400])];
        assert_eq!([9, 10].map(|revision| refused(&succeeded, None, revision)), [None, Some(5)]);
    }
}
