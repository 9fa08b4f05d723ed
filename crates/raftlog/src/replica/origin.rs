//! Finds the state with which a replica starts: the saved state, the initial state, or a backup.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::founders::{self, Founders};
use super::machine::Machine;
use super::shared_machine::{SharedMachine, load, state_version};
use super::state_dir::StateDir;
use super::state_file::{self, StateFile, StateHeader};
use crate::application::{Applied, LogId};
use crate::config::Config;
use crate::error::{Error, Result};
use crate::log_store::check::check_log;

/// A first voter saves its state at this position. Added members then get the state in a snapshot.
const ENTRY_0: Applied = Applied { last: Some(LogId { term: 1, index: 0 }), membership: None };
/// An empty file from the start of a restore until its end. It tells a failed restore from a new directory.
const RESTORING: &str = "raftlog-restoring";
const READING_BACKUP: &str = "reading the backup";

/// What a new cluster begins with.
pub(super) enum ReplicaOrigin<M> {
    Initial(M),
    Backup(PathBuf),
}

fn failed(operation: &'static str) -> impl Fn(io::Error) -> Error {
    move |error| Error::Application { operation, source: Arc::new(error) }
}

impl<M: Machine> ReplicaOrigin<M> {
    /// Blocks while it reads and writes the directory.
    pub(super) async fn open(self, dir: StateDir, config: &Config) -> Result<Arc<SharedMachine<M>>> {
        let loading = failed("loading the machine");
        if dir.path().try_exists().map_err(&loading)? {
            let saved = state_file::read(&dir.path(), load).map_err(loading)?;
            if let Self::Backup(path) = self {
                let backup = state_file::read(&path, |_, _| Ok(())).map_err(failed(READING_BACKUP))?;
                if saved.header.founders != Founders::checksum(&config.bootstrap, Some(backup.checksum)) {
                    return Err(occupied(config));
                }
                tracing::warn!(
                    "this directory was restored from the backup before, and keeps its later commands"
                );
            }
            dir.loaded(saved.header.applied.clone());
            return Ok(SharedMachine::new(dir, saved));
        }
        let founds =
            config.bootstrap.contains_key(&config.id) && !check_log(config, &Applied::default()).await?;
        let file = match self {
            Self::Initial(machine) => {
                check_new(config)?;
                let mut header = StateHeader {
                    applied: Applied::default(),
                    founders: founders::UNKNOWN,
                    cluster_version: 1,
                    state_version: state_version(&machine),
                };
                let mut checksum = 0;
                if founds {
                    header.applied = ENTRY_0;
                    header.founders = Founders::checksum(&config.bootstrap, None);
                    checksum = found(&dir, &header, |to| machine.save(to))?;
                }
                StateFile { header, content: machine, checksum }
            }
            Self::Backup(path) if founds => restore(&dir, &path, config)?,
            Self::Backup(_) => return Err(occupied(config)),
        };
        dir.loaded(file.header.applied.clone());
        Ok(SharedMachine::new(dir, file))
    }
}

/// Refuses the initial state where the caller expects earlier data.
fn check_new(config: &Config) -> Result<()> {
    let dir = config.dir.display();
    if config.bootstrap.contains_key(&config.id) && config.dir.join(RESTORING).exists() {
        return Err(Error::Config(format!(
            "the restore into {dir} is incomplete: repeat it, or use another directory"
        )));
    }
    if config.force_new_cluster.is_some() {
        let why =
            format!("`force_new_cluster` needs the directory of a member, but {dir} has no saved machine");
        // A program with one member may have that setting from its first start on.
        if !config.bootstrap.keys().eq([&config.id]) {
            return Err(Error::Config(why));
        }
        tracing::warn!("{why}; creating a cluster with the initial state");
    }
    Ok(())
}

/// Copies the bytes of the machine instead of saving it, so that the first voters find their states equal.
fn restore<M: Machine>(dir: &StateDir, path: &Path, config: &Config) -> Result<StateFile<M>> {
    let marker = config.dir.join(RESTORING);
    durable::write(&marker, &[], 0o600).map_err(failed("starting the restore"))?;
    let backup = state_file::read(path, load).map_err(failed(READING_BACKUP))?;
    let founders = Founders::checksum(&config.bootstrap, Some(backup.checksum));
    let header = StateHeader { applied: ENTRY_0, founders, ..backup.header };
    let checksum = found(dir, &header, |to| {
        if state_file::read(path, |_, from| io::copy(from, to))?.checksum != backup.checksum {
            return Err(io::Error::other("the backup was replaced during the restore"));
        }
        Ok(())
    })?;
    // Beside a saved machine, the marker has no effect.
    fs::remove_file(marker).ok();
    Ok(StateFile { header, content: backup.content, checksum })
}

/// Saves the first file, and returns its checksum.
fn found(
    dir: &StateDir,
    header: &StateHeader,
    save: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<u32> {
    let mut checksum = 0;
    let saved = dir.save(|to| {
        checksum = state_file::encode(to, header, save)?;
        Ok(ENTRY_0)
    });
    saved.map(|()| checksum).map_err(failed("saving the machine"))
}

fn occupied(config: &Config) -> Error {
    Error::Config(format!(
        "{} has a member that was not restored from this backup with this `bootstrap` list: start that member with \
         `open`, or restore into a new directory",
        config.dir.display()
    ))
}
