//! The Election service: Campaign, Proclaim, Leader, Observe, Resign. The oldest key below the name of an
//! election leads, and its value is what the leader has proclaimed.

use std::sync::Arc;

use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{PutRequest, ResponseHeader, TxnRequest, TxnResponse};
use api::mvccpb::KeyValue;
use api::mvccpb::event::EventType;
use api::status;
use api::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use bytes::Bytes;
use tokio::sync::mpsc;

use super::caller::Caller;
use super::candidate::{self, Candidate, CreatedCandidate, created_at, op, pairs};
use super::loopback::{Ended, LoopbackClient};
use super::methods::Opened;
use super::{GrpcServer, decode, encode};
use crate::grpc::body::FutureFrames;
use crate::grpc::{Failure, Framed, Messages};

pub(super) async fn campaign(server: &Arc<GrpcServer>, caller: &Caller, raw: &Bytes) -> Framed {
    server.waiting(run_for_leader(server, caller, decode(raw)?)).await
}

async fn run_for_leader(server: &Arc<GrpcServer>, caller: &Caller, request: CampaignRequest) -> Framed {
    let own = LoopbackClient::new(server, caller);
    let lease = candidate::lease(&own, request.lease).await?;
    let CreatedCandidate { mut candidate, response } =
        Candidate::stand(&own, &request.name, request.value.clone(), lease, None).await?;
    let known = pairs(response.responses.first()).first().map(|kv| kv.value.clone());
    if let Err(failure) = win(&own, &request, &mut candidate, known).await {
        candidate.withdraw().await;
        return Err(failure);
    }
    let leader = LeaderKey { name: request.name, key: candidate.key.clone(), rev: candidate.revision, lease };
    candidate.keep();
    encode::frame(&CampaignResponse { header: response.header, leader: Some(leader) })
}

/// Waits until the candidate leads. If its key already existed with another value, that is updated first.
async fn win(
    own: &LoopbackClient,
    request: &CampaignRequest,
    candidate: &mut Candidate,
    known: Option<Bytes>,
) -> Result<(), Failure> {
    if known.is_some_and(|value| value != request.value) {
        let key = candidate.key.clone();
        let revision = candidate.revision;
        let lease = candidate.lease;
        say(own, key, revision, lease, request.value.clone()).await?;
    }
    // During the wait the candidate's lease may have expired, and another candidate may lead. etcd would
    // report success here.
    if candidate.wait(own, &request.name).await? && !candidate.poll_turn(own).await?.0 {
        return Err(Failure::unknown(status::LEASE_NOT_FOUND.text()));
    }
    Ok(())
}

pub(super) async fn proclaim(server: &Arc<GrpcServer>, caller: &Caller, raw: &Bytes) -> Framed {
    let request: ProclaimRequest = decode(raw)?;
    let leader = request.leader.ok_or_else(no_leader_key)?;
    let own = LoopbackClient::new(server, caller);
    let lease = candidate::lease(&own, leader.lease).await?;
    let response = say(&own, leader.key, leader.rev, lease, request.value).await?;
    encode::frame(&ProclaimResponse { header: response.header })
}

/// Updates the value of the key that was created at `revision`.
async fn say(
    own: &LoopbackClient,
    key: Bytes,
    revision: i64,
    lease: i64,
    value: Bytes,
) -> Result<TxnResponse, Failure> {
    let put = PutRequest { key: key.clone(), value, lease, ..Default::default() };
    let success = vec![op(Request::RequestPut(put))];
    let request = TxnRequest { compare: vec![created_at(key, revision)], success, failure: vec![] };
    let response = own.txn(&request).await?;
    if response.succeeded { Ok(response) } else { Err(Failure::unknown("election: not leader")) }
}

pub(super) async fn leader(server: &Arc<GrpcServer>, caller: &Caller, raw: &Bytes) -> Framed {
    let request: LeaderRequest = decode(raw)?;
    let found = LoopbackClient::new(server, caller).range(&candidate::oldest(&request.name)).await?;
    match found.kvs.into_iter().next() {
        Some(kv) => encode::frame(&LeaderResponse { header: found.header, kv: Some(kv) }),
        None => Err(Failure::unknown("election: no leader")),
    }
}

