//! The URLs of members and listeners, in etcd's forms: `http://host:port`, `https://host:port`,
//! `unix:///path`, `unixs:///path`.
//!
//! A URL keeps its text, except that the scheme is converted to lower case. Member IDs are hashes of these
//! texts, so all members must use the same text.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::path::PathBuf;

use crate::error::{Error, Result};

const NO_CREDENTIALS: &str = "a URL must not contain a user or a password";

/// The scheme of a URL: whether it uses TLS, and TCP or a Unix socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scheme {
    /// TCP without TLS.
    Http,
    /// TCP with TLS.
    Https,
    /// A Unix socket without TLS.
    Unix,
    /// A Unix socket with TLS.
    Unixs,
}

impl Scheme {
    /// Whether the connection uses TLS.
    pub fn is_tls(self) -> bool {
        matches!(self, Self::Https | Self::Unixs)
    }

    /// Whether the address is a Unix socket.
    pub fn is_unix(self) -> bool {
        matches!(self, Self::Unix | Self::Unixs)
    }
}

/// The address of a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

/// The URL of a listener or member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    text: String,
    scheme: Scheme,
    host: String,
    /// 0 for Unix sockets.
    port: u16,
    /// The path of a Unix socket: everything after the scheme and `//`.
    path: String,
}

impl Url {
    /// Parses a URL. The errors are the same as in etcd, but never quote credentials.
    pub fn parse(text: &str) -> Result<Self> {
        let text = text.trim();
        if credentials(text).is_some() {
            return Err(Error::config(NO_CREDENTIALS));
        }
        let (scheme, rest) = text.split_once(':').unwrap_or(("", text));
        let lower = scheme.to_ascii_lowercase();
        let scheme = match lower.as_str() {
            "http" => Scheme::Http,
            "https" => Scheme::Https,
            "unix" => Scheme::Unix,
            "unixs" => Scheme::Unixs,
            _ => {
                return Err(Error::Config(format!("URL scheme must be http, https, unix, or unixs: {text}")));
            }
        };
        let printed = format!("{lower}:{rest}");
        if scheme.is_unix() {
            let path = rest.strip_prefix("//").unwrap_or(rest).to_owned();
            return Ok(Self { text: printed, scheme, host: String::new(), port: 0, path });
        }
        let rest = rest.strip_prefix("//").unwrap_or_default();
        let (authority, path) = rest.find('/').map_or((rest, ""), |slash| rest.split_at(slash));
        let (host, port) = split_host_port(authority).ok_or_else(|| {
            Error::Config(format!("URL address does not have the form \"host:port\": {text}"))
        })?;
        let port = match port {
            "" => 0,
            port => port
                .parse()
                .map_err(|_| Error::Config(format!("parse {text:?}: invalid port \":{port}\" after host")))?,
        };
        if !path.is_empty() {
            return Err(Error::Config(format!("URL must not contain a path: {text}")));
        }
        Ok(Self { text: printed, scheme, host: host.to_owned(), port, path: String::new() })
    }

