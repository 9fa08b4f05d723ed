//! The fuzz target for the journal: it takes any bytes and panics if an invariant breaks.

use crate::disk::journal::{RECEIPT, decode, encode, unflushed};

/// Reads the bytes as a record, as a receipt, and as the changes of a record.
pub fn journal(bytes: &[u8]) {
    let mark = *b"the mark";
    drop(unflushed(&[&mark[..], bytes].concat(), mark, 0));
    drop(unflushed(&[&[0; RECEIPT], bytes].concat(), mark, 0));
    let Some(tx) = decode(bytes) else { return };
    let record = encode(mark, u64::MAX, &tx);
    let (again, _) = unflushed(&record, mark, u64::MAX - 1).expect("an encoded record decodes");
    assert_eq!(format!("{again:?}"), format!("{:?}", [tx]));
}

#[cfg(test)]
mod tests {
    use super::journal;

    #[test]
    fn seeds_and_damaged_seeds_break_no_invariant() {
        testing::smoke::run("db_journal", journal);
    }
}
