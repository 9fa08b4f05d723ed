//! Drops the pages of a large bucket from a file that arrives as a stream, so that the other buckets need little space.
//!
//! A page does not name its bucket, and its parent may arrive later. So the first key of a page decides. A free page
//! has an outdated header, and a value may look like a header. So a header only ever adds pages to those that are kept.

use std::io;

use crate::meta::PAGE_BYTES;
use crate::page::{BRANCH, HEADER_BYTES, Header, LEAF, u32_at};

/// The place of the page size in the first meta page.
const PAGE_SIZE_AT: usize = HEADER_BYTES + 8;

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

    /// Takes the next bytes of the file, and passes each needed page with its offset to `keep`.
    ///
    /// # Errors
    /// The file has no valid page size, or `keep` failed.
    pub fn push(
        &mut self,
        bytes: &[u8],
        mut keep: impl FnMut(u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        self.pending.extend_from_slice(bytes);
        if self.page_size.is_none() && self.pending.len() < PAGE_SIZE_AT + 4 {
            return Ok(());
        }
        let size = *self.page_size.get_or_insert_with(|| u32_at(&self.pending, PAGE_SIZE_AT));
        if !PAGE_BYTES.contains(&size) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, crate::Error::Invalid));
        }
        for page in self.pending.chunks_exact(size as usize) {
            let header = Header::decode(page);
            let is_of_tree = header.id == self.id && [BRANCH, LEAF].contains(&header.flags);
            if is_of_tree && !first_key(header, page).is_some_and(self.is_unwanted) {
                self.kept_until = self.kept_until.max(self.id + 1 + u64::from(header.overflow));
            }
            if self.id < self.kept_until {
                keep(self.id * u64::from(size), page)?;
            }
            self.id += 1;
        }
        self.pending.drain(..self.pending.len() / size as usize * size as usize);
        Ok(())
    }
}

/// The first key, unless the page is empty or the key reaches into an overflow page.
fn first_key(header: Header, page: &[u8]) -> Option<&[u8]> {
    let element = &page[HEADER_BYTES..];
    let at = if header.flags == LEAF { 4 } else { 0 };
    let key = element.get(u32_at(element, at) as usize..)?.get(..u32_at(element, at + 4) as usize);
    key.filter(|_| header.count > 0)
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
}
