//! Plain HTTP requests to the peer port of another member. They need neither ids nor a log.

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use config::url::Url;
use http::response::Parts;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::rt::{TokioExecutor, TokioIo};
use raftlog::Dial;

/// The maximum size of a response. A list of members is far smaller.
const ANSWER_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The read timeout of etcd's peer connections.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a request and reads the whole response, whatever its status.
///
/// The peer port of etcd speaks only HTTP/1, and a proxy for gRPC may speak only HTTP/2, so both are tried. Each of these
/// requests may arrive twice.
///
/// The host must accept within `timeout`. A busy one then has at least [`BUSY_TIMEOUT`] for the handshake and the response.
pub(crate) async fn fetch(
    dial: &dyn Dial,
    url: &Url,
    method: Method,
    path: &str,
    body: Bytes,
    timeout: Duration,
) -> Result<(Parts, Bytes), String> {
    let request =
        Request::builder().method(method).uri(path).body(body).map_err(|error| error.to_string())?;
    let response = async {
        let io = dial.dial_within(url.to_string(), timeout).await?;
        match serve::http1::exchange(io, url.authority(), request.clone(), ANSWER_BYTES_MAX).await {
            Err(error) => Box::pin(fetch_by_http2(dial, url, request)).await.map_err(|_| error),
            response => response,
        }
    };
    let timeout = timeout.max(BUSY_TIMEOUT);
    match tokio::time::timeout(timeout, response).await {
        Ok(response) => response.map(Response::into_parts).map_err(|error| error.to_string()),
        Err(_) => Err(format!("no handshake or no response within {timeout:?}")),
    }
}

async fn fetch_by_http2(
    dial: &dyn Dial,
    url: &Url,
    mut request: Request<Bytes>,
) -> Result<Response<Bytes>, Box<dyn Error + Send + Sync>> {
    *request.uri_mut() = format!("{url}{}", request.uri()).parse()?;
    let io = TokioIo::new(dial.dial(url.to_string()).await?);
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await?;
    // The task ends when the sender is dropped.
    tokio::spawn(connection);
    let (head, body) = sender.send_request(request.map(Full::new)).await?.into_parts();
    Ok(Response::from_parts(head, Limited::new(body, ANSWER_BYTES_MAX).collect().await?.to_bytes()))
}

#[cfg(test)]
mod tests {
    use hyper::server::conn::http2::Builder;
    use hyper::service::service_fn;

    use super::*;

    /// Regression: new members never found each other if a TLS handshake took a second.
    #[tokio::test]
    async fn a_host_that_has_accepted_has_more_time_for_its_handshake() {
        const TIMEOUT: Duration = Duration::from_millis(250);
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = Url::parse(&format!("https://{}", listener.local_addr().unwrap())).unwrap();
        let dialers: [&dyn Dial; 2] = [
            &crate::transport::dial::Dialler::default(),
            &raftlog::Tls::new(tls::Settings::default()).unwrap(),
        ];
        for dial in dialers {
            let fetched = fetch(dial, &url, Method::GET, "/members", Bytes::new(), TIMEOUT);
            tokio::time::timeout(3 * TIMEOUT, fetched).await.expect_err("it still waits");
        }
    }

    /// Regression: no cluster formed behind nginx's `grpc_pass`.
    #[tokio::test]
    async fn a_port_that_speaks_only_http2_gets_the_request() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = Url::parse(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let echo = service_fn(async |request: Request<hyper::body::Incoming>| {
                    Response::builder().header("path", request.uri().path()).body(request.into_body())
                });
                tokio::spawn(Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), echo));
            }
        });
        let fetched =
            fetch(&raftlog::Tcp, &url, Method::POST, "/members", "x".into(), Duration::from_secs(60));
        let (head, body) = fetched.await.unwrap();
        assert!(head.headers["path"] == "/members" && body == "x");
    }
}
