//! Reads the data directory of a stopped etcd-rs member, from a temporary copy. The server crate does the work.

use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ctl::failure::{Failure, Result};
use ctl::files::ScratchDir;
use datadir::{LogOptions, StoppedMember};

use super::{database, log};

/// The data of a stopped member. Dropping it deletes the copy.
#[derive(Debug)]
pub(crate) struct MemberCopy {
    pub(crate) member: StoppedMember,
    /// Declared after `member`, so that the files are closed before they are deleted.
    scratch: ScratchDir,
}

impl MemberCopy {
    /// Reads a directory that [`StoppedMember::find`] returned. Waits while a member runs on it.
    pub(crate) async fn read(dir: &Path, log: &LogOptions, lock_timeout: Option<Duration>) -> Result<Self> {
        let scratch = ScratchDir::create(&std::env::temp_dir())
            .map_err(|error| with_remedy(&format!("create a temporary directory: {error}")))?;
        let attempt = async || StoppedMember::read(dir, log, scratch.path()).await.map_err(in_scratch);
        let member = database::wait(dir, lock_timeout, attempt).await?;
        if member.has_diverged() {
            let fields = [("path", dir.display().to_string().as_str().into())];
            log::warn("utl", "this member has diverged; its data differs from that of the majority", &fields);
        }
        if let Some(loss) = member.loss() {
            let revision = member.reader().revision();
            log::warn(
                "utl",
                "writes after this revision may be lost",
                &[("revision", revision.into()), ("error", loss.into())],
            );
        }
        Ok(Self { member, scratch })
    }

    /// Like [`read`](Self::read), with a result that does not depend on the clock, so that hosts can be compared.
    pub(crate) async fn read_as_stored(dir: &Path, lock_timeout: Option<Duration>) -> Result<Self> {
        let mut log = LogOptions::default();
        log.keeps_revision = true;
        Self::read(dir, &log, lock_timeout).await
    }

    /// Writes a snapshot of the member.
    pub(crate) fn save(&self, file: &File) -> datadir::Result<()> {
        self.member.write_snapshot(BufWriter::with_capacity(1 << 20, file))
    }
}

/// A snapshot that a command reads: the file that its argument names, or a temporary one.
#[derive(Debug)]
pub(crate) struct SnapshotFile {
    pub(crate) path: PathBuf,
    _scratch: Option<ScratchDir>,
}

impl SnapshotFile {
    /// Saves a temporary snapshot if the argument is the directory of a stopped member.
    pub(crate) async fn of(argument: &Path, lock_timeout: Option<Duration>) -> Result<Self> {
        let Some(dir) = StoppedMember::find(argument) else {
            return Ok(Self { path: argument.to_owned(), _scratch: None });
        };
        let copy = MemberCopy::read_as_stored(&dir, lock_timeout).await?;
        let path = copy.scratch.path().join("snapshot.db");
        let file = File::create(&path)
            .map_err(|error| with_remedy(&format!("create {}: {error}", path.display())))?;
        copy.save(&file).map_err(in_scratch)?;
        Ok(Self { path, _scratch: Some(copy.scratch) })
    }
}

/// An error of work in the temporary directory, which may be too small.
fn in_scratch(error: datadir::Error) -> Failure {
    let text = error.to_string();
    if text.contains("No space left on device") { with_remedy(&text) } else { Failure::error(text) }
}

fn with_remedy(text: &str) -> Failure {
    Failure::error(format!(
        "{text}; set TMPDIR to a directory with space for a copy of the data and a snapshot"
    ))
}
