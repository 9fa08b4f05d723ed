//! Checks the origin and the host of plain HTTP requests on the client port. gRPC requests do not come from
//! browsers.
//!
//! A browser sends the requests of any page, and names the page in `Origin`. CORS headers would only hide the responses, so
//! a request is refused unless its page is the member's own or is named in `--cors`.
//!
//! With DNS rebinding (CVE-2018-5702), an attacker's page resolves its own name to this server, so its origin matches the
//! `Host` header. Without TLS, the member's own page therefore needs a host that no attacker resolves. A rebound `GET` has
//! no `Origin`; only `--host-whitelist` stops it.

use std::net::IpAddr;

use config::Config;
use config::page_origin::{ANY, PageOrigin};
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, HOST, ORIGIN,
    VARY,
};
use http::{HeaderMap, HeaderValue, Request};

use super::Encrypted;

/// The values of `--cors` and `--host-whitelist`.
#[derive(Debug)]
pub(crate) struct Access {
    /// `None` for all origins.
    origins: Option<Vec<PageOrigin>>,
    hosts: Vec<String>,
    /// The names that no attacker resolves: `localhost`, and the hosts of the advertised URLs.
    own_names: Vec<String>,
}

impl Access {
    pub(crate) fn new(config: &Config) -> Self {
        let parse = |text: &String| PageOrigin::parse(text);
        let origins = (!holds(&config.cors, ANY)).then(|| config.cors.iter().filter_map(parse).collect());
        let advertised = config.advertise_client_urls.iter().chain(&config.initial_advertise_peer_urls);
        let own_names = advertised.filter_map(parse).map(|url| url.host).chain(["localhost".to_owned()]);
        Self { origins, hosts: config.host_whitelist.clone(), own_names: own_names.collect() }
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
    pub(crate) fn is_foreign<B>(&self, request: &Request<B>) -> bool {
        let (Some(origin), Some(named)) = (request.headers().get(ORIGIN), &self.origins) else {
            return false;
        };
        // Scripts cannot set this header. Browsers send it only to HTTPS and loopback, so never to a rebound name.
        if request.headers().get("sec-fetch-site").is_some_and(|site| site == "same-origin") {
            return false;
        }
        !PageOrigin::of(origin).is_some_and(|origin| named.contains(&origin) || self.is_own(&origin, request))
    }

    fn is_own<B>(&self, origin: &PageOrigin, request: &Request<B>) -> bool {
        let is_trusted = if request.extensions().get::<Encrypted>().is_some() {
            origin.scheme == "https"
        } else {
            let is_safe = origin.host.parse::<IpAddr>().is_ok() || holds(&self.own_names, &origin.host);
            is_safe && matches!(&*origin.scheme, "http" | "https")
        };
        let requested = PageOrigin::parse(&format!("{}://{}", origin.scheme, authority(request)));
        is_trusted && requested.as_ref() == Some(origin)
    }

    /// Adds the CORS headers if `--cors` names the request's origin.
    pub(crate) fn allow(&self, origin: Option<&HeaderValue>, headers: &mut HeaderMap) {
        let origin = if let Some(named) = &self.origins {
            let is_named =
                |origin: &&HeaderValue| PageOrigin::of(origin).is_some_and(|page| named.contains(&page));
            let Some(origin) = origin.filter(is_named) else { return };
            headers.append(VARY, HeaderValue::from_static("Origin"));
            origin.clone()
        } else {
            HeaderValue::from_static(ANY)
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

/// The requested host and port, without the password that a URL may have before them.
fn authority<B>(request: &Request<B>) -> &str {
    let header = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    let authority = header.or_else(|| request.uri().authority().map(|authority| authority.as_str()));
    authority.and_then(|authority| authority.rsplit('@').next()).unwrap_or_default()
}

/// The requested host without its port.
fn host<B>(request: &Request<B>) -> String {
    let host = authority(request);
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
            (&["a.example"], "ann:secret@b.example:2379", Some("b.example")),
        ] {
            let config = Config { host_whitelist: list(hosts), ..Config::default() };
            let found = Access::new(&config).unknown_host(&asked(host));
            assert_eq!(found.as_deref(), unknown, "{host:?} of {hosts:?}");
        }
    }

    #[test]
    fn cors_headers_are_sent_to_allowed_origins_only() {
        for (origins, origin, allowed) in [
            (&["*"][..], "http://evil.example", Some("*")),
            (&["http://a.example:80"], "http://a.example:80", Some("http://a.example:80")),
            (&["http://a.example:80"], "http://a.example", Some("http://a.example")),
            (&["http://a.example:81"], "http://a.example", None),
            (&[], "http://a.example", None),
            (&["http://a.example:80"], "", None),
        ] {
            let mut headers = HeaderMap::new();
            let origin = (!origin.is_empty()).then(|| HeaderValue::from_str(origin).unwrap());
            Access::new(&Config { cors: list(origins), ..Config::default() })
                .allow(origin.as_ref(), &mut headers);
            let told = headers.get(ACCESS_CONTROL_ALLOW_ORIGIN).map(|origin| origin.to_str().unwrap());
            assert_eq!(told, allowed, "{origin:?} of {origins:?}");
            assert_eq!(headers.is_empty(), allowed.is_none());
        }
    }

    #[test]
    fn only_the_own_page_and_named_origins_are_not_foreign() {
        let access = Access::new(&Config {
            cors: list(&["https://Admin.example/", "chrome-extension://abc"]),
            advertise_client_urls: list(&["http://node1.example:2379"]),
            ..Config::default()
        });
        // The origin, the host, and whether the page is foreign without and with TLS.
        for (origin, host, expected) in [
            ("http://localhost:2379", "localhost:2379", [false, true]),
            ("http://10.0.0.1:2379", "10.0.0.1:2379", [false, true]),
            ("http://10.0.0.1", "10.0.0.1:80", [false, true]),
            ("http://[fd00::1]:2379", "[fd00::1]:2379", [false, true]),
            ("http://node1.example:8080", "Node1.example:8080", [false, true]),
            ("https://10.0.0.1:2379", "10.0.0.1:2379", [false, false]),
            ("https://balancer.example", "balancer.example", [true, false]),
            ("https://admin.example", "any.example", [false, false]),
            ("chrome-extension://abc", "any.example", [false, false]),
            ("http://rebound.example:2379", "rebound.example:2379", [true, true]),
            ("http://10.0.0.1.rebound.example", "10.0.0.1.rebound.example", [true, true]),
            ("http://localhost:3000", "localhost:2379", [true, true]),
            ("http://10.0.0.2:2379", "10.0.0.1:2379", [true, true]),
            ("http://admin.example", "10.0.0.1:2379", [true, true]),
            ("https://admin.example:8443", "10.0.0.1:2379", [true, true]),
            ("https://admin.example:99999", "10.0.0.1:2379", [true, true]),
            ("null", "10.0.0.1:2379", [true, true]),
            ("", "", [true, true]),
        ] {
            let by_header = Request::get("/").header(HOST, host);
            // HTTP/2 has no `Host` header.
            let by_uri =
                Request::get(if host.is_empty() { "/".to_owned() } else { format!("http://{host}/") });
            for request in [by_header, by_uri] {
                let mut request = request.header(ORIGIN, origin).body(()).unwrap();
                let plain = access.is_foreign(&request);
                request.extensions_mut().insert(Encrypted);
                assert_eq!([plain, access.is_foreign(&request)], expected, "{origin} at {host}");
            }
        }
        for (site, expected) in [("same-origin", false), ("same-site", true), ("cross-site", true)] {
            let proxied =
                Request::get("/").header(HOST, "10.0.0.1:2379").header(ORIGIN, "https://proxy.example");
            assert_eq!(
                access.is_foreign(&proxied.header("sec-fetch-site", site).body(()).unwrap()),
                expected
            );
        }
        assert!(!access.is_foreign(&asked("rebound.example")));
    }
}
