//! Measures the bucket `key`, which has nearly all bytes of a snapshot.

use std::io;

use backend::ReadTx;
use boltdb::BucketSize;
use mvcc::{Export, ExportSizes};

use crate::{Error, Result};

/// A measurement asks for its cancellation once in this many records.
const RECORDS_PER_CHECK: u64 = 1024;

/// Takes the sizes from the index. If the index does not describe the records, reads the records themselves: a view may
/// select some of them, and a snapshot must rescue a state whose index is damaged.
pub(crate) fn measure(view: &dyn ReadTx, check_cancelled: &dyn Fn() -> io::Result<()>) -> Result<BucketSize> {
    let indexed = ExportSizes::new(view)
        .map_err(Error::from)
        .and_then(|mut sizes| add_up(|| sizes.next_lengths(), check_cancelled));
    if !matches!(indexed, Err(Error::Keyspace(_))) {
        return indexed;
    }
    let mut export = Export::new(view)?;
    add_up(|| Ok(export.next_record()?.map(|(key, value)| (key.len(), value.len()))), check_cancelled)
}

fn add_up(
    mut next_lengths: impl FnMut() -> mvcc::Result<Option<(usize, usize)>>,
    check_cancelled: &dyn Fn() -> io::Result<()>,
) -> Result<BucketSize> {
    let mut size = BucketSize::default();
    for count in 0_u64.. {
        if count.is_multiple_of(RECORDS_PER_CHECK) {
            check_cancelled().map_err(boltdb::Error::Io)?;
        }
        let Some((key_len, value_len)) = next_lengths()? else { break };
        size.add(key_len, value_len);
    }
    Ok(size)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;

    use backend::{Backend as _, MemBackend, Table, WriteTx};
    use boltdb::Reader;
    use mvcc::{LeaseId, Revision, Store};

    use super::*;
    use crate::buckets::KEY;
    use crate::{ClusterRecords, HASH_BYTES, check_hash, write_with_hash};

    const RECORDS: usize = 100;

    fn filled() -> Arc<MemBackend> {
        let backend = Arc::new(MemBackend::new());
        let mut store = Store::open(backend.clone()).unwrap();
        let mut txn = store.write();
        for number in 0..RECORDS {
            txn.put(format!("key{number}").into(), vec![7; 8000].into(), LeaseId::NONE).unwrap();
        }
        txn.commit().unwrap();
        backend
    }

    fn change(backend: &MemBackend, edit: impl FnOnce(&mut WriteTx)) {
        let mut tx = backend.begin();
        edit(&mut tx);
        backend.commit(tx).unwrap();
    }

    fn measured(backend: &MemBackend) -> Result<BucketSize> {
        measure(&*backend.read().unwrap(), &|| Ok(()))
    }

    fn write(backend: &MemBackend, file: &mut Vec<u8>) -> Result<u64> {
        let mut announced = 0;
        write_with_hash(&*backend.read().unwrap(), &ClusterRecords::default(), &|| Ok(()), |len| {
            announced = len;
            Ok(file)
        })?;
        Ok(announced)
    }

    /// Writes and checks a snapshot, and counts the records of its bucket `key`.
    fn records_in_snapshot(backend: &MemBackend) -> usize {
        let mut file = Vec::new();
        let len = write(backend, &mut file).unwrap() + HASH_BYTES;
        assert_eq!(file.len() as u64, len);
        check_hash(file.as_slice(), len).unwrap();
        let reader = Reader::new(file.as_slice()).unwrap();
        assert_eq!(reader.check().unwrap(), Vec::<String>::new());
        let mut records = reader.bucket(KEY).unwrap().unwrap().cursor();
        std::iter::from_fn(|| records.next_record().unwrap().map(drop)).count()
    }

    #[test]
    fn a_measurement_reads_no_record() {
        let backend = filled();
        let size = measured(&backend).unwrap();
        change(&backend, |tx| tx.delete_range(Table::Rev, &[], &[u8::MAX]));
        assert_eq!(measured(&backend).unwrap(), size);
        assert_ne!(size, BucketSize::default());
    }

    #[test]
    fn a_snapshot_has_all_records_even_if_the_index_is_damaged() {
        let backend = filled();
        let size = measured(&backend).unwrap();
        assert_eq!(records_in_snapshot(&backend), RECORDS);
        change(&backend, |tx| tx.delete_range(Table::Index, b"key1", b"key9"));
        assert_eq!(records_in_snapshot(&backend), RECORDS);
        change(&backend, |tx| tx.put(Table::Index, b"short", b"no entry"));
        assert_eq!(records_in_snapshot(&backend), RECORDS);
        assert_eq!(measured(&backend).unwrap(), size);
    }

    #[test]
    fn a_record_that_exceeds_its_index_entry_fails_the_snapshot() {
        let backend = filled();
        change(&backend, |tx| tx.put(Table::Rev, &Revision::new(2, 50).to_bytes(), &vec![0; 200_000]));
        let mut file = Vec::new();
        let written = write(&backend, &mut file);
        assert!(matches!(written, Err(Error::File(boltdb::Error::Shape))), "{written:?}");
        assert!(matches!(Reader::new(file.as_slice()), Err(boltdb::Error::Truncated { .. })));
    }

    /// The sizes cover the point at which the bucket needs a page, and the point at which it needs a second one.
    #[test]
    fn the_record_of_a_raised_revision_always_fits() {
        for value_len in (900..1000).chain(3950..4050).step_by(10) {
            let backend = Arc::new(MemBackend::new());
            let mut store = Store::open(backend.clone()).unwrap();
            let mut txn = store.write();
            txn.put("key".into(), vec![7; value_len].into(), LeaseId::NONE).unwrap();
            txn.commit().unwrap();
            drop(store);
            mvcc::raise_revision(&*backend, 1000).unwrap();
            assert_eq!(records_in_snapshot(&backend), 2);
        }
    }

    #[test]
    fn a_cancelled_measurement_does_not_start_again() {
        let is_first = Cell::new(true);
        let cancel_once = || if is_first.take() { Err(io::Error::other("cancelled")) } else { Ok(()) };
        assert!(measure(&*filled().read().unwrap(), &cancel_once).is_err());
    }
}
