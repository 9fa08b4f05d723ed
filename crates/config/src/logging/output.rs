//! Log destinations: the standard streams, files with optional rotation, and the systemd journal.
//!
//! A full file is renamed to `NAME-2026-01-02T15-04-05.000.EXT` in the same directory, and a new one is
//! created. A separate thread then compresses and deletes old files.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use parking_lot::Mutex;
use tracing::Level;

use super::timestamp;
use crate::error::{Error, Result};
use crate::{LogOutput, LogRotation};

/// The default number of rotated files of the audit log. With the current file, the log has ten files.
pub const OLD_AUDIT_FILES: usize = 9;

const JOURNAL: &str = "/run/systemd/journal/socket";

pub(super) enum Output {
    Stream(Box<dyn Write + Send>),
    File(Rotated),
    Journal(UnixDatagram),
}

impl Output {
    pub(super) fn stderr() -> Self {
        Self::Stream(Box::new(io::stderr()))
    }

    pub(super) fn open(output: &LogOutput, rotation: Option<LogRotation>) -> Result<Self> {
        Ok(match output {
            LogOutput::Stderr => Self::stderr(),
            LogOutput::Stdout => Self::Stream(Box::new(io::stdout())),
            LogOutput::Journal => {
                let socket = UnixDatagram::unbound().and_then(|socket| {
                    socket.connect(JOURNAL)?;
                    Ok(socket)
                });
                Self::Journal(socket.map_err(|error| Error::Config(format!("can't find journal ({error})")))?)
            }
            LogOutput::File(path) => {
                let opened = Rotated::open(path.clone(), rotation);
                Self::File(opened.map_err(Error::io(format!("open {}", path.display())))?)
            }
        })
    }

    pub(super) fn write(&mut self, level: Level, line: &str) -> io::Result<()> {
        match self {
            Self::Stream(stream) => stream.write_all(line.as_bytes()),
            Self::File(file) => file.write(line),
            Self::Journal(socket) => socket.send(record(level, line).as_bytes()).map(drop),
        }
    }
}

/// Formats a line as a record of the systemd journal.
fn record(level: Level, line: &str) -> String {
    let priority = match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        Level::DEBUG | Level::TRACE => 7,
    };
    // A line break would begin another field.
    let line = line.trim_end().replace('\n', "\\n");
    format!("PRIORITY={priority}\nSYSLOG_IDENTIFIER=etcd-rs\nMESSAGE={line}\n")
}

/// A log file, to which lines are appended, with optional rotation.
#[derive(Debug)]
pub struct Rotated {
    path: PathBuf,
    file: File,
    bytes: u64,
    rotation: Option<LogRotation>,
    /// The permissions of new files.
    mode: u32,
    /// The limit for all rotated files together.
    pub old_bytes_max: u64,
}

impl Rotated {
    fn open(path: PathBuf, rotation: Option<LogRotation>) -> io::Result<Self> {
        Self::open_with_mode(path, rotation, 0o666)
    }

    /// Opens a file for appending. `mode` has the permissions of new files.
    pub fn open_with_mode(path: PathBuf, rotation: Option<LogRotation>, mode: u32) -> io::Result<Self> {
        let file = File::options().create(true).append(true).mode(mode).open(&path)?;
        let bytes = file.metadata()?.len();
        Ok(Self { path, file, bytes, rotation, mode, old_bytes_max: u64::MAX })
    }

    /// The open file.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Whether the path still leads to the open file. This also learns its size, which another program may have changed.
    pub fn is_in_place(&mut self) -> bool {
        let (Ok(named), Ok(open)) = (fs::metadata(&self.path), self.file.metadata()) else { return false };
        self.bytes = open.len();
        (named.dev(), named.ino()) == (open.dev(), open.ino())
    }

    /// Whether these lines begin a new file.
    pub fn rotates_before(&self, lines: &[u8]) -> bool {
        self.bytes > 0
            && self.rotation.is_some_and(|rotation| self.bytes + lines.len() as u64 > rotation.max_bytes)
    }

