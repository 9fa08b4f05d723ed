//! Fuzz target for the detection of damage: arbitrary files, files with valid fragments of arbitrary content,
//! and valid files with one changed byte.

use super::fragments::{BLOCK, HEADER, mask};
use super::{Path, Result, Survey};
use crate::log_store::mark::{LOG_DATA, Mark};
use crate::log_store::synced;

/// The number of the file.
const NUMBER: u64 = 12;
const MARK: Mark = Mark(0x6b1d_39f4_c207_85ae);
/// Longer files take longer and find nothing more.
const FILE_BYTES_MAX: usize = 4 * BLOCK;

/// Checks a write-ahead log. The first byte selects how it is made from the others.
pub fn wal(bytes: &[u8]) {
    let Some((how, bytes)) = bytes.split_first() else { return };
    match how % 3 {
        0 => drop(survey(bytes)),
        1 => drop(survey(&fragments(bytes))),
        _ => [None, Some(MARK)].into_iter().for_each(|mark| one_byte_changed(bytes, mark)),
    }
}

/// Decodes the file `SYNCED`.
pub fn synced(bytes: &[u8]) {
    if let Some(change) = synced::decode(bytes) {
        assert!(bytes.starts_with(&synced::encode(change)));
    }
}

/// The number of the last change in a file that follows the change `flushed`.
fn survey_after(flushed: u64, file: &[u8]) -> Result<u64> {
    let path = Path::new("000012.log");
    let mut survey = Survey::new(path, flushed, 0, MARK);
    survey.file(path, NUMBER, file).map(|()| survey.last_change())
}

fn survey(file: &[u8]) -> Result<u64> {
    survey_after(0, file)
}

/// A file of fragments with valid checksums. For each: a byte for the type, one for the length, and the
/// payload.
fn fragments(mut bytes: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    while let [kind, length, rest @ ..] = bytes
        && file.len() < FILE_BYTES_MAX
    {
        let (payload, rest) = rest.split_at(usize::from(*length).min(rest.len()));
        fragment(&mut file, kind % 10, payload);
        bytes = rest;
    }
    file
}

/// Checks a file with batches of the given lengths. All of them must be found. After changing one byte,
/// damage must be reported, unless only the last batch is missing.
fn one_byte_changed(bytes: &[u8], mark: Option<Mark>) {
    let Some((place, lengths)) = bytes.split_first_chunk::<4>() else { return };
    let mut file = Vec::new();
    let mut ends = Vec::new();
    let mut change = 1_u64;
    for length in lengths.as_chunks::<2>().0 {
        if file.len() > FILE_BYTES_MAX {
            break;
        }
        let changes = u32::from(length[1] % 7) + 1;
        let mut payload = [&change.to_le_bytes()[..], &changes.to_le_bytes()[..]].concat();
        if let Some(mark) = mark {
            payload.extend(LOG_DATA.into_iter().chain(mark.for_change(change)));
        }
        payload.resize(payload.len() + usize::from(u16::from_be_bytes(*length)), length[0]);
        batch(&mut file, &payload);
        change += u64::from(changes);
        ends.push((file.len(), change - 1));
    }
    let whole = survey(&file).expect("the file is valid");
    assert_eq!(whole, change - 1);

    let at = usize::from(u16::from_be_bytes([place[0], place[1]])) * 4 + usize::from(place[2] % 4);
    let Some(byte) = file.get_mut(at) else { return };
    *byte ^= place[3];
    if let Ok(last) = survey(&file)
        && last != whole
    {
        let (begin, before) = ends.iter().rev().nth(1).copied().unwrap_or_default();
        assert!(begin <= at && last == before, "more than the last batch is missing without a report");
    }
}

/// Writes a batch in RocksDB's format.
fn batch(file: &mut Vec<u8>, payload: &[u8]) {
    let mut rest = payload;
    let mut first = true;
    loop {
        let mut room = BLOCK - file.len() % BLOCK;
        if room < HEADER {
            file.resize(file.len() + room, 0);
            room = BLOCK;
        }
        let (part, after) = rest.split_at(rest.len().min(room - HEADER));
        let kind = match (first, after.is_empty()) {
            (true, true) => 5,
            (true, false) => 6,
            (false, false) => 7,
            (false, true) => 8,
        };
        fragment(file, kind, part);
        if after.is_empty() {
            return;
        }
        rest = after;
        first = false;
    }
}

fn fragment(file: &mut Vec<u8>, kind: u8, payload: &[u8]) {
    let length = u16::try_from(payload.len()).expect("a fragment fits into a block");
    let number = u32::try_from(NUMBER).expect("the number is small").to_le_bytes();
    let summed = [&[kind][..], &number, payload].concat();
    file.extend_from_slice(&mask(crc32c::crc32c(&summed)).to_le_bytes());
    file.extend_from_slice(&length.to_le_bytes());
    file.extend_from_slice(&summed);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Found by fuzzing. The number of the change after the batch would overflow.
    #[test]
    fn a_batch_whose_change_numbers_overflow_is_reported() {
        let mut file = Vec::new();
        let changes = 3_u32;
        batch(&mut file, &[&(u64::MAX - 1).to_le_bytes()[..], &changes.to_le_bytes()].concat());
        let survey = survey_after(u64::MAX - 2, &file);
        assert!(matches!(survey, Err(crate::Error::Corrupt { offset: 0, .. })), "{survey:?}");
    }
}
