//! Reads the keys with a prefix at one revision.
//!
//! etcd counts the whole remaining range for each page, so pages grow for as long as they stay small in memory.

use api::mvccpb::KeyValue;
use client::{Client, Get};
use mvcc::RangeOptions;

use super::Session;

const FIRST_KEYS: usize = 32;
const KEYS_MAX: usize = 20_000;
const PAGE_BYTES: usize = 8 << 20;

pub(super) struct KeyScan<'a> {
    session: &'a Session,
    client: &'a Client,
    /// The first key of the next page; `None` at the end.
    from: Option<Vec<u8>>,
    end: Vec<u8>,
    limit: usize,
    /// With 0, the next page sets it to the current one.
    revision: i64,
}

impl<'a> KeyScan<'a> {
    pub(super) fn new(session: &'a Session, client: &'a Client, prefix: &[u8], revision: i64) -> Self {
        let RangeOptions { key, range_end, .. } = RangeOptions::prefix(prefix.to_vec());
        let from = Some(if key.is_empty() { vec![0] } else { key.into() });
        Self { session, client, from, end: range_end.into(), limit: FIRST_KEYS, revision }
    }

    pub(super) async fn next(&mut self) -> client::Result<Option<Vec<KeyValue>>> {
        let Some(from) = self.from.take() else { return Ok(None) };
        let limit = i64::try_from(self.limit).expect("a page is small");
        let get = Get::new(from).range_end(self.end.clone()).revision(self.revision).limit(limit);
        let page = self.session.while_responding(self.client, "reading", get.on(self.client)).await?;
        if self.revision == 0 {
            self.revision = page.header.map_or(0, |header| header.revision);
        }
        self.from = page.kvs.last().filter(|_| page.more).map(|last| [&last.key[..], &[0]].concat());
        let bytes: usize = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        self.limit = (PAGE_BYTES / bytes.div_ceil(self.limit).max(1)).clamp(1, KEYS_MAX.min(2 * self.limit));
        Ok(Some(page.kvs))
    }
}
