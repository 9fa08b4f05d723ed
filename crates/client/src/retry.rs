//! When a call is retried.
//!
//! A request that was never sent, because the endpoint refused the connection, goes to the next endpoint. So
//! does one that a learner refused, if there are other endpoints. A request that was sent is only retried if
//! it is idempotent and the member is unavailable. A write whose connection broke may have taken effect, and
//! only the caller knows whether it may be repeated. A call that was refused because of its token is repeated
//! once with a new token, if a user is configured.

use std::sync::Arc;
use std::time::Duration;

use api::status;
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status};

use crate::channel::Stub;
use crate::core::Core;
use crate::error::{bare, effective_code, never_sent};
use crate::{Client, Error, Result};

/// With the pauses of [`Backoff`] about ten seconds, which is longer than an election takes.
const READ_ATTEMPTS: u32 = 20;
/// How often a call is repeated at once if its connection ends before sending it. The first repetition may still find that
/// connection. An endpoint that closes each connection counts as down after these.
const UNSENT_REPEATS: u32 = 2;

/// Whether a request is idempotent, so that it may be sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repeat {
    Harmless,
    Unsafe,
    /// A login: idempotent, but another login would not help if it is refused.
    Login,
}

/// Pauses between retries, which double from 25 ms to 500 ms.
#[derive(Debug)]
pub(crate) struct Backoff(Duration);

impl Backoff {
    pub(crate) const fn new() -> Self {
        Self(Duration::from_millis(25))
    }

    pub(crate) async fn pause(&mut self) {
        tokio::time::sleep(self.step()).await;
    }

    fn step(&mut self) -> Duration {
        let now = self.0;
        self.0 = (now * 2).min(Duration::from_millis(500));
        now
    }
}

/// Makes a unary call with a generated client: `unary!(client, Repeat::Harmless, kv.range(request))`.
macro_rules! unary {
    ($client:expr, $repeat:expr, $service:ident.$method:ident($request:expr)) => {
        $client.unary(
            $repeat,
            $request,
            |stub, request| async move { stub.$service().$method(request).await },
        )
    };
}
pub(crate) use unary;

/// How to continue after a failed attempt.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    NextEndpoint,
    NewToken,
    Again,
    GiveUp,
}

/// Whether a new token may help after a refusal with this text, which may have Go's prefix. A client that
/// connected before authentication was enabled has no token.
pub(crate) fn asks_for_login(text: &str) -> bool {
    [status::INVALID_AUTH_TOKEN, status::AUTH_OLD_REVISION, status::USER_EMPTY]
        .iter()
        .any(|known| known.text() == bare(text))
}

fn judge(status: &Status, repeat: Repeat) -> Verdict {
    if never_sent(status) {
        return Verdict::NextEndpoint;
    }
    if repeat != Repeat::Login && asks_for_login(status.message()) {
        return Verdict::NewToken;
    }
    // Only an operator ends this state, and a timeout would hide the reason.
    let needs_operator = status.message().contains(status::SOURCE_REFUSES_STANDBY);
    if repeat != Repeat::Unsafe && effective_code(status) == Code::Unavailable && !needs_operator {
        return Verdict::Again;
    }
    Verdict::GiveUp
}

impl Client {
    /// Makes a unary call in the client's namespace.
    pub(crate) async fn unary<Q, A: 'static, F, Fut>(
        &self,
        repeat: Repeat,
        mut request: Q,
        send: F,
    ) -> Result<A>
    where
        Q: Clone + prost::Message + 'static,
        F: Fn(Stub, Request<Q>) -> Fut,
        Fut: Future<Output = std::result::Result<Response<A>, Status>>,
    {
        self.namespace.translate(&mut request);
        let mut response = self.core.unary(repeat, request, send).await?;
        self.namespace.translate(&mut response);
        Ok(response)
    }
}

impl Core {
    /// Makes a unary call with the request timeout.
    pub(crate) async fn unary<Q, A, F, Fut>(
        self: &Arc<Self>,
        repeat: Repeat,
        request: Q,
        send: F,
    ) -> Result<A>
    where
        Q: Clone + prost::Message,
        F: Fn(Stub, Request<Q>) -> Fut,
        Fut: Future<Output = std::result::Result<Response<A>, Status>>,
    {
        self.check_size(&request)?;
        let attempts = self.attempts(repeat, request, send);
        match self.options.request_timeout {
            Some(limit) => {
                tokio::time::timeout(limit, attempts).await.map_err(|_| Error::DeadlineExceeded)?
            }
            None => attempts.await,
        }
    }

