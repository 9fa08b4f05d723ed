//! A cache of verified passwords, as keyed hashes.
//!
//! A tag is an HMAC of the user's name, its stored hash and the password, under a random key of this process.
//! Because the stored hash is part of it, a changed password makes the old tags useless. Without the key a
//! tag does not help to find a password. Nor can a tag be guessed byte by byte from the time of a look-up:
//! the client does not know the tag of its guess.

use std::collections::HashSet;
use std::mem;

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;

use crate::{Error, Result};

/// Entries per generation, 32 bytes each. The cache keeps two generations.
const GENERATION: usize = 8192;

pub(super) type Tag = [u8; 32];

/// Computes tags with a random key.
pub(super) struct Tags(hmac::Key);

impl Tags {
    pub(super) fn new() -> Result<Self> {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new());
        key.map(Self).map_err(|_| Error::Crypto("draw a random key"))
    }

    /// The tag of these parts. Each is preceded by its length, so that different lists have different tags.
    pub(super) fn tag(&self, parts: &[&[u8]]) -> Tag {
        let mut context = hmac::Context::with_key(&self.0);
        for part in parts {
            context.update(&part.len().to_be_bytes());
            context.update(part);
        }
        let mut tag = Tag::default();
        tag.copy_from_slice(context.sign().as_ref());
        tag
    }
}

/// Recently verified passwords. When the newer generation is full, it replaces the older one.
#[derive(Default)]
pub(super) struct Verified {
    newer: HashSet<Tag>,
    older: HashSet<Tag>,
}

impl Verified {
    pub(super) fn contains(&self, tag: &Tag) -> bool {
        self.newer.contains(tag) || self.older.contains(tag)
    }

    pub(super) fn insert(&mut self, tag: Tag) {
        if self.newer.len() == GENERATION {
            self.older = mem::take(&mut self.newer);
        }
        self.newer.insert(tag);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_differ_if_any_part_differs() {
        let tags = Tags::new().unwrap();
        let lists: [&[&[u8]]; 6] = [
            &[b"ab", b"c", b"d"],
            &[b"a", b"bc", b"d"],
            &[b"a", b"b", b"cd"],
            &[b"", b"abc", b"d"],
            &[b"a", b"b", b"c"],
            &[b"ab"],
        ];
        let made = lists.map(|parts| tags.tag(parts));
        assert_eq!(made.iter().collect::<HashSet<_>>().len(), made.len());
        assert_eq!(tags.tag(lists[0]), made[0]);
        assert_ne!(Tags::new().unwrap().tag(lists[0]), made[0], "each process has its own key");
    }

    #[test]
    fn the_newest_entries_are_kept_and_memory_is_bounded() {
        let mut verified = Verified::default();
        let tag = |i: usize| {
            let mut tag = Tag::default();
            tag[..8].copy_from_slice(&i.to_be_bytes());
            tag
        };
        let all = 5 * GENERATION / 2;
        (0..all).for_each(|i| verified.insert(tag(i)));
        assert!(verified.contains(&tag(all - 1)) && verified.contains(&tag(all - GENERATION)));
        assert!(!verified.contains(&tag(0)));
        assert!(verified.newer.len() + verified.older.len() <= 2 * GENERATION);
    }
}
