//! Where the audit log goes: a rotated file, or a stream.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use config::logging::output::{OLD_AUDIT_FILES, Rotated};
use config::{Config, LogRotation};
use host::Host;

use crate::error::{Error, Result};

/// The files take at most this fraction of a disk that they share with the data.
const DISK_SHARE: u64 = 10;
/// A longer sync would delay the member's syncs on the same disk, and fill the queue.
const UNSYNCED_BYTES_MAX: usize = 4 << 20;
/// The kernel does not mix writes up to this size with other processes' writes to the same pipe.
const PIPE_BYTES: usize = 4096;
/// How much of the file a start searches for the last revision.
const TAIL_BYTES: u64 = 256 << 10;

pub(crate) enum AuditFile {
    /// A standard stream, a pipe or a device.
    Stream(File),
    Regular(RegularFile),
}

pub(crate) struct RegularFile {
    host: Host,
    path: PathBuf,
    rotation: LogRotation,
    old_bytes_max: u64,
    /// `None` after a failure.
    file: Option<Rotated>,
    unsynced_bytes: usize,
    is_on_data_disk: bool,
}

impl AuditFile {
    /// Opens the output of `--audit-log`, if there is one.
    pub(crate) fn open(host: Host, config: &Config) -> Result<Option<Self>> {
        match &config.audit_log {
            None if config.audit_reads.is_empty() => Ok(None),
            None => Err(Error::config("--audit-reads needs --audit-log")),
            Some(path)
                if path
                    .to_str()
                    .is_some_and(|text| matches!(text, "true" | "false") || text.starts_with("--")) =>
            {
                Err(Error::config(format!("--audit-log takes a file or stdout, not {}", path.display())))
            }
            Some(path) => Self::open_path(host, path, config)
                .map(Some)
                .map_err(Error::io(format!("open the file of --audit-log, {}", path.display()))),
        }
    }

    fn open_path(host: Host, path: &Path, config: &Config) -> io::Result<Self> {
        // The locks of the standard streams would let a blocked pipe stop other threads.
        match path.to_str() {
            Some("stdout" | "/dev/stdout" | "-") => {
                return Ok(Self::Stream(io::stdout().as_fd().try_clone_to_owned()?.into()));
            }
            Some("stderr" | "/dev/stderr") => {
                return Ok(Self::Stream(io::stderr().as_fd().try_clone_to_owned()?.into()));
            }
            _ => {}
        }
        if fs::metadata(path).is_ok_and(|found| !found.is_file()) {
            // If it is also opened for reading, a named pipe does not wait for its reader.
            return File::options().read(true).append(true).open(path).map(Self::Stream);
        }
        let rotation = config
            .audit_log_rotation
            .unwrap_or(LogRotation { max_backups: OLD_AUDIT_FILES, ..LogRotation::default() });
        let file = open_regular(path, rotation)?;
        let device = file.file().metadata()?.dev();
        let is_on_data_disk = config
            .wal_dir
            .iter()
            .chain([&config.data_dir])
            .flat_map(fs::metadata)
            .any(|dir| dir.dev() == device);
        // The free space would let another program that fills the disk for a moment erase the history.
        let disk = rustix::fs::fstatvfs(file.file()).ok().filter(|_| is_on_data_disk && !host.is_simulated());
        let share = disk.map(|disk| disk.f_blocks.saturating_mul(disk.f_frsize) / DISK_SHARE);
        let (rotation, old_bytes_max) =
            share.filter(|share| *share > 0).map_or((rotation, u64::MAX), |share| fit(rotation, share));
        // Rotation renames the file, and not a link to it.
        let path = path.canonicalize()?;
        Ok(Self::Regular(RegularFile {
            host,
            path,
            rotation,
            old_bytes_max,
            file: None,
            unsynced_bytes: 0,
            is_on_data_disk,
        }))
    }

