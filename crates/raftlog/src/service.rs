//! The service for other members, which call it through [`Links`](crate::network::links::Links).

mod listen;
mod pipeline;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Buf;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt as _};
use http::request::Parts;
use http::{HeaderMap, Request as HttpRequest, Response as HttpResponse};
use http_body::Body as HttpBody;
use http_body_util::BodyExt;
use openraft::Snapshot;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest};
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

use crate::dial::RequestHandler;
use crate::disk_space;
use crate::leader::contact::Contact;
use crate::leader::failover::Failover;
use crate::log_store::LogStore;
use crate::network::callers::Callers;
use crate::network::headers::{self, Location, Parties};
use crate::network::leader_clock::LeaderClock;
use crate::network::links::Links;
use crate::network::reachability::Reachability;
use crate::network::refusals::{self, MISMATCH};
use crate::network::snapshot::Incoming;
use crate::network::tunnels::HalfTunnel;
use crate::network::wire::{
    self, AppendRequest, AppendResponse, Appended, CallMessage, IdentifyResponse, LostLeaderRequest,
    LostLeaderResponse, MESSAGE_BYTES, PingMessage, PingResponse, ProposeRequest, ProposeResponse,
    ReadIndexRequest, ReadIndexResponse, SnapshotDone, SnapshotHave, SnapshotOffer, SnapshotPiece,
    TransferRequest, TransferResponse, TunnelBytes, VoteMessage,
};
use crate::raft::Raft;
use crate::reads::read_index::{self, ReadIndex};
use crate::state_machine::SnapshotData;
use crate::types::record::{LogIdRecord, VoteRecord};
use crate::types::{SnapshotMeta, TypeConfig, Vote};
use crate::writes::forward::Proposer;

/// The service that a member provides to the others. Pass it each request whose path begins with
/// [`PeerService::PREFIX`], or let it [`listen`](Self::listen) itself.
#[derive(Clone)]
pub struct PeerService {
    inner: Arc<PeerHandler>,
}

pub(crate) struct PeerHandler {
    pub(crate) cluster: u64,
    pub(crate) member: u64,
    pub(crate) confirm_timeout: Duration,
    pub(crate) received_bytes_max: usize,
    pub(crate) raft: Raft,
    pub(crate) log: LogStore,
    pub(crate) contact: Arc<Contact>,
    pub(crate) clock: Arc<LeaderClock>,
    pub(crate) reach: Arc<Reachability>,
    pub(crate) failover: Arc<Failover>,
    pub(crate) handler: Arc<dyn RequestHandler>,
    pub(crate) links: Arc<Links>,
    pub(crate) callers: Arc<Callers>,
    pub(crate) read_index: ReadIndex,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) incoming: Arc<Mutex<Incoming>>,
    /// The newest term in which a snapshot was offered. It ends the transfer of an older leader, which may be silent.
    pub(crate) offered_term: watch::Sender<u64>,
}

impl fmt::Debug for PeerService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerService").field("member", &self.inner.member).finish_non_exhaustive()
    }
}

/// A write to the log that lasts longer than this hangs.
const HANG_MIN: Duration = Duration::from_secs(60);

fn internal(error: impl fmt::Display) -> Status {
    Status::internal(error.to_string())
}

/// A codec that reads `Q` and writes `A`, without the default limits on message sizes.
fn grpc<Q, A>() -> Grpc<ProstCodec<A, Q>>
where
    Q: prost::Message + Default + Send + 'static,
    A: prost::Message + Send + 'static,
{
    Grpc::new(ProstCodec::default())
        .max_decoding_message_size(MESSAGE_BYTES)
        .max_encoding_message_size(MESSAGE_BYTES)
}

impl PeerService {
    /// The prefix of all paths that this service handles.
    pub const PREFIX: &'static str = wire::SERVICE;

    pub(crate) fn new(inner: PeerHandler) -> Self {
        Self { inner: Arc::new(inner) }
    }

