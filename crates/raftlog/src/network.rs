//! The communication between members: gRPC over connections that the application creates.
//!
//! ```text
//! openraft ── Network ── Links ──► dial ──► ... ──► PeerService ──► openraft of the other member
//!                          ▲
//!              newest membership: member id -> URLs
//! ```
//!
//! Entries are sent over one long stream per peer, with many batches in flight. Heartbeats and votes use a
//! separate connection, so that they never wait behind entries, and so do snapshots. An idle connection is
//! checked with pings and closed if there is no response. A stream also ends if entries are not
//! [acknowledged](answers) in time, because openraft has no timeout for that. A heartbeat without a
//! prompt response is [sent again](repeat).

use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{FutureExt, Stream, StreamExt, stream};
use http::uri::PathAndQuery;
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use tokio::time::Instant;
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

use self::answers::Unanswered;
use self::links::{Links, Purpose};
use self::requests::Requests;
use self::wire::{AppendRequest, AppendResponse, TransferRequest, TransferResponse, VoteMessage};
use crate::config::Member;
use crate::dial::RequestHandler;
use crate::log_store::LogStore;
use crate::log_store::durable::Durable;
use crate::log_store::lag::Lag;
use crate::network::confirmations::{Confirmations, Message};
use crate::network::late_heartbeats::LateHeartbeats;
use crate::network::leader_clock::LeaderClock;
use crate::network::reachability::{Reachability, Report};
use crate::network::silence::{Heartbeats, Silence};
use crate::network::slow_votes::SlowVotes;
use crate::pauses::Pauses;
use crate::state_machine::SnapshotData;
use crate::types::record::{LogIdRecord, VoteRecord};
use crate::types::{Snapshot, TypeConfig, Vote};

mod answers;
pub(crate) mod callers;
mod channel_task;
pub(crate) mod confirmations;
mod connector;
mod counted;
pub(crate) mod headers;
pub(crate) mod held_entries;
mod late_heartbeats;
pub(crate) mod leader_clock;
pub(crate) mod links;
pub(crate) mod reachability;
pub(crate) mod refusals;
pub(crate) mod repeat;
mod requests;
pub(crate) mod silence;
pub(crate) mod slow_votes;
pub(crate) mod snapshot;
pub(crate) mod tunnels;
pub(crate) mod wire;

/// The pause before an unreachable member is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Creates openraft's clients for other members.
pub(crate) struct Network {
    pub(crate) log: LogStore,
    pub(crate) links: Arc<Links>,
    pub(crate) handler: Arc<dyn RequestHandler>,
    /// How often a heartbeat is repeated until it is answered.
    pub(crate) heartbeat: Duration,
    pub(crate) election_timeout: Duration,
    /// The timeout for a member to confirm entries.
    pub(crate) confirm_timeout: Duration,
    /// The directory in which snapshots are written before they are sent.
    pub(crate) snapshot_dir: PathBuf,
    /// The number of the next snapshot to send. Each has a directory of its own, because the previous snapshot's
    /// directory may still be in use.
    pub(crate) next_snapshot: Arc<AtomicU64>,
    pub(crate) lag: Arc<Lag>,
    pub(crate) clock: Arc<LeaderClock>,
    pub(crate) reach: Arc<Reachability>,
    pub(crate) confirmations: Arc<Confirmations>,
    pub(crate) silence: Arc<Silence>,
    pub(crate) slow_votes: Arc<SlowVotes>,
    pub(crate) pauses: Arc<Pauses>,
}

/// The client for one member.
pub(crate) struct Peer {
    log: LogStore,
    target: u64,
    purpose: Purpose,
    links: Arc<Links>,
    handler: Arc<dyn RequestHandler>,
    heartbeat: Duration,
    election_timeout: Duration,
    confirm_timeout: Duration,
    snapshot_dir: PathBuf,
    next_snapshot: Arc<AtomicU64>,
    lag: Arc<Lag>,
    clock: Arc<LeaderClock>,
    reach: Arc<Reachability>,
    confirmations: Arc<Confirmations>,
    silence: Arc<Silence>,
    pauses: Arc<Pauses>,
    slow_votes: Arc<SlowVotes>,
    heartbeats: Heartbeats,
    late_heartbeats: LateHeartbeats,
}

