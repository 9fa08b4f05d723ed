//! Plain HTTP requests to the peer port of another member. They need neither ids nor a log.

use std::time::Duration;

use bytes::Bytes;
use http::response::Parts;
use http::{Method, Request, Response};
use raftlog::Dial;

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
    let request =
        Request::builder().method(method).uri(path).body(body).map_err(|error| error.to_string())?;
    let response = async {
        let io = dial.dial(url.to_string()).await?;
        serve::http1::exchange(io, url.authority(), request, ANSWER_BYTES_MAX).await
    };
    match tokio::time::timeout(timeout, response).await {
        Ok(response) => response.map(Response::into_parts).map_err(|error| error.to_string()),
        Err(_) => Err(format!("no response within {timeout:?}")),
    }
}
