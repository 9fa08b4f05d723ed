//! The requests of `lock` and `elect` that must not depend on one member.
//!
//! A member that is cut off from its cluster accepts a request, and holds it for longer than the command timeout. The client
//! uses its endpoints in turn, so a repeated request reaches another member.

use std::time::Duration;

use api::etcdserverpb::RangeResponse;
use api::status;
use client::{Client, Code, Compare, Delete, LeaseId, Txn};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};

use super::Session;

const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Sends requests that are harmless if they take effect several times, or late.
#[derive(Clone, Copy)]
pub(super) struct AnyMember<'a> {
    pub(super) session: &'a Session,
    pub(super) client: &'a Client,
}

impl AnyMember<'_> {
    /// Starts a session. The lease of a surplus attempt expires unused.
    pub(super) async fn open_session(self, ttl: i64) -> client::Result<client::Session> {
        let granted = self.ask(|| self.client.lease_grant(ttl)).await?;
        Ok(self.client.session_of(LeaseId::new(granted.id)))
    }

    /// Revokes the lease, which deletes the session's key. If that fails, the key expires with the lease.
    pub(super) async fn close_session(self, closed: client::Session) {
        drop(self.session.within(self.ask(|| self.client.lease_revoke(closed.lease()))).await);
    }

    pub(super) async fn get(self, key: &[u8]) -> client::Result<RangeResponse> {
        self.ask(|| self.client.get(key.to_vec()).into_future()).await
    }

    /// Deletes the key of a lock or a leader. The comparison keeps a late attempt from deleting a later key.
    pub(super) async fn release(self, key: &[u8], create_revision: i64) -> client::Result<()> {
        let is_own = Compare::create_revision(key.to_vec()).equal(create_revision);
        let deletion = Txn::new().when([is_own]).then([Delete::new(key.to_vec())]);
        self.session.within(self.ask(|| self.client.txn(deletion.clone()))).await.map(drop)
    }

    async fn ask<T, F: Future<Output = client::Result<T>>>(
        self,
        request: impl Fn() -> F,
    ) -> client::Result<T> {
        let endpoints = u32::try_from(self.client.endpoints().len()).unwrap_or(u32::MAX);
        first_response(endpoints, self.session.globals.command_timeout(), request).await
    }
}

/// Repeats a request during `period`, until a member with a quorum responds. Earlier attempts go on, so a slow
/// cluster has as much time as with a single attempt.
async fn first_response<T, F: Future<Output = client::Result<T>>>(
    endpoints: u32,
    period: Duration,
    request: impl Fn() -> F,
) -> client::Result<T> {
    // Renewals take turns, too, so one round may miss an endpoint.
    let two_rounds = endpoints.max(1).saturating_mul(2);
    let pause = (period / two_rounds).clamp(PAUSE_MIN, PAUSE_MAX);
    let in_flight_max = if endpoints > 1 { two_rounds as usize } else { 1 };
    let end = Instant::now() + period;
    let mut next = Instant::now() + pause;
    let mut attempts = FuturesUnordered::from_iter([request()]);
    loop {
        tokio::select! {
            Some(result) = attempts.next() => {
                if !result.as_ref().is_err_and(may_be_cut_off) || attempts.is_empty() && next >= end {
                    return result;
                }
            }
            () = sleep_until(next), if next < end => {
                if attempts.len() < in_flight_max {
                    attempts.push(request());
                }
                next = Instant::now() + pause;
            }
        }
    }
}

/// A member without a leader ends a write with Go's text for a deadline.
fn may_be_cut_off(error: &client::Error) -> bool {
    error.code() == Some(Code::Unavailable) || error.is(status::CONTEXT_DEADLINE_EXCEEDED)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Each attempt takes its seconds, and ends with its code. Later attempts are like the last one. Returns the number of the
    /// attempt that succeeded, or the code, and the number of attempts.
    async fn ask(endpoints: u32, attempts: &[(u64, Code)]) -> (Result<usize, Option<Code>>, usize) {
        let count = Cell::new(0);
        let request = || {
            let number = count.replace(count.get() + 1);
            let (seconds, code) = attempts[number.min(attempts.len() - 1)];
            async move {
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                if code == Code::Ok {
                    Ok(number)
                } else {
                    Err(client::Error::Rpc { code, message: String::new() })
                }
            }
        };
        let result = first_response(endpoints, Duration::from_secs(5), request).await;
        (result.map_err(|error| error.code()), count.get())
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_silent_or_unavailable_member_is_replaced() {
        let cut_off = (7, Code::Unavailable);
        assert_eq!(ask(3, &[(0, Code::Ok)]).await, (Ok(0), 1));
        assert_eq!(ask(5, &[cut_off, cut_off, (0, Code::Ok)]).await, (Ok(2), 3));
        assert_eq!(ask(1, &[(0, Code::Unavailable), (0, Code::Ok)]).await, (Ok(1), 2));
        assert_eq!(ask(3, &[(0, Code::PermissionDenied)]).await, (Err(Some(Code::PermissionDenied)), 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_cluster_succeeds_and_one_without_a_quorum_fails() {
        assert_eq!(ask(2, &[(60, Code::Ok)]).await, (Ok(0), 4));
        assert_eq!(ask(1, &[(7, Code::Unavailable)]).await, (Err(Some(Code::Unavailable)), 1));
        assert_eq!(ask(2, &[(0, Code::Unavailable)]).await, (Err(Some(Code::Unavailable)), 5));
    }
}
