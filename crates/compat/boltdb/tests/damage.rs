//! Tests damaged files: reading them returns an error with the position, and the integrity check finds the
//! damage.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

use std::io::{Cursor, Seek as _, SeekFrom};

use etcd_rs_boltdb::{Error, Reader, Result, Writer};

const PAGE: usize = 1024;

/// Creates a file with the bucket `few`, which has one page, and the bucket `many` with branches and leaves,
/// whose pages start at 3.
fn file() -> Vec<u8> {
    let mut writer = Writer::with_page_size(Cursor::new(Vec::new()), 1024).unwrap();
    writer.bucket(b"few").unwrap();
    for n in 0..20_u8 {
        writer.put(&[n], &[n; 20]).unwrap();
    }
    writer.bucket(b"many").unwrap();
    for n in 0..2000_u16 {
        writer.put(&n.to_be_bytes(), &[7; 40]).unwrap();
    }
    let (mut sink, shape) = writer.finish().unwrap();
    sink.seek(SeekFrom::Start(0)).unwrap();
    shape.write_front(&mut sink).unwrap();
    sink.into_inner()
}

/// Reads everything and returns the number of records.
fn read(bytes: &[u8]) -> Result<usize> {
    let reader = Reader::new(bytes)?;
    let mut count = 0;
    for name in [&b"few"[..], b"many"] {
        let Some(bucket) = reader.bucket(name)? else { continue };
        let mut cursor = bucket.cursor();
        while cursor.next_record()?.is_some() {
            count += 1;
        }
    }
    Ok(count)
}

fn errors(bytes: &[u8]) -> String {
    Reader::new(bytes).unwrap().check().unwrap().join("\n")
}

/// The id of the first page of this kind, starting at page `from`.
fn find(bytes: &[u8], kind: u8, from: usize) -> usize {
    (from..bytes.len() / PAGE).find(|id| is_node(bytes, kind, *id)).unwrap()
}

/// Whether a node of this kind begins at the page. An overflow page has no header.
fn is_node(bytes: &[u8], kind: u8, id: usize) -> bool {
    bytes[id * PAGE..].starts_with(&(id as u64).to_le_bytes()) && bytes[id * PAGE + 8] == kind
}

const BRANCH: u8 = 1;
const LEAF: u8 = 2;

fn change(what: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = file();
    what(&mut bytes);
    bytes
}

fn refused(bytes: &[u8], detail: &str) {
    let error = read(bytes).unwrap_err().to_string();
    assert!(error.contains(detail), "{error}");
    let errors = errors(bytes);
    assert!(!errors.is_empty(), "the integrity check must find the damage");
}

#[test]
fn an_undamaged_file_is_read_completely() {
    assert_eq!(read(&file()).unwrap(), 2020);
    assert_eq!(errors(&file()), "");
    let with_trailer = change(|bytes| bytes.extend_from_slice(&[1; 32]));
    assert_eq!(read(&with_trailer).unwrap(), 2020);
}

#[test]
fn a_truncated_file_is_reported_as_truncated_or_invalid() {
    let whole = file();
    for len in (0..whole.len()).step_by(511) {
        match read(&whole[..len]) {
            Err(Error::Invalid) => assert!(len < PAGE, "{len}"),
            Err(Error::Truncated { needed, .. }) => assert_eq!(needed, whole.len() as u64),
            other => panic!("{other:?} of {len} bytes"),
        }
    }
}

#[test]
fn a_page_that_is_its_own_child_is_an_error() {
    let own_child = |count: Option<u8>| {
        change(|bytes| {
            let branch = find(bytes, BRANCH, 3);
            let element = branch * PAGE + 16;
            bytes[element + 8..element + 16].copy_from_slice(&(branch as u64).to_le_bytes());
            if let Some(count) = count {
                bytes[branch * PAGE + 10] = count;
            }
        })
    };
    refused(&own_child(None), "needs to be < than key of the next element in ancestor");
    // With the page itself as the only child, the keys are in order, so only the depth limit ends the read.
    let bytes = own_child(Some(1));
    refused(&bytes, "the tree is too deep");
    assert!(errors(&bytes).contains("multiple references"), "{}", errors(&bytes));
}

