//! A client for large requests and responses. Unlike `wire`, it also decodes the text of an error.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use api::etcdserverpb as pb;
use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use prost::Message;
use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::messages::{self, DELETE, RANGE, STATUS, framed, unframed};

const WINDOW_BYTES: u32 = 1 << 30;
/// How the errors `DeadlineExceeded` and `Unavailable` begin.
const TRANSIENT: [&str; 2] = ["gRPC status 4:", "gRPC status 14:"];
const BACKOFF: Duration = Duration::from_millis(200);

/// One connection. Calls have no timeout.
#[derive(Debug)]
pub(crate) struct BulkClient {
    sender: SendRequest<Bytes>,
    address: SocketAddr,
    /// The token to send with each call.
    pub(crate) token: Option<String>,
}

impl BulkClient {
    /// Connects to a member.
    pub(crate) async fn connect(address: SocketAddr) -> Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let (sender, connection) = builder.handshake(socket).await?;
        tokio::spawn(connection);
        Ok(Self { sender, address, token: None })
    }

    /// Sends a framed request, and passes the pieces of the response to `take`.
    pub(crate) async fn send(&self, path: &str, message: Bytes, mut take: impl FnMut(&[u8])) -> Result<()> {
        let mut request = http::Request::post(format!("http://{}{path}", self.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        if let Some(token) = &self.token {
            request.headers_mut().insert("token", token.parse()?);
        }
        let (response, mut send) = self.sender.clone().ready().await?.send_request(request, false)?;
        send.send_data(message, true)?;
        let take = |piece: &[u8]| {
            take(piece);
            Ok(())
        };
        receive(response, take).await
    }

    /// Sends a framed request, and repeats it while it times out in the server. A refusal is an error.
    pub(crate) async fn insist(&self, path: &str, message: impl Into<Bytes>) -> Result<()> {
        let message = message.into();
        loop {
            match self.send(path, message.clone(), |_| ()).await {
                Err(error) if TRANSIENT.iter().any(|start| error.to_string().starts_with(start)) => {
                    sleep(BACKOFF).await;
                }
                result => return result,
            }
        }
    }

    /// Makes one call.
    pub(crate) async fn call<M: Message + Default>(&self, path: &str, request: &impl Message) -> Result<M> {
        let mut body = Vec::new();
        self.send(path, framed(request).into(), |piece| body.extend_from_slice(piece)).await?;
        unframed(&body)
    }

    /// The status of the member.
    pub(crate) async fn status(&self) -> Result<pb::StatusResponse> {
        self.call(STATUS, &pb::StatusRequest {}).await
    }

    /// The revision that the member has applied.
    pub(crate) async fn revision(&self) -> Result<i64> {
        Ok(self.status().await?.header.context("a status without a header")?.revision)
    }

    /// The number of keys with a prefix that the member has applied.
    pub(crate) async fn count(&self, prefix: &str) -> Result<u64> {
        let request = pb::RangeRequest { serializable: true, ..messages::count(prefix) };
        Ok(self.call::<pb::RangeResponse>(RANGE, &request).await?.count.try_into()?)
    }

    /// Deletes the keys with a prefix in one request.
    pub(crate) async fn delete(&self, prefix: &str) -> Result<()> {
        let pb::RangeRequest { key, range_end, .. } = messages::count(prefix);
        self.insist(DELETE, framed(&pb::DeleteRangeRequest { key, range_end, prev_kv: false })).await
    }
}

/// Passes the pieces of a response to `take`, and checks its gRPC status.
pub(crate) async fn receive(
    response: ResponseFuture,
    mut take: impl FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    let (head, mut body) = response.await?.into_parts();
    while let Some(data) = body.data().await.transpose()? {
        take(&data)?;
        body.flow_control().release_capacity(data.len())?;
    }
    let status = body.trailers().await?.unwrap_or(head.headers);
    let text = |name| status.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    match text("grpc-status") {
        "0" => Ok(()),
        code => bail!("gRPC status {code}: {}", text("grpc-message").replace("%20", " ")),
    }
}
