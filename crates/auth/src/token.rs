//! Tokens, which clients send instead of their password.
//!
//! A *simple* token consists of random letters and the index of the log entry that created it:
//! `ZQbkoaAVbFDMEEdr.41`. Each member that has applied the entry knows the token, and drops it some time
//! after its last use. A *JWT* is signed and contains the user, the auth revision and its expiry; no member
//! stores it. `--auth-token` selects the kind.

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod jwt;
mod options;
mod secret;
mod simple;

use std::fmt;
use std::time::Duration;

use self::jwt::Jwt;
use self::options::Kind;
use self::simple::Simple;
use crate::{Error, Identity, Result};

/// Two clocks, read at the same moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// Time since any fixed point; never goes back. Simple tokens expire by it.
    pub monotonic: Duration,
    /// Time since 1970. JWTs expire by it.
    pub unix: Duration,
}

/// Issues and verifies the tokens of one member. It can be shared between threads.
pub struct Tokens(Provider);

enum Provider {
    /// No tokens: only certificates identify users.
    None,
    Simple(Simple),
    Jwt(Box<Jwt>),
}

impl Tokens {
    /// Parses `--auth-token`: `simple`, `jwt,sign-method=...,pub-key=FILE,priv-key=FILE,ttl=5m`, or an empty
    /// string. Simple tokens expire `simple_ttl` after their last use.
    ///
    /// # Errors
    /// [`Error::InvalidAuthOptions`], also for unusable key files; [`Error::Crypto`].
    pub fn parse(spec: &str, simple_ttl: Duration) -> Result<Self> {
        Ok(Self(match options::parse(spec)? {
            Kind::None => Provider::None,
            Kind::Simple => Provider::Simple(Simple::new(simple_ttl)),
            Kind::Jwt(options) => Provider::Jwt(Box::new(Jwt::new(options)?)),
        }))
    }

    /// Whether tokens are simple: unsigned, and kept in memory only. etcd logs a warning for them at startup.
    #[must_use]
    pub const fn is_simple(&self) -> bool {
        matches!(self.0, Provider::Simple(_))
    }

    /// The log index that this member must have applied before [`identity`](Self::identity) can find the user
    /// of the token; `None` if the token does not depend on the log.
    ///
    /// # Errors
    /// [`Error::InvalidAuthToken`] if the token is malformed.
    pub fn awaits(&self, token: &str) -> Result<Option<u64>> {
        match &self.0 {
            Provider::None => Err(Error::InvalidAuthToken),
            Provider::Simple(_) => simple::index(token).map(Some),
            Provider::Jwt(_) => Ok(None),
        }
    }

    /// The user of a token. For a simple token this renews its time to live, and the identity gets
    /// `revision`, the current auth revision.
    ///
    /// # Errors
    /// [`Error::InvalidAuthToken`].
    pub fn identity(&self, token: &str, revision: u64, now: Now) -> Result<Identity> {
        match &self.0 {
            Provider::None => Err(Error::InvalidAuthToken),
            Provider::Simple(simple) => simple.identity(token, revision, now.monotonic),
            Provider::Jwt(jwt) => jwt.identity(token, now.unix),
        }
    }

    /// The user of a valid token, for statistics and logs. Unlike [`identity`](Self::identity), this renews no token.
    #[must_use]
    pub fn username(&self, token: &str, now: Now) -> Option<std::sync::Arc<str>> {
        match &self.0 {
            Provider::Simple(simple) => simple.username(token, now.monotonic),
            Provider::None | Provider::Jwt(_) => Some(self.identity(token, 0, now).ok()?.username),
        }
    }

    /// The part of a new token that its log entry carries: the random letters of a simple token, otherwise an
    /// empty string.
    ///
    /// # Errors
    /// [`Error::Crypto`] if the operating system returns no random numbers.
    pub fn prefix(&self) -> Result<String> {
        match &self.0 {
            Provider::Simple(_) => simple::prefix(),
            Provider::None | Provider::Jwt(_) => Ok(String::new()),
        }
    }

    /// Adds a simple token; each member calls it when it applies the token's log entry. Does nothing for
    /// other kinds.
    pub fn assign(&self, prefix: &str, username: &str, index: u64, now: Now) {
        if let Provider::Simple(simple) = &self.0
            && !prefix.is_empty()
        {
            simple.assign(&simple::format(prefix, index), username, now.monotonic);
        }
    }

