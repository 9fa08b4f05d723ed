//! Ports for the calls of other members: for applications without an HTTP server of their own, and for tunnels.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use serve::{Accepted, Listen, MemoryLimit, Port, TcpSource, Wire};
use tls::{Acceptor, Settings, Side};
use tokio::io::DuplexStream;
use tokio::net::TcpListener;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinHandle;

use super::PeerService;
use crate::error::{Error, Result};

const CONNECTIONS_MAX: usize = 512;
/// A connection without calls is closed after this time.
const IDLE: Duration = Duration::from_secs(5 * 60);
const KEEPALIVE: Duration = Duration::from_secs(10);

/// Marks a request that has not reached this process at its URLs.
#[derive(Clone, Copy)]
pub(super) struct InTunnel;

struct TunnelSource(Mutex<mpsc::UnboundedReceiver<DuplexStream>>);

impl Listen for TunnelSource {
    type Other = DuplexStream;

    fn wire(&self) -> &Wire {
        &Wire::Plain
    }

    async fn accept(&self) -> io::Result<Accepted<DuplexStream>> {
        self.0.lock().await.recv().await.map(Accepted::Other).ok_or_else(|| io::ErrorKind::BrokenPipe.into())
    }
}

impl PeerService {
    /// Serves the calls in the [tunnels](crate::network::tunnels) that this member has opened, until the node stops.
    pub(crate) async fn serve_tunnels(self, tunnels: mpsc::UnboundedReceiver<DuplexStream>) {
        let stopped = self.inner.proposer.stopped.clone();
        let respond = move |mut request: http::Request<_>| {
            request.extensions_mut().insert(InTunnel);
            let service = self.clone();
            async move { service.serve(request).await }
        };
        let port = Port::peers(CONNECTIONS_MAX, IDLE, KEEPALIVE);
        port.serve(TunnelSource(Mutex::new(tunnels)), MemoryLimit::default(), respond, stopped).await;
    }

    /// Serves the other members in a task, which closes the port and ends when the node stops. With `tls`, the other
    /// members need [`Tls`](crate::Tls) as their [`Config::dial`](crate::Config::dial).
    ///
    /// # Errors
    ///
    /// Fails if the certificates cannot be loaded.
    pub async fn listen(self, listener: TcpListener, tls: Option<Settings>) -> Result<JoinHandle<()>> {
        let load = |settings| Acceptor::new(settings, Side::Peer { skip_san_verification: false });
        let acceptor = self.inner.log.host().blocking(move || tls.map(load).transpose()).await;
        let acceptor = acceptor.map_err(Error::of_task)?.map_err(|error| Error::Config(error.to_string()))?;
        let source = TcpSource::new(listener, acceptor.map(Arc::new));
        let stopped = self.inner.proposer.stopped.clone();
        let respond = move |request| {
            let service = self.clone();
            async move { service.serve(request).await }
        };
        let port = Port::peers(CONNECTIONS_MAX, IDLE, KEEPALIVE);
        Ok(tokio::spawn(port.serve(source, MemoryLimit::default(), respond, stopped)))
    }
}
