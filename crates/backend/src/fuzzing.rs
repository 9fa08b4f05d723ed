//! The entry points for fuzzing the decoders: each takes any bytes and panics if an invariant breaks.

use crate::mem::{read_record, write_record};

/// Decodes the records of a checkpoint and checks that encoding them gives the same bytes.
pub fn checkpoint(bytes: &[u8]) {
    let mut rest = bytes;
    let mut again = Vec::new();
    while let Some((table, key, value)) = read_record(&mut rest) {
        write_record(table, key, value, &mut again);
    }
    assert!(bytes.starts_with(&again));
}

/// Searches a `MANIFEST` of RocksDB for a foreign record, and checks that the bytes before it have none.
#[cfg(feature = "rocksdb")]
pub fn manifest(bytes: &[u8]) {
    if let Some(at) = rocksdb::inspect::foreign_record(bytes) {
        assert!(bytes[at + 6] > 4);
        assert_eq!(rocksdb::inspect::foreign_record(&bytes[..at]), None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_damaged_seeds_break_no_invariant() {
        testing::smoke::run("backend_checkpoint", checkpoint);
        #[cfg(feature = "rocksdb")]
        testing::smoke::run("backend_manifest", manifest);
    }
}