    /// The last revision that the end of the file accounts for. A stream has none.
    pub(super) fn last_revision(&self) -> Option<i64> {
        let Self::Regular(RegularFile { path, .. }) = self else { return None };
        let mut file = File::open(path).ok()?;
        let mut tail = Vec::new();
        file.seek(SeekFrom::Start(file.metadata().ok()?.len().saturating_sub(TAIL_BYTES))).ok()?;
        file.take(TAIL_BYTES).read_to_end(&mut tail).ok()?;
        tail.rsplit(|byte| *byte == b'\n').find_map(|line| {
            let line: serde_json::Value = serde_json::from_slice(line).ok()?;
            line["revision"].as_i64().filter(|_| line["event"] != "call")
        })
    }

    /// Appends whole lines, unless the data disk would then have less than `floor` bytes free.
    pub(super) fn write(&mut self, mut lines: &[u8], floor: u64) -> io::Result<()> {
        let stream = match self {
            Self::Regular(file) => return file.write(lines, floor),
            Self::Stream(stream) => stream,
        };
        while !lines.is_empty() {
            let fitting = &lines[..lines.len().min(PIPE_BYTES)];
            let end = fitting.iter().rposition(|byte| *byte == b'\n').map_or(fitting.len(), |at| at + 1);
            stream.write_all(&lines[..end])?;
            lines = &lines[end..];
        }
        Ok(())
    }

    pub(super) fn sync(&mut self) -> io::Result<()> {
        match self {
            Self::Regular(file) => file.sync(),
            Self::Stream(_) => Ok(()),
        }
    }
}

impl RegularFile {
    fn write(&mut self, lines: &[u8], floor: u64) -> io::Result<()> {
        let free = || self.host.free_bytes().or_else(|| raftlog::free_disk_bytes(self.path.parent()?));
        if self.is_on_data_disk && free().is_some_and(|free| free < floor.saturating_add(lines.len() as u64))
        {
            return Err(io::Error::other("the member needs the rest of its data disk"));
        }
        let is_moved = self.file.as_mut().is_some_and(|file| !file.is_in_place());
        if is_moved
            || self.unsynced_bytes >= UNSYNCED_BYTES_MAX
            || self.file.as_ref().is_some_and(|file| file.rotates_before(lines))
        {
            self.sync()?;
        }
        let open = self.file.take().filter(|_| !is_moved);
        let mut file = open.map_or_else(|| open_regular(&self.path, self.rotation), Ok)?;
        file.old_bytes_max = self.old_bytes_max;
        file.write(lines)?;
        self.unsynced_bytes += lines.len();
        self.file = Some(file);
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        match &self.file {
            Some(file) if std::mem::take(&mut self.unsynced_bytes) > 0 && !self.host.is_simulated() => {
                file.file().sync_data()
            }
            _ => Ok(()),
        }
    }
}

/// Returns a rotation, and a limit for the rotated files, with which all files take at most `bytes_max`.
pub(super) fn fit(rotation: LogRotation, bytes_max: u64) -> (LogRotation, u64) {
    let files =
        if rotation.max_backups == 0 { u64::MAX } else { (rotation.max_backups as u64).saturating_add(1) };
    if rotation.max_bytes.saturating_mul(files) <= bytes_max {
        return (rotation, bytes_max);
    }
    tracing::warn!(
        bytes_max,
        "the audit log shares the data disk, and deletes its oldest files beyond a tenth of that disk; move it to another disk to keep more"
    );
    let max_bytes = rotation.max_bytes.min(bytes_max / files.min(OLD_AUDIT_FILES as u64 + 1));
    (LogRotation { max_bytes, ..rotation }, bytes_max - max_bytes)
}

/// Opens a file, and ends a line that a crash or a full disk has cut.
fn open_regular(path: &Path, rotation: LogRotation) -> io::Result<Rotated> {
    let rotated = Rotated::open_with_mode(path.to_owned(), Some(rotation), 0o600)?;
    let mut last = [b'\n'];
    if let (Some(end), Ok(reader)) = (rotated.file().metadata()?.len().checked_sub(1), File::open(path)) {
        reader.read_exact_at(&mut last, end)?;
    }
    if last != [b'\n'] {
        // A full disk must not keep the member from starting. The next write fails, too.
        drop(rotated.file().write_all(b"\n"));
    }
    Ok(rotated)
}
