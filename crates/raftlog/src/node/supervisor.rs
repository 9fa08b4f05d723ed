//! Stops the parts of a node in the right order: on request, after an error, or if one of its tasks is gone.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt as _;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::apply_queue::ApplyQueue;
use crate::error::Error;
use crate::failure::Failure;
use crate::log_store::{LogStore, WriterThread};
use crate::raft::Raft;
use crate::state_machine::worker::ApplyThread;

/// The running parts of a node. Those that are not started yet are `None`.
pub(crate) struct Parts {
    pub(crate) log: LogStore,
    pub(crate) failure: Failure,
    pub(crate) apply: Option<(Arc<ApplyQueue>, ApplyThread)>,
    pub(crate) raft: Option<Raft>,
    /// Each task returns a sentence about its end.
    tasks: JoinSet<String>,
    writer: WriterThread,
    /// Set to true when everything has stopped.
    stopped: watch::Sender<bool>,
}

impl Parts {
    pub(crate) fn new(log: LogStore, writer: WriterThread, failure: Failure) -> Self {
        let stopped = watch::Sender::new(false);
        Self { log, failure, apply: None, raft: None, tasks: JoinSet::new(), writer, stopped }
    }

    /// Starts a task that must last as long as openraft, and then ends by itself.
    pub(crate) fn spawn(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(AssertUnwindSafe(task).catch_unwind().map(move |outcome| {
            format!("the task `{name}` has {}", if outcome.is_ok() { "ended" } else { "panicked" })
        }));
    }

    pub(crate) fn stopped(&self) -> watch::Receiver<bool> {
        self.stopped.subscribe()
    }
}

/// Waits until the node must stop, and stops it. `asked` returns when a stop is requested or the last handle
/// is dropped.
pub(crate) async fn run(mut parts: Parts, mut asked: mpsc::Receiver<()>) {
    let failure = parts.failure.clone();
    tokio::select! {
        biased;
        _ = asked.recv() => {}
        _ = failure.wait() => {}
        Some(Ok(end)) = parts.tasks.join_next() => {
            let fatal = parts.raft.as_ref().and_then(|raft| raft.metrics().borrow_watched().running_state.clone().err());
            failure.set(Error::Core(fatal.map_or(end, |fatal| fatal.to_string())));
        }
    }
    stop(parts).await;
}

/// Stops all started parts: first those that create work, then those that do it.
pub(crate) async fn stop(parts: Parts) {
    let Parts { log, failure, apply, raft, writer, stopped, mut tasks } = parts;
    // One of them still has to publish that there is no leader.
    tasks.detach_all();
    if let Some(raft) = raft {
        // Cannot fail: the metrics contain the error of openraft.
        raft.shutdown().await.ok();
    }
    if let Some((queue, thread)) = apply {
        queue.close();
        join(thread, "the application", &failure).await;
    }
    log.close();
    join(writer, "the writer", &failure).await;
    stopped.send_replace(true);
}

async fn join(thread: host::Worker, what: &str, failure: &Failure) {
    if thread.join().await.is_err() {
        failure.set(Error::Core(format!("{what} panicked")));
    }
}

#[cfg(test)]
mod tests {
    use host::Host;

    use super::*;
    use crate::MemoryLog;
    use crate::log_store::sole_voter::SoleVoter;

    #[tokio::test]
    async fn a_node_stops_if_a_task_ends_or_panics() {
        for how in ["ended", "panicked"] {
            let disk = Arc::new(MemoryLog::default());
            let failure = Failure::new();
            let sole_voter = Arc::new(SoleVoter::new(1));
            let (log, writer) =
                LogStore::open(Host::REAL, disk, 0, failure.clone(), sole_voter, Arc::default()).unwrap();
            let mut parts = Parts::new(log, writer, failure.clone());
            parts.spawn("test", async move { assert_eq!(how, "ended") });
            let (_stop, asked) = mpsc::channel(1);
            run(parts, asked).await;
            let error = failure.get().unwrap().to_string();
            assert!(error.ends_with(&format!("the task `test` has {how}")), "{error}");
        }
    }
}