    /// The URLs that a calling member reports in the headers of its request. They are not verified.
    pub fn caller_urls(headers: &HeaderMap) -> impl Iterator<Item = &str> {
        headers::caller_urls(headers)
    }

    /// The cluster id that a request reports, if it is a call that only a leader makes. The id is not verified.
    #[doc(hidden)]
    pub fn leader_cluster(path: &str, headers: &HeaderMap) -> Option<u64> {
        let is_of_leader = [wire::APPEND, wire::HEARTBEAT, wire::SNAPSHOT_OFFER].contains(&path);
        Parties::read(headers).filter(|_| is_of_leader).map(|parties| parties.cluster)
    }

    /// Handles an HTTP/2 request.
    pub async fn serve<B>(&self, request: HttpRequest<B>) -> HttpResponse<Body>
    where
        B: HttpBody + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>> + Send,
        B::Data: Send,
    {
        let to_bytes = |mut data: B::Data| data.copy_to_bytes(data.remaining());
        self.serve_erased(
            request.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(to_bytes)))),
        )
        .await
    }

    /// The box lets this crate compile the handlers, instead of each caller.
    fn serve_erased(&self, request: HttpRequest<Body>) -> BoxFuture<'_, HttpResponse<Body>> {
        Box::pin(self.serve_counted(request))
    }

    async fn serve_counted(&self, request: HttpRequest<Body>) -> HttpResponse<Body> {
        let (head, body) = request.into_parts();
        let parties = match self.admit(&head).await {
            Ok(parties) => parties,
            Err(status) => return status.into_http(),
        };
        // The calls in a tunnel count its bytes.
        let is_tunnel = head.uri.path() == wire::TUNNEL;
        let traffic = if is_tunnel { Arc::default() } else { self.inner.links.traffic(parties.from) };
        let received = Arc::clone(&traffic);
        let request = HttpRequest::from_parts(head, body).map(|body| {
            body.map_frame(move |frame| {
                let bytes = frame.data_ref().map_or(0, Buf::remaining);
                received.received.fetch_add(bytes as u64, Ordering::Relaxed);
                frame
            })
        });
        let response = self.answer(parties, request).await;
        response.map(|body| {
            Body::new(body.map_frame(move |frame| {
                let bytes = frame.data_ref().map_or(0, Buf::remaining);
                traffic.sent.fetch_add(bytes as u64, Ordering::Relaxed);
                frame
            }))
        })
    }

    async fn answer<B>(&self, parties: Parties, request: HttpRequest<B>) -> HttpResponse<Body>
    where
        B: HttpBody + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>> + Send,
        B::Data: Send,
    {
        let from = parties.from;
        let inner = Arc::clone(&self.inner);
        /// The handler for one type of call.
        macro_rules! handler {
            ($inner:ident, $request:ident: $kind:ty, $work:expr) => {
                tower::service_fn(move |$request: Request<$kind>| {
                    let $inner = Arc::clone(&$inner);
                    async move { $work.await.map(Response::new) }
                })
            };
        }
        match request.uri().path() {
            wire::APPEND => {
                let handler =
                    handler!(inner, call: Streaming<AppendRequest>, inner.append(call.into_inner()));
                grpc::<AppendRequest, AppendResponse>().streaming(handler, request).await
            }
            wire::HEARTBEAT => {
                let handler = handler!(inner, call: AppendRequest, inner.heartbeat(call.into_inner()));
                grpc::<AppendRequest, AppendResponse>().unary(handler, request).await
            }
            wire::VOTE => {
                let handler = handler!(inner, call: VoteMessage, inner.vote(call.into_inner()));
                grpc::<VoteMessage, VoteMessage>().unary(handler, request).await
            }
            wire::TRANSFER => {
                let handler = handler!(inner, call: TransferRequest, inner.transfer(call.into_inner()));
                grpc::<TransferRequest, TransferResponse>().unary(handler, request).await
            }
            wire::LOST_LEADER => {
                let handler =
                    handler!(inner, call: LostLeaderRequest, inner.lost_leader(from, call.into_inner()));
                grpc::<LostLeaderRequest, LostLeaderResponse>().unary(handler, request).await
            }
            wire::READ_INDEX => {
                let handler =
                    handler!(inner, call: ReadIndexRequest, inner.read_index(from, call.into_inner()));
                grpc::<ReadIndexRequest, ReadIndexResponse>().unary(handler, request).await
            }
            wire::PROPOSE => {
                let handler = handler!(inner, call: ProposeRequest, inner.propose(call.into_inner()));
                grpc::<ProposeRequest, ProposeResponse>().unary(handler, request).await
            }
            wire::CALL => {
                let handler = handler!(inner, call: CallMessage, inner.call(from, call.into_inner()));
                grpc::<CallMessage, CallMessage>().unary(handler, request).await
            }
            wire::PING => {
                let handler = handler!(inner, _call: PingMessage, std::future::ready(Ok(inner.ping(from))));
                grpc::<PingMessage, PingResponse>().unary(handler, request).await
            }
            wire::IDENTIFY => {
                let handler = handler!(inner, _call: PingMessage, std::future::ready(Ok(inner.identify())));
                grpc::<PingMessage, IdentifyResponse>().unary(handler, request).await
            }
            wire::TUNNEL => {
                let handler =
                    handler!(inner, call: Streaming<TunnelBytes>, inner.tunnel(parties, call.into_inner()));
                grpc::<TunnelBytes, TunnelBytes>().streaming(handler, request).await
            }
            wire::SNAPSHOT_OFFER => {
                let handler = handler!(inner, call: SnapshotOffer, inner.offer(from, call.into_inner()));
                grpc::<SnapshotOffer, SnapshotHave>().unary(handler, request).await
            }
            wire::SNAPSHOT_SEND => {
                let handler =
                    handler!(inner, call: Streaming<SnapshotPiece>, inner.snapshot(from, call.into_inner()));
                grpc::<SnapshotPiece, SnapshotDone>().client_streaming(handler, request).await
            }
            path => Status::unimplemented(format!("unknown method {path}")).into_http(),
        }
    }

    /// Refuses calls from another cluster, for another member, that the application does not admit, from a removed
    /// member, from a process that is not at the URLs of its member, or if either member has lost its log.
    async fn admit(&self, head: &Parts) -> Result<Parties, Status> {
        let path = head.uri.path();
        let headers = &head.headers;
        let refuse = |text: String| Err(Status::failed_precondition(text));
        let Some(parties) = Parties::read(headers) else {
            return refuse("the request lacks the headers of a member".to_owned());
        };
        let Parties { cluster, from, to, .. } = parties;
        if cluster != self.inner.cluster {
            tracing::warn!(
                local = %format!("{:x}", self.inner.cluster), remote = %format!("{cluster:x}"), from = %format!("{from:x}"),
                "request cluster ID mismatch"
            );
            return refuse(format!(
                "cluster {MISMATCH}the caller belongs to {cluster:x}, this member to {:x}",
                self.inner.cluster
            ));
        }
        if to != self.inner.member {
            tracing::warn!(
                local_member_id = self.inner.member,
                remote_peer_id = from,
                called_id = to,
                "ignored streaming request; ID mismatch"
            );
            return refuse(format!(
                "member {MISMATCH}the call is for {to:x}, this is {:x}",
                self.inner.member
            ));
        }
        let roster = self.inner.links.roster.as_deref();
        if path == wire::IDENTIFY {
            // A check below makes this call, so it is never refused. A leader learns the logs of its followers from it.
            if let Some(roster) = roster {
                roster.merge(from, headers::logs(headers)).ok();
            }
            return Ok(parties);
        }
        // A member with the id of a removed one may belong to a restored cluster, with this cluster id or another.
        // It must not be told to stop.
        let introduction = headers::introduction(headers).ok_or_else(|| wire::malformed("introduction"))?;
        if let Err(reason) = self.inner.handler.admit(from, &introduction) {
            return refuse(format!("cluster {MISMATCH}{reason}"));
        }
        let was_removed = roster.is_some_and(|roster| {
            // A leader that has removed itself must still hand over.
            roster.is_removed(from, Location::read(headers).membership)
                && self.inner.log.vote().is_none_or(|vote| vote.leader_id.voted_for != from)
        });
        if was_removed || self.inner.handler.is_removed(from) {
            return Err(refusals::removed());
        }
        if head.extensions.get::<listen::InTunnel>().is_none() {
            self.inner.callers.called();
        }
        self.inner.callers.admit(parties, headers).await?;
        if let Some(roster) = roster
            && let Err(member) = roster.merge(from, headers::logs(headers))
        {
            if member == to {
                roster.stop_as_replaced();
            }
            return refuse(format!("log {MISMATCH}member {member:x} has run before with another log"));
        }
        Ok(parties)
    }
}