#[test]
fn two_elements_with_the_same_child_are_an_error() {
    let bytes = change(|bytes| {
        let element = find(bytes, BRANCH, 3) * PAGE + 16;
        let first = bytes[element + 8..element + 16].to_vec();
        bytes[element + 24..element + 32].copy_from_slice(&first);
    });
    refused(&bytes, "the first key needs to be >= the key in the ancestor");
    assert!(errors(&bytes).contains("multiple references"), "{}", errors(&bytes));
}

#[test]
fn a_child_outside_of_the_file_is_an_error() {
    for child in [0, 1, 10_000, u64::MAX] {
        let bytes = change(|bytes| {
            let element = find(bytes, BRANCH, 3) * PAGE + 16;
            bytes[element + 8..element + 16].copy_from_slice(&child.to_le_bytes());
        });
        refused(&bytes, &format!("page {child}: out of bounds"));
    }
}

#[test]
fn a_page_with_too_many_overflow_pages_is_an_error() {
    for overflow in [u32::MAX, 10_000] {
        let bytes = change(|bytes| {
            let leaf = find(bytes, LEAF, 5) * PAGE;
            bytes[leaf + 12..leaf + 16].copy_from_slice(&overflow.to_le_bytes());
        });
        refused(&bytes, "overflow pages are too many");
    }
    // The page also claims the page after it, which only the integrity check can detect.
    let overlapping = change(|bytes| {
        let leaf = find(bytes, LEAF, 5) * PAGE;
        bytes[leaf + 12] += 1;
    });
    assert!(errors(&overlapping).contains("multiple references"));
}

/// The last record, which determines a snapshot's revision, was missing, and no error was reported.
#[test]
fn every_access_to_an_empty_leaf_below_the_root_is_an_error() {
    let bytes = change(|bytes| {
        let pages = bytes.len() / PAGE;
        let last = (3..pages - 1).rev().find(|id| is_node(bytes, LEAF, *id)).unwrap();
        bytes[last * PAGE + 10..last * PAGE + 12].fill(0);
    });
    refused(&bytes, "an empty page below the root");
    let reader = Reader::new(bytes.as_slice()).unwrap();
    let many = reader.bucket(b"many").unwrap().unwrap();
    for error in [many.last().unwrap_err(), many.get(&1999_u16.to_be_bytes()).unwrap_err()] {
        assert!(error.to_string().ends_with("an empty page below the root"), "{error}");
    }
}

/// etcd #20271: a page with an unexpected id caused a panic.
#[test]
fn a_page_with_the_id_of_another_is_an_error() {
    let bytes = change(|bytes| {
        let leaf = find(bytes, LEAF, 4);
        let next = find(bytes, LEAF, leaf + 1);
        let copy = bytes[next * PAGE..(next + 1) * PAGE].to_vec();
        bytes[leaf * PAGE..(leaf + 1) * PAGE].copy_from_slice(&copy);
    });
    refused(&bytes, "its header has page id");
}

#[test]
fn unordered_keys_within_and_across_pages_are_an_error() {
    let leaf = |bytes: &[u8]| find(bytes, LEAF, 4) * PAGE;
    let key = |bytes: &[u8], at: usize| {
        let element = leaf(bytes) + 16 + 16 * at;
        element + usize::from(bytes[element + 4]) + 256 * usize::from(bytes[element + 5])
    };
    let bytes = change(|bytes| {
        let at = key(bytes, 2);
        bytes[at] = 0xff;
    });
    refused(&bytes, "needs to be > than previous element");
    let bytes = change(|bytes| {
        let count_at = leaf(bytes) + 10;
        let last = usize::from(u16::from_le_bytes([bytes[count_at], bytes[count_at + 1]])) - 1;
        let at = key(bytes, last);
        bytes[at] = 0xff;
    });
    refused(&bytes, "needs to be < than key of the next element in ancestor");
}

#[test]
fn a_file_with_a_flipped_bit_that_passes_the_check_is_readable() {
    let whole = file();
    for at in (0..whole.len()).step_by(211) {
        let mut bytes = whole.clone();
        bytes[at] ^= 1 << (at % 8);
        let Ok(reader) = Reader::new(bytes.as_slice()) else { continue };
        let sound = reader.check().unwrap().is_empty();
        let outcome = read(&bytes);
        assert!(!sound || outcome.is_ok(), "byte {at}: {outcome:?}");
    }
}
