//! The peer port, on which other members reach this one.
//!
//! It accepts requests from the moment its address is bound. Until the member knows its cluster, the response
//! is "503 Service Unavailable". An initial member without data then returns the list of initial members, so
//! that the others can see that the cluster is new; with `--auto-join` it reports its [id](EmptyPort) instead.
//! Once the log is open, the port serves the raft calls and the plain HTTP paths of etcd's peers.

mod empty_port;
mod http;
mod second_cluster;

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::ClusterId;
use datadir::MemberRecord;
use raftlog::{Node, PeerService};
use tls::Acceptor;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

pub(crate) use empty_port::EmptyPort;
pub(crate) use http::{CLUSTER_ID, EARLIER_REQUEST, TAKEOVER};

use crate::cluster::membership::joining::JoinHandler;
use crate::error::Result;
use crate::member::MemberState;
use crate::transport::listener::{Binding, Listener};
use crate::transport::serve::{MemoryLimit, Port};

/// The interval of HTTP/2 pings on idle connections, and the timeout for their responses.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// Connections without calls are closed after this time; as in etcd's `server/embed/etcd.go` (`ReadTimeout`
/// of the peer server).
const IDLE: Duration = Duration::from_secs(5 * 60);

/// How long calls may take to end after their connections were closed.
const CALLS_END: Duration = Duration::from_secs(1);

/// The components that the peer port uses to respond, available once the log is open.
pub(crate) struct PeerSource {
    pub(crate) member: Arc<MemberState>,
    pub(crate) node: Node,
    /// Handles the raft calls of other members.
    pub(crate) log: PeerService,
    pub(crate) join_handler: JoinHandler,
    /// The index of the last entry that was known to be committed when the log was opened.
    pub(crate) replayed: Option<u64>,
    /// The initial members, for a cluster whose state does not contain them yet.
    pub(crate) initial: Vec<MemberRecord>,
    /// A restore request that is older than the data, although the cluster id lacks its number; or 0.
    pub(crate) earlier_request: u64,
    /// The attempt of a takeover that has created the data. A member that has missed the decision learns it here.
    pub(crate) takeover: Option<u64>,
    pub(crate) request_timeout: Duration,
}

impl std::fmt::Debug for PeerSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Source").field("member_id", &self.member.member_id).finish_non_exhaustive()
    }
}

/// The data for responses, which becomes available during the start.
#[derive(Debug, Default)]
struct PortState {
    /// The id and the initial members of a new cluster. Not used once `serving` is set.
    founding: OnceLock<(ClusterId, Vec<MemberRecord>)>,
    empty: EmptyPort,
    serving: OnceLock<ServedMember>,
    /// Set when the member begins to stop as a [second cluster](second_cluster).
    second_cluster: OnceLock<()>,
}

/// A source, and a sender that keeps a channel open until the last call has ended.
#[derive(Debug)]
struct ServedMember {
    source: PeerSource,
    #[expect(dead_code, reason = "dropping it closes the channel")]
    alive: mpsc::Sender<()>,
}

/// The listeners of the peer port. Dropping them closes all connections at once.
#[derive(Debug)]
pub(crate) struct PeerPort {
    pub(crate) addresses: Vec<SocketAddr>,
    port_state: Arc<PortState>,
    listening: JoinSet<()>,
    stopping: watch::Sender<bool>,
    /// Closed when the last call has ended.
    open_calls: Option<mpsc::Receiver<()>>,
}

impl PeerPort {
    /// Binds the URLs and starts to accept requests.
    ///
    /// # Errors
    /// Fails if one of them cannot be bound.
    pub(crate) fn open(
        urls: &[String],
        acceptor: Option<&Arc<Acceptor>>,
        binding: Binding<'_>,
        connections_max: usize,
        memory: &MemoryLimit,
    ) -> Result<Self> {
        let listeners = Listener::bind_all(urls, acceptor, binding)?;
        let addresses =
            listeners.iter().filter_map(|listener| listener.address().transpose()).collect::<Result<_>>()?;
        let connections_max = (connections_max / listeners.len().max(1)).max(1);
        let port_state: Arc<PortState> = Arc::default();
        let (stopping, stop) = watch::channel(false);
        let mut listening = JoinSet::new();
        for listener in listeners {
            tracing::info!(address = listener.to_string(), "serving peer traffic");
            let port_state = Arc::clone(&port_state);
            let answer = move |request| http::answer(Arc::clone(&port_state), request);
            let port = Port::peers(connections_max, IDLE, KEEPALIVE);
            listening.spawn(port.serve(listener, memory.clone(), answer, stop.clone()));
        }
        Ok(Self { addresses, port_state, listening, stopping, open_calls: None })
    }

    /// Sets the initial members of a new cluster, which are returned until [`serve`](Self::serve) is called.
    pub(crate) fn found(&self, id: ClusterId, members: Vec<MemberRecord>) {
        // This is only called once.
        self.port_state.founding.set((id, members)).ok();
    }

    /// What the port tells and hears until [`serve`](Self::serve) is called.
    pub(crate) fn empty(&self) -> &EmptyPort {
        &self.port_state.empty
    }

    /// Starts to serve the log and the state.
    ///
    /// # Panics
    /// Panics if it was called before.
    pub(crate) fn serve(&mut self, source: PeerSource) {
        let (alive, open_calls) = mpsc::channel(1);
        assert!(
            self.port_state.serving.set(ServedMember { source, alive }).is_ok(),
            "a port serves one member"
        );
        self.open_calls = Some(open_calls);
    }

    /// Stops accepting requests, gives running calls a short time to end, and closes all connections.
    pub(crate) async fn stop(self) {
        let Self { port_state, mut listening, stopping, open_calls, .. } = self;
        stopping.send_replace(true);
        while listening.join_next().await.is_some() {}
        drop(port_state);
        if let Some(mut open_calls) = open_calls {
            drop(tokio::time::timeout(CALLS_END, open_calls.recv()).await);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::UnixStream;

    use super::*;

    /// Members that start together ask each other for the list of members. Each must respond at once, so that
    /// none has to wait for another.
    #[tokio::test]
    async fn a_member_without_ids_responds_unavailable_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("peer");
        let port = PeerPort::open(
            &[format!("unix://{}", path.display())],
            None,
            Binding::default(),
            8,
            &MemoryLimit::default(),
        )
        .unwrap();
        let ask = async |asked: &str| {
            let mut socket = UnixStream::connect(&path).await.unwrap();
            let request = format!("GET {asked} HTTP/1.0\r\n\r\n");
            socket.write_all(request.as_bytes()).await.unwrap();
            let mut answer = String::new();
            socket.read_to_string(&mut answer).await.unwrap();
            answer
        };
        for asked in ["/members", "/raftlog.Peer/Vote", "/nonsense"] {
            let answer = ask(asked).await;
            assert!(answer.contains(" 503 Service Unavailable\r\n"), "{answer}");
        }
        port.found(ClusterId::new(0xab), vec![MemberRecord { id: 7, ..MemberRecord::default() }]);
        let answer = ask("/members").await;
        assert!(answer.contains("X-Etcd-Cluster-Id: ab\r\n") && answer.contains("\"id\":7"), "{answer}");
        assert!(ask("/raftlog.Peer/Vote").await.contains(" 503 Service Unavailable\r\n"));
        port.stop().await;
        assert!(!path.exists(), "the socket file is removed with the listener");
    }
}
