//! The Lease service: LeaseGrant, LeaseRevoke, LeaseKeepAlive, LeaseTimeToLive, LeaseLeases.

use std::collections::VecDeque;
use std::future::Future;
use std::iter;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use ::auth::Access;
use ::state::{Command, LEASE_COST, Output, Permit};
use api::LeaseId;
use api::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use api::internal::LeasesKeepAlive;
use api::internal::peer_request::Request;
use api::internal::peer_response::Response;
use api::status;
use bytes::{Bytes, BytesMut};
use opentelemetry::KeyValue;
use prost::Message;

use super::caller::Caller;
use super::methods::Opened;
use super::{GrpcServer, decode, encode, kv, standby, traced};
use crate::cluster::peer_client;
use crate::grpc::frame::Messages;
use crate::grpc::{Failure, Framed, Frames};
use crate::maintenance::leases;

pub(super) async fn grant(server: &Arc<GrpcServer>, caller: &Caller, raw: Bytes) -> Framed {
    let mut request: LeaseGrantRequest = decode(&raw)?;
    kv::admit(server, LEASE_COST).await?;
    // Unlike for keys, a caller without credentials is refused before the alarms are checked.
    let any_user = |permit: Permit<'_>| if permit.has_identity() { Ok(()) } else { permit.user() };
    if server.authorize(caller, any_user).await.is_err() {
        // This member may lag behind, so it refuses only after a barrier.
        server.log_barrier().await?;
        server.authorize(caller, any_user).await?;
    }
    if request.id == 0 {
        request.id = server.member.proposals.next_lease_id();
    }
    let command =
        server.authorize_write(caller, Command::lease_grant(&request), |permit| permit.user()).await?;
    if server.member.standby.is_active()
        && let Some(response) =
            Box::pin(standby::grant(server, caller, &command, &raw, |id| renew_alone(server, id))).await?
    {
        return Ok(response);
    }
    match kv::propose(server, LEASE_COST, command).await? {
        Output::LeaseGrant { revision, id, ttl } => {
            let header = Some(server.member.header(revision));
            encode::response(&server.member, &LeaseGrantResponse { header, id, ttl, error: String::new() })
        }
        other => Err(kv::mismatched(&other)),
    }
}

pub(super) async fn revoke(server: &Arc<GrpcServer>, caller: &Caller, raw: Bytes) -> Framed {
    let request: LeaseRevokeRequest = decode(&raw)?;
    let ask = |permit: Permit<'_>| permit.lease(Access::Write, request.id);
    let command = server.authorize_write(caller, Command::lease_revoke(&request), ask).await?;
    if let Some(response) =
        standby::forward(server, caller, ("/etcdserverpb.Lease/LeaseRevoke", &raw), &command, ask).await?
    {
        return Ok(response);
    }
    match server.member.proposals.propose(command).await? {
        Output::Revision(revision) => encode::response(
            &server.member,
            &LeaseRevokeResponse { header: Some(server.member.header(revision)) },
        ),
        other => Err(kv::mismatched(&other)),
    }
}

pub(super) async fn time_to_live(server: &Arc<GrpcServer>, caller: &Caller, raw: &Bytes) -> Framed {
    let request: LeaseTimeToLiveRequest = decode(raw)?;
    let with_keys = request.keys;
    let known = match standby::time_to_live(server, &request).await? {
        Some(response) => Ok(response),
        None => leases::time_to_live(&server.member, &server.node, &request).await,
    };
    let response = match known {
        Err(failure) if failure == status::NOT_PRIMARY_LESSOR.into() => {
            match server.peer_client.ask_leader_in_time(&Request::LeaseTimeToLive(request)).await? {
                Response::LeaseTimeToLive(response) => {
                    if with_keys {
                        // The leader may have applied more than this member: new keys on the lease, and
                        // revoked permissions.
                        server.barrier().await?;
                    }
                    LeaseTimeToLiveResponse { header: Some(server.member.header_now()), ..response }
                }
                _ => return Err(peer_client::mismatched()),
            }
        }
        known => known?,
    };
    // The caller needs permission for all keys in the response.
    server
        .authorize(caller, |permit| response.keys.iter().try_for_each(|key| permit.watch(key, &[])))
        .await?;
    within_budget(server, caller, &response).await
}

pub(super) async fn leases(server: &GrpcServer, caller: &Caller, raw: Bytes) -> Framed {
    decode::<LeaseLeasesRequest>(&raw)?;
    let leases = standby::leases(server).await?;
    let ask = |permit: Permit<'_>| leases.iter().try_for_each(|id| permit.lease(Access::Read, id.get()));
    let right = server.authorize_read(caller, ask).await?;
    right.recheck(&server.member.users.rules())?;
    let leases = leases.into_iter().map(|id| LeaseStatus { id: id.get() }).collect();
    within_budget(server, caller, &LeaseLeasesResponse { header: Some(server.member.header_now()), leases })
        .await
}

