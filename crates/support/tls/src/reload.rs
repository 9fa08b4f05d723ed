//! Values built from files, and rebuilt when the files change.
//!
//! Each use compares the inode, size and times of the files. If a change cannot be used (for example because
//! the certificate is replaced and its key is not yet), the error is logged once, and the last good value
//! stays in use until the next change. Only a file that could not be read is tried again at each use: the
//! process may lack file descriptors, and then the file will not change again.

use std::fmt;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use crate::error::{Error, Result};

/// The identity and version of a file; `None` if it cannot be accessed.
type Stamp = Option<(u64, u64, u64, i64, i64, i64, i64)>;

fn stamp(path: &PathBuf) -> Stamp {
    let file = fs::metadata(path).ok()?;
    Some((
        file.dev(),
        file.ino(),
        file.size(),
        file.mtime(),
        file.mtime_nsec(),
        file.ctime(),
        file.ctime_nsec(),
    ))
}

/// A value that is rebuilt when its files change.
pub(crate) struct Reloaded<T> {
    files: Vec<PathBuf>,
    build: Box<dyn Fn() -> Result<T> + Send + Sync>,
    /// Guards the value and the stamps of the files it was built from. Held while files are read, so that
    /// only one handshake reads them.
    state: Mutex<State<T>>,
}

struct State<T> {
    stamps: Vec<Stamp>,
    value: Arc<T>,
    /// Whether a file with these stamps could not be read. This was logged.
    unread: bool,
    /// Why the files with these stamps are not in use.
    error: Option<String>,
}

impl<T> Reloaded<T> {
    /// Builds the value. Errors are returned, not logged.
    pub(crate) fn new(
        files: Vec<PathBuf>,
        build: impl Fn() -> Result<T> + Send + Sync + 'static,
    ) -> Result<Self> {
        // Take the stamps before reading: a change in between is then noticed at the next use.
        let stamps = files.iter().map(stamp).collect();
        let value = Arc::new(build()?);
        let state = Mutex::new(State { stamps, value, unread: false, error: None });
        Ok(Self { files, build: Box::new(build), state })
    }

    /// The value for the current files, or for their last usable state.
    pub(crate) fn current(&self) -> Arc<T> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let stamps: Vec<Stamp> = self.files.iter().map(stamp).collect();
        let changed = stamps != state.stamps;
        if !changed && !state.unread {
            return Arc::clone(&state.value);
        }
        state.stamps = stamps;
        let built = (self.build)();
        state.unread = matches!(built, Err(Error::File { .. }));
        state.error = built.as_ref().err().map(Error::to_string);
        match built {
            Ok(value) => {
                tracing::info!(files = self.shown(), "reloaded TLS files");
                state.value = Arc::new(value);
            }
            Err(error) if changed => tracing::warn!(
                error = error.to_string(),
                files = self.shown(),
                "cannot use the changed TLS files; keeping the previous ones"
            ),
            Err(_) => {}
        }
        Arc::clone(&state.value)
    }

    /// Why the current files cannot be used, if so.
    pub(crate) fn error(&self) -> Option<String> {
        self.current();
        self.state.lock().unwrap_or_else(PoisonError::into_inner).error.clone()
    }

    fn shown(&self) -> String {
        self.files.iter().map(|file| file.display().to_string()).collect::<Vec<_>>().join(",")
    }
}

impl<T> fmt::Debug for Reloaded<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloaded").field("files", &self.files).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    /// The process may run out of file descriptors just when a certificate is renewed.
    #[test]
    fn a_change_that_could_not_be_read_is_retried() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("number");
        fs::write(&path, "1").unwrap();
        let read = path.clone();
        let busy = Arc::new(AtomicBool::new(false));
        let is_busy = Arc::clone(&busy);
        let value = Reloaded::new(vec![path.clone()], move || match is_busy.load(Ordering::Relaxed) {
            true => Err(Error::File { path: read.clone(), source: io::Error::other("too many open files") }),
            false => Ok(fs::read_to_string(&read).unwrap()),
        })
        .unwrap();
        busy.store(true, Ordering::Relaxed);
        fs::write(&path, "22").unwrap();
        assert_eq!(*value.current(), "1");
        busy.store(false, Ordering::Relaxed);
        assert_eq!(*value.current(), "22");
    }

    #[test]
    fn changed_files_are_reloaded_and_invalid_ones_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("number");
        fs::write(&path, "1").unwrap();
        let read = path.clone();
        let value = Reloaded::new(vec![path.clone()], move || {
            fs::read_to_string(&read)
                .ok()
                .and_then(|text| text.parse::<u32>().ok())
                .ok_or_else(|| Error::settings("no number"))
        })
        .unwrap();
        let replace = |text: &str| {
            let next = dir.path().join("next");
            fs::write(&next, text).unwrap();
            fs::rename(&next, &path).unwrap();
        };
        assert_eq!(*value.current(), 1);
        replace("2");
        assert_eq!(*value.current(), 2);
        replace("x");
        assert_eq!((*value.current(), value.error().is_some()), (2, true));
        fs::remove_file(&path).unwrap();
        assert_eq!(*value.current(), 2);
        fs::write(&path, "30").unwrap();
        assert_eq!((value.error(), *value.current()), (None, 30));
    }
}
