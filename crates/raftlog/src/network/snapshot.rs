//! Sends a snapshot to a member that the log can no longer bring up to date, and receives one.
//!
//! The leader's application writes its state as files. The receiver gets their names and sizes, and responds
//! with how much of each it has from an earlier attempt; only the rest is sent. Each file is followed by its
//! checksum, and the snapshot is only installed if all checksums match.
//!
//! After an interruption the sender offers the same files again. Both members remember their checksums, so neither
//! reads a file twice.
//!
//! The receiver can only resume a transfer from the same sender, and only until it restarts. It refuses a
//! snapshot that does not fit on its disk.

mod checkpoint;
mod incoming;
#[cfg(test)]
mod tests;
mod transfer;

use std::path::Path;
use std::{fs, io};

use host::Host;
use tonic::Status;

pub(crate) use self::checkpoint::Outgoing;
pub(crate) use self::incoming::Incoming;
pub(crate) use self::transfer::{reach, send, with_backoff};
use super::wire::FileRecord;

/// The size of a file chunk in one message.
const PIECE_BYTES: usize = 512 << 10;
/// The number of chunks that are read in advance, or wait to be written.
const PIECES_WAITING: usize = 4;

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

async fn blocking<T: Send + 'static>(
    host: Host,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    host.blocking(work).await.map_err(internal)?.map_err(internal)
}

/// The files in `dir` and below it, sorted by their relative paths.
fn list(dir: &Path) -> io::Result<Vec<FileRecord>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().into_string();
        let name = name.map_err(|name| io::Error::other(format!("a file name is not UTF-8: {name:?}")))?;
        if entry.file_type()?.is_dir() {
            let below = list(&entry.path())?.into_iter();
            files.extend(below.map(|file| FileRecord { name: format!("{name}/{}", file.name), ..file }));
        } else {
            files.push(FileRecord { name, size: entry.metadata()?.len() });
        }
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}
