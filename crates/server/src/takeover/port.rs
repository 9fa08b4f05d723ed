//! The ports of a parent, which are open only while no child runs.
//!
//! The peer port has the TLS settings of raft, so it admits the same callers. The metrics ports pass liveness probes. The
//! client ports let connections wait, because a refused client backs off.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use config::Config;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::status::{Answer, Status};
use crate::cluster::peer::TAKEOVER;
use crate::error::Result;
use crate::transport::listener::{Binding, Listener};
use crate::transport::security::Security;
use crate::transport::serve::{self, HEAD_TIMEOUT, MemoryLimit, Port};

/// A POST exchanges the [`Status`].
pub(super) const STATUS_PATH: &str = "/takeover";
/// A POST with the status and the offset as its query returns a piece of the source's file. The last piece is empty.
pub(super) const SOURCE_PATH: &str = "/takeover/source";
const PIECE_BYTES: usize = 2 << 20;
const STATUS_BYTES_MAX: usize = 64 << 10;
const CONNECTIONS_MAX: usize = 64;
const IDLE: Duration = Duration::from_secs(10);

/// What the parent hears of the other members.
#[derive(Debug)]
pub(super) enum Event {
    /// A request that has no status, such as a raft message from etcd.
    Touched,
    Told(Box<Status>),
    Answered {
        id: u64,
        asked: Arc<Status>,
        answer: Answer,
    },
    /// The members according to the child.
    Members(Vec<datadir::MemberRecord>),
}

/// What the parent shares with its tasks.
#[derive(Clone, Debug)]
pub(super) struct Shared {
    pub(super) status: watch::Receiver<Arc<Status>>,
    pub(super) events: mpsc::Sender<Event>,
    /// The complete file of the source, and its attempt.
    pub(super) offered: Arc<Mutex<Option<(u64, PathBuf)>>>,
}

/// Dropping this closes all ports soon, and [`close`](Self::close) waits for that.
#[derive(Debug, Default)]
pub(super) struct Ports {
    serving: JoinSet<()>,
    clients: Vec<Listener>,
    running: watch::Sender<bool>,
}

impl Ports {
    /// Opens the peer and metrics ports, unless they are open.
    pub(super) fn open(&mut self, config: &Config, security: &Security, shared: &Shared) -> Result<()> {
        if !self.serving.is_empty() {
            return Ok(());
        }
        let binding = binding(config);
        let memory = MemoryLimit::default();
        for listener in Listener::bind_all(&config.listen_peer_urls, security.peer.as_ref(), binding)? {
            let shared = shared.clone();
            let answer = move |request| answer(shared.clone(), request);
            let port = Port::peers(CONNECTIONS_MAX, IDLE, IDLE);
            self.serving.spawn(port.serve(listener, memory.clone(), answer, self.running.subscribe()));
        }
        for listener in Listener::bind_all(&config.listen_metrics_urls, security.client.as_ref(), binding)? {
            let stop = self.running.subscribe();
            self.serving.spawn(serve::metrics(listener, memory.clone(), crate::http::serve_waiting, stop));
        }
        Ok(())
    }

    pub(super) fn hold_clients(&mut self, config: &Config, security: &Security) -> Result<()> {
        for urls in [&config.listen_client_urls, &config.listen_client_http_urls] {
            self.clients.extend(Listener::bind_all(urls, security.client.as_ref(), binding(config))?);
        }
        Ok(())
    }

    pub(super) async fn close(&mut self) {
        self.clients.clear();
        self.serving.shutdown().await;
    }
}

const fn binding(config: &Config) -> Binding<'static> {
    Binding { reuse_port: config.socket_reuse_port, network: None }
}

async fn answer(shared: Shared, request: Request<Incoming>) -> Response<Full<Bytes>> {
    let (status, body) = match handle(&shared, request).await {
        Ok(body) => (StatusCode::OK, body),
        Err((status, text)) => (status, text.into()),
    };
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    // This header tells a member without data that etcd-rs has not bootstrapped a cluster here.
    response.headers_mut().insert(TAKEOVER, 0.into());
    response
}

