//! The entry points for fuzzing: they read any bytes and panic if an invariant breaks.

use std::sync::Arc;
use std::time::Duration;

use backend::MemBackend;
use boltdb::Reader;
use lease::Lessor;
use mvcc::Store;

use crate::{Contents, Record, apply};

/// Applies the bytes as records to an empty store. Each record must be read as it is written, and each applied
/// revision must be the store's.
pub fn records(mut bytes: &[u8]) {
    let backend = Arc::new(MemBackend::new());
    let lessor = Lessor::open(&*backend, lease::Options::default()).expect("an empty table is valid");
    let mut store = Store::open(backend).expect("empty tables are valid");
    while let Ok(Some(record)) = Record::read(&mut bytes) {
        let mut written = Vec::new();
        record.write(&mut written);
        assert_eq!(Record::read(&mut written.as_slice()), Ok(Some(record.clone())));
        let mut txn = store.write();
        if apply(&mut txn, &lessor, &record, Duration::ZERO).is_err() {
            return;
        }
        txn.commit().expect("a write to memory succeeds");
        if let Record::Revision(revision) = record {
            assert_eq!(store.reader().revision(), revision.revision);
        }
    }
}

/// Reads the bytes as a snapshot. Its history must not begin before the first revision.
pub fn snapshot(bytes: &[u8]) {
    if let Ok(reader) = Reader::new(bytes)
        && let Ok(contents) = Contents::read(&reader)
    {
        assert!(contents.position.first_known() >= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_damaged_seeds_break_no_invariant() {
        testing::smoke::run("changes_records", records);
        testing::smoke::run("changes_snapshot", snapshot);
    }
}
