//! Password hashing and verification: bcrypt on separate threads, and a cache of verified passwords.
//!
//! bcrypt is slow by design: one run takes about 50 ms of a core at the default cost. It therefore runs
//! neither on the threads that serve requests nor on the one that applies entries, and a few runs at a time
//! take [turns](turns). After a restart of a member all its clients log in at once, most of them with the
//! same few passwords; the [cache](verified) answers for passwords that were verified before.
//!
//! Verification takes as long for an unknown user as for a wrong password, so that the time does not reveal
//! which users exist.

mod turns;
mod verified;

use std::fmt;
use std::sync::Arc;
use std::thread;

use bcrypt::Version;
use futures_channel::oneshot;
use parking_lot::{Mutex, MutexGuard};
use resources::ThreadBudget;

use self::turns::{Turn, Turns};
use self::verified::{Tag, Tags, Verified};
use crate::{Error, Result};

/// The default cost of bcrypt, also used in place of a cost that bcrypt does not support.
pub const DEFAULT_BCRYPT_COST: u32 = 10;

/// bcrypt uses at most this many bytes and silently ignores the rest.
const PASSWORD_BYTES_MAX: usize = 72;

/// Hashes and verifies passwords. Clones share the cache and the turns.
#[derive(Clone)]
pub struct Passwords {
    cost: u32,
    tags: Arc<Tags>,
    verified: Arc<Mutex<Verified>>,
    turns: Turns,
    threads: usize,
}

impl Passwords {
    /// Uses up to half of the cores, but at least one and at most eight. A cost outside 4 to 31 is replaced by
    /// [`DEFAULT_BCRYPT_COST`].
    ///
    /// # Errors
    /// The operating system returns no random numbers.
    pub fn new(cost: u32) -> Result<Self> {
        Self::with_turns(cost, (ThreadBudget::of_process().cores / 2).max(1))
    }

    fn with_turns(cost: u32, turns: usize) -> Result<Self> {
        let cost = if (4..=31).contains(&cost) { cost } else { DEFAULT_BCRYPT_COST };
        let tags = Arc::new(Tags::new()?);
        Ok(Self { cost, tags, verified: Arc::default(), turns: Turns::new(turns), threads: turns })
    }

    /// The cost of new hashes.
    #[must_use]
    pub const fn cost(&self) -> u32 {
        self.cost
    }

    /// The number of passwords that are hashed or verified at the same time.
    #[must_use]
    pub const fn threads(&self) -> usize {
        self.threads
    }

    /// Hashes a password with a new salt. Waits for its turn without a timeout.
    ///
    /// # Errors
    /// [`Error::PasswordTooLong`] beyond 72 bytes; [`Error::TooManyRequests`] if too many callers wait.
    pub async fn hash(&self, password: &str) -> Result<String> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Error::PasswordTooLong);
        }
        let password = password.to_owned();
        let cost = self.cost;
        run(self.turns.next(0).await?, move || hash(&password, cost)).await?
    }

    /// Whether this is the user's password. `stored` is the hash in the user's record, `None` for an unknown
    /// user. An empty or missing hash matches no password, and takes as long as a wrong one. Waits for its
    /// turn without a timeout.
    ///
    /// # Errors
    /// [`Error::TooManyRequests`] if too many callers wait.
    pub async fn verify(&self, username: &str, stored: Option<&[u8]>, password: &str) -> Result<bool> {
        let (stored, used, tag) = self.inputs(username, stored, password);
        // The caller keeps all of them in memory while it waits.
        let bytes = username.len() + stored.len() + password.len();
        if self.is_verified(&tag) {
            return Ok(true);
        }
        let turn = self.turns.next(bytes).await?;
        // Another caller may have verified the same password in the meantime.
        if self.is_verified(&tag) {
            return Ok(true);
        }
        let verified = Arc::clone(&self.verified);
        run(turn, move || {
            let is_right = bcrypt::verify(&used, &stored).unwrap_or(false);
            if is_right {
                lock(&verified).insert(tag);
            }
            is_right
        })
        .await
    }

    /// Whether [`verify`](Self::verify) accepts this password from its cache, without a wait.
    #[must_use]
    pub fn is_cached(&self, username: &str, stored: Option<&[u8]>, password: &str) -> bool {
        let (.., tag) = self.inputs(username, stored, password);
        self.is_verified(&tag)
    }

    /// The hash and the password for bcrypt, and their tag for the cache.
    fn inputs(&self, username: &str, stored: Option<&[u8]>, password: &str) -> (String, Vec<u8>, Tag) {
        let stored = stored.and_then(|hash| str::from_utf8(hash).ok()).filter(|hash| !hash.is_empty());
        let stored = stored.map_or_else(|| decoy(self.cost), str::to_owned);
        // bcrypt ignores the rest, too.
        let password = password.as_bytes()[..password.len().min(PASSWORD_BYTES_MAX)].to_vec();
        let tag = self.tags.tag(&[username.as_bytes(), stored.as_bytes(), &password]);
        (stored, password, tag)
    }

    fn is_verified(&self, tag: &Tag) -> bool {
        lock(&self.verified).contains(tag)
    }
}

/// Contains no passwords.
impl fmt::Debug for Passwords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Passwords").field("cost", &self.cost).finish_non_exhaustive()
    }
}

/// Runs `work` on a thread, which holds the turn until it is done, even if the caller has gone.
async fn run<T: Send + 'static>(turn: Turn, work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    let (answer, answered) = oneshot::channel();
    let thread = thread::Builder::new().name("bcrypt".to_owned()).spawn(move || {
        let done = work();
        drop(turn);
        // Sending fails if the caller has gone.
        answer.send(done).ok();
    });
    thread.map_err(|_| Error::Crypto("start a password thread"))?;
    answered.await.map_err(|oneshot::Canceled| Error::Crypto("hash a password"))
}

/// Hashes in the format of Go's bcrypt, which etcd reads.
fn hash(password: &str, cost: u32) -> Result<String> {
    let hash = bcrypt::hash_with_result(password, cost).map_err(|_| Error::Crypto("draw a random salt"))?;
    Ok(hash.format_for_version(Version::TwoA))
}

/// A well-formed hash of this cost with salt and digest of all zeros, for which no password is known. It
/// replaces a missing hash.
fn decoy(cost: u32) -> String {
    format!("$2a${cost:02}${}", ".".repeat(53))
}

/// Ignores poisoning: each change under these locks is a single call, so a panic cannot leave one half done.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

#[cfg(test)]
mod tests;
