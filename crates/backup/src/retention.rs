//! Which objects are no longer needed.

use crate::Catalog;
use crate::name::{Name, Object};

impl Catalog {
    /// The start of the window that ends `now`. A time without snapshots counts as at most `gap_max`, so neither an outage
    /// nor a clock that jumps ahead moves the whole backup out of the window.
    pub(crate) fn cutoff(&self, now: i64, retention: i64, gap_max: i64) -> i64 {
        let snapshots = self.chains.iter().flat_map(|chain| &chain.snapshots);
        let mut times: Vec<i64> = snapshots.map(|it| it.name.until).filter(|time| *time <= now).collect();
        times.sort_unstable();
        let (mut reached, mut left) = (now, retention);
        for time in times.into_iter().rev() {
            let gap = reached.saturating_sub(time).min(gap_max);
            if gap >= left {
                break;
            }
            (reached, left) = (time, left - gap);
        }
        reached.saturating_sub(left)
    }

    /// The snapshots and the segments that no restore to `cutoff` or later needs. The newest snapshot before the cutoff
    /// stays, with everything behind it. So the last chain stays, however old it is.
    pub(crate) fn expired(&self, cutoff: i64) -> (Vec<Name>, Vec<Name>) {
        let names = |objects: &[Object]| objects.iter().map(|object| object.name).collect::<Vec<_>>();
        let base = |snapshots: &[Object]| names(snapshots).into_iter().rfind(|name| name.until <= cutoff);
        let newest =
            self.chains.iter().filter_map(|chain| base(&chain.snapshots)).map(|name| name.until).max();
        let (mut snapshots, mut segments) = (Vec::new(), Vec::new());
        for chain in &self.chains {
            if Some(chain.last_time()) < newest {
                snapshots.extend(names(&chain.snapshots));
                segments.extend(names(&chain.segments));
            } else if let Some(base) = base(&chain.snapshots) {
                snapshots.extend(names(&chain.snapshots).into_iter().filter(|name| *name < base));
                segments.extend(names(&chain.segments).into_iter().filter(|name| !name.goes_beyond(&base)));
            }
        }
        (snapshots, segments)
    }
}
