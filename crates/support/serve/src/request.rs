//! What a port tells about a request. The types are extensions of the request.

use std::net::SocketAddr;
use std::sync::Arc;

use http::{Extensions, HeaderValue, Request};

/// Identifies a connection among all that share a [`MemoryLimit`](crate::MemoryLimit). The default stands for
/// no connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(u64);

impl ConnectionId {
    /// The id with this number. Ports count from 1.
    #[must_use]
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// The number of the connection, in the order of arrival.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }
}

/// Where a request came from. Every request has this extension.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Origin {
    /// The connection on which the request arrived.
    pub connection: ConnectionId,
    /// The address of the client; `None` unless the connection uses TCP.
    pub address: Option<SocketAddr>,
}

impl Origin {
    /// The origin of the requests on a connection.
    #[must_use]
    pub const fn new(connection: ConnectionId, address: Option<SocketAddr>) -> Self {
        Self { connection, address }
    }

    /// The origin of the request with these extensions, or the default if no port has received the request.
    #[must_use]
    pub fn of(extensions: &Extensions) -> Self {
        extensions.get().copied().unwrap_or_default()
    }
}

/// The common name in the client's certificate. It is an extension of the requests on its connection.
#[derive(Clone, Debug)]
pub struct CommonName(pub Arc<str>);

/// Like [`CommonName`], for the only URI in the certificate.
#[derive(Clone, Debug)]
pub struct CertificateUri(pub Arc<str>);

/// Marks a request that arrived over TLS. It is an extension of requests that are not gRPC calls.
#[derive(Clone, Copy, Debug)]
pub struct Encrypted;

/// Whether the request is a gRPC call: it uses HTTP/2, and its content type is `application/grpc`, which a
/// codec or parameters may follow.
pub fn is_grpc<B>(request: &Request<B>) -> bool {
    let content_type = request.headers().get(http::header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    request.version() == http::Version::HTTP_2
        && content_type
            .and_then(|value| value.strip_prefix(b"application/grpc"))
            .is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}
