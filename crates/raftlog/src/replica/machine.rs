//! Runs a [`Machine`] as an [`Application`].
//!
//! An entry is a random tag and a command. The tag leads the result to the caller that waits for it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use host::Host;
use tokio::sync::RwLock;

use super::founders::Founders;
use super::state_file;
use crate::application::{Application, ApplicationError, Applied, Entry, LogId};
use crate::config::Member;
use crate::error::{Error, Result};

/// A state in memory that a [`Replica`](crate::Replica) replicates.
///
/// The methods run on a thread of the replica, so they may block. A panic stops the member.
pub trait Machine: Sized + Send + Sync + 'static {
    /// The result of a command.
    type Output: Send + 'static;

    /// Applies a command. The new state must depend only on the old state and the command: not on clocks, random numbers
    /// or the order of a hash map. Report an invalid command in the result, because a panic would stop all members.
    fn apply(&mut self, command: &[u8]) -> Self::Output;

    /// Writes the whole state. Commands wait meanwhile.
    ///
    /// # Errors
    ///
    /// An error stops the member.
    fn save(&self, to: &mut dyn Write) -> io::Result<()>;

    /// Reads what [`save`](Self::save) has written on this member or another one. The replica has verified a checksum.
    ///
    /// # Errors
    ///
    /// An error stops the member.
    fn load(from: &mut dyn Read) -> io::Result<Self>;
}

/// The number of the replica, and the number of its command.
type CommandTag = [u8; 16];

/// What the apply thread shares with the callers.
pub(super) struct SharedMachine<M: Machine> {
    /// `None` after a panic, which may have left half a command.
    machine: RwLock<Option<M>>,
    outputs: Mutex<Outputs<M::Output>>,
}

struct Outputs<T> {
    next_tag: u128,
    awaited: BTreeMap<CommandTag, Option<T>>,
}

/// The place for the result of a command. Dropping it frees the place.
pub(super) struct Ticket<M: Machine> {
    shared: Arc<SharedMachine<M>>,
    tag: CommandTag,
}

impl<M: Machine> SharedMachine<M> {
    fn outputs(&self) -> MutexGuard<'_, Outputs<M::Output>> {
        self.outputs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the entry for a command.
    pub(super) fn register(self: &Arc<Self>, command: &[u8]) -> (Bytes, Ticket<M>) {
        let mut outputs = self.outputs();
        let tag = outputs.next_tag.to_be_bytes();
        outputs.next_tag += 1;
        outputs.awaited.insert(tag, None);
        drop(outputs);
        ([&tag[..], command].concat().into(), Ticket { shared: Arc::clone(self), tag })
    }

    pub(super) async fn read<T>(&self, read: impl FnOnce(&M) -> T) -> Option<T> {
        self.machine.read().await.as_ref().map(read)
    }
}

impl<M: Machine> Ticket<M> {
    pub(super) fn output(self) -> Option<M::Output> {
        self.shared.outputs().awaited.get_mut(&self.tag)?.take()
    }
}

impl<M: Machine> Drop for Ticket<M> {
    fn drop(&mut self) {
        self.shared.outputs().awaited.remove(&self.tag);
    }
}

pub(super) struct MachineApplication<M: Machine> {
    pub(super) shared: Arc<SharedMachine<M>>,
    pub(super) founders: Founders,
    dir: PathBuf,
    applied: Applied,
    _lock: File,
}

const PANICKED: &str = "the machine has panicked";

impl<M: Machine> MachineApplication<M> {
    pub(super) fn open(dir: PathBuf, initial: M) -> Result<Self> {
        let (lock, founders) = (state_file::lock(&dir)?, Founders::default());
        let saved = Self::load(&dir, &founders);
        let saved = saved.map_err(|error| Error::Application {
            operation: "loading the machine",
            source: Arc::new(error),
        })?;
        let (applied, machine) = saved.unwrap_or((Applied::default(), initial));
        let outputs = Outputs { next_tag: u128::from(Host::REAL.random()) << 64, awaited: BTreeMap::new() };
        let shared = SharedMachine { machine: RwLock::new(Some(machine)), outputs: Mutex::new(outputs) };
        Ok(Self { shared: Arc::new(shared), founders, dir, applied, _lock: lock })
    }

    /// Saves the initial state as entry 0 of a new cluster. Added members then get it in a snapshot.
    pub(super) fn found(&mut self, voters: &BTreeMap<u64, Member>) -> Result<()> {
        self.founders.learn(Founders::checksum(voters));
        self.applied.last = Some(LogId { term: 1, index: 0 });
        self.save(&self.dir)
            .map_err(|error| Error::Application { operation: "saving the machine", source: error.into() })
    }

    fn load(dir: &Path, founders: &Founders) -> io::Result<Option<(Applied, M)>> {
        state_file::read(dir, |mut from| {
            founders.learn(state_file::array(&mut from)?);
            M::load(from)
        })
    }

    fn save(&self, dir: &Path) -> Result<(), ApplicationError> {
        // Only this thread takes the lock for writing.
        let machine = self.shared.machine.try_read()?;
        let machine = machine.as_ref().ok_or(PANICKED)?;
        Ok(state_file::write(dir, &self.applied, |to| {
            to.write_all(&self.founders.get()).and_then(|()| machine.save(to))
        })?)
    }
}

impl<M: Machine> Application for MachineApplication<M> {
    fn applied(&self) -> Applied {
        self.applied.clone()
    }

    fn apply(&mut self, batch: &[Entry]) -> Result<(), ApplicationError> {
        let mut place = self.shared.machine.blocking_write();
        let mut machine = place.take().ok_or(PANICKED)?;
        for entry in batch {
            if !entry.data.is_empty() {
                let (tag, command): (&CommandTag, _) =
                    entry.data.split_first_chunk().ok_or("the entry was not proposed by a replica")?;
                let output = machine.apply(command);
                if let Some(awaited) = self.shared.outputs().awaited.get_mut(tag) {
                    *awaited = Some(output);
                }
            }
            self.applied.advance(entry);
        }
        *place = Some(machine);
        Ok(())
    }

    fn flush(&mut self) -> Result<Applied, ApplicationError> {
        self.save(&self.dir).map(|()| self.applied())
    }

    fn snapshot(&mut self, dir: &Path) -> Result<(), ApplicationError> {
        self.save(dir)
    }

    fn install(&mut self, dir: &Path) -> Result<Applied, ApplicationError> {
        let (applied, machine) =
            Self::load(dir, &self.founders)?.ok_or("the snapshot was not written by a replica")?;
        *self.shared.machine.blocking_write() = Some(machine);
        self.applied = applied;
        self.flush()
    }
}
