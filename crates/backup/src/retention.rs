//! Which objects are no longer needed.

use crate::Catalog;
use crate::name::{Name, Object};

impl Catalog {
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
