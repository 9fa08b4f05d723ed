//! Keeps the proposals of a member in order while it does not lead.
//!
//! Concurrent calls may pass each other. So one call at a time carries all waiting entries to the leader.
//!
//! **Safety.** An entry is sent again only if neither it nor a later one was proposed. The next call leaves after the
//! response, so the entries that succeed are in order. A call without a response fails its entries; only those may be
//! committed late.
//!
//! **Progress.** A call ends when its leader is replaced, or is missing after the deadline.

use std::collections::VecDeque;
use std::iter;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

use super::forward::{CHECK_INTERVAL, Proposer};
use crate::application::LogId;
use crate::error::ProposeError;
use crate::leader::leadership::Leadership;
use crate::network::links::Purpose;
use crate::network::wire::{self, ProposeRequest, ProposeResponse};
use crate::types::proposal::{Proposal, Share};

/// A call carries further entries up to this size.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_ENTRIES: usize = 4096;
const NOT_PROPOSED: Proposed = Err(ProposeError::NotLeader { leader: None });

type Proposed = Result<LogId, ProposeError>;

pub(crate) struct ProposalQueue {
    proposer: Arc<Proposer>,
    queue: mpsc::UnboundedSender<QueuedProposal>,
    /// The entries that are queued or in flight. A new leader must not pass them.
    unfinished: Arc<AtomicUsize>,
}

struct QueuedProposal {
    data: Bytes,
    share: Option<Share>,
    deadline: Instant,
    reply: oneshot::Sender<Proposed>,
}

impl ProposalQueue {
    /// Also returns the task that empties the queue. It ends with the node.
    pub(crate) fn new(proposer: Arc<Proposer>) -> (Self, impl Future<Output = ()>) {
        let (queue, queued) = mpsc::unbounded_channel();
        let unfinished = Arc::<AtomicUsize>::default();
        let this = Self { proposer: Arc::clone(&proposer), queue, unfinished: Arc::clone(&unfinished) };
        (this, async move { drop(proposer.until_stopped(run(&proposer, queued, &unfinished)).await) })
    }

    /// Proposes an entry; see [`Node::propose`](crate::Node::propose).
    pub(crate) fn propose(&self, data: Bytes) -> Proposal {
        let proposer = Arc::clone(&self.proposer);
        let deadline = deadline_after(proposer.leader_timeout);
        if self.unfinished.load(Ordering::Acquire) == 0 && proposer.leads() {
            let proposal = proposer.propose_here(data);
            return Proposal::routed(async move {
                while_led(&proposer, deadline, unless_stopped(&proposer, proposal)).await?
            });
        }
        let share = match proposer.pending.take(data.len()) {
            Ok(share) => Some(share),
            Err(error) => return Proposal::refused(error),
        };
        let (reply, proposed) = oneshot::channel();
        self.unfinished.fetch_add(1, Ordering::AcqRel);
        self.queue.send(QueuedProposal { data, share, deadline, reply }).ok();
        Proposal::routed(async move {
            let proposed = async { proposed.await.map_err(|_| ProposeError::Stopped)? };
            let position = unless_stopped(&proposer, proposed).await?;
            let mut applied = proposer.applied.clone();
            let is_applied = async { applied.wait_for(|last| *last >= Some(position)).await.is_ok() };
            while_led(&proposer, deadline, is_applied).await?.then_some(position).ok_or(ProposeError::Stopped)
        })
    }
}

/// The end of a timeout that starts now. `Duration::MAX` would overflow.
pub(crate) fn deadline_after(timeout: std::time::Duration) -> Instant {
    Instant::now() + timeout.min(std::time::Duration::from_secs(u32::MAX.into()))
}

/// A channel keeps a message that arrives while its receiver is dropped, so a stopping node may never drop the reply.
async fn unless_stopped(proposer: &Proposer, reply: impl Future<Output = Proposed>) -> Proposed {
    tokio::select! {
        biased;
        outcome = reply => outcome,
        stopped = proposer.until_stopped(std::future::pending()) => stopped,
    }
}

