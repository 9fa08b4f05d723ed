//! A replicated sum on a cluster of three members, which continues when its leader stops.
//!
//! ```console
//! $ cargo run --release -p etcd-rs-examples --example raft_cluster
//! three members have [6, 6, 6]
//! without the leader, two members have [16, 16]
//! ```

#![expect(clippy::print_stdout, reason = "an example prints its result")]

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use raftlog::{Application, ApplicationError, Applied, Config, Entry, Member, Node, PeerService};
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};

const CLUSTER_ID: u64 = 1;

/// A state machine in memory.
#[derive(Clone, Default)]
struct Sum {
    total: Arc<AtomicU64>,
    applied: Applied,
}

impl Application for Sum {
    fn applied(&self) -> Applied {
        self.applied.clone()
    }

    fn apply(&mut self, batch: &[Entry]) -> Result<(), ApplicationError> {
        for entry in batch {
            // Entries that the log adds itself are empty.
            if !entry.data.is_empty() {
                self.total.fetch_add(u64::from_be_bytes(entry.data[..].try_into()?), Ordering::SeqCst);
            }
            self.applied.advance(entry);
        }
        Ok(())
    }

    /// The state does not survive a crash, so the log keeps all entries, and no member needs a snapshot.
    fn flush(&mut self) -> Result<Applied, ApplicationError> {
        Ok(Applied::default())
    }
}

/// A running member. A real cluster has one in each process.
struct Replica {
    id: u64,
    node: Node,
    sum: Sum,
    serving: JoinHandle<()>,
}

impl Replica {
    /// Waits until this member knows a leader other than `old`.
    async fn leader(&self, old: Option<u64>) -> Result<Option<u64>, Box<dyn Error>> {
        let mut leadership = self.node.leadership();
        Ok(leadership.wait_for(|now| now.leader.is_some() && now.leader != old).await?.leader)
    }

    /// A follower forwards the proposal to the leader.
    async fn add(&self, number: u64) -> Result<(), Box<dyn Error>> {
        self.node.propose(number.to_be_bytes().to_vec().into()).await?;
        Ok(())
    }

    async fn stop(self) -> Result<(), Box<dyn Error>> {
        self.serving.abort();
        Ok(self.node.shutdown().await?)
    }
}

/// Serves the calls of the other members over HTTP/2. Aborting this task closes all connections.
async fn serve(listener: TcpListener, peers: PeerService) {
    let mut connections = JoinSet::new();
    while let Ok((socket, _)) = listener.accept().await {
        socket.set_nodelay(true).ok();
        let peers = peers.clone();
        let service = service_fn(move |request| {
            let peers = peers.clone();
            async move { Ok::<_, Infallible>(peers.serve(request).await) }
        });
        connections
            .spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(socket), service));
        while connections.try_join_next().is_some() {}
    }
}

/// A linearizable read on each member: the result contains every addition that was acknowledged before.
async fn totals(replicas: &[Replica]) -> Result<Vec<u64>, Box<dyn Error>> {
    let mut totals = Vec::new();
    for Replica { node, sum, .. } in replicas {
        node.wait_applied(node.read_index().await?).await?;
        totals.push(sum.total.load(Ordering::SeqCst));
    }
    Ok(totals)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let mut listeners = Vec::new();
    let mut members = BTreeMap::new();
    for id in 1..=3_u64 {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        members.insert(id, Member { peer_urls: vec![format!("http://{}", listener.local_addr()?)] });
        listeners.push((id, listener));
    }

    let mut replicas = Vec::new();
    for (id, listener) in listeners {
        let mut config = Config::new(id, CLUSTER_ID, dir.path().join(id.to_string()));
        config.bootstrap = members.clone();
        let sum = Sum::default();
        let node = Node::open(config, sum.clone()).await?;
        let serving = tokio::spawn(serve(listener, node.peer_service()));
        replicas.push(Replica { id, node, sum, serving });
    }

    let mut leader = None;
    for replica in &replicas {
        leader = replica.leader(None).await?;
        replica.add(replica.id).await?;
    }
    println!("three members have {:?}", totals(&replicas).await?);

    let position = replicas.iter().position(|replica| Some(replica.id) == leader).ok_or("no leader")?;
    replicas.remove(position).stop().await?;
    for replica in &replicas {
        replica.leader(leader).await?;
        replica.add(5).await?;
    }
    println!("without the leader, two members have {:?}", totals(&replicas).await?);

    for replica in replicas {
        replica.stop().await?;
    }
    Ok(())
}
