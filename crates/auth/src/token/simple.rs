//! Simple tokens: random letters that each member keeps in memory.

use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;

use super::secret::Secret;
use crate::{Error, Identity, Result};

/// The number of random letters at the beginning of a token.
const PREFIX_LETTERS: usize = 16;

const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

/// The valid simple tokens.
pub(super) struct Simple {
    ttl: Duration,
    /// Locked for writing only to add and remove tokens. A use is recorded in the entry, under the read lock.
    known: RwLock<Known>,
}

#[derive(Default)]
struct Known {
    /// The tokens by their hashes. The map's own hasher has a random key, so a client cannot know the hash of
    /// a guess. The index at the end of a token does not identify it, because one log entry can create
    /// several.
    tokens: HashMap<u64, Entry>,
    /// Tokens of entries up to this index are ignored.
    after: u64,
}

struct Entry {
    token: Secret,
    username: Arc<str>,
    /// When the token expires unless it is used before, in milliseconds of the caller's clock.
    expires_ms: AtomicU64,
}

impl Simple {
    pub(super) fn new(ttl: Duration) -> Self {
        Self { ttl, known: RwLock::default() }
    }

    fn valid<'a>(known: &'a Known, token: &str, now: Duration) -> Option<&'a Entry> {
        let entry = known.tokens.get(&known.tokens.hasher().hash_one(token));
        entry.filter(|entry| {
            entry.token.is(token) && entry.expires_ms.load(Ordering::Relaxed) > milliseconds(now)
        })
    }

    pub(super) fn username(&self, token: &str, now: Duration) -> Option<Arc<str>> {
        Self::valid(&self.known.read(), token, now).map(|entry| Arc::clone(&entry.username))
    }

    pub(super) fn identity(&self, token: &str, revision: u64, now: Duration) -> Result<Identity> {
        let known = self.known.read();
        let entry = Self::valid(&known, token, now).ok_or(Error::InvalidAuthToken)?;
        let renewed_ms = milliseconds(now.saturating_add(self.ttl));
        // Avoids a write for each of many requests: they come from several cores.
        if entry.expires_ms.load(Ordering::Relaxed) < renewed_ms {
            entry.expires_ms.fetch_max(renewed_ms, Ordering::Relaxed);
        }
        Ok(Identity { username: Arc::clone(&entry.username), revision })
    }

    pub(super) fn assign(&self, token: &str, username: &str, now: Duration) {
        let expires_ms = AtomicU64::new(milliseconds(now.saturating_add(self.ttl)));
        let entry = Entry { token: Secret::new(token), username: username.into(), expires_ms };
        let mut known = self.known.write();
        if index(token).is_ok_and(|index| index > known.after) {
            let hash = known.tokens.hasher().hash_one(token);
            known.tokens.insert(hash, entry);
        }
    }

    pub(super) fn drop_user(&self, username: &str) {
        self.known.write().tokens.retain(|_, entry| *entry.username != *username);
    }

    pub(super) fn drop_all(&self) {
        self.known.write().tokens.clear();
    }

    pub(super) fn begin_after(&self, index: u64) {
        *self.known.write() = Known { tokens: HashMap::new(), after: index };
    }

    /// Checks under the read lock first, because usually no token has expired.
    pub(super) fn sweep(&self, now: Duration) {
        let now_ms = milliseconds(now);
        let is_over = |entry: &Entry| entry.expires_ms.load(Ordering::Relaxed) <= now_ms;
        if self.known.read().tokens.values().any(is_over) {
            self.known.write().tokens.retain(|_, entry| !is_over(entry));
        }
    }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The index of the log entry that created the token.
pub(super) fn index(token: &str) -> Result<u64> {
    let mut parts = token.split('.');
    let (Some(_), Some(index), None) = (parts.next(), parts.next(), parts.next()) else {
        return Err(Error::InvalidAuthToken);
    };
    index.parse().map_err(|_| Error::InvalidAuthToken)
}

pub(super) fn format(prefix: &str, index: u64) -> String {
    format!("{prefix}.{index}")
}

