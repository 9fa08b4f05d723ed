//! The two meta pages at the start of a file, which locate everything else.
//!
//! ```text
//! page 0 or 1: header (16 bytes), magic u32, version u32, page size u32, flags u32, root u64, sequence u64,
//!              freelist u64, high water mark u64, txid u64, checksum u64        all little endian
//! ```
//!
//! Each transaction writes only one of the two, so the other stays valid if the write fails. The valid page
//! with the higher transaction id is used.

use crate::page::{self, HEADER_BYTES};
use crate::source::Source;
use crate::{Error, Result};

const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;
const BODY_BYTES: usize = 64;
/// The freelist id of a file without a freelist: all unreachable pages are free.
pub(crate) const NO_FREELIST: u64 = u64::MAX;
/// The valid page sizes.
pub(crate) const PAGE_BYTES: std::ops::RangeInclusive<u32> = 1 << 10..=1 << 16;

/// The contents of a meta page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) page_size: u32,
    pub(crate) root: u64,
    pub(crate) freelist: u64,
    /// The id after the highest page ever used.
    pub(crate) high_water: u64,
    pub(crate) txid: u64,
}

/// The 64-bit FNV-1a hash.
fn fnv(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

impl Meta {
    /// Encodes the meta page, padded to the page size.
    pub(crate) fn encode(&self, id: u64) -> Vec<u8> {
        let mut bytes = page::header(id, page::META, 0, 0).to_vec();
        for number in [MAGIC, VERSION, self.page_size, 0] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        for number in [self.root, 0, self.freelist, self.high_water, self.txid] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        let checksum = fnv(&bytes[HEADER_BYTES..]);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        bytes.resize(self.page_size as usize, 0);
        bytes
    }

    /// Reads the meta page at `offset`; `None` if it is invalid.
    fn read(source: &impl Source, offset: u64) -> Result<Option<Self>> {
        let mut bytes = [0; HEADER_BYTES + BODY_BYTES];
        match source.read_exact_at(&mut bytes, offset) {
            Ok(()) => Ok(Self::decode(&bytes[HEADER_BYTES..])),
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn decode(body: &[u8]) -> Option<Self> {
        let short = |at: usize| page::u32_at(body, at);
        let long = |at: usize| page::u64_at(body, at);
        let page_size = short(8);
        let whole = short(0) == MAGIC
            && short(4) == VERSION
            && PAGE_BYTES.contains(&page_size)
            && page_size.is_power_of_two()
            && long(56) == fnv(&body[..56]);
        whole.then(|| Self {
            page_size,
            root: long(16),
            freelist: long(32),
            high_water: long(40),
            txid: long(48),
        })
    }

    /// Finds the current meta page.
    ///
    /// # Errors
    /// No meta page is valid, or the file is shorter than the meta page requires.
    pub(crate) fn find(source: &impl Source) -> Result<Self> {
        let first = Self::read(source, 0)?;
        // Before the search for a second page, which might find the first page of a database in a tar file.
        if first.is_none()
            && let Some(format) = crate::packing::format(source)
        {
            return Err(Error::Packed { format });
        }
        let second = match first {
            Some(first) => Self::read(source, u64::from(first.page_size))?,
            // The position of the second page depends on the page size, which is unknown here.
            None => Self::probe(source)?,
        };
        let second = second.filter(|second| first.is_none_or(|first| first.page_size == second.page_size));
        let newest = first.into_iter().chain(second).max_by_key(|meta| meta.txid).ok_or(Error::Invalid)?;
        let needed = newest.high_water.saturating_mul(u64::from(newest.page_size));
        let len = source.len()?;
        if needed > len {
            return Err(Error::Truncated { len, needed });
        }
        Ok(newest)
    }

    fn probe(source: &impl Source) -> Result<Option<Self>> {
        let mut page_size = *PAGE_BYTES.start();
        while PAGE_BYTES.contains(&page_size) {
            if let Some(meta) = Self::read(source, u64::from(page_size))?.filter(|m| m.page_size == page_size)
            {
                return Ok(Some(meta));
            }
            page_size *= 2;
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meta(txid: u64) -> Meta {
        Meta { page_size: 1024, root: 3, freelist: NO_FREELIST, high_water: 2, txid }
    }

    fn file(first: &Meta, second: &Meta) -> Vec<u8> {
        [first.encode(0), second.encode(1)].concat()
    }

    #[test]
    fn the_checksum_is_fnv_1a() {
        assert_eq!(fnv(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv(b"foobar"), 0x8594_4171_f739_67e8);
    }

    #[test]
    fn the_newest_valid_meta_page_is_used() {
        let find = |bytes: &[u8]| Meta::find(&bytes);
        assert_eq!(find(&file(&meta(4), &meta(3))).unwrap(), meta(4));
        assert_eq!(find(&file(&meta(4), &meta(5))).unwrap(), meta(5));
        for damaged in [16, 24, 60, 72] {
            let mut bytes = file(&meta(4), &meta(5));
            bytes[1024 + damaged] ^= 1;
            assert_eq!(find(&bytes).unwrap(), meta(4), "byte {damaged} of the second");
            bytes[damaged] ^= 1;
            assert!(matches!(find(&bytes), Err(Error::Invalid)), "byte {damaged} of both");
            bytes[1024 + damaged] ^= 1;
            assert_eq!(find(&bytes).unwrap(), meta(5), "byte {damaged} of the first");
        }
    }

    #[test]
    fn other_files_and_truncated_databases_are_rejected() {
        for bytes in [&[][..], b"text", &[0; 4096]] {
            assert!(matches!(Meta::find(&bytes), Err(Error::Invalid)));
        }
        let bytes = file(&Meta { high_water: 3, ..meta(1) }, &meta(0));
        assert!(matches!(Meta::find(&bytes.as_slice()), Err(Error::Truncated { len: 2048, needed: 3072 })));
        let endless = file(&Meta { high_water: u64::MAX, ..meta(1) }, &meta(0));
        assert!(matches!(Meta::find(&endless.as_slice()), Err(Error::Truncated { .. })));
    }
}
