//! Sorts any number of keys in bounded memory. Sorted runs go to an unnamed temporary file, and are merged when read.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Seek as _, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use super::file_error;
use crate::failure::{Failure, Result};

const RUN_BYTES: usize = if cfg!(test) { 1000 } else { 16 << 20 };

/// A key of the input, or a change of it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SpooledKey {
    pub(super) key: Vec<u8>,
    /// `None` for a leased key of the input, and for a delete.
    pub(super) value: Option<Vec<u8>>,
    /// The revision of the key that a change expects.
    pub(super) mod_revision: i64,
}

impl SpooledKey {
    /// At least its size in memory, and in a transaction with its comparison.
    pub(super) fn weight(&self) -> usize {
        2 * self.key.len() + self.value.as_ref().map_or(0, Vec::len) + size_of::<Self>()
    }
}

#[derive(Default)]
pub(super) struct Spool {
    recent: Vec<SpooledKey>,
    recent_bytes: usize,
    /// A small input needs no file.
    file: Option<File>,
    runs: Vec<Range<u64>>,
}

type SortedRun<'a> = Box<dyn Iterator<Item = io::Result<SpooledKey>> + 'a>;

impl Spool {
    pub(super) fn push(&mut self, key: SpooledKey) -> Result {
        self.recent_bytes += key.weight();
        self.recent.push(key);
        if self.recent_bytes >= RUN_BYTES { self.write_run().map_err(failed) } else { Ok(()) }
    }

    fn write_run(&mut self) -> io::Result<()> {
        let file = self.file.take().map_or_else(tempfile::tempfile, Ok)?;
        let mut file = BufWriter::new(self.file.insert(file));
        let start = file.stream_position()?;
        self.recent.sort_unstable();
        for SpooledKey { key, value, mod_revision } in self.recent.drain(..) {
            let value_length = value.as_ref().map_or(u64::MAX, |value| value.len() as u64);
            let head = [key.len() as u64, value_length, mod_revision.cast_unsigned()].map(u64::to_ne_bytes);
            for part in [head.as_flattened(), &key, &value.unwrap_or_default()] {
                file.write_all(part)?;
            }
        }
        file.flush()?;
        self.runs.push(start..file.stream_position()?);
        self.recent_bytes = 0;
        Ok(())
    }

    /// All keys in order.
    pub(super) fn sorted(&mut self) -> impl Iterator<Item = Result<SpooledKey>> {
        self.recent.sort_unstable();
        let mut runs: Vec<SortedRun<'_>> = vec![Box::new(self.recent.iter().cloned().map(Ok))];
        for (range, file) in self.runs.iter().zip(self.file.iter().cycle()) {
            let mut reader = BufReader::new(FileRange(file, range.clone()));
            runs.push(Box::new(std::iter::from_fn(move || read(&mut reader).transpose())));
        }
        let mut heads = BinaryHeap::new();
        let mut unread = Vec::from_iter(0..runs.len());
        std::iter::from_fn(move || {
            for run in unread.drain(..) {
                match runs[run].next().transpose() {
                    Ok(head) => heads.extend(head.map(|head| Reverse((head, run)))),
                    Err(error) => return Some(Err(failed(error))),
                }
            }
            let Reverse((first, run)) = heads.pop()?;
            unread.push(run);
            Some(Ok(first))
        })
    }
}

fn failed(error: io::Error) -> Failure {
    file_error(&std::env::temp_dir())(error)
        .with_hint("A large import needs temporary files. TMPDIR sets their directory.")
}

fn read(reader: &mut BufReader<FileRange<'_>>) -> io::Result<Option<SpooledKey>> {
    if reader.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut head = [[0; 8]; 3];
    reader.read_exact(head.as_flattened_mut())?;
    let [key_length, value_length, mod_revision] = head.map(u64::from_ne_bytes);
    let mut part = |length: u64| {
        let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        reader.read_exact(&mut bytes).map(|()| bytes)
    };
    let key = part(key_length)?;
    let value = (value_length != u64::MAX).then(|| part(value_length)).transpose()?;
    Ok(Some(SpooledKey { key, value, mod_revision: mod_revision.cast_signed() }))
}

struct FileRange<'a>(&'a File, Range<u64>);

impl Read for FileRange<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Self(file, range) = self;
        let wanted = buffer.len().min(usize::try_from(range.end - range.start).unwrap_or(usize::MAX));
        let length = file.read_at(&mut buffer[..wanted], range.start)?;
        range.start += length as u64;
        Ok(length)
    }
}

/// Takes the next keys, up to a number and a weight, but at least one.
pub(super) fn take_batch(
    keys: &mut std::iter::Peekable<impl Iterator<Item = Result<SpooledKey>>>,
    (count_max, weight_max): (usize, usize),
) -> Result<Vec<SpooledKey>> {
    let mut batch = Vec::new();
    let mut weight = 0;
    while let Some(key) = keys.next_if(|key| {
        weight += key.as_ref().map_or(0, SpooledKey::weight);
        batch.is_empty() || batch.len() < count_max && weight <= weight_max
    }) {
        batch.push(key?);
    }
    Ok(batch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_come_back_sorted_from_any_number_of_runs() {
        let mut spool = Spool::default();
        let mut expected = Vec::new();
        for number in 0..=255_u8 {
            let value = (number % 3 > 0).then(|| vec![number; usize::from(number % 7)]);
            expected.push(SpooledKey {
                key: vec![number.wrapping_mul(37)],
                value,
                mod_revision: number.into(),
            });
            spool.push(expected[expected.len() - 1].clone()).unwrap();
            expected.sort();
            assert_eq!(spool.sorted().collect::<Result<Vec<_>>>().unwrap(), expected);
        }
        assert!(spool.runs.len() > 10 && spool.recent_bytes < RUN_BYTES);
    }
}
