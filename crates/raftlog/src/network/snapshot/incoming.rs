//! Receives the files of a snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::{Stream, StreamExt};
use host::Host;
use tokio::sync::mpsc;
use tonic::Status;

use super::{PIECES_WAITING, blocking, internal, list};
use crate::application::LogId;
use crate::disk_space::free_disk_bytes;
use crate::metrics::LogMetrics;
use crate::network::wire::{self, FileRecord, SnapshotDone, SnapshotHave, SnapshotOffer, SnapshotPiece};
use crate::types;

/// The largest number of files a snapshot may have.
const FILES_MAX: usize = 100_000;
/// The disk space that a snapshot must leave free, for the log and for the installation.
const MARGIN_BYTES: u64 = 16 << 20;
/// A file is synced after this many bytes. So the disk paces the transfer, a sync of the log waits for little other
/// data, and few dirty pages count towards the memory limit.
const SYNC_BYTES: u64 = 8 << 20;

/// What was written to a file.
#[derive(Debug, Default)]
struct WrittenPart {
    length: u64,
    checksum: u32,
    /// The length at the last sync.
    synced: Option<u64>,
}

/// A snapshot that this member is receiving.
#[derive(Debug)]
pub(crate) struct Incoming {
    pub(crate) host: Host,
    dir: PathBuf,
    offer: Option<(u64, SnapshotOffer)>,
    /// The files by their names.
    parts: BTreeMap<String, WrittenPart>,
    /// The offer that was installed last, as its sender would repeat it, and the response.
    installed: Option<(SnapshotOffer, SnapshotDone)>,
    metrics: Arc<LogMetrics>,
}

impl Incoming {
    pub(crate) fn new(host: Host, dir: PathBuf, metrics: Arc<LogMetrics>) -> Self {
        Self { host, dir, offer: None, parts: BTreeMap::new(), installed: None, metrics }
    }

    /// The directory of the files.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Deletes the files. The files of an installed snapshot would keep using the space of files that
    /// the state has deleted.
    pub(crate) async fn clear(&self) -> Result<(), Status> {
        let dir = self.dir.clone();
        blocking(self.host, move || fs::remove_dir_all(dir)).await
    }

    /// Keeps the response to an installed snapshot, because the call may have broken during the installation.
    ///
    /// An offer names its leader, term and last entry. So the kept response is the same as a late one, which Raft allows.
    pub(crate) fn installed(&mut self, offer: SnapshotOffer, done: SnapshotDone) {
        self.installed = Some((SnapshotOffer { is_repeated: true, ..offer }, done));
    }

    /// The last entry of the snapshot whose transfer can be resumed.
    pub(crate) fn offered(&self) -> Option<LogId> {
        let meta = self.offer.as_ref()?.1.meta().ok()?;
        meta.last_log_id.as_ref().map(types::from_raft)
    }

    /// The term in which the current offer was made.
    pub(crate) fn term(&self) -> u64 {
        self.offer.as_ref().map_or(0, |(_, offer)| offer.term())
    }

