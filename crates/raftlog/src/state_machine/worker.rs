//! The thread that runs the application.

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use host::{Host, Work};
use openraft::storage::ApplyResponder;
use tokio::sync::{oneshot, watch};

use super::flush_policy::FlushPolicy;
use crate::application::{Application, ApplicationError, Applied, Entry, LogId};
use crate::apply_queue::{ApplyQueue, Command, Job};
use crate::error::{Error, Result};
use crate::failure::Failure;
use crate::log_store::durable::Durable;
use crate::metrics::ApplyMetrics;
use crate::types::{LogEntry, TypeConfig, record};

/// The thread that owns the application; joined when the node stops.
pub(crate) type ApplyThread = host::Worker;

/// The state of the apply thread.
pub(crate) struct ApplyWorker {
    pub(crate) host: Host,
    pub(crate) application: Box<dyn Application>,
    pub(crate) queue: Arc<ApplyQueue>,
    /// An entry is only applied once it is durable in the log, so that the state is never ahead of the log.
    pub(crate) durable: Arc<Durable>,
    pub(crate) failure: Failure,
    /// The applied position.
    pub(crate) applied: Applied,
    /// Publishes `applied.last`.
    pub(crate) published: watch::Sender<Option<LogId>>,
    pub(crate) metrics: Arc<ApplyMetrics>,
    pub(crate) flush_policy: FlushPolicy,
    /// The thread that completes the newest flush; it waits for earlier ones.
    pub(crate) flushing: Option<host::Worker>,
}

/// Cleans up when the thread ends for any reason: drops the queued jobs, so that no caller waits for them,
/// and records a panic as a failure.
struct Ending {
    queue: Arc<ApplyQueue>,
    failure: Failure,
}

impl Drop for Ending {
    fn drop(&mut self) {
        if thread::panicking() {
            self.failure.set(Error::Core("the application panicked".to_owned()));
        }
        self.queue.close();
        drop(self.queue.try_take());
    }
}

/// Entries to apply together, and the callbacks to call when the entries up to an index are applied.
#[derive(Default)]
struct ApplyBatch {
    entries: Vec<Entry>,
    responders: Vec<(u64, ApplyResponder<TypeConfig>)>,
}

impl ApplyWorker {
    pub(crate) fn spawn(self) -> Result<ApplyThread> {
        let thread = self.host.worker("raftlog-apply", self.run());
        thread.map_err(|error| Error::Core(format!("cannot start the apply thread: {error}")))
    }

    /// Processes jobs until the queue is closed. Then makes the state durable and drops the application.
    async fn run(mut self) {
        let _ending = Ending { queue: Arc::clone(&self.queue), failure: self.failure.clone() };
        while let Some(jobs) = self.queue.take().await {
            if self.work(jobs).await.is_err() {
                break;
            }
        }
        // A running flush still uses the application's files.
        if let Some(flushing) = self.flushing.take()
            && flushing.join().await.is_err()
        {
            self.failure.set(Error::Core("a flush panicked".to_owned()));
        }
        if self.failure.get().is_none()
            && let Err(error) =
                self.application.flush().and_then(|flushed| with_membership(flushed, &self.applied))
        {
            self.fail("flushing the application", error);
        }
    }

    /// Records an error of the application. This must happen before the senders of pending calls are dropped:
    /// their callers then find the reason.
    fn fail(&self, operation: &'static str, error: ApplicationError) -> Error {
        let error = failed(operation, error);
        self.failure.set(error.clone());
        error
    }

    async fn work(&mut self, jobs: Vec<Job>) -> Result<()> {
        let mut batch = ApplyBatch::default();
        for job in jobs {
            match job {
                Job::Entry(entry, responder) => {
                    batch.responders.extend(responder.map(|responder| (entry.index, responder)));
                    if self.last(&batch).is_none_or(|last| entry.index > last) {
                        batch.push(entry);
                    }
                }
                // An entry that does not follow directly is left to openraft, which passes on all entries in
                // order.
                Job::Early(entry) => {
                    if self.last(&batch).is_some_and(|last| entry.index == last + 1) {
                        batch.push(entry);
                    }
                }
                Job::Command(command) => {
                    self.apply(std::mem::take(&mut batch)).await?;
                    self.host.stall(Work::Processor).await;
                    self.command(command)?;
                }
            }
        }
        self.apply(batch).await
    }

    /// The index of the last entry that will have been applied with `batch`.
    fn last(&self, batch: &ApplyBatch) -> Option<u64> {
        let last = batch.entries.last().map(|entry| entry.index);
        last.or(self.applied.last.map(|applied| applied.index))
    }

    /// Applies a batch, in parts if not all of it is durable yet.
    async fn apply(&mut self, mut batch: ApplyBatch) -> Result<()> {
        while let Some(first) = batch.entries.first() {
            self.host.stall(Work::Processor).await;
            // The writer only ends after a failure or when the node stops. The next start then replays these
            // entries.
            let Some(durable) = self.durable.wait(first.index).await else { return Ok(()) };
            let rest = batch.split_off(durable);
            self.apply_durable(std::mem::replace(&mut batch, rest))?;
        }
        batch.respond();
        Ok(())
    }