    async fn attempts<Q, A, F, Fut>(self: &Arc<Self>, repeat: Repeat, request: Q, send: F) -> Result<A>
    where
        Q: Clone,
        F: Fn(Stub, Request<Q>) -> Fut,
        Fut: Future<Output = std::result::Result<Response<A>, Status>>,
    {
        let mut unreachable_since = Instant::now();
        let mut backoff = Backoff::new();
        let mut logged_in = false;
        let mut left = READ_ATTEMPTS;
        let mut unsent_left = UNSENT_REPEATS;
        let mut others_left = self.pool().len().saturating_sub(1);
        loop {
            let connection = self.pick();
            let waiting = connection.waiting();
            // etcd 3.4.23 refuses a login that has an invalid token, so the client could never replace that token.
            let signed = if repeat == Repeat::Login {
                Request::new(request.clone())
            } else {
                self.sign(request.clone())
            };
            let answer = send(connection.stub(), signed).await;
            drop(waiting);
            let failure = match answer {
                Ok(response) => {
                    connection.mark_up();
                    return Ok(response.into_inner());
                }
                Err(failure) => failure,
            };
            self.check_runtime()?;
            if unsent_left > 0 && net::is_unsent(&failure) {
                unsent_left -= 1;
                continue;
            }
            let failure = connection.failed(failure);
            // A member without a leader ends a write with this text, and not with Unavailable.
            let is_cut_off =
                self.pool().has_others() && failure.message() == status::CONTEXT_DEADLINE_EXCEEDED.text();
            if is_cut_off {
                connection.mark_down();
            }
            // Each such attempt takes the member's whole timeout, so each other endpoint gets one.
            let tries_another = is_cut_off && repeat == Repeat::Harmless && others_left > 0;
            others_left -= usize::from(tries_another);
            let verdict = match self.pool().another_may_accept(&failure) || tries_another {
                true => Verdict::Again,
                false => judge(&failure, repeat),
            };
            if verdict != Verdict::NextEndpoint {
                unreachable_since = Instant::now();
            }
            match verdict {
                Verdict::NextEndpoint if !self.pool().all_down() => {}
                Verdict::NextEndpoint => {
                    self.still_waiting(unreachable_since, &failure)?;
                    backoff.pause().await;
                }
                Verdict::NewToken if self.options.credentials.is_some() && !logged_in => {
                    logged_in = true;
                    self.log_in_again()
                        .join_next()
                        .await
                        .and_then(std::result::Result::ok)
                        .ok_or(failure)??;
                }
                Verdict::Again if left > 0 => {
                    left -= 1;
                    backoff.pause().await;
                }
                Verdict::Again | Verdict::NewToken | Verdict::GiveUp => return Err(failure.into()),
            }
        }
    }

    /// Fails if no endpoint has been reachable for the ready timeout, or if all of them rejected the TLS
    /// handshake.
    fn still_waiting(&self, unreachable_since: Instant, last: &Status) -> Result<()> {
        let is_over = self.options.ready_timeout.is_some_and(|limit| unreachable_since.elapsed() >= limit);
        if is_over || self.pool().all_refused() {
            return Err(Error::Unreachable { reason: last.message().to_owned() });
        }
        Ok(())
    }

