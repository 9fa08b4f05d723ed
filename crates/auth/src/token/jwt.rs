//! JWTs: signed tokens that contain the user's name.
//!
//! The claims are `username`, `revision` (the auth revision at which the token was issued) and `exp`. Issued
//! tokens are not stored. Verifying a signature takes about 50 µs, more than everything else that a small
//! request costs; so the claims of verified tokens are cached until the keys change.

mod keys;
pub(super) mod provider;
mod seen;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub(super) use self::keys::Keys;
use self::seen::Seen;
use super::options::JwtOptions;
use crate::{Error, Identity, Result};

pub(super) struct Jwt {
    options: JwtOptions,
    /// The keys in use, and the tokens verified with them. The lock is never held during slow work.
    current: Mutex<Current>,
}

struct Current {
    keys: Arc<Keys>,
    seen: Seen,
}

#[derive(Serialize)]
struct NewClaims<'a> {
    username: &'a str,
    revision: u64,
    exp: u64,
}

/// Claims as they are decoded. Times are seconds since 1970, possibly with a fraction. Unknown claims are
/// ignored.
#[derive(Deserialize)]
struct RawClaims {
    username: String,
    revision: f64,
    exp: Option<f64>,
    nbf: Option<f64>,
}

/// The claims of a token with a valid signature.
#[derive(Clone, Debug)]
struct Claims {
    identity: Identity,
    expires: Option<f64>,
    not_before: Option<f64>,
}

impl Jwt {
    pub(super) fn new(options: JwtOptions) -> Result<Self> {
        let keys = Keys::read(&options)?;
        Ok(Self::with_keys(options, keys))
    }

    pub(super) fn with_keys(options: JwtOptions, keys: Keys) -> Self {
        let current = Current { keys: Arc::new(keys), seen: Seen::default() };
        Self { options, current: Mutex::new(current) }
    }

    pub(super) fn identity(&self, token: &str, now: Duration) -> Result<Identity> {
        let (known, keys) = {
            let current = self.current.lock();
            (current.seen.get(token).cloned(), Arc::clone(&current.keys))
        };
        let claims = match known {
            Some(claims) => claims,
            None => self.verify(token, &keys)?,
        };
        claims.check(now)?;
        Ok(claims.identity)
    }

    pub(super) fn issue(&self, identity: &Identity, now: Duration) -> Result<String> {
        let keys = Arc::clone(&self.current.lock().keys);
        let key = keys.private.as_ref().ok_or(Error::VerifyOnlyKey)?;
        let exp = now.saturating_add(self.options.ttl).as_secs();
        let claims = NewClaims { username: &identity.username, revision: identity.revision, exp };
        let claims = serde_json::to_vec(&claims).expect("strings and integers are valid JSON");
        provider::sign(&claims, self.options.algorithm, key).ok_or(Error::Crypto("sign a token"))
    }

    /// Reads the key files, and replaces the keys if the files have changed.
    pub(super) fn reload(&self) -> Result<()> {
        let former = Arc::clone(&self.current.lock().keys);
        let Some(keys) = Keys::read_if_changed(&self.options, &former)? else { return Ok(()) };
        *self.current.lock() = Current { keys: Arc::new(keys), seen: Seen::default() };
        Ok(())
    }

    fn verify(&self, token: &str, keys: &Arc<Keys>) -> Result<Claims> {
        let raw: RawClaims = provider::verify(token, self.options.algorithm, &keys.public)
            // serde would also take the fields from an array.
            .filter(|json| json.trim_ascii_start().starts_with(b"{"))
            .and_then(|json| serde_json::from_str(str::from_utf8(&json).ok()?).ok())
            .ok_or(Error::InvalidAuthToken)?;
        let claims = Claims::try_from(raw)?;
        let mut current = self.current.lock();
        // Do not cache the token if the keys were replaced meanwhile.
        if Arc::ptr_eq(&current.keys, keys) {
            current.seen.insert(token, claims.clone());
        }
        Ok(claims)
    }
}

impl TryFrom<RawClaims> for Claims {
    type Error = Error;

    /// The revision is a JSON number, which may have a fraction. Beyond 2^53 it is not exact, and never
    /// issued.
    fn try_from(raw: RawClaims) -> Result<Self> {
        const EXACT: f64 = 9_007_199_254_740_992.0;
        if !(0.0..=EXACT).contains(&raw.revision) {
            return Err(Error::InvalidAuthToken);
        }
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "between 0 and 2^53")]
        let revision = raw.revision as u64;
        let identity = Identity { username: raw.username.into(), revision };
        Ok(Self { identity, expires: raw.exp, not_before: raw.nbf })
    }
}

impl Claims {
    fn check(&self, now: Duration) -> Result<()> {
        let now = now.as_secs_f64();
        if self.expires.is_some_and(|expires| now >= expires)
            || self.not_before.is_some_and(|from| now < from)
        {
            Err(Error::InvalidAuthToken)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests;
