//! Export and import of a keyspace in etcd's format.
//!
//! etcd's file has one bucket, `key`, with one record per change. The record's key is the revision, with a
//! mark for deletes; its value is the same message that we store. So an export is one scan of the `rev`
//! table. An imported record does not name the change that it supersedes, and there is no `index`. The index
//! entry is computed from each record, and [`live`](self::live) finds the superseded change.

mod live;
mod sizes;

use self::live::Live;
pub use self::sizes::ExportSizes;
use crate::history::corrupt_record;
use crate::key_value::KeyValue;
use crate::meta::{Saved, State};
use crate::record::{self, Predecessor, Record};
use crate::{Error, KeyMeta, Result, Revision, index_entry};
use api::LeaseId;
use backend::{Backend, Cursor, ReadTx, Table, WriteTx};

/// An import loads a batch when it reaches this size. Each becomes a file, and a member keeps only some hundred files open.
const BATCH_BYTES: usize = 32 << 20;

/// All changes of a keyspace as etcd's records, in order, and its compacted revisions.
pub struct Export<'a> {
    records: Box<dyn Cursor + 'a>,
    key: Vec<u8>,
    /// The last scheduled compaction, −1 for none.
    pub scheduled: i64,
    /// The last finished compaction, −1 for none.
    pub finished: i64,
    revision: i64,
}

impl std::fmt::Debug for Export<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Export").field("scheduled", &self.scheduled).finish_non_exhaustive()
    }
}

impl<'a> Export<'a> {
    /// Exports the state in `view`.
    ///
    /// # Errors
    /// The backend failed or is corrupt.
    pub fn new(view: &'a dyn ReadTx) -> Result<Self> {
        let State { revision, scheduled, .. } = State::load_from(view)?;
        let finished = Saved::load_from(view)?.finished;
        // The tombstones of an unfinished commit may follow.
        let end = Revision::new(revision.saturating_add(1), 0).to_bytes();
        Ok(Self {
            records: view.scan(Table::Rev, &[], Some(&end))?,
            key: Vec::new(),
            scheduled,
            finished,
            revision,
        })
    }

    /// The revision of the store. It may be above the last record's revision, as after an import of some keys.
    #[must_use]
    pub const fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the next record: etcd's key for the revision, and the encoded `mvccpb.KeyValue`.
    ///
    /// # Errors
    /// The backend failed or is corrupt.
    pub fn next_record(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        let Some((key, value)) = self.records.next()? else { return Ok(None) };
        let revision = Revision::from_bytes(key).ok_or_else(|| corrupt_record(key))?;
        let record = Record::decode(value).ok_or_else(|| corrupt_record(key))?;
        self.key.clear();
        if record.tombstone {
            self.key.extend_from_slice(&revision.etcd_tombstone_key());
        } else {
            self.key.extend_from_slice(&revision.etcd_key());
        }
        Ok(Some((&self.key, record.kv)))
    }
}

/// A record's revision, whether it is a tombstone, its message, and its entry in the index.
type Decoded<'a> = (Revision, bool, KeyValue<'a>, Vec<u8>);

/// Fills an empty keyspace with etcd's records, using bounded memory.
#[derive(Debug)]
pub struct Import<'a> {
    backend: &'a dyn Backend,
    tx: WriteTx,
    live: Live,
    /// The last scheduled compaction, −1 for none.
    scheduled: i64,
    /// The last finished compaction, −1 for none.
    finished: i64,
    last: Revision,
    written: u64,
    keys: usize,
    batch_bytes: usize,
}

/// The result of an import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Imported {
    /// The store's revision.
    pub revision: i64,
    /// The number of live keys.
    pub keys: usize,
}

impl<'a> Import<'a> {
    /// Starts an import into a backend whose keyspace is empty. `scheduled` and `finished` are the last
    /// scheduled and the last finished compaction of the imported history, −1 for none. The keyspace is
    /// incomplete until [`finish`](Self::finish) succeeds.
    #[must_use]
    pub fn new(backend: &'a dyn Backend, scheduled: i64, finished: i64) -> Self {
        let tx = backend.begin();
        let live = Live::default();
        let last = Revision::default();
        Self { backend, tx, live, scheduled, finished, last, written: 0, keys: 0, batch_bytes: BATCH_BYTES }
    }

