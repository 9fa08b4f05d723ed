//! Checks the origin and the host of plain HTTP requests on the client port. gRPC requests do not come from
//! browsers.
//!
//! CORS headers tell a browser whether a page of another origin may read the responses (`--cors`). With DNS
//! rebinding (CVE-2018-5702), an attacker's page resolves its own name to this server, so it has the same
//! origin, but the `Host` header contains that name. `--host-whitelist` lists the accepted hosts.

use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, HOST, ORIGIN,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Request};

use super::Encrypted;

/// Matches every origin or host.
const ANY: &str = "*";

/// The values of `--cors` and `--host-whitelist`.
#[derive(Debug)]
pub(crate) struct Access {
    origins: Vec<String>,
    hosts: Vec<String>,
}

impl Access {
    pub(crate) fn new(origins: &[String], hosts: &[String]) -> Self {
        Self { origins: origins.to_vec(), hosts: hosts.to_vec() }
    }

    /// Returns the host of the request if it is not accepted.
    pub(crate) fn unknown_host<B>(&self, request: &Request<B>) -> Option<String> {
        if self.hosts.is_empty() || holds(&self.hosts, ANY) {
            return None;
        }
        let host = host(request);
        (!holds(&self.hosts, &host)).then_some(host)
    }

    /// Whether the request comes from a page that is neither the member's own nor named in `--cors`.
    pub(crate) fn is_foreign(&self, head: &Parts) -> bool {
        let Some(origin) = head.headers.get(ORIGIN) else { return false };
        let (origin, is_plain) =
            (origin.to_str().unwrap_or_default(), head.extensions.get::<Encrypted>().is_none());
        let host =
            origin.strip_prefix("https://").or_else(|| origin.strip_prefix("http://").filter(|_| is_plain));
        let is_own = host.zip(head.headers.get(HOST)).is_some_and(|(host, own)| own == host);
        !is_own && !holds(&self.origins, origin)
    }

    pub(crate) fn allows_any_origin(&self) -> bool {
        holds(&self.origins, ANY)
    }

    /// Adds the CORS headers if the request's origin is allowed.
    pub(crate) fn allow(&self, origin: Option<&HeaderValue>, headers: &mut HeaderMap) {
        let origin = if self.allows_any_origin() {
            HeaderValue::from_static(ANY)
        } else {
            let known = |origin: &&HeaderValue| origin.to_str().is_ok_and(|text| holds(&self.origins, text));
            let Some(origin) = origin.filter(known) else { return };
            origin.clone()
        };
        let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
        let fields = HeaderValue::from_static("accept, content-type, authorization");
        headers.insert(ACCESS_CONTROL_ALLOW_METHODS, methods);
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, fields);
    }
}

fn holds(list: &[String], text: &str) -> bool {
    list.iter().any(|one| one == text)
}

/// The `Origin` header, which the browser sets to the origin of the page.
pub(crate) fn origin<B>(request: &Request<B>) -> Option<HeaderValue> {
    request.headers().get(ORIGIN).cloned()
}

/// Whether the request has none of the headers that proxies add.
pub(crate) fn is_direct(headers: &HeaderMap) -> bool {
    ["forwarded", "via", "x-forwarded-for", "x-real-ip"].iter().all(|header| !headers.contains_key(*header))
}

/// The requested host without its port.
fn host<B>(request: &Request<B>) -> String {
    let header = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    let host = header.or_else(|| request.uri().authority().map(|authority| authority.as_str()));
    let host = host.unwrap_or_default();
    match host.rsplit_once(':') {
        // Several colons without brackets are an IPv6 address without a port.
        Some((name, _)) if !name.contains(':') || name.ends_with(']') => {
            name.trim_start_matches('[').trim_end_matches(']').to_owned()
        }
        _ => host.to_owned(),
    }
}

/// The response to a request for a host that is not accepted.
pub(crate) fn refusal(host: &str) -> String {
    format!(
        "\netcd received your request, but the Host header was unrecognized.\n\n\
         To accept this host name, start the server with:\n\n\
         etcd --host-whitelist \"{host}\"\n\n\
         Requests for unknown hosts are refused to prevent DNS rebinding (CVE-2018-5702).\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(host: &str) -> Request<()> {
        Request::get("/version").header(HOST, host).body(()).unwrap()
    }

    fn list(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn hosts_are_matched_without_their_port() {
        for (hosts, host, unknown) in [
            (&["*"][..], "evil.example", None),
            (&[], "evil.example", None),
            (&["a.example", "::1"], "a.example", None),
            (&["a.example", "::1"], "a.example:2379", None),
            (&["a.example", "::1"], "[::1]:2379", None),
            (&["a.example"], "evil.example:2379", Some("evil.example")),
            (&["a.example"], "a.example.evil.example", Some("a.example.evil.example")),
            (&["a.example"], "", Some("")),
        ] {
            let found = Access::new(&[], &list(hosts)).unknown_host(&asked(host));
            assert_eq!(found.as_deref(), unknown, "{host:?} of {hosts:?}");
        }
    }

    #[test]
    fn cors_headers_are_sent_to_allowed_origins_only() {
        for (origins, origin, allowed) in [
            (&["*"][..], "http://evil.example", Some("*")),
            (&["http://a.example:80"], "http://a.example:80", Some("http://a.example:80")),
            (&["http://a.example:80"], "http://a.example", None),
            (&["http://a.example:80"], "", None),
        ] {
            let mut headers = HeaderMap::new();
            let origin = (!origin.is_empty()).then(|| HeaderValue::from_str(origin).unwrap());
            Access::new(&list(origins), &[]).allow(origin.as_ref(), &mut headers);
            let told = headers.get(ACCESS_CONTROL_ALLOW_ORIGIN).map(|origin| origin.to_str().unwrap());
            assert_eq!(told, allowed, "{origin:?} of {origins:?}");
            assert_eq!(headers.len(), if allowed.is_some() { 3 } else { 0 });
        }
    }
}
