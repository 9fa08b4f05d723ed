//! The origins of web pages, as `--cors` and the header `Origin` name them.

use http::{HeaderValue, Uri};

/// Matches every origin or host.
pub const ANY: &str = "*";

/// The origin of a page, in lower case and without the default port of its scheme.
#[derive(Debug, PartialEq, Eq)]
pub struct PageOrigin {
    pub scheme: String,
    pub host: String,
    port: Option<u16>,
}

impl PageOrigin {
    /// Parses `SCHEME://HOST` with an optional port and final slash.
    pub fn parse(text: &str) -> Option<Self> {
        let uri: Uri = text.to_ascii_lowercase().parse().ok()?;
        let scheme = uri.scheme_str()?;
        let host = uri.host()?;
        let port = uri.port_u16();
        let has_only_host = uri.authority()?.as_str() == host;
        if text.contains(['@', '?', '#', '*']) || uri.path() != "/" || (port.is_none() && !has_only_host) {
            return None;
        }
        let port = port.filter(|port| !matches!((scheme, port), ("http", 80) | ("https", 443)));
        Some(Self { scheme: scheme.to_owned(), host: host.trim_matches(['[', ']']).to_owned(), port })
    }

    /// The origin of a request. It is `None` for `null`, which sandboxed frames and local files send.
    pub fn of(header: &HeaderValue) -> Option<Self> {
        Self::parse(header.to_str().ok()?)
    }
}