/// Encodes the response when the memory budget has room for it: there may be any number of leases, and of
/// keys on a lease.
async fn within_budget(server: &GrpcServer, caller: &Caller, response: &impl Message) -> Framed {
    let share = server.reserve(caller, response.encoded_len()).await;
    Ok(share.hold(encode::response(&server.member, response)?))
}

/// A LeaseKeepAlive stream. It sends a response for each request, in order.
///
/// The sole member of a cluster renews a lease as soon as it reads the request. Any other member collects requests
/// while it waits for the leader or for a quorum, and then renews them together. It never stops reading, because h2
/// closes a connection with too many unread small messages.
struct KeepAlive {
    server: Arc<GrpcServer>,
    caller: Caller,
    messages: Messages<'static>,
    /// Leases that are not renewed yet.
    requested: VecDeque<i64>,
    /// The spans of the requests that have no response yet; none if the call is not sampled.
    spans: VecDeque<opentelemetry::Context>,
    /// Leases before those in `requested`, with their new time to live. `None` means that the lease must be
    /// renewed on its own.
    renewed: VecDeque<Renewed>,
    /// A pending renewal, whose leases come before those in `renewed`.
    waiting: Option<Renewal>,
    /// The result of the stream, returned after all earlier responses.
    end: Option<Option<Failure>>,
}

/// A lease and its new time to live; `None` if it must be renewed on its own.
type Renewed = (i64, Option<i64>);

/// A pending renewal.
type Renewal = Pin<Box<dyn Future<Output = Result<Vec<Renewed>, Failure>> + Send>>;

/// Responses are sent when they reach this size, even if more requests are waiting.
const ANSWER_BYTES: usize = 64 * 1024;
/// The maximum number of waiting requests of a stream.
const REQUESTED_MAX: usize = 100_000;
/// The maximum number of leases in one request to the leader.
const RENEW_MAX: usize = 10_000;

pub(super) async fn keep_alive(
    server: &Arc<GrpcServer>,
    caller: &Caller,
    messages: &mut Messages<'_>,
) -> Opened {
    Ok(Box::new(KeepAlive {
        server: Arc::clone(server),
        caller: caller.clone(),
        messages: messages.take(),
        requested: VecDeque::new(),
        spans: VecDeque::new(),
        renewed: VecDeque::new(),
        waiting: None,
        end: None,
    }))
}

impl KeepAlive {
    /// Reads the requests that have arrived.
    fn read(&mut self, cx: &mut Context<'_>) {
        while self.end.is_none() && self.requested.len() < REQUESTED_MAX {
            let Poll::Ready(message) = self.messages.poll_next(cx) else { return };
            let request = message.map(|raw| raw.and_then(|raw| decode::<LeaseKeepAliveRequest>(&raw)));
            match request {
                Some(Ok(request)) => {
                    let describe = || vec![KeyValue::new("id", request.id)];
                    self.spans.extend(traced::message("lease_renew", describe));
                    self.requested.push_back(request.id);
                }
                end => self.end = Some(end.and_then(Result::err)),
            }
        }
    }

