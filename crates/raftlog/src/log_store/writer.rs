//! The thread that writes the log.
//!
//! While it waits for a sync, the queue fills, and everything in it becomes the next batch. So the batch size
//! adapts to the load without artificial delays:
//!
//! ```text
//! queue      a          b c d         e f
//! writer       [write a]     [write bcd]   [write ef]      one sync each
//! ```

use std::mem;
use std::sync::Arc;

use host::Work;
use openraft::storage::IOFlushed;
use tokio::sync::oneshot;

use super::SharedLog;
use super::disk::{DiskChange, Meta};
use super::queue::{DeferredPositions, Drain, Step};
use super::reclaimer::Reclaimer;
use crate::application::LogId;
use crate::apply_queue::Job;
use crate::error::Error;
use crate::metrics::Stopwatch;
use crate::types::{LogEntry, TypeConfig, record};

/// The maximum size of a batch, which limits the memory for writing.
const BATCH_BYTES: usize = 8 << 20;

pub(super) struct Writer {
    shared: Arc<SharedLog>,
    /// The positions that are on disk.
    written: DeferredPositions,
    reclaimer: Reclaimer,
    /// The last purge position that was passed to the reclaimer.
    reclaimed: Option<LogId>,
}

/// The callers to notify about a batch.
#[derive(Default)]
struct Waiting {
    appended: Vec<LogEntry>,
    flushed: Vec<IOFlushed<TypeConfig>>,
    done: Vec<oneshot::Sender<Result<(), Error>>>,
    /// The first index that is not durable after the batch, and its epoch.
    durable: Option<(u64, u64)>,
}

impl Writer {
    pub(super) fn new(shared: Arc<SharedLog>, written: DeferredPositions, reclaimer: Reclaimer) -> Self {
        Self { shared, written, reclaimer, reclaimed: None }
    }

    /// Writes until the queue is closed or a write fails, then closes the disk.
    pub(super) async fn run(mut self) {
        let batch_bytes = self.shared.host.limit("log batch bytes", BATCH_BYTES);
        loop {
            let Drain { mut steps, deferred, last } = self.shared.queue.take().await;
            while !steps.is_empty() {
                let rest = steps.split_off(batch_length(&steps, batch_bytes));
                // The commit position describes the log after all steps; before a truncation it would name wrong
                // entries. The purge position must not wait, or the entries after a snapshot would follow a gap.
                let committed = if rest.is_empty() { deferred.committed } else { self.written.committed };
                let positions = DeferredPositions { committed, ..deferred };
                self.write(mem::replace(&mut steps, rest), positions).await;
            }
            if last {
                if deferred != self.written {
                    self.write(Vec::new(), deferred).await;
                }
                break;
            }
            self.reclaim();
        }
        self.shared.durable.close();
        self.reclaimer.finish().await;
        self.shared.disk.close();
    }

    async fn write(&mut self, steps: Vec<Step>, deferred: DeferredPositions) {
        let result = match self.shared.failure.get() {
            // After a failed write the content of the disk is unknown. Further writes could leave a gap.
            Some(failure) => Err(failure),
            None => self.write_batch(&steps, deferred).await,
        };
        if let Err(error) = &result {
            self.shared.failure.set(error.clone());
            self.shared.durable.close();
        }
        let mut waiting = Waiting::default();
        steps.into_iter().for_each(|step| waiting.add(step));
        waiting.notify(&self.shared, &result);
    }

    async fn write_batch(&mut self, steps: &[Step], deferred: DeferredPositions) -> Result<(), Error> {
        let changes = changes(steps, deferred, self.written);
        let watch = Stopwatch::start();
        self.shared.pace.lock().begin_write();
        self.shared.host.sync().await;
        let written = self.shared.disk.write(&changes);
        self.shared.host.stall(Work::Processor).await;
        self.shared.pace.lock().end_write();
        let bytes = written?;
        self.shared.metrics.written(watch.elapsed(), bytes, changes.len());
        self.written = deferred;
        Ok(())
    }

    /// Deletes the files of purged entries, once for each purge. The purge position is on disk at this point.
    fn reclaim(&mut self) {
        if self.written.purged != self.reclaimed && self.shared.failure.get().is_none() {
            self.reclaimed = self.written.purged;
            self.written.purged.iter().for_each(|purged| self.reclaimer.reclaim(purged.index + 1));
        }
    }
}

/// How many of the changes fit into one batch.
fn batch_length(steps: &[Step], limit: usize) -> usize {
    let mut bytes = 0;
    let fits = steps.iter().take_while(|step| {
        let first = bytes == 0;
        bytes += step.bytes();
        first || bytes <= limit
    });
    fits.count()
}

fn changes(steps: &[Step], deferred: DeferredPositions, written: DeferredPositions) -> Vec<DiskChange<'_>> {
    let mut changes = Vec::with_capacity(steps.len() + 1);
    for step in steps {
        match step {
            Step::Append { entries, .. } => changes.extend(entries.iter().map(DiskChange::Entry)),
            Step::Truncate { from } => changes.push(DiskChange::Truncate(*from)),
            Step::Meta { meta, value, .. } => changes.push(DiskChange::Meta(*meta, value.clone())),
        }
    }
    let positions = [
        (Meta::Committed, deferred.committed, written.committed),
        (Meta::Purged, deferred.purged, written.purged),
    ];
    for (meta, new, old) in positions {
        if let Some(log_id) = new.filter(|_| new != old) {
            changes.push(DiskChange::Meta(meta, record::encode_log_id(log_id)));
        }
    }
    changes
}

impl Waiting {
    fn add(&mut self, step: Step) {
        match step {
            Step::Append { entries, flushed, epoch, .. } => {
                self.durable = entries.last().map(|entry| (epoch, entry.index + 1)).or(self.durable);
                self.appended.extend(entries);
                self.flushed.push(flushed);
            }
            Step::Truncate { .. } => self.durable = None,
            Step::Meta { done, .. } => self.done.push(done),
        }
    }

    /// Notifies the callers about the result. With a sole voter an entry is committed once it is synced, so
    /// it is applied without waiting for openraft. Membership changes and the entries after them are left to
    /// openraft.
    ///
    /// The newest callback is called first: it tells openraft everything that the older ones would, which
    /// then wake no task.
    fn notify(mut self, shared: &SharedLog, result: &Result<(), Error>) {
        if let Some((epoch, next)) = self.durable.filter(|_| result.is_ok()) {
            shared.durable.advance(epoch, next);
            if shared.sole_voter.leads() {
                let commands = self.appended.iter().take_while(|entry| entry.payload.membership.is_none());
                self.appended.truncate(commands.count());
                // Commit before applying, so that the applied position is never ahead of the commit position.
                shared.log.lock().commit(self.appended.last().map(LogEntry::position));
                shared.apply.push(self.appended.into_iter().map(Job::Early));
            }
        }
        for flushed in self.flushed.into_iter().rev() {
            flushed.io_completed(result.clone().map_err(std::io::Error::other));
        }
        for done in self.done {
            // Sending fails if openraft is being stopped.
            done.send(result.clone()).ok();
        }
    }
}
