//! Writes a snapshot in etcd's format to a file.

use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::path::Path;

use backend::ReadTx;
use boltdb::Writer;
use durable::PartialFile;
use snapshot::{ClusterRecords, HashingSink};

use crate::disk::directory::{JOURNAL, RESERVE, RESTORING, STATE};
use crate::{Error, Result};

/// Replaces the file at `path` by a snapshot, and returns its revision.
pub(crate) fn save(
    backend: &dyn backend::Backend,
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
        let free_bytes = host::free_disk_bytes(partial.path());
        let revision = write(&*backend.read()?, partial.file(), free_bytes, is_cancelled)?;
        partial.publish(path).map_err(boltdb::Error::Io)?;
        Ok(revision)
    };
    save().map_err(snapshot_failure("write the snapshot", path))
}

/// Reads the data twice, because the hash begins with pages that depend on all others.
fn write(
    view: &dyn ReadTx,
    file: &File,
    free_bytes: Option<u64>,
    is_cancelled: &dyn Fn() -> bool,
) -> snapshot::Result<i64> {
    let cluster = ClusterRecords::default();
    let shape =
        snapshot::write(view, &cluster, Writer::new(Cancellable { stream: io::sink(), is_cancelled })?)?
            .shape;
    if free_bytes.is_some_and(|free| free <= shape.len_bytes()) {
        return Err(boltdb::Error::Io(io::ErrorKind::StorageFull.into()).into());
    }
    let sink = HashingSink::new(BufWriter::with_capacity(
        4 << 20,
        Cancellable { stream: SyncingFile(file), is_cancelled },
    ));
    let written = snapshot::write(view, &cluster, Writer::with_shape(sink, shape)?)?;
    written.sink.finish().map_err(boltdb::Error::Io)?;
    Ok(written.revision)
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

/// Syncs each write. A single sync of the whole file would hold up the syncs of the journal.
struct SyncingFile<'a>(&'a File);

impl Write for SyncingFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.0.write(bytes)?;
        self.0.sync_data().map(|()| written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A stream that fails once its caller has gone.
pub(crate) struct Cancellable<'a, S> {
    pub(crate) stream: S,
    pub(crate) is_cancelled: &'a dyn Fn() -> bool,
}

impl<S> Cancellable<'_, S> {
    fn stream(&mut self) -> io::Result<&mut S> {
        if (self.is_cancelled)() { Err(io::Error::other("cancelled")) } else { Ok(&mut self.stream) }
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