/// Gives `work` up if there is no leader at some time after the deadline.
async fn while_led<T>(
    proposer: &Proposer,
    deadline: Instant,
    work: impl Future<Output = T>,
) -> Result<T, ProposeError> {
    let leaderless = async {
        let timer = {
            // The application may wait outside the runtime.
            let _entered = proposer.runtime.enter();
            sleep_until(deadline)
        };
        timer.await;
        drop(proposer.leadership.clone().wait_for(|now| now.leader.is_none()).await);
    };
    tokio::select! {
        biased;
        done = work => Ok(done),
        () = leaderless => Err(ProposeError::LeaderChanged),
    }
}

async fn run(
    proposer: &Proposer,
    mut queued: mpsc::UnboundedReceiver<QueuedProposal>,
    unfinished: &AtomicUsize,
) -> Result<(), ProposeError> {
    let mut waiting = VecDeque::new();
    let mut leadership = proposer.leadership.clone();
    let finish = |(proposal, outcome): (QueuedProposal, Proposed)| {
        drop(proposal.share);
        unfinished.fetch_sub(1, Ordering::AcqRel);
        proposal.reply.send(outcome).ok();
    };
    loop {
        if waiting.is_empty() {
            waiting.push_back(queued.recv().await.ok_or(ProposeError::Stopped)?);
        }
        waiting.extend(iter::from_fn(|| queued.try_recv().ok()));
        let mut bytes = waiting[0].data.len();
        let more = waiting.iter().take(BATCH_ENTRIES).skip(1).take_while(|proposal| {
            bytes += proposal.data.len();
            bytes <= BATCH_BYTES
        });
        let length = 1 + more.count();
        let now = *leadership.borrow_and_update();
        let mut outcomes = attempt(proposer, now, &mut waiting.make_contiguous()[..length]).await;
        while matches!(outcomes.last(), Some(Err(ProposeError::NotLeader { .. }))) {
            outcomes.pop();
        }
        if outcomes.is_empty() {
            if let Ok(Err(_)) = timeout(CHECK_INTERVAL, leadership.changed()).await {
                return Err(ProposeError::Stopped);
            }
            let late = waiting.iter().take_while(|proposal| proposal.deadline <= Instant::now());
            outcomes = vec![NOT_PROPOSED; late.count()];
        }
        waiting.drain(..outcomes.len()).zip(outcomes).for_each(finish);
    }
}

/// Passes entries to the leader. Those after the last outcome were not proposed.
async fn attempt(proposer: &Proposer, leadership: Leadership, batch: &mut [QueuedProposal]) -> Vec<Proposed> {
    let Some(leader) = leadership.leader else { return Vec::new() };
    let length = batch.len();
    let deadline = batch[0].deadline;
    let outcomes = async {
        if leadership.is_leader {
            // A proposal on the leader takes its own share.
            batch.iter_mut().for_each(|proposal| proposal.share = None);
            let proposals: Vec<_> =
                batch.iter().map(|proposal| proposer.propose_here(proposal.data.clone())).collect();
            return join_all(proposals).await;
        }
        let more = batch[1..].iter().map(|proposal| proposal.data.clone()).collect();
        let request = ProposeRequest { data: batch[0].data.clone(), until: 0, more };
        match proposer.links.unary::<_, ProposeResponse>(leader, Purpose::Bulk, wire::PROPOSE, request).await
        {
            Ok(mut first) => {
                let more = std::mem::take(&mut first.more);
                iter::once(first).chain(more).take(length).map(Ok).map(Proposer::outcome).collect()
            }
            failed => vec![Proposer::outcome(failed); length],
        }
    };
    let outcomes = tokio::select! {
        biased;
        outcomes = while_led(proposer, deadline, outcomes) => outcomes,
        () = proposer.replaced(leader) => Err(ProposeError::LeaderChanged),
    };
    outcomes.unwrap_or_else(|error| vec![Err(error); length])
}
