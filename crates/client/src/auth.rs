//! Authentication: fetches tokens and renews them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use api::status;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use crate::channel::Stub;
use crate::core::Core;
use crate::retry::Repeat;
use crate::{Error, Result};

/// How long a call waits for the login of another call before it logs in itself.
const LOGIN_WAIT: Duration = Duration::from_secs(5);

/// Whether the server refused the user or its password. Another login would fail, too.
pub(crate) fn refuses_user(error: &Error) -> bool {
    [status::AUTH_FAILED, status::AUTH_NO_PASSWORD_USER].iter().any(|known| error.is(*known))
}

impl Core {
    /// Fetches a token for the configured user. Does nothing if no user is configured, or if the cluster has
    /// authentication disabled.
    pub(crate) async fn log_in(self: &Arc<Self>) -> Result<()> {
        let Some(user) = self.options.credentials.clone() else { return Ok(()) };
        let request = AuthenticateRequest { name: user.name, password: user.password };
        let send = |stub: Stub, request: Request<_>| async move { stub.auth().authenticate(request).await };
        match Box::pin(self.authenticate(request, send)).await {
            Ok(response) => self.set_token(&response.token),
            Err(error) if error.is(status::AUTH_NOT_ENABLED) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Logs in again after the server has refused the token. If several calls are refused together, one logs
    /// in and the others wait for its token, because servers take long to check a password. If that login
    /// fails or its call is dropped, the next call logs in.
    ///
    /// The login is a task, because the application may stop polling the call. Dropping the set ends it.
    pub(crate) fn log_in_again(self: &Arc<Self>) -> JoinSet<Result<()>> {
        let core = Arc::clone(self);
        JoinSet::from_iter([async move { core.log_in_once(core.log_in()).await }])
    }

    async fn log_in_once(&self, login: impl Future<Output = Result<()>>) -> Result<()> {
        let before = self.logins.load(Ordering::Relaxed);
        // The runtime of the task that holds the lock may not be running, so the wait has a timeout.
        let _turn = timeout(LOGIN_WAIT, self.logging_in.lock()).await;
        if self.logins.load(Ordering::Relaxed) != before {
            return Ok(());
        }
        login.await?;
        self.logins.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Tries one endpoint after the other. Each has the connect timeout, and all together the sum of these
    /// timeouts.
    async fn authenticate<F, Fut>(
        self: &Arc<Self>,
        request: AuthenticateRequest,
        send: F,
    ) -> Result<AuthenticateResponse>
    where
        F: Fn(Stub, Request<AuthenticateRequest>) -> Fut,
        Fut: Future<Output = std::result::Result<Response<AuthenticateResponse>, Status>>,
    {
        let limit = self.options.connect_timeout;
        if limit.is_zero() {
            return self.unary(Repeat::Login, request, send).await;
        }
        let endpoints = u32::try_from(self.pool().len()).unwrap_or(u32::MAX);
        let call = self.unary(Repeat::Login, request, |stub, request| {
            let answer = send(stub, request);
            async move { timeout(limit, answer).await.unwrap_or_else(|_| Err(unanswered())) }
        });
        timeout(limit.saturating_mul(endpoints), call).await.map_err(|_| Error::DeadlineExceeded)?
    }
}

/// The status of a connection that broke.
fn unanswered() -> Status {
    Status::from_error(Box::new(io::Error::new(io::ErrorKind::TimedOut, "the login timed out")))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::pending;

    use super::*;
    use crate::ConnectOptions;

    /// Logs in where only the endpoint that is tried last answers, after `seconds`. Returns the number of
    /// tried endpoints.
    async fn log_in(options: ConnectOptions, seconds: u64) -> Result<usize> {
        let endpoints = options.endpoints.len();
        let asked = Cell::new(0);
        let core = Arc::new(Core::new(options)?);
        let answer = core.authenticate(AuthenticateRequest::default(), |_, _| {
            asked.set(asked.get() + 1);
            let answers = asked.get() == endpoints;
            async move {
                if !answers {
                    pending::<()>().await;
                }
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                Ok(Response::new(AuthenticateResponse::default()))
            }
        });
        answer.await?;
        Ok(asked.get())
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_member_leaves_time_for_the_next_one() {
        let three = || ConnectOptions::new(["a:1", "b:1", "c:1"]);
        assert_eq!(log_in(three(), 1).await.unwrap(), 3);
        assert!(matches!(log_in(three(), 3).await, Err(Error::DeadlineExceeded)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_connect_timeout_of_zero_disables_the_timeout() {
        let patient = ConnectOptions::new(["a:1"]).connect_timeout(Duration::ZERO);
        assert_eq!(log_in(patient, 3600).await.unwrap(), 1);
    }

    /// A real etcd can check only a few passwords per second.
    #[tokio::test(start_paused = true)]
    async fn calls_refused_together_log_in_once() {
        let core = Core::new(ConnectOptions::new(["a:1"])).unwrap();
        let logins = Cell::new(0);
        let log_in = || {
            core.log_in_once(async {
                logins.set(logins.get() + 1);
                tokio::time::sleep(Duration::from_secs(1)).await;
                Ok(())
            })
        };
        let (one, other) = tokio::join!(log_in(), log_in());
        one.and(other).unwrap();
        assert_eq!(logins.get(), 1);
        log_in().await.unwrap();
        assert_eq!(logins.get(), 2);
    }

    /// The waiting calls must not retry with the token that was refused.
    #[tokio::test(start_paused = true)]
    async fn a_waiting_call_logs_in_if_the_first_login_is_dropped() {
        let core = Core::new(ConnectOptions::new(["a:1"])).unwrap();
        let logged_in = Cell::new(false);
        let given_up = timeout(Duration::from_secs(1), core.log_in_once(pending()));
        let waiting = core.log_in_once(async {
            logged_in.set(true);
            Ok(())
        });
        let (given_up, waited) = tokio::join!(given_up, waiting);
        given_up.unwrap_err();
        waited.unwrap();
        assert!(logged_in.get());
    }

    /// The login may never be polled again.
    #[tokio::test(start_paused = true)]
    async fn a_login_that_is_not_polled_does_not_block_other_calls_for_long() {
        let core = Core::new(ConnectOptions::new(["a:1"])).unwrap();
        let mut stalled = std::pin::pin!(core.log_in_once(pending()));
        tokio::select! {
            biased;
            _ = &mut stalled => panic!("the login never ends"),
            () = std::future::ready(()) => {}
        }
        core.log_in_once(async { Ok(()) }).await.unwrap();
    }

    #[test]
    fn refused_users_are_distinguished_from_other_errors() {
        let refusal = |known: status::Status| Error::from(Status::unknown(known.text()));
        assert!(refuses_user(&refusal(status::AUTH_FAILED)));
        assert!(!refuses_user(&refusal(status::NO_LEADER)));
        assert!(!refuses_user(&Error::DeadlineExceeded));
    }
}
