//! The entry point for fuzzing: it reads any bytes as a database and panics if an invariant breaks.

use crate::{Bucket, Reader, Result, Source};

/// The maximum depth of nested buckets to read.
const DEPTH: usize = 4;

/// Reads the bytes as a file. Keys must ascend, each must be found by a lookup, and a file that passes the
/// check must be readable.
pub fn database(bytes: &[u8]) {
    let mut sieve = crate::PageSieve::new(|key| key.len() % 2 == 0);
    let keep = |offset: u64, page: &[u8]| {
        assert!(offset + page.len() as u64 <= bytes.len() as u64);
        Ok(())
    };
    drop(sieve.push(bytes, keep).and_then(|()| sieve.finish(keep)));
    let Ok(reader) = Reader::new(bytes) else { return };
    assert!(reader.len_bytes() <= bytes.len() as u64);
    let sound = reader.check().expect("a read from memory succeeds").is_empty();
    let read = reader.root().and_then(|root| read(&root, DEPTH));
    assert!(!sound || read.is_ok(), "the check found no errors, but {read:?}");
}

fn read<S: Source>(bucket: &Bucket<'_, S>, depth: usize) -> Result<()> {
    let mut cursor = bucket.cursor();
    let mut previous = Vec::new();
    while let Some(record) = cursor.next_record()? {
        assert!(record.key > previous.as_slice());
        previous = record.key.to_vec();
        if !record.is_bucket {
            assert_eq!(bucket.get(record.key)?.as_deref(), Some(record.value));
        } else if depth > 0 {
            let inner = bucket.bucket(record.key)?.expect("the cursor has returned the bucket");
            read(&inner, depth - 1)?;
        }
    }
    let last = bucket.last()?.map(|(key, _)| key).unwrap_or_default();
    assert_eq!(last, previous);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_damaged_seeds_break_no_invariant() {
        testing::smoke::run("boltdb_database", database);
    }
}
