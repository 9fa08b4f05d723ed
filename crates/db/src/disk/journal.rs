//! The format of the journal, which holds the commits since the last flush.
//!
//! ```text
//! file     "journal1" │ mark │ at 2 KiB: receipt │ at 4 KiB: record │ record │ older records, or zeros
//! receipt  number: u64 │ CRC-32C of the mark and the number: u32
//! record   mark │ CRC-32C of the rest: u32 │ number: u64 │ length: u64 │ changes
//! change   kind: u8 │ three times (length: u32, bytes): the table's name, the key, the value
//! ```
//!
//! The file is overwritten, so a sync writes no metadata and needs no space. It exceeds its usual size only from a record
//! that does not fit until the next flush. A record is written after the previous one is synced, so a crash can tear only
//! the last one. The mark is random and unknown to clients. It finds the records behind a damaged one, whose numbers then
//! show the gap.
//!
//! Damage at the end leaves no gap. So after each sync the receipt names the synced record, and a journal without that
//! record is damaged. The receipt reaches the disk with the next sync at the latest, so it is never ahead, and at most one
//! record behind. A journal of 0.1.1 has no receipt.

use backend::{Operation, Table, WriteTx};
use bytes::{Buf as _, BufMut as _};

pub(crate) const FORMAT: &[u8] = b"journal1";
/// The offset of the receipt.
pub(crate) const RECEIPT: usize = 2048;
pub(crate) const FIRST_RECORD: usize = 4096;
pub(crate) const JOURNAL_BYTES: usize = 8 << 20;
const HEAD_BYTES: usize = 28;

pub(crate) type Mark = [u8; 8];

/// The size of the changes in a record, at most. The tables of keys and leases have names of up to 5 bytes.
pub(crate) fn changes_bytes(tx: &WriteTx) -> u64 {
    (tx.len_bytes() + 18 * tx.len()) as u64
}

pub(crate) fn receipt(mark: Mark, number: u64) -> Vec<u8> {
    let checksum = crc32c::crc32c([mark, number.to_be_bytes()].as_flattened());
    [&number.to_be_bytes()[..], &checksum.to_be_bytes()].concat()
}

/// The number in the receipt, unless that is missing or torn.
fn synced(file: &[u8], mark: Mark) -> Option<u64> {
    let found = file.get(RECEIPT..)?;
    let number = u64::from_be_bytes(*found.first_chunk()?);
    found.starts_with(&receipt(mark, number)).then_some(number)
}

pub(crate) fn encode(mark: Mark, number: u64, tx: &WriteTx) -> Vec<u8> {
    let mut record = Vec::with_capacity(HEAD_BYTES + tx.len_bytes() + 20 * tx.len());
    record.resize(HEAD_BYTES, 0);
    for operation in tx.operations() {
        let (kind, table, key, rest) = match &operation {
            Operation::Put { table, key, value } => (0, table, *key, value.as_slice()),
            Operation::Delete { table, key } => (1, table, *key, &[][..]),
            Operation::DeleteRange { .. } => unreachable!("keys and leases are deleted one by one"),
        };
        record.put_u8(kind);
        for field in [table.name().as_bytes(), key, rest] {
            record.put_u32(u32::try_from(field.len()).expect("keys and values are limited"));
            record.put_slice(field);
        }
    }
    let length = (record.len() - HEAD_BYTES) as u64;
    record[..8].copy_from_slice(&mark);
    record[12..HEAD_BYTES].copy_from_slice([number, length].map(u64::to_be_bytes).as_flattened());
    let checksum = crc32c::crc32c(&record[12..]);
    record[8..12].copy_from_slice(&checksum.to_be_bytes());
    record
}

/// The batches after the one with the number `flushed` and the offset of the next record, or the reason why some are missing.
pub(crate) fn unflushed(file: &[u8], mark: Mark, flushed: u64) -> Result<(Vec<WriteTx>, usize), String> {
    let mut batches = Vec::new();
    let mut end = FIRST_RECORD;
    for at in memchr::memchr_iter(mark[0], file) {
        let Some((number, changes)) = file[at..].strip_prefix(&mark).and_then(intact) else { continue };
        let last = flushed + batches.len() as u64;
        if number > last {
            if number - 1 > last {
                return Err(format!("commit {} is missing before offset {at}", last + 1));
            }
            batches.push(decode(changes).ok_or_else(|| format!("the record at offset {at} is invalid"))?);
            end = at + HEAD_BYTES + changes.len();
        }
    }
    let last = flushed + batches.len() as u64;
    match synced(file, mark).filter(|synced| *synced > last) {
        Some(synced) => Err(format!(
            "commit {synced} was synced, but the journal ends with commit {last} at offset {end}"
        )),
        None => Ok((batches, end)),
    }
}

