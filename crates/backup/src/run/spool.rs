//! The sealed segments that wait for the store, in one temporary file.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use bytes::Bytes;

use crate::name::{ChainId, Name};

/// A queue of segments. Its file grows until the queue is empty.
#[derive(Debug)]
pub(super) struct Spool {
    file: File,
    bytes: u64,
    segments: VecDeque<Spooled>,
}

#[derive(Debug)]
struct Spooled {
    name: Name,
    offset: u64,
    length: usize,
    /// Whether the segment waits for the first snapshot of its chain.
    is_held: bool,
}

impl Spool {
    pub(super) const fn new(file: File) -> Self {
        Self { file, bytes: 0, segments: VecDeque::new() }
    }

    /// The size of the file.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    pub(super) fn push(&mut self, name: Name, object: &[u8], is_held: bool) -> io::Result<()> {
        self.file.write_all_at(object, self.bytes)?;
        self.segments.push_back(Spooled { name, offset: self.bytes, length: object.len(), is_held });
        self.bytes += object.len() as u64;
        Ok(())
    }

    /// The first segment, unless it is held.
    pub(super) fn first(&self) -> io::Result<Option<(Name, Bytes)>> {
        let Some(first) = self.segments.front().filter(|first| !first.is_held) else { return Ok(None) };
        let mut object = vec![0; first.length];
        self.file.read_exact_at(&mut object, first.offset)?;
        Ok(Some((first.name, object.into())))
    }

    pub(super) fn pop(&mut self) -> io::Result<()> {
        self.segments.pop_front();
        self.shrink()
    }

    /// Releases the held segments of a chain that `keep` selects, and drops the others.
    pub(super) fn release(&mut self, chain: ChainId, keep: impl Fn(&Name) -> bool) -> io::Result<()> {
        self.segments.retain_mut(|file| {
            file.name.chain != chain || !std::mem::take(&mut file.is_held) || keep(&file.name)
        });
        self.shrink()
    }

    fn shrink(&mut self) -> io::Result<()> {
        if self.segments.is_empty() {
            self.file.set_len(0)?;
            self.bytes = 0;
        }
        Ok(())
    }
}
