//! The parts of a member, and the task that stops them: on request, after a failure, or if their owner is gone.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use datadir::DataDir;
use futures_util::FutureExt as _;
use host::{Host, Worker};
use raftlog::{Io, Node};
use state::MemberRole;
use tokio::sync::{mpsc, oneshot, watch};

use super::starting::Starting;
use super::tasks::Tasks;
use super::{Server, forced_start};
use crate::audit::AuditLog;
use crate::cluster::membership::Membership;
use crate::cluster::peer::PeerPort;
use crate::error::{Error, Result};
use crate::member::compactor::Compactions;
use crate::propose::Proposals;
use crate::services::peer_handler::PeerHandler;
use crate::spans::Tracer;
use crate::standby::SourceDialer;
use crate::transport::listener::Listener;
use crate::watch_hub::Watches;

/// How long a removed member keeps running, as in etcd.
const REMOVED_STOP: Duration = Duration::from_secs(1);
/// How long calls may take to end after their connections were closed.
const CALLS_END: Duration = Duration::from_secs(1);

/// The error if the supervisor is gone, for example with its runtime.
pub(super) const GONE: Error = Error::Task { name: "supervisor", how: "ended" };

/// The parts of a member whose log is open.
#[derive(Debug)]
pub(super) struct RunningMember {
    pub(super) addresses: Vec<SocketAddr>,
    /// Takes the member's end of each connection within this process.
    pub(super) in_process: mpsc::UnboundedSender<Box<dyn Io + Sync>>,
    pub(super) node: Node,
    pub(super) watches: Watches,
    pub(super) proposals: Arc<Proposals>,
    pub(super) compactions: Compactions,
    pub(super) membership: Arc<Membership>,
    pub(super) peer_handler: Arc<PeerHandler>,
    /// The role of this member in its cluster.
    pub(super) role: watch::Receiver<MemberRole>,
    /// The reason why this member must stop serving clients because it has diverged.
    pub(super) diverged: watch::Receiver<Option<String>>,
    /// The corruption that a read found.
    pub(super) damage: watch::Receiver<Option<String>>,
    /// Closed when the last call has ended.
    pub(super) open_calls: mpsc::Receiver<()>,
    /// Becomes true when the member begins to stop.
    pub(super) stopping: watch::Sender<bool>,
    /// The tasks that serve clients.
    pub(super) serving: Vec<tokio::task::JoinHandle<()>>,
    pub(super) peers: PeerPort,
    pub(super) tasks: Tasks,
    pub(super) threads: Threads,
    /// Sends the spans of calls, if tracing is enabled.
    pub(super) tracer: Option<Tracer>,
    pub(super) audit: Option<Arc<AuditLog>>,
    /// Holds the lock on the directory.
    pub(super) data_dir: DataDir,
    pub(super) config_file: Option<PathBuf>,
}

/// The member's dedicated threads.
#[derive(Debug, Default)]
pub(super) struct Threads {
    pub(super) handles: Vec<Worker>,
    /// Dropping this stops the thread that flushes.
    pub(super) flusher: Option<oneshot::Sender<()>>,
}

impl RunningMember {
    /// Completes the start, passes the handle to `started`, and shuts the member down when it has to stop.
    pub(super) async fn supervise(
        mut self,
        starting: Starting,
        metrics: oneshot::Receiver<Vec<Listener>>,
        source_dialer: SourceDialer,
        mut started: oneshot::Sender<Result<Server>>,
    ) {
        let finished = tokio::select! {
            biased;
            () = started.closed() => Err(GONE),
            finished = Box::pin(starting.finish(&mut self, metrics, source_dialer)) => finished,
        };
        if let Err(error) = finished {
            drop(self.shutdown().await);
            return drop(started.send(Err(error)));
        }
        let (failed, failure) = mpsc::unbounded_channel();
        let (done, stopped) = oneshot::channel();
        drop(started.send(Ok(Server {
            addresses: self.addresses.clone(),
            in_process: self.in_process.clone(),
            #[cfg(test)]
            proposals: Arc::clone(&self.proposals),
            #[cfg(test)]
            membership: Arc::clone(&self.membership),
            failure,
            repeated_failure: None,
            stopped,
            runtime_thread: None,
        })));
        tokio::select! {
            biased;
            () = failed.closed() => {}
            error = self.failed() => {
                if !matches!(error, Error::Removed) {
                    tracing::error!(error = error.to_string(), "member stopped");
                }
                drop(failed.send(error));
            }
        }
        drop(failed);
        drop(done.send(self.shutdown().await));
    }

