//! Sends a snapshot to a member that the log can no longer bring up to date, and receives one.
//!
//! The leader's application writes its state as files. The receiver gets their names and sizes, and responds
//! with how much of each it has from an earlier attempt; only the rest is sent. Each file is followed by its
//! checksum, and the snapshot is only installed if all checksums match. If the receiver stops reading, the
//! transfer is aborted and the snapshot offered again.
//!
//! The receiver can only resume a transfer from the same sender, and only until it restarts. It refuses a
//! snapshot that does not fit on its disk.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryFutureExt as _};
use host::{Host, Work};
use http::uri::PathAndQuery;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::SendTimeoutError;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

use super::links::{self, Links, Purpose};
use super::wire::{self, FileRecord, PingMessage, SnapshotDone, SnapshotHave, SnapshotOffer, SnapshotPiece};
use crate::application::LogId;
use crate::dial::RequestHandler;
use crate::disk_space::free_disk_bytes;
use crate::log_store::lag::Lag;
use crate::metrics::LogMetrics;
use crate::state_machine::SnapshotData;
use crate::types::record::{LogIdRecord, VoteRecord};
use crate::types::{self, Vote};

/// The size of a file chunk in one message.
const PIECE_BYTES: usize = 512 << 10;
/// The number of chunks that are read in advance, or wait to be written.
const PIECES_WAITING: usize = 4;
/// How long the receiver may read nothing. It receives nothing else meanwhile, and openraft would wait
/// forever. Between two chunks it may have to sync or reread a file, which takes seconds on a slow disk. Data
/// that it has written is not sent again.
const STALLED: Duration = Duration::from_secs(20);
/// The largest number of files a snapshot may have.
const FILES_MAX: usize = 100_000;
/// The disk space that a snapshot must leave free, for the log and for the installation.
const MARGIN_BYTES: u64 = 16 << 20;
/// The pause after a receiver has had no room. Each offer costs the leader a flush.
const NO_ROOM_BACKOFF: Duration = Duration::from_secs(3);

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

/// Checks that a member is reachable before its snapshot is written.
pub(crate) async fn reach(links: &Links, to: u64) -> Result<(), Status> {
    let _pong: PingMessage = links.unary(to, Purpose::Bulk, wire::PING, PingMessage {}).await?;
    Ok(())
}

/// Lets the application write the state to files, and sends it. Returns the vote of the receiver.
pub(crate) async fn send(
    links: &Links,
    handler: &dyn RequestHandler,
    lag: &Lag,
    to: u64,
    vote: Vote,
    snapshot: &SnapshotData,
    outgoing: Outgoing,
) -> Result<Vote, Status> {
    let (host, dir) = (outgoing.host, &outgoing.dir);
    let transfer = lag.send_state(to);
    let applied = snapshot.write(dir).await.map_err(internal)?;
    let Some(last) = applied.last else { return Err(internal("there is no state to send")) };
    let (listed, from) = (dir.clone(), dir.clone());
    let files = blocking(host, move || list(&listed)).await?;
    let total: u64 = files.iter().map(|file| file.size).sum();
    transfer.set_size(total);
    tracing::info!(to = %format!("{to:x}"), %last, files = files.len(), bytes = total, "sending a snapshot");
    let offer = SnapshotOffer {
        vote: Some(VoteRecord::new(&vote)),
        last: Some(LogIdRecord::new(last)),
        membership: applied.membership.unwrap_or_default(),
        files: files.clone(),
        application: handler.offer(),
    };
    let have: SnapshotHave = links.unary(to, Purpose::Bulk, wire::SNAPSHOT_OFFER, offer).await?;
    let (reader, read) = mpsc::channel(PIECES_WAITING);
    let reading = async move { read_files(host, &from, &files, &have.bytes, &reader).await };
    let reading = async {
        let worker = host.worker("raftlog-send", reading)?;
        worker.join().await?
    };
    let reading = reading.map_err(internal);
    let (sender, pieces) = mpsc::channel(1);
    let link = links.link(to, Purpose::Bulk)?;
    let request = link.request(ReceiverStream::new(pieces));
    let mut grpc = links::client(link.channel);
    grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
    let codec = ProstCodec::<SnapshotPiece, SnapshotDone>::default();
    let path = PathAndQuery::from_static(wire::SNAPSHOT_SEND);
    let sending = async {
        let sent = grpc.client_streaming(request, path, codec).await;
        sent.map_err(|status| links.heard(to, Purpose::Bulk, status))
    };
    // The first error explains the failure and ends the other futures.
    let ((), (), done) = tokio::try_join!(reading, pass_on(read, sender), sending)?;
    transfer.arrived();
    Ok(done.into_inner().vote.ok_or_else(|| wire::malformed("vote"))?.into_vote())
}

