//! The routes below `/v2/`.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};

use crate::error::{Error, Number, Refusal};
use crate::follow::follow_changes;
use crate::member::Member;
use crate::recent_changes::RecentChanges;
use crate::stats::Counters;
use crate::write_queues::WriteQueues;
use crate::{auth, members, routes};

/// The v2 API of a member. All its requests must be made through the same service, which counts them.
#[derive(Debug, Default)]
pub struct Service {
    pub(crate) write_queues: WriteQueues,
    pub(crate) counters: Arc<Counters>,
    pub(crate) recent_changes: Arc<RecentChanges>,
}

/// The body of a response.
pub enum Body {
    /// A complete body.
    Full(Bytes),
    /// Lines that are sent as they come, until the stream ends.
    Stream(BoxStream<'static, Bytes>),
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full(bytes) => f.debug_tuple("Full").field(bytes).finish(),
            Self::Stream(_) => f.write_str("Stream"),
        }
    }
}

impl Service {
    /// Answers a request.
    pub async fn serve<M: Member>(&self, member: &M, request: Request<Bytes>) -> Response<Body> {
        let path = request.uri().path().strip_prefix("/v2/").unwrap_or_default();
        let (route, rest) = path.split_once('/').unwrap_or((path, ""));
        let mut response = match (route, rest) {
            ("keys", _) => routes::serve(self, member, &request).await,
            ("machines", "") => members::machines(member, &request).await,
            ("members", _) => members::serve(member, &request, rest).await,
            ("stats", "store" | "self" | "leader") => match allowed(&request, &[Method::GET]) {
                Ok(()) if rest == "store" => json(StatusCode::OK, self.counters.json()),
                Ok(()) if rest == "self" => members::own_stats(member).await,
                Ok(()) => members::leader_stats(member),
                Err(refused) => refused,
            },
            ("auth", _) => auth::serve(member, &request, rest).await,
            _ => text(StatusCode::NOT_FOUND, "404 page not found\n"),
        };
        if matches!(route, "auth" | "keys" | "members") {
            let cluster = format!("{:x}", member.position().cluster);
            set(&mut response, "x-etcd-cluster-id", cluster);
        }
        response
    }

    /// The response to a request that the member has refused before it was complete, for example for its size.
    #[must_use]
    pub fn refuse(refusal: Refusal) -> Response<Bytes> {
        let number = refusal.limit().unwrap_or(Number::InvalidForm);
        routes::failed(&Error::new(number, refusal.text, 0))
    }

    /// Deletes directories whose time to live has ended, and passes all changes to the waiting clients. Each
    /// member that serves this API must run this, with all permissions, and start it again when it returns.
    ///
    /// # Errors
    /// The member refused to begin the watch. A refused deletion is repeated, while the waiters get their changes.
    pub async fn expire_directories<M: Member>(&self, member: &M) -> Result<(), Refusal> {
        follow_changes(self, member).await
    }
}

pub(crate) fn set<B>(response: &mut Response<B>, name: &'static str, value: impl ToString) {
    let value = HeaderValue::try_from(value.to_string()).expect("a number is a valid header");
    response.headers_mut().insert(name, value);
}

pub(crate) fn respond<B>(status: StatusCode, content_type: &'static str, body: B) -> Response<B> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

pub(crate) fn text(status: StatusCode, body: impl Into<Bytes>) -> Response<Body> {
    respond(status, "text/plain; charset=utf-8", Body::Full(body.into()))
}

pub(crate) fn json(status: StatusCode, body: impl Into<Bytes>) -> Response<Body> {
    respond(status, "application/json", Body::Full(body.into()))
}

/// Refuses methods other than these.
pub(crate) fn allowed(request: &Request<Bytes>, methods: &[Method]) -> Result<(), Response<Body>> {
    if methods.contains(request.method()) {
        return Ok(());
    }
    let mut refused = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    let methods: Vec<&str> = methods.iter().map(Method::as_str).collect();
    set(&mut refused, "allow", methods.join(","));
    Err(refused)
}