    /// Appends whole lines, after a rotation if they would exceed the limit.
    pub fn write(&mut self, lines: impl AsRef<[u8]>) -> io::Result<()> {
        let lines = lines.as_ref();
        // A second rotation within a millisecond would replace the file of the first one.
        if let Some(rotation) = self.rotation
            && self.rotates_before(lines)
            && !full(&self.path).exists()
        {
            match fs::rename(&self.path, full(&self.path)) {
                // The file was already moved or deleted, for example by an operator.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                renamed => renamed?,
            }
            let path = self.path.clone();
            let old_bytes_max = self.old_bytes_max;
            *self = Self { old_bytes_max, ..Self::open_with_mode(path.clone(), self.rotation, self.mode)? };
            // If this fails, too many files remain, and the next rotation tries again.
            drop(std::thread::Builder::new().spawn(move || drop(tidy(&path, rotation, old_bytes_max))));
        }
        self.file.write_all(lines)?;
        self.bytes += lines.len() as u64;
        Ok(())
    }
}

/// Returns the parts of a rotated file's name before and after the time.
fn around(path: &Path) -> (OsString, OsString) {
    let mut before = path.file_stem().unwrap_or_default().to_owned();
    before.push("-");
    let mut after = OsString::new();
    if let Some(extension) = path.extension() {
        after.push(".");
        after.push(extension);
    }
    (before, after)
}

/// Returns the name for a file that is rotated at this moment.
fn full(path: &Path) -> PathBuf {
    let mut now = String::new();
    timestamp(&mut now);
    now.truncate("2026-01-02T15:04:05.000".len());
    let (mut name, after) = around(path);
    name.push(now.replace(':', "-"));
    name.push(after);
    path.with_file_name(name)
}

/// Whether the text is the time in the name of a rotated file. Files with similar names, such as
/// `etcd-events.log`, belong to other programs.
fn is_time(text: &str) -> bool {
    let like = "0000-00-00T00-00-00.000";
    let fits = |(found, like): (u8, u8)| if like == b'0' { found.is_ascii_digit() } else { found == like };
    text.len() == like.len() && text.bytes().zip(like.bytes()).all(fits)
}

/// Deletes rotated files that are too old, too many or beyond `bytes_max`, and compresses the others. The newest
/// file may have any size.
fn tidy(path: &Path, rotation: LogRotation, bytes_max: u64) -> io::Result<()> {
    // Small files rotate in quick succession, and two threads must not count or compress the same one.
    static TIDYING: Mutex<()> = Mutex::new(());
    let _alone = TIDYING.lock();
    let (before, after) = around(path);
    let before = before.to_string_lossy();
    let after = after.to_string_lossy();
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let around_time = name.strip_prefix(&*before).map(|rest| rest.trim_end_matches(".gz"));
        if around_time.and_then(|rest| rest.strip_suffix(&*after)).is_some_and(is_time) {
            files.push((name, entry.path()));
        }
    }
    // The names contain the time, so this puts the newest first.
    files.sort_by(|a, b| b.cmp(a));
    let now = fs::metadata(path)?.modified()?;
    let keeps = Duration::from_secs(rotation.max_days.saturating_mul(24 * 60 * 60));
    let mut bytes = 0;
    for (at, (name, file)) in files.iter().enumerate() {
        let metadata = fs::metadata(file)?;
        bytes += metadata.len();
        let age = now.duration_since(metadata.modified()?).unwrap_or_default();
        let is_old = rotation.max_days > 0 && age > keeps;
        if is_old || at > 0 && bytes > bytes_max || rotation.max_backups > 0 && at >= rotation.max_backups {
            fs::remove_file(file)?;
        } else if rotation.compress && !name.ends_with(".gz") {
            compress(file)?;
        }
    }
    Ok(())
}

