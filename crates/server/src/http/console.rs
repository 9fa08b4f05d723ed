//! `/console/`: a web page that shows the cluster. Its scripts call the JSON gateway with the rights of the
//! user, who logs in with a password or a client certificate.

mod files;

use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderName, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
    X_FRAME_OPTIONS,
};
use http::request::Parts;
use http::{Extensions, HeaderMap, HeaderValue, Method, Response, StatusCode};

use super::{gateway, moved, not_found, only_get, respond};
use crate::grpc::Body;
use crate::services::{GrpcServer, survey_members};
use crate::transport::access;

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
/// certificate.
///
/// A page of another origin cannot borrow the browser's certificate in this way: the CORS headers never allow
/// this header, whatever `--cors` says.
pub(super) fn is_call(headers: &HeaderMap) -> bool {
    headers.contains_key("etcd-rs-console")
}

/// The user that the client certificate names, if authentication is enabled and that user exists.
///
/// The browser must confirm that the page is the member's own; scripts cannot set `Sec-Fetch-Site`. A request that
/// has passed a proxy has the certificate of the proxy, not the user's certificate.
pub(super) fn certificate_user<'a>(
    server: &GrpcServer,
    headers: &HeaderMap,
    extensions: &'a Extensions,
) -> Option<&'a str> {
    let name = server.certificate_user(extensions)?;
    let is_own_page = headers.get("sec-fetch-site").is_some_and(|site| site == "same-origin");
    let is_direct = access::is_direct(headers);
    let rules = server.member.users.rules();
    (is_own_page && is_direct && rules.enabled() && rules.user(name).is_some()).then_some(&**name)
}

/// Returns the name of the requested file; it is empty for the page itself, and `None` if the path is not one
/// of the console.
pub(super) fn name(path: &str) -> Option<&str> {
    let name = path.strip_prefix("/console")?;
    (name.is_empty() || name.starts_with('/')).then_some(name)
}

/// Serves a file of the console. `name` begins with a slash or is empty.
pub(super) async fn serve(server: &GrpcServer, mut head: Parts, name: &str) -> Response<Body> {
    if !matches!(head.method, Method::GET | Method::HEAD) {
        return only_get();
    }
    let mut response = match name {
        // The links in the page are relative to the directory.
        "" => return moved(HeaderValue::from_static("/console/")),
        "/settings.json" => {
            let user = certificate_user(server, &head.headers, &head.extensions).unwrap_or_default();
            let settings = serde_json::json!({ "write": server.config.console_write, "user": user });
            respond(StatusCode::OK, "application/json", format!("{settings}\n"))
        }
        "/members.json" => {
            let uses_certificate =
                is_call(&head.headers) && certificate_user(server, &head.headers, &head.extensions).is_some();
            gateway::convert_headers(&mut head, uses_certificate);
            match survey_members(server, &head).await {
                Ok(survey) => respond(StatusCode::OK, "application/json", format!("{survey}\n")),
                Err(failure) => gateway::failed(&failure),
            }
        }
        "/" => file("index.html"),
        name => file(name.trim_start_matches('/')),
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn file(name: &str) -> Response<Body> {
    match files::file(name) {
        Some(file) => respond(StatusCode::OK, file.content_type, file.body),
        None => not_found(),
    }
}
