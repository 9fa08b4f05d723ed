//! Bounds the pages of a bucket whose records are known only by their sizes.

use super::tree::leaf_bytes;
use crate::page::{ELEMENT_BYTES, HEADER_BYTES};

const HEADER: u64 = HEADER_BYTES as u64;
const ELEMENT: u64 = ELEMENT_BYTES as u64;

/// The sizes of a bucket's records, in any order; see [`Writer::reserve`](crate::Writer::reserve).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BucketSize {
    records: u64,
    /// The total size of the records in their leaves.
    bytes: u64,
    /// The size of the largest record in its leaf.
    record_bytes_max: u64,
    key_bytes_max: u64,
}

impl BucketSize {
    /// Counts a record.
    pub fn add(&mut self, key_len: usize, value_len: usize) {
        let bytes = ELEMENT + key_len as u64 + value_len as u64;
        self.records += 1;
        self.bytes += bytes;
        self.record_bytes_max = self.record_bytes_max.max(bytes);
        self.key_bytes_max = self.key_bytes_max.max(key_len as u64);
    }

    /// The size of a single leaf with all records.
    pub(super) fn single_leaf_bytes(&self) -> u64 {
        HEADER + self.bytes
    }

    /// The most pages that the tree has for any order of the records.
    pub(super) fn pages_max(&self, page_size: usize) -> u64 {
        let page = page_size as u64;
        // A leaf ends only once it has reached its size, and the next record does not fit into its last page.
        let full_leaves =
            (self.bytes / (leaf_bytes(page_size) as u64 - HEADER)).min(self.records.saturating_sub(1));
        let padding = self.record_bytes_max.min(page);
        let leaf_pages = (self.single_leaf_bytes() + full_leaves * (HEADER + padding)).div_ceil(page);
        leaf_pages + self.branch_pages_max(full_leaves + 1, page)
    }

    fn branch_pages_max(&self, leaves: u64, page: u64) -> u64 {
        let child_bytes = ELEMENT + self.key_bytes_max;
        let fanout = ((page - HEADER) / child_bytes).max(2);
        let branch_pages = |children: u64| (HEADER + children * child_bytes).div_ceil(page);
        let mut pages = 0;
        let mut children = leaves;
        while children > 1 {
            // The last child joins a branch that may be full.
            let branches = (children - 1).div_ceil(fanout);
            pages += (branches - 1) * branch_pages(fanout) + branch_pages(children.min(fanout + 1));
            children = branches;
        }
        pages
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use proptest::prelude::*;

    use super::*;
    use crate::{Error, Reader, Result, Shape, Writer};

    /// The length of a record's key, at least 8, and the length of its value.
    type Lengths = (usize, usize);

    fn reserved(records: &[Lengths]) -> Shape {
        let mut size = BucketSize::default();
        records.iter().for_each(|(key_len, value_len)| size.add(*key_len, *value_len));
        let mut writer = Writer::measure();
        writer.reserve(b"large", &size).unwrap();
        end(writer).unwrap()
    }

    fn write<W: Write>(mut writer: Writer<W>, records: &[Lengths]) -> Result<Shape> {
        writer.bucket(b"large")?;
        for (number, (key_len, value_len)) in (0_u64..).zip(records) {
            let mut key = number.to_be_bytes().to_vec();
            key.resize(*key_len, 0);
            writer.put(&key, &vec![7; *value_len])?;
        }
        end(writer)
    }

    /// Adds buckets that nearly fill the root's first page, and one with a page of its own.
    fn end<W: Write>(mut writer: Writer<W>) -> Result<Shape> {
        for (name, value_len) in [(b"m", 950), (b"n", 950), (b"o", 950), (b"z", 2000)] {
            writer.bucket(name)?;
            writer.put(b"key", &vec![7; value_len])?;
        }
        Ok(writer.finish()?.1)
    }

    fn check_fits(records: &[Lengths], shape: Shape) {
        let mut file = Vec::new();
        assert_eq!(write(Writer::with_shape(&mut file, shape).unwrap(), records).unwrap(), shape);
        assert_eq!(file.len() as u64, shape.len_bytes());
        let reader = Reader::new(file.as_slice()).unwrap();
        assert_eq!(reader.check().unwrap(), Vec::<String>::new());
        let mut cursor = reader.bucket(b"large").unwrap().unwrap().cursor();
        let mut found = Vec::new();
        while let Some(record) = cursor.next_record().unwrap() {
            found.push((record.key.len(), record.value.len()));
        }
        assert_eq!(found, records);
        assert!(reader.bucket(b"z").unwrap().unwrap().get(b"key").unwrap().is_some());
    }

    fn runs_of_equal_records() -> impl Strategy<Value = Vec<Lengths>> {
        let key_len = prop_oneof![4 => 8..20_usize, 2 => 8..2100_usize, 1 => 8..32_768_usize];
        let value_len = prop_oneof![0..300_usize, 0..9000_usize, 60_000..70_000_usize];
        let run = (key_len, value_len, 1..40_usize).prop_map(|(key, value, count)| vec![(key, value); count]);
        prop::collection::vec(run, 0..5).prop_map(|runs| runs.concat())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn the_records_and_any_part_of_them_fit(records in runs_of_equal_records(), part in 0..8_usize) {
            let shape = reserved(&records);
            check_fits(&records, shape);
            check_fits(&records[..part.min(records.len())], shape);
        }
    }

    /// Each record fills a leaf exactly, or has one byte in a further page. Four children fill a branch.
    #[test]
    fn the_most_padding_and_full_branches_fit() {
        for count in 0..24 {
            for value_len in [(64 << 10) - 1032, (64 << 10) - 1031] {
                let records = vec![(1000, value_len); count];
                check_fits(&records, reserved(&records));
            }
        }
    }

    #[test]
    fn a_bucket_fits_whether_it_is_inline_or_not() {
        let shape = reserved(&[(8, 5000)]);
        for value_len in 975..995 {
            let records = [(8, value_len)];
            check_fits(&records, reserved(&records));
            check_fits(&records, shape);
        }
    }

    #[test]
    fn the_reserved_pages_exceed_the_needed_ones_by_little() {
        for (value_len, percent_max) in [(300, 1), (3000, 6), (8200, 7), (1 << 20, 1)] {
            let records = vec![(17, value_len); 8_000_000 / value_len];
            let needed = write(Writer::measure(), &records).unwrap().len_bytes();
            let excess = reserved(&records).len_bytes() - needed;
            assert!(excess * 100 <= needed * percent_max, "{value_len}: {excess} of {needed}");
        }
    }

    #[test]
    fn records_that_do_not_fit_are_an_error_before_the_file_is_complete() {
        let shape = reserved(&[(8, 3000); 3]);
        for count in [5, 6, 7, 100] {
            let mut file = Vec::new();
            let written = write(Writer::with_shape(&mut file, shape).unwrap(), &vec![(8, 3000); count]);
            assert!(matches!(written, Err(Error::Shape)), "{count}: {written:?}");
            assert!(matches!(Reader::new(file.as_slice()), Err(Error::Truncated { .. })), "{count}");
        }
    }
}
