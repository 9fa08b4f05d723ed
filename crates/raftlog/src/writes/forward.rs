//! Proposals on any member: the leader proposes an entry itself, other members forward it to the leader.
//!
//! A proposal that certainly was not made, because the receiver was not the leader or could not be reached,
//! is retried while a caller waits for it. If its outcome is unknown it is never retried, because it could be
//! applied twice.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use openraft::raft::ClientWriteResult;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::application::LogId;
use crate::error::ProposeError;
use crate::leader::leadership::Leadership;
use crate::network::leader_clock::LeaderClock;
use crate::network::links::{Links, Purpose, never_sent};
use crate::network::wire::{self, ProposeRequest, ProposeResponse};
use crate::raft::Raft;
use crate::types::proposal::{Awaited, Pending, Proposal, Responder, Share, Submission};
use crate::types::record::LogIdRecord;
use crate::types::{Data, TypeConfig};

/// How often to check for a leader and for waiting callers. There are no notifications of callers that stop
/// waiting.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How long to wait for the response of a leader after another member has replaced it. A leader that was only paused
/// refuses the entry in that time, so that it can go to the new leader. A shorter wait makes its outcome unknown.
const REPLACED_TIMEOUT: Duration = Duration::from_secs(1);

/// Makes proposals on this member or on the leader.
pub(crate) struct Proposer {
    pub(crate) raft: Raft,
    pub(crate) links: Arc<Links>,
    pub(crate) pending: Arc<Pending>,
    pub(crate) clock: Arc<LeaderClock>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) applied: watch::Receiver<Option<LogId>>,
    pub(crate) stopped: watch::Receiver<bool>,
    /// Runs the tasks that wait for a leader. The application may submit entries from threads outside the
    /// runtime.
    pub(crate) runtime: Handle,
    /// How long a proposal waits for a leader.
    pub(crate) leader_timeout: Duration,
    /// Whether a forwarded proposal gets its response before this member has applied it. That is safe: a committed entry
    /// is final, the sender waits for its own application, and a read index is at least the commit position.
    pub(crate) responds_at_commit: bool,
}

impl Proposer {
    pub(super) fn leads(&self) -> bool {
        self.leadership.borrow().is_leader
    }

    /// Proposes an entry on this member, which should be the leader.
    pub(crate) fn propose_here(&self, data: Bytes) -> Proposal {
        let share = match self.pending.take(data.len()) {
            Ok(share) => share,
            Err(error) => return Proposal::refused(error),
        };
        let (responder, outcome) = Responder::notify(share);
        match self.send(data, responder) {
            Ok(()) => Proposal::waiting(outcome),
            Err(error) => Proposal::refused(error),
        }
    }

    /// Like [`propose_here`](Self::propose_here), for the entry of another member.
    fn propose_forwarded(&self, data: Bytes) -> Proposal {
        if !self.responds_at_commit {
            return self.propose_here(data);
        }
        let proposed = self.pending.take(data.len()).and_then(|share| {
            let (responder, proposal) = Responder::until_commit(share);
            self.send(data, responder).map(|()| proposal)
        });
        proposed.unwrap_or_else(Proposal::refused)
    }

    /// Proposes an entry; see [`Node::submit_awaited`](crate::Node::submit_awaited).
    pub(crate) fn submit(self: &Arc<Self>, mut submission: impl Submission) -> Result<(), ProposeError> {
        let Some(Awaited { data, .. }) = submission.awaited() else {
            // In a task of its own: `failed` may submit the next entry, and any number of them may be abandoned.
            self.runtime.spawn(async move { submission.failed(ProposeError::Abandoned) });
            return Ok(());
        };
        let share = self.pending.take(data.len())?;
        if !self.leads() {
            self.reroute(submission, share);
            return Ok(());
        }
        let this = Arc::clone(self);
        let bytes = data.len();
        let responder = Responder::on_failure(share, move |error| match error {
            ProposeError::NotLeader { .. } => match this.pending.take(bytes) {
                Ok(share) => this.reroute(submission, share),
                Err(error) => submission.failed(error),
            },
            error => submission.failed(error),
        });
        // If openraft has stopped, dropping the responder has already called the callback.
        self.send(data, responder).or(Ok(()))
    }

    /// Forwards an entry to the leader in the background, and waits for one if necessary.
    fn reroute(self: &Arc<Self>, mut submission: impl Submission, share: Share) {
        let this = Arc::clone(self);
        self.runtime.spawn(async move {
            let routed = this.route(&mut submission).await;
            drop(share);
            if let Err(error) = routed {
                submission.failed(error);
            }
        });
    }

