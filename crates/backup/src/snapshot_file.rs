//! Reads single keys from a snapshot file, without a restore.
//!
//! The file has its records in the order of their revisions. One pass builds an index on disk, which maps each selected key
//! to its last record. So the memory does not grow with the file, and no value is copied to a temporary file.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::thread;

use api::mvccpb::KeyValue;
use backend::{Backend as _, DiskBackend, Table};
use boltdb::Reader;
use bytes::Bytes;
use mvcc::RangeOptions;
use prost::Message as _;
use snapshot::buckets::KEY;

use crate::{Error, Result, blocking};

/// The size at which a batch of the index is committed.
const BATCH_BYTES: usize = 1 << 20;

/// The newest values of some keys in a snapshot of etcd or etcd-rs.
#[derive(Debug)]
pub struct SnapshotFile {
    file: Reader<File>,
    index: DiskBackend,
    revision: i64,
}

impl SnapshotFile {
    /// Checks the file's hash, and indexes the keys that `selects` accepts. `temp_dir` is an empty directory that the caller
    /// deletes afterwards.
    ///
    /// # Errors
    /// The file is damaged, in use or no snapshot, or the index cannot be written.
    pub async fn open(
        path: PathBuf,
        skip_hash_check: bool,
        temp_dir: PathBuf,
        selects: impl Fn(&[u8]) -> bool + Send + 'static,
    ) -> Result<Self> {
        blocking(move || {
            thread::scope(|scope| {
                let hash = (!skip_hash_check).then(|| scope.spawn(|| datadir::check_snapshot_hash(&path)));
                let indexed = Self::index(&path, &temp_dir, selects);
                // A wrong hash explains any other error.
                hash.map(|hash| hash.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                    .transpose()?;
                indexed
            })
        })
        .await
    }

    fn index(path: &Path, temp_dir: &Path, selects: impl Fn(&[u8]) -> bool) -> Result<Self> {
        let file = File::open(path).map_err(Error::io(format!("open {}", path.display())))?;
        // etcd locks its database while it may change the pages.
        if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
            return Err(Error::Invalid(format!(
                "{} is in use; save a snapshot of its server",
                path.display()
            )));
        }
        let file = Reader::new(file)?;
        let (mut revision, _) = snapshot::compactions(&file)?;
        let index = DiskBackend::open(
            temp_dir,
            backend::Options { cache_bytes: 8 << 20, write_buffer_bytes: 16 << 20 },
        )?;
        let mut batch = index.begin();
        snapshot::each_in_bucket(&file, KEY, |record| {
            // A record's key is the main revision, `_`, the sub-revision, and `t` for a delete.
            let (main, rest) = record.key.split_first_chunk().ok_or_else(|| damaged(record.key))?;
            revision = revision.max(i64::from_be_bytes(*main));
            let key = RecordKey::decode(record.value).map_err(|_| damaged(record.key))?.key;
            match rest.len() {
                // `--bump-revision` writes records without a key.
                _ if key.is_empty() || !selects(&key) => {}
                9 => batch.put(Table::Index, &key, record.key),
                10 if rest.ends_with(b"t") => batch.delete(Table::Index, &key),
                _ => return Err(damaged(record.key)),
            }
            if batch.len_bytes() >= BATCH_BYTES {
                index.commit(std::mem::replace(&mut batch, index.begin()))?;
            }
            Ok(())
        })?;
        index.commit(batch)?;
        Ok(Self { file, index, revision })
    }

    /// The revision of the store when the file was saved.
    #[must_use]
    pub const fn revision(&self) -> i64 {
        self.revision
    }

    /// The selected keys of a range, up to its limit. The other options have no effect.
    ///
    /// # Errors
    /// The index cannot be read.
    pub fn keys(&self, range: &RangeOptions) -> Result<Vec<Bytes>> {
        let end = Some(&range.range_end[..]).filter(|end| *end != [0]);
        let mut entries = self.index.scan(Table::Index, &range.key, end)?;
        let mut keys = Vec::new();
        for _ in 0..range.limit {
            let Some((key, _)) = entries.next()? else { break };
            keys.push(Bytes::copy_from_slice(key));
        }
        Ok(keys)
    }

    /// A selected key with its value.
    ///
    /// # Errors
    /// The index or the file cannot be read.
    pub fn get(&self, key: &[u8]) -> Result<Option<KeyValue>> {
        let Some(place) = self.index.get(Table::Index, key)? else { return Ok(None) };
        let record = self.file.bucket(KEY)?.map(|bucket| bucket.get(&place)).transpose()?.flatten();
        let found = record.and_then(|record| KeyValue::decode(Bytes::from(record)).ok());
        // The file may have been overwritten meanwhile.
        found.filter(|found| found.key == key).map(Some).ok_or_else(|| damaged(&place))
    }
}

/// The first field of a `KeyValue`. Decoding it does not copy the value.
#[derive(prost::Message)]
struct RecordKey {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

fn damaged(place: &[u8]) -> Error {
    Error::Invalid(format!("the record {} of the snapshot is damaged", place.escape_ascii()))
}
