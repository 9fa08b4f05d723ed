//! A [`Node`] for a state machine in memory: it keeps the files, returns results, and serves the other members.

mod builder;
pub(crate) mod change_handler;
mod cluster_version;
mod error;
mod founders;
mod gate;
mod handover;
mod initial_state;
mod machine;
mod machine_application;
mod machine_lock;
mod machine_writer;
mod origin;
mod outputs;
pub(crate) mod replica_entry;
mod saver;
mod shared_machine;
pub(crate) mod standing;
mod state_dir;
pub(crate) mod state_file;
mod tasks;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use host::{Host, JoinedThread};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{timeout, timeout_at};

pub use self::builder::ReplicaBuilder;
use self::change_handler::ChangeRequest;
pub use self::error::ReplicaError;
use self::gate::Gate;
pub use self::machine::Machine;
use self::replica_entry::ReplicaEntry;
pub use self::saver::SaveMetrics;
use self::shared_machine::SharedMachine;
use crate::application::LogId;
use crate::config::Config;
use crate::error::{Error, ProposeError, Result};
use crate::leader::leadership::Leadership;
use crate::metrics::Metrics;
use crate::node::{Node, Status};
use crate::types::membership::Membership;
use crate::writes::proposal_queue::deadline_after;

/// A member of a cluster that replicates a [`Machine`]. Clones are handles to the same member.
///
/// The member runs until [`shutdown`](Self::shutdown) is called, its handles and the futures of its commands are dropped,
/// or it [fails](Self::failed). It has its own threads, so it does not depend on the runtime that opened it.
///
#[doc = include_str!("../REPLICA.md")]
pub struct Replica<M: Machine> {
    parts: Arc<ReplicaParts<M>>,
    /// Dropping the sender ends the thread of the runtime. The handle on that thread has `None`.
    thread: Option<Arc<(oneshot::Sender<()>, JoinedThread)>>,
}

struct ReplicaParts<M: Machine> {
    node: Arc<Node>,
    machine: Arc<SharedMachine<M>>,
    gate: Gate,
    saves: watch::Receiver<SaveMetrics>,
    /// Resolves when the directory and the port are free.
    stopped: Shared<BoxFuture<'static, Result<()>>>,
    listens: bool,
    has_tls: bool,
    timeout: Duration,
    change_timeout: Duration,
    runtime: Handle,
}

impl<M: Machine> Clone for Replica<M> {
    fn clone(&self) -> Self {
        Self { parts: Arc::clone(&self.parts), thread: self.thread.clone() }
    }
}

impl<M: Machine> fmt::Debug for Replica<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("node", &self.parts.node).finish_non_exhaustive()
    }
}

impl<M: Machine> Replica<M> {
    /// Prepares a member. It saves the machine as the file `raftlog-machine` in [`Config::dir`].
    pub fn builder(config: Config) -> ReplicaBuilder<M> {
        ReplicaBuilder::new(config)
    }

    /// Applies a command on all members, and returns its result once a majority has the command on disk.
    ///
    /// The command is queued when this returns, and dropping the future does not cancel it. Commands that succeed are
    /// applied in the order of these calls. No command is applied twice.
    ///
    /// # Errors
    ///
    /// Fails at the latest after [`Config::proposal_timeout`]. Check [`ReplicaError::may_be_applied`] before a retry.
    /// During an upgrade, a [new command](Machine::command_version) fails with [`ReplicaError::NeedsVersion`].
    pub fn propose<C: AsRef<[u8]>>(
        &self,
        command: C,
    ) -> impl Future<Output = Result<M::Output, ReplicaError>> + Send + use<M, C> {
        let command = command.as_ref();
        let ticket = self.parts.machine.outputs.register();
        let passed = match M::command_version(command) {
            needed if needed > M::VERSION => {
                Err(ReplicaError::NeedsVersion { needed, outdated: vec![self.status().id] })
            }
            needed => {
                Ok(self.parts.gate.pass(ReplicaEntry::Command { tag: ticket.tag, command }.encode(), needed))
            }
        };
        // The proposal uses a timer of the member's runtime.
        let deadline = deadline_after(self.parts.timeout);
        let thread = self.thread.clone();
        async move {
            // A caller that repeats a refused command must not starve the other tasks of its runtime.
            tokio::task::coop::consume_budget().await;
            let proposal = timeout_at(deadline, passed?).await.map_err(|_| ReplicaError::TimedOut)??;
            let proposed = timeout_at(deadline, proposal).await;
            drop(thread);
            // The command may have been applied although the response of the leader was lost.
            ticket.output().ok_or(match proposed {
                Ok(Ok(_)) => ReplicaError::OutputLost,
                Ok(Err(ProposeError::NotLeader { .. })) => ReplicaError::NoLeader,
                Ok(Err(ProposeError::Overloaded)) => ReplicaError::Overloaded,
                Ok(Err(ProposeError::Stopped)) => ReplicaError::Stopped,
                Ok(Err(ProposeError::LeaderChanged | ProposeError::Abandoned)) => ReplicaError::LeaderChanged,
                Err(_) => ReplicaError::TimedOut,
            })
        }
    }

