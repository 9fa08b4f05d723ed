//! A client for single requests over HTTP/1. The caller sets the timeout.

use std::io;

use bytes::Bytes;
use http::header::HOST;
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1::Builder;
use hyper_util::rt::TokioIo;
use tls::Connector;
use tokio::io::{AsyncRead, AsyncWrite};

/// Sends a request to `HOST:PORT`, with TLS if there is a connector, and reads the whole response.
///
/// # Errors
/// The connection fails, or the response is not HTTP. A status is no error.
pub async fn fetch(
    address: &str,
    connector: Option<&Connector>,
    request: Request<Bytes>,
) -> io::Result<Response<Bytes>> {
    let stream = net::connect(address).await?;
    let Some(connector) = connector else { return exchange(stream, address, request, usize::MAX).await };
    let stream = Box::new(connector.connect(net::host(address), stream).await?);
    exchange(stream, address, request, usize::MAX).await
}

/// The page `/metrics` of a server; see [`fetch`].
///
/// # Errors
/// The request fails, or its status is not a success.
pub async fn metrics(address: &str, connector: Option<&Connector>) -> io::Result<String> {
    let request = Request::get("/metrics").body(Bytes::new()).map_err(io::Error::other)?;
    let response = fetch(address, connector, request).await?;
    if !response.status().is_success() {
        return Err(io::Error::other(format!("status {}", response.status())));
    }
    Ok(String::from_utf8_lossy(response.body()).into_owned())
}

/// Like [`fetch`], on an open connection to `host`.
///
/// # Errors
/// As [`fetch`], or the body of the response has more than `bytes_max` bytes.
pub async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    host: &str,
    mut request: Request<Bytes>,
    bytes_max: usize,
) -> io::Result<Response<Bytes>> {
    request.headers_mut().insert(HOST, HeaderValue::from_str(host).map_err(io::Error::other)?);
    let handshake = Builder::new().title_case_headers(true).handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(convert)?;
    let mut response = std::pin::pin!(async {
        let (head, body) = sender.send_request(request.map(Full::new)).await.map_err(convert)?.into_parts();
        let body = Limited::new(body, bytes_max).collect().await.map_err(io::Error::other)?;
        Ok(Response::from_parts(head, body.to_bytes()))
    });
    // The connection makes progress only while it is polled, and may end as soon as it has delivered the response.
    tokio::select! {
        biased;
        response = &mut response => response,
        _ = connection => response.await,
    }
}

/// hyper's text lacks the cause, such as an alert of TLS.
fn convert(error: hyper::Error) -> io::Error {
    match std::error::Error::source(&error) {
        Some(cause) => io::Error::other(format!("{error}: {cause}")),
        None => io::Error::other(error),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn a_response_must_be_complete_and_within_the_limit() {
        for (response, is_valid) in [
            ("HTTP/1.0 404 Not Found\r\n\r\nabc", true),
            ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n", true),
            ("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nab", false),
            ("HTTP/1.0 200 OK\r\n\r\nabcd", false),
            ("abc", false),
            ("", false),
        ] {
            let (ours, mut theirs) = tokio::io::duplex(1024);
            let server = async move {
                let mut request = [0; 29];
                theirs.read_exact(&mut request).await.unwrap();
                assert_eq!(&request, b"GET / HTTP/1.1\r\nHost: a:1\r\n\r\n");
                theirs.write_all(response.as_bytes()).await.unwrap();
            };
            let (read, ()) = tokio::join!(exchange(ours, "a:1", Request::default(), 3), server);
            assert_eq!(read.ok().map(Response::into_body), is_valid.then(|| "abc".into()), "{response}");
        }
    }
}
