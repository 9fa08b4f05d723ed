//! The two sides of a transfer, without a network.

use std::sync::Arc;

use futures_util::{Stream, stream};
use tokio::sync::mpsc;
use tokio::task::unconstrained;
use tonic::Code;

use super::checkpoint::Checkpoint;
use super::transfer::{STALLED, pass_on};
use super::*;
use crate::network::wire::{SnapshotDone, SnapshotOffer, SnapshotPiece};
use crate::types::Vote;
use crate::types::record::VoteRecord;

/// The chunks that are sent to a receiver that has these parts of the files.
fn read(checkpoint: &Checkpoint, have: &[u64]) -> Vec<SnapshotPiece> {
    let (sender, mut receiver) = mpsc::channel(10_000);
    host::block_on(unconstrained(checkpoint.read(have, &sender))).unwrap();
    std::iter::from_fn(|| receiver.try_recv().ok()).collect()
}

/// Like [`read`], from a new checkpoint.
fn pieces_of(dir: &Path, have: Vec<u64>) -> (Vec<FileRecord>, Vec<SnapshotPiece>) {
    let checkpoint = Checkpoint::open(Host::REAL, dir.to_owned()).unwrap();
    (checkpoint.files.clone(), read(&checkpoint, &have))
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
        assert_eq!(fs::read(a.join(&file.name)).unwrap(), fs::read(b.join(&file.name)).unwrap(), "{file:?}");
    }
    assert_eq!(list(a).unwrap(), list(b).unwrap());
}

fn ok(pieces: Vec<SnapshotPiece>) -> impl Stream<Item = Result<SnapshotPiece, Status>> + Unpin {
    stream::iter(pieces.into_iter().map(Ok))
}

#[tokio::test]
async fn received_files_are_identical() {
    let from = outgoing();
    let to = tempfile::tempdir().unwrap();
    let mut incoming = Incoming::new(Host::REAL, to.path().join("incoming"), Arc::default());
    let (files, pieces) = pieces_of(from.path(), vec![]);
    let have = incoming.accept(1, offer(files)).unwrap();
    assert_eq!(have.bytes, [0, 0, 0]);
    incoming.receive(1, ok(pieces)).await.unwrap();
    same(from.path(), incoming.dir());
}

#[tokio::test]
async fn an_interrupted_transfer_is_resumed() {
    let from = outgoing();
    let to = tempfile::tempdir().unwrap();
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
    let from = outgoing();
    let to = tempfile::tempdir().unwrap();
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
    let from = outgoing();
    let to = tempfile::tempdir().unwrap();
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
    let mut patience = STALLED;
    let passing_on = tokio::spawn(async move { (pass_on(read, sender, &mut patience).await, patience) });
    for _ in 0..5 {
        tokio::time::sleep(STALLED / 10 * 9).await;
        pieces.recv().await.unwrap();
    }
    let (stopped, patience) = passing_on.await.unwrap();
    assert_eq!((stopped.unwrap_err().code(), patience), (Code::DeadlineExceeded, 2 * STALLED));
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

/// Regression: each attempt read all received files again, which took longer than the sender waited.
#[tokio::test]
async fn neither_side_reads_again_what_was_received() {
    for received in 1..=4 {
        let from = outgoing();
        let to = tempfile::tempdir().unwrap();
        let mut incoming = Incoming::new(Host::REAL, to.path().join("incoming"), Arc::default());
        let checkpoint = Checkpoint::open(Host::REAL, from.path().to_owned()).unwrap();
        incoming.accept(1, offer(checkpoint.files.clone())).unwrap();
        incoming.receive(1, ok(read(&checkpoint, &[])[..received].to_vec())).await.unwrap_err();
        let dirs = [from.path().to_owned(), incoming.dir().to_owned()];
        let overwrite = |bytes: [u8; 2]| {
            for (dir, byte) in dirs.iter().zip(bytes) {
                let mut file = fs::File::options().write(true).open(dir.join("000001.sst")).unwrap();
                io::Write::write_all(&mut file, &[byte]).unwrap();
            }
        };
        // A side that read its first byte again would get another checksum.
        overwrite([1, 2]);
        let have = incoming.accept(1, offer(checkpoint.files.clone())).unwrap().bytes;
        incoming.receive(1, ok(read(&checkpoint, &have))).await.unwrap();
        overwrite([0, 0]);
        same(from.path(), incoming.dir());
    }
}

#[tokio::test]
async fn a_newer_snapshot_does_not_continue_a_file_with_other_contents() {
    let from = outgoing();
    let to = tempfile::tempdir().unwrap();
    let mut incoming = Incoming::new(Host::REAL, to.path().join("incoming"), Arc::default());
    let (files, pieces) = pieces_of(from.path(), vec![]);
    incoming.accept(1, offer(files.clone())).unwrap();
    incoming.receive(1, ok(pieces[..4].to_vec())).await.unwrap_err();
    fs::write(from.path().join("CURRENT"), "MANIFEST-2\n").unwrap();
    let have = incoming.accept(1, offer(files)).unwrap().bytes;
    let refused = incoming.receive(1, ok(pieces_of(from.path(), have).1)).await.unwrap_err();
    assert!(refused.message().contains("CURRENT has a wrong size or checksum"), "{refused}");
}

#[test]
fn only_the_repeated_offer_of_an_installed_snapshot_gets_its_response() {
    let to = tempfile::tempdir().unwrap();
    let mut incoming = Incoming::new(Host::REAL, to.path().join("incoming"), Arc::default());
    let vote = |term| Some(VoteRecord::new(&Vote::new_committed(term, 1)));
    let offer = |term, is_repeated| SnapshotOffer { vote: vote(term), is_repeated, ..offer(Vec::new()) };
    let done = SnapshotDone { vote: vote(1) };
    incoming.installed(offer(1, false), done.clone());
    assert_eq!(incoming.accept(1, offer(1, true)).unwrap().done, Some(done));
    assert_eq!(incoming.accept(1, offer(1, false)).unwrap().done, None, "a first offer gets the files");
    assert_eq!(incoming.accept(1, offer(2, true)).unwrap().done, None);
}