    fn apply_durable(&mut self, mut batch: ApplyBatch) -> Result<()> {
        let Some(last) = batch.entries.last().map(Entry::log_id) else { return Ok(()) };
        assert!(last.index < self.durable.next(), "entry {last} is applied before it is durable");
        if let Err(error) = self.application.apply(&batch.entries) {
            return Err(self.fail("applying entries", error));
        }
        self.metrics.applied(batch.entries.len());
        self.flush_policy.applied(&batch.entries);
        self.applied.last = Some(last);
        if let Some(membership) = batch.entries.iter_mut().rev().find_map(|entry| entry.membership.take()) {
            self.applied.membership = Some(membership);
        }
        self.published.send_replace(Some(last));
        batch.respond();
        Ok(())
    }

    /// Runs a command. Sending the result fails if the caller no longer waits.
    fn command(&mut self, command: Command) -> Result<()> {
        match command {
            Command::Applied { reply } => drop(reply.send(Ok(self.applied.clone()))),
            Command::Flush { reply } => self.flush(reply)?,
            Command::Snapshot { dir, reply } => {
                let written = empty(&dir).map_err(ApplicationError::from);
                let written = written.and_then(|()| self.application.snapshot_of_flushed(&dir));
                let written = written.map(|flushed| flushed.unwrap_or_else(|| self.applied.clone()));
                drop(reply.send(written.map_err(|error| failed("writing a snapshot", error))));
            }
            Command::Install { dir, reply } => {
                let applied = self.application.install(&dir);
                self.applied = applied.map_err(|error| self.fail("installing a snapshot", error))?;
                self.published.send_replace(self.applied.last);
                drop(reply.send(Ok(self.applied.clone())));
            }
        }
        Ok(())
    }
}

impl ApplyWorker {
    /// Makes all applied entries durable, on another thread if the application supports it.
    fn flush(&mut self, reply: oneshot::Sender<Result<Applied>>) -> Result<()> {
        self.flush_policy.flushed(self.applied.last);
        let Some(finish) = self.application.begin_flush() else {
            let flushed =
                self.application.flush().and_then(|flushed| with_membership(flushed, &self.applied));
            let flushed = flushed.map_err(|error| self.fail("flushing the application", error))?;
            drop(reply.send(Ok(flushed)));
            return Ok(());
        };
        let before = self.flushing.take();
        let failure = self.failure.clone();
        let host = self.host;
        let applied = self.applied.clone();
        let run = async move {
            if let Some(before) = before
                && before.join().await.is_err()
            {
                failure.set(Error::Core("a flush panicked".to_owned()));
            }
            host.stall(Work::Disk).await;
            match finish().and_then(|flushed| with_membership(flushed, &applied)) {
                Ok(flushed) => drop(reply.send(Ok(flushed))),
                // The caller gets an error when the sender is dropped.
                Err(error) => {
                    failure.set(failed("flushing the application", error));
                    drop(reply);
                }
            }
        };
        let thread = host.worker("raftlog-flush", run);
        self.flushing = Some(thread.map_err(|error| self.fail("starting a flush", error.into()))?);
        Ok(())
    }
}

impl ApplyBatch {
    fn push(&mut self, entry: LogEntry) {
        let log_id = entry.position();
        let membership = entry.payload.membership.as_deref();
        self.entries.push(Entry {
            term: log_id.term,
            index: log_id.index,
            membership: membership.map(|membership| record::encode_stored_membership(log_id, membership)),
            data: entry.payload.data.0,
        });
    }

    /// Keeps the entries below `index` and returns the rest.
    fn split_off(&mut self, index: u64) -> Self {
        let entries = self.entries.partition_point(|entry| entry.index < index);
        let responders = self.responders.partition_point(|(of, _)| *of < index);
        Self { entries: self.entries.split_off(entries), responders: self.responders.split_off(responders) }
    }

    fn respond(self) {
        for (_, responder) in self.responders {
            responder.send(());
        }
    }
}

/// The error for an application that has not stored a membership.
pub(crate) const MEMBERSHIP_FORGOTTEN: &str = "the state lacks the membership: call `Applied::advance` for each entry, also for an empty one, and store all of `Applied`";

/// Refuses a flushed state that has passed the newest membership in `applied` without storing it. The log would be
/// purged, and the member would have the wrong voters after a restart.
fn with_membership(flushed: Applied, applied: &Applied) -> Result<Applied, ApplicationError> {
    let index = |state: &Applied| {
        let stored = record::decode_stored_membership(state.membership.as_deref()?).ok()?;
        stored.log_id().as_ref().map(|log_id| log_id.index)
    };
    if index(&flushed) < index(applied) && index(applied) <= flushed.last.map(|last| last.index) {
        return Err(MEMBERSHIP_FORGOTTEN.into());
    }
    Ok(flushed)
}

/// Creates `dir` as an empty, private directory, deleting its old content.
fn empty(dir: &Path) -> std::io::Result<()> {
    if dir.exists() {
        durable::descriptors::retry(|| fs::remove_dir_all(dir))?;
    }
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

fn failed(operation: &'static str, error: ApplicationError) -> Error {
    Error::Application { operation, source: error.into() }
}
