//! The keys and values of a large store. A key is computed from its number, so the client's memory does not grow.

use std::collections::HashSet;
use std::iter;
use std::ops::Range;

use anyhow::Result;
use api::etcdserverpb as pb;
use bytes::Bytes;
use futures_util::{TryStreamExt, stream};

use crate::bulk_client::BulkClient;
use crate::messages::{self, RANGE, TXN, framed};

/// The prefix of all keys.
pub(crate) const ALL: &str = "/registry/";
/// The prefix of the last fifth of the keys.
pub(crate) const FIFTH: &str = "/registry/secrets/";
pub(crate) const KEY_BYTES: usize = 62;
/// The size of a small value.
pub(crate) const SMALL: usize = 128;
/// The size of a large value.
pub(crate) const OBJECT: usize = 8000;

const KEYS_PER_NAMESPACE: u64 = 1400;
const KEYS_PER_WORKLOAD: u64 = 8;
const WORDS: [&str; 16] = [
    "alerts", "backup", "canary", "coupon", "docker", "engine", "fluent", "global", "import", "kernel",
    "loader", "mailer", "notify", "portal", "router", "upload",
];
const DISTINCT_VALUES: usize = 4093;
/// etcd's limit for the operations of a transaction.
const TXN_PUTS: usize = 128;
const TXN_BYTES: usize = 256_000;
const IN_FLIGHT: usize = 8;

/// Keys like those of Kubernetes, with values that LZ4 halves.
#[derive(Debug)]
pub(crate) struct DataSet {
    pub(crate) keys: u64,
    pub(crate) value_bytes: usize,
    /// Whether the names within a namespace are random digits.
    pub(crate) has_random_names: bool,
    pub(crate) lease: i64,
    values: Bytes,
}

impl DataSet {
    /// A set with ordinary names and no lease.
    pub(crate) fn new(keys: u64, value_bytes: usize) -> Self {
        let values = messages::object_of(1, DISTINCT_VALUES * value_bytes);
        Self { keys, value_bytes, has_random_names: false, lease: 0, values }
    }

    /// The prefix of the namespace that has the key with this number.
    pub(crate) fn namespace(&self, number: u64) -> String {
        let kind = if number < self.keys - self.keys / 5 { "pods/shop" } else { "secrets/s" };
        format!("{ALL}{kind}{:05}/", number / KEYS_PER_NAMESPACE)
    }

    /// The key with this number.
    pub(crate) fn key(&self, number: u64) -> Bytes {
        // An odd factor gives each key of a namespace its own suffix.
        let namespace = self.namespace(number);
        let suffix = (number * 0x9_e377) & 0xf_ffff;
        if self.has_random_names {
            let high = scramble(number);
            let low = scramble(!number);
            return format!("{namespace}{high:016x}{low:016x}{suffix:05x}").into();
        }
        let workload = scramble(number / KEYS_PER_WORKLOAD);
        let word = |at: usize| WORDS[usize::from(workload.to_le_bytes()[at]) % WORDS.len()];
        let a = word(0);
        let b = word(1);
        let c = word(2);
        let hash = workload >> 24;
        format!("{namespace}{a}-{b}-{c}-{hash:010x}-{suffix:05x}").into()
    }

    /// A part of a sequence that visits all key numbers in a scattered order, and then repeats.
    pub(crate) fn scattered(&self, part: Range<u64>) -> impl Iterator<Item = u64> {
        const PRIME: u64 = 2_654_435_761;
        part.map(|position| position % self.keys * PRIME % self.keys)
    }

    /// A key number at random. Unlike [`scattered`](Self::scattered) updates, random ones leave live values in every file.
    pub(crate) const fn random(&self, seed: u64) -> u64 {
        scramble(seed) % self.keys
    }

    /// Puts the keys with these numbers, in transactions.
    pub(crate) async fn put(&self, client: &BulkClient, numbers: impl Iterator<Item = u64>) -> Result<()> {
        let mut puts =
            numbers.zip(self.values.chunks_exact(self.value_bytes).cycle()).map(|(number, value)| {
                let put = pb::PutRequest {
                    lease: self.lease,
                    ..messages::put(self.key(number), self.values.slice_ref(value))
                };
                (number, pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) })
            });
        let txns = iter::from_fn(|| {
            // A transaction may put a key only once.
            let mut seen = HashSet::new();
            let distinct = puts.by_ref().filter_map(|(number, put)| seen.insert(number).then_some(put));
            let success: Vec<_> = distinct.take(TXN_PUTS.min(TXN_BYTES / self.value_bytes)).collect();
            (!success.is_empty()).then(|| Ok(framed(&pb::TxnRequest { success, ..Default::default() })))
        });
        stream::iter(txns).try_for_each_concurrent(IN_FLIGHT, |txn| client.insist(TXN, txn)).await
    }

    /// Reads the keys with these numbers, each in its own request.
    pub(crate) async fn get(&self, client: &BulkClient, numbers: impl Iterator<Item = u64>) -> Result<()> {
        let gets = numbers.map(|number| Ok(framed(&messages::get(self.key(number), false))));
        stream::iter(gets).try_for_each_concurrent(IN_FLIGHT, |get| client.insist(RANGE, get)).await
    }

    /// Reads eight first pages of a list, and updates one key in 200 after each page.
    pub(crate) async fn pages_amid_updates(&self, client: &BulkClient) -> Result<()> {
        let updates = self.keys / 200;
        for round in 0..8 {
            client.insist(RANGE, framed(&first_page(500))).await?;
            self.put(client, self.scattered(round * updates..(round + 1) * updates)).await?;
        }
        Ok(())
    }
}

/// The first page of all keys. A limit of 0 lists them all.
pub(crate) fn first_page(limit: i64) -> pb::RangeRequest {
    pb::RangeRequest { limit, count_only: false, ..messages::count(ALL) }
}

const fn scramble(number: u64) -> u64 {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    let once = number.wrapping_mul(ODD);
    let twice = (once ^ (once >> 32)).wrapping_mul(ODD);
    twice ^ (twice >> 32)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn keys_are_distinct_and_equally_long_and_a_fifth_has_its_own_prefix() {
        for has_random_names in [false, true] {
            let set = DataSet { has_random_names, ..DataSet::new(5000, SMALL) };
            let keys: BTreeSet<_> = set.scattered(7..5007).map(|number| set.key(number)).collect();
            assert_eq!(keys.iter().filter(|key| key.len() == KEY_BYTES).count(), 5000);
            assert_eq!(keys.iter().filter(|key| key.starts_with(FIFTH.as_bytes())).count(), 1000);
        }
    }
}