pub(super) async fn resign(server: &Arc<GrpcServer>, caller: &Caller, raw: &Bytes) -> Framed {
    let request: ResignRequest = decode(raw)?;
    let leader = request.leader.ok_or_else(no_leader_key)?;
    let response = candidate::remove(&LoopbackClient::new(server, caller), leader.key, leader.rev).await?;
    encode::frame(&ResignResponse { header: response.header })
}

fn no_leader_key() -> Failure {
    Failure::unknown("\"leader\" field must be provided")
}

pub(super) async fn observe(
    server: &Arc<GrpcServer>,
    caller: &Caller,
    messages: &mut Messages<'_>,
) -> Opened {
    let raw = messages.only().await?;
    let request: LeaderRequest = decode(&raw)?;
    let own = LoopbackClient::new(server, caller);
    let server = Arc::clone(server);
    let caller = caller.clone();
    Ok(Box::new(FutureFrames::new(|listener| async move {
        let observer = Observer { own, name: request.name, listener };
        let followed = tokio::select! {
            biased;
            followed = Box::pin(observer.follow()) => followed,
            () = server.staleness.timed_out() => Err(status::STOPPED.into()),
        };
        followed.inspect_err(|failure| server.report_failure(&caller, api::Method::Observe, &raw, failure))
    })))
}

/// Sends an election's leaders to a client.
struct Observer {
    own: LoopbackClient,
    name: Bytes,
    listener: mpsc::Sender<Framed>,
}

impl Observer {
    async fn follow(mut self) -> Result<(), Failure> {
        let oldest = candidate::oldest(&self.name);
        let mut found = self.own.log_in_by_range(&oldest).await?;
        loop {
            let leader = match found.kvs.into_iter().next() {
                Some(kv) => Some((found.header, kv)),
                None => self.first(found.header.map_or(0, |header| header.revision)).await?,
            };
            // `None` means that the events were compacted, so the current state is read again.
            if let Some((header, kv)) = leader {
                self.follow_one(header, kv).await?;
            }
            found = self.own.range(&oldest).await?;
        }
    }

    /// Returns the first put below the name after `revision`, when there was no leader.
    async fn first(&self, revision: i64) -> Result<Option<(Option<ResponseHeader>, KeyValue)>, Failure> {
        let range = (candidate::prefix(&self.name), candidate::prefix_end(&self.name));
        let mut events = self.own.watch(range.0, range.1, revision).await;
        loop {
            let response = match events.next().await {
                Ok(response) => response,
                Err(Ended::Compacted) => return Ok(None),
                Err(Ended::Failed(failure)) => return Err(failure),
            };
            let put = response.events.into_iter().find(|event| event.r#type() == EventType::Put);
            if let Some(kv) = put.and_then(|event| event.kv) {
                // The response may contain later puts, so the header gets the revision of this one.
                let header =
                    response.header.map(|header| ResponseHeader { revision: kv.mod_revision, ..header });
                return Ok(Some((header, kv)));
            }
        }
    }

    /// Sends the values that a leader proclaims, until its key is deleted.
    async fn follow_one(&self, header: Option<ResponseHeader>, kv: KeyValue) -> Result<(), Failure> {
        let key = kv.key.clone();
        let revision = header.as_ref().map_or(0, |header| header.revision);
        self.tell(header, kv).await;
        let mut events = self.own.watch(key, Bytes::new(), revision + 1).await;
        loop {
            let response = match events.next().await {
                Ok(response) => response,
                Err(Ended::Compacted) => return Ok(()),
                Err(Ended::Failed(failure)) => return Err(failure),
            };
            for event in response.events {
                if event.r#type() == EventType::Delete {
                    return Ok(());
                }
                if let Some(kv) = event.kv {
                    self.tell(response.header, kv).await;
                }
            }
        }
    }

    async fn tell(&self, header: Option<ResponseHeader>, kv: KeyValue) {
        let message = encode::frame(&LeaderResponse { header, kv: Some(kv) });
        // The receiver owns this future, so the future is not polled after the receiver is dropped.
        drop(self.listener.send(message).await);
    }
}