    /// Waits until the member fails. It must then be [shut down](Self::shutdown).
    async fn failed(&mut self) -> Error {
        // The guards of the channels must not be held during a wait: their senders would block.
        let is_removed = async { self.role.wait_for(|role| *role == MemberRole::Removed).await.is_ok() };
        let error = tokio::select! {
            error = first_failure(&self.node, &mut self.tasks) => error,
            true = is_removed => Error::Removed,
            Some(why) = reason(&mut self.diverged) => {
                // Stop serving clients at once, because responses could be wrong.
                self.stopping.send_replace(true);
                Error::Diverged(why)
            }
            Some(found) = reason(&mut self.damage) => {
                self.stopping.send_replace(true);
                Error::Damaged(found)
            }
        };
        if matches!(error, Error::Removed) {
            // Give the member time to respond to the client that removed it. Another member may report the removal
            // before this one has applied it.
            tokio::time::sleep(REMOVED_STOP).await;
        }
        error
    }

    /// Stops the member: gives running calls a short time to end, and flushes all data. Afterwards the data
    /// directory can be opened again at once.
    ///
    /// # Errors
    /// Returns the error of a failed flush, or the one that had stopped the member before.
    async fn shutdown(mut self) -> Result<()> {
        // First, because a supervisor may kill a member that stops slowly.
        if let Some(config_file) = &self.config_file {
            forced_start::end_if_unset(&self.data_dir, config_file);
        }
        self.membership.hand_over().await;
        self.stopping.send_replace(true);
        self.watches.stop();
        for task in self.serving.drain(..) {
            drop(task.await);
        }
        self.proposals.stop();
        // The connections are closed, so calls end the next time they are polled. Only a call that is busy on
        // a thread takes longer.
        drop(tokio::time::timeout(CALLS_END, self.open_calls.recv()).await);
        if let Some(tracer) = self.tracer.take() {
            tracer.stop().await;
        }
        self.tasks.stop().await;
        self.peer_handler.stop();
        let stopped = self.node.shutdown().await;
        self.peers.stop().await;
        if let Some(audit) = &self.audit {
            audit.stop().await;
        }
        self.compactions.stop();
        self.threads.flusher = None;
        // The threads use the store, so they must end before it can be opened again.
        let threads = std::mem::take(&mut self.threads.handles);
        drop(self.node);
        drop(self.membership);
        drop(self.proposals);
        for thread in threads {
            drop(thread.join().await);
        }
        Ok(stopped?)
    }

    pub(super) fn start_thread<E: Into<Error> + 'static>(
        &mut self,
        host: Host,
        name: &'static str,
        work: impl Future<Output = std::result::Result<(), E>> + Send + 'static,
    ) -> Result<()> {
        let thread = host
            .worker(name, self.tasks.supervised(name, work.map(|outcome| outcome.map_err(E::into)).boxed()));
        self.threads.handles.push(thread.map_err(Error::io(format!("start thread {name}")))?);
        Ok(())
    }

    /// Starts the task of a listener, which ends when the member begins to stop.
    pub(super) fn start_listener(&mut self, serving: impl Future<Output = ()> + Send + 'static) {
        self.serving.push(tokio::spawn(self.tasks.supervised("listener", serving.map(Ok).boxed())));
    }
}

/// Waits until the log or a task fails. Tasks end with the log, whose error is then the cause.
pub(super) async fn first_failure(node: &Node, tasks: &mut Tasks) -> Error {
    let error = tokio::select! {
        error = node.failed() => return error.into(),
        error = tasks.failed() => error,
    };
    let has_log_ended = node.leadership().has_changed().is_err() || node.applied().has_changed().is_err();
    if has_log_ended { node.failed().await.into() } else { error }
}

/// Waits until a reason to stop is set.
pub(super) async fn reason(of: &mut watch::Receiver<Option<String>>) -> Option<String> {
    of.wait_for(Option::is_some).await.ok()?.clone()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    const TIMEOUT: Duration = Duration::from_secs(120);

    /// Regression: a diverged member served wrong data until someone awaited `failed`.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_diverged_member_stops_by_itself() {
        let dir = tempfile::tempdir().unwrap();
        let mut server = Server::start(Config::on_free_ports(dir.path())).await.unwrap();
        server.membership.member().diverged.send_replace(Some("on purpose".to_owned()));
        tokio::time::timeout(TIMEOUT, server.in_process.closed()).await.unwrap();
        for _ in 0..2 {
            assert!(matches!(server.failed().await, Error::Diverged(_)));
        }
        server.shutdown().await.unwrap();
    }

    /// Regression: a dropped member kept its threads and its directory.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_dropped_member_frees_its_directory() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::on_free_ports(dir.path());
        let mut server = Server::start(config.clone()).await.unwrap();
        let stopped = std::mem::replace(&mut server.stopped, oneshot::channel().1);
        drop(server);
        tokio::time::timeout(TIMEOUT, stopped).await.unwrap().unwrap().unwrap();
        Server::start(config).await.unwrap().shutdown().await.unwrap();
    }
}
