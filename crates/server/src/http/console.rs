//! `/console/`: a web page that shows the cluster. Its scripts call the JSON gateway with the rights of the
//! user, so there is nothing to protect here.

use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderName, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
    X_FRAME_OPTIONS,
};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};

use super::{moved, not_found, only_get, respond};
use crate::grpc::Body;

/// The page loads only its own files, and no text can become markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      require-trusted-types-for 'script'; trusted-types 'none'";

const HEADERS: [(HeaderName, &str); 5] = [
    (CONTENT_SECURITY_POLICY, POLICY),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (X_FRAME_OPTIONS, "DENY"),
    (REFERRER_POLICY, "no-referrer"),
    // The files of two versions do not fit together.
    (CACHE_CONTROL, "no-cache"),
];

/// Whether a request to the gateway is a call of the console, which may use a connection with a client
/// certificate. The name in the certificate gives such a call no rights.
///
/// A page of another origin cannot borrow the browser's certificate in this way: the CORS headers never allow
/// this header, whatever `--cors` says.
pub(super) fn is_call(headers: &HeaderMap) -> bool {
    headers.contains_key("etcd-rs-console")
}

/// Returns the name of the requested file; it is empty for the page itself, and `None` if the path is not one
/// of the console.
pub(super) fn name(path: &str) -> Option<&str> {
    let name = path.strip_prefix("/console")?;
    (name.is_empty() || name.starts_with('/')).then_some(name)
}

/// Serves a file of the console. `name` begins with a slash or is empty; `write` is whether the page offers
/// changes.
pub(super) fn serve(write: bool, method: &Method, name: &str) -> Response<Body> {
    if !matches!(*method, Method::GET | Method::HEAD) {
        return only_get();
    }
    let mut response = match name {
        // The links in the page are relative to the directory.
        "" => return moved(HeaderValue::from_static("/console/")),
        "/settings.json" => respond(StatusCode::OK, "application/json", format!("{{\"write\":{write}}}\n")),
        "/" => file("index.html"),
        name => file(name.trim_start_matches('/')),
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn file(name: &str) -> Response<Body> {
    match ::console::file(name) {
        Some(file) => respond(StatusCode::OK, file.content_type, file.body),
        None => not_found(),
    }
}
