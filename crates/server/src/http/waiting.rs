//! The HTTP endpoints of a member whose log is not open yet: it is alive, but not ready.

use http::{Request, Response, StatusCode};

use super::{checks, health, not_found, text};
use crate::grpc::Body;

/// Handles a request on a port for metrics and health checks only.
pub(crate) async fn serve_waiting<B>(request: Request<B>) -> Response<Body> {
    let path = request.uri().path();
    match path {
        "/health" if health::is_serializable(request.uri().query().unwrap_or_default()) => health::answer(""),
        "/health" => health::answer("RAFT NO LEADER"),
        _ if !checks::is_known(path) && path != "/metrics" => not_found(),
        _ if path.starts_with("/livez") => text(StatusCode::OK, "ok\n"),
        _ => text(
            StatusCode::SERVICE_UNAVAILABLE,
            "the member is opening its files, or waiting for other members to form the cluster\n",
        ),
    }
}