    /// The token to return to the client, after its entry was applied: the simple token with this prefix and
    /// index, or a new JWT for this identity.
    ///
    /// # Errors
    /// [`Error::AuthFailed`] if tokens are disabled; [`Error::VerifyOnlyKey`] without a private key;
    /// [`Error::Crypto`].
    pub fn issue(&self, prefix: &str, index: u64, identity: &Identity, now: Now) -> Result<String> {
        match &self.0 {
            Provider::None => Err(Error::AuthFailed),
            Provider::Simple(_) => Ok(simple::format(prefix, index)),
            Provider::Jwt(jwt) => jwt.issue(identity, now.unix),
        }
    }

    /// Drops the simple tokens of a user, after it was deleted or its password changed.
    pub fn drop_user(&self, username: &str) {
        if let Provider::Simple(simple) = &self.0 {
            simple.drop_user(username);
        }
    }

    /// Drops all simple tokens, as when authentication is disabled.
    pub fn drop_all(&self) {
        if let Provider::Simple(simple) = &self.0 {
            simple.drop_all();
        }
    }

    /// Drops all simple tokens, and ignores the tokens of entries up to `index`: entries that the log replays
    /// after a restart may be old.
    pub fn begin_after(&self, index: u64) {
        if let Provider::Simple(simple) = &self.0 {
            simple.begin_after(index);
        }
    }

    /// Drops expired simple tokens, and reloads changed key files. Call it about once a second.
    ///
    /// # Errors
    /// [`Error::InvalidAuthOptions`] if the new key files are unusable; the previous keys stay in use.
    pub fn sweep(&self, now: Now) -> Result<()> {
        match &self.0 {
            Provider::None => Ok(()),
            Provider::Simple(simple) => {
                simple.sweep(now.monotonic);
                Ok(())
            }
            Provider::Jwt(jwt) => jwt.reload(),
        }
    }
}

/// Contains no tokens or keys.
impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match &self.0 {
            Provider::None => "Tokens(none)",
            Provider::Simple(_) => "Tokens(simple)",
            Provider::Jwt(_) => "Tokens(jwt)",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(300);

    fn ann() -> Identity {
        Identity { username: "ann".into(), revision: 7 }
    }

    #[test]
    fn a_simple_token_is_valid_on_each_member_that_has_applied_its_entry() {
        let members = [(); 2].map(|()| Tokens::parse("simple", TTL).unwrap());
        let now = Now::default();
        let prefix = members[0].prefix().unwrap();
        let token = members[0].issue(&prefix, 41, &ann(), now).unwrap();
        assert_eq!(token, format!("{prefix}.41"));
        for member in &members {
            assert!(member.identity(&token, 7, now).is_err(), "the entry is not applied yet");
            assert_eq!(member.awaits(&token).unwrap(), Some(41));
            member.assign(&prefix, "ann", 41, now);
            assert_eq!(member.identity(&token, 7, now).unwrap(), ann());
            assert_eq!(member.identity(&token, 9, now).unwrap().revision, 9, "the current revision");
        }
    }

    #[test]
    fn disabled_tokens_are_neither_issued_nor_accepted() {
        let tokens = Tokens::parse("", TTL).unwrap();
        let now = Now::default();
        assert_eq!(tokens.prefix().unwrap(), "");
        assert!(matches!(tokens.issue("", 41, &ann(), now), Err(Error::AuthFailed)));
        assert!(matches!(tokens.awaits("a.1"), Err(Error::InvalidAuthToken)));
        assert!(matches!(tokens.identity("a.1", 7, now), Err(Error::InvalidAuthToken)));
        tokens.assign("a", "ann", 1, now);
        tokens.sweep(now).unwrap();
    }

    #[test]
    fn an_entry_without_a_prefix_creates_no_token() {
        let tokens = Tokens::parse("simple", TTL).unwrap();
        tokens.assign("", "ann", 41, Now::default());
        assert!(tokens.identity(".41", 7, Now::default()).is_err());
    }

    #[test]
    fn debug_output_contains_neither_tokens_nor_keys() {
        let secret = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(secret.path(), "the secret").unwrap();
        let spec = format!("jwt,sign-method=HS256,priv-key={}", secret.path().display());
        for spec in [spec.as_str(), "simple"] {
            let tokens = Tokens::parse(spec, TTL).unwrap();
            tokens.assign("letters", "ann", 41, Now::default());
            let shown = format!("{tokens:?}");
            assert!(shown == "Tokens(simple)" || shown == "Tokens(jwt)", "{shown}");
        }
    }
}
