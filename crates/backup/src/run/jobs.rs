//! The work of `run` that waits for the source or the store.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use changes::{Follower, Position, UsersVersion};
use client::Client;

use super::RunOptions;
use super::monitor::{Monitor, Side};
use crate::name::{ChainId, Name, Object};
use crate::{Backup, Result, times};

/// The pause after a failure of the store starts at a tick, and doubles up to this many ticks.
const PAUSE_TICKS_MAX: u32 = 8;

/// The result of a job.
#[derive(Debug)]
pub(super) enum Done {
    Opened(String, changes::Result<Box<Follower>>),
    Segment(Name),
    Snapshot(Object, UsersVersion),
    /// The chain that was checked, if its end cannot be restored.
    Tidied(Option<ChainId>),
}

/// What the jobs need.
#[derive(Clone, Debug)]
pub(super) struct Jobs {
    pub(super) backup: Backup,
    pub(super) client: Client,
    pub(super) monitor: Arc<Monitor>,
    pub(super) tick: Duration,
}

impl Jobs {
    /// Opens the follower with this number, at the next endpoint.
    pub(super) async fn open(self, number: usize, position: Option<Position>) -> Done {
        if number > 0 {
            tokio::time::sleep(self.tick).await;
        }
        let endpoints = self.client.endpoints();
        let endpoint = endpoints[number % endpoints.len()].clone();
        let follower = Follower::open(&self.client, &endpoint, position, self.tick).await;
        Done::Opened(endpoint, follower.map(Box::new))
    }

    pub(super) async fn save_segment(self, name: Name, object: Bytes) -> Done {
        self.persist(|| self.backup.store.put(&name, object.clone())).await;
        Done::Segment(name)
    }

    pub(super) async fn save_snapshot(self, name: Name, file: File, users: UsersVersion) -> Done {
        let file = Arc::new(file);
        let bytes = self.persist(|| self.backup.upload(&name, &file)).await;
        Done::Snapshot(Object { name, bytes }, users)
    }

    /// Repeats a write until the store takes it.
    async fn persist<T, F: Future<Output = Result<T>>>(&self, write: impl Fn() -> F) -> T {
        let mut ticks = 1;
        loop {
            match write().await {
                Ok(result) => {
                    if ticks > 1 {
                        self.monitor.info("the store works again");
                    }
                    return result;
                }
                Err(error) => self.monitor.failed(Side::Store, &error.to_string()),
            }
            tokio::time::sleep(self.tick * ticks).await;
            ticks = (ticks * 2).min(PAUSE_TICKS_MAX);
        }
    }

    /// Checks that the store still has the open chain, and deletes what the retention no longer needs.
    pub(super) async fn tidy(self, open: ChainId, options: RunOptions) -> Done {
        let store = &self.backup.store;
        let tidy = async {
            let catalog = store.catalog().await?;
            if !catalog.chains.iter().any(|chain| chain.id == open && chain.is_whole_at_end()) {
                return Ok(Some(open));
            }
            store.delete_abandoned();
            let Some(retention) = options.retention else { return Ok(None) };
            let gap_max = times::millis(options.snapshot_interval).saturating_mul(2);
            let cutoff = catalog.cutoff(times::now(), times::millis(retention), gap_max);
            let (snapshots, segments) = catalog.expired(cutoff);
            // No snapshot may stay without its segments, because a restore could take their absence for idleness.
            store.delete(&snapshots).await?;
            store.delete(&segments).await?;
            if snapshots.len() + segments.len() > 0 {
                self.monitor.info(&format!("deleted {} old objects", snapshots.len() + segments.len()));
            }
            Result::Ok(None)
        };
        Done::Tidied(tidy.await.unwrap_or_else(|error: crate::Error| {
            self.monitor.failed(Side::Store, &error.to_string());
            None
        }))
    }
}
