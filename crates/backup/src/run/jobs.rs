//! The work of `run` that waits for the source or the store.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use changes::Position;
use client::Client;
use parking_lot::{Mutex, MutexGuard};

use super::monitor::{Monitor, Side};
use super::neighbours::{Neighbours, precedes, rivals};
use super::policy::{Policy, check_encryption, cluster_retention};
use super::tenure::Tenure;
use crate::catalog::Chain;
use crate::listed::{Listed, Stamp};
use crate::name::{ChainId, Kind, Name, Object};
use crate::retention::Expiry;
use crate::{Backup, Error, Result, blocking, times};

/// The number of expired segments that one listing collects.
const EXPIRED_MAX: usize = 1 << 17;
/// The pause after a failure of the store starts at a tick, and doubles up to this many ticks.
const PAUSE_TICKS_MAX: u32 = 8;

/// The objects that the keys are known to open.
#[derive(Debug, Default)]
pub(super) struct Readable(Mutex<BTreeMap<Name, Stamp>>);

impl Readable {
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<Name, Stamp>> {
        self.0.lock()
    }
}

/// What the jobs need.
#[derive(Clone, Debug)]
pub(super) struct Jobs {
    pub(super) backup: Backup,
    pub(super) client: Client,
    pub(super) monitor: Arc<Monitor>,
    pub(super) tick: Duration,
    pub(super) policy: Arc<Policy>,
    pub(super) readable: Arc<Readable>,
    pub(super) tenure: Arc<Tenure>,
}

impl Jobs {
    pub(super) async fn save_segment(self, name: Name, object: Bytes) -> Result<Name> {
        let stamp = self.persist(name, || self.backup.store.put(&name, object.clone())).await?;
        self.readable.lock().insert(name, stamp);
        Ok(name)
    }

    pub(super) async fn save_snapshot(self, name: Name, file: File) -> Result<Object> {
        let file = Arc::new(file);
        let (bytes, stamp) = self.persist(name, || self.backup.upload(&name, &file)).await?;
        self.readable.lock().insert(name, stamp);
        Ok(Object { name, bytes })
    }

    /// Checks an object, and returns the position at its end.
    pub(super) async fn read(&self, object: Object) -> Result<Position> {
        let Name { chain, last, until, kind, .. } = object.name;
        if kind == Kind::Snapshot {
            self.backup.download(&object, io::sink(), |_| {}).await?;
            return Ok(Position::new(chain.cluster, last, until));
        }
        let segment = self.backup.segment(&object).await?;
        self.policy.consider(&segment, &self.monitor);
        blocking(|| segment.end()).await
    }

    /// Repeats the write of an object until the store takes it. Fails only if another cluster has the location.
    async fn persist<T, F: Future<Output = Result<T>>>(
        &self,
        name: Name,
        write: impl Fn() -> F,
    ) -> Result<T> {
        let mut ticks = 1;
        loop {
            let written = match self.confirm_tenure(name.chain.cluster, name.until).await {
                Ok(()) => write().await,
                Err(error) => Err(error),
            };
            match written {
                Ok(result) => {
                    if ticks > 1 {
                        self.monitor.info("the store works again");
                    }
                    self.tenure.renew(name.until);
                    return Ok(result);
                }
                Err(error @ (Error::Occupied(_) | Error::Overtaken(_))) => return Err(error),
                Err(error) if self.backup.store.adapt_to(&error) => continue,
                Err(error) => {
                    self.monitor.update(|status| status.has_refused_write = true);
                    self.monitor.failed(Side::Store, &error.to_string());
                }
            }
            tokio::time::sleep(self.tick * ticks).await;
            ticks = (ticks * 2).min(PAUSE_TICKS_MAX);
        }
    }

    /// Deletes what the retention no longer needs, and reports the writers beside the chain `own`. A state that can be
    /// restored must stay, so without an audit of the open chain, the last snapshot of the lineage is read first.
    pub(super) async fn tidy(
        self,
        own: Option<ChainId>,
        snapshot_interval: Duration,
        is_audited: bool,
    ) -> Result<Neighbours> {
        let store = self.backup.store.clone();
        let outline = store.outline().await?;
        check_encryption(&self.backup, &outline).await?;
        blocking(move || store.delete_abandoned()).await;
        self.policy.consider_all(&self.backup, &outline, &self.monitor).await?;
        let now = self.policy.now();
        let gap_max = times::millis(snapshot_interval).saturating_mul(2);
        // The time of the retention lags after a jump of the clock.
        let neighbours = Neighbours::find(&outline, own, times::now());
        if let Some(own) =
            outline.chains.iter().find(|chain| Some(chain.id) == own && !self.tenure.has_been_standby())
        {
            neighbours.admit(own.id.cluster, self.backup.store.location())?;
            // A later chain is no reason to leave: this process may only have been idle since that chain began.
            for rival in rivals(&outline, own, times::now()).into_iter().filter(|rival| precedes(rival, own))
            {
                self.hold_of(rival).await?;
            }
        }
        self.monitor.other_writers(&neighbours.writers);
        let Some(retention) = self.policy.retention() else { return Ok(neighbours) };
        let expired = |millis| outline.expired(outline.cutoff(now, millis, gap_max));
        for (chain, mut expiry) in expired(retention.millis) {
            // This process may serve a copy with a short retention, so another cluster keeps the one that it records.
            if own.is_none_or(|own| own.cluster != chain.id.cluster) {
                let recorded = cluster_retention(&self.backup, &outline, chain.id.cluster).await?;
                let millis = recorded.map_or(i64::MAX, |recorded| recorded.millis).max(retention.millis);
                let Some((_, later)) = expired(millis).into_iter().find(|(other, _)| other.id == chain.id)
                else {
                    continue;
                };
                expiry = later;
            }
            let lineage = outline.chains.iter().filter(|other| other.id.has_lineage_of(chain.id));
            let last = lineage
                .filter_map(|related| related.snapshots.last())
                .max_by_key(|snapshot| (snapshot.name.last, snapshot.name.until));
            if let Some(last) = last.filter(|_| !is_audited)
                && let Err(error) = self.read(*last).await
            {
                self.monitor.warn(&format!("the old objects of chain {} stay, because {error}", chain.id));
                continue;
            }
            self.delete(chain, expiry).await?;
        }
        Ok(neighbours)
    }

    async fn delete(&self, chain: &Chain, expiry: Expiry) -> Result<()> {
        // No snapshot may stay without its segments, because a restore could take their absence for idleness.
        let mut snapshots: Vec<Name> =
            chain.snapshots.iter().map(|snapshot| snapshot.name).filter(|name| expiry.covers(name)).collect();
        let store = &self.backup.store;
        let end = chain.end();
        loop {
            let mut segments = BTreeSet::new();
            let add = |listed| {
                if let Listed::Object { object: Object { name, .. }, .. } = listed
                    && name.kind == Kind::Segment
                    && expiry.covers(&name)
                    && end.reaches(name.end())
                    && segments.insert(name)
                    && segments.len() > EXPIRED_MAX
                {
                    segments.pop_last();
                }
            };
            store.list(Some((chain.id, 0)), add).await?;
            let count = snapshots.len() + segments.len();
            let is_last = segments.len() < EXPIRED_MAX;
            store.delete(std::mem::take(&mut snapshots)).await?;
            // `verify` recognises the retention by the first segment, which goes first.
            store.delete(segments.into_iter().collect()).await?;
            self.monitor.info(&format!("deleted {count} old objects"));
            if is_last {
                return Ok(());
            }
        }
    }
}
