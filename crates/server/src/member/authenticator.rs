//! The part of authentication that is not replicated: each member checks passwords and expires tokens itself.

use std::time::Duration;

use ::auth::{Now, Passwords, Tokens};
use api::status;
use config::Config;
use tokio::sync::Semaphore;

use crate::admission::{ConnectionId, Pool};
use crate::clock::Clock;
use crate::error::Error;
use crate::grpc::Failure;

/// How often expired tokens are removed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Further logins are refused while this many wait. Each takes about 4 KiB.
const WAITING_MAX: usize = 16 * 1024;

/// Creates the token provider that the flags select.
///
/// # Errors
/// Fails if the flags for tokens are invalid.
pub(crate) fn tokens(config: &Config) -> Result<Tokens, Error> {
    let tokens = Tokens::parse(&config.auth_token, config.auth_token_ttl)
        .map_err(|error| Error::config(format!("--auth-token: {error}")))?;
    if tokens.is_simple() {
        tracing::warn!("simple token is not cryptographically signed");
    }
    Ok(tokens)
}

/// Hashes and verifies passwords, and supplies the time for tokens.
pub(crate) struct Authenticator {
    passwords: Passwords,
    /// Connections take turns for the threads of `passwords`. A login that times out during its run is not in vain,
    /// because the next attempt finds the password in the cache.
    threads: Pool,
    /// One permit for each login that may wait.
    places: Semaphore,
    /// How long a request may wait for bcrypt.
    request_timeout: Duration,
    clock: Clock,
}

impl Authenticator {
    /// # Errors
    /// As [`Passwords::new`].
    pub(crate) fn new(config: &Config, clock: Clock) -> Result<Self, Error> {
        let passwords = Passwords::new(config.bcrypt_cost)?;
        if passwords.cost() != config.bcrypt_cost {
            tracing::warn!(
                given_cost = config.bcrypt_cost,
                default_cost = passwords.cost(),
                "use default bcrypt cost instead of the invalid given cost"
            );
        }
        let threads = Pool::new(passwords.threads());
        let places = Semaphore::new(WAITING_MAX);
        Ok(Self { passwords, threads, places, request_timeout: config.request_timeout(), clock })
    }

    /// Hashes a password.
    ///
    /// # Errors
    /// As [`Passwords::hash`], and `TIMEOUT` if hashing does not finish within the request timeout.
    pub(crate) async fn hash(&self, connection: ConnectionId, password: &str) -> Result<String, Failure> {
        self.in_turn(connection, self.passwords.hash(password)).await
    }

    /// Whether this is the user's password. `stored` is the hash in the user's record, `None` for an unknown
    /// user.
    ///
    /// # Errors
    /// As [`Passwords::verify`], and `TIMEOUT` if the check does not finish within the request timeout.
    pub(crate) async fn verify(
        &self,
        connection: ConnectionId,
        username: &str,
        stored: Option<&[u8]>,
        password: &str,
    ) -> Result<bool, Failure> {
        if self.passwords.is_cached(username, stored, password) {
            return Ok(true);
        }
        self.in_turn(connection, self.passwords.verify(username, stored, password)).await
    }

    /// Runs `work` in the turn of the connection. On a timeout the caller gets the same status as from etcd, so that
    /// clients retry.
    async fn in_turn<T>(
        &self,
        connection: ConnectionId,
        work: impl Future<Output = ::auth::Result<T>>,
    ) -> Result<T, Failure> {
        let _place = self.places.try_acquire().map_err(|_| status::REQUEST_TOO_MANY_REQUESTS)?;
        let run = async {
            let _thread = self.threads.acquire(connection, 1).await;
            self.clock.host.foreign(work).await
        };
        // The box keeps the futures of the callers small.
        Ok(Box::pin(tokio::time::timeout(self.request_timeout, run)).await.map_err(|_| status::TIMEOUT)??)
    }

    pub(crate) fn now(&self) -> Now {
        Now { monotonic: self.clock.now(), unix: self.clock.unix() }
    }

    /// Removes expired tokens and reloads changed signing keys, until the member stops.
    pub(crate) async fn sweep(&self, tokens: &Tokens) {
        loop {
            self.clock.tick(SWEEP_INTERVAL).await;
            if let Err(error) = tokens.sweep(self.now()) {
                tracing::warn!(%error, "cannot read the token signing keys; keeping the previous ones");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use futures_util::FutureExt as _;
    use futures_util::future::join_all;

    use super::*;

    const GREEDY: ConnectionId = ConnectionId::new(1);
    const MODEST: ConnectionId = ConnectionId::new(2);

    fn authenticator(threads: usize) -> Authenticator {
        let config = Config { bcrypt_cost: 4, ..Config::default() };
        let authenticator = Authenticator::new(&config, Clock::start(host::Host::REAL)).unwrap();
        Authenticator {
            threads: Pool::new(threads),
            request_timeout: Duration::from_secs(3600),
            ..authenticator
        }
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_too_long_for_bcrypt_returns_a_timeout() {
        let never = std::future::pending::<::auth::Result<()>>();
        assert_eq!(authenticator(1).in_turn(MODEST, never).await, Err(status::TIMEOUT.into()));
    }

    #[tokio::test]
    async fn a_login_is_refused_while_too_many_wait() {
        let authenticator = Authenticator { places: Semaphore::new(1), ..authenticator(1) };
        let mut waiting =
            Box::pin(authenticator.in_turn(GREEDY, std::future::pending::<::auth::Result<()>>()));
        assert!(waiting.as_mut().now_or_never().is_none());
        let login = || authenticator.in_turn(MODEST, async { Ok(()) });
        assert_eq!(login().await, Err(status::REQUEST_TOO_MANY_REQUESTS.into()));
        drop(waiting);
        assert_eq!(login().await, Ok(()));
    }

    /// Regression: the logins of one connection delayed the logins of all others.
    #[tokio::test]
    async fn a_login_passes_the_logins_of_another_connection() {
        for (threads, arrival) in [1, 2, 8].into_iter().flat_map(|threads| [(threads, 15), (threads, 29)]) {
            let authenticator = authenticator(threads);
            let begun = &RefCell::new(Vec::new());
            let login = |number| {
                let connection = if number == arrival { MODEST } else { GREEDY };
                authenticator.in_turn(connection, async move {
                    begun.borrow_mut().push(connection);
                    tokio::task::yield_now().await;
                    Ok(())
                })
            };
            join_all((0..30).map(login)).await;
            let before = begun.borrow().iter().position(|connection| *connection == MODEST).unwrap();
            assert!(before <= threads + 1, "{threads} threads: {before} logins came first");
        }
    }

    #[tokio::test]
    async fn only_a_cached_password_needs_no_turn() {
        let authenticator = authenticator(1);
        let stored = authenticator.hash(MODEST, "right").await.unwrap();
        let verify = |password| authenticator.verify(MODEST, "ann", Some(stored.as_bytes()), password);
        assert_eq!(verify("right").await, Ok(true));
        let thread = authenticator.threads.acquire(GREEDY, 1).await;
        assert_eq!(verify("right").now_or_never(), Some(Ok(true)));
        let mut wrong = Box::pin(verify("wrong"));
        assert!(wrong.as_mut().now_or_never().is_none());
        assert!(authenticator.threads.delayed_since(GREEDY).is_some());
        drop(thread);
        assert_eq!(wrong.await, Ok(false));
    }
}
