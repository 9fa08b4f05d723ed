//! A [`Node`] for a state machine in memory: it keeps the files, returns results, and serves the other members.

mod builder;
pub(crate) mod change_handler;
mod error;
mod founders;
mod machine;
pub(crate) mod state_file;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, Shared};
use host::JoinedThread;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{timeout, timeout_at};

pub use self::builder::ReplicaBuilder;
use self::change_handler::ChangeRequest;
pub use self::error::ReplicaError;
pub use self::machine::Machine;
use self::machine::SharedMachine;
use crate::config::Config;
use crate::error::{Error, ProposeError, Result};
use crate::node::{Node, Status};
use crate::types::membership::Membership;
use crate::writes::proposal_queue::deadline_after;

/// A member of a cluster that replicates a [`Machine`]. Clones are handles to the same member.
///
/// The member runs until [`shutdown`](Self::shutdown) is called, its handles and the futures of its commands are dropped,
/// or it [fails](Self::failed). It has its own threads, so it does not depend on the runtime that opened it. The example
/// `replicated_counter` runs a cluster.
pub struct Replica<M: Machine> {
    node: Arc<Node>,
    machine: Arc<SharedMachine<M>>,
    /// Resolves when the port is closed.
    listening: Option<Shared<BoxFuture<'static, ()>>>,
    has_tls: bool,
    timeout: Duration,
    change_timeout: Duration,
    runtime: Handle,
    /// Dropping the sender ends the thread of `runtime`. The handle on that thread has `None`.
    thread: Option<Arc<(oneshot::Sender<()>, JoinedThread)>>,
}

impl<M: Machine> Clone for Replica<M> {
    fn clone(&self) -> Self {
        let (node, machine) = (Arc::clone(&self.node), Arc::clone(&self.machine));
        let (runtime, thread) = (self.runtime.clone(), self.thread.clone());
        Self { node, machine, runtime, thread, listening: self.listening.clone(), ..*self }
    }
}

impl<M: Machine> fmt::Debug for Replica<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("node", &self.node).finish_non_exhaustive()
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
    pub fn propose<C: AsRef<[u8]>>(
        &self,
        command: C,
    ) -> impl Future<Output = Result<M::Output, ReplicaError>> + Send + use<M, C> {
        let (entry, ticket) = self.machine.register(command.as_ref());
        let (proposal, deadline) = (self.node.propose(entry), deadline_after(self.timeout));
        // The proposal uses a timer of the member's runtime.
        let thread = self.thread.clone();
        async move {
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
            self.node.wait_applied(self.node.read_index().await.ok()?).await.ok()?;
            self.machine.read(read).await
        };
        timeout(self.timeout, output).await.map_err(|_| ReplicaError::TimedOut)?.ok_or(ReplicaError::Stopped)
    }

    /// Adds a member as a learner, waits until it has caught up, and makes it a voter. Open that member with a new id and
    /// an empty [`Config::bootstrap`]. The call works on any member, and may be repeated.
    ///
    /// # Errors
    ///
    /// Fails if the id or the URL is taken, if the URL leads to another member or cluster, or after the
    /// [`change_timeout`](ReplicaBuilder::change_timeout). A new member then stays a learner, which does not count for the quorum.
    pub async fn add_voter(&self, id: u64, url: impl Into<String>) -> Result<(), ReplicaError> {
        let url = url.into();
        builder::check_url(&url, self.has_tls).map_err(ReplicaError::Refused)?;
        if self.listening.is_none() {
            return Err(ReplicaError::Refused(builder::NO_LISTENER.to_owned()));
        }
        self.change(id, Some(url)).await
    }

    /// Removes a voter or a learner, which then [fails](Self::failed) with [`Error::Removed`]. The call works on any member.
    ///
    /// # Errors
    ///
    /// Fails for an unknown id and for the last voter. Fails after the [`change_timeout`](ReplicaBuilder::change_timeout)
    /// if no majority of the remaining voters responds.
    pub async fn remove(&self, id: u64) -> Result<(), ReplicaError> {
        self.change(id, None).await
    }

    /// Runs on the member's runtime, because the request may open a connection that outlasts the caller's runtime.
    async fn change(&self, id: u64, url: Option<String>) -> Result<(), ReplicaError> {
        let (node, timeout, mut task) = (Arc::clone(&self.node), self.change_timeout, JoinSet::new());
        let request = ChangeRequest { id, url, is_repeated: false };
        task.spawn_on(async move { request.send(&node, timeout).await }, &self.runtime);
        task.join_next().await.and_then(Result::ok).unwrap_or(Err(ReplicaError::Stopped))
    }

    /// The members, as far as this member knows.
    pub fn membership(&self) -> Membership {
        self.node.membership().borrow().clone()
    }

    /// The state of this member.
    pub fn status(&self) -> Status {
        self.node.status()
    }

    /// Waits until the member stops because of an error.
    pub async fn failed(&self) -> Error {
        self.node.failed().await
    }

    /// Stops the member and saves the machine. The directory and the port are free on return.
    ///
    /// # Errors
    ///
    /// Fails if the member had stopped because of an error.
    pub async fn shutdown(&self) -> Result<()> {
        let stopped = self.node.shutdown().await;
        if let Some(listening) = self.listening.clone() {
            listening.await;
        }
        stopped
    }
}
