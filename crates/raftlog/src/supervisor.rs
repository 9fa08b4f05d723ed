//! Stops the parts of a node in the right order.

use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::error::Error;
use crate::failure::Failure;
use crate::log_store::{LogStore, WriterThread};
use crate::raft::Raft;
use crate::state_machine::ApplyQueue;
use crate::state_machine::worker::ApplyThread;

/// The running parts of a node. Those that are not started yet are `None`.
pub(crate) struct Parts {
    pub(crate) log: LogStore,
    pub(crate) failure: Failure,
    pub(crate) apply: Option<(Arc<ApplyQueue>, ApplyThread)>,
    pub(crate) raft: Option<Raft>,
    /// Ends when openraft does.
    pub(crate) core_ended: Option<JoinHandle<()>>,
    writer: WriterThread,
    /// Set to true when everything has stopped.
    stopped: watch::Sender<bool>,
}

impl Parts {
    pub(crate) fn new(log: LogStore, writer: WriterThread, failure: Failure) -> Self {
        let stopped = watch::Sender::new(false);
        Self { log, failure, apply: None, raft: None, core_ended: None, writer, stopped }
    }

    pub(crate) fn stopped(&self) -> watch::Receiver<bool> {
        self.stopped.subscribe()
    }
}

/// Waits until the node must stop, and stops it. `asked` returns when a stop is requested or the last handle
/// is dropped.
pub(crate) async fn run(mut parts: Parts, mut asked: mpsc::Receiver<()>) {
    let failure = parts.failure.clone();
    let core_ended = parts.core_ended.take();
    let core_ended = async {
        match core_ended {
            Some(task) => drop(task.await),
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        _ = asked.recv() => {}
        _ = failure.wait() => {}
        () = core_ended => {
            let reason = parts.raft.as_ref().and_then(|raft| raft.metrics().borrow_watched().running_state.clone().err());
            let reason = reason.map_or_else(|| "for no known reason".to_owned(), |fatal| fatal.to_string());
            failure.set(Error::Core(reason));
        }
    }
    stop(parts).await;
}

/// Stops all started parts: first those that create work, then those that do it.
pub(crate) async fn stop(parts: Parts) {
    let Parts { log, failure, apply, raft, writer, stopped, .. } = parts;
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
