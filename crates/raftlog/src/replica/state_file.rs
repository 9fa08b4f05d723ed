//! The format of a saved machine and of a backup.
//!
//! ```text
//! "machine3" │ length: u64 │ applied position │ checksum of the founders: u32 │ cluster version: u32 │ state version: u32 │
//! what the machine has written │ CRC-32C of all that: u32
//! ```
//!
//! While both versions are 1, the file omits them and begins with "machine2".

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::Path;

use crc32c::Crc32cWriter;

use crate::application::Applied;

const UNVERSIONED: [u8; 8] = *b"machine2";
const VERSIONED: [u8; 8] = *b"machine3";
const BUFFER_BYTES: usize = 64 << 10;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StateHeader {
    pub(super) applied: Applied,
    pub(super) founders: [u8; 4],
    pub(super) cluster_version: u32,
    pub(super) state_version: u32,
}

pub(crate) struct StateFile<T> {
    pub(crate) header: StateHeader,
    pub(super) content: T,
    pub(super) checksum: u32,
}

/// Returns the checksum.
pub(crate) fn encode(
    to: &mut dyn Write,
    header: &StateHeader,
    save: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<u32> {
    let mut to = BufWriter::with_capacity(BUFFER_BYTES, Crc32cWriter::new(to));
    let applied = header.applied.to_bytes();
    let (format, versions) = match [header.cluster_version, header.state_version] {
        [1, 1] => (UNVERSIONED, Vec::new()),
        versions => (VERSIONED, versions.map(u32::to_be_bytes).concat()),
    };
    let length = (applied.len() as u64).to_be_bytes();
    to.write_all(&[&format[..], &length, &applied, &header.founders, &versions].concat())?;
    save(&mut to)?;
    to.flush()?;
    let checksum = to.get_ref().crc32c();
    to.get_mut().write_all(&checksum.to_be_bytes()).map(|()| checksum)
}

pub(super) fn read<T>(
    path: &Path,
    load: impl FnOnce(&StateHeader, &mut dyn Read) -> io::Result<T>,
) -> io::Result<StateFile<T>> {
    let file = durable::descriptors::retry(|| File::open(path));
    let decoded = file.and_then(|file| decode(BufReader::with_capacity(BUFFER_BYTES, file), load));
    decoded.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}

pub(crate) fn decode<T>(
    mut file: impl Read + Seek,
    load: impl FnOnce(&StateHeader, &mut dyn Read) -> io::Result<T>,
) -> io::Result<StateFile<T>> {
    let invalid = |why| Err(io::Error::new(io::ErrorKind::InvalidData, why));
    let mut format = Vec::new();
    file.by_ref().take(8).read_to_end(&mut format)?;
    if format != UNVERSIONED && format != VERSIONED {
        return invalid(
            "the file has an unknown format: it is no saved machine, is damaged, or needs a newer library",
        );
    }
    let length = file.seek(SeekFrom::End(-4))?;
    let mut summed = Crc32cWriter::new(io::sink());
    file.rewind()?;
    io::copy(&mut file.by_ref().take(length), &mut summed)?;
    let checksum = u32::from_be_bytes(array(&mut file)?);
    if checksum != summed.crc32c() {
        return invalid("the file is damaged: its checksum is wrong");
    }
    file.rewind()?;
    let mut rest = file.take(length);
    let mut applied = Vec::new();
    let has_versions = array(&mut rest)? == VERSIONED;
    let length = u64::from_be_bytes(array(&mut rest)?);
    rest.by_ref().take(length).read_to_end(&mut applied)?;
    let applied = Applied::from_bytes(&applied)?;
    let founders = array(&mut rest)?;
    let mut version = || if has_versions { array(&mut rest).map(u32::from_be_bytes) } else { Ok(1) };
    let header = StateHeader { applied, founders, cluster_version: version()?, state_version: version()? };
    Ok(StateFile { content: load(&header, &mut rest)?, header, checksum })
}

fn array<const N: usize>(from: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).map(|()| bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_damaged_or_cut_file_is_refused() {
        for (cluster_version, state_version, format) in
            [(1, 1, "machine2"), (1, 2, "machine3"), (3, 1, "machine3")]
        {
            let header =
                StateHeader { applied: Applied::default(), founders: [7; 4], cluster_version, state_version };
            let mut file = Vec::new();
            let checksum = encode(&mut file, &header, |to| to.write_all(b"state")).unwrap();
            assert!(file.starts_with(format.as_bytes()));
            let decode = |bytes: &[u8]| decode(io::Cursor::new(bytes), |_, from| io::read_to_string(from));
            let decoded = decode(&file).unwrap();
            assert_eq!((decoded.header, &*decoded.content, decoded.checksum), (header, "state", checksum));
            for at in 0..file.len() {
                let mut damaged = file.clone();
                damaged[at] ^= 1;
                assert!(decode(&damaged).is_err() && decode(&file[..at]).is_err(), "byte {at}");
            }
        }
    }
}