async fn handle(
    shared: &Shared,
    request: Request<Incoming>,
) -> std::result::Result<Bytes, (StatusCode, &'static str)> {
    const UNAVAILABLE: (StatusCode, &str) = (StatusCode::SERVICE_UNAVAILABLE, "this member is starting\n");
    const INVALID: (StatusCode, &str) = (StatusCode::BAD_REQUEST, "error unmarshalling request\n");
    let (head, body) = request.into_parts();
    if head.headers.contains_key(http::header::ORIGIN) {
        return Err((StatusCode::FORBIDDEN, "the peer port serves no web pages\n"));
    }
    // If the queue is full, the event is lost like a message.
    let report = |event| drop(shared.events.try_send(event));
    if head.method != Method::POST || ![STATUS_PATH, SOURCE_PATH].contains(&head.uri.path()) {
        report(Event::Touched);
        return Err(UNAVAILABLE);
    }
    let body = tokio::time::timeout(HEAD_TIMEOUT, Limited::new(body, STATUS_BYTES_MAX).collect()).await;
    let body = body.map_err(|_| INVALID)?.map_err(|_| INVALID)?.to_bytes();
    let caller: Status = serde_json::from_slice(&body).map_err(|_| INVALID)?;
    let own = Arc::clone(&shared.status.borrow());
    if caller.cluster_id != own.cluster_id {
        return Err((StatusCode::PRECONDITION_FAILED, "cluster ID mismatch\n"));
    }
    if head.uri.path() == STATUS_PATH {
        report(Event::Told(Box::new(caller)));
        return Ok(serde_json::to_vec(&*own).expect("a status is plain data").into());
    }
    let offset: u64 = head.uri.query().and_then(|query| query.parse().ok()).ok_or(INVALID)?;
    let is_for_caller =
        |attempt| own.is_in(attempt) && caller.is_in(attempt) && own.members.contains(&caller.id);
    let (_, path) =
        shared.offered.lock().clone().filter(|(attempt, _)| is_for_caller(*attempt)).ok_or(UNAVAILABLE)?;
    let read = host::Host::REAL.blocking(move || {
        let mut piece = vec![0; PIECE_BYTES];
        let length = File::open(path)?.read_at(&mut piece, offset)?;
        piece.truncate(length);
        Ok::<_, std::io::Error>(piece)
    });
    read.await.ok().and_then(|piece| piece.ok()).map(Bytes::from).ok_or(UNAVAILABLE)
}

#[cfg(test)]
mod tests {
    use super::super::status::Stage;
    use super::*;

    #[tokio::test]
    async fn only_a_member_of_the_attempt_gets_the_data_and_no_page_gets_anything() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("peer");
        let source = dir.path().join("source");
        std::fs::write(&source, "secret").unwrap();
        let config =
            Config { listen_peer_urls: vec![format!("unix://{}", socket.display())], ..Config::default() };
        let own = Status {
            id: 1,
            cluster_id: 5,
            attempt: 7,
            members: [1, 2].into(),
            stage: Stage::Converting,
            ..Status::default()
        };
        let (_own, status) = watch::channel(Arc::new(own.clone()));
        let (events, mut heard) = mpsc::channel(16);
        let shared = Shared { status, events, offered: Arc::new(Mutex::new(Some((7, source)))) };
        let mut ports = Ports::default();
        ports.open(&config, &Security::prepare(&config).unwrap(), &shared).unwrap();
        let post = async |path: &str, header: &str, caller: Status| {
            let body = Bytes::from(serde_json::to_vec(&caller).unwrap());
            let request = Request::post(path).header(header, "http://page").body(body).unwrap();
            let stream = tokio::net::UnixStream::connect(&socket).await.unwrap();
            let response = ::serve::http1::exchange(stream, "peer", request, 1 << 10).await.unwrap();
            (response.status().as_u16(), response.into_body())
        };
        let peer = Status { id: 2, ..own };
        let source = "/takeover/source?2";
        assert_eq!(post(source, "other", peer.clone()).await, (200, "cret".into()));
        assert_eq!(post(source, "other", Status { id: 3, ..peer.clone() }).await.0, 503);
        assert_eq!(post(source, "other", Status { attempt: 8, ..peer.clone() }).await.0, 503);
        for path in [source, STATUS_PATH] {
            assert_eq!(post(path, "origin", peer.clone()).await.0, 403);
            assert_eq!(post(path, "other", Status { cluster_id: 6, ..peer.clone() }).await.0, 412);
        }
        heard.try_recv().unwrap_err();
        assert_eq!(post(STATUS_PATH, "other", peer).await.0, 200);
        assert!(matches!(heard.try_recv(), Ok(Event::Told(_))));
    }
}
