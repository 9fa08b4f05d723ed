//! The old keys: one point of a backup, or a snapshot file.

use std::fmt;
use std::path::PathBuf;

use api::mvccpb::KeyValue;
use backup::{RestoreOptions, Restored, SnapshotFile};
use mvcc::RangeOptions;
use prost::bytes::Bytes;
use serde_json::{Value, json};

use super::selection::Selection;
use super::{namespace, until_signal};
use crate::command::backup::{open, point, point_json, scratch_dir};
use crate::command::key_range::KeyRange;
use crate::failure::{Failure, Result};
use crate::files::{self, ScratchDir};
use crate::flags::Parsed;
use crate::progress::ElapsedTime;
use crate::signals::Signals;

/// The source as the command line names it.
pub(super) enum Origin {
    Backup(RestoreOptions),
    File(PathBuf),
}

pub(super) enum Source {
    Backup(Box<Restored>),
    File(Box<SnapshotFile>),
}

impl Origin {
    pub(super) fn parse(parsed: &Parsed) -> Result<Self> {
        let path = files::path(&parsed.positionals[0]);
        if !path.is_file() {
            return Ok(Self::Backup(point::options(parsed)?));
        }
        match ["to-time", "to-revision", "chain"].into_iter().find(|flag| parsed.is_set(flag)) {
            Some(flag) => Err(Failure::bad_args(format!(
                "--{flag} needs a continuous backup; {} is a file, which has only one state",
                path.display()
            ))),
            None => Ok(Self::File(path)),
        }
    }
}

impl Source {
    /// Reads the source into a temporary directory, which must outlive it. Fails if a selected namespace is terminating there.
    pub(super) async fn open(
        origin: Origin,
        parsed: &Parsed,
        selection: &Selection,
        signals: &mut Signals,
    ) -> Result<(ScratchDir, Self)> {
        match origin {
            Origin::Backup(options) => {
                let (directory, backup) = open(parsed, std::env::temp_dir())?;
                let restored = point::restore(&backup, &options, signals).await?;
                namespace::check_point(&backup, &options, &restored, selection, signals).await?;
                Ok((directory, Self::Backup(Box::new(restored))))
            }
            Origin::File(path) => {
                let directory = scratch_dir(parsed, std::env::temp_dir())?;
                let _shown = ElapsedTime::show("reading the snapshot");
                let own = selection.clone();
                let selects = move |key: &[u8]| own.contains(key);
                let file = SnapshotFile::open(
                    path,
                    parsed.on("skip-hash-check"),
                    directory.path().to_owned(),
                    selects,
                );
                let file = until_signal(signals, async { Ok(file.await?) }).await?;
                namespace::check_file(&file, selection)?;
                Ok((directory, Self::File(Box::new(file))))
            }
        }
    }

    /// The first keys of a range. A file has only the selected keys.
    pub(super) fn keys(&self, range: &KeyRange, limit: u16) -> Result<Vec<Bytes>> {
        let mut options = RangeOptions::new(range.start.clone(), range.end.clone());
        options.limit = limit.into();
        options.keys_only = true;
        Ok(match self {
            Self::Backup(restored) => restored.range(&options)?.into_iter().map(|kv| kv.key).collect(),
            Self::File(file) => file.keys(&options)?,
        })
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<KeyValue>> {
        Ok(match self {
            Self::Backup(restored) => restored.range(&RangeOptions::new(key.to_vec(), ""))?.pop(),
            Self::File(file) => file.get(key)?,
        })
    }

    /// The error for a flag that selects nothing.
    pub(super) fn lacks(&self, what: &str) -> Failure {
        Failure::error(match self {
            Self::Backup(_) => format!(
                "the backup has no {what} at {self}; nothing was written. --to-time and --to-revision select an earlier point"
            ),
            Self::File(_) => format!("the snapshot has no {what}; nothing was written"),
        })
    }

    /// The flags that select the same state again.
    pub(super) fn flags(&self) -> String {
        let Self::Backup(restored) = self else { return String::new() };
        format!("--to-revision {} --chain {}", restored.point().revision, restored.point().chain)
    }

    pub(super) fn json(&self) -> Value {
        match self {
            Self::Backup(restored) => point_json(&restored.point()),
            Self::File(file) => json!({ "revision": file.revision() }),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Backup(restored) => restored.point().fmt(f),
            Self::File(file) => write!(f, "revision {} of the snapshot", file.revision()),
        }
    }
}