    /// Reads the machine. The read is linearizable: it sees each command that succeeded on any member before this call.
    /// `read` runs in the caller's task and delays commands, so keep it short.
    ///
    /// # Errors
    ///
    /// Fails after [`Config::proposal_timeout`] without a quorum, or if the member has stopped.
    pub async fn read<T>(&self, read: impl FnOnce(&M) -> T) -> Result<T, ReplicaError> {
        let output = async {
            self.parts.node.catch_up().await?;
            let mut standing = self.parts.machine.standing.subscribe();
            let is_founded =
                standing.wait_for(|now| now.is_founded || now.is_stopping).await.ok()?.is_founded;
            if is_founded { self.parts.machine.read(read).await } else { None }
        };
        timeout(self.parts.timeout, output)
            .await
            .map_err(|_| ReplicaError::TimedOut)?
            .ok_or(ReplicaError::Stopped)
    }

    /// Like [`read`](Self::read), but without a quorum: the state of this member may lack any number of the newest commands.
    /// After a crash it may be older than before, and a new member shows its own initial state.
    ///
    /// # Errors
    ///
    /// Fails if the member has stopped.
    pub async fn read_local<T>(&self, read: impl FnOnce(&M) -> T) -> Result<T, ReplicaError> {
        if self.parts.machine.standing.borrow().is_stopping
            || self.parts.node.failed().now_or_never().is_some()
        {
            return Err(ReplicaError::Stopped);
        }
        self.parts.machine.read(read).await.ok_or(ReplicaError::Stopped)
    }

    /// Writes the state to a file for [`ReplicaBuilder::restore`], and returns its position. The file has each command that
    /// succeeded on any member before this call. It is written as `PATH.part`, and replaces `path` when it is durable.
    ///
    /// Without [`Machine::snapshot`], the commands of this member wait meanwhile. Dropping the future does not end a write
    /// that has begun.
    ///
    /// # Errors
    ///
    /// As [`read`](Self::read). Also fails if the file cannot be written.
    pub async fn backup(&self, path: impl Into<PathBuf>) -> Result<LogId, ReplicaError> {
        let path = path.into();
        let machine = Arc::clone(&self.parts.machine);
        self.read(|_| ()).await?;
        let name = path.display().to_string();
        let written = Host::REAL
            .blocking(move || machine.backup(&path))
            .await
            .unwrap_or_else(|error| Err(error.into()));
        let applied = written.map_err(|error| ReplicaError::Backup(format!("{name}: {error}")))?;
        Ok(applied.last.unwrap_or_default())
    }

    /// Adds a member as a learner, waits until it has caught up, and makes it a voter. Open that member with a new id and
    /// an empty [`Config::bootstrap`]. The call works on any member, and may be repeated.
    ///
    /// # Errors
    ///
    /// Fails if the id or the URL is taken, if the URL leads to another member, cluster or an outdated machine, or after the
    /// [`change_timeout`](ReplicaBuilder::change_timeout). A new member then stays a learner, which does not count for the quorum.
    pub async fn add_voter(&self, id: u64, url: impl Into<String>) -> Result<(), ReplicaError> {
        let url = url.into();
        builder::check_url(&url, self.parts.has_tls).map_err(ReplicaError::Refused)?;
        if !self.parts.listens {
            return Err(ReplicaError::Refused(builder::NO_LISTENER.to_owned()));
        }
        self.change(ChangeRequest { id, url: Some(url), ..ChangeRequest::default() }).await
    }

