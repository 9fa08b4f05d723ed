//! The snapshots that a standby writes: downloads from its source, and copies of its own state.
//!
//! A member stops if its log finds the disk full. So a file is refused if it does not fit, and is given up if other
//! writers take the space meanwhile.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use backend::Backend;
use boltdb::{PageSieve, Writer};
use changes::Source;
use host::Host;
use ring::digest::{Context, SHA256};

use crate::grpc::Failure;

/// A file leaves as much space free as it takes, within these limits.
const MARGIN_BYTES_MIN: u64 = 4 << 20;
const MARGIN_BYTES_MAX: u64 = 64 << 20;
/// The free space is measured again after this many bytes.
const MEASURED_BYTES: u64 = 1 << 20;
/// The progress is logged after this many bytes.
const REPORT_BYTES: u64 = 256 << 20;
/// The end of the name of a file that is not complete.
const PART: &str = ".standby-part";

/// A new file. Its temporary name is removed when it is dropped.
struct SnapshotFile {
    host: Host,
    file: File,
    path: PathBuf,
    written: u64,
    /// The value of `written` at which the free space is measured next.
    measured_until: u64,
}

impl SnapshotFile {
    fn create(host: Host, directory: &Path) -> io::Result<Self> {
        let path = directory.join(format!("{:x}{PART}", host.random()));
        let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
        Ok(Self { host, file, path, written: 0, measured_until: 0 })
    }

    /// A file without a name, of which a crash leaves nothing.
    fn unnamed(host: Host, directory: &Path) -> Result<Self, Failure> {
        let created =
            Self::create(host, directory).and_then(|file| fs::remove_file(&file.path).map(|()| file));
        created.map_err(|error| failure(directory, &error))
    }

    /// Writes the bytes if they fit, together with the `remaining` ones that will follow.
    fn write_at(&mut self, offset: u64, bytes: &[u8], remaining: u64) -> io::Result<()> {
        let len = bytes.len() as u64;
        if self.written + len > self.measured_until {
            let rest = remaining.saturating_add(len);
            let margin = self.written.saturating_add(rest).clamp(MARGIN_BYTES_MIN, MARGIN_BYTES_MAX);
            let missing = rest.saturating_add(margin).saturating_sub(self.free_bytes());
            if missing > 0 {
                let text = format!(
                    "the disk of the standby lacks {} MiB{}",
                    missing.div_ceil(1 << 20),
                    self.kept_copies().unwrap_or_default()
                );
                return Err(io::Error::new(io::ErrorKind::StorageFull, text));
            }
            self.measured_until = self.written + MEASURED_BYTES;
        }
        self.written += len;
        if self.written % REPORT_BYTES < len {
            tracing::info!(
                written_bytes = self.written,
                remaining_bytes = remaining,
                "the standby is writing a snapshot"
            );
        }
        self.file.write_all_at(bytes, offset)
    }

    /// Names the space of the [copies](super::gap) beside this file, if there are any.
    fn kept_copies(&self) -> Option<String> {
        let directory = self.path.parent()?;
        let files = fs::read_dir(directory).ok()?.flatten();
        let copies = files.filter(|file| file.file_name().to_string_lossy().starts_with("standby-"));
        let mib = copies.filter_map(|copy| Some(copy.metadata().ok()?.len())).sum::<u64>().div_ceil(1 << 20);
        (mib > 0).then(|| {
            format!(
                "; move the copies {}/standby-*.db, which take {mib} MiB, to your backups",
                directory.display()
            )
        })
    }

    /// A file system that does not tell its size counts as empty.
    fn free_bytes(&self) -> u64 {
        self.host.free_bytes().or_else(|| raftlog::free_disk_bytes(self.path.parent()?)).unwrap_or(u64::MAX)
    }
}

impl Drop for SnapshotFile {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.path));
    }
}

fn failure(path: &Path, error: &impl std::fmt::Display) -> Failure {
    Failure::unknown(format!("etcd-rs: cannot write to {}: {error}", path.display()))
}

/// Receives a current snapshot into a file in `directory` that has no name.
pub(super) async fn download(source: &Source, host: Host, directory: &Path) -> Result<File, Failure> {
    let mut out = SnapshotFile::unnamed(host, directory)?;
    source.revision().await?;
    source.snapshot_pieces(|piece| out.write_at(out.written, &piece.blob, piece.remaining_bytes)).await?;
    out.file.try_clone().map_err(|error| failure(directory, &error))
}

/// Like [`download`], but the file has holes instead of the keys, and so takes little space.
pub(super) async fn download_without_keys(
    source: &Source,
    host: Host,
    directory: &Path,
) -> Result<File, Failure> {
    let (mut out, mut sieve, mut len) =
        (SnapshotFile::unnamed(host, directory)?, PageSieve::new(is_revision), 0);
    source.revision().await?;
    let received = source.snapshot_pieces(|piece| {
        len += piece.blob.len() as u64;
        sieve.push(&piece.blob, |offset, page| out.write_at(offset, page, 0))
    });
    received.await?;
    out.file.set_len(len).and_then(|()| out.file.try_clone()).map_err(|error| failure(directory, &error))
}

/// Whether this is etcd's key of a change: the main revision, `_`, the sub revision, and `t` for a delete.
fn is_revision(key: &[u8]) -> bool {
    matches!(key.len(), 17 | 18) && key[0] == 0 && key[8..].starts_with(b"_\0\0\0\0")
}

/// Saves the state at `path` in `directory`, as `snapshot save` does, completely or not at all. This blocks.
pub(super) fn save(backend: &dyn Backend, host: Host, directory: &Path, path: &Path) -> Result<(), Failure> {
    let saved = || -> Result<(), Box<dyn std::error::Error>> {
        // A crash may have interrupted an earlier copy.
        for entry in fs::read_dir(directory)?.flatten() {
            if entry.file_name().to_string_lossy().ends_with(PART) {
                drop(fs::remove_file(entry.path()));
            }
        }
        let view = backend.read()?;
        let (_, shape) = ::migrate::write_snapshot(&*view, Writer::measure())?;
        let (out, hash) = (SnapshotFile::create(host, directory)?, Context::new(&SHA256));
        let mut hashed = HashedFile { out, hash, remaining: shape.len_bytes() };
        ::migrate::write_snapshot(&*view, Writer::with_shape(BufWriter::new(&mut hashed), shape)?)?
            .0
            .flush()?;
        let HashedFile { mut out, hash, .. } = hashed;
        out.write_at(out.written, hash.finish().as_ref(), 0)?;
        Ok(durable::publish(&out.file, &out.path, path)?)
    };
    saved().map_err(|error| failure(path, &error))
}

struct HashedFile {
    out: SnapshotFile,
    hash: Context,
    remaining: u64,
}

impl Write for HashedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.remaining = self.remaining.saturating_sub(bytes.len() as u64);
        self.out.write_at(self.out.written, bytes, self.remaining)?;
        self.hash.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
