//! The format of the journal, which holds the commits since the last flush.
//!
//! ```text
//! file     "journal1" │ mark │ zeros up to 4 KiB │ record │ record │ older records, or zeros
//! record   mark │ CRC-32C of the rest: u32 │ number: u64 │ length: u64 │ changes
//! change   kind: u8 │ three times (length: u32, bytes): the table's name, the key, the value or the end of the range
//! ```
//!
//! The file has a fixed size and is overwritten, so a sync writes no metadata. A record is written after the previous
//! one is synced, so a crash can tear only the last one. The mark is random and unknown to clients. It finds the records
//! behind a damaged one, whose numbers then show the gap.

use backend::{Operation, Table, WriteTx};
use bytes::{Buf as _, BufMut as _};

pub(crate) const FORMAT: &[u8] = b"journal1";
pub(crate) const FIRST_RECORD: usize = 4096;
pub(crate) const JOURNAL_BYTES: usize = 8 << 20;
const HEAD_BYTES: usize = 28;

pub(crate) type Mark = [u8; 8];

/// Returns `None` if the batch does not fit into `room`.
pub(crate) fn encode(mark: Mark, number: u64, tx: &WriteTx, room: usize) -> Option<Vec<u8>> {
    room.checked_sub(tx.len_bytes())?;
    let mut record = Vec::with_capacity(HEAD_BYTES + tx.len_bytes() + 20 * tx.len());
    record.resize(HEAD_BYTES, 0);
    for operation in tx.operations() {
        let (kind, table, key, rest) = match &operation {
            Operation::Put { table, key, value } => (0, table, *key, value.as_slice()),
            Operation::Delete { table, key } => (1, table, *key, &[][..]),
            Operation::DeleteRange { table, from, to } => (2, table, *from, *to),
        };
        record.put_u8(kind);
        for field in [table.name().as_bytes(), key, rest] {
            record.put_u32(u32::try_from(field.len()).ok()?);
            record.put_slice(field);
        }
    }
    let length = (record.len() - HEAD_BYTES) as u64;
    record[..8].copy_from_slice(&mark);
    record[12..HEAD_BYTES].copy_from_slice([number, length].map(u64::to_be_bytes).as_flattened());
    let checksum = crc32c::crc32c(&record[12..]);
    record[8..12].copy_from_slice(&checksum.to_be_bytes());
    (record.len() <= room).then_some(record)
}

/// The batches after the one with the number `flushed`, or the reason why some are missing.
pub(crate) fn unflushed(file: &[u8], mark: Mark, flushed: u64) -> Result<Vec<WriteTx>, String> {
    let mut batches = Vec::new();
    for at in memchr::memchr_iter(mark[0], file) {
        let Some((number, changes)) = file[at..].strip_prefix(&mark).and_then(intact) else { continue };
        let last = flushed + batches.len() as u64;
        if number > last {
            if number - 1 > last {
                return Err(format!("commit {} is missing before offset {at}", last + 1));
            }
            batches.push(decode(changes).ok_or_else(|| format!("the record at offset {at} is invalid"))?);
        }
    }
    Ok(batches)
}

/// The number and the changes of the record whose mark precedes `bytes`.
fn intact(mut bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (checksum, checked) = (bytes.try_get_u32().ok()?, bytes);
    let (number, length) = (bytes.try_get_u64().ok()?, bytes.try_get_u64().ok()?);
    let changes = bytes.get(..usize::try_from(length).ok()?)?;
    (crc32c::crc32c(&checked[..16 + changes.len()]) == checksum).then_some((number, changes))
}

pub(crate) fn decode(mut changes: &[u8]) -> Option<WriteTx> {
    let mut tx = WriteTx::new();
    while let Ok(kind) = changes.try_get_u8() {
        let mut field = || {
            let length = changes.try_get_u32().ok()? as usize;
            changes.split_off(..length)
        };
        let (name, key, rest) = (field()?, field()?, field()?);
        let table = Table::ALL.into_iter().find(|table| table.name().as_bytes() == name)?;
        match kind {
            0 => tx.put(table, key, rest),
            1 => tx.delete(table, key),
            2 => tx.delete_range(table, key, rest),
            _ => return None,
        }
    }
    Some(tx)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_record_may_be_damaged() {
        let (mark, mut tx) = (*b"the mark", WriteTx::new());
        tx.put(Table::Rev, b"key", b"value");
        // Records 2 and 3 remain from before the flush of commit 4.
        let file = [5, 6, 7, 2, 3].map(|number| encode(mark, number, &tx, 1000).unwrap()).concat();
        for at in 0..file.len() {
            let mut damaged = file.clone();
            damaged[at] ^= 1;
            let found = unflushed(&damaged, mark, 4).ok().map(|batches| batches.len());
            assert_eq!(found, [None, None, Some(2), Some(3), Some(3)][at / (file.len() / 5)], "byte {at}");
        }
        unflushed(&file, mark, 3).unwrap_err();
    }
}
