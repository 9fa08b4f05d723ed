//! Writes a snapshot in etcd's format to a file.

use std::io::{self, BufWriter, Read, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use backend::ReadTx;
use durable::{PacedWriter, PartialFile};
use snapshot::ClusterRecords;

use crate::disk::directory::{JOURNAL, RESERVE, RESTORING, STATE};
use crate::{Error, Result};

/// The most space that a snapshot leaves free on the disk of its database.
const MARGIN_BYTES_MAX: u64 = 8 << 20;

/// Replaces the file at `path` by a snapshot, and returns its revision. `dir` is the directory of the database.
pub(crate) fn save(
    backend: &dyn backend::Backend,
    dir: Option<&Path>,
    path: &Path,
    is_cancelled: &dyn Fn() -> bool,
) -> Result<i64> {
    let is_own = |name| path.ends_with(name);
    if [JOURNAL, RESERVE, RESTORING].into_iter().any(is_own)
        || path.parent().is_some_and(|dir| dir.ends_with(STATE))
    {
        return Err(Error::Invalid(format!("{} is the name of a database's own file", path.display())));
    }
    if path.metadata().is_ok_and(|found| !found.is_file()) {
        return Err(Error::Invalid(format!("{} is not a regular file", path.display())));
    }
    let save = || {
        let partial = PartialFile::beside(path).map_err(boltdb::Error::Io)?;
        let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
        let margin_max = if dir.and_then(device) == device(partial.path()) { MARGIN_BYTES_MAX } else { 0 };
        let revision = write(&*backend.read()?, &partial, margin_max, is_cancelled)?;
        partial.publish(path).map_err(boltdb::Error::Io)?;
        Ok(revision)
    };
    save().map_err(snapshot_failure("write the snapshot", path))
}

fn write(
    view: &dyn ReadTx,
    partial: &PartialFile,
    margin_max: u64,
    is_cancelled: &dyn Fn() -> bool,
) -> snapshot::Result<i64> {
    snapshot::write_with_hash(view, &ClusterRecords::default(), &|| check_cancelled(is_cancelled), |length| {
        let mut stream =
            PacedWriter::new(partial.file(), 0..=margin_max, || host::free_disk_bytes(partial.path()));
        stream.reserve(length)?;
        Ok(BufWriter::with_capacity(1 << 20, Cancellable { stream, is_cancelled }))
    })
}

pub(crate) fn snapshot_failure(
    operation: &'static str,
    path: &Path,
) -> impl FnOnce(snapshot::Error) -> Error {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    use snapshot::Error::{Backend, File, Keyspace};
    move |error| match error {
        File(boltdb::Error::Io(error)) if matches!(error.kind(), StorageFull | QuotaExceeded) => {
            Error::NoSpace
        }
        Backend(error) | Keyspace(mvcc::Error::Backend(error)) if error.is_no_space() => Error::NoSpace,
        error => Error::storage(format!("cannot {operation} {}: {error}", path.display())),
    }
}

fn check_cancelled(is_cancelled: &dyn Fn() -> bool) -> io::Result<()> {
    if is_cancelled() { Err(io::Error::other("cancelled")) } else { Ok(()) }
}

/// A stream that fails once its caller has gone.
pub(crate) struct Cancellable<'a, S> {
    pub(crate) stream: S,
    pub(crate) is_cancelled: &'a dyn Fn() -> bool,
}

impl<S> Cancellable<'_, S> {
    fn stream(&mut self) -> io::Result<&mut S> {
        check_cancelled(self.is_cancelled)?;
        Ok(&mut self.stream)
    }
}

impl<S: Read> Read for Cancellable<'_, S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream()?.read(buffer)
    }
}

impl<S: Write> Write for Cancellable<'_, S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream()?.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream()?.flush()
    }
}
