//! Plain HTTP requests to the peer port of another member. They need neither ids nor a log.

use std::time::Duration;

use bytes::Bytes;
use http::response::Parts;
use http::{Method, Request};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::rt::TokioIo;
use raftlog::{Dial, Io};

use crate::config::url::Url;

/// The maximum size of a response. A list of members is far smaller.
const ANSWER_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Sends a request and reads the whole response, whatever its status.
pub(crate) async fn fetch(
    dial: &dyn Dial,
    url: &Url,
    method: Method,
    path: &str,
    body: Bytes,
    timeout: Duration,
) -> Result<(Parts, Bytes), String> {
    let (_, authority) = url.as_str().split_once("://").unwrap_or_default();
    let request = Request::builder().method(method).uri(path).header(http::header::HOST, authority);
    let request = request.body(Full::new(body)).map_err(|error| error.to_string())?;
    let answer = async {
        let io = dial.dial(url.to_string()).await.map_err(|error| error.to_string())?;
        exchange(TokioIo::new(io), request).await
    };
    match tokio::time::timeout(timeout, answer).await {
        Ok(answer) => answer,
        Err(_) => Err(format!("no response within {timeout:?}")),
    }
}

async fn exchange(io: TokioIo<Box<dyn Io>>, request: Request<Full<Bytes>>) -> Result<(Parts, Bytes), String> {
    let refused = |error: hyper::Error| error.to_string();
    let (mut requests, connection) = hyper::client::conn::http1::handshake(io).await.map_err(refused)?;
    let exchange = async {
        let response = requests.send_request(request).await.map_err(refused)?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await.map_err(|error| error.to_string())?;
        Ok((head, body.to_bytes()))
    };
    // The connection may end as soon as it has delivered the response, so take the result from the exchange.
    let mut exchange = std::pin::pin!(exchange);
    tokio::select! {
        answer = &mut exchange => answer,
        _ = connection => exchange.await,
    }
}