    /// Returns the next renewed lease, or `None` if no request is waiting.
    fn poll_renewed(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<(i64, i64), Failure>>> {
        loop {
            if let Some(waiting) = &mut self.waiting {
                let renewed = ready!(waiting.as_mut().poll(cx));
                self.waiting = None;
                match renewed {
                    Ok(renewed) => renewed.into_iter().rev().for_each(|one| self.renewed.push_front(one)),
                    Err(failure) => return Poll::Ready(Some(Err(failure))),
                }
            }
            let leases = match self.renewed.pop_front() {
                Some((id, Some(ttl))) => return Poll::Ready(Some(Ok((id, ttl)))),
                Some((id, None)) => vec![id],
                None => {
                    let Some(id) = self.requested.front().copied() else { return Poll::Ready(None) };
                    if !self.server.member.users.enabled()
                        && let Some(ttl) =
                            leases::renew_at_once(&self.server.member, &self.server.node, LeaseId::new(id))
                    {
                        self.requested.pop_front();
                        return Poll::Ready(Some(Ok((id, ttl))));
                    }
                    self.requested.drain(..self.requested.len().min(RENEW_MAX)).collect()
                }
            };
            self.waiting = Some(Box::pin(renew(Arc::clone(&self.server), self.caller.clone(), leases)));
        }
    }
}

/// Renews the first of these leases, together with all others that the leader can renew at once.
async fn renew(server: Arc<GrpcServer>, caller: Caller, leases: Vec<i64>) -> Result<Vec<Renewed>, Failure> {
    let mut permitted = 0;
    for id in &leases {
        let ask = |permit: Permit<'_>| permit.user().and_then(|()| permit.lease(Access::Write, *id));
        match server.authorize(&caller, ask).await {
            Ok(()) => permitted += 1,
            Err(failure) if permitted == 0 => return Err(failure),
            // This failure ends the stream after the responses to earlier requests.
            Err(_) => break,
        }
    }
    let (many, alone) = (|ids| renew_many(&server, ids), |id| renew_alone(&server, id));
    let ttls = match standby::renew(&server, &leases[..permitted]).await? {
        Some(ttls) => ttls.into_iter().map(Some).collect(),
        None => renew_together(&leases[..permitted], many, alone).await?,
    };
    Ok(leases.into_iter().zip(ttls.into_iter().chain(iter::repeat(None))).collect())
}

/// Renews leases with as few requests as possible. Returns their new times to live, beginning with the first
/// lease; `None` if a lease must be renewed on its own.
async fn renew_together<M, A>(
    leases: &[i64],
    many: impl Fn(Vec<i64>) -> M,
    alone: impl Fn(i64) -> A,
) -> Result<Vec<Option<i64>>, Failure>
where
    M: Future<Output = Option<Vec<i64>>>,
    A: Future<Output = Result<i64, Failure>>,
{
    let known = |ttls: Vec<i64>| ttls.into_iter().map(|ttl| (ttl >= 0).then_some(ttl));
    if let Some(ttls) = many(leases.to_vec()).await {
        return Ok(known(ttls).collect());
    }
    let first = alone(leases[0]).await?;
    // The leader may just have changed, so request the others together again.
    let others = many(leases[1..].to_vec()).await.unwrap_or_default();
    Ok(iter::once(Some(first)).chain(known(others)).collect())
}

/// Asks the leader to renew several leases. Returns `None` if the leader does not respond, or is too old to
/// support this request.
async fn renew_many(server: &GrpcServer, ids: Vec<i64>) -> Option<Vec<i64>> {
    let count = ids.len();
    if count < 2 {
        return None;
    }
    let leader = server.node.leadership().borrow().leader?;
    match server.peer_client.ask(leader, Request::LeasesKeepAlive(LeasesKeepAlive { ids })).await {
        Ok(Response::LeasesKeptAlive(renewed)) if renewed.ttls.len() == count => Some(renewed.ttls),
        _ => None,
    }
}

/// Renews one lease, on this member or the leader. If the lease is being revoked, this waits for the result.
async fn renew_alone(server: &GrpcServer, id: i64) -> Result<i64, Failure> {
    match leases::renew(&server.member, &server.node, id, server.limits.request_timeout).await {
        Err(failure) if failure == status::NOT_PRIMARY_LESSOR.into() => {}
        renewed => return renewed.map(|renewed| renewed.ttl),
    }
    match server
        .peer_client
        .ask_leader_in_time(&Request::LeaseKeepAlive(LeaseKeepAliveRequest { id }))
        .await?
    {
        Response::LeaseKeepAlive(response) => Ok(response.ttl),
        _ => Err(peer_client::mismatched()),
    }
}

impl Frames for KeepAlive {
    fn poll_frames(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
        self.read(cx);
        let mut answers = BytesMut::new();
        while answers.len() < ANSWER_BYTES {
            match self.poll_renewed(cx) {
                Poll::Ready(Some(Ok((id, ttl)))) => {
                    drop(self.spans.pop_front());
                    let header = Some(self.server.member.header_now());
                    let response = LeaseKeepAliveResponse { header, id, ttl };
                    answers.extend_from_slice(&encode::response(&self.server.member, &response)?);
                }
                Poll::Ready(Some(Err(failure))) => {
                    self.requested.clear();
                    self.renewed.clear();
                    self.end = Some(Some(failure));
                }
                Poll::Pending if answers.is_empty() => return Poll::Pending,
                Poll::Pending | Poll::Ready(None) => break,
            }
        }
        if !answers.is_empty() {
            return Poll::Ready(Some(Ok(answers.freeze())));
        }
        match self.end.take() {
            None => Poll::Pending,
            Some(None) => Poll::Ready(None),
            Some(Some(failure)) => Poll::Ready(Some(Err(failure))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use futures_util::FutureExt as _;

    use super::*;

    /// After a leader change, the leases of a stream were renewed one after the other, and many expired.
    #[test]
    fn after_a_leader_change_leases_are_renewed_together_again() {
        let leases: Vec<i64> = (0..1000).collect();
        let asked = RefCell::new(Vec::new());
        let many = async |ids: Vec<i64>| {
            asked.borrow_mut().push(ids.len());
            // The leader has just changed. Later, lease 7 is being revoked.
            (asked.borrow().len() > 1).then(|| ids.iter().map(|id| if *id == 7 { -1 } else { 60 }).collect())
        };
        let alone = async |id| {
            asked.borrow_mut().push(1);
            Ok(id + 5)
        };
        let renewed = renew_together(&leases, many, alone).now_or_never().unwrap().unwrap();
        assert_eq!(*asked.borrow(), [1000, 1, 999]);
        assert_eq!((renewed.len(), renewed[0], renewed[7], renewed[8]), (1000, Some(5), None, Some(60)));
    }
}