    /// Refuses a request that is too large, with the error of gRPC clients.
    fn check_size(&self, request: &impl prost::Message) -> Result<()> {
        let size = request.encoded_len();
        match self.options.max_send_bytes {
            Some(limit) if size > limit => Err(Error::Rpc {
                code: Code::ResourceExhausted,
                message: format!("trying to send message larger than max ({size} vs. {limit})"),
            }),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use api::etcdserverpb::{RangeRequest, RangeResponse};
    use bytes::Bytes;
    use http_body_util::Full;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::io::AsyncReadExt as _;
    use tonic::ConnectError;

    use super::*;
    use crate::ConnectOptions;

    type Answer = std::result::Result<(), Status>;

    fn cut_off() -> Status {
        Status::from_error(Box::new(std::io::Error::other("reset")))
    }

    fn refused() -> Status {
        Status::from_error(Box::new(ConnectError("refused".into())))
    }

    fn learner() -> Status {
        Status::failed_precondition(status::NOT_SUPPORTED_FOR_LEARNER.text())
    }

    fn core(endpoints: &[&str]) -> Arc<Core> {
        Core::new(ConnectOptions::new(endpoints.iter().copied())).unwrap().into()
    }

    /// Makes a call whose attempts take these times in seconds and have these results.
    async fn call(core: &Arc<Core>, repeat: Repeat, attempts: Vec<(u64, Answer)>) -> Result<()> {
        let attempts = RefCell::new(attempts.into_iter());
        let answered = core.unary(repeat, RangeRequest::default(), |_, _| {
            let (seconds, answer) = attempts.borrow_mut().next().expect("no more attempts than these");
            async move {
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                answer.map(|()| Response::new(RangeResponse::default()))
            }
        });
        answered.await.map(drop)
    }

    /// Whether all calls go to the same endpoint.
    fn one_is_left(core: &Core) -> bool {
        Arc::ptr_eq(&core.pick(), &core.pick())
    }

    #[test]
    fn only_reads_are_retried_and_only_if_unavailable() {
        let unavailable = || Status::unavailable("etcdserver: no leader");
        assert_eq!(judge(&unavailable(), Repeat::Harmless), Verdict::Again);
        assert_eq!(judge(&unavailable(), Repeat::Unsafe), Verdict::GiveUp);
        assert_eq!(judge(&Status::internal("x"), Repeat::Harmless), Verdict::GiveUp);

        assert_eq!(judge(&cut_off(), Repeat::Harmless), Verdict::Again);
        assert_eq!(judge(&cut_off(), Repeat::Unsafe), Verdict::GiveUp);
    }

    /// Regression: a lock failed if a member without a leader got its transaction, and that member kept its turn.
    #[tokio::test(start_paused = true)]
    async fn only_an_idempotent_write_goes_from_a_member_without_a_leader_to_another() {
        let late = || (7, Err(Status::deadline_exceeded(status::CONTEXT_DEADLINE_EXCEEDED.text())));
        let two = ["127.0.0.1:0"; 2];
        call(&core(&two), Repeat::Harmless, vec![late(), (0, Ok(()))]).await.unwrap();
        call(&core(&two), Repeat::Harmless, vec![late(), late()]).await.unwrap_err();
        call(&core(&two[..1]), Repeat::Harmless, vec![late()]).await.unwrap_err();
        let core = core(&two);
        call(&core, Repeat::Unsafe, vec![late()]).await.unwrap_err();
        assert!(one_is_left(&core));
    }

    #[test]
    fn a_refused_login_does_not_cause_another() {
        let refused = Status::unauthenticated(status::INVALID_AUTH_TOKEN.text());
        assert_eq!(judge(&refused, Repeat::Harmless), Verdict::NewToken);
        assert_eq!(judge(&refused, Repeat::Login), Verdict::GiveUp);
        assert_eq!(judge(&cut_off(), Repeat::Login), Verdict::Again);
    }

    #[test]
    fn a_request_that_was_never_sent_goes_to_the_next_endpoint() {
        assert_eq!(judge(&refused(), Repeat::Unsafe), Verdict::NextEndpoint);
    }

    /// The error of a call whose connection ends before or after the server has got it.
    async fn closed(is_sent: bool) -> Status {
        let (ours, mut theirs) = tokio::io::duplex(1 << 16);
        let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(ours));
        let (mut sender, connection) = handshake.await.unwrap();
        let request = hyper::Request::post("http://a/").body(Full::new(Bytes::from("message")));
        let response = sender.send_request(request.unwrap());
        if is_sent {
            tokio::spawn(connection);
            let mut read = Vec::new();
            while !read.ends_with(b"message") {
                read.push(theirs.read_u8().await.unwrap());
            }
            drop(theirs);
        } else {
            drop(connection);
        }
        let mut status = Status::unknown("transport error");
        status.set_source(Arc::new(response.await.unwrap_err()));
        status
    }

    /// Regression: writes failed when their connection had used all its stream ids.
    #[tokio::test]
    async fn a_write_is_repeated_only_if_its_connection_has_not_sent_it() {
        let mut overflow = Status::unknown("transport error");
        overflow.set_source(Arc::new(std::io::Error::other("user error: stream ID overflowed")));
        let core = core(&["127.0.0.1:0"; 2]);
        let attempts = vec![(0, Err(overflow)), (0, Err(closed(false).await)), (0, Ok(()))];
        call(&core, Repeat::Unsafe, attempts).await.unwrap();
        assert!(!one_is_left(&core));
        for failure in [closed(true).await, Status::unknown("user error: stream ID overflowed")] {
            call(&core, Repeat::Unsafe, vec![(0, Err(failure))]).await.unwrap_err();
        }
        let always = vec![(0, Err(closed(false).await)); 3];
        call(&core, Repeat::Unsafe, always).await.unwrap_err();
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_refused_by_a_learner_goes_to_another_endpoint() {
        let both = core(&["127.0.0.1:0"; 2]);
        call(&both, Repeat::Unsafe, vec![(0, Err(learner())), (0, Ok(()))]).await.unwrap();
        assert!(one_is_left(&both));
        let refusal = call(&core(&["a:1"]), Repeat::Unsafe, vec![(0, Err(learner()))]).await.unwrap_err();
        assert!(refusal.is(status::NOT_SUPPORTED_FOR_LEARNER), "{refusal}");
    }

    #[tokio::test(start_paused = true)]
    async fn an_endpoint_is_skipped_after_its_connection_broke() {
        let core = core(&["127.0.0.1:0"; 2]);
        assert!(!one_is_left(&core));
        call(&core, Repeat::Unsafe, vec![(0, Err(cut_off()))]).await.unwrap_err();
        assert!(one_is_left(&core));
    }

    #[tokio::test(start_paused = true)]
    async fn an_endpoint_is_skipped_after_a_call_to_it_was_dropped_unanswered() {
        let core = core(&["127.0.0.1:0"; 2]);
        let silent = call(&core, Repeat::Harmless, vec![(60, Ok(()))]);
        tokio::time::timeout(Duration::from_secs(5), silent).await.unwrap_err();
        assert!(one_is_left(&core));
    }

    /// Calls with a short timeout must count against the endpoint, too. Otherwise every other call would
    /// fail.
    #[tokio::test(start_paused = true)]
    async fn an_endpoint_is_skipped_after_a_short_request_timeout() {
        let options = ConnectOptions::new(["127.0.0.1:0"; 2]).request_timeout(Duration::from_millis(500));
        let core = Arc::new(Core::new(options).unwrap());
        let failure = call(&core, Repeat::Harmless, vec![(60, Ok(()))]).await.unwrap_err();
        assert!(matches!(failure, Error::DeadlineExceeded), "{failure}");
        assert!(one_is_left(&core));
    }

    /// The time before the endpoint became unreachable must not count.
    #[tokio::test(start_paused = true)]
    async fn a_call_fails_if_all_endpoints_are_unreachable_for_the_ready_timeout() {
        let attempts = vec![(6, Err(cut_off())), (0, Err(refused())), (0, Ok(()))];
        call(&core(&["a:1"]), Repeat::Harmless, attempts).await.unwrap();

        let slow_to_refuse = vec![(6, Err(refused())), (0, Ok(()))];
        call(&core(&["127.0.0.1:0"; 2]), Repeat::Unsafe, slow_to_refuse).await.unwrap();

        let never = vec![(3, Err(refused())), (3, Err(refused()))];
        let failure = call(&core(&["127.0.0.1:0"; 2]), Repeat::Unsafe, never).await.unwrap_err();
        assert!(matches!(failure, Error::Unreachable { .. }), "{failure}");
    }

    #[test]
    fn pauses_double_up_to_500_ms() {
        let mut backoff = Backoff::new();
        let steps: Vec<u128> = (0..7).map(|_| backoff.step().as_millis()).collect();
        assert_eq!(steps, [25, 50, 100, 200, 400, 500, 500]);
    }
}
