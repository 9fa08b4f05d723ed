//! The part of authentication that is not replicated: each member checks passwords and expires tokens itself.

use std::time::Duration;

use ::auth::{Now, Passwords, Tokens};
use api::status;

use crate::clock::Clock;
use crate::config::Config;
use crate::error::Error;
use crate::grpc::Failure;

/// How often expired tokens are removed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Creates the token provider that the flags select.
///
/// # Errors
/// Fails if the flags for tokens are invalid.
pub(crate) fn tokens(config: &Config) -> Result<Tokens, Error> {
    let tokens = Tokens::parse(&config.auth_token, config.auth_token_ttl)
        .map_err(|error| Error::config(format!("--auth-token {:?}: {error}", config.auth_token)))?;
    if tokens.is_simple() {
        tracing::warn!("simple token is not cryptographically signed");
    }
    Ok(tokens)
}

/// Hashes and verifies passwords, and supplies the time for tokens.
pub(crate) struct Authenticator {
    passwords: Passwords,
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
        Ok(Self { passwords, request_timeout: config.request_timeout(), clock })
    }

    /// Hashes a password.
    ///
    /// # Errors
    /// As [`Passwords::hash`], and `TIMEOUT` if hashing does not finish within the request timeout.
    pub(crate) async fn hash(&self, password: &str) -> Result<String, Failure> {
        in_time(self.request_timeout, self.passwords.hash(password)).await
    }

    /// Whether this is the user's password. `stored` is the hash in the user's record, `None` for an unknown
    /// user.
    ///
    /// # Errors
    /// As [`Passwords::verify`], and `TIMEOUT` if the check does not finish within the request timeout.
    pub(crate) async fn verify(
        &self,
        username: &str,
        stored: Option<&[u8]>,
        password: &str,
    ) -> Result<bool, Failure> {
        in_time(self.request_timeout, self.passwords.verify(username, stored, password)).await
    }

    pub(crate) fn now(&self) -> Now {
        Now { monotonic: self.clock.now(), unix: self.clock.unix() }
    }

    /// Removes expired tokens and reloads changed signing keys, until the member stops.
    pub(crate) async fn sweep(&self, tokens: &Tokens) {
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            if let Err(error) = tokens.sweep(self.now()) {
                tracing::warn!(%error, "cannot read the token signing keys; keeping the previous ones");
            }
        }
    }
}

/// Waits for `answer` for at most `limit`. On a timeout the caller gets the same status as from etcd, so that
/// clients retry.
async fn in_time<T>(limit: Duration, answer: impl Future<Output = ::auth::Result<T>>) -> Result<T, Failure> {
    Ok(tokio::time::timeout(limit, answer).await.map_err(|_| status::TIMEOUT)??)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waiting_too_long_for_bcrypt_returns_a_timeout() {
        let never = std::future::pending::<::auth::Result<()>>();
        assert_eq!(in_time(Duration::ZERO, never).await, Err(status::TIMEOUT.into()));
    }
}
