//! Decides which changes reach the image: those that were synced, and at random some that were not.
//!
//! As POSIX guarantees and no more, syncing a file makes its contents durable, and syncing a directory makes
//! the names in it durable. A kernel may write back at any time; so parts of a write, in whole sectors, and
//! the names in a directory may reach the image early. But a file never grows over bytes that were not
//! written yet: ext4, XFS and Btrfs ensure this, and RocksDB treats a manifest with a hole at its end as
//! corrupt.
//!
//! Data lost by a failed sync stays lost when the next sync succeeds, because Linux marks pages as clean even
//! if writing them failed.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use crate::image::{Entry, Image, Number, ROOT};
use crate::settings::Settings;

/// A disk writes a sector completely or not at all.
const SECTOR: u64 = 512;

/// A name that is being removed or replaced.
#[derive(Debug)]
pub(crate) struct Named {
    pub(crate) path: PathBuf,
    /// The inode number.
    pub(crate) number: u64,
    /// Whether this is the only name of the file.
    pub(crate) last_name: bool,
}

/// A file or directory of the program.
#[derive(Debug)]
struct Known {
    number: Number,
    /// Whether the file was synced before. If so, the next sync only has to copy the changes since then.
    synced: bool,
    changes: Vec<Range<u64>>,
}

/// Tracks the changes to a directory and maintains its image.
#[derive(Debug)]
pub(crate) struct Disk {
    settings: Settings,
    image: Image,
    /// Files and directories by inode number. The file system reuses inode numbers, so an entry is removed
    /// with the last name of its file.
    known: HashMap<u64, Known>,
    next: Number,
    chance: u64,
}

impl Disk {
    /// Opens the image and restores the directory from it.
    pub(crate) fn open(settings: Settings) -> io::Result<Self> {
        let image = Image::open(settings.image.clone())?;
        let mut known = HashMap::new();
        let mut next = ROOT + 1;
        image.restore(&settings.directory, &mut |system, entry| {
            next = next.max(entry.number + 1);
            known.insert(system, Known { number: entry.number, synced: true, changes: Vec::new() });
        })?;
        // Each start has different random numbers, because the image contains more files each time.
        let chance = settings.seed.wrapping_add(next).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        Ok(Self { settings, image, known, next, chance })
    }

    /// Whether this path is in the simulated directory.
    pub(crate) fn contains(&self, path: &Path) -> bool {
        path.starts_with(&self.settings.directory)
    }

    /// Records a change of a file's contents.
    pub(crate) fn changed(&mut self, file: &File, path: &Path, range: Range<u64>) -> io::Result<()> {
        let system = file.metadata()?.ino();
        let early = self.chance_of(self.settings.early);
        let piece = early.then(|| self.piece(&range));
        let known = self.know(system);
        let number = known.number;
        match known.changes.last_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            _ => known.changes.push(range),
        }
        if let Some(piece) = piece {
            let start = piece.start.min(self.image.length(number)?);
            self.copy(&readable(file)?, number, &(start..piece.end))?;
            if self.chance_of(25)
                && let Some(directory) = path.parent()
            {
                self.keep_names(directory)?;
            }
        }
        Ok(())
    }

    /// Syncs a file or directory. Returns whether the program is told that the sync succeeded.
    pub(crate) fn sync(&mut self, file: &File, path: &Path) -> io::Result<bool> {
        if self.settings.lies {
            return Ok(true);
        }
        let fails = self.image.take_fault(path)?;
        let metadata = file.metadata()?;
        if metadata.is_dir() {
            if !fails {
                self.keep_names(path)?;
            }
            return Ok(!fails);
        }
        let known = self.know(metadata.ino());
        let number = known.number;
        let changes = std::mem::take(&mut known.changes);
        let whole = !std::mem::replace(&mut known.synced, true);
        if fails {
            return Ok(false);
        }
        let file = readable(file)?;
        if whole {
            self.copy(&file, number, &(0..metadata.len()))?;
        }
        for range in &changes {
            self.copy(&file, number, range)?;
        }
        // Read the length again: the file may have grown meanwhile.
        self.image.keep_length(number, file.metadata()?.len())?;
        Ok(true)
    }

    /// Records that names were removed or replaced.
    pub(crate) fn names_changed(&mut self, gone: &[Named]) -> io::Result<()> {
        for named in gone {
            if named.last_name {
                self.known.remove(&named.number);
            }
            if self.contains(&named.path)
                && self.chance_of(self.settings.early)
                && let Some(directory) = named.path.parent()
            {
                self.keep_names(directory)?;
            }
        }
        Ok(())
    }

    fn know(&mut self, system: u64) -> &mut Known {
        let next = &mut self.next;
        self.known.entry(system).or_insert_with(|| {
            *next += 1;
            Known { number: *next - 1, synced: false, changes: Vec::new() }
        })
    }

    /// Saves the current names in a directory.
    fn keep_names(&mut self, directory: &Path) -> io::Result<()> {
        if !self.contains(directory) {
            return Ok(());
        }
        let mut entries = Vec::new();
        for found in fs::read_dir(directory)? {
            let found = found?;
            // The file was deleted after it was listed.
            let Ok(metadata) = found.metadata() else { continue };
            let Ok(name) = found.file_name().into_string() else { continue };
            if metadata.is_dir() || metadata.is_file() {
                let number = self.know(metadata.ino()).number;
                entries.push(Entry { is_dir: metadata.is_dir(), number, name });
            }
        }
        let number = self.know(fs::metadata(directory)?.ino()).number;
        self.image.set_names(number, &entries)
    }

    /// Copies a range of the file's current contents to the image.
    fn copy(&self, file: &File, number: Number, range: &Range<u64>) -> io::Result<()> {
        let mut buffer = vec![0; 1 << 16];
        let mut offset = range.start;
        while offset < range.end {
            let wanted = usize::try_from(range.end - offset).unwrap_or(usize::MAX).min(buffer.len());
            let read = file.read_at(&mut buffer[..wanted], offset)?;
            if read == 0 {
                break;
            }
            self.image.keep(number, offset, &buffer[..read])?;
            offset += read as u64;
        }
        Ok(())
    }

    /// Some consecutive sectors of a range, possibly all.
    fn piece(&mut self, range: &Range<u64>) -> Range<u64> {
        let sectors = (range.end - range.start).div_ceil(SECTOR).max(1);
        let first = self.below(sectors);
        let count = 1 + self.below(sectors - first);
        let sector = range.start / SECTOR;
        let start = ((sector + first) * SECTOR).max(range.start);
        start..((sector + first + count) * SECTOR).clamp(start, range.end.max(start))
    }

    fn chance_of(&mut self, percent: u64) -> bool {
        percent > 0 && self.below(100) < percent
    }

    fn below(&mut self, end: u64) -> u64 {
        // xorshift64*
        self.chance ^= self.chance >> 12;
        self.chance ^= self.chance << 25;
        self.chance ^= self.chance >> 27;
        (self.chance.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33) % end
    }
}

/// The same file opened for reading: the program's descriptor may be write-only. This works for unnamed
/// files, too.
fn readable(file: &File) -> io::Result<File> {
    File::open(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

#[cfg(test)]
mod tests;