    /// Forgets the offer, and deletes its files.
    pub(crate) fn discard(&mut self) {
        self.offer = None;
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            tracing::warn!(%error, "cannot delete an incomplete snapshot");
        }
    }

    /// Accepts an offer from a member. Returns how much of each file exists already. Replaces an earlier
    /// offer. Fails with `ResourceExhausted` if the rest does not fit on the disk.
    pub(crate) fn accept(&mut self, from: u64, offer: SnapshotOffer) -> Result<SnapshotHave, Status> {
        if offer.files.len() > FILES_MAX || !offer.files.iter().all(|file| file.name.split('/').all(is_plain))
        {
            return Err(wire::malformed("list of files"));
        }
        if let Some((_, done)) = self.installed.as_ref().filter(|(installed, _)| *installed == offer) {
            return Ok(SnapshotHave { bytes: Vec::new(), done: Some(done.clone()) });
        }
        let is_resumed = self.offer.as_ref().is_some_and(|(sender, _)| *sender == from);
        if !is_resumed && self.dir.exists() {
            fs::remove_dir_all(&self.dir).map_err(internal)?;
        }
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.dir).map_err(internal)?;
        let sizes: BTreeMap<_, _> = offer.files.iter().map(|file| (&file.name, file.size)).collect();
        let mut earlier = std::mem::take(&mut self.parts);
        for FileRecord { name, size } in list(&self.dir).map_err(internal)? {
            match earlier.remove(&name).filter(|part| part.length == size && sizes.get(&name) >= Some(&size))
            {
                Some(part) => _ = self.parts.insert(name, part),
                None => fs::remove_file(self.dir.join(name)).map_err(internal)?,
            }
        }
        let length = |file: &FileRecord| self.parts.get(&file.name).map_or(0, |part| part.length);
        let have = SnapshotHave { bytes: offer.files.iter().map(length).collect(), done: None };
        let missing = offer.files.iter().zip(&have.bytes).map(|(file, have)| file.size.saturating_sub(*have));
        let needed = missing.fold(MARGIN_BYTES, u64::saturating_add);
        let lacking = free_disk_bytes(&self.dir).map_or(0, |free| needed.saturating_sub(free));
        let last = offer.meta().ok().and_then(|meta| meta.last_log_id);
        self.metrics.offered(last.map_or(0, |last| types::from_raft(&last).index), lacking);
        if lacking > 0 {
            self.discard();
            return Err(Status::resource_exhausted(format!(
                "the member needs {} MiB more free disk space to receive the snapshot; enlarge its disk by that, plus \
                 200 MiB for later writes",
                lacking.div_ceil(1 << 20)
            )));
        }
        self.offer = Some((from, offer));
        Ok(have)
    }

    /// Writes the received chunks. Returns the offer once all files are complete, correct and durable. Fails
    /// if a chunk is invalid; after a wrong checksum or a failed write the next transfer starts over.
    pub(crate) async fn receive(
        &mut self,
        from: u64,
        mut pieces: impl Stream<Item = Result<SnapshotPiece, Status>> + Unpin,
    ) -> Result<SnapshotOffer, Status> {
        let offer = match &self.offer {
            Some((sender, offer)) if *sender == from => offer.clone(),
            _ => return Err(Status::failed_precondition("the snapshot was not offered before")),
        };
        let (sender, mut waiting) = mpsc::channel(PIECES_WAITING);
        let dir = self.dir.clone();
        let files = offer.files.clone();
        let mut parts = std::mem::take(&mut self.parts);
        let writing = async move { (write_files(&dir, &files, &mut parts, &mut waiting).await, parts) };
        let writing = self.host.worker("raftlog-receive", writing).map_err(internal)?;
        let mut ended = None;
        while let Some(piece) = pieces.next().await {
            match piece {
                Ok(piece) => {
                    if sender.send(piece).await.is_err() {
                        // The writer has failed and returns the reason.
                        break;
                    }
                }
                Err(status) => {
                    ended = Some(status);
                    break;
                }
            }
        }
        drop(sender);
        let (written, parts) = writing.join().await.map_err(internal)?;
        self.parts = parts;
        if written.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::UnexpectedEof) {
            // The files are damaged, or they fill the disk.
            self.offer = None;
            self.clear().await?;
        }
        if let Some(status) = ended {
            return Err(status);
        }
        written.map_err(|error| internal(format!("the snapshot is incomplete or damaged: {error}")))?;
        self.offer = None;
        Ok(offer)
    }
}

/// Whether this is the plain name of a file, which cannot leave the directory.
fn is_plain(name: &str) -> bool {
    !name.is_empty() && name != "." && name != ".." && !name.contains(['/', '\\', '\0'])
}

async fn write_files(
    dir: &Path,
    files: &[FileRecord],
    parts: &mut BTreeMap<String, WrittenPart>,
    pieces: &mut mpsc::Receiver<SnapshotPiece>,
) -> io::Result<()> {
    let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidData, text);
    let folders: BTreeSet<_> =
        files.iter().flat_map(|file| Path::new(&file.name).ancestors().skip(1)).collect();
    folders.iter().try_for_each(|folder| fs::create_dir_all(dir.join(folder)))?;
    for (number, record) in files.iter().enumerate() {
        let part = parts.entry(record.name.clone()).or_default();
        let open = || File::options().write(true).create(true).truncate(false).open(dir.join(&record.name));
        let file = durable::descriptors::retry(open)?;
        loop {
            let piece = pieces.recv().await.ok_or_else(|| {
                io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    format!("the transfer ended within {}", record.name),
                )
            })?;
            let length = part.length + piece.data.len() as u64;
            if piece.file as usize != number || length > record.size {
                return Err(invalid(format!("received a chunk that does not belong to {}", record.name)));
            }
            file.write_all_at(&piece.data, part.length)?;
            part.length = length;
            part.checksum = crc32c::crc32c_append(part.checksum, &piece.data);
            let is_due = length == record.size || length - part.synced.unwrap_or(0) >= SYNC_BYTES;
            if is_due && part.synced != Some(length) {
                file.sync_all()?;
                part.synced = Some(length);
            }
            let Some(expected) = piece.checksum else { continue };
            if expected != part.checksum || length != record.size {
                return Err(invalid(format!("{} has a wrong size or checksum", record.name)));
            }
            break;
        }
    }
    folders
        .iter()
        .try_for_each(|folder| durable::descriptors::retry(|| File::open(dir.join(folder)))?.sync_all())
}
