//! Runs a [`Machine`] as an [`Application`]. The node never waits for a save: it gets the last one of the
//! [saver](super::saver).

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::machine::{Machine, check_version};
use super::replica_entry::ReplicaEntry;
use super::shared_machine::{MachineState, SharedMachine, load};
use super::{state_dir, state_file};
use crate::application::{Application, ApplicationError, Applied, Entry};

pub(super) struct MachineApplication<M: Machine> {
    shared: Arc<SharedMachine<M>>,
    /// The pieces of each attempt to [propose an initial state](super::initial_state).
    pieces: BTreeMap<[u8; 8], Vec<u8>>,
}

impl<M: Machine> MachineApplication<M> {
    pub(super) fn new(shared: Arc<SharedMachine<M>>) -> Self {
        Self { shared, pieces: BTreeMap::new() }
    }

    fn apply_data(&mut self, state: &mut MachineState<M>, data: &[u8]) -> io::Result<()> {
        let unknown =
            || io::Error::other("the entry was not proposed by a replica, or needs a newer library");
        match ReplicaEntry::decode(data).ok_or_else(unknown)? {
            ReplicaEntry::Command { tag, command } => {
                state.initial_checksum = None;
                self.shared.outputs.deliver(&tag, state.machine.apply_as(state.cluster_version, command));
            }
            ReplicaEntry::Version(version) if version <= state.cluster_version => {}
            ReplicaEntry::Version(version) => {
                check_version::<M>("the cluster", version)?;
                tracing::info!(version, "the cluster version has risen");
                state.cluster_version = version;
            }
            ReplicaEntry::Piece { .. } if state.initial_checksum.is_none() => {}
            ReplicaEntry::Piece { attempt, bytes: [] } => {
                let file = self.pieces.remove(&attempt).unwrap_or_default();
                let file = state_file::decode(io::Cursor::new(file), load)?;
                if state.initial_checksum.take() != Some(file.checksum) {
                    tracing::warn!(
                        "taking the initial state of another first voter, whose saved bytes differ; that is harmless \
                         if the states are equal and only saved in another order"
                    );
                }
                state.machine = file.content;
                self.shared.has_adopted.store(true, Ordering::Relaxed);
            }
            ReplicaEntry::Piece { attempt, bytes } => self.pieces.entry(attempt).or_default().extend(bytes),
        }
        Ok(())
    }
}

impl<M: Machine> Application for MachineApplication<M> {
    fn applied(&self) -> Applied {
        self.shared.dir.saved()
    }

    fn apply(&mut self, batch: &[Entry]) -> Result<(), ApplicationError> {
        Arc::clone(&self.shared).change(|state| {
            for entry in batch {
                if !entry.data.is_empty() {
                    self.apply_data(state, &entry.data)?;
                }
                state.applied.advance(entry);
            }
            if state.initial_checksum.is_none() {
                self.pieces.clear();
            }
            Ok(())
        })?;
        let bytes = batch.iter().map(|entry| entry.data.len() as u64).sum();
        self.shared.unsaved_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    fn flush(&mut self) -> Result<Applied, ApplicationError> {
        Ok(self.shared.dir.saved())
    }

    fn snapshot_of_flushed(&mut self, dir: &Path) -> Result<Option<Applied>, ApplicationError> {
        Ok(Some(self.shared.dir.link_into(dir)?))
    }

    fn install(&mut self, dir: &Path) -> Result<Applied, ApplicationError> {
        let received = dir.join(state_dir::NAME);
        let file = state_file::read(&received, load)?;
        let applied = file.header.applied.clone();
        durable::descriptors::retry(|| self.shared.dir.install(&received, &applied))?;
        self.shared.founders.learn(file.header.founders);
        self.shared.change(|state| {
            *state = file.into();
            Ok(())
        })?;
        Ok(applied)
    }
}