/// The sender of a stream of entries. All requests on one stream come from the same leader.
struct Sender {
    leader: AtomicU64,
    failover: Arc<Failover>,
}

impl Drop for Sender {
    /// The stream has ended, perhaps because the leader has died.
    fn drop(&mut self) {
        self.failover.suspicion.notify_one();
    }
}

impl PeerHandler {
    /// Waits while the disk hangs. openraft keeps each message until the disk returns, even if its sender has given up, so
    /// a long hang would fill the memory. To raft this is a late message.
    async fn outwait_hanging_disk(&self) {
        self.outwait_write(HANG_MIN.max(self.confirm_timeout)).await;
    }

    /// Waits while the current write to the log has lasted longer than `limit`.
    async fn outwait_write(&self, limit: Duration) {
        while self.log.pace().writing_for() > Some(limit) {
            tokio::time::sleep(self.failover.heartbeat).await;
        }
    }

    /// Records the contact with a leader whose request was not refused. Waits while the disk hangs: openraft responds to
    /// some requests without a sync, and a member that cannot write must neither confirm a leader nor report one.
    async fn confirm(&self, leader: u64) {
        self.outwait_write(self.confirm_timeout).await;
        self.contact.heard(leader);
    }

    async fn append(
        self: Arc<Self>,
        requests: Streaming<AppendRequest>,
    ) -> Result<BoxStream<'static, Result<AppendResponse, Status>>, Status> {
        self.outwait_hanging_disk().await;
        let sender = Arc::new(Sender { leader: AtomicU64::new(0), failover: Arc::clone(&self.failover) });
        let seen = Arc::clone(&sender);
        let log = self.log.clone();
        let clock = Arc::clone(&self.clock);
        // An invalid request ends the stream. The leader then asks how far this log goes.
        let requests = requests.map(move |request| {
            let time = request.as_ref().map_or(0, |request| request.time);
            let request = request.and_then(AppendRequest::into_raft);
            if let Ok(request) = &request {
                seen.leader.store(request.vote.leader_id.voted_for, Ordering::Relaxed);
                if time > 0 && log.vote() <= Some(request.vote) {
                    clock.heard(request.vote.leader_id.voted_for, time);
                }
            }
            request.ok().filter(|request| log.check_leader(request).is_ok())
        });
        let requests = requests.take_while(|request| std::future::ready(request.is_some()));
        let requests = requests.filter_map(std::future::ready);
        let responses =
            pipeline::append(self.log.host(), self.raft.clone(), requests.boxed(), self.received_bytes_max);
        let responses = responses.then(move |appended| {
            let handler = Arc::clone(&self);
            let leader = sender.leader.load(Ordering::Relaxed);
            async move {
                let appended = appended.map_err(internal)?;
                if !is_refused(&appended) {
                    handler.confirm(leader).await;
                }
                Ok(AppendResponse::new(&appended))
            }
        });
        Ok(responses.boxed())
    }

    async fn heartbeat(&self, request: AppendRequest) -> Result<AppendResponse, Status> {
        self.outwait_hanging_disk().await;
        let AppendRequest { time, is_stuck, .. } = request;
        let request = request.into_raft()?;
        self.log.check_leader(&request).map_err(internal)?;
        let leader = request.vote.leader_id.voted_for;
        let vote = request.vote;
        let previous = request.prev_log_id;
        let is_empty = request.entries.is_empty();
        let appended = tokio::select! {
            biased;
            appended = self.raft.append_entries(request) => appended.map_err(internal)?,
            () = self.follows_during_slow_write(vote), if is_empty => Ok(previous),
        };
        if !is_refused(&appended) {
            self.confirm(leader).await;
            self.clock.heard(leader, time);
            self.reach.is_stuck.store(is_stuck, Ordering::Relaxed);
            self.drop_outdated_snapshot();
        }
        let beacon = self.handler.beacon();
        let cut_off = self.reach.has_lost(leader);
        let write_millis = u64::try_from(self.log.pace().write_time().as_millis()).unwrap_or(u64::MAX);
        let priority = self.handler.leader_priority();
        let rests = self.reach.rests.load(Ordering::Relaxed);
        Ok(AppendResponse {
            beacon,
            cut_off,
            write_millis,
            priority,
            rests,
            reached: self.reach.reached.load(Ordering::Relaxed),
            ..AppendResponse::new(&appended)
        })
    }

    /// Returns if a heartbeat only waits for the disk. openraft reads none while its queue of committed entries is full,
    /// and those wait for their sync. A member with a slow disk would lose its leader under load.
    ///
    /// The leader takes a response for a confirmation of `vote`, and never for an acknowledgement of entries. As for
    /// a ping, the stored vote shows that this member has voted for no newer leader. A disk that hangs confirms nothing.
    async fn follows_during_slow_write(&self, vote: Vote) {
        loop {
            tokio::time::sleep(self.failover.heartbeat).await;
            let is_writing = self.log.pace().writing_for().is_some_and(|time| time < self.confirm_timeout);
            if is_writing && self.log.current_vote() == Some(vote) {
                return;
            }
        }
    }

    async fn vote(&self, message: VoteMessage) -> Result<VoteMessage, Status> {
        self.outwait_hanging_disk().await;
        self.reach.set_unreachable(false);
        let VoteMessage { pre, transfer, .. } = message;
        let mut request = message.into_request()?;
        if transfer {
            // openraft overrides only the lease of the leader that the request names. Our message names none, and
            // overrides any lease, because no guarantee rests on one.
            let followed = self.raft.with_raft_state(|state| *state.vote_ref()).await;
            request.leadership_transfer_from = Some(followed.map_err(internal)?);
        }
        let asker = request.last_log_id;
        let response = if pre { self.raft.pre_vote(request).await } else { self.raft.vote(request).await };
        let mut response = response.map_err(internal)?;
        if pre && self.log.pace().awaits_election(self.confirm_timeout) {
            response.vote_granted = false;
        }
        if pre && !response.vote_granted && response.last_log_id > asker && response.vote.committed {
            // The caller has no leader, and cannot be elected because its log is shorter. If this member has
            // no leader either, it starts an election now instead of waiting for its own election timeout,
            // which may be longer. If there is a leader, openraft does nothing.
            // All members with longer logs do so at once, and may split the votes. So further elections are left to
            // the random timeouts.
            self.raft.trigger().elect(true).await.map_err(internal)?;
        }
        Ok(VoteMessage::response(&response))
    }

    /// openraft would wait a fifth of an election timeout for the sync of the leader's last entry, and then refuse. The
    /// target only needs to hold that entry, because it syncs its vote after its entries and before it requests votes.
    async fn transfer(&self, message: TransferRequest) -> Result<TransferResponse, Status> {
        let vote = message.vote.ok_or_else(|| wire::malformed("vote"))?.into_vote();
        let last = message.last.map(LogIdRecord::into_raft);
        let mut metrics = self.raft.data_metrics();
        let held = async { metrics.wait_until(|metrics| metrics.last_log >= last).await.is_ok() };
        if message.to == self.member
            && tokio::time::timeout(self.failover.election_timeout, held).await != Ok(true)
        {
            return Ok(TransferResponse { refused: "the target lacks the leader's last entry".to_owned() });
        }
        let request = TransferLeaderRequest::<TypeConfig>::new(vote, message.to, None);
        let response = self.raft.handle_transfer_leader(request).await.map_err(internal)?;
        Ok(TransferResponse { refused: response.err().map(|error| error.to_string()).unwrap_or_default() })
    }

    /// Does not call openraft, which may be waiting for the disk or the application.
    fn ping(&self, from: u64) -> PingResponse {
        let vote = self.log.current_vote().as_ref().map(VoteRecord::new);
        PingResponse { vote, wants_tunnel: self.callers.wants_tunnel(from) }
    }

    async fn tunnel(
        &self,
        parties: Parties,
        received: Streaming<TunnelBytes>,
    ) -> Result<BoxStream<'static, Result<TunnelBytes, Status>>, Status> {
        let (half, sent) = HalfTunnel::new();
        self.callers.offer(parties, half.receive(received));
        Ok(sent.map(Ok).boxed())
    }

    fn identify(&self) -> IdentifyResponse {
        IdentifyResponse { process: self.links.process }
    }

    async fn lost_leader(&self, from: u64, request: LostLeaderRequest) -> Result<LostLeaderResponse, Status> {
        Ok(self.failover.answer(from, request).await)
    }

    async fn read_index(&self, from: u64, request: ReadIndexRequest) -> Result<ReadIndexResponse, Status> {
        if let Some(vote) = request.vote
            && let Some(index) = read_index::confirmed(&self.raft, from, vote.into_vote()).await
        {
            return Ok(ReadIndexResponse { index });
        }
        match self.read_index.get_as_leader().await {
            Some(index) => Ok(ReadIndexResponse { index }),
            None => Err(Status::failed_precondition("this member is not the leader")),
        }
    }

    async fn propose(&self, request: ProposeRequest) -> Result<ProposeResponse, Status> {
        Ok(self.proposer.answer(request).await)
    }

    async fn call(&self, from: u64, request: CallMessage) -> Result<CallMessage, Status> {
        Ok(match self.handler.answer(from, request.body).await {
            Ok(body) => CallMessage { body, error: None },
            Err(error) => CallMessage { error: Some(error), ..CallMessage::default() },
        })
    }

    async fn offer(&self, from: u64, mut offer: SnapshotOffer) -> Result<SnapshotHave, Status> {
        let checked = self.handler.offered(from, std::mem::take(&mut offer.application));
        checked.map_err(Status::failed_precondition)?;
        let term = offer.term();
        self.offered_term.send_modify(|newest| *newest = term.max(*newest));
        if term < *self.offered_term.borrow() {
            return Err(Status::aborted("a newer leader has offered a snapshot"));
        }
        let lacks_room = |status: &Status| status.code() == Code::ResourceExhausted;
        let accepted = self.accept(from, offer.clone()).await;
        if !accepted.as_ref().is_err_and(lacks_room) {
            return accepted;
        }
        // This purges only entries that the flushed state contains, so it is safe if the snapshot never arrives.
        disk_space::shrink_log(&self.raft, &self.log, self.log.positions().committed)
            .await
            .map_err(internal)?;
        let accepted = self.accept(from, offer).await;
        accepted.inspect_err(|status| tracing::error!(error = status.message(), "cannot receive a snapshot"))
    }

    /// Deletes the files of an interrupted transfer once entries have brought this member beyond that snapshot.
    fn drop_outdated_snapshot(&self) {
        if let Ok(mut incoming) = Arc::clone(&self.incoming).try_lock_owned()
            && incoming.offered().is_some_and(|last| Some(last) < self.log.positions().committed)
        {
            incoming.host.blocking(move || incoming.discard());
        }
    }

    async fn accept(&self, from: u64, offer: SnapshotOffer) -> Result<SnapshotHave, Status> {
        // The data of a dropped call may still be written or installed.
        let mut incoming = Arc::clone(&self.incoming).lock_owned().await;
        let accepted = incoming.host.blocking(move || incoming.accept(from, offer)).await;
        accepted.map_err(internal)?
    }

    async fn snapshot(&self, from: u64, pieces: Streaming<SnapshotPiece>) -> Result<SnapshotDone, Status> {
        let incoming = Arc::clone(&self.incoming).try_lock_owned();
        let incoming = incoming.map_err(|_| Status::aborted("another snapshot is being received"))?;
        let term = incoming.term();
        let mut newest = self.offered_term.subscribe();
        let replaced = async move { drop(newest.wait_for(|newest| *newest > term).await) };
        let links = Arc::clone(&self.links);
        let count = move |piece: &SnapshotPiece| {
            links.snapshot_bytes_received.fetch_add(piece.data.len() as u64, Ordering::Relaxed);
        };
        let pieces = pieces.inspect_ok(count).take_until(replaced).boxed();
        // The files are in use until this ends, even if the caller drops the call.
        let links = Arc::clone(&self.links);
        let installing = receive(self.raft.clone(), incoming, from, pieces);
        let installed = tokio::spawn(async move { links.snapshots_received.count(from, installing).await });
        installed.await.map_err(internal)?
    }
}

