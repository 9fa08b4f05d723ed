//! The segment files of a log, named `<number>-<index of the next entry>.wal`, both as sixteen hexadecimal
//! digits.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use crate::{Error, Result};

/// A segment that is not open.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(crate) path: PathBuf,
    source: Source,
}

#[derive(Clone, Debug)]
enum Source {
    File,
    #[cfg(any(test, feature = "fuzzing"))]
    Bytes(Vec<u8>),
}

impl Segment {
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn in_memory(name: &str, bytes: Vec<u8>) -> Self {
        Self { path: name.into(), source: Source::Bytes(bytes) }
    }

    /// Opens the segment and returns its reader and its length.
    pub(crate) fn open(&self) -> io::Result<(Box<dyn Read + Send>, u64)> {
        match &self.source {
            Source::File => {
                let file = File::open(&self.path)?;
                let len = file.metadata()?.len();
                Ok((Box::new(BufReader::with_capacity(1 << 16, file)), len))
            }
            #[cfg(any(test, feature = "fuzzing"))]
            Source::Bytes(bytes) => Ok((Box::new(io::Cursor::new(bytes.clone())), bytes.len() as u64)),
        }
    }
}

/// Returns the segments in order, starting with the last one that can have the entry.
pub(crate) fn segments(dir: &Path, index: u64) -> Result<Vec<Segment>> {
    let failed = |source| Error::Io { path: dir.to_owned(), source };
    let mut found = Vec::new();
    for file in fs::read_dir(dir).map_err(failed)? {
        let path = file.map_err(failed)?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        // Other files are segments not in use yet, or files that etcd has renamed.
        if let Some((number, first)) = parse(&name) {
            found.push((number, first, path));
        }
    }
    found.sort_unstable();
    // If the entry was replaced, an earlier segment may have the old version, so start with the last segment
    // that can have it.
    let missing = || Error::Missing { dir: dir.to_owned(), index };
    let begin = found.iter().rposition(|(_, first, _)| *first <= index).ok_or_else(missing)?;
    for pair in found[begin..].windows(2) {
        let expected = pair[0].0.wrapping_add(1);
        if pair[1].0 != expected {
            return Err(Error::Hole { dir: dir.to_owned(), missing: expected });
        }
    }
    let used = found.into_iter().skip(begin);
    Ok(used.map(|(_, _, path)| Segment { path, source: Source::File }).collect())
}

/// Parses a file name into the segment's number and first index.
fn parse(name: &str) -> Option<(u64, u64)> {
    let (number, first) = name.strip_suffix(".wal")?.split_once('-')?;
    let digits = |text: &str| {
        let hex = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if hex { u64::from_str_radix(text, 16).ok() } else { None }
    };
    Some((digits(number)?, digits(first)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory(names: &[&str]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        names.iter().for_each(|name| fs::write(dir.path().join(name), "").unwrap());
        dir
    }

    fn check(names: &[&str], index: u64) -> Result<usize> {
        segments(directory(names).path(), index).map(|found| found.len())
    }

    const ZERO: &str = "0000000000000000-0000000000000000.wal";
    const ONE: &str = "0000000000000001-000000000000000a.wal";
    const TWO: &str = "0000000000000002-0000000000000014.wal";

    #[test]
    fn reading_starts_with_the_last_segment_that_can_have_the_entry() {
        let all = [TWO, ONE, ZERO, "0.tmp", "0000000000000003-0000000000000020.wal.broken", "notes"];
        for (index, expected) in [(1, 3), (9, 3), (10, 2), (19, 2), (20, 1), (1000, 1)] {
            assert_eq!(check(&all, index).unwrap(), expected, "from {index}");
        }
        // The entries from 7 on were replaced after the segment that begins with 10 was started.
        let replaced = [ZERO, ONE, "0000000000000002-0000000000000008.wal"];
        assert_eq!(check(&replaced, 9).unwrap(), 1);
        assert_eq!(check(&replaced, 7).unwrap(), 3);
    }

    #[test]
    fn errors_name_the_missing_entry_or_segment() {
        let error = |names: &[&str], index| check(names, index).unwrap_err().to_string();
        assert!(error(&[ONE, TWO], 9).ends_with("has no log segment with entry 9"));
        assert!(error(&["notes"], 1).ends_with("has no log segment with entry 1"));
        assert!(error(&[ZERO, TWO], 1).ends_with("segment 0000000000000001 is missing"));
        assert_eq!(check(&[ZERO, TWO], 20).unwrap(), 1, "earlier segments are not needed");
        assert!(matches!(segments(Path::new("/no such"), 1), Err(Error::Io { .. })));
    }

    #[test]
    fn only_names_in_etcds_format_are_segments() {
        assert_eq!(parse(ONE), Some((1, 10)));
        for name in
            ["0.tmp", "1-a.wal", "+000000000000001-000000000000000a.wal", ONE.trim_end_matches(".wal")]
        {
            assert_eq!(parse(name), None, "{name}");
        }
    }
}
