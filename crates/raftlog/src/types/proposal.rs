//! Proposals that are not completed yet, their results, and the limits for them.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryFutureExt as _;
use openraft::errors::{ClientWriteError, ForwardReason};
use openraft::raft::ClientWriteResult;
use tokio::sync::oneshot;

use crate::application::LogId;
use crate::error::ProposeError;
use crate::types::{self, TypeConfig};

/// Less than the size of openraft's queue, so that passing on a proposal never has to wait.
const PROPOSALS_MAX: u64 = 60_000;

/// An entry that is [submitted](crate::Node::submit_awaited) for callers that may stop waiting before it is
/// proposed.
///
/// An entry waits while there is no leader. It must not be proposed long after its callers got an error,
/// because it would overwrite newer writes. So [`awaited`](Self::awaited) is called before each attempt to
/// propose the entry.
pub trait Submission: Send + 'static {
    /// Returns the part of the entry for which callers still wait, or `None` if no caller does. Then the
    /// entry is dropped.
    fn awaited(&mut self) -> Option<Awaited>;

    /// Called if the entry has failed, not if it succeeded.
    fn failed(self, error: ProposeError);
}

/// An entry for which callers wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Awaited {
    /// The entry.
    pub data: Bytes,
    /// How long the last caller will wait; `None` if there is no limit.
    pub patience: Option<Duration>,
}

/// An entry that is proposed however long that takes.
pub(crate) struct UnconditionalSubmission<F> {
    pub(crate) data: Bytes,
    pub(crate) on_failure: F,
}

impl<F: FnOnce(ProposeError) + Send + 'static> Submission for UnconditionalSubmission<F> {
    fn awaited(&mut self) -> Option<Awaited> {
        Some(Awaited { data: self.data.clone(), patience: None })
    }

    fn failed(self, error: ProposeError) {
        (self.on_failure)(error);
    }
}

/// The result of a proposal: its position once it has been applied on this member, or the reason why it
/// failed.
///
/// The proposal has been made when this is returned. Dropping the future does not cancel it.
#[must_use = "the result contains the error of a failed proposal"]
pub struct Proposal(ProposalState);

enum ProposalState {
    Refused(ProposeError),
    Waiting(oneshot::Receiver<ClientWriteResult<TypeConfig>>),
    Routed(Pin<Box<dyn Future<Output = Result<LogId, ProposeError>> + Send + Sync>>),
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proposal").finish_non_exhaustive()
    }
}

impl Proposal {
    pub(crate) fn refused(error: ProposeError) -> Self {
        Self(ProposalState::Refused(error))
    }

    pub(crate) fn waiting(outcome: oneshot::Receiver<ClientWriteResult<TypeConfig>>) -> Self {
        Self(ProposalState::Waiting(outcome))
    }

    pub(crate) fn routed(
        outcome: impl Future<Output = Result<LogId, ProposeError>> + Send + Sync + 'static,
    ) -> Self {
        Self(ProposalState::Routed(Box::pin(outcome)))
    }
}

impl Future for Proposal {
    type Output = Result<LogId, ProposeError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            ProposalState::Refused(error) => Poll::Ready(Err(error.clone())),
            ProposalState::Waiting(outcome) => Pin::new(outcome).poll(context).map(|outcome| match outcome {
                Ok(Ok(response)) => Ok(types::from_raft(&response.log_id)),
                Ok(Err(error)) => Err(failure(&error)),
                Err(_) => Err(ProposeError::Stopped),
            }),
            ProposalState::Routed(outcome) => outcome.as_mut().poll(context),
        }
    }
}

/// Converts an error of openraft.
fn failure(error: &ClientWriteError<TypeConfig>) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(forward) if forward.reason == ForwardReason::LeaseExpired => {
            ProposeError::NotLeader { leader: None }
        }
        ClientWriteError::ForwardToLeader(forward) => ProposeError::NotLeader { leader: forward.leader_id },
        _ => ProposeError::LeaderChanged,
    }
}

/// Notifies the proposer when the proposal is applied or has failed. Until then it holds the proposal's share
/// of the limit.
pub(crate) struct Responder<T> {
    outcome: Outcome<T>,
    share: Option<Share>,
}

enum Outcome<T> {
    Notify(oneshot::Sender<T>),
    Call(Box<dyn FnOnce(T) + Send>),
    /// The first sender gets the position at the commit. The second one gets an earlier failure.
    Commit(Option<oneshot::Sender<LogId>>, oneshot::Sender<T>),
}