    /// Writes files of this size.
    #[doc(hidden)]
    #[must_use]
    pub fn with_batch_bytes(self, batch_bytes: usize) -> Self {
        Self { batch_bytes, ..self }
    }

    /// Adds the next record: etcd's key for the revision, and the encoded `mvccpb.KeyValue`.
    ///
    /// # Errors
    /// The record is invalid, or its revision is not greater than the previous record's; or the backend
    /// failed.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.add_if(key, value, |_, _| true)
    }

    /// Like [`add`](Self::add), if `keeps` accepts the record's key and lease. It must accept all records of a key or none.
    /// The store's revision is the same either way.
    ///
    /// # Errors
    /// As [`add`](Self::add).
    pub fn add_if(
        &mut self,
        key: &[u8],
        value: &[u8],
        keeps: impl FnOnce(&[u8], LeaseId) -> bool,
    ) -> Result<()> {
        let Some((revision, tombstone, kv, entry)) = self.decode(key, value, keeps)? else { return Ok(()) };
        let mut place = Vec::new();
        index_entry::encode_entry(kv.key, revision, &mut place);
        // The first put of a key supersedes nothing, and a compaction keeps only one record of a key.
        let may_supersede = revision.main() > self.finished && (tombstone || kv.version > 1);
        let put = (!tombstone).then(|| Predecessor { revision, len: kv.encoded_len() as u64 });
        let predecessor = self.live.replace(self.backend, kv.key, put, may_supersede)?;
        let (record, kv_at) = record::encode(&kv, tombstone, predecessor);
        self.keys += usize::from(!tombstone);
        self.keys = self.keys.saturating_sub(usize::from(predecessor.is_some()));
        self.written = self.written.saturating_add(record::accounted(record.len() - kv_at));
        self.tx.put_shared(Table::Rev, &revision.to_bytes(), record);
        self.tx.put(Table::Index, &place, &entry);
        if self.tx.len_bytes() >= self.batch_bytes {
            self.commit()?;
        }
        Ok(())
    }

    /// Fails for the records that [`add`](Self::add) rejects, but stores nothing.
    ///
    /// # Errors
    /// As [`add`](Self::add).
    pub fn check(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.decode(key, value, |_, _| true).map(drop)
    }

    /// `None` for a record that changes no key, or that `keeps` rejects.
    fn decode<'v>(
        &mut self,
        key: &[u8],
        value: &'v [u8],
        keeps: impl FnOnce(&[u8], LeaseId) -> bool,
    ) -> Result<Option<Decoded<'v>>> {
        let (revision, tombstone) =
            parse_key(key).ok_or_else(|| corrupt(key, "the key is not a revision"))?;
        if revision <= self.last {
            return Err(corrupt(key, "its revision is not greater than the previous record's"));
        }
        self.last = revision;
        if value.is_empty() && !tombstone {
            // etcd's `--bump-revision` writes such records to raise the revision; they change no key.
            return Ok(None);
        }
        let kv = KeyValue::decode(value).filter(|kv| kv.encoded_len() == value.len());
        let kv = kv.ok_or_else(|| corrupt(key, "the value is not a KeyValue message"))?;
        if !keeps(kv.key, LeaseId::new(kv.lease)) {
            return Ok(None);
        }
        let mut entry = Vec::new();
        if tombstone {
            index_entry::encode_tombstone(&mut entry);
        } else {
            let meta = KeyMeta {
                create_revision: kv.create_revision,
                mod_revision: revision,
                version: kv.version,
                lease: LeaseId::new(kv.lease),
                value_size: kv.value.len(),
            };
            index_entry::encode_put(&meta, &mut entry);
            if kv.mod_revision != revision.main() || index_entry::decode_value(&entry, revision).is_none() {
                return Err(corrupt(key, "the KeyValue message has impossible revisions or versions"));
            }
        }
        Ok(Some((revision, tombstone, kv, entry)))
    }

    fn commit(&mut self) -> Result<()> {
        self.backend.load(std::mem::replace(&mut self.tx, self.backend.begin()))?;
        self.live.committed();
        Ok(())
    }

    /// Completes the import. `bump` raises the revision by that number and compacts everything below the new
    /// revision. Clients that have seen later revisions of the original cluster then cannot mistake new
    /// changes for those they know.
    ///
    /// # Errors
    /// The revisions contradict each other, or `bump` is negative or too large; or the backend failed.
    pub fn finish(mut self, bump: Option<i64>) -> Result<Imported> {
        let scheduled = self.scheduled;
        let finished = self.finished;
        let reached = self.last.main().max(scheduled).max(finished).max(1);
        let corrupt = |what: &str| Error::corrupt(Table::Meta, &[], what);
        let (revision, scheduled) = match bump {
            None => (reached, scheduled),
            Some(bump) => {
                let raised = reached.checked_add(bump).filter(|raised| *raised >= reached);
                let raised = raised.ok_or_else(|| corrupt("the raised revision is out of range"))?;
                (raised, raised)
            }
        };
        // Larger revisions would leave no room for later requests.
        if !(1..=i64::MAX / 2).contains(&revision) || finished > scheduled {
            return Err(corrupt("the store's revision and its last compactions contradict each other"));
        }
        self.commit()?;
        State { revision, scheduled, written: self.written }.store(&mut self.tx);
        Saved { finished, target: finished, position: Revision::default(), deleted: 0 }.store(&mut self.tx);
        self.backend.commit(self.tx)?;
        Ok(Imported { revision, keys: self.keys })
    }
}