/// Pauses after a transfer that the receiver had no room for. The leader keeps neither files nor entries for it meanwhile.
pub(crate) async fn with_backoff(
    transfer: impl Future<Output = Result<Vote, Status>>,
) -> Result<Vote, Status> {
    let sent = transfer.await;
    if sent.as_ref().is_err_and(|status| status.code() == Code::ResourceExhausted) {
        tokio::time::sleep(NO_ROOM_BACKOFF).await;
    }
    sent
}

/// Passes on the chunks as long as the receiver reads them. After the last one it may take any time to
/// install the snapshot.
async fn pass_on(
    mut read: mpsc::Receiver<SnapshotPiece>,
    pieces: mpsc::Sender<SnapshotPiece>,
) -> Result<(), Status> {
    while let Some(piece) = read.recv().await {
        match pieces.send_timeout(piece, STALLED).await {
            Ok(()) => {}
            // The call has ended and contains the reason.
            Err(SendTimeoutError::Closed(_)) => break,
            Err(SendTimeoutError::Timeout(_)) => {
                return Err(Status::deadline_exceeded(format!("the receiver read no data for {STALLED:?}")));
            }
        }
    }
    Ok(())
}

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

async fn blocking<T: Send + 'static>(
    host: Host,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    host.blocking(work).await.map_err(internal)?.map_err(internal)
}

/// The files in `dir` and below it, sorted by their relative paths.
fn list(dir: &Path) -> io::Result<Vec<FileRecord>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().into_string();
        let name = name.map_err(|name| io::Error::other(format!("a file name is not UTF-8: {name:?}")))?;
        if entry.file_type()?.is_dir() {
            let below = list(&entry.path())?.into_iter();
            files.extend(below.map(|file| FileRecord { name: format!("{name}/{}", file.name), ..file }));
        } else {
            files.push(FileRecord { name, size: entry.metadata()?.len() });
        }
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}

/// Reads all files, and sends what the receiver lacks and the checksum of each file.
async fn read_files(
    host: Host,
    dir: &Path,
    files: &[FileRecord],
    have: &[u64],
    pieces: &mpsc::Sender<SnapshotPiece>,
) -> io::Result<()> {
    // Smaller pieces would only make a simulation slow.
    let piece_bytes = host.limit("snapshot piece bytes", PIECE_BYTES).max(PIECE_BYTES / 128);
    for (number, record) in files.iter().enumerate() {
        let number = u32::try_from(number).map_err(io::Error::other)?;
        let there = have.get(number as usize).copied().unwrap_or(0).min(record.size);
        let mut file = File::open(dir.join(&record.name))?;
        let (mut at, mut checksum) = (0, 0);
        loop {
            host.stall(Work::Processor).await;
            let mut data = vec![0; piece_bytes];
            let length = fill(&mut file, &mut data)?;
            data.truncate(length);
            checksum = crc32c::crc32c_append(checksum, &data);
            let begin = at;
            at += length as u64;
            let is_last = at >= record.size || length == 0;
            let skip = usize::try_from(there.saturating_sub(begin)).map_or(length, |skip| skip.min(length));
            if skip < length || is_last {
                let data = Bytes::from(data).slice(skip..);
                let piece = SnapshotPiece { file: number, data, checksum: is_last.then_some(checksum) };
                if pieces.send(piece).await.is_err() {
                    // The call has ended and contains the reason.
                    return Ok(());
                }
            }
            if is_last {
                break;
            }
        }
    }
    Ok(())
}

fn fill(file: &mut File, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read(&mut buffer[filled..])? {
            0 => break,
            read => filled += read,
        }
    }
    Ok(filled)
}

/// A snapshot that this member is receiving.
#[derive(Debug)]
pub(crate) struct Incoming {
    pub(crate) host: Host,
    dir: PathBuf,
    offer: Option<(u64, SnapshotOffer)>,
    metrics: Arc<LogMetrics>,
}

impl Incoming {
    pub(crate) fn new(host: Host, dir: PathBuf, metrics: Arc<LogMetrics>) -> Self {
        Self { host, dir, offer: None, metrics }
    }