    /// Lets the leader propose an entry, and waits for a leader if necessary. Returns when the leader has
    /// applied the entry.
    async fn route(&self, submission: &mut impl Submission) -> Result<LogId, ProposeError> {
        let deadline = Instant::now() + self.leader_timeout;
        let mut leadership = self.leadership.clone();
        loop {
            let awaited = submission.awaited().ok_or(ProposeError::Abandoned)?;
            let Leadership { leader, is_leader, .. } = *leadership.borrow_and_update();
            let outcome = match leader {
                _ if is_leader => self.propose_here(awaited.data).await,
                Some(leader) => self.until_stopped(self.ask(leader, awaited, submission)).await,
                None => Err(ProposeError::NotLeader { leader: None }),
            };
            match outcome {
                Err(ProposeError::NotLeader { .. }) if Instant::now() < deadline => {}
                outcome => return outcome,
            }
            let check = deadline.min(Instant::now() + CHECK_INTERVAL);
            let changed =
                self.until_stopped(async { Ok(timeout_at(check, leadership.changed()).await) }).await?;
            if let Ok(Err(_)) = changed {
                return Err(ProposeError::Stopped);
            }
        }
    }

    pub(super) async fn until_stopped<T>(
        &self,
        work: impl Future<Output = Result<T, ProposeError>>,
    ) -> Result<T, ProposeError> {
        let mut stopped = self.stopped.clone();
        tokio::select! {
            done = work => done,
            _ = stopped.wait_for(|stopped| *stopped) => Err(ProposeError::Stopped),
        }
    }

    /// Sends an entry to the leader. The call is cancelled when no caller waits any more, so that a leader
    /// that has not read it yet does not propose it.
    async fn ask(
        &self,
        leader: u64,
        awaited: Awaited,
        submission: &mut impl Submission,
    ) -> Result<LogId, ProposeError> {
        let until = awaited.patience.map_or(0, |patience| self.clock.after(leader, patience));
        let request = ProposeRequest { data: awaited.data, until, more: Vec::new() };
        let answer = self.links.unary(leader, Purpose::Bulk, wire::PROPOSE, request);
        let answer: Result<ProposeResponse, _> = tokio::select! {
            answer = answer => answer,
            () = self.replaced(leader) => return Err(ProposeError::LeaderChanged),
            () = abandoned(submission) => return Err(ProposeError::Abandoned),
        };
        Self::outcome(answer)
    }

    /// What a leader's response says about an entry.
    pub(super) fn outcome(answer: Result<ProposeResponse, tonic::Status>) -> Result<LogId, ProposeError> {
        match answer {
            Ok(ProposeResponse { log_id: Some(log_id), .. }) => Ok(log_id.into_log_id()),
            Ok(ProposeResponse { not_leader: true, .. }) => Err(ProposeError::NotLeader { leader: None }),
            Ok(ProposeResponse { overloaded: true, .. }) => Err(ProposeError::Overloaded),
            Err(status) if never_sent(&status) => Err(ProposeError::NotLeader { leader: None }),
            // The entry may have been proposed.
            Ok(_) | Err(_) => Err(ProposeError::LeaderChanged),
        }
    }

    /// Returns some time after another member has become the leader. A leader without a connection to the
    /// others may keep running and never respond.
    pub(super) async fn replaced(&self, leader: u64) {
        let mut leadership = self.leadership.clone();
        drop(leadership.wait_for(|now| now.leader.is_some_and(|now| now != leader)).await);
        tokio::time::sleep(REPLACED_TIMEOUT).await;
    }

    /// Handles a proposal forwarded by another member.
    pub(crate) async fn answer(&self, request: ProposeRequest) -> ProposeResponse {
        if self.clock.is_past(request.until) {
            // If a caller still waits, the sender retries.
            return ProposeResponse { not_leader: true, ..ProposeResponse::default() };
        }
        let first = self.propose_forwarded(request.data);
        let proposals: Vec<_> = request.more.into_iter().map(|data| self.propose_forwarded(data)).collect();
        let mut response = Self::response(first.await);
        for proposal in proposals {
            response.more.push(Self::response(proposal.await));
        }
        response
    }

    fn response(outcome: Result<LogId, ProposeError>) -> ProposeResponse {
        match outcome {
            Ok(log_id) => {
                ProposeResponse { log_id: Some(LogIdRecord::new(log_id)), ..ProposeResponse::default() }
            }
            Err(ProposeError::NotLeader { .. }) => {
                ProposeResponse { not_leader: true, ..ProposeResponse::default() }
            }
            Err(ProposeError::Overloaded) => {
                ProposeResponse { overloaded: true, ..ProposeResponse::default() }
            }
            Err(_) => ProposeResponse { leader_changed: true, ..ProposeResponse::default() },
        }
    }

    fn send(
        &self,
        data: Bytes,
        responder: Responder<ClientWriteResult<TypeConfig>>,
    ) -> Result<(), ProposeError> {
        if *self.stopped.borrow() {
            return Err(ProposeError::Stopped);
        }
        let send = self.raft.client_write_ff(Data(data), Some(responder));
        // openraft's queue holds more proposals than `Pending` allows, so this completes at once.
        // `unconstrained` prevents tokio from suspending a task that has used up its budget.
        match tokio::task::unconstrained(send).now_or_never() {
            Some(Ok(())) => Ok(()),
            Some(Err(_)) | None => Err(ProposeError::Stopped),
        }
    }
}

/// Returns when no caller waits for the entry any more.
async fn abandoned(submission: &mut impl Submission) {
    while submission.awaited().is_some() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
