//! The application of a bare node: a hash of all entries, which must be the same on each node.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use raftlog::{Application, ApplicationError, Applied, Entry};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::trace::{self, check};
use crate::world::World;

const FILE: &str = "digest";

/// Only a flush writes its file, so a crash loses the later entries.
pub(super) struct Digest {
    world: &'static World,
    id: u64,
    dir: PathBuf,
    hash: u64,
    applied: Applied,
    flushed: Applied,
}

impl Digest {
    pub(super) fn open(world: &'static World, id: u64, dir: &Path) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let mut digest = Self {
            world,
            id,
            dir: dir.to_owned(),
            hash: 0,
            applied: Applied::default(),
            flushed: Applied::default(),
        };
        if dir.join(FILE).exists() {
            digest.load(dir)?;
        }
        Ok(digest)
    }

    /// Whether the node runs as that of a `Replica` does: it responds at the commit, and sends its last saved state.
    pub(super) fn acts_as_replica(&self) -> bool {
        self.id.is_multiple_of(2)
    }

    fn load(&mut self, dir: &Path) -> io::Result<()> {
        let bytes = fs::read(dir.join(FILE))?;
        let (hash, applied) = bytes.split_first_chunk().ok_or(ErrorKind::UnexpectedEof)?;
        self.applied = Applied::from_bytes(applied)?;
        self.hash = u64::from_be_bytes(*hash);
        self.flushed = self.applied();
        self.compare();
        Ok(())
    }

    fn save(&self, dir: &Path) -> io::Result<()> {
        fs::write(dir.join(FILE), [&self.hash.to_be_bytes()[..], &self.applied.to_bytes()].concat())
    }

    fn compare(&self) {
        let (id, mut board, Some(last)) = (self.id, self.world.board(), self.applied.last) else { return };
        check!(!board.lost.contains(&id), "m{id} has lost its log, and applies {last} under its old id");
        let first = *board.digests.entry(last.index).or_insert(self.hash);
        check!(first == self.hash, "m{id} has diverged at {last}");
    }
}

impl Application for Digest {
    fn applied(&self) -> Applied {
        self.applied.clone()
    }

    fn apply(&mut self, batch: &[Entry]) -> Result<(), ApplicationError> {
        for entry in batch {
            self.hash = xxh3_64_with_seed(&entry.data, self.hash ^ entry.term);
            self.applied.advance(entry);
            self.compare();
            let command = str::from_utf8(&entry.data)?;
            let first = *self.world.board().commands.entry(command.to_owned()).or_insert(entry.index);
            // The operator repeats its changes.
            let may_repeat = command.is_empty() || entry.membership.is_some();
            check!(first == entry.index || may_repeat, "{command} is applied twice");
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<Applied, ApplicationError> {
        let index = |applied: &Applied| applied.last.map_or(0, |last| last.index);
        if !self.acts_as_replica()
            || index(&self.applied) >= index(&self.flushed) + self.world.scenario.snapshot_entries
        {
            self.save(&self.dir)?;
            self.flushed = self.applied();
        }
        Ok(self.flushed.clone())
    }

    fn snapshot_of_flushed(&mut self, dir: &Path) -> Result<Option<Applied>, ApplicationError> {
        if !self.acts_as_replica() {
            return Ok(self.save(dir).map(|()| None)?);
        }
        fs::write(dir.join(FILE), fs::read(self.dir.join(FILE))?)?;
        Ok(Some(self.flushed.clone()))
    }

    fn install(&mut self, dir: &Path) -> Result<Applied, ApplicationError> {
        trace::count("node: installed a snapshot");
        self.load(dir)?;
        self.save(&self.dir)?;
        Ok(self.applied())
    }
}
