//! `GET` requests to the ports of etcd, and a trial handshake with the server's own listener.

use std::time::Duration;

use tls::{Acceptor, Connector, Settings, Side};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(6);
const PAGE_BYTES_MAX: usize = 16 << 20;

#[derive(Debug)]
pub(super) enum FetchError {
    /// Nothing accepts the connection.
    Unreachable(String),
    /// The handshake or the request has failed.
    Rejected(String),
}

impl FetchError {
    pub(super) fn text(&self) -> &str {
        let (Self::Unreachable(text) | Self::Rejected(text)) = self;
        text
    }
}

/// Returns the body, whatever the status. `tls` applies to `https://`.
pub(super) async fn get(url: &str, path: &str, tls: &Settings) -> Result<String, FetchError> {
    let (scheme, host) = url.trim_end_matches('/').split_once("://").unwrap_or(("http", url));
    let connected = timeout(TIMEOUT, net::connect_to_peer(host))
        .await
        .unwrap_or(Err(std::io::ErrorKind::TimedOut.into()));
    let stream = connected.map_err(|error| FetchError::Unreachable(ctl::go::os_error(&error)))?;
    let exchange = async {
        let request = http::Request::get(path).body(Vec::new().into())?;
        let response = match scheme {
            "https" => {
                let stream = Box::new(Connector::http1(tls.clone())?.connect(net::host(host), stream).await?);
                serve::http1::exchange(stream, host, request, PAGE_BYTES_MAX).await?
            }
            _ => serve::http1::exchange(stream, host, request, PAGE_BYTES_MAX).await?,
        };
        Ok::<_, Box<dyn std::error::Error>>(String::from_utf8_lossy(response.body()).into_owned())
    };
    match timeout(TIMEOUT, exchange).await {
        Ok(result) => result.map_err(|error| FetchError::Rejected(error.to_string())),
        Err(_) => Err(FetchError::Unreachable("no response".to_owned())),
    }
}

/// Why a listener of etcd-rs with these settings would reject a client. Files that cannot be loaded are another finding.
pub(super) async fn rejection(listener: &Settings, side: Side, client: &Settings) -> Option<String> {
    let acceptor = Acceptor::new(listener.clone(), side).ok()?;
    let connector = Connector::new(Settings { insecure_skip_verify: true, ..client.clone() }).ok()?;
    let (near, far) = tokio::io::duplex(1 << 16);
    let (accepted, _client) =
        Box::pin(async { tokio::join!(acceptor.accept(far, None), connector.connect("localhost", near)) })
            .await;
    accepted.is_none().then(|| acceptor.rejections().1)
}
