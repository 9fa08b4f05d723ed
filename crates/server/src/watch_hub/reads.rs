//! Runs the hub's reads of the store on other threads.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use host::{Host, Work};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinError;
use watch::{FinishedRead, Read};

/// The reads whose results the hub has not got yet.
pub(crate) struct Reads {
    host: Host,
    runtime: Handle,
    /// See [`watch::Hub::start_reads`].
    pub(super) running_max: usize,
    /// A read has no result if the runtime has shut down.
    running: FuturesUnordered<BoxFuture<'static, Option<FinishedRead>>>,
    finished: Vec<Option<FinishedRead>>,
}

impl Reads {
    pub(crate) fn new(host: Host, runtime: Handle, running_max: usize) -> Self {
        let running_max = host.limit("watch reads", running_max);
        Self { host, runtime, running_max, running: FuturesUnordered::new(), finished: Vec::new() }
    }

    pub(super) fn start(&self, read: Read) {
        let host = self.host;
        let _entered = self.runtime.enter();
        let is_large = read.is_large();
        let read = Arc::new(Mutex::new(Some(read)));
        let run = move || read.lock().take().map(Read::run);
        // The allocator keeps the free memory of a thread, so each thread of the pool would keep the memory of a
        // large read.
        let own_thread = is_large.then(|| {
            let run = run.clone();
            host.worker("watch-read", async move {
                host.stall(Work::Disk).await;
                run()
            })
        });
        let task = match own_thread {
            Some(Ok(worker)) => {
                worker.join().map(|finished| finished.expect("the read does not panic")).boxed()
            }
            _ => {
                let resume_panic = |error: JoinError| {
                    error.try_into_panic().ok().and_then(|panic| std::panic::resume_unwind(panic))
                };
                host.blocking(run).map(move |finished| finished.unwrap_or_else(resume_panic)).boxed()
            }
        };
        let finished = async move {
            let finished = task.await;
            // Commits and compactions may follow what the read has seen.
            host.stall(Work::Disk).await;
            finished
        };
        self.running.push(finished.boxed());
    }

    /// Waits until a read has finished. It is cancel safe.
    pub(super) fn poll_finished(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while let Poll::Ready(Some(finished)) = self.running.poll_next_unpin(context) {
            self.finished.push(finished);
        }
        if self.finished.is_empty() { Poll::Pending } else { Poll::Ready(()) }
    }

    /// The results so far; `None` if the runtime has shut down.
    pub(super) async fn take_finished(&mut self) -> Option<Vec<FinishedRead>> {
        poll_fn(|context| Poll::Ready(self.poll_finished(context).is_ready())).await;
        self.finished.drain(..).collect()
    }

    /// Waits for all reads.
    pub(super) async fn join(mut self) {
        while self.running.next().await.is_some() {}
    }
}