/// Random letters, uniformly distributed over the 52.
pub(super) fn prefix() -> Result<String> {
    let mut prefix = String::with_capacity(PREFIX_LETTERS);
    let mut bytes = [0; 2 * PREFIX_LETTERS];
    while prefix.len() < PREFIX_LETTERS {
        getrandom::fill(&mut bytes).map_err(|_| Error::Crypto("draw a random token"))?;
        // 208 is 4 × 52; greater values would make some letters more likely.
        let fair =
            bytes.iter().filter(|byte| **byte < 208).map(|byte| char::from(LETTERS[usize::from(*byte) % 52]));
        prefix.extend(fair.take(PREFIX_LETTERS - prefix.len()));
    }
    Ok(prefix)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn check(simple: &Simple, token: &str, now: u64, expected: Option<&str>) {
        let identity = simple.identity(token, 7, at(now)).ok();
        assert_eq!(identity.as_ref().map(|identity| &*identity.username), expected, "{token} at {now}");
        assert!(identity.is_none_or(|identity| identity.revision == 7));
    }

    fn simple() -> Simple {
        let simple = Simple::new(at(300));
        simple.assign("abc.1", "ann", at(0));
        simple.assign("abd.2", "bob", at(0));
        simple.assign("abe.3", "bob", at(0));
        simple
    }

    #[test]
    fn only_the_exact_token_identifies_its_user() {
        let simple = simple();
        check(&simple, "abc.1", 1, Some("ann"));
        check(&simple, "abd.2", 1, Some("bob"));
        for wrong in ["", ".", "abc.2", "abc", "abc.1 ", "ABC.1", "abc.01", "xbc.1"] {
            check(&simple, wrong, 1, None);
        }
    }

    /// One log entry can contain several logins.
    #[test]
    fn all_tokens_of_one_entry_are_valid() {
        let simple = simple();
        simple.assign("abf.3", "ann", at(0));
        check(&simple, "abe.3", 1, Some("bob"));
        check(&simple, "abf.3", 1, Some("ann"));
    }

    #[test]
    fn a_token_expires_after_its_last_use() {
        let simple = simple();
        check(&simple, "abc.1", 299, Some("ann"));
        check(&simple, "abc.1", 598, Some("ann"));
        assert_eq!(simple.username("abd.2", at(299)).as_deref(), Some("bob"));
        check(&simple, "abd.2", 300, None);
        simple.sweep(at(600));
        assert_eq!(simple.known.read().tokens.len(), 1);
        check(&simple, "abc.1", 898, None);
        simple.sweep(at(898));
        assert!(simple.known.read().tokens.is_empty());
    }

    #[test]
    fn the_tokens_of_a_deleted_user_are_dropped() {
        let simple = simple();
        simple.drop_user("bob");
        check(&simple, "abd.2", 1, None);
        check(&simple, "abe.3", 1, None);
        check(&simple, "abc.1", 1, Some("ann"));
        simple.drop_all();
        check(&simple, "abc.1", 1, None);
    }

    #[test]
    fn tokens_of_replayed_entries_are_ignored() {
        let simple = simple();
        simple.begin_after(2);
        for token in ["abc.1", "abd.2", "abe.3"] {
            check(&simple, token, 1, None);
            simple.assign(token, "ann", at(1));
        }
        check(&simple, "abd.2", 1, None);
        check(&simple, "abe.3", 1, Some("ann"));
    }

    #[test]
    fn a_token_contains_the_index_to_wait_for() {
        assert_eq!(index(&format(&prefix().unwrap(), 41)).unwrap(), 41);
        assert_eq!(index(".0").unwrap(), 0);
        for wrong in ["", "a", "a.", "a.b", "a.1.2", "a.-1", "a.18446744073709551616", "a.1.", "a. 1"] {
            assert!(matches!(index(wrong), Err(Error::InvalidAuthToken)), "{wrong:?}");
        }
    }

    #[test]
    fn a_prefix_is_16_random_letters() {
        let seen: BTreeSet<String> = (0..1000).map(|_| prefix().unwrap()).collect();
        assert_eq!(seen.len(), 1000);
        assert!(
            seen.iter().all(|one| one.len() == 16 && one.bytes().all(|letter| letter.is_ascii_alphabetic()))
        );
        let letters: BTreeSet<u8> = seen.iter().flat_map(|one| one.bytes()).collect();
        assert_eq!(letters.len(), 52, "every letter occurs");
    }
}