/// Receives a snapshot and replaces this member's state with it.
async fn receive(
    raft: Raft,
    mut incoming: OwnedMutexGuard<Incoming>,
    from: u64,
    pieces: BoxStream<'static, Result<SnapshotPiece, Status>>,
) -> Result<SnapshotDone, Status> {
    let offer = incoming.receive(from, pieces).await?;
    let vote = offer.vote.ok_or_else(|| wire::malformed("vote"))?.into_vote();
    let meta = offer.meta()?;
    tracing::info!(from = %format!("{from:x}"), files = offer.files.len(), "received a snapshot; installing it");
    let vote = install(&raft, vote, meta, SnapshotData::received(incoming.dir().to_owned())).await?;
    let done = SnapshotDone { vote: Some(VoteRecord::new(&vote)) };
    incoming.installed(offer, done.clone());
    incoming.clear().await?;
    Ok(done)
}

/// Installs a snapshot, unless its leader has already sent its last entry. Returns the vote of this member.
///
/// Entries that were sent before the snapshot may arrive late and go beyond it. So openraft first gets a heartbeat
/// which says that the last entry is committed. From then on the entries of this leader are committed up to there, and
/// openraft ignores a snapshot that they reach. A former leader is refused both times.
///
/// The heartbeat names no previous entry. A conflict would truncate the log only from that entry on, and the
/// installation would then keep the conflicting entries before it.
pub(crate) async fn install(
    raft: &Raft,
    vote: Vote,
    meta: SnapshotMeta,
    snapshot: SnapshotData,
) -> Result<Vote, Status> {
    let leader_commit = meta.last_log_id;
    let heartbeat = AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit };
    drop(raft.append_entries(heartbeat).await.map_err(internal)?);
    Ok(raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await.map_err(internal)?.vote)
}

/// Whether the response tells the sender that it is no longer the leader.
fn is_refused(appended: &Appended) -> bool {
    matches!(appended, Err(openraft::raft::AppendError::HigherVote(_)))
}
