//! A queue with priorities.
//!
//! The key of an item is `NAME/PRIORITY/NUMBER`, both with leading zeros, so that the first key is the next
//! item. The number is one more than the last one of the same priority. An empty key `__NAME/PRIORITY`, which
//! is written with each item, makes a transaction fail if another client has added one meanwhile. An
//! item that was put back has the key `NAME/PRIORITY/NUMBER-TIME`.

use bytes::Bytes;

use super::queue::take;
use crate::{Client, Compare, Put, Result, SortOrder, SortTarget, Txn};

impl Client {
    /// The priority queue with this name.
    #[must_use]
    pub fn priority_queue(&self, name: impl Into<Bytes>) -> PriorityQueue {
        PriorityQueue { client: self.clone(), name: name.into() }
    }
}

/// A [`Queue`](super::Queue) in which items with a lower number come first.
#[derive(Clone, Debug)]
pub struct PriorityQueue {
    client: Client,
    name: Bytes,
}

impl PriorityQueue {
    /// Adds an item after those with the same priority. 0 comes first.
    ///
    /// # Cancel safety
    /// Not cancel safe: the item may have been added, or may be added shortly after.
    ///
    /// # Errors
    /// As [`Queue::enqueue`](super::Queue::enqueue).
    pub async fn enqueue(&self, value: impl Into<Bytes>, priority: u16) -> Result<()> {
        let value = value.into();
        let prefix = [&self.name[..], format!("/{priority:05}").as_bytes()].concat();
        let below = |end: &str| Bytes::from([&prefix[..], end.as_bytes()].concat());
        let guard = Bytes::from([b"__", &prefix[..]].concat());
        loop {
            // The keys that continue with a digit; `:` follows `9`.
            let last = self.client.get(below("/0")).range_end(below("/:")).keys_only().limit(1);
            let last = last.sort(SortTarget::Key, SortOrder::Descend).await?;
            let next = last.kvs.first().map_or(0, |kv| number(&kv.key[prefix.len() + 1..]) + 1);
            let revision = last.header.map_or(0, |header| header.revision);
            let unchanged = Compare::mod_revision(guard.clone()).less(revision + 1);
            let added =
                [Put::new(guard.clone(), ""), Put::new(below(&format!("/{next:016}")), value.clone())];
            if self.client.txn(Txn::new().when([unchanged]).then(added)).await?.succeeded {
                return Ok(());
            }
        }
    }

    /// Removes the first item and returns it. Waits while the queue is empty.
    ///
    /// # Cancel safety
    /// Cancel safe: if the dropped call has removed an item, a background task puts it back, with its priority and
    /// its number.
    ///
    /// # Errors
    /// As [`Queue::dequeue`](super::Queue::dequeue).
    pub async fn dequeue(&self) -> Result<Bytes> {
        take(&self.client, [&self.name[..], b"/"].concat().into(), SortTarget::Key).await
    }
}

/// The digits at the start of the text as a number.
fn number(text: &[u8]) -> u64 {
    let digits = text.iter().take_while(|byte| byte.is_ascii_digit());
    digits.fold(0_u64, |number, digit| number.saturating_mul(10).saturating_add(u64::from(digit - b'0')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_ends_at_the_first_character_that_is_no_digit() {
        assert_eq!(number(b"0000000000000042"), 42);
        assert_eq!(number(b"7/x"), 7);
        assert_eq!(number(b""), 0);
        assert_eq!(number(&[b'9'; 40]), u64::MAX);
    }
}
