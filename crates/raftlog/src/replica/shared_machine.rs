//! The machine, as the apply thread shares it with readers, saves and backups.

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use tokio::sync::{Mutex, watch};

use super::founders::Founders;
use super::machine::{Machine, check_version};
use super::machine_lock::MachineLock;
use super::machine_writer::fill;
use super::outputs::Outputs;
use super::standing::Standing;
use super::state_dir::StateDir;
use super::state_file::{self, StateFile, StateHeader};
use crate::application::Applied;

/// All that is replicated.
pub(super) struct MachineState<M> {
    pub(super) machine: M,
    pub(super) applied: Applied,
    pub(super) cluster_version: u32,
    /// The checksum of the file of entry 0, until an entry changes the machine. That file is kept until then, so all
    /// members lose the checksum at the same entry, whenever they restart.
    pub(super) initial_checksum: Option<u32>,
}

impl<M> From<StateFile<M>> for MachineState<M> {
    fn from(StateFile { header, content, checksum }: StateFile<M>) -> Self {
        let initial_checksum = header.applied.last.filter(|last| last.index == 0).map(|_| checksum);
        Self {
            machine: content,
            applied: header.applied,
            cluster_version: header.cluster_version,
            initial_checksum,
        }
    }
}

/// Loads the content of a file, unless it needs newer code.
pub(super) fn load<M: Machine>(header: &StateHeader, from: &mut dyn Read) -> io::Result<M> {
    check_version::<M>("the saved state", header.cluster_version.max(header.state_version))?;
    M::load_as(header.state_version, from)
}

/// A machine can always load what it has saved.
pub(super) fn state_version<M: Machine>(machine: &M) -> u32 {
    machine.state_version().clamp(1, M::VERSION)
}

pub(super) struct SharedMachine<M: Machine> {
    /// `None` after a panic or an error, which may have left half a batch.
    state: MachineLock<Option<MachineState<M>>>,
    /// The apply thread waits here for a save. At `state` it would block the readers, too.
    turn: Mutex<()>,
    pub(super) dir: StateDir,
    pub(super) founders: Founders,
    pub(super) outputs: Arc<Outputs<M::Output>>,
    pub(super) standing: watch::Sender<Standing>,
    /// The size of the entries that were applied since the last save began.
    pub(super) unsaved_bytes: AtomicU64,
    /// Whether an initial state from the log is not saved yet.
    pub(super) has_adopted: AtomicBool,
}

fn failed() -> io::Error {
    io::Error::other("the machine has failed")
}

impl<M: Machine> SharedMachine<M> {
    pub(super) fn new(dir: StateDir, file: StateFile<M>) -> Arc<Self> {
        let founders = Founders::default();
        let standing = watch::Sender::default();
        founders.learn(file.header.founders);
        let state = file.into();
        publish(&standing, &state);
        Arc::new(Self {
            state: MachineLock::new(Some(state)),
            turn: Mutex::default(),
            dir,
            founders,
            outputs: Outputs::new(),
            standing,
            unsaved_bytes: AtomicU64::new(0),
            has_adopted: AtomicBool::new(false),
        })
    }

    pub(super) async fn read<T>(&self, read: impl FnOnce(&M) -> T) -> Option<T> {
        self.state.read(|state| state.as_ref().map(|state| read(&state.machine))).await
    }

    /// Only the apply thread calls this.
    pub(super) fn change(
        &self,
        change: impl FnOnce(&mut MachineState<M>) -> io::Result<()>,
    ) -> io::Result<()> {
        let _turn = self.turn.blocking_lock();
        self.state.write(|place| {
            let mut state = place.take().ok_or_else(failed)?;
            change(&mut state)?;
            publish(&self.standing, place.insert(state));
            Ok(())
        })
    }

    /// Replaces the saved machine if it is outdated. Returns whether it was.
    pub(super) fn save(&self) -> io::Result<bool> {
        let saved = self.dir.saved().last;
        let is_newer =
            |state: &MachineState<M>| state.initial_checksum.is_none() && state.applied.last > saved;
        if !self.state.blocking_read().as_ref().is_some_and(is_newer) {
            return Ok(false);
        }
        self.dir.save(|to| self.write(to)).map(|()| true)
    }

    /// Returns the position of the backup.
    pub(super) fn backup(&self, path: &Path) -> io::Result<Applied> {
        if self.dir.has(path) {
            return Err(io::Error::other("the member keeps its own state in this file"));
        }
        let file = durable::PartialFile::beside(path)?;
        let applied = fill(&file, |to| self.write(to))?;
        file.publish(path).map(|()| applied)
    }

    /// Writes the state from a snapshot if the machine makes one, and returns its position.
    fn write(&self, to: &mut dyn Write) -> io::Result<Applied> {
        let locks = (self.turn.blocking_lock(), self.state.blocking_read());
        let state = locks.1.as_ref().ok_or_else(failed)?;
        let header = StateHeader {
            applied: state.applied.clone(),
            founders: self.founders.get(),
            cluster_version: state.cluster_version,
            state_version: state_version(&state.machine),
        };
        if let Some(snapshot) = state.machine.snapshot() {
            drop(locks);
            state_file::encode(to, &header, |to| snapshot.save(to))?;
        } else {
            state_file::encode(to, &header, |to| state.machine.save(to))?;
        }
        Ok(header.applied)
    }
}

fn publish<M>(standing: &watch::Sender<Standing>, state: &MachineState<M>) {
    standing.send_if_modified(|now| {
        let before = (now.cluster_version, now.is_founded);
        now.cluster_version = state.cluster_version;
        now.initial_checksum = state.initial_checksum;
        now.is_founded |= state.applied.last.is_some() && state.initial_checksum.is_none();
        before != (now.cluster_version, now.is_founded)
    });
}