    /// Parses a list of URLs and sorts it.
    ///
    /// # Errors
    /// The error of the first invalid URL.
    pub fn parse_list<'a>(texts: impl IntoIterator<Item = &'a str>) -> Result<Vec<Self>> {
        let texts = Vec::from_iter(texts);
        let urls = texts.iter().copied().map(Self::parse).collect::<Result<Vec<_>>>();
        let mut urls = urls.map_err(|why| Error::Config(safe_error(&texts.join(","), why.to_string())))?;
        if urls.is_empty() {
            return Err(Error::config("no valid URLs given"));
        }
        urls.sort();
        Ok(urls)
    }

    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// Returns the host without brackets. It is empty for Unix sockets.
    pub fn host(&self) -> &str {
        &self.host
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// The text after the scheme: `HOST:PORT`, or the path of a Unix socket.
    pub fn authority(&self) -> &str {
        self.text.split_once("://").unwrap_or_default().1
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Checks that a listener can bind to the URL. The host must not be a name that needs DNS.
    pub(crate) fn check_bind(&self) -> Result<()> {
        self.address().map(drop)
    }

    /// Checks that the URL can be announced to clients and members. It must have a host.
    pub fn check_advertised(&self) -> Result<()> {
        if !self.scheme.is_unix() && self.host.is_empty() {
            return Err(Error::Config(format!("unexpected empty host ({self})")));
        }
        Ok(())
    }

    /// Returns the address for a listener. As in etcd, `localhost` means the IPv4 loopback address. For a
    /// Unix socket, the whole text after the scheme is the path.
    pub fn address(&self) -> Result<Address> {
        if self.scheme.is_unix() {
            return Ok(Address::Unix(PathBuf::from(&self.path)));
        }
        let ip = if self.host == "localhost" { "127.0.0.1" } else { &self.host };
        let ip: IpAddr =
            ip.parse().map_err(|_| Error::Config(format!("expected IP in URL for binding ({self})")))?;
        Ok(Address::Tcp(SocketAddr::new(ip, self.port)))
    }
}

/// Finds `USER:PASSWORD@` in a URL or a list of URLs, which may be malformed. A password may have any character, so the
/// range extends to the last `@`.
fn credentials(text: &str) -> Option<Range<usize>> {
    let (before, _) = text.rsplit_once('@')?;
    // The path of a socket may have an `@`.
    if (before.contains("unix:") || before.contains("unixs:")) && !before.contains("http") {
        return None;
    }
    let is_without_scheme = || before.split('@').next().is_some_and(|user| user.contains(':'));
    let start = before.find("://").map(|scheme| scheme + 3).or_else(|| is_without_scheme().then_some(0))?;
    Some(start..before.len() + 1)
}

/// Returns a URL, or a list of URLs, with `replacement` in place of `USER:PASSWORD@`.
pub fn replace_credentials(text: &str, replacement: &str) -> String {
    let mut replaced = text.to_owned();
    if let Some(range) = credentials(text) {
        replaced.replace_range(range, replacement);
    }
    replaced
}

/// Returns `why` a text with URLs is invalid, unless that error could quote a part of a password.
pub fn safe_error(text: &str, why: String) -> String {
    if credentials(text).is_some() { NO_CREDENTIALS.to_owned() } else { why }
}

/// Splits `host:port`. An IPv6 host is in brackets.
fn split_host_port(authority: &str) -> Option<(&str, &str)> {
    if let Some(bracketed) = authority.strip_prefix('[') {
        let (host, rest) = bracketed.split_once(']')?;
        return Some((host, rest.strip_prefix(':')?));
    }
    let (host, port) = authority.rsplit_once(':')?;
    (!host.contains(':')).then_some((host, port))
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(text: &str) -> String {
        Url::parse(text).unwrap_err().to_string()
    }

    #[test]
    fn urls_keep_their_text_except_for_the_scheme() {
        let url = Url::parse(" HTTPS://Node-1.Example:2380 ").unwrap();
        assert_eq!(url.to_string(), "https://Node-1.Example:2380");
        assert_eq!((url.scheme(), url.host(), url.port()), (Scheme::Https, "Node-1.Example", 2380));
        assert_eq!(Url::parse("http://[::1]:1").unwrap().host(), "::1");
    }

    #[test]
    fn invalid_urls_are_refused_with_etcds_errors() {
        assert_eq!(refused("nonsense"), "URL scheme must be http, https, unix, or unixs: nonsense");
        assert_eq!(refused("ftp://a:1"), "URL scheme must be http, https, unix, or unixs: ftp://a:1");
        assert_eq!(refused(""), "URL scheme must be http, https, unix, or unixs: ");
        assert_eq!(refused("http://a"), "URL address does not have the form \"host:port\": http://a");
        assert_eq!(refused("http://::1:2"), "URL address does not have the form \"host:port\": http://::1:2");
        assert_eq!(refused("http://a:1/"), "URL must not contain a path: http://a:1/");
        assert_eq!(refused("http://a:x"), "parse \"http://a:x\": invalid port \":x\" after host");
        assert_eq!(Url::parse_list([]).unwrap_err().to_string(), "no valid URLs given");
    }

    #[test]
    fn lists_are_sorted() {
        let urls = Url::parse_list(["http://b:1", "http://a:1"]).unwrap();
        assert_eq!(urls.iter().map(Url::as_str).collect::<Vec<_>>(), ["http://a:1", "http://b:1"]);
    }

    #[test]
    fn listeners_accept_only_addresses_and_localhost() {
        let address = |text: &str| Url::parse(text).unwrap().address().map_err(|error| error.to_string());
        assert_eq!(address("http://localhost:1"), Ok(Address::Tcp(([127, 0, 0, 1], 1).into())));
        assert_eq!(address("unix://localhost:1"), Ok(Address::Unix("localhost:1".into())));
        assert_eq!(address("unixs:///run/etcd.sock"), Ok(Address::Unix("/run/etcd.sock".into())));
        assert_eq!(address("unix:/run/etcd.sock"), Ok(Address::Unix("/run/etcd.sock".into())));
        assert_eq!(
            address("http://example.org:1"),
            Err("expected IP in URL for binding (http://example.org:1)".to_owned())
        );
        assert_eq!(
            Url::parse("http://:1").unwrap().check_advertised().map_err(|error| error.to_string()),
            Err("unexpected empty host (http://:1)".to_owned())
        );
    }
}
