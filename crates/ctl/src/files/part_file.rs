//! A [`PartialFile`] for commands: its errors read as etcdctl's, and a signal can end the wait for another writer.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use durable::PartialFile;

use super::LOCK_RETRY_INTERVAL;
use crate::failure::{Failure, Result};
use crate::go;
use crate::output::err_line;

/// A locked, incomplete file. Dropping it deletes the file.
#[derive(Debug)]
pub struct PartFile {
    partial: PartialFile,
    path: PathBuf,
}

impl PartFile {
    /// Creates an empty file that will replace `path`. Waits while another process writes it.
    pub async fn create(path: &Path) -> Result<Self> {
        let part = PartialFile::name_for(path);
        let failed = |error: io::Error| could_not("open", "open", &[&part], &error);
        let mut has_told = false;
        loop {
            if let Some(partial) = PartialFile::try_create(&part).map_err(failed)? {
                return Ok(Self { partial, path: path.to_owned() });
            }
            if !std::mem::replace(&mut has_told, true) {
                err_line(format!("Waiting for another process that writes {}", part.display()));
            }
            tokio::time::sleep(LOCK_RETRY_INTERVAL).await;
        }
    }

    pub fn file(&self) -> &File {
        self.partial.file()
    }

    /// Syncs the file and gives it its name.
    pub fn finish(self) -> Result {
        let Self { partial, path } = self;
        let part = partial.path().to_owned();
        // A full disk may show only now, and must not be reported as a failed rename.
        partial.file().sync_all().map_err(|error| could_not("sync", "sync", &[&part], &error))?;
        partial.publish(&path).map_err(|error| could_not("rename", "rename", &[&part, &path], &error))
    }
}

/// An error of a file operation, formatted as in Go.
fn could_not(what: &str, call: &str, files: &[&Path], error: &io::Error) -> Failure {
    let name =
        |between: &str| files.iter().map(|file| file.display().to_string()).collect::<Vec<_>>().join(between);
    let told = name(" to ");
    let failed = name(" ");
    Failure::interrupted(format!("could not {what} {told} ({call} {failed}: {})", go::os_error(error)))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write as _;
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    /// Regression: two saves wrote into one temporary file, and the slower one damaged the finished backup.
    #[tokio::test]
    async fn a_second_writer_waits_and_leaves_the_finished_file_intact() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup");
        fs::write(dir.path().join("backup.part"), "left by a killed process").unwrap();
        let first = PartFile::create(&path).await.unwrap();
        first.file().write_all(b"first").unwrap();
        assert!(PartFile::create(&path).now_or_never().is_none(), "a writer that gives up deletes nothing");
        let mut waiting = pin!(PartFile::create(&path));
        assert!(waiting.as_mut().now_or_never().is_none());
        first.finish().unwrap();
        let second = waiting.await.unwrap();
        second.file().write_all(b"other").unwrap();
        drop(second);
        assert_eq!(fs::read(&path).unwrap(), b"first");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
