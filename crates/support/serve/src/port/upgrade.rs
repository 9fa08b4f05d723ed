//! Continues an HTTP/1.1 connection with another protocol.
//!
//! That protocol runs in the task of the connection. So the connection still counts against the limits of its port, and
//! ends with the port.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::{Request, Version};
use hyper::rt::Write as _;
use hyper::upgrade::{OnUpgrade, Upgraded};
use parking_lot::Mutex;

use super::memory::{ClientMemory, ConnectionMemory, Reservation};

/// The estimated buffers of an upgraded connection. While they are counted, the connection is not idle.
const BUFFER_BYTES: usize = 16 * 1024;

type Protocol = Box<dyn FnOnce(Upgraded, ClientMemory) -> BoxFuture<'static, ()> + Send>;

/// An extension of each request that asks for another protocol.
#[derive(Clone, Default)]
#[expect(missing_debug_implementations, reason = "it holds a closure")]
pub struct Upgrade(Arc<Mutex<UpgradeState>>);

#[derive(Default)]
struct UpgradeState {
    connection: Option<OnUpgrade>,
    protocol: Option<Protocol>,
}

impl Upgrade {
    /// Runs `protocol` after the response, which must have the status 101.
    pub fn accept<F>(self, protocol: impl FnOnce(Upgraded, ClientMemory) -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.0.lock().protocol = Some(Box::new(|io, memory| Box::pin(protocol(io, memory))));
    }

    /// Adds the extension if the request asks for an upgrade.
    pub(super) fn offer<B>(&self, request: &mut Request<B>) {
        if request.version() == Version::HTTP_11
            && let Some(connection) = request.extensions_mut().remove()
        {
            self.0.lock().connection = Some(connection);
            request.extensions_mut().insert(self.clone());
        }
    }

    /// Serves what remains of a connection that hyper has ended without an error.
    pub(super) async fn finish(self, memory: &Arc<ConnectionMemory>) {
        let UpgradeState { connection, protocol } = std::mem::take(&mut *self.0.lock());
        let Some(connection) = connection else { return };
        let Ok(mut io) = connection.await else { return };
        let _buffers = Reservation::new(memory, BUFFER_BYTES);
        // The last response is still among the joined writes, also if the upgrade was not accepted.
        match (poll_fn(|cx| Pin::new(&mut io).poll_flush(cx)).await, protocol) {
            (Ok(()), Some(protocol)) => protocol(io, ClientMemory(Arc::clone(memory))).await,
            _ => drop(poll_fn(|cx| Pin::new(&mut io).poll_shutdown(cx)).await),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use http::Response;
    use http_body_util::Empty;
    use hyper::body::Incoming;
    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::sync::watch;

    use super::super::{Connections, MemoryLimit, Port, ServedConnection, Wire};
    use super::*;

    /// Switches to a protocol that holds a MiB when it gets a byte.
    async fn answer(mut request: Request<Incoming>) -> Response<Empty<Bytes>> {
        request.extensions_mut().remove::<Upgrade>().unwrap().accept(|io, memory| async move {
            let mut io = TokioIo::new(io);
            io.read_u8().await.unwrap();
            let _held = memory.reserve(1 << 20);
            std::future::pending::<()>().await;
        });
        Response::builder().status(101).body(Empty::new()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn an_upgraded_connection_keeps_its_place_until_it_holds_too_much_or_the_port_stops() {
        const DAY: Duration = Duration::from_secs(24 * 60 * 60);
        for stops in [false, true] {
            let (memory, end) = ConnectionMemory::new(MemoryLimit::of_steps(16));
            let (_running, stopping) = watch::channel(false);
            let port = Arc::new(Port::new(1));
            let served = ServedConnection { port, answer, stopping, memory: Arc::clone(&memory) };
            let (mut client, server) = tokio::io::duplex(1024);
            let mut open = Connections::new(1, false);
            open.add(memory, end, served.serve(Wire::Plain, server, None));
            client
                .write_all(b"GET / HTTP/1.1\r\nConnection: upgrade\r\nUpgrade: other\r\n\r\n")
                .await
                .unwrap();
            let mut response = Vec::new();
            tokio::time::timeout(DAY, client.read_to_end(&mut response)).await.unwrap_err();
            assert!(response.starts_with(b"HTTP/1.1 101") && !open.has_room());
            if stops {
                open.shutdown(Duration::ZERO).await;
            } else {
                client.write_u8(0).await.unwrap();
            }
            tokio::time::timeout(DAY, client.read_to_end(&mut response)).await.unwrap().unwrap();
        }
    }
}