impl<T> openraft::raft::responder::Responder<TypeConfig, T> for Responder<T>
where
    T: Send + 'static,
{
    fn on_commit(&mut self, log_id: types::RaftLogId) {
        if let Outcome::Commit(committed, _) = &mut self.outcome
            && let Some(committed) = committed.take()
        {
            self.share = None;
            committed.send(types::from_raft(&log_id)).ok();
        }
    }

    fn on_complete(self, result: T) {
        // Release the share first: the proposer may propose again at once, and needs the room.
        let Self { outcome, share } = self;
        drop(share);
        match outcome {
            // Sending fails if the proposer no longer waits.
            Outcome::Notify(sender) | Outcome::Commit(_, sender) => drop(sender.send(result)),
            Outcome::Call(callback) => callback(result),
        }
    }
}

impl<T> Responder<T> {
    pub(crate) fn notify(share: Share) -> (Self, oneshot::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        (Self { outcome: Outcome::Notify(sender), share: Some(share) }, receiver)
    }
}

impl Responder<ClientWriteResult<TypeConfig>> {
    /// The proposal resolves, and releases its share, when the entry is committed.
    pub(crate) fn until_commit(share: Share) -> (Self, Proposal) {
        let (commit, committed) = oneshot::channel();
        let (complete, completed) = oneshot::channel();
        let proposal = Proposal::routed(committed.or_else(|_| Proposal::waiting(completed)));
        (Self { outcome: Outcome::Commit(Some(commit), complete), share: Some(share) }, proposal)
    }

    /// Calls `callback` only if the proposal fails.
    pub(crate) fn on_failure(share: Share, callback: impl FnOnce(ProposeError) + Send + 'static) -> Self {
        let mut armed = Armed(Some(callback));
        let callback = move |result: ClientWriteResult<TypeConfig>| match result {
            Ok(_) => drop(armed.0.take()),
            Err(error) => armed.fire(failure(&error)),
        };
        Self { outcome: Outcome::Call(Box::new(callback)), share: Some(share) }
    }
}

/// A callback that is also called when it is dropped, which means that openraft has stopped.
struct Armed<F: FnOnce(ProposeError)>(Option<F>);

impl<F: FnOnce(ProposeError)> Armed<F> {
    fn fire(&mut self, error: ProposeError) {
        if let Some(callback) = self.0.take() {
            callback(error);
        }
    }
}

impl<F: FnOnce(ProposeError)> Drop for Armed<F> {
    fn drop(&mut self) {
        self.fire(ProposeError::Stopped);
    }
}

/// Limits the proposals that are not applied yet.
#[derive(Debug)]
pub(crate) struct Pending {
    bytes_max: u64,
    bytes: AtomicU64,
    proposals: AtomicU64,
}

impl Pending {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self { bytes_max, bytes: AtomicU64::new(0), proposals: AtomicU64::new(0) }
    }

    /// Reserves a share for a proposal of this size. Fails if it would exceed a limit.
    pub(crate) fn take(self: &Arc<Self>, bytes: usize) -> Result<Share, ProposeError> {
        let bytes = bytes as u64;
        let share = Share { pending: Arc::clone(self), bytes };
        let proposals = self.proposals.fetch_add(1, Ordering::Relaxed) + 1;
        let total = self.bytes.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes);
        if total > self.bytes_max || proposals > PROPOSALS_MAX {
            Err(ProposeError::Overloaded)
        } else {
            Ok(share)
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn proposals(&self) -> u64 {
        self.proposals.load(Ordering::Relaxed)
    }
}

/// The share of a proposal. Dropping it releases the share.
#[derive(Debug)]
pub(crate) struct Share {
    pending: Arc<Pending>,
    bytes: u64,
}

impl Drop for Share {
    fn drop(&mut self) {
        self.pending.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.pending.proposals.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proposal_beyond_the_limit_is_rejected_and_not_counted() {
        let pending = Arc::new(Pending::new(10));
        let first = pending.take(8).unwrap();
        assert_eq!(pending.take(3).unwrap_err(), ProposeError::Overloaded);
        assert_eq!((pending.bytes(), pending.proposals()), (8, 1));
        drop(first);
        let all = pending.take(10).unwrap();
        assert_eq!(pending.bytes(), 10);
        drop(all);
    }

    #[test]
    fn a_dropped_callback_reports_that_the_node_has_stopped() {
        let pending = Arc::new(Pending::new(10));
        let (sender, mut receiver) = oneshot::channel();
        let responder = Responder::on_failure(pending.take(1).unwrap(), |error| sender.send(error).unwrap());
        drop(responder);
        assert_eq!(receiver.try_recv().unwrap(), ProposeError::Stopped);
        assert_eq!(pending.proposals(), 0);
    }
}
