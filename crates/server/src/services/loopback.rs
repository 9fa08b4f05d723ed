//! Calls the member's own services, for Election and Lock.
//!
//! Like etcd, the member implements these services with its KV, Lease and Watch services. Each call goes
//! through the same handler as a client's, with the permissions of the client that called Election or Lock.
//! So the client needs exactly the permissions for the individual calls.
//!
//! As in etcd, all failures have the code Unknown and their usual text.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use api::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse, RangeRequest,
    RangeResponse, TxnRequest, TxnResponse, WatchCreateRequest, WatchResponse,
};
use api::status::{self, Code};
use bytes::{Buf as _, Bytes};
use prost::Message;

use super::caller::Caller;
use super::{GrpcServer, kv, lease, watch};
use crate::grpc::frame::PREFIX_BYTES;
use crate::grpc::{Failure, Framed};
use crate::watch_hub::{self, WatchUser};

/// Calls the member's own services with a client's permissions.
#[derive(Clone)]
pub(super) struct LoopbackClient {
    server: Arc<GrpcServer>,
    caller: Caller,
}

impl LoopbackClient {
    pub(super) fn new(server: &Arc<GrpcServer>, caller: &Caller) -> Self {
        // A key must be deleted even after the client's deadline.
        Self { server: Arc::clone(server), caller: caller.without_deadline() }
    }

    pub(super) fn server(&self) -> &Arc<GrpcServer> {
        &self.server
    }

    /// Reads a range with the client's credentials. Later calls need only the permissions of its user.
    pub(super) async fn log_in_by_range(&mut self, request: &RangeRequest) -> Result<RangeResponse, Failure> {
        let (identity, _) = self.server.identity(&self.caller).await.map_err(unknown)?;
        let response = self.range(request).await?;
        if let Some(identity) = identity {
            self.caller = self.caller.as_user(identity.username);
        }
        Ok(response)
    }

    pub(super) async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Failure> {
        answer(Box::pin(self.call(request, |raw| kv::range(&self.server, &self.caller, raw))).await)
    }

    pub(super) async fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, Failure> {
        answer(Box::pin(self.call(request, |raw| kv::txn(&self.server, &self.caller, raw))).await)
    }

    pub(super) async fn delete(&self, key: Bytes) -> Result<DeleteRangeResponse, Failure> {
        let request = DeleteRangeRequest { key, ..Default::default() };
        answer(Box::pin(self.call(&request, |raw| kv::delete_range(&self.server, &self.caller, raw))).await)
    }

    pub(super) async fn grant(&self, ttl: i64) -> Result<LeaseGrantResponse, Failure> {
        let request = LeaseGrantRequest { id: 0, ttl };
        answer(Box::pin(self.call(&request, |raw| lease::grant(&self.server, &self.caller, raw))).await)
    }

    async fn call<F: Future<Output = Framed>>(
        &self,
        request: &impl Message,
        call: impl Fn(Bytes) -> F,
    ) -> Framed {
        self.server.retry_on_stale_auth(&self.caller, request.encode_to_vec().into(), call).await
    }

    /// Watches from a revision. If the watch is refused, the first response says so.
    pub(super) async fn watch(&self, key: Bytes, range_end: Bytes, start_revision: i64) -> Events {
        let stream = self.server.member.watches.open();
        let request = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        match watch::may_watch(&self.server, &self.caller, &request).await {
            Ok(user) => stream.create(request, user),
            Err(failure) => stream.deny(request, watch::reason(&failure)),
        }
        Events { stream, arrived: VecDeque::new() }
    }

    /// Starts a watch that the caller is known to be permitted.
    pub(super) fn watch_permitted(&self, request: WatchCreateRequest, user: WatchUser) -> Events {
        let stream = self.server.member.watches.open();
        stream.create(request, user);
        Events { stream, arrived: VecDeque::new() }
    }
}

fn answer<M: Message + Default>(framed: Framed) -> Result<M, Failure> {
    let frame = framed.map_err(unknown)?;
    // Decoding copies each field. A caller may hold a key for days, and must not keep the whole response and
    // its share of the budget.
    M::decode(&frame[PREFIX_BYTES..]).map_err(|error| Failure::internal(error.to_string()))
}

/// Replaces the code by Unknown.
fn unknown(failure: Failure) -> Failure {
    Failure { code: Code::Unknown, ..failure }
}

/// Why a watch has ended.
#[derive(Debug)]
pub(super) enum Ended {
    /// The events from its revision were compacted. The caller reads the current state instead.
    Compacted,
    /// The watch is not permitted, or the member has ended it.
    Failed(Failure),
}

/// The events of a watch, which ends when this is dropped.
pub(super) struct Events {
    stream: watch_hub::Stream,
    arrived: VecDeque<WatchResponse>,
}

impl Events {
    /// Returns the next response that contains events.
    pub(super) async fn next(&mut self) -> Result<WatchResponse, Ended> {
        loop {
            let response = self.response().await.map_err(Ended::Failed)?;
            if response.canceled {
                return Err(if response.compact_revision > 0 {
                    Ended::Compacted
                } else {
                    // The reason is a status in Go's format.
                    let text = response.cancel_reason.rsplit(" desc = ").next().unwrap_or_default();
                    Ended::Failed(Failure::unknown(text.to_owned()))
                });
            }
            if !response.events.is_empty() {
                return Ok(response);
            }
        }
    }

    /// Returns the next response, with or without events.
    pub(super) async fn response(&mut self) -> Result<WatchResponse, Failure> {
        std::future::poll_fn(|cx| self.poll_response(cx)).await
    }

    fn poll_response(&mut self, cx: &Context<'_>) -> Poll<Result<WatchResponse, Failure>> {
        loop {
            if let Some(response) = self.arrived.pop_front() {
                return Poll::Ready(Ok(response));
            }
            match ready!(self.stream.poll_take(cx)) {
                Some(frames) => self.take(frames)?,
                None => return Poll::Ready(Err(status::STOPPED.into())),
            }
        }
    }

    /// Decodes the framed messages from the watch hub. There may be any number of them.
    fn take(&mut self, mut frames: Bytes) -> Result<(), Failure> {
        while frames.len() >= PREFIX_BYTES {
            frames.advance(1);
            let length = usize::try_from(frames.get_u32()).unwrap_or(usize::MAX).min(frames.len());
            let response = WatchResponse::decode(frames.split_to(length));
            self.arrived.push_back(response.map_err(|error| Failure::internal(error.to_string()))?);
        }
        Ok(())
    }
}