/// Raises the revision of a keyspace that no [`Store`](crate::Store) has open, so that its next change gets a
/// revision above this one. Does nothing if it would already.
///
/// # Errors
/// The backend failed or is corrupt.
pub fn raise_revision(backend: &dyn Backend, revision: i64) -> Result<()> {
    let state = State::load(backend)?;
    if state.revision < revision {
        let mut tx = backend.begin();
        State { revision, ..state }.store(&mut tx);
        backend.commit(tx)?;
    }
    Ok(())
}

/// Decodes etcd's key for a revision: main, `_`, sub, and a final `t` for a delete.
fn parse_key(key: &[u8]) -> Option<(Revision, bool)> {
    let (key, tombstone) = match key {
        [key @ .., b't'] if key.len() == 17 => (key, true),
        key => (key, false),
    };
    let bytes: &[u8; 17] = key.try_into().ok()?;
    let mut plain = [0; Revision::LEN];
    plain[..8].copy_from_slice(&bytes[..8]);
    plain[8..].copy_from_slice(&bytes[9..]);
    let revision = Revision::from_bytes(&plain).filter(|_| bytes[8] == b'_')?;
    u32::try_from(revision.sub()).ok()?;
    Some((revision, tombstone))
}

fn corrupt(key: &[u8], detail: &str) -> Error {
    Error::corrupt(Table::Rev, key, detail)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use backend::MemBackend;
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::{RangeOptions, Store};

    type Records = Vec<(Vec<u8>, Vec<u8>)>;

    fn export(backend: &dyn Backend) -> (Records, i64, i64) {
        let view = backend.read().unwrap();
        let mut export = Export::new(&*view).unwrap();
        let mut records = Records::new();
        while let Some((key, value)) = export.next_record().unwrap() {
            records.push((key.to_vec(), value.to_vec()));
        }
        check_sizes(&*view, &records);
        (records, export.scheduled, export.finished)
    }

    fn check_sizes(view: &dyn ReadTx, records: &Records) {
        let mut sizes = ExportSizes::new(view).unwrap();
        let mut indexed: Vec<_> = std::iter::from_fn(|| sizes.next_lengths().unwrap()).collect();
        let mut exported: Vec<_> = records.iter().map(|(key, value)| (key.len(), value.len())).collect();
        indexed.sort_unstable();
        exported.sort_unstable();
        assert_eq!(indexed, exported);
    }

    fn import(
        records: &Records,
        (scheduled, finished): (i64, i64),
        bump: Option<i64>,
        forgetful: bool,
    ) -> Result<Arc<MemBackend>> {
        let backend = Arc::new(MemBackend::new());
        let mut import = Import::new(&*backend, scheduled, finished);
        if forgetful {
            import.live = Live::with_room(0);
        }
        for (key, value) in records {
            import.add(key, value)?;
            if forgetful {
                import.commit()?;
            }
        }
        import.finish(bump)?;
        Ok(backend)
    }

    /// Every stored record of the keyspace.
    fn dump(backend: &dyn Backend) -> Vec<(Table, Bytes, Bytes)> {
        let mut all = Vec::new();
        for table in [Table::Rev, Table::Index, Table::Meta] {
            let mut records = backend.scan(table, &[], None).unwrap();
            while let Some((key, value)) = records.next().unwrap() {
                all.push((table, Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            }
        }
        all
    }

    /// Uses few keys, so that they are put, deleted and put again.
    fn apply(store: &mut Store, steps: &[(u8, u8)]) {
        for (what, key) in steps {
            let mut txn = store.write();
            let key = Bytes::from(format!("k{}", key % 5));
            let compaction = match what % 8 {
                0..=3 => {
                    txn.put(key.clone(), format!("v{what}").into(), LeaseId::new(i64::from(what % 3)))
                        .unwrap();
                    txn.put("all".into(), key, LeaseId::NONE).unwrap();
                    None
                }
                4 | 5 => {
                    txn.delete_range(&key, &Bytes::new()).unwrap();
                    None
                }
                6 => {
                    txn.delete_range(&"k".into(), &"l".into()).unwrap();
                    txn.put(key, Bytes::new(), LeaseId::NONE).unwrap();
                    None
                }
                _ => {
                    let at = txn.revision() - i64::from(what / 8 % 4);
                    txn.compact(at).ok()
                }
            };
            txn.end_request();
            txn.commit().unwrap();
            if let Some(compaction) = compaction {
                while compaction.run_chunk(3).unwrap() {}
            }
        }
    }

    fn look(store: &Store) -> Vec<String> {
        let reader = store.reader();
        (0..=reader.revision())
            .map(|revision| {
                let mut all = RangeOptions::new("\0", "\0");
                all.revision = revision;
                format!("{revision}: {:?} {:?}", reader.range(&all), reader.hash_kv(revision))
            })
            .collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn an_exported_and_imported_keyspace_equals_the_original_after_later_changes(
            before in prop::collection::vec(any::<(u8, u8)>(), 0..30),
            after in prop::collection::vec(any::<(u8, u8)>(), 0..20),
        ) {
            let backend = Arc::new(MemBackend::new());
            let mut store = Store::open(Arc::clone(&backend) as Arc<dyn Backend>).unwrap();
            apply(&mut store, &before);
            // A restart discards the hashes taken by compactions.
            let mut store = Store::open(Arc::clone(&backend) as Arc<dyn Backend>).unwrap();
            let (records, scheduled, finished) = export(&*backend);
            let copy = import(&records, (scheduled, finished), None, false).unwrap();
            let forgetful = import(&records, (scheduled, finished), None, true).unwrap();
            prop_assert_eq!(dump(&*forgetful), dump(&*copy));
            let mut copied = Store::open(Arc::clone(&copy) as Arc<dyn Backend>).unwrap();
            prop_assert_eq!(look(&copied), look(&store));
            prop_assert_eq!(&export(&*copy).0, &records);
            apply(&mut store, &after);
            apply(&mut copied, &after);
            prop_assert_eq!(look(&copied), look(&store));
            prop_assert_eq!(export(&*copy), export(&*backend));
        }
    }

    /// Members with the same history may store different numbers of records, because each deletes compacted
    /// records at its own pace. The fingerprint of their later changes must not depend on that.
    #[test]
    fn fingerprints_after_an_import_do_not_depend_on_deleted_records() {
        let backend = Arc::new(MemBackend::new());
        let mut store = Store::open(Arc::clone(&backend) as Arc<dyn Backend>).unwrap();
        for value in ["1", "22"] {
            let mut txn = store.write();
            txn.put("a".into(), value.into(), LeaseId::NONE).unwrap();
            txn.end_request();
            txn.commit().unwrap();
        }
        let (records, ..) = export(&*backend);
        let fingerprints = [(&records, -1), (&records[1..].to_vec(), 3)].map(|(records, finished)| {
            let mut store = Store::open(import(records, (3, finished), None, false).unwrap()).unwrap();
            let mut txn = store.write();
            txn.put("b".into(), "333".into(), LeaseId::NONE).unwrap();
            txn.end_request();
            txn.fingerprint()
        });
        assert_eq!(fingerprints[0], fingerprints[1]);
        assert_eq!(fingerprints[0][..2], [4, 2]);
    }

    #[test]
    fn bumping_the_revision_compacts_all_earlier_revisions() {
        let backend = Arc::new(MemBackend::new());
        let mut store = Store::open(Arc::clone(&backend) as Arc<dyn Backend>).unwrap();
        apply(&mut store, &[(0, 0), (1, 1), (4, 0)]);
        let (records, scheduled, finished) = export(&*backend);
        let bumped = import(&records, (scheduled, finished), Some(1000), false).unwrap();
        let store = Store::open(bumped).unwrap();
        let reader = store.reader();
        assert_eq!(reader.revision(), 1004);
        let mut all = RangeOptions::new("\0", "\0");
        assert_eq!(reader.range(&all).unwrap().count, 2);
        all.revision = 1003;
        assert!(matches!(reader.range(&all), Err(Error::Compacted)));
        let compaction = store.interrupted_compaction().expect("the compaction has not run yet");
        while compaction.run_chunk(3).unwrap() {}
        all.revision = 1004;
        assert_eq!(reader.range(&all).unwrap().count, 2);
    }

    #[test]
    fn a_raised_revision_keeps_the_history() {
        let backend = Arc::new(MemBackend::new());
        let mut store = Store::open(Arc::clone(&backend) as Arc<dyn Backend>).unwrap();
        apply(&mut store, &[(0, 0), (1, 1)]);
        let history = |store: &Store| {
            let hash = |revision| format!("{:?}", store.reader().hash_kv(revision));
            (1..=3).map(hash).collect::<Vec<_>>()
        };
        let before = history(&store);
        for revision in [1000, 7] {
            raise_revision(&*backend, revision).unwrap();
        }
        let mut store = Store::open(Arc::clone(&backend) as Arc<dyn Backend>).unwrap();
        assert_eq!(history(&store), before);
        apply(&mut store, &[(0, 0)]);
        assert_eq!(store.reader().revision(), 1001);
    }

    #[test]
    fn invalid_records_are_rejected() {
        let backend = Arc::new(MemBackend::new());
        let mut store = Store::open(Arc::clone(&backend) as Arc<dyn Backend>).unwrap();
        apply(&mut store, &[(0, 0), (1, 1), (4, 0)]);
        let (records, ..) = export(&*backend);
        assert!(import(&records, (-1, -1), None, false).is_ok());
        let check = |change: &dyn Fn(&mut Records), what: &str| {
            let mut records = records.clone();
            change(&mut records);
            let error = import(&records, (-1, -1), None, false).unwrap_err().to_string();
            assert!(error.contains(what), "{error}");
        };
        check(&|records| records.swap(0, 1), "not greater than the previous");
        check(&|records| records[1].0[8] = b'-', "not a revision");
        check(&|records| records[1].0.truncate(16), "not a revision");
        check(&|records| records[1].0.push(b'u'), "not a revision");
        check(&|records| records[1].1.push(0xff), "not a KeyValue");
        check(&|records| records[2].1 = records[0].1.clone(), "impossible revisions");
        assert!(import(&records, (3, 5), None, false).is_err());
        assert!(import(&records, (-1, -1), Some(i64::MAX), false).is_err());
        assert!(
            import(&records, (-1, -1), Some(-1), false).is_err(),
            "the revision must not be below the last record"
        );
    }
}