    /// The directory of the files.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Deletes the files. Those of an installed snapshot would keep using the space of files that
    /// the state has deleted.
    pub(crate) async fn clear(&self) -> Result<(), Status> {
        let dir = self.dir.clone();
        blocking(self.host, move || fs::remove_dir_all(dir)).await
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
        let is_resumed = self.offer.as_ref().is_some_and(|(sender, _)| *sender == from);
        if !is_resumed && self.dir.exists() {
            fs::remove_dir_all(&self.dir).map_err(internal)?;
        }
        fs::create_dir_all(&self.dir).map_err(internal)?;
        let names: BTreeSet<&str> = offer.files.iter().map(|file| file.name.as_str()).collect();
        for present in list(&self.dir).map_err(internal)? {
            let wanted = offer.files.iter().find(|file| file.name == present.name);
            if !names.contains(present.name.as_str()) || wanted.is_some_and(|file| file.size < present.size) {
                fs::remove_file(self.dir.join(&present.name)).map_err(internal)?;
            }
        }
        let length =
            |file: &FileRecord| fs::metadata(self.dir.join(&file.name)).map_or(0, |found| found.len());
        let have = SnapshotHave { bytes: offer.files.iter().map(length).collect() };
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
        let (dir, files) = (self.dir.clone(), offer.files.clone());
        let writing = async move { write_files(&dir, &files, &mut waiting).await };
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
        let written = writing.join().await.map_err(internal)?;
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
    pieces: &mut mpsc::Receiver<SnapshotPiece>,
) -> io::Result<()> {
    let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidData, text);
    let folders: BTreeSet<_> =
        files.iter().flat_map(|file| Path::new(&file.name).ancestors().skip(1)).collect();
    folders.iter().try_for_each(|folder| fs::create_dir_all(dir.join(folder)))?;
    for (number, record) in files.iter().enumerate() {
        let path = dir.join(&record.name);
        let mut file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path)?;
        let (mut length, mut checksum) = checksum_of(&mut file)?;
        file.seek(SeekFrom::Start(length))?;
        loop {
            let piece = pieces.recv().await.ok_or_else(|| {
                io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    format!("the transfer ended within {}", record.name),
                )
            })?;
            length += piece.data.len() as u64;
            if piece.file as usize != number || length > record.size {
                return Err(invalid(format!("received a chunk that does not belong to {}", record.name)));
            }
            checksum = crc32c::crc32c_append(checksum, &piece.data);
            file.write_all(&piece.data)?;
            let Some(expected) = piece.checksum else { continue };
            if expected != checksum || length != record.size {
                return Err(invalid(format!("{} has a wrong size or checksum", record.name)));
            }
            break;
        }
        file.sync_all()?;
    }
    folders.iter().try_for_each(|folder| File::open(dir.join(folder))?.sync_all())
}

