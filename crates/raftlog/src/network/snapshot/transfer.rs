//! The attempts to send one snapshot.
//!
//! The attempts are made here, and not by openraft. openraft takes its newest snapshot for each of its own attempts,
//! and would then count entries as replicated that the older files lack.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::TryFutureExt as _;
use http::uri::PathAndQuery;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

use super::checkpoint::{Checkpoint, Outgoing};
use super::{PIECES_WAITING, blocking, internal};
use crate::dial::RequestHandler;
use crate::log_store::lag::Lag;
use crate::network::RETRY_INTERVAL;
use crate::network::links::{self, Links, Purpose};
use crate::network::wire::{self, PingMessage, SnapshotDone, SnapshotHave, SnapshotOffer, SnapshotPiece};
use crate::state_machine::SnapshotData;
use crate::types::Vote;
use crate::types::record::{LogIdRecord, VoteRecord};

/// How long the receiver may read nothing at first. It receives nothing else meanwhile, and openraft would wait forever.
pub(super) const STALLED: Duration = Duration::from_secs(20);
/// Each stall doubles that time up to this one.
const STALLED_MAX: Duration = Duration::from_secs(3600);
/// The files hold disk space, and so does the log after them. Without progress they are kept for as long as the transfer
/// has worked, within these limits.
const KEPT_MIN: Duration = Duration::from_secs(2);
const KEPT_MAX: Duration = Duration::from_secs(300);
/// A receiver that holds a call for this time is at work, for example on the installation.
const BUSY: Duration = Duration::from_secs(1);
/// The time between two log lines about the progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a receiver has had no room. Each offer costs the leader a flush.
const NO_ROOM_BACKOFF: Duration = Duration::from_secs(3);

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
    let host = outgoing.host;
    let dir = &outgoing.dir;
    let kept_log = lag.send_state(to);
    let applied = snapshot.write(dir).await.map_err(internal)?;
    let Some(last) = applied.last else { return Err(internal("there is no state to send")) };
    let dir = dir.clone();
    let checkpoint = Arc::new(blocking(host, move || Checkpoint::open(host, dir)).await?);
    let files = checkpoint.files.clone();
    let total: u64 = files.iter().map(|file| file.size).sum();
    kept_log.set_size(total);
    tracing::info!(to = %format!("{to:x}"), %last, files = files.len(), bytes = total, "sending a snapshot");
    let offer = SnapshotOffer {
        vote: Some(VoteRecord::new(&vote)),
        last: Some(LogIdRecord::new(last)),
        membership: applied.membership.unwrap_or_default(),
        files,
        application: handler.offer(),
        is_repeated: false,
    };
    let sender =
        SnapshotSender { links, to, checkpoint: &checkpoint, offer, received_bytes: 0, patience: STALLED };
    let done = tokio::select! {
        biased;
        done = sender.run(|| kept_log.is_kept()) => done?,
        never = log_progress(&checkpoint, to, total) => match never {},
    };
    kept_log.arrived();
    Ok(done.vote.ok_or_else(|| wire::malformed("vote"))?.into_vote())
}

async fn log_progress(checkpoint: &Checkpoint, to: u64, bytes: u64) -> Infallible {
    loop {
        tokio::time::sleep(REPORT_INTERVAL).await;
        let sent_bytes = checkpoint.sent_bytes.load(Ordering::Relaxed);
        let step = if sent_bytes < bytes { "receiving" } else { "installing" };
        tracing::info!(to = %format!("{to:x}"), sent_bytes, bytes, "a member is {step} its snapshot");
    }
}

struct SnapshotSender<'a> {
    links: &'a Links,
    to: u64,
    checkpoint: &'a Arc<Checkpoint>,
    offer: SnapshotOffer,
    /// What the receiver had at the last offer.
    received_bytes: u64,
    /// How long the receiver may read nothing.
    patience: Duration,
}

impl SnapshotSender<'_> {
    /// Repeats the attempts while they make progress and the log has the entries after the snapshot. After an error,
    /// openraft asks for a new snapshot. It drops this future when the leadership ends.
    async fn run(mut self, has_log: impl Fn() -> bool) -> Result<SnapshotDone, Status> {
        let began = Instant::now();
        let mut progressed = began;
        loop {
            let attempted = Instant::now();
            let received_before = self.received_bytes;
            let error = match self.attempt().await {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            if matches!(error.code(), Code::ResourceExhausted | Code::FailedPrecondition) {
                return Err(error);
            }
            if self.received_bytes > received_before || attempted.elapsed() >= BUSY {
                progressed = Instant::now();
            }
            let deadline = progressed + (progressed - began).clamp(KEPT_MIN, KEPT_MAX);
            loop {
                if !has_log() || Instant::now() > deadline {
                    return Err(error);
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
                if reach(self.links, self.to).await.is_ok() {
                    break;
                }
            }
            tracing::warn!(to = %format!("{:x}", self.to), %error, "resuming an interrupted snapshot");
            self.links.snapshots_sent.count_failure(self.to);
            self.offer.is_repeated = true;
        }
    }

    async fn attempt(&mut self) -> Result<SnapshotDone, Status> {
        let links = self.links;
        let to = self.to;
        let host = self.checkpoint.host;
        let have: SnapshotHave =
            links.unary(to, Purpose::Bulk, wire::SNAPSHOT_OFFER, self.offer.clone()).await?;
        if let Some(done) = have.done {
            return Ok(done);
        }
        let received_bytes = have.bytes.iter().copied().fold(0, u64::saturating_add);
        if received_bytes < std::mem::replace(&mut self.received_bytes, received_bytes) {
            // A newer snapshot costs the same now, and needs less of the log.
            return Err(Status::failed_precondition("the receiver has lost the files that it had received"));
        }
        let checkpoint = Arc::clone(self.checkpoint);
        let (reader, read) = mpsc::channel(PIECES_WAITING);
        let reading = async move { checkpoint.read(&have.bytes, &reader).await };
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
        let ((), (), done) = tokio::try_join!(reading, pass_on(read, sender, &mut self.patience), sending)?;
        Ok(done.into_inner())
    }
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
pub(super) async fn pass_on(
    mut read: mpsc::Receiver<SnapshotPiece>,
    pieces: mpsc::Sender<SnapshotPiece>,
    patience: &mut Duration,
) -> Result<(), Status> {
    while let Some(piece) = read.recv().await {
        match tokio::time::timeout(*patience, pieces.send(piece)).await {
            Ok(Ok(())) => {}
            // The call has ended and contains the reason.
            Ok(Err(_)) => break,
            Err(_) => {
                let waited = std::mem::replace(patience, (*patience * 2).min(STALLED_MAX));
                return Err(Status::deadline_exceeded(format!("the receiver read no data for {waited:?}")));
            }
        }
    }
    Ok(())
}
