//! Reads a range in chunks.
//!
//! The first chunk has ten keys; the number of keys in later chunks adapts to the size of the previous one,
//! as in etcd.
//!
//! The caller may pause between chunks for any time, so the stream holds no index and no files between them.
//! It reads a chunk from the index in memory if that still has the stream's revision, otherwise from the
//! history on disk.

use bytes::Bytes;

use crate::options::count;
use crate::range::{self, Entry};
use crate::read::{Committed, ReadTxn, Reader, asked_revision};
use crate::value_cache::LiveRead;
use crate::{RangeOptions, Result, key_value};

const FIRST_CHUNK_KEYS: usize = 10;

/// A range at one revision, read in chunks.
#[derive(Debug)]
pub struct RangeStream {
    reader: Reader,
    /// The remaining request: it starts at the next key, at the stream's revision.
    options: RangeOptions,
    read: LiveRead,
    /// The store's revision when the stream was opened.
    opened_at: i64,
    /// The number of keys in the whole range, if the index in memory had that revision; counting them on disk
    /// takes a scan.
    keys: Option<usize>,
    chunk_bytes: usize,
    chunk_keys: usize,
    sent: usize,
    ended: bool,
}

/// A chunk of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The store's revision when the stream was opened.
    pub revision: i64,
    /// The keys, each an encoded `mvccpb.KeyValue`.
    pub kvs: Vec<Bytes>,
    /// In the last chunk: whether the limit excluded any keys.
    pub more: bool,
    /// In the last chunk: the number of keys in the range, ignoring the limit.
    pub count: i64,
    /// Whether this is the last chunk.
    pub last: bool,
}

impl Chunk {
    /// Decodes the keys.
    ///
    /// # Errors
    /// A stored record is corrupt.
    pub fn key_values(&self) -> Result<Vec<crate::KeyValue>> {
        self.kvs.iter().map(key_value::to_message).collect()
    }
}

/// The messages of some keys, and the key after them.
type Taken = (Vec<Bytes>, Option<Bytes>);

impl RangeStream {
    pub(crate) fn open(reader: Reader, mut options: RangeOptions, chunk_bytes: usize) -> Result<Self> {
        let txn = reader.read();
        let opened_at = txn.revision();
        let revision = asked_revision(options.revision, opened_at, &txn.shared)?;
        let read = txn.shared.live_read(&txn.view.tree, &options, revision);
        options.revision = revision;
        let keys = txn.tree_at(options.revision).map(|tree| range::ranks(&tree, options.span()).len());
        let chunk_keys = FIRST_CHUNK_KEYS;
        Ok(Self { reader, options, read, opened_at, keys, chunk_bytes, chunk_keys, sent: 0, ended: false })
    }

    /// Returns the next chunk; after the [last](Chunk::last) one, empty chunks.
    ///
    /// # Errors
    /// [`Error::Compacted`](crate::Error::Compacted) if the stream's revision has been compacted; otherwise
    /// the backend failed or is corrupt.
    pub fn next_chunk(&mut self) -> Result<Chunk> {
        let txn = self.reader.read();
        asked_revision(self.options.revision, txn.revision(), &txn.shared)?;
        if self.options.count_only || self.ended {
            let rest = if self.ended { 0 } else { self.rest(&txn)? };
            return Ok(self.chunk(Vec::new(), Some(rest)));
        }
        let wanted = self.chunk_keys.min(self.options.returned_max() - self.sent);
        let (kvs, next) = self.take(&txn, wanted)?;
        self.sent += kvs.len();
        let rest = match next {
            None => Some(0),
            Some(key) => {
                self.options.key = key;
                if self.sent == self.options.returned_max() { Some(self.rest(&txn)?) } else { None }
            }
        };
        self.adapt(kvs.iter().map(Bytes::len).sum());
        Ok(self.chunk(kvs, rest))
    }

    /// Builds a chunk. `rest`, the number of keys after it, is known only for the last chunk.
    fn chunk(&mut self, kvs: Vec<Bytes>, rest: Option<usize>) -> Chunk {
        self.ended = rest.is_some();
        let more = !self.options.count_only && rest.is_some_and(|rest| rest > 0);
        let count = rest.map_or(0, |rest| count(self.sent + rest));
        Chunk { revision: self.opened_at, kvs, more, count, last: self.ended }
    }

