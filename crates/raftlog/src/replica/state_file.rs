//! The file in which a replica saves its machine.
//!
//! ```text
//! "machine2" │ length: u64 │ applied position │ checksum of the founders: u32 │ what the machine has written │ CRC-32C of all that: u32
//! ```

use std::fs::{File, TryLockError};
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use crc32c::Crc32cWriter;

use crate::application::Applied;
use crate::error::Error;

const NAME: &str = "raftlog-machine";
const FORMAT: [u8; 8] = *b"machine2";

/// Creates and locks `dir`. The file is read, and first written, before the log takes its own lock.
pub(super) fn lock(dir: &Path) -> Result<File, Error> {
    let path = || dir.to_owned();
    let failed =
        |error: io::Error| Error::Io { operation: "opening", path: path(), message: error.to_string() };
    durable::create_dirs(dir, 0o700).map_err(failed)?;
    let file = File::open(dir).map_err(failed)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Error::Locked { path: path() }),
        Err(TryLockError::Error(error)) => Err(failed(error)),
    }
}

/// Replaces the file in `dir` atomically and durably.
pub(super) fn write(
    dir: &Path,
    applied: &Applied,
    save: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let path = dir.join(NAME);
    let temporary = path.with_extension("tmp");
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    let (mut to, applied) = (BufWriter::new(Crc32cWriter::new(&file)), applied.to_bytes());
    to.write_all(&[&FORMAT[..], &(applied.len() as u64).to_be_bytes(), &applied].concat())?;
    save(&mut to)?;
    to.flush()?;
    (&file).write_all(&to.get_ref().crc32c().to_be_bytes())?;
    durable::publish(&file, &temporary, &path)
}

/// Reads the file in `dir`, if there is one.
pub(super) fn read<M>(
    dir: &Path,
    load: impl FnOnce(&mut dyn Read) -> io::Result<M>,
) -> io::Result<Option<(Applied, M)>> {
    let path = dir.join(NAME);
    let decoded = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        // A killed process may not have synced the name, and the log is purged up to this state.
        file => durable::sync_name(&path).and(file).and_then(|file| decode(BufReader::new(file), load)),
    };
    decoded.map(Some).map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}

pub(crate) fn decode<M>(
    mut file: impl Read + Seek,
    load: impl FnOnce(&mut dyn Read) -> io::Result<M>,
) -> io::Result<(Applied, M)> {
    let invalid = |why| Err(io::Error::new(io::ErrorKind::InvalidData, why));
    let (length, mut checksum) =
        (file.seek(SeekFrom::End(0))?.saturating_sub(4), Crc32cWriter::new(io::sink()));
    file.rewind()?;
    io::copy(&mut file.by_ref().take(length), &mut checksum)?;
    if array(&mut file)? != checksum.crc32c().to_be_bytes() {
        return invalid("the file is damaged: its checksum is wrong");
    }
    file.rewind()?;
    let (mut content, mut applied) = (file.take(length), Vec::new());
    if array(&mut content)? != FORMAT {
        return invalid("the file has an unknown format");
    }
    let length = u64::from_be_bytes(array(&mut content)?);
    content.by_ref().take(length).read_to_end(&mut applied)?;
    Ok((Applied::from_bytes(&applied)?, load(&mut content)?))
}

pub(super) fn array<const N: usize>(from: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).map(|()| bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_damaged_or_cut_file_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), &Applied::default(), |to| to.write_all(b"state")).unwrap();
        let file = std::fs::read(dir.path().join(NAME)).unwrap();
        let decode = |bytes: &[u8]| decode(io::Cursor::new(bytes), |from| io::read_to_string(from));
        assert_eq!(decode(&file).unwrap(), (Applied::default(), "state".to_owned()));
        for at in 0..file.len() {
            let mut damaged = file.clone();
            damaged[at] ^= 1;
            assert!(decode(&damaged).is_err() && decode(&file[..at]).is_err(), "byte {at}");
        }
    }
}
