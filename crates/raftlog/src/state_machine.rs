//! Connects openraft's state machine interface to the [`Application`](crate::Application).
//!
//! openraft passes on committed entries one range at a time and waits for each. Waiting for the application
//! there would limit a batch to the entries of one range. So `apply` only queues the entries, and the
//! application's own thread takes everything that was queued meanwhile as one batch:
//!
//! ```text
//! openraft worker:  apply(7)  apply(8..10)  apply(11)
//! apply thread:     [    apply [7]    ][ apply [8,9,10,11] ]
//! ```
//!
//! Therefore openraft considers entries applied that are only queued. Code that needs the real position
//! (reads, snapshots, openraft at startup) sends a command through the same queue, behind the entries, or
//! watches our own applied position.
//!
//! With a sole voter an entry is committed as soon as it is synced. The log's writer then queues it directly
//! (`log_store/writer.rs`), and its client gets a response without waiting for openraft. When openraft passes
//! on the same entry later, it is skipped.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::{Stream, StreamExt};
use openraft::RaftSnapshotBuilder;
use openraft::storage::{EntryResponder, RaftStateMachine};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::application::Applied;
use crate::apply_queue::{ApplyQueue, Command, Job};
use crate::error::{Error, Result};
use crate::failure::Failure;
use crate::log_store::LogStore;
use crate::log_store::lag::Lag;
use crate::types::{self, LogEntry, RaftLogId, SnapshotMeta, StoredMembership, TypeConfig, record};

pub(crate) mod flush_policy;
#[cfg(test)]
mod tests;
pub(crate) mod worker;

/// The maximum number of entries that are queued at once.
const FORWARD: usize = 4096;

type Snapshot = types::Snapshot<SnapshotData>;

/// openraft's view of the application.
pub(crate) struct StateMachine {
    queue: Arc<ApplyQueue>,
    log: LogStore,
    failure: Failure,
    /// The directory for snapshots.
    snapshot_dir: PathBuf,
    /// The last snapshot that was built or installed since startup.
    current: Arc<Mutex<Option<SnapshotMeta>>>,
    /// The number of installed snapshots.
    installed: Arc<AtomicU64>,
    /// The last entry that openraft has passed on. The state may be further.
    known: Option<RaftLogId>,
    lag: Arc<Lag>,
}

impl StateMachine {
    pub(crate) fn new(
        queue: Arc<ApplyQueue>,
        log: LogStore,
        failure: Failure,
        snapshot_dir: PathBuf,
        lag: Arc<Lag>,
    ) -> Self {
        Self {
            queue,
            log,
            failure,
            snapshot_dir,
            current: Arc::default(),
            installed: Arc::default(),
            known: None,
            lag,
        }
    }

    /// The number of snapshots installed since startup, which is updated.
    pub(crate) fn installed(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.installed)
    }

    fn data(&self) -> SnapshotData {
        SnapshotData::Ours { queue: Arc::clone(&self.queue) }
    }

    /// Completes as many of the first outlines as one read of the log returns, and returns their number.
    ///
    /// The log still has them: they are committed, and no snapshot includes an entry before `apply` has queued it.
    async fn complete(&self, entries: &mut [EntryResponder<TypeConfig>]) -> io::Result<usize> {
        let Some((first, _)) = entries.first().filter(|(entry, _)| entry.is_outline) else {
            return Ok(entries.len());
        };
        let read = self.log.read(first.index, first.index + entries.len() as u64).await;
        let read = read.map_err(io::Error::other)?;
        if read.first().map(LogEntry::position) != Some(first.position()) {
            return Err(io::Error::other(format!("the committed entry {} is missing", first.position())));
        }
        let count = read.len();
        entries.iter_mut().zip(read).for_each(|((outline, _), entry)| *outline = entry);
        Ok(count)
    }
}

/// The data of a snapshot.
#[derive(Debug, Clone)]
pub(crate) enum SnapshotData {
    /// A snapshot of this member. It need not exist yet: most of them only allow the log to be purged and are
    /// never sent.
    Ours { queue: Arc<ApplyQueue> },
    /// Files received from another member.
    Received { dir: PathBuf },
}

impl SnapshotData {
    pub(crate) fn received(dir: PathBuf) -> Self {
        Self::Received { dir }
    }

    /// Writes the state as files to `dir`, which is created. Returns the position of the files, which may be
    /// newer than that in the snapshot's metadata.
    pub(crate) async fn write(&self, dir: &Path) -> Result<Applied> {
        match self {
            Self::Ours { queue } => {
                let dir = dir.to_owned();
                // Copying the state also makes it durable, and nothing is applied meanwhile. Flushing first
                // leaves little to do then.
                ask(queue, |reply| Command::Flush { reply }).await?;
                ask(queue, |reply| Command::Snapshot { dir, reply }).await
            }
            Self::Received { dir } => {
                Err(Error::Core(format!("the received snapshot in {} cannot be sent", dir.display())))
            }
        }
    }
}