/// The number and the changes of the record whose mark precedes `bytes`.
fn intact(mut bytes: &[u8]) -> Option<(u64, &[u8])> {
    let checksum = bytes.try_get_u32().ok()?;
    let checked = bytes;
    let number = bytes.try_get_u64().ok()?;
    let length = bytes.try_get_u64().ok()?;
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
        let name = field()?;
        let key = field()?;
        let rest = field()?;
        let table = Table::ALL.into_iter().find(|table| table.name().as_bytes() == name)?;
        match kind {
            0 => tx.put(table, key, rest),
            1 => tx.delete(table, key),
            _ => return None,
        }
    }
    Some(tx)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_receipt_only_the_last_record_may_be_damaged() {
        let mark = *b"the mark";
        let mut tx = WriteTx::new();
        tx.put(Table::Rev, b"key", b"value");
        // Records 2 and 3 remain from before the flush of commit 4.
        let file = [5, 6, 7, 2, 3].map(|number| encode(mark, number, &tx)).concat();
        for at in 0..file.len() {
            let mut damaged = file.clone();
            damaged[at] ^= 1;
            let found = unflushed(&damaged, mark, 4).ok().map(|(batches, _)| batches.len());
            assert_eq!(found, [None, None, Some(2), Some(3), Some(3)][at / (file.len() / 5)], "byte {at}");
        }
        unflushed(&file, mark, 3).unwrap_err();
    }

    const MARK: Mark = *b"the mark";
    const SECTOR: usize = 512;

    /// A journal with the commits 101 to `last` on top of older ones, and the end of those commits.
    fn journal(value_bytes: usize, last: u64, synced: u64) -> (Vec<u8>, usize) {
        let records = |numbers: std::ops::RangeInclusive<u64>, value: &[u8]| {
            let mut tx = WriteTx::new();
            tx.put(Table::Rev, b"key", value);
            numbers.map(|number| encode(MARK, number, &tx)).collect::<Vec<_>>().concat()
        };
        let mut file = [vec![0; FIRST_RECORD], records(1..=20, &[1; 999])].concat();
        let new = records(101..=last, &vec![2; value_bytes]);
        file[FIRST_RECORD..][..new.len()].copy_from_slice(&new);
        file[RECEIPT..][..12].copy_from_slice(&receipt(MARK, synced));
        (file, FIRST_RECORD + new.len())
    }

    fn last_commit(file: &[u8]) -> Option<u64> {
        unflushed(file, MARK, 100).ok().map(|(batches, _)| 100 + batches.len() as u64)
    }

    /// A sync writes a record and the receipt of the previous one. Any of their sectors may reach the disk, or any first bytes.
    #[test]
    fn no_torn_write_is_refused() {
        for (size, last) in
            [0, 300, 1500].into_iter().flat_map(|size| (101..108).map(move |last| (size, last)))
        {
            let before = journal(size, last - 1, last - 2).0;
            let after = journal(size, last, last - 1).0;
            let changed: Vec<_> = (0..after.len()).filter(|at| before[*at] != after[*at]).collect();
            let check = |written: &[usize]| {
                let mut torn = before.clone();
                written.iter().for_each(|at| torn[*at] = after[*at]);
                let is_whole = torn[FIRST_RECORD..] == after[FIRST_RECORD..];
                assert_eq!(last_commit(&torn), Some(last - u64::from(!is_whole)), "{size} {last}");
            };
            let sectors: Vec<_> = changed.chunk_by(|a, b| a / SECTOR == b / SECTOR).collect();
            for subset in 0..1 << sectors.len() {
                check(
                    &(0..sectors.len())
                        .filter(|at| subset >> at & 1 == 1)
                        .map(|at| sectors[at])
                        .collect::<Vec<_>>()
                        .concat(),
                );
            }
            (0..changed.len().min(60)).for_each(|bytes| check(&changed[..bytes]));
        }
    }

    /// Regression: a damaged page at the end looked like a torn write, and all commits in that page were dropped.
    #[test]
    fn damage_is_refused_if_it_hits_a_commit_up_to_the_receipt() {
        // After a power failure, the receipt may be one commit behind.
        for synced in [139, 140] {
            let (file, end) = journal(200, 140, synced);
            let synced_end = journal(200, synced, synced).1;
            for (bytes, fill) in [(97, 0xaa), (SECTOR, 0), (4096, 0xaa), (4096, 0), (8192, 0xff)] {
                for at in (FIRST_RECORD..file.len() - bytes).step_by(bytes) {
                    let mut damaged = file.clone();
                    damaged[at..][..bytes].fill(fill);
                    let expected = (at >= synced_end).then_some(if at >= end { 140 } else { 139 });
                    assert_eq!(last_commit(&damaged), expected, "{bytes} bytes at {at}");
                }
            }
        }
    }
}
