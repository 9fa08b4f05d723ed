//! What belongs to the backup, not to one command line: the encryption and the retention.
//!
//! Each segment records the retention. A process that was not given a retention takes it from the newest segment.
//! While it runs, a process only ever takes a longer retention from another process.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use api::GoDuration;
use parking_lot::Mutex;

use super::{Monitor, RunOptions};
use crate::catalog::Chain;
use crate::keys::Key;
use crate::retention::{Retention, SteadyClock};
use crate::segment::Segment;
use crate::{Backup, Catalog, Error, Result, times};

/// The retention that a process applies.
#[derive(Debug)]
pub(super) struct Policy {
    /// `None` if it is unknown. Nothing is deleted then.
    retention: Mutex<Option<Retention>>,
    is_inherited: bool,
    /// What each cluster had recorded at the start, if the retention is inherited.
    recorded: BTreeMap<u64, Retention>,
    started: i64,
    /// The monotonic time of `started`.
    origin: Instant,
    clock: Mutex<SteadyClock>,
}

impl Policy {
    pub(super) async fn new(backup: &Backup, outline: &Catalog, options: &RunOptions) -> Result<Self> {
        let recorded = newest_retention(backup, outline).await?;
        let millis = options.retention.map_or(i64::MAX, times::millis);
        let started = times::now();
        let retention = if !options.inherit_retention {
            Some(Retention {
                millis,
                chosen: started.max(recorded.map_or(0, |recorded| recorded.chosen.saturating_add(1))),
            })
        } else if outline.chains.is_empty() {
            Some(Retention { millis, chosen: 0 })
        } else {
            recorded
        };
        let retention = Mutex::new(retention);
        let is_inherited = options.inherit_retention;
        let clusters: BTreeSet<u64> = outline.chains.iter().map(|chain| chain.id.cluster).collect();
        let mut recorded = BTreeMap::new();
        for cluster in clusters.into_iter().filter(|_| is_inherited) {
            recorded.extend(
                cluster_retention(backup, outline, cluster).await?.map(|retention| (cluster, retention)),
            );
        }
        let policy = Self {
            retention,
            is_inherited,
            recorded,
            started,
            origin: Instant::now(),
            clock: Mutex::default(),
        };
        policy.now();
        Ok(policy)
    }

    /// The time by which objects expire.
    pub(super) fn now(&self) -> i64 {
        let window = self.retention().map_or(i64::MAX, |retention| retention.millis);
        let mut clock = self.clock.lock();
        clock.now(times::millis(self.origin.elapsed()), times::now(), window)
    }

    pub(super) fn retention(&self) -> Option<Retention> {
        *self.retention.lock()
    }

    pub(super) fn log(&self, monitor: &Monitor) {
        match self.retention().map(|retention| retention.millis) {
            None => monitor
                .warn("nothing is deleted, because the backup records no retention; --retention sets one"),
            Some(i64::MAX) => monitor.info("the retention is unlimited"),
            Some(millis) => {
                let window = GoDuration::from(Duration::from_millis(millis.unsigned_abs()));
                monitor.info(&format!("the retention is {window}"));
            }
        }
    }

    /// Returns to the retention that the source's cluster records, if the newest chain belongs to a copy with a
    /// shorter retention.
    pub(super) fn consider_source(&self, cluster: u64, monitor: &Monitor) {
        let Some(&recorded) = self.recorded.get(&cluster) else { return };
        let mut own = self.retention.lock();
        if own.is_some_and(|own| recorded.millis > own.millis) {
            *own = Some(recorded);
            drop(own);
            self.log(monitor);
        }
    }

    /// Takes the retention of a segment that another process has written beside this one, if it is longer.
    pub(super) fn consider(&self, segment: &Segment, monitor: &Monitor) {
        let Some(other) = segment.header.retention.filter(|_| segment.name.until > self.started) else {
            return;
        };
        let mut own = self.retention.lock();
        if own.is_none_or(|own| other.millis > own.millis && (self.is_inherited || other.chosen > own.chosen))
        {
            *own = Some(other);
            drop(own);
            self.log(monitor);
        }
    }

    /// Considers the chains that have grown since the start of this process.
    pub(super) async fn consider_all(
        &self,
        backup: &Backup,
        outline: &Catalog,
        monitor: &Monitor,
    ) -> Result<()> {
        for chain in &outline.chains {
            if chain.last_time() > self.started
                && let Some(segment) = last_segment(backup, chain).await?
            {
                self.consider(&segment, monitor);
            }
        }
        Ok(())
    }
}

/// The retention of the newest chain, or the longest one if other clusters were saved beside that chain. The cluster of this
/// process is not known yet.
async fn newest_retention(backup: &Backup, outline: &Catalog) -> Result<Option<Retention>> {
    let mut chains = outline.chains.iter().rev().filter(|chain| !chain.segments.is_empty());
    let Some(newest) = chains.next() else { return Ok(None) };
    let mut longest = recorded_retention(backup, newest).await?;
    for other in chains
        .filter(|chain| chain.id.cluster != newest.id.cluster && chain.last_time() > newest.begin_time())
    {
        let both = longest.zip(recorded_retention(backup, other).await?);
        longest = both.map(|(longest, other)| if other.millis > longest.millis { other } else { longest });
    }
    Ok(longest)
}

/// The retention in the last segment of a cluster.
pub(super) async fn cluster_retention(
    backup: &Backup,
    outline: &Catalog,
    cluster: u64,
) -> Result<Option<Retention>> {
    match outline.chains.iter().rfind(|chain| chain.id.cluster == cluster && !chain.segments.is_empty()) {
        Some(newest) => recorded_retention(backup, newest).await,
        None => Ok(None),
    }
}

/// The retention in the last segment of a chain.
async fn recorded_retention(backup: &Backup, chain: &Chain) -> Result<Option<Retention>> {
    Ok(last_segment(backup, chain).await?.and_then(|segment| segment.header.retention))
}

/// The last segment of a chain, unless it is broken.
pub(super) async fn last_segment(backup: &Backup, chain: &Chain) -> Result<Option<Segment>> {
    let Some(last) = chain.last_segment() else { return Ok(None) };
    match backup.segment(last).await {
        Err(Error::Broken { .. }) => Ok(None),
        segment => segment.map(Some),
    }
}

/// Fails with [`Error::Invalid`] if this process would write plain text into an encrypted backup.
pub(super) async fn check_encryption(backup: &Backup, outline: &Catalog) -> Result<()> {
    if backup.keys.first() != Key::NONE {
        return Ok(());
    }
    for chain in &outline.chains {
        let mut ids = Vec::new();
        for object in chain.snapshots.last().into_iter().chain(chain.last_segment()) {
            ids.extend(backup.store.key_of(object).await?);
        }
        // A chain is encrypted as a whole, so one plain object shows that the other header is damaged.
        if let Some(id) = ids.last().filter(|_| !ids.contains(&Key::NONE.id())) {
            let location = backup.store.location();
            return Err(Error::Invalid(format!(
                "the backup in {location} is encrypted with the key {id:016x}; give its --key-file"
            )));
        }
    }
    Ok(())
}