/// Queues a command behind everything else and waits for its result.
async fn ask<T>(
    queue: &ApplyQueue,
    command: impl FnOnce(oneshot::Sender<Result<T>>) -> Command,
) -> Result<T> {
    let (reply, answer) = oneshot::channel();
    queue.push([Job::Command(command(reply))]);
    answer.await.unwrap_or_else(|_| Err(Error::Core("the application has stopped".to_owned())))
}

fn membership(applied: &Applied) -> io::Result<StoredMembership> {
    let decoded = applied.membership.as_deref().map(record::decode_stored_membership).transpose();
    Ok(decoded.map_err(io::Error::other)?.unwrap_or_default())
}

fn snapshot_meta(applied: &Applied) -> io::Result<SnapshotMeta> {
    Ok(SnapshotMeta { last_log_id: applied.last.map(types::to_raft), last_membership: membership(applied)? })
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<RaftLogId>, StoredMembership)> {
        let applied = ask(&self.queue, |reply| Command::Applied { reply }).await.map_err(io::Error::other)?;
        self.known = applied.last.map(types::to_raft);
        Ok((self.known, membership(&applied)?))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        let mut entries = entries.ready_chunks(FORWARD);
        while let Some(chunk) = entries.next().await {
            let mut chunk = chunk.into_iter().collect::<io::Result<Vec<_>>>()?.into_iter();
            while chunk.len() > 0 {
                self.failure.check()?;
                let count = self.complete(chunk.as_mut_slice()).await?;
                // A closed queue would not advance the iterator.
                let piece: Vec<_> = chunk.by_ref().take(count).collect();
                self.known = piece.last().map(|(entry, _)| types::to_raft(entry.position()));
                self.queue.push(piece.into_iter().map(|(entry, responder)| Job::Entry(entry, responder)));
                self.queue.room().await;
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        // The log is purged after each snapshot.
        if !force && self.lag.keeps_the_log() {
            return None;
        }
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            log: self.log.clone(),
            queue: Arc::clone(&self.queue),
            current: Arc::clone(&self.current),
            data: self.data(),
            known: self.known,
            lag: Arc::clone(&self.lag),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        if let Some(log_id) = &meta.last_log_id {
            self.log.save_installed(types::from_raft(log_id)).await.map_err(io::Error::other)?;
        }
        let dir = match snapshot {
            SnapshotData::Received { dir } => dir,
            ours @ SnapshotData::Ours { .. } => {
                let dir = self.snapshot_dir.join("own");
                ours.write(&dir).await.map_err(io::Error::other)?;
                dir
            }
        };
        let installed = ask(&self.queue, |reply| Command::Install { dir, reply }).await;
        let installed = installed.map_err(io::Error::other)?;
        self.log.state_flushed(installed.last);
        self.installed.fetch_add(1, Ordering::Relaxed);
        tracing::info!(at = %installed.last.unwrap_or_default(), "installed a snapshot");
        self.known = meta.last_log_id;
        *self.current.lock() = Some(meta.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let meta = self.current.lock().clone();
        Ok(meta.map(|meta| Snapshot { meta, snapshot: self.data() }))
    }
}

/// Creates a snapshot. This only makes the state durable; its data is written when it is sent.
pub(crate) struct Builder {
    log: LogStore,
    queue: Arc<ApplyQueue>,
    current: Arc<Mutex<Option<SnapshotMeta>>>,
    data: SnapshotData,
    /// The last entry that openraft had passed on when this was created.
    known: Option<RaftLogId>,
    lag: Arc<Lag>,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let applied = ask(&self.queue, |reply| Command::Flush { reply }).await.map_err(io::Error::other)?;
        self.log.state_flushed(applied.last);
        let mut meta = snapshot_meta(&applied)?;
        meta.last_log_id = meta.last_log_id.min(self.known);
        let mut current = self.current.lock();
        match &*current {
            // Meanwhile a snapshot is being sent to another member, and the log must not be purged.
            Some(last) if self.lag.keeps_the_log() => meta = last.clone(),
            // Meanwhile a snapshot from another member was installed.
            Some(last) if last.last_log_id > meta.last_log_id => {}
            Some(_) | None => *current = Some(meta.clone()),
        }
        drop(current);
        self.lag.snapshot(meta.last_log_id.map_or(0, |last| last.index));
        Ok(Snapshot { meta, snapshot: self.data.clone() })
    }
}