    /// Gives a member another URL, before or after it moves there with its directory. If the quorum needs that member, call
    /// this before the move. The call works on any member that is in contact with the leader.
    ///
    /// # Errors
    ///
    /// Fails for an unknown id, if the URL is taken, or after the [`change_timeout`](ReplicaBuilder::change_timeout).
    pub async fn update_url(&self, id: u64, url: impl Into<String>) -> Result<(), ReplicaError> {
        let url = url.into();
        builder::check_url(&url, self.parts.has_tls).map_err(ReplicaError::Refused)?;
        self.change(ChangeRequest { id, url: Some(url), is_update: true, is_repeated: false }).await
    }

    /// Removes a voter or a learner, which then [fails](Self::failed) with [`Error::Removed`]. The call works on any member.
    ///
    /// # Errors
    ///
    /// Fails for an unknown id and for the last voter. Fails after the [`change_timeout`](ReplicaBuilder::change_timeout)
    /// if no majority of the remaining voters responds.
    pub async fn remove(&self, id: u64) -> Result<(), ReplicaError> {
        self.change(ChangeRequest { id, ..ChangeRequest::default() }).await
    }

    /// Runs on the member's runtime, because the request may open a connection that outlasts the caller's runtime.
    async fn change(&self, request: ChangeRequest) -> Result<(), ReplicaError> {
        let node = Arc::clone(&self.parts.node);
        let timeout = self.parts.change_timeout;
        let mut task = JoinSet::new();
        task.spawn_on(async move { request.send(&node, timeout).await }, &self.parts.runtime);
        task.join_next().await.and_then(Result::ok).unwrap_or(Err(ReplicaError::Stopped))
    }

    /// The members, as far as this member knows.
    pub fn membership(&self) -> Membership {
        self.parts.node.newest_membership()
    }

    /// The state of this member.
    pub fn status(&self) -> Status {
        self.parts.node.status()
    }

    /// The leader, as a watch channel that closes when the member stops. A paused member may still take itself for the
    /// leader, so work that only one member may do must be claimed with a command.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.parts.node.leadership()
    }

    /// The last applied entry, as a watch channel that closes when the member stops. It changes after the machine, the
    /// membership or the cluster version has changed, and [`read_local`](Self::read_local) then sees that change.
    pub fn applied(&self) -> watch::Receiver<Option<LogId>> {
        self.parts.node.applied()
    }

    /// The [cluster version](Machine#upgrades), as far as this member has applied it.
    pub fn cluster_version(&self) -> u32 {
        self.parts.machine.standing.borrow().cluster_version
    }

    /// The metrics of the log and of the connections.
    pub fn metrics(&self) -> Metrics {
        self.parts.node.metrics()
    }

    /// The metrics of the saves.
    pub fn save_metrics(&self) -> SaveMetrics {
        let file_bytes = self.parts.machine.dir.path().metadata().map_or(0, |file| file.len());
        SaveMetrics { file_bytes, ..*self.parts.saves.borrow() }
    }

    /// Whether commands [are not committed](Node::is_stuck) although reads may succeed. A health check needs this and a
    /// [`read`](Self::read).
    pub fn is_stuck(&self) -> bool {
        self.parts.node.is_stuck()
    }

    /// Waits until the member stops because of an error.
    pub async fn failed(&self) -> Error {
        self.parts.node.failed().await
    }

    /// Hands the leadership over, stops the member and saves the machine. The directory and the port are free on return.
    ///
    /// # Errors
    ///
    /// Fails if the member had stopped because of an error, or if the save fails. The log still has all commands then.
    pub async fn shutdown(&self) -> Result<()> {
        self.parts.machine.standing.send_modify(|now| now.is_stopping = true);
        self.parts.stopped.clone().await
    }
}

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
