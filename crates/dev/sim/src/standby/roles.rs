//! The roles of the clusters of a run, as the first member of each has committed them.

use api::internal::StandbyRecord;
use api::internal::standby_record::Phase;

use crate::system;
use crate::trace::{self, check, note};

/// What a forced promotion adds to the revision.
const FORCED_RAISE: i64 = 1_000_000_000;

pub(crate) struct Roles {
    clusters: Vec<Role>,
    /// The cluster that has taken over last.
    pub(crate) primary: usize,
    /// Whether the next promotion is forced.
    pub(super) is_forcing: bool,
    /// The last time at which an earlier primary did not follow yet.
    superseded_until: Option<u64>,
}

#[derive(Default)]
struct Role {
    /// The generation, the number of fences, and whether the attempt of the last fence is over.
    progress: (u64, u32, bool),
    phase: Phase,
    /// The newest revision that a member has.
    revision: i64,
    /// Whether a member has applied an entry.
    is_founded: bool,
}

impl Default for Roles {
    fn default() -> Self {
        let first = Role { revision: 1, is_founded: true, ..Role::default() };
        Self { clusters: vec![first], primary: 0, is_forcing: false, superseded_until: None }
    }
}

impl Roles {
    /// Adds a standby whose copy will have at least this revision.
    pub(crate) fn add_standby(&mut self, revision: i64) {
        self.clusters.push(Role {
            progress: (1, 0, true),
            phase: Phase::Following,
            revision,
            is_founded: false,
        });
    }

    pub(crate) fn reached(&mut self, cluster: usize, revision: i64) {
        let role = &mut self.clusters[cluster];
        role.revision = role.revision.max(revision);
        role.is_founded = true;
    }

    /// Takes a record that a member commits. Members that lag or replay their log commit older ones. Returns the
    /// revision after a forced promotion.
    pub(crate) fn changed(&mut self, cluster: usize, record: &StandbyRecord) -> Option<i64> {
        check!(record.stopped.is_empty(), "cluster {cluster} has stopped following: {}", record.stopped);
        let role = &mut self.clusters[cluster];
        let phase = record.phase();
        role.is_founded = true;
        let progress = (record.generation, record.fences, phase != Phase::Promoting);
        if progress <= role.progress {
            return None;
        }
        note!("cluster {cluster} is {phase:?}");
        trace::count(&format!("roles: {:?} to {phase:?}", role.phase));
        let takes_over = phase == Phase::Primary && role.phase != phase;
        role.progress = progress;
        role.phase = phase;
        if takes_over {
            self.primary = cluster;
        }
        let primaries = self.clusters.iter().filter(|role| role.phase == Phase::Primary).count();
        if primaries > 1 {
            self.superseded_until = Some(u64::MAX);
        } else if self.superseded_until == Some(u64::MAX) {
            self.superseded_until = Some(system::now());
        }
        (takes_over && self.is_forcing).then_some(record.final_revision + FORCED_RAISE)
    }

    pub(crate) fn are_all_founded(&self) -> bool {
        self.clusters.iter().all(|role| role.is_founded)
    }

    pub(crate) fn is_promoting(&self) -> bool {
        self.clusters.iter().any(|role| role.phase == Phase::Promoting)
    }

    /// Whether a cluster from which another had taken over was no standby yet, at any time since this one.
    pub(crate) fn was_superseded_since(&self, time: u64) -> bool {
        self.superseded_until.is_some_and(|until| until >= time)
    }

    /// Lowers a revision until its compaction overtakes no cluster that may need `standby follow`.
    pub(crate) fn compactable(&self, revision: i64) -> i64 {
        if self.clusters.len() <= 2 && self.superseded_until != Some(u64::MAX) {
            return revision;
        }
        self.clusters.iter().map(|role| role.revision).fold(revision, i64::min)
    }
}
