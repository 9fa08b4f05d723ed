//! Keys that are followed: a copy in memory that is updated with every change.

use std::collections::BTreeMap;

use api::etcdserverpb::WatchResponse;
use api::mvccpb::KeyValue;
use api::mvccpb::event::EventType;
use bytes::Bytes;

use crate::{Client, Error, Pages, Result, WatchStream};

/// The number of keys in the first page.
const PAGE: u32 = 1000;

impl Client {
    /// Reads all keys with this prefix, and follows their changes.
    ///
    /// # Cancel safety
    /// Cancel safe.
    ///
    /// # Errors
    /// Any of [`Error`].
    pub async fn mirror(&self, prefix: impl Into<Bytes>) -> Result<Mirror> {
        let mut mirror = Mirror {
            client: self.clone(),
            prefix: prefix.into(),
            keys: BTreeMap::new(),
            revision: 0,
            events: None,
        };
        mirror.read().await?;
        Ok(mirror)
    }
}

/// The current keys with a prefix, as of one revision. [`changed`](Self::changed) updates them.
#[derive(Debug)]
pub struct Mirror {
    client: Client,
    prefix: Bytes,
    keys: BTreeMap<Bytes, KeyValue>,
    revision: i64,
    /// The changes after `revision`; `None` if the keys must be read again.
    events: Option<WatchStream>,
}

impl Mirror {
    /// The keys with their values, in order.
    #[must_use]
    pub fn keys(&self) -> &BTreeMap<Bytes, KeyValue> {
        &self.keys
    }

    /// The value of a key.
    #[must_use]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&Bytes> {
        self.keys.get(key.as_ref()).map(|kv| &kv.value)
    }

    /// The revision of the keys.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Waits for the next change and applies it. Changes of one revision are applied together. Several
    /// revisions may be applied at once if the caller is slow.
    ///
    /// This survives broken connections. If the history was compacted meanwhile, the keys are read again.
    ///
    /// # Cancel safety
    /// Cancel safe: no change is lost.
    ///
    /// # Errors
    /// Any of [`Error`]. The keys remain as they were; call this again to go on.
    pub async fn changed(&mut self) -> Result<()> {
        loop {
            let Some(events) = &mut self.events else {
                if self.read().await? {
                    return Ok(());
                }
                continue;
            };
            match events.next().await.unwrap_or(Err(Error::Closed)) {
                Ok(response) => {
                    if self.apply(response) {
                        return Ok(());
                    }
                }
                Err(error) => {
                    self.events = None;
                    if error.compact_revision().is_none() {
                        return Err(error);
                    }
                }
            }
        }
    }

    /// Reads all keys and watches them from there. Returns whether they have changed.
    async fn read(&mut self) -> Result<bool> {
        loop {
            match self.try_read().await {
                // The revision was compacted between two requests.
                Err(error) if error.is(api::status::COMPACTED) => {}
                outcome => return outcome,
            }
        }
    }

    async fn try_read(&mut self) -> Result<bool> {
        let mut pages =
            self.client.get(self.prefix.clone()).prefix().pages(PAGE).byte_budget(Pages::BYTE_BUDGET);
        let mut keys = BTreeMap::new();
        let mut revision = 0;
        while let Some(page) = pages.next().await? {
            if revision == 0 {
                revision = page.header.map_or(0, |header| header.revision);
            }
            keys.extend(page.kvs.into_iter().map(|kv| (kv.key.clone(), kv)));
        }
        let watch = self.client.watch(self.prefix.clone()).prefix().start_revision(revision + 1);
        self.events = Some(watch.await?);
        let changed = keys != self.keys;
        self.keys = keys;
        self.revision = revision;
        Ok(changed)
    }

    /// Applies the events of a response. Returns whether there were any.
    fn apply(&mut self, response: WatchResponse) -> bool {
        let changed = !response.events.is_empty();
        for event in response.events {
            let is_put = event.r#type() == EventType::Put;
            let Some(kv) = event.kv else { continue };
            self.revision = kv.mod_revision;
            if is_put {
                self.keys.insert(kv.key.clone(), kv);
            } else {
                self.keys.remove(&kv.key);
            }
        }
        changed
    }
}
