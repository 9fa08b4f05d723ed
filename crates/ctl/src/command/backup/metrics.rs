//! Serves the metrics and the readiness of `backup run` over HTTP.

use std::future::ready;
use std::sync::Arc;

use backup::Monitor;
use http::header::{CONNECTION, CONTENT_TYPE};
use http::{Method, Request, Response, StatusCode};
use serve::{MemoryLimit, TcpSource};
use tokio::net::TcpListener;
use tokio::sync::watch;

/// Serves until the future is dropped.
pub(super) async fn serve(listener: TcpListener, monitor: Arc<Monitor>) {
    let respond = move |request: Request<_>| {
        let (status, body) = match (request.method(), request.uri().path()) {
            (&Method::GET, "/metrics") => (StatusCode::OK, monitor.metrics()),
            (&Method::GET, "/readyz") if monitor.has_saved() => (StatusCode::OK, "ok\n".to_owned()),
            (&Method::GET, "/readyz") => {
                (StatusCode::SERVICE_UNAVAILABLE, "nothing is saved yet\n".to_owned())
            }
            _ => (StatusCode::NOT_FOUND, "only GET /metrics and /readyz are served\n".to_owned()),
        };
        let response = Response::builder().status(status).header(CONTENT_TYPE, "text/plain; version=0.0.4");
        ready(response.header(CONNECTION, "close").body(body).expect("the headers are valid"))
    };
    let (_running, stopping) = watch::channel(false);
    serve::metrics(TcpSource::new(listener, None), MemoryLimit::default(), respond, stopping).await;
}
