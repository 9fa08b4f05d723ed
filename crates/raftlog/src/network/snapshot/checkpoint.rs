//! The files that a leader sends, and their checksums.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use host::{Host, Work};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc};

use super::{PIECE_BYTES, list};
use crate::network::wire::{FileRecord, SnapshotPiece};

/// The files of a snapshot that is being sent. They are deleted when the transfer ends for any reason.
pub(crate) struct Outgoing {
    pub(crate) host: Host,
    pub(crate) dir: PathBuf,
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        let dir = self.dir.clone();
        // Without a runtime the node has stopped, and its next start deletes the files.
        if Handle::try_current().is_ok() {
            self.host.blocking(move || fs::remove_dir_all(dir));
        }
    }
}

/// Reads the files of a snapshot for all attempts to send it.
pub(super) struct Checkpoint {
    pub(super) host: Host,
    dir: PathBuf,
    pub(super) files: Vec<FileRecord>,
    piece_bytes: usize,
    /// For each file, its checksum up to the end of each chunk that was read. The reader of an attempt holds the lock.
    checksums: Mutex<Vec<Vec<u32>>>,
    /// The bytes that the receiver has, or that are on their way.
    pub(super) sent_bytes: AtomicU64,
}

impl Checkpoint {
    pub(super) fn open(host: Host, dir: PathBuf) -> io::Result<Self> {
        let files = list(&dir)?;
        // Smaller pieces would only make a simulation slow.
        let piece_bytes = host.limit("snapshot piece bytes", PIECE_BYTES).max(PIECE_BYTES / 128);
        let checksums = Mutex::new(vec![Vec::new(); files.len()]);
        Ok(Self { host, dir, files, piece_bytes, checksums, sent_bytes: AtomicU64::new(0) })
    }

    /// Sends what the receiver lacks, and the checksum of each file. Ends when `pieces` is closed.
    pub(super) async fn read(&self, have: &[u64], pieces: &mpsc::Sender<SnapshotPiece>) -> io::Result<()> {
        let mut all_checksums = self.checksums.lock().await;
        self.sent_bytes.store(have.iter().copied().fold(0, u64::saturating_add), Ordering::Relaxed);
        let step = self.piece_bytes as u64;
        let at_most =
            |number: u64, most: usize| usize::try_from(number).map_or(most, |number| number.min(most));
        for (number, (record, checksums)) in (0_u32..).zip(self.files.iter().zip(&mut *all_checksums)) {
            let there = have.get(number as usize).copied().unwrap_or(0).min(record.size);
            if there < record.size {
                checksums.truncate(at_most(there / step, checksums.len()));
            }
            let file = File::open(self.dir.join(&record.name))?;
            let mut is_last = false;
            while !is_last {
                self.host.stall(Work::Processor).await;
                let begin = (checksums.len() as u64 * step).min(record.size);
                let length = at_most(record.size - begin, self.piece_bytes);
                let mut data = vec![0; length];
                file.read_exact_at(&mut data, begin)?;
                let checksum = crc32c::crc32c_append(checksums.last().copied().unwrap_or(0), &data);
                checksums.extend((length > 0).then_some(checksum));
                is_last = begin + length as u64 == record.size;
                let data = Bytes::from(data).slice(at_most(there.saturating_sub(begin), length)..);
                self.sent_bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
                let piece = SnapshotPiece { file: number, data, checksum: is_last.then_some(checksum) };
                if pieces.send(piece).await.is_err() {
                    // The call has ended and contains the reason.
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}