fn checksum_of(file: &mut File) -> io::Result<(u64, u32)> {
    let (mut length, mut checksum) = (0, 0);
    let mut buffer = vec![0; PIECE_BYTES];
    loop {
        match fill(file, &mut buffer)? {
            0 => return Ok((length, checksum)),
            read => {
                checksum = crc32c::crc32c_append(checksum, &buffer[..read]);
                length += read as u64;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use tokio::task::unconstrained;

    use super::*;

    /// The chunks that are sent to a receiver that has these parts of the files.
    fn pieces_of(dir: &Path, have: Vec<u64>) -> (Vec<FileRecord>, Vec<SnapshotPiece>) {
        let files = list(dir).unwrap();
        let (sender, mut receiver) = mpsc::channel(10_000);
        host::block_on(unconstrained(read_files(Host::REAL, dir, &files, &have, &sender))).unwrap();
        drop(sender);
        (files, std::iter::from_fn(|| receiver.try_recv().ok()).collect())
    }

    fn offer(files: Vec<FileRecord>) -> SnapshotOffer {
        SnapshotOffer { files, ..SnapshotOffer::default() }
    }

    fn outgoing() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let large: Vec<u8> = (0..PIECE_BYTES * 2 + 17).map(|n| u8::try_from(n % 251).unwrap()).collect();
        fs::write(dir.path().join("000001.sst"), large).unwrap();
        fs::write(dir.path().join("CURRENT"), "MANIFEST-1\n").unwrap();
        fs::create_dir_all(dir.path().join("in/folders")).unwrap();
        fs::write(dir.path().join("in/folders/empty"), "").unwrap();
        dir
    }

    fn same(a: &Path, b: &Path) {
        for file in list(a).unwrap() {
            assert_eq!(
                fs::read(a.join(&file.name)).unwrap(),
                fs::read(b.join(&file.name)).unwrap(),
                "{file:?}"
            );
        }
        assert_eq!(list(a).unwrap(), list(b).unwrap());
    }

    fn ok(pieces: Vec<SnapshotPiece>) -> impl Stream<Item = Result<SnapshotPiece, Status>> + Unpin {
        stream::iter(pieces.into_iter().map(Ok))
    }

    #[tokio::test]
    async fn received_files_are_identical() {
        let (from, to) = (outgoing(), tempfile::tempdir().unwrap());
        let mut incoming = Incoming::new(Host::REAL, to.path().join("incoming"), Arc::default());
        let (files, pieces) = pieces_of(from.path(), vec![]);
        let have = incoming.accept(1, offer(files)).unwrap();
        assert_eq!(have.bytes, [0, 0, 0]);
        incoming.receive(1, ok(pieces)).await.unwrap();
        same(from.path(), incoming.dir());
    }

    #[tokio::test]
    async fn an_interrupted_transfer_is_resumed() {
        let (from, to) = (outgoing(), tempfile::tempdir().unwrap());
        let mut incoming = Incoming::new(Host::REAL, to.path().join("incoming"), Arc::default());
        let (files, mut pieces) = pieces_of(from.path(), vec![]);
        incoming.accept(1, offer(files.clone())).unwrap();
        pieces.truncate(2);
        incoming.receive(1, ok(pieces)).await.unwrap_err();
        let have = incoming.accept(1, offer(files)).unwrap().bytes;
        assert_eq!(have, [PIECE_BYTES as u64 * 2, 0, 0]);
        let (_, rest) = pieces_of(from.path(), have);
        assert_eq!(rest.iter().map(|piece| piece.data.len()).sum::<usize>(), 17 + "MANIFEST-1\n".len());
        incoming.receive(1, ok(rest)).await.unwrap();
        same(from.path(), incoming.dir());
    }

    #[tokio::test]
    async fn after_a_wrong_checksum_the_next_transfer_starts_over() {
        let (from, to) = (outgoing(), tempfile::tempdir().unwrap());
        let mut incoming = Incoming::new(Host::REAL, to.path().join("incoming"), Arc::default());
        let (files, mut pieces) = pieces_of(from.path(), vec![]);
        incoming.accept(1, offer(files.clone())).unwrap();
        let mut data = pieces[1].data.to_vec();
        data[5] ^= 1;
        pieces[1].data = data.into();
        incoming.receive(1, ok(pieces)).await.unwrap_err();
        assert!(!incoming.dir().exists());
        assert_eq!(incoming.accept(1, offer(files)).unwrap().bytes, [0, 0, 0]);
    }

    #[tokio::test]
    async fn a_transfer_from_another_sender_starts_over() {
        let (from, to) = (outgoing(), tempfile::tempdir().unwrap());
        let mut incoming = Incoming::new(Host::REAL, to.path().join("incoming"), Arc::default());
        let (files, mut pieces) = pieces_of(from.path(), vec![]);
        incoming.accept(1, offer(files.clone())).unwrap();
        pieces.truncate(1);
        incoming.receive(1, ok(pieces)).await.unwrap_err();
        assert_eq!(incoming.accept(2, offer(files)).unwrap().bytes, [0, 0, 0]);
        incoming.receive(1, ok(vec![])).await.unwrap_err();
    }

    #[tokio::test(start_paused = true)]
    async fn a_receiver_may_be_slow_but_not_stop() {
        let (reader, read) = mpsc::channel(10);
        for _ in 0..10 {
            reader.try_send(SnapshotPiece::default()).unwrap();
        }
        let (sender, mut pieces) = mpsc::channel(1);
        let passing_on = tokio::spawn(pass_on(read, sender));
        for _ in 0..5 {
            tokio::time::sleep(STALLED / 10 * 9).await;
            pieces.recv().await.unwrap();
        }
        let stopped = passing_on.await.unwrap().unwrap_err();
        assert_eq!(stopped.code(), Code::DeadlineExceeded, "{stopped}");
    }

    #[test]
    fn a_file_outside_the_directory_is_refused() {
        let to = tempfile::tempdir().unwrap();
        let mut incoming = Incoming::new(Host::REAL, to.path().join("incoming"), Arc::default());
        for name in ["../x", "/etc/x", "..", "", "a/../../b", "a//b", "a/"] {
            let file = FileRecord { name: name.to_owned(), size: 1 };
            assert!(incoming.accept(1, offer(vec![file])).is_err(), "{name:?}");
        }
    }

    #[test]
    fn a_snapshot_that_does_not_fit_is_refused_and_leaves_nothing() {
        let to = tempfile::tempdir().unwrap();
        let mut incoming = Incoming::new(Host::REAL, to.path().join("incoming"), Arc::default());
        let files = ["a", "b"].map(|name| FileRecord { name: name.to_owned(), size: 1 << 63 });
        assert_eq!(incoming.accept(1, offer(files.into())).unwrap_err().code(), Code::ResourceExhausted);
        assert!(!incoming.dir().exists());
    }
}
