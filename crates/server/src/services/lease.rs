//! The Lease service: LeaseGrant, LeaseRevoke, LeaseKeepAlive, LeaseTimeToLive, LeaseLeases.

use std::collections::VecDeque;
use std::future::Future;
use std::iter;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use ::auth::Access;
use api::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
};
use api::{LeaseId, Method};
use bytes::{Bytes, BytesMut};
use opentelemetry::KeyValue;
use prost::Message;
use state::{Command, LEASE_COST, Output, Permit};

use super::caller::Caller;
use super::methods::Opened;
use super::route::Written::{Applied, Forwarded};
use super::{GrpcServer, ReadScope, clients, decode, encode, kv, memory, route, traced};
use crate::grpc::frame::Messages;
use crate::grpc::{Failure, Framed, Frames};
use crate::maintenance::leases;

pub(super) async fn grant(server: &Arc<GrpcServer>, caller: &Caller, raw: Bytes) -> Framed {
    let mut request: LeaseGrantRequest = decode(&raw)?;
    route::admit(server, LEASE_COST).await?;
    // Unlike for keys, a caller without credentials is refused before the alarms are checked.
    let any_user = |permit: Permit<'_>| if permit.has_identity() { Ok(()) } else { permit.user() };
    if server.authorize(caller, any_user).await.is_err() {
        // This member may lag behind, so it refuses only after a barrier.
        server.read(ReadScope::Rights).await?;
        server.authorize(caller, any_user).await?;
    }
    if request.id == 0 {
        request.id = server.member.proposals.next_lease_id();
    }
    let ask = |permit: Permit<'_>| permit.user();
    let command = server.authorize_write(caller, Command::lease_grant(&request), ask).await?;
    memory::admit_write(server, |_| true)?;
    match server.write(caller, (Method::LeaseGrant, &raw), LEASE_COST, command, ask).await? {
        Forwarded(response) => Ok(response),
        Applied(Output::LeaseGrant { revision, id, ttl }) => {
            let header = Some(server.member.header(revision));
            encode::frame(&LeaseGrantResponse { header, id, ttl, error: String::new() })
        }
        Applied(other) => Err(kv::mismatched(&other)),
    }
}

pub(super) async fn revoke(server: &Arc<GrpcServer>, caller: &Caller, raw: Bytes) -> Framed {
    let request: LeaseRevokeRequest = decode(&raw)?;
    let ask = |permit: Permit<'_>| permit.lease(Access::Write, request.id);
    let command = server.authorize_write(caller, Command::lease_revoke(&request), ask).await?;
    match server.write(caller, (Method::LeaseRevoke, &raw), 0, command, ask).await? {
        Forwarded(response) => Ok(response),
        Applied(Output::Revision(revision)) => {
            encode::frame(&LeaseRevokeResponse { header: Some(server.member.header(revision)) })
        }
        Applied(other) => Err(kv::mismatched(&other)),
    }
}

pub(super) async fn time_to_live(server: &Arc<GrpcServer>, caller: &Caller, raw: &Bytes) -> Framed {
    let request: LeaseTimeToLiveRequest = decode(raw)?;
    let response = route::leases::time_to_live(server, request).await?;
    // The caller needs permission for all keys in the response.
    server
        .authorize(caller, |permit| response.keys.iter().try_for_each(|key| permit.watch(key, &[])))
        .await?;
    within_budget(server, caller, &response).await
}

pub(super) async fn leases(server: &GrpcServer, caller: &Caller, raw: Bytes) -> Framed {
    decode::<LeaseLeasesRequest>(&raw)?;
    let leases = route::leases::list(server).await?;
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
    Ok(share.hold(encode::frame(response)?))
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
    fn count(&self, failure: Option<&Failure>) {
        clients::count_message(&self.server, &self.caller, Method::LeaseKeepAlive, (b"", b""), failure);
    }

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
            Err(failure) if permitted == 0 => {
                let request = LeaseKeepAliveRequest { id: *id }.encode_to_vec();
                server.report_failure(&caller, Method::LeaseKeepAlive, &request, &failure);
                return Err(failure);
            }
            // This failure ends the stream after the responses to earlier requests.
            Err(_) => break,
        }
    }
    let ttls = route::leases::renew(&server, &leases[..permitted]).await?;
    Ok(leases.into_iter().zip(ttls.into_iter().chain(iter::repeat(None))).collect())
}

impl Frames for KeepAlive {
    fn poll_frames(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
        self.read(cx);
        let mut answers = BytesMut::new();
        while answers.len() < ANSWER_BYTES {
            match self.poll_renewed(cx) {
                Poll::Ready(Some(Ok((id, ttl)))) => {
                    self.count(None);
                    drop(self.spans.pop_front());
                    let header = Some(self.server.member.header_now());
                    let response = LeaseKeepAliveResponse { header, id, ttl };
                    answers.extend_from_slice(&encode::frame(&response)?);
                }
                Poll::Ready(Some(Err(failure))) => {
                    self.count(Some(&failure));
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
