//! Passes a command to the node only if all members know it.
//!
//! A member that has just started does not know the initial state or the cluster version yet. Its commands then wait here,
//! in the order of their calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{self, Either};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout_at};

use super::error::ReplicaError;
use super::standing::Standing;
use crate::config::Config;
use crate::node::Node;
use crate::types::proposal::{Pending, Proposal, Share};
use crate::writes::proposal_queue::deadline_after;

type Passed = Result<Proposal, ReplicaError>;

pub(super) struct Gate {
    node: Node,
    standing: watch::Receiver<Standing>,
    queue: mpsc::UnboundedSender<HeldCommand>,
    /// The number of commands that wait. No other command may pass them.
    held: Arc<AtomicUsize>,
    pending: Arc<Pending>,
    timeout: Duration,
}

struct HeldCommand {
    entry: Bytes,
    needed: u32,
    deadline: Instant,
    reply: oneshot::Sender<Passed>,
    _share: Share,
}

impl Gate {
    /// Starts a task that ends with the gate.
    pub(super) fn start(node: Node, config: &Config, standing: watch::Receiver<Standing>) -> Self {
        let (queue, queued) = mpsc::unbounded_channel();
        let held = Arc::default();
        tokio::spawn(release(node.clone(), standing.clone(), queued, Arc::clone(&held)));
        let pending = Arc::new(Pending::new(config.pending_bytes_max));
        Self { node, standing, queue, held, pending, timeout: config.proposal_timeout }
    }

    /// Proposes or queues an entry that needs this cluster version.
    pub(super) fn pass(&self, entry: Bytes, needed: u32) -> impl Future<Output = Passed> + use<> {
        let verdict = verdict(&self.standing.borrow(), needed);
        if let (Some(verdict), 0) = (verdict, self.held.load(Ordering::Acquire)) {
            return Either::Left(future::ready(verdict.map(|()| self.node.propose(entry))));
        }
        let Ok(_share) = self.pending.take(entry.len()) else {
            return Either::Left(future::ready(Err(ReplicaError::Overloaded)));
        };
        let (reply, passed) = oneshot::channel();
        let deadline = deadline_after(self.timeout);
        self.held.fetch_add(1, Ordering::AcqRel);
        self.queue.send(HeldCommand { entry, needed, deadline, reply, _share }).ok();
        Either::Right(async { passed.await.unwrap_or(Err(ReplicaError::Stopped)) })
    }
}

/// `None` if the command must wait.
fn verdict(standing: &Standing, needed: u32) -> Option<Result<(), ReplicaError>> {
    if standing.is_stopping {
        Some(Err(ReplicaError::Stopped))
    } else if standing.is_founded && needed <= standing.cluster_version {
        Some(Ok(()))
    } else {
        Some(Err(ReplicaError::NeedsVersion { needed, outdated: standing.outdated.clone()? }))
    }
}

async fn release(
    node: Node,
    mut standing: watch::Receiver<Standing>,
    mut queued: mpsc::UnboundedReceiver<HeldCommand>,
    held: Arc<AtomicUsize>,
) {
    while let Some(HeldCommand { entry, needed, deadline, reply, _share }) = queued.recv().await {
        drop(timeout_at(deadline, standing.wait_for(|now| verdict(now, needed).is_some())).await);
        let verdict = verdict(&standing.borrow(), needed).filter(|_| Instant::now() < deadline);
        let passed = verdict.unwrap_or(Err(ReplicaError::NoLeader)).map(|()| node.propose(entry));
        held.fetch_sub(1, Ordering::AcqRel);
        drop(reply.send(passed));
    }
}
