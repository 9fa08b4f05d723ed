//! Drops the pages of a large bucket from a file that arrives as a stream, so that the other buckets need little space.
//!
//! A page does not name its bucket, and its parent may arrive later. So the first key of a page decides. A free page
//! has an outdated header, and a value may look like a header. So a header only ever adds pages to those that are kept.

use std::io;
use std::ops::Range;

use crate::meta::PAGE_BYTES;
use crate::page::{BRANCH, HEADER_BYTES, Header, LEAF, u32_at};

/// The place of the page size in the first meta page.
const PAGE_SIZE_AT: usize = HEADER_BYTES + 8;
/// In a leaf with many records, the first key is in an overflow page. The sieve waits for at most this many bytes of a leaf.
const LOOKAHEAD_BYTES: usize = 64 << 10;

/// Selects the pages that a [`Reader`](crate::Reader) needs for the buckets that have no unwanted key.
#[derive(Debug)]
pub struct PageSieve {
    is_unwanted: fn(&[u8]) -> bool,
    /// The bytes from the start of page `id` on.
    pending: Vec<u8>,
    id: u64,
    /// The pages before this one are kept.
    kept_until: u64,
    page_size: Option<u32>,
}

impl PageSieve {
    /// A sieve at the start of a file.
    #[must_use]
    pub fn new(is_unwanted: fn(&[u8]) -> bool) -> Self {
        Self { is_unwanted, pending: Vec::new(), id: 0, kept_until: 2, page_size: None }
    }

    /// Takes the next bytes of the file, and passes needed pages with their offsets to `keep`.
    ///
    /// # Errors
    /// The file has no valid page size, or `keep` failed.
    pub fn push(&mut self, bytes: &[u8], keep: impl FnMut(u64, &[u8]) -> io::Result<()>) -> io::Result<()> {
        self.pending.extend_from_slice(bytes);
        self.sift(LOOKAHEAD_BYTES, keep)
    }

    /// Passes the remaining needed pages to `keep` at the end of the file.
    ///
    /// # Errors
    /// As [`push`](Self::push).
    pub fn finish(mut self, keep: impl FnMut(u64, &[u8]) -> io::Result<()>) -> io::Result<()> {
        self.sift(0, keep)
    }

    /// Decides on the pending pages, until one has a first key that is missing and within `lookahead_bytes`.
    fn sift(
        &mut self,
        lookahead_bytes: usize,
        mut keep: impl FnMut(u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        if self.page_size.is_none() && self.pending.len() < PAGE_SIZE_AT + 4 {
            return Ok(());
        }
        let size = *self.page_size.get_or_insert_with(|| u32_at(&self.pending, PAGE_SIZE_AT));
        if !PAGE_BYTES.contains(&size) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, crate::Error::Invalid));
        }
        let mut rest = self.pending.as_slice();
        while let Some((page, after)) = rest.split_at_checked(size as usize) {
            let header = Header::decode(page);
            if header.id == self.id && [BRANCH, LEAF].contains(&header.flags) {
                let place = first_key(header, page);
                if place.as_ref().is_some_and(|place| place.end > rest.len() && place.end <= lookahead_bytes)
                {
                    break;
                }
                if !place.and_then(|place| rest.get(place)).is_some_and(self.is_unwanted) {
                    self.kept_until = self.kept_until.max(self.id + 1 + u64::from(header.overflow));
                }
            }
            if self.id < self.kept_until {
                keep(self.id * u64::from(size), page)?;
            }
            self.id += 1;
            rest = after;
        }
        let sifted = self.pending.len() - rest.len();
        self.pending.drain(..sifted);
        Ok(())
    }
}

/// The place of the first key from the start of the page, unless the page is empty.
fn first_key(header: Header, page: &[u8]) -> Option<Range<usize>> {
    let at = HEADER_BYTES + if header.flags == LEAF { 4 } else { 0 };
    let start = HEADER_BYTES.checked_add(u32_at(page, at) as usize)?;
    let end = start.checked_add(u32_at(page, at + 4) as usize)?;
    (header.count > 0).then_some(start..end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Reader, Writer};

    #[test]
    fn the_other_buckets_stay_readable() {
        let value = |number: u8| vec![number; usize::from(number) * 100];
        let fill = |mut writer: Writer<Vec<u8>>| {
            for bucket in *b"akz" {
                writer.bucket(&[bucket]).unwrap();
                (0..200).for_each(|number| writer.put(&[bucket, number], &value(number)).unwrap());
            }
            writer.finish().unwrap()
        };
        let (_, shape) = fill(Writer::new(Vec::new()).unwrap());
        let (file, _) = fill(Writer::with_shape(Vec::new(), shape).unwrap());
        for piece_bytes in [13, 10_000] {
            let mut sieve = PageSieve::new(|key| matches!(key, [b'k', _]));
            let mut sifted = Vec::new();
            let mut kept = 0;
            for piece in file.chunks(piece_bytes) {
                let pushed = sieve.push(piece, |offset, page| {
                    sifted.resize(offset.try_into().unwrap(), 0);
                    sifted.extend_from_slice(page);
                    kept += page.len();
                    Ok(())
                });
                pushed.unwrap();
            }
            assert!(kept < file.len() * 7 / 10, "{kept}");
            sifted.resize(file.len(), 0);
            let reader = Reader::new(sifted.as_slice()).unwrap();
            let get = |bucket, number| reader.bucket(&[bucket]).unwrap().unwrap().get(&[bucket, number]).ok();
            for number in 0..200 {
                let found = Some(Some(value(number)));
                assert_eq!(b"akz".map(|bucket| get(bucket, number)), [found.clone(), None, found]);
            }
        }
    }

    /// A file whose last node is a leaf of three pages, with the key `k` at this distance from its first element.
    fn ending_with_leaf(key_distance: u32) -> Vec<u8> {
        let mut file = Vec::new();
        Writer::measure().finish().unwrap().1.write_front(&mut file).unwrap();
        file.extend(crate::page::header(2, LEAF, 1, 2));
        file.extend([0, key_distance, 1, 0].into_iter().flat_map(u32::to_le_bytes));
        file.resize(5 * 4096, b'k');
        file
    }

    fn kept_pages(file: &[u8]) -> Vec<u64> {
        let mut sieve = PageSieve::new(|key| key == b"k");
        let mut kept = Vec::new();
        let mut keep = |offset, _: &[u8]| {
            kept.push(offset / 4096);
            Ok(())
        };
        file.chunks(1000).for_each(|piece| sieve.push(piece, &mut keep).unwrap());
        sieve.finish(keep).unwrap();
        kept
    }

    #[test]
    fn a_first_key_in_an_overflow_page_decides() {
        assert_eq!(kept_pages(&ending_with_leaf(10_000)), [0, 1]);
    }

    #[test]
    fn a_first_key_beyond_the_end_of_the_file_loses_no_page() {
        assert_eq!(kept_pages(&ending_with_leaf(20_000)), [0, 1, 2, 3, 4]);
    }
}
