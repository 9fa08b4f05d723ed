//! The snapshots that a standby writes: downloads from its source, and copies of its own keys.
//!
//! A member stops if its log finds the disk full. So a file is refused if it does not fit, and is given up if other
//! writers take the space meanwhile.

use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::ops::RangeInclusive;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use backend::ReadTx;
use boltdb::PageSieve;
use changes::Source;
use durable::{MissingSpace, PacedWriter};
use host::Host;

use crate::grpc::Failure;

/// A file leaves as much space free as it takes, within these limits.
const MARGIN_BYTES: RangeInclusive<u64> = 4 << 20..=64 << 20;
/// The progress of a download is logged after this many bytes.
const REPORT_BYTES: u64 = 256 << 20;
/// The end of the name of a file that is not complete.
const PART: &str = ".standby-part";

/// A new file. Its temporary name is removed when it is dropped.
struct SnapshotFile<'a> {
    host: Host,
    directory: &'a Path,
    file: File,
    path: PathBuf,
}

impl<'a> SnapshotFile<'a> {
    fn create(host: Host, directory: &'a Path) -> io::Result<Self> {
        let path = directory.join(format!("{:x}{PART}", host.random()));
        let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
        Ok(Self { host, directory, file, path })
    }

    /// A file without a name, of which a crash leaves nothing.
    fn unnamed(host: Host, directory: &'a Path) -> Result<Self, Failure> {
        let created =
            Self::create(host, directory).and_then(|file| fs::remove_file(&file.path).map(|()| file));
        created.map_err(|error| failure(directory, &error))
    }

    fn writer(&self) -> PacedWriter<'_> {
        let free_bytes = || self.host.free_bytes().or_else(|| raftlog::free_disk_bytes(self.directory));
        PacedWriter::new(&self.file, MARGIN_BYTES, free_bytes)
    }

    /// Adds to a lack of space whose disk it is, and which [copies](super::gap) take space there.
    fn explain(&self, error: io::Error) -> io::Error {
        if error.kind() != io::ErrorKind::StorageFull {
            return error;
        }
        let files = fs::read_dir(self.directory).into_iter().flatten().flatten();
        let copies = files.filter(|file| file.file_name().to_string_lossy().starts_with("standby-"));
        let mib = copies.filter_map(|copy| Some(copy.metadata().ok()?.len())).sum::<u64>().div_ceil(1 << 20);
        let advice = match mib {
            0 => String::new(),
            _ => format!(
                "; move the copies {}/standby-*.db, which take {mib} MiB, to your backups",
                self.directory.display()
            ),
        };
        let cause = match error.get_ref().and_then(|cause| cause.downcast_ref::<MissingSpace>()) {
            Some(missing) => format!("no room: the disk of the standby lacks {} MiB", missing.mib),
            None => error.to_string(),
        };
        io::Error::new(error.kind(), cause + &advice)
    }
}

impl Drop for SnapshotFile<'_> {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.path));
    }
}

fn failure(path: &Path, error: &impl std::fmt::Display) -> Failure {
    Failure::unknown(format!("etcd-rs: cannot write to {}: {error}", path.display()))
}

/// Writes a part of a download, after which `remaining` bytes will follow.
fn receive(writer: &mut PacedWriter<'_>, offset: u64, bytes: &[u8], remaining: u64) -> io::Result<()> {
    let len = bytes.len() as u64;
    if writer.written() == 0 {
        writer.reserve(remaining.saturating_add(len))?;
    }
    writer.write_all_at(bytes, offset)?;
    if writer.written() % REPORT_BYTES < len {
        tracing::info!(
            written_bytes = writer.written(),
            remaining_bytes = remaining,
            "the standby is writing a snapshot"
        );
    }
    Ok(())
}

/// Receives a current snapshot into a file in `directory` that has no name. A sync would block the runtime, and the file
/// needs none.
pub(super) async fn download(source: &Source, host: Host, directory: &Path) -> Result<File, Failure> {
    let out = SnapshotFile::unnamed(host, directory)?;
    let mut writer = out.writer().without_syncs();
    source.revision().await?;
    let received = source.snapshot_pieces(|piece| {
        let offset = writer.written();
        receive(&mut writer, offset, &piece.blob, piece.remaining_bytes).map_err(|error| out.explain(error))
    });
    received.await?;
    out.file.try_clone().map_err(|error| failure(directory, &error))
}

/// Like [`download`], but the file has holes instead of the keys, and so takes little space.
pub(super) async fn download_without_keys(
    source: &Source,
    host: Host,
    directory: &Path,
) -> Result<File, Failure> {
    let out = SnapshotFile::unnamed(host, directory)?;
    let mut writer = out.writer().without_syncs();
    let mut sieve = PageSieve::new(is_revision);
    let mut len = 0;
    source.revision().await?;
    let received = source.snapshot_pieces(|piece| {
        len += piece.blob.len() as u64;
        let written = sieve.push(&piece.blob, |offset, page| receive(&mut writer, offset, page, 0));
        written.map_err(|error| out.explain(error))
    });
    received.await?;
    let written = sieve.finish(|offset, page| receive(&mut writer, offset, page, 0));
    written.map_err(|error| failure(directory, &out.explain(error)))?;
    out.file.set_len(len).and_then(|()| out.file.try_clone()).map_err(|error| failure(directory, &error))
}

/// Whether this is etcd's key of a change: the main revision, `_`, the sub revision, and `t` for a delete.
fn is_revision(key: &[u8]) -> bool {
    matches!(key.len(), 17 | 18) && key[0] == 0 && key[8..].starts_with(b"_\0\0\0\0")
}

/// Saves a state at `path` in `directory`, as `snapshot save` does, completely or not at all. This blocks.
pub(super) fn save(state: &dyn ReadTx, host: Host, directory: &Path, path: &Path) -> Result<(), Failure> {
    let saved = || -> Result<(), Box<dyn std::error::Error>> {
        // A crash may have interrupted an earlier copy.
        for entry in fs::read_dir(directory)?.flatten() {
            if entry.file_name().to_string_lossy().ends_with(PART) {
                drop(fs::remove_file(entry.path()));
            }
        }
        let out = SnapshotFile::create(host, directory)?;
        let written = datadir::write_snapshot_with_hash(state, |bytes| {
            tracing::info!(remaining_bytes = bytes, "the standby is writing a snapshot");
            let mut writer = out.writer();
            writer.reserve(bytes).map(|()| BufWriter::with_capacity(1 << 20, writer))
        });
        match written {
            Err(datadir::Error::Snapshot(boltdb::Error::Io(error))) => Err(out.explain(error).into()),
            Err(error) => Err(error.into()),
            Ok(()) => Ok(durable::publish(&out.file, &out.path, path)?),
        }
    };
    saved().map_err(|error| failure(path, &error))
}