fn compress(file: &Path) -> io::Result<()> {
    let mut name = file.as_os_str().to_owned();
    name.push(".gz");
    let compressed =
        File::options().write(true).create(true).truncate(true).mode(file.metadata()?.mode()).open(name)?;
    let mut encoder = GzEncoder::new(compressed, Compression::default());
    io::copy(&mut File::open(file)?, &mut encoder)?;
    encoder.finish()?;
    fs::remove_file(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let name = |entry: io::Result<fs::DirEntry>| entry.unwrap().file_name().into_string().unwrap();
        let mut names: Vec<String> = fs::read_dir(dir).unwrap().map(name).collect();
        names.sort();
        names
    }

    #[test]
    fn full_files_are_rotated_between_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etcd.log");
        fs::write(&path, "old\n").unwrap();
        let rotation = LogRotation { max_bytes: 10, ..LogRotation::default() };
        let mut file = Rotated::open(path.clone(), Some(rotation)).unwrap();
        for line in ["12345\n", "67890\n"] {
            file.write(line).unwrap();
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), "67890\n");
        let names = names(dir.path());
        assert_eq!((names.len(), names[1].as_str()), (2, "etcd.log"), "{names:?}");
        assert!(names[0].starts_with("etcd-2") && names[0].ends_with(".log"), "{names:?}");
        assert_eq!(fs::read_to_string(dir.path().join(&names[0])).unwrap(), "old\n12345\n");
    }

    /// After an operator had deleted the log file, the next rotation failed, and all lines went to standard
    /// error.
    #[test]
    fn deleted_files_are_created_again_by_the_next_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etcd.log");
        let rotation = LogRotation { max_bytes: 10, ..LogRotation::default() };
        let mut file = Rotated::open(path.clone(), Some(rotation)).unwrap();
        file.write("12345\n").unwrap();
        fs::remove_file(&path).unwrap();
        file.write("67890\n").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "67890\n");
    }

    /// The rotation deleted the log of a second etcd on the host, such as `etcd-events.log` for Kubernetes
    /// events.
    #[test]
    fn only_the_newest_rotated_files_are_kept_and_compressed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etcd.log");
        let full = |day: u8| format!("etcd-2026-01-0{day}T15-04-05.000.log");
        let others = ["etcd-events.log", "etcd.log", "other-2026-01-09T15-04-05.000.log"].map(str::to_owned);
        for name in [full(1), full(2) + ".gz", full(3)].iter().chain(&others) {
            fs::write(dir.path().join(name), name).unwrap();
        }
        let rotation = LogRotation { max_backups: 2, compress: true, ..LogRotation::default() };
        tidy(&path, rotation, u64::MAX).unwrap();
        let left: Vec<String> = [full(2) + ".gz", full(3) + ".gz"].into_iter().chain(others).collect();
        assert_eq!(names(dir.path()), left);
        let packed = File::open(dir.path().join(full(3) + ".gz")).unwrap();
        assert_eq!(io::read_to_string(flate2::read::GzDecoder::new(packed)).unwrap(), full(3));
    }

    #[test]
    fn the_oldest_files_beyond_a_size_are_deleted_but_never_the_newest() {
        let dir = tempfile::tempdir().unwrap();
        let mut all: Vec<_> = (1..=3).map(|day| format!("etcd-2026-01-0{day}T15-04-05.000.log")).collect();
        all.push("etcd.log".to_owned());
        all.iter().for_each(|name| fs::write(dir.path().join(name), [0; 10]).unwrap());
        for (bytes_max, deleted) in [(30, 0), (29, 1), (0, 2)] {
            tidy(&dir.path().join("etcd.log"), LogRotation::default(), bytes_max).unwrap();
            assert_eq!(names(dir.path()), all[deleted..]);
        }
    }

    #[test]
    fn line_breaks_do_not_create_journal_fields() {
        let expected = "PRIORITY=4\nSYSLOG_IDENTIFIER=etcd-rs\nMESSAGE=a\\nPRIORITY=0\n";
        assert_eq!(record(Level::WARN, "a\nPRIORITY=0\n"), expected);
    }
}
