//! The SHA-256 at the end of a snapshot.

use std::fmt;
use std::io::{self, BufReader, Read, Write};

use aws_lc_rs::digest::{Context, SHA256};

use crate::{Error, Result};

/// The length of the hash.
pub const HASH_BYTES: u64 = 32;
/// The length of a database file is a multiple of this.
const SECTOR_BYTES: u64 = 512;

/// Whether a file of this length ends with a hash.
pub fn has_hash(len: u64) -> bool {
    len % SECTOR_BYTES == HASH_BYTES
}

/// Compares the hash at the end of a file of this length with the hash of its contents.
pub fn check_hash(file: impl Read, len: u64) -> Result<()> {
    let mut file = BufReader::with_capacity(1 << 16, file);
    let mut sink = HashingSink::new(io::sink());
    let mut expected = [0; 32];
    let copied = io::copy(&mut file.by_ref().take(len.saturating_sub(HASH_BYTES)), &mut sink);
    copied.and_then(|_| file.read_exact(&mut expected)).map_err(boltdb::Error::Io)?;
    let found = sink.hash.finish();
    if found.as_ref() == expected {
        return Ok(());
    }
    let list = |hash: &[u8]| hash.iter().map(u8::to_string).collect::<Vec<_>>().join(" ");
    Err(Error::Invalid(format!("expected sha256 [{}], got [{}]", list(&expected), list(found.as_ref()))))
}

/// Turns the database file that is written to it into a snapshot.
pub struct HashingSink<W> {
    sink: W,
    hash: Context,
}

impl<W: Write> HashingSink<W> {
    /// Passes all bytes on to `sink`.
    pub fn new(sink: W) -> Self {
        Self { sink, hash: Context::new(&SHA256) }
    }

    /// Appends the hash, and flushes.
    pub fn finish(mut self) -> io::Result<()> {
        self.sink.write_all(self.hash.finish().as_ref())?;
        self.sink.flush()
    }
}

impl<W: Write> Write for HashingSink<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.sink.write(bytes)?;
        self.hash.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}

impl<W> fmt::Debug for HashingSink<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HashingSink").finish_non_exhaustive()
    }
}