    fn adapt(&mut self, bytes: usize) {
        if bytes < self.chunk_bytes / 2 {
            self.chunk_keys = self.chunk_keys.saturating_mul(2);
        } else if bytes > self.chunk_bytes.saturating_mul(2) {
            self.chunk_keys = (self.chunk_keys / 2).max(1);
        }
    }

    /// Reads the next keys, at most `wanted`.
    fn take(&self, txn: &ReadTxn, wanted: usize) -> Result<Taken> {
        let span = self.options.span();
        let looked_at = wanted.saturating_add(1);
        match txn.tree_at(self.options.revision) {
            Some(tree) => {
                let ranks = range::ranks(&tree, span);
                let entries = tree.iter(ranks.start).take(looked_at.min(ranks.len())).collect();
                self.cut(txn, entries, wanted)
            }
            None => {
                let entries = txn.shared.keys_at(span, self.options.revision, looked_at)?;
                self.cut(txn, entries, wanted)
            }
        }
    }

    fn cut<E: Entry>(&self, txn: &ReadTxn, mut entries: Vec<E>, wanted: usize) -> Result<Taken> {
        let next = if entries.len() > wanted { entries.pop() } else { None };
        let next = next.map(|entry| Bytes::copy_from_slice(entry.key(&mut E::Buffer::default())));
        if self.options.keys_only {
            return Ok((range::only_keys(&entries), next));
        }
        let messages = Committed { shared: &txn.shared, read: self.read };
        Ok((range::fetch(&entries, &messages)?, next))
    }

    /// The number of keys not yet returned.
    fn rest(&self, txn: &ReadTxn) -> Result<usize> {
        match self.keys {
            Some(keys) => Ok(keys.saturating_sub(self.sent)),
            None => txn.shared.count_at(self.options.span(), self.options.revision),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::LeaseId;
    use backend::{Backend as _, MemBackend};

    use super::*;
    use crate::Store;
    use crate::key_value::KeyValue;

    /// A client that stopped reading once kept the whole old index in memory, and after the installation of a
    /// snapshot also the old state's files.
    #[test]
    fn a_paused_stream_holds_no_old_state() {
        let backend = Arc::new(MemBackend::forgetful());
        let mut store = Store::open(backend.clone()).unwrap();
        let mut txn = store.write();
        for key in 0..100_u8 {
            txn.put(vec![key].into(), "old".into(), LeaseId::NONE).unwrap();
        }
        txn.commit().unwrap();
        let open = |limit| {
            let options = RangeOptions { limit, ..RangeOptions::new("", "\0") };
            store.reader().stream(options, 1 << 20).unwrap()
        };
        let mut stream = open(0);
        let mut limited = open(15);
        let mut kvs = stream.next_chunk().unwrap().kvs;
        assert_eq!(limited.next_chunk().unwrap().kvs, kvs);

        let index = Arc::downgrade(&store.shared.view.load_full());
        let mut txn = store.write();
        txn.delete_range(&"".into(), &"\0".into()).unwrap();
        txn.commit().unwrap();
        assert!(index.upgrade().is_none());
        kvs.extend(stream.next_chunk().unwrap().kvs);
        let last = limited.next_chunk().unwrap();
        assert_eq!((last.kvs.len(), last.count, last.more), (5, 100, true));

        backend.flush().unwrap();
        store.replace(Store::open(Arc::new(backend.crash())).unwrap());
        let files = Arc::downgrade(&backend);
        drop(backend);
        assert!(files.upgrade().is_none());

        let last = loop {
            let chunk = stream.next_chunk().unwrap();
            kvs.extend_from_slice(&chunk.kvs);
            if chunk.last {
                break chunk;
            }
        };
        assert_eq!((last.revision, last.count, last.more), (2, 100, false));
        let keys: Vec<u8> = kvs.iter().map(|kv| KeyValue::decode(kv).unwrap().key[0]).collect();
        assert!(keys.into_iter().eq(0..100), "the stream continues at its revision on the new store");
    }
}
