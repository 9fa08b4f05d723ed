//! `/debug/pprof`: CPU profiles of this member, for `go tool pprof` and continuous profilers.

use http::header::CONTENT_DISPOSITION;
use http::{HeaderValue, Response, StatusCode};
use profile::http::Answer;
pub(super) use profile::http::name;

use super::{not_found, respond, text};
use crate::grpc::{Body, blocking};

/// Serves a profile or the index. If the client leaves, its profile ends.
pub(super) async fn serve(name: &str, query: &str) -> Response<Body> {
    let (profile, duration) = match profile::http::answer(name, query) {
        None => return not_found(),
        Some(Answer::Text(status, text)) => return say(status, text),
        Some(Answer::Record(profile, duration)) => (profile, duration),
    };
    tokio::time::sleep(duration).await;
    match blocking(host::Host::REAL, move || profile.finish()).await {
        Ok(profile) => {
            let mut response = respond(StatusCode::OK, "application/octet-stream", profile);
            let name = HeaderValue::from_static("attachment; filename=\"profile\"");
            response.headers_mut().insert(CONTENT_DISPOSITION, name);
            response
        }
        Err(failure) => say(503, format!("{}\n", failure.text)),
    }
}

fn say(status: u16, body: String) -> Response<Body> {
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = text(status, body);
    if status != StatusCode::OK {
        response.headers_mut().insert("x-go-pprof", HeaderValue::from_static("1"));
    }
    response
}
