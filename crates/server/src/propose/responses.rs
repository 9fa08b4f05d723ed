//! Delivers results and errors to the callers that wait for them.

use std::sync::Arc;
use std::time::Duration;

use api::status::{self, Status};
use raftlog::ProposeError;
use state::ApplyResult;

use super::Proposals;
use crate::clock::SLOW_TICK;

/// How often waiting requests are checked for timeouts.
const EXPIRE_INTERVAL: Duration = Duration::from_millis(500);

impl Proposals {
    pub(super) fn failed(self: &Arc<Self>, first_id: u64, end_id: u64, error: &ProposeError) {
        let mut waiting = self.waiting.lock();
        if matches!(error, ProposeError::Stopped) {
            // The log accepts nothing more. Proposing the queued batches would fail again, recursively for
            // each batch.
            return waiting.stop();
        }
        waiting.in_flight = waiting.in_flight.saturating_sub(1);
        self.failures.add(waiting.waiters.fail(first_id, end_id, refusal(error)));
        self.send(waiting);
    }

    /// Returns results to the callers of applied requests. `entries` of this member's entries were applied,
    /// from the time `began` on.
    pub(crate) fn applied(
        self: &Arc<Self>,
        responses: Vec<(u64, ApplyResult)>,
        entries: usize,
        began: Duration,
    ) {
        let mut senders = Vec::with_capacity(responses.len());
        let mut waiting = self.waiting.lock();
        for (id, answer) in responses {
            if let Some(waiter) = waiting.waiters.take(id) {
                if let Some(traced) = &waiter.traced {
                    traced.committed(self.clock.now().saturating_sub(began));
                }
                senders.push((waiter.sender, answer));
            }
        }
        waiting.in_flight = waiting.in_flight.saturating_sub(entries);
        self.send(waiting);
        // Each result wakes a connection. Woken from here, the first one often takes over this thread's core,
        // finds only one result, and sends it alone.
        self.run(move || {
            for (sender, answer) in senders {
                // The send fails only if the caller no longer waits.
                drop(sender.send(answer));
            }
        });
    }

    /// Handles the installation of a snapshot. It may contain entries of this member, which are then never
    /// applied here. So requests in flight get an error that tells that they may have been committed.
    pub(crate) fn installed(self: &Arc<Self>) {
        let mut waiting = self.waiting.lock();
        let first_id = waiting.waiters.base;
        let end_id = waiting.sent_id;
        self.failures.add(waiting.waiters.fail(first_id, end_id, status::TIMEOUT_DUE_TO_LEADER_FAIL));
        // Entries not contained in the snapshot are still applied later, but then no longer counted.
        waiting.in_flight = 0;
        self.send(waiting);
    }

    /// Returns an error to callers whose requests timed out, and drops their requests if they are still
    /// queued. Runs until the member stops.
    pub(crate) async fn expire(self: Arc<Self>) {
        loop {
            // A request that arrives later has the whole timeout before it.
            let is_idle = self.waiting.lock().is_idle();
            self.clock.tick(if is_idle { SLOW_TICK.min(self.timeout) } else { EXPIRE_INTERVAL }).await;
            self.expire_at(self.clock.now());
        }
    }

    pub(super) fn expire_at(&self, now: Duration) {
        let has_leader = self.has_leader();
        let mut waiting = self.waiting.lock();
        let expired = waiting.expire(now);
        let led_id = waiting.led_id;
        drop(waiting);
        self.failures.add(expired.len() as u64);
        for (id, waiter) in expired {
            let status = match (has_leader, id < led_id) {
                (true, _) => status::TIMEOUT,
                // The request was passed to a leader that is gone; it may have been committed.
                (false, true) => status::TIMEOUT_DUE_TO_CONNECTION_LOST,
                (false, false) => status::CONTEXT_DEADLINE_EXCEEDED,
            };
            drop(waiter.sender.send(Err(status)));
        }
    }
}

fn refusal(error: &ProposeError) -> Status {
    match error {
        ProposeError::Stopped => status::STOPPED,
        // The entry may still have been committed.
        ProposeError::LeaderChanged => status::TIMEOUT_DUE_TO_LEADER_FAIL,
        ProposeError::Overloaded => status::REQUEST_TOO_MANY_REQUESTS,
        // There was no leader until the request timed out.
        _ => status::CONTEXT_DEADLINE_EXCEEDED,
    }
}
