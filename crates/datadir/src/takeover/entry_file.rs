//! The file in which one member sends entries of etcd's log to the others: each entry follows its length (4 bytes).

use std::io::{self, BufRead, Read as _, Write};

use prost::Message as _;
use wal::Entry;

pub(crate) fn write(sink: &mut impl Write, entry: &Entry) -> io::Result<()> {
    let encoded = entry.encode_to_vec();
    sink.write_all(&u32::try_from(encoded.len()).map_err(io::Error::other)?.to_be_bytes())?;
    sink.write_all(&encoded)
}

/// Returns the next entry, or `None` at the end of the file.
pub(crate) fn read(source: &mut impl BufRead) -> io::Result<Option<Entry>> {
    if source.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut length = [0; 4];
    source.read_exact(&mut length)?;
    // The buffer grows with the bytes that exist, not with a damaged length.
    let length = u64::from(u32::from_be_bytes(length));
    let mut encoded = Vec::new();
    if source.take(length).read_to_end(&mut encoded)? as u64 != length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Entry::decode(bytes::Bytes::from(encoded)).map(Some).map_err(io::Error::other)
}

/// Reads a file, and checks that each entry survives another round of encoding.
#[cfg(any(test, feature = "fuzzing"))]
pub fn takeover_entries(mut bytes: &[u8]) {
    while let Ok(Some(entry)) = read(&mut bytes) {
        let mut again = Vec::new();
        write(&mut again, &entry).expect("memory takes any entry");
        assert_eq!(read(&mut &*again).ok(), Some(Some(entry)));
        assert!(read(&mut &again[..again.len() - 1]).is_err());
    }
}
