//! A connection that costs the server what one of etcd's Go client costs.
//!
//! gRPC for Go estimates the bandwidth-delay product: it answers data with a ping, unless a ping is already in flight.
//! So most responses and events wake the server a second time. The window of the connection starts small, and grows with
//! the estimate. The client's keepalive pings need an open stream and 30 s of silence, so they are left out.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use h2::client::{Connection, ResponseFuture, SendRequest};
use h2::{Ping, SendStream};
use prost::Message;
use tokio::net::TcpStream;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio_rustls::client::TlsStream;

use crate::bulk_client::receive;
use crate::messages::{WATCH, framed};
use crate::server::{Target, now};
use crate::streams::cut;

const FIRST_WINDOW: usize = 65_535;
/// With this window, the pings stop.
const WINDOW_MAX: usize = 16 << 20;
/// The Go client extends the window of a stream to the size of each message.
const STREAM_WINDOW: u32 = 1 << 30;

/// A connection with TLS. Dropping it closes the connection.
#[derive(Debug)]
pub(super) struct GoClient {
    sender: SendRequest<Bytes>,
    origin: String,
    /// Takes the size of each piece of received data.
    received: UnboundedSender<usize>,
    calls: Cell<u32>,
    tasks: RefCell<JoinSet<()>>,
}

impl GoClient {
    pub(super) async fn connect(target: &Target) -> Result<Self> {
        let socket = TcpStream::connect(target.address).await?;
        socket.set_nodelay(true)?;
        let socket = Box::pin(target.tls.as_ref().context("the member has no TLS")?.connect(socket)).await?;
        let mut builder = h2::client::Builder::new();
        let (sender, connection) =
            Box::pin(builder.initial_window_size(STREAM_WINDOW).handshake(socket)).await?;
        let (received, pieces) = unbounded_channel();
        let mut tasks = JoinSet::new();
        tasks.spawn(async {
            // The calls report a failure of the connection.
            drive(connection, pieces).await;
        });
        Ok(Self {
            sender,
            origin: format!("https://{}", target.address),
            received,
            calls: Cell::new(0),
            tasks: tasks.into(),
        })
    }

    /// Makes one call.
    pub(super) async fn call<M: Message + Default>(&self, path: &str, request: &impl Message) -> Result<M> {
        self.send(path, framed(request).into()).await
    }

    /// Like [`call`](Self::call), with a framed request.
    pub(super) async fn send<M: Message + Default>(&self, path: &str, request: Bytes) -> Result<M> {
        // The time that is left differs in each call, so HPACK cannot index it.
        let micros = 59_999_999 - self.calls.replace(self.calls.get() + 1) % 1000;
        let (response, mut requests) = self.open(path, ("grpc-timeout", &format!("{micros}u"))).await?;
        requests.send_data(request, true)?;
        let mut body = Vec::new();
        let take = |piece: &[u8]| {
            self.received.send(piece.len()).ok();
            body.extend_from_slice(piece);
            Ok(())
        };
        receive(response, take).await.with_context(|| path.to_owned())?;
        // Decoding from `Bytes` copies no key and no value.
        let body = Bytes::from(body);
        Ok(M::decode(body.slice(body.len().min(5)..))?)
    }

    /// Opens a watch stream, and returns its sending half. `take` gets each response, and at last the reason for which
    /// the stream has ended.
    pub(super) async fn watch(
        &self,
        mut take: impl FnMut(Result<&[u8]>) + Send + 'static,
    ) -> Result<SendStream<Bytes>> {
        let (response, requests) = self.open(WATCH, ("hasleader", "true")).await?;
        let received = self.received.clone();
        self.tasks.borrow_mut().spawn(async move {
            let mut partial = Vec::new();
            let ended = receive(response, |piece| {
                received.send(piece.len()).ok();
                partial.extend_from_slice(piece);
                let rest = cut(&partial, |message| {
                    take(Ok(message));
                    Ok(())
                })?;
                partial = rest.to_vec();
                Ok(())
            });
            let error = ended.await.err().unwrap_or_else(|| anyhow!("the server ended the stream"));
            take(Err(error));
        });
        Ok(requests)
    }

    async fn open(&self, path: &str, header: (&str, &str)) -> Result<(ResponseFuture, SendStream<Bytes>)> {
        let request = http::Request::post(format!("{}{path}", self.origin))
            .header("content-type", "application/grpc")
            .header("user-agent", "grpc-go/1.72.1")
            .header("te", "trailers")
            .header("client-api-version", "3.6")
            .header(header.0, header.1)
            .body(())?;
        Ok(self.sender.clone().ready().await?.send_request(request, false)?)
    }
}

/// Runs a connection and its pings, until the connection ends.
async fn drive(
    mut connection: Connection<TlsStream<TcpStream>, Bytes>,
    mut pieces: UnboundedReceiver<usize>,
) -> Option<()> {
    let mut pings = connection.ping_pong()?;
    let mut window = Window { bytes: FIRST_WINDOW, bandwidth: 0.0 };
    loop {
        let mut sample = tokio::select! { _ = &mut connection => None, piece = pieces.recv() => piece }?;
        if window.bytes == WINDOW_MAX {
            continue;
        }
        let sent = now();
        tokio::select! { _ = &mut connection => None, pong = pings.ping(Ping::opaque()) => pong.ok() }?;
        let round_trip = sent.elapsed();
        // The calls have yet to take the data that came before the pong.
        tokio::task::yield_now().await;
        sample += std::iter::from_fn(|| pieces.try_recv().ok()).sum::<usize>();
        window.adapt(sample, round_trip);
        connection.set_target_window_size(window.bytes.try_into().ok()?);
    }
}

/// The receive window of a connection.
#[derive(Debug)]
struct Window {
    bytes: usize,
    /// The most bytes per second so far.
    bandwidth: f64,
}

impl Window {
    /// Takes the bytes that arrived during a ping. The window grows if they nearly filled it, at a new highest rate.
    #[expect(clippy::cast_precision_loss, reason = "a rate needs no 53 bits")]
    fn adapt(&mut self, sample: usize, round_trip: Duration) {
        let bandwidth = sample as f64 / round_trip.as_secs_f64();
        if bandwidth >= self.bandwidth && 3 * sample >= 2 * self.bytes {
            self.bytes = WINDOW_MAX.min(2 * sample);
        }
        self.bandwidth = self.bandwidth.max(bandwidth);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_grows_only_if_it_limits_the_rate() {
        let mut window = Window { bytes: FIRST_WINDOW, bandwidth: 0.0 };
        let samples = [(6000, 1), (60_000, 1), (120_000, 4), (120_000, 1), (10 << 20, 1)];
        let sizes = samples.map(|(sample, millis)| {
            window.adapt(sample, Duration::from_millis(millis));
            window.bytes
        });
        assert_eq!(sizes, [FIRST_WINDOW, 120_000, 120_000, 240_000, WINDOW_MAX]);
    }
}