impl Network {
    /// The address of the member is looked up for each connection. The one that openraft knows may be
    /// outdated, and is only used until the membership is known.
    fn peer(&self, target: u64, member: &Member, purpose: Purpose) -> Peer {
        self.links.introduce(target, member);
        Peer {
            log: self.log.clone(),
            next_snapshot: Arc::clone(&self.next_snapshot),
            target,
            purpose,
            links: Arc::clone(&self.links),
            handler: Arc::clone(&self.handler),
            heartbeat: self.heartbeat,
            election_timeout: self.election_timeout,
            confirm_timeout: self.confirm_timeout,
            snapshot_dir: self.snapshot_dir.clone(),
            lag: Arc::clone(&self.lag),
            clock: Arc::clone(&self.clock),
            reach: Arc::clone(&self.reach),
            confirmations: Arc::clone(&self.confirmations),
            silence: Arc::clone(&self.silence),
            pauses: Arc::clone(&self.pauses),
            slow_votes: Arc::clone(&self.slow_votes),
            heartbeats: Heartbeats::new(target),
            late_heartbeats: LateHeartbeats::new(self.heartbeat),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &Member) -> Peer {
        self.peer(target, node, Purpose::Entries)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Peer {
        self.peer(target, node, Purpose::Control)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &Member) -> Peer {
        self.peer(target, node, Purpose::Bulk)
    }
}

/// Converts a failed call. openraft waits before it tries an unreachable member again.
fn rpc_error(status: &Status) -> RPCError<TypeConfig> {
    match status.code() {
        Code::Unavailable | Code::NotFound | Code::PermissionDenied | Code::Unknown => {
            RPCError::Unreachable(Unreachable::from_string(status))
        }
        _ => RPCError::Network(NetworkError::from_string(status)),
    }
}

async fn within<T>(timeout: Duration, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let late = |_| Err(Status::deadline_exceeded(format!("no response within {timeout:?}")));
    tokio::time::timeout(timeout, call).await.unwrap_or_else(late)
}

/// Holds back the acknowledgement of entries until they are durable on this member, too, but not beyond `until`.
///
/// A member applies only what it has synced. If the others committed an entry earlier, reads at the leader would wait for its
/// disk. This is safe, because Raft allows any delay of a response.
///
/// In return, the leader's disk delays writes through followers. A read at the leader still waits for a sync that takes
/// longer than a heartbeat interval, and a read at a follower may wait for that follower's sync.
async fn after_own_sync(
    response: Result<AppendResponse, Status>,
    durable: Arc<Durable>,
    until: Option<Instant>,
) -> Result<AppendResponse, Status> {
    if let (Ok(AppendResponse { matching: Some(matching), .. }), Some(until)) = (&response, until) {
        tokio::time::timeout_at(until, durable.wait(matching.index)).await.ok();
    }
    response
}

impl Peer {
    /// Opens a stream of entries. It ends when the member is removed or does not respond; nothing more is
    /// then read from `input`.
    async fn entries<S>(&self, input: S) -> Result<BoxStream<'static, Result<AppendResponse, Status>>, Status>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let link = self.links.link(self.target, Purpose::Entries)?;
        let unanswered = Arc::<Unanswered>::default();
        let asked = Arc::clone(&unanswered);
        let (requests, end) = Requests::new(input);
        // The member may forward proposals before the first heartbeat arrives.
        let mut clock = Some(Arc::clone(&self.clock));
        let requests = requests.map(move |request| {
            asked.push();
            AppendRequest {
                time: clock.take().map_or(0, |clock| clock.now()),
                ..AppendRequest::new(&request)
            }
        });
        let requests = link.request(requests);
        let mut grpc = links::client(link.channel);
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        let path = PathAndQuery::from_static(wire::APPEND);
        let codec = ProstCodec::<AppendRequest, AppendResponse>::default();
        let responses = within(self.confirm_timeout, grpc.streaming(requests, path, codec)).await;
        let responses =
            responses.map_err(|status| self.links.heard(self.target, Purpose::Entries, status))?.into_inner();
        let durable = self.log.durable();
        let patience = self.heartbeat;
        let sent = Arc::clone(&unanswered);
        let responses = responses.then(move |response| {
            let durable = Arc::clone(&durable);
            let until = sent.oldest().map(|sent| sent + patience);
            after_own_sync(response, durable, until)
        });
        let responses = answers::while_connected(responses, link.known);
        Ok(answers::in_time(responses, unanswered, self.confirm_timeout, end))
    }

    async fn ask(
        &self,
        request: &VoteRequest<TypeConfig>,
        pre: bool,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let message = VoteMessage::request(request, pre);
        let asked = Instant::now();
        let call = self.links.unary(self.target, Purpose::Control, wire::VOTE, message);
        // A vote waits for a disk. It counts however late it is, if its term has not ended.
        let timeout = if pre { self.election_timeout } else { self.confirm_timeout };
        let answer: Result<VoteMessage, Status> = within(timeout, call).await;
        if !pre && answer.as_ref().is_ok_and(|answer| answer.granted) {
            self.slow_votes.record(self.target, asked.elapsed(), self.heartbeat);
        }
        Ok(answer.map_err(|status| rpc_error(&status))?.into_response()?)
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        if self.silence.withholds(&mut self.heartbeats).await {
            return Err(RPCError::Network(NetworkError::from_string("this leader has lost its quorum")));
        }
        let is_stuck = self.reach.is_stuck.load(Ordering::Relaxed);
        let message = AppendRequest { is_stuck, ..AppendRequest::new(&request) };
        self.links.late_heartbeats.fetch_add(u64::from(self.late_heartbeats.send()), Ordering::Relaxed);
        let heartbeat = || AppendRequest { time: self.clock.now(), ..message.clone() };
        let sent = self.confirmations.now();
        let answer = repeat::send(&self.links, self.target, self.heartbeat, wire::HEARTBEAT, heartbeat);
        let answer = within(self.election_timeout, answer).await;
        let mut answer: AppendResponse = answer.map_err(|status| rpc_error(&status))?;
        self.late_heartbeats.answered();
        if answer.higher_vote.is_none() {
            self.confirmations.record(self.target, Message::Heartbeat, request.vote, sent);
        }
        // A heartbeat names the last entry that the member has acknowledged.
        if let Some(lost) = answer.conflict {
            tracing::warn!(
                peer_id = %format!("{:x}", self.target), entry = %lost.into_log_id(),
                "peer has lost entries that it had acknowledged; its data directory may be an older copy; sending them again"
            );
        }
        let write_time = Duration::from_millis(answer.write_millis);
        let AppendResponse { cut_off: is_cut_off, priority, rests, reached, .. } = answer;
        self.reach.told(self.target, Report { is_cut_off, write_time, priority, rests, reached });
        self.handler.heard(self.target, std::mem::take(&mut answer.beacon));
        Ok(answer.into_raft())
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>, RPCError<TypeConfig>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.purpose != Purpose::Entries {
            return stream_append_sequential(self, input, option);
        }
        async move {
            if let Some(pause) = self.slow_votes.take_pause(self.target) {
                tokio::time::sleep(pause).await;
                return Err(RPCError::Network(NetworkError::from_string("further entries may follow")));
            }
            let responses = self.entries(input).await.map_err(|status| rpc_error(&status))?;
            let links = Arc::clone(&self.links);
            let lag = Arc::clone(&self.lag);
            let member = self.target;
            let responses = responses.flat_map(move |response| {
                let answer = response.map(AppendResponse::into_raft);
                if let Ok(Ok(Some(matching))) = &answer {
                    lag.reached(member, matching.index);
                }
                let is_far = matches!(&answer, Ok(Ok(Some(matching))) if lag.is_too_great(matching.index));
                let answer =
                    answer.map_err(|status| rpc_error(&links.heard(member, Purpose::Entries, status)));
                // Pass on the answer first. Otherwise the member would receive the same entries again and
                // again.
                let end = is_far.then(|| {
                    let slow = "the member receives entries more slowly than they are written";
                    Err(RPCError::Network(NetworkError::from_string(slow)))
                });
                stream::iter(std::iter::once(answer).chain(end))
            });
            let responses: BoxStream<'s, _> = responses.boxed();
            Ok(responses)
        }
        .boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask(&request, false).await
    }

    /// openraft's default implementation grants every pre-vote, so the member must be asked.
    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        if self.log.pace().awaits_election(self.confirm_timeout)
            || self.reach.abstains(6 * self.confirm_timeout)
        {
            return Ok(VoteResponse::new(Vote::new(0, self.target), None, false));
        }
        if let Some(pause) = self.pauses.last().filter(|pause| pause.end.elapsed() < self.heartbeat) {
            // A heartbeat that arrives meanwhile ends this round, and renews the leases of the other followers.
            tokio::time::sleep_until(pause.end + self.heartbeat).await;
        }
        self.ask(&request, true).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let unreachable = |status: &Status| StreamingError::Unreachable(Unreachable::from_string(status));
        snapshot::reach(&self.links, self.target).await.map_err(|status| unreachable(&status))?;
        let number = self.next_snapshot.fetch_add(1, Ordering::Relaxed);
        let dir = self.snapshot_dir.join(format!("to-{:x}-{number}", self.target));
        let dir = snapshot::Outgoing { host: self.log.host(), dir };
        let state = &snapshot.snapshot;
        let handler = &*self.handler;
        let sent = snapshot::send(&self.links, handler, &self.lag, self.target, vote, state, dir);
        let sent = snapshot::with_backoff(Box::pin(self.links.snapshots_sent.count(self.target, sent)));
        tokio::select! {
            sent = sent => match sent {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(status) => {
                    tracing::warn!(to = %format!("{:x}", self.target), error = %status, "sending a snapshot failed");
                    Err(match rpc_error(&status) {
                        RPCError::Network(error) => StreamingError::Network(error),
                        _ => unreachable(&status),
                    })
                }
            },
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        if *request.to_node_id() != self.target {
            // This member would give up its lease, and could campaign while the target syncs its vote. The request of the
            // target overrides that lease anyway.
            return Ok(Ok(()));
        }
        let message = TransferRequest {
            vote: Some(VoteRecord::new(request.from_leader())),
            to: *request.to_node_id(),
            last: request.last_log_id().map(LogIdRecord::of_raft),
        };
        let call = self.links.unary(self.target, Purpose::Control, wire::TRANSFER, message);
        let answer: Result<TransferResponse, Status> = within(self.election_timeout, call).await;
        let answer = answer.map_err(|status| rpc_error(&status))?;
        if answer.refused.is_empty() {
            Ok(Ok(()))
        } else {
            // openraft only logs this error.
            Err(RPCError::Network(NetworkError::from_string(answer.refused)))
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_INTERVAL)))
    }
}
