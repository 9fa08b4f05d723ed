//! The Watch method. Requests are passed to the watch hub, which creates the responses.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCreateRequest, WatchRequest};
use api::status::{self, Code};
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use prost::Message as _;

use super::caller::Caller;
use super::methods::Opened;
use super::{GrpcServer, clients, decode, traced};
use crate::grpc::SEND_BYTES;
use crate::grpc::frame::Messages;
use crate::grpc::{Failure, Frames};
use crate::watch_hub::{Stream, WatchUser};

/// A Watch call. Dropping it ends its watchers; hyper does so when the client disconnects.
struct WatchCall {
    server: Arc<GrpcServer>,
    caller: Caller,
    messages: Messages<'static>,
    /// A watch whose permission is being checked. Later requests wait.
    creating: Option<Creating>,
    /// Whether the client may send more requests. Events are sent even after it has closed its side of the
    /// stream.
    asking: bool,
    /// Completes when the member has been [stale](crate::cluster::staleness) for too long, and is `None` after that.
    stale: Option<BoxFuture<'static, ()>>,
    stream: Stream,
}

pub(super) async fn open(server: &Arc<GrpcServer>, caller: &Caller, messages: &mut Messages<'_>) -> Opened {
    Ok(Box::new(WatchCall {
        server: Arc::clone(server),
        caller: caller.clone(),
        messages: messages.take(),
        creating: None,
        asking: true,
        stale: Some(server.staleness.timed_out().boxed()),
        stream: server.member.watches.open(),
    }))
}

impl WatchCall {
    fn create(&mut self, request: WatchCreateRequest) {
        if self.server.member.users.enabled() || self.server.member.audit.get().is_some() {
            self.creating = Some(Box::pin(authorize(Arc::clone(&self.server), self.caller.clone(), request)));
        } else {
            self.start(request, self.caller.unauthenticated());
        }
    }

    fn count(&self, request: &WatchCreateRequest, failure: Option<&Failure>) {
        let range = (&request.key[..], &request.range_end[..]);
        clients::count_message(&self.server, &self.caller, api::Method::Watch, range, failure);
    }

    fn start(&self, request: WatchCreateRequest, user: WatchUser) {
        self.count(&request, None);
        // The span marks only the creation. A stream may outlive any number of watches.
        let _span = traced::message("watch", || traced::watch(&request));
        self.stream.create(request, WatchUser { ignores_cancel_reason: self.caller.has_api_version, ..user });
    }

    fn refuse(&mut self, request: WatchCreateRequest, failure: &Failure) {
        self.count(&request, Some(failure));
        if failure.code == Code::Unavailable {
            // This member cannot judge the caller now. A client gives up a refused watch, but repeats one whose stream ends.
            self.asking = false;
            self.stream.end();
        } else {
            self.stream.deny(request, reason(failure));
        }
    }

    /// Passes requests to the hub while it has room for them and their responses.
    fn take_requests(&mut self, cx: &mut Context<'_>) -> Result<(), Failure> {
        loop {
            if let Some(creating) = &mut self.creating {
                let Poll::Ready((request, permission)) = creating.as_mut().poll(cx) else { break };
                self.creating = None;
                match permission {
                    Ok(user) => self.start(request, user),
                    Err(failure) => self.refuse(request, &failure),
                }
            }
            if !self.asking || self.stream.poll_room(cx).is_pending() {
                break;
            }
            match self.messages.poll_next(cx) {
                Poll::Pending => break,
                Poll::Ready(None) => self.asking = false,
                Poll::Ready(Some(Err(failure))) => return Err(failure),
                Poll::Ready(Some(Ok(raw))) => match decode::<WatchRequest>(&raw)?.request_union {
                    Some(RequestUnion::CreateRequest(request)) => self.create(request),
                    Some(RequestUnion::CancelRequest(request)) => self.stream.cancel(request.watch_id),
                    Some(RequestUnion::ProgressRequest(_)) => self.stream.progress(),
                    None => {}
                },
            }
        }
        Ok(())
    }
}

/// A watch request, and whether the caller may create the watch.
type Creating = Pin<Box<dyn Future<Output = (WatchCreateRequest, Result<WatchUser, Failure>)> + Send>>;

async fn authorize(
    server: Arc<GrpcServer>,
    caller: Caller,
    request: WatchCreateRequest,
) -> (WatchCreateRequest, Result<WatchUser, Failure>) {
    // A client that resumes a watch may have logged in at another member, while this one is cut off.
    let permission = match server.wait_for_token(&caller, status::TIMEOUT).await {
        Ok(()) => may_watch(&server, &caller, &request).await,
        Err(failure) => Err(failure),
    };
    if let Err(failure) = &permission {
        let refused = WatchRequest { request_union: Some(RequestUnion::CreateRequest(request.clone())) };
        server.report_failure(&caller, api::Method::Watch, &refused.encode_to_vec(), failure);
    }
    (request, permission)
}

/// Checks that the caller may watch these keys. The hub checks the user again when the rules change.
pub(super) async fn may_watch(
    server: &GrpcServer,
    caller: &Caller,
    request: &WatchCreateRequest,
) -> Result<WatchUser, Failure> {
    let (key, range_end) = ::watch::requested_range(request);
    let right = server.authorize_read(caller, |permit| permit.watch(&key, &range_end)).await?;
    server.audit_read(caller, api::Method::Watch, &key, &range_end);
    Ok(right.watch_user(caller))
}

/// The cancel reason of a refused watch, formatted like a status in Go.
pub(super) fn reason(failure: &Failure) -> String {
    let (code, text) = match failure.code {
        Code::Unauthenticated => ("Unauthenticated", &*failure.text),
        Code::InvalidArgument => ("InvalidArgument", &*failure.text),
        _ => ("PermissionDenied", status::PERMISSION_DENIED.text()),
    };
    format!("rpc error: code = {code} desc = {text}")
}

impl Frames for WatchCall {
    fn poll_frames(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
        if let Err(failure) = self.take_requests(cx) {
            return Poll::Ready(Some(Err(failure)));
        }
        if self.stale.take_if(|stale| stale.poll_unpin(cx).is_ready()).is_some() {
            // It ends as if the member had stopped. After "no leader", Go's client would not reopen its watches.
            self.stream.end();
        }
        // The JSON gateway converts whole messages.
        let taken =
            if self.messages.is_grpc() { self.stream.poll_piece(cx) } else { self.stream.poll_take(cx) };
        match taken {
            Poll::Pending => Poll::Pending,
            Poll::Ready(Some(frames)) => Poll::Ready(Some(Ok(frames))),
            Poll::Ready(None) => Poll::Ready(Some(Err(match self.stream.too_large() {
                Some(bytes) => Failure::too_large_to_send(bytes, SEND_BYTES),
                None => status::STOPPED.into(),
            }))),
        }
    }
}
