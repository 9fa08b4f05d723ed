//! Whether the continuous backup keeps up with the cluster. Only a client that can list the backup knows that.
//!
//! A backup saves an idle cluster seldom, and always lags a busy one. So it has stopped only if it is both old and behind.

use api::etcdrs::v1::Finding;
use api::etcdrs::v1::finding::Severity::Warning;

use super::finding;
use crate::units::time;

/// A backup that has saved something within this many seconds is running.
const RECENT_SECONDS: f64 = 60.0;

/// The end of one chain of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct SavedEnd {
    /// The last saved revision.
    pub revision: i64,
    /// The seconds since then. A clock that differs from the backup's may make them negative.
    pub age: f64,
}

/// A listing of the backup, between two linearizable reads.
#[derive(Clone, Debug)]
pub struct BackupFacts {
    /// The location of the backup.
    pub location: String,
    /// The cluster's revision at the start of the check.
    pub first_revision: i64,
    /// The cluster's revision after the listing.
    pub last_revision: i64,
    /// The chains that have the cluster's id.
    pub ends: Vec<SavedEnd>,
}

impl BackupFacts {
    /// `None` if the backup keeps up.
    #[must_use]
    pub fn finding(&self) -> Option<Finding> {
        let Self { location, first_revision, last_revision, ends } = self;
        // A chain beyond the live revision belongs to an earlier cluster with the same id.
        let own = ends.iter().filter(|end| end.revision <= *last_revision);
        let newest = own.min_by(|a, b| a.age.total_cmp(&b.age));
        let id = if newest.is_some() { "stopped" } else { "missing" };
        let text = match newest {
            Some(end) if end.revision >= *first_revision || end.age.abs() < RECENT_SECONDS => return None,
            Some(SavedEnd { revision, age }) => format!(
                "the backup in {location} ended {} ago with revision {revision}, but the cluster has revision \
                 {last_revision}",
                time(age.max(0.0))
            ),
            None => format!("{location} has no backup of this cluster"),
        };
        let action = "Read the backup's log: `journalctl -u etcd-rs-backup` on its host. A new backup first needs some \
                      time for its snapshot.";
        Some(finding(id, Warning, text, action))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cluster goes from revision 100 to 110 during the check.
    fn warns(ends: &[(i64, f64)]) -> bool {
        let ends = ends.iter().map(|&(revision, age)| SavedEnd { revision, age }).collect();
        BackupFacts { location: String::new(), first_revision: 100, last_revision: 110, ends }
            .finding()
            .is_some()
    }

    #[test]
    fn only_a_backup_that_is_old_and_behind_has_stopped() {
        for age in [-3600.0, -5.0, 0.0, 59.0, 61.0, 1e6] {
            assert!(!warns(&[(100, age)]) && !warns(&[(110, age)]), "{age}");
            assert_eq!(warns(&[(99, age)]), !(-5.0..60.0).contains(&age), "{age}");
        }
    }

    #[test]
    fn the_chains_of_earlier_clusters_decide_nothing() {
        assert!(warns(&[]) && warns(&[(500, 5.0)]));
        for earlier in [(50, 9000.0), (105, 9000.0), (500, 9000.0)] {
            assert!(warns(&[earlier, (99, 600.0)]) && !warns(&[earlier, (100, 600.0)]), "{earlier:?}");
        }
    }
}
