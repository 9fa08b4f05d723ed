//! The routes `/v2/keys/...`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::StreamExt as _;
use http::{Method, Request, Response, StatusCode};

use crate::accounts::{self, Wanted};
use crate::error::{Error, Number};
use crate::form::{Form, decode};
use crate::member::Member;
use crate::node::{Action, Event};
use crate::path::NodePath;
use crate::recent_changes::Interest;
use crate::request::{KeyRequest, Operation};
use crate::service::{Body, Service, allowed, json, respond, set};
use crate::stats::Counters;
use crate::view::get_node;
use crate::wait_permission::Permitted;
use crate::watch::watch;

const METHODS: [Method; 5] = [Method::HEAD, Method::GET, Method::PUT, Method::POST, Method::DELETE];
/// The depth of a path. The reads for a missing node grow with the square of its depth.
pub(crate) const LEVELS_MAX: usize = 256;

pub(crate) async fn serve<M: Member>(
    service: &Service,
    member: &M,
    request: &Request<Bytes>,
) -> Response<Body> {
    if let Err(refused) = allowed(request, &METHODS) {
        return refused;
    }
    let answered = match permitted(service, member, request).await {
        Ok((request, permitted)) => answer(service, member, request, permitted).await,
        Err(error) => Err(error),
    };
    answered.unwrap_or_else(|error| failed(&error).map(Body::Full))
}

pub(crate) fn failed(error: &Error) -> Response<Bytes> {
    let mut failed = respond(error.number.status(), "application/json", format!("{}\n", error.json()).into());
    set(&mut failed, "x-etcd-index", error.index);
    failed
}

/// Decodes a request, and checks that its client may make it.
async fn permitted<M: Member>(
    service: &Service,
    member: &M,
    request: &Request<Bytes>,
) -> Result<(KeyRequest, Permitted), Error> {
    let parsed = parse(request)?;
    // As in etcd, the permission for `/a` is not one for `/a/`.
    let slash = if request.uri().path().ends_with('/') { "/" } else { "" };
    let path = format!("{}{slash}", parsed.path.as_str());
    let wanted = Wanted {
        path: &path,
        recursive: parsed.recursive,
        is_write: ![Method::GET, Method::HEAD].contains(request.method()),
    };
    let account_changes = service.recent_changes.accounts.subscribe();
    let login =
        accounts::may_use(member, request.headers(), wanted).await?.ok_or_else(Error::unauthorized)?;
    Ok((parsed, Permitted { login, path, account_changes }))
}

/// Decodes a request to `/v2/keys`.
pub(crate) fn parse(request: &Request<Bytes>) -> Result<KeyRequest, Error> {
    let uri = request.uri();
    let form =
        Form::read(request.method(), request.headers(), uri.query().unwrap_or_default(), request.body())?;
    let path = uri.path().strip_prefix("/v2/keys").unwrap_or_default();
    let invalid = |cause| Error::new(Number::InvalidForm, cause, 0);
    let path = String::from_utf8(decode(path.as_bytes(), false).map_err(invalid)?);
    let path = path.map_err(|_| invalid("the path is not valid UTF-8".to_owned()))?;
    let path = NodePath::new(&path);
    // A POST creates a node below the path.
    let levels = path.levels() + usize::from(request.method() == Method::POST);
    if levels > LEVELS_MAX {
        let cause = format!("the path has {levels} levels, and the limit is {LEVELS_MAX}");
        return Err(Error::new(Number::TooDeep, cause, 0));
    }
    KeyRequest::new(request.method(), path, &form)
}

async fn answer<M: Member>(
    service: &Service,
    member: &M,
    request: KeyRequest,
    permitted: Permitted,
) -> Result<Response<Body>, Error> {
    let counters = &service.counters;
    let (index, mut response) = match request.operation {
        Operation::Watch { from, stream } => {
            let interest = Interest { path: request.path, recursive: request.recursive };
            let (index, events) =
                watch(member, Arc::clone(&service.recent_changes), permitted, interest, from).await?;
            let watching = Watching::new(Arc::clone(counters));
            let events = events.map(move |line| watching.pass(line));
            let events = if stream { events.boxed() } else { events.take(1).boxed() };
            (index, respond(StatusCode::OK, "application/json", Body::Stream(events)))
        }
        Operation::Get | Operation::QuorumGet => {
            let found = get_node(member, &request).await;
            counters.count(&request.operation, found.is_ok());
            let (index, line) = found?;
            (index, json(StatusCode::OK, line))
        }
        _ => {
            let written = service.write_queues.write(member, &request).await;
            counters.count(&request.operation, written.is_ok());
            let (index, event) = written?;
            (index, written_response(event, request.quiet))
        }
    };
    let position = member.position();
    set(&mut response, "x-etcd-index", index);
    set(&mut response, "x-raft-index", position.index);
    set(&mut response, "x-raft-term", position.term);
    Ok(response)
}

fn written_response(event: Event, quiet: bool) -> Response<Body> {
    let is_created =
        event.action == Action::Create || (event.action == Action::Set && event.prev_node.is_none());
    let status = if is_created { StatusCode::CREATED } else { StatusCode::OK };
    let is_deletion = matches!(event.action, Action::Delete | Action::CompareAndDelete);
    let event = if quiet && !is_deletion { Event { node: None, prev_node: None, ..event } } else { event };
    json(status, event.line())
}

/// Counts a watcher until it is dropped.
struct Watching(Arc<Counters>);

impl Watching {
    fn new(counters: Arc<Counters>) -> Self {
        counters.watchers.fetch_add(1, Ordering::Relaxed);
        Self(counters)
    }

    /// Ties the counter to a stream that passes its lines through here.
    #[expect(clippy::unused_self, reason = "the closure that calls this must own the counter")]
    fn pass(&self, line: Bytes) -> Bytes {
        line
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        self.0.watchers.fetch_sub(1, Ordering::Relaxed);
    }
}
