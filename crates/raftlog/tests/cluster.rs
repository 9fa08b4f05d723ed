//! Tests with several members, including the behavior of openraft that they depend on.

mod addresses;
mod elections;
mod membership;
mod network;
mod peers;
mod proposals;
mod snapshots;
mod tunnels;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use raftlog::{Config, Node, RequestHandler};
use tempfile::TempDir;

use crate::cluster::network::{Cuts, Dialer, Listener};
use crate::journal::Journal;

/// The defaults. With shorter times a busy machine would cause elections.
const HEARTBEAT: Duration = Duration::from_millis(100);
const ELECTION: Duration = Duration::from_millis(1000);
/// A timeout that is long enough for slow machines.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Waits for something that must happen.
async fn soon<T>(what: &str, happens: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, happens).await.unwrap_or_else(|_| panic!("{what} has not happened"))
}

struct Running {
    node: Node,
    journal: Journal,
}

/// A member, running or stopped.
struct Site {
    id: u64,
    dir: TempDir,
    listener: Listener,
    running: Option<Running>,
    /// The state of a stopped member.
    journal: Journal,
}

struct Echo;

impl RequestHandler for Echo {
    fn answer(&self, from: u64, request: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        async move {
            match &*request {
                b"no" => Err("as you wish".to_owned()),
                request => Ok([from.to_string().as_bytes(), b": ", request].concat().into()),
            }
        }
        .boxed()
    }

    fn is_removed(&self, member: u64) -> bool {
        member == 66
    }
}

struct Cluster {
    sites: Vec<Site>,
    cuts: Cuts,
    listeners: Arc<Mutex<BTreeMap<String, u64>>>,
    bootstrap: BTreeMap<u64, raftlog::Member>,
    snapshot_entries: u64,
    skip_url_verification: bool,
}

impl Cluster {
    async fn start(members: u64) -> Self {
        Self::start_with(members, 100_000).await
    }

    async fn start_with(members: u64, snapshot_entries: u64) -> Self {
        Self::start_on(Cuts::default(), members, snapshot_entries).await
    }

    async fn start_on(cuts: Cuts, members: u64, snapshot_entries: u64) -> Self {
        let mut cluster = Self {
            sites: Vec::new(),
            cuts,
            listeners: Arc::default(),
            bootstrap: BTreeMap::new(),
            snapshot_entries,
            skip_url_verification: false,
        };
        for id in 1..=members {
            let member = cluster.site(id).await;
            cluster.bootstrap.insert(id, member);
        }
        for id in 1..=members {
            cluster.open(id).await;
        }
        cluster
    }

    /// Prepares a member without starting it.
    async fn site(&mut self, id: u64) -> raftlog::Member {
        let listener = Listener::bind().await;
        let member = listener.member();
        self.listeners.lock().unwrap().insert(listener.url.clone(), id);
        let dir = TempDir::new().unwrap();
        self.sites.push(Site { id, dir, listener, running: None, journal: Journal::default() });
        member
    }

    fn at(&mut self, id: u64) -> &mut Site {
        self.sites.iter_mut().find(|site| site.id == id).unwrap()
    }

    async fn open(&mut self, id: u64) {
        self.open_with(id, |_| {}).await;
    }

    async fn open_with(&mut self, id: u64, edit: impl FnOnce(&mut Config)) {
        let dial = Dialer { from: id, cuts: self.cuts.clone(), listeners: Arc::clone(&self.listeners) };
        let bootstrap = self.bootstrap.clone();
        let snapshot_entries = self.snapshot_entries;
        let contacts = bootstrap.clone();
        let skips = self.skip_url_verification;
        let site = self.at(id);
        let mut config = Config::new(id, 7, site.dir.path());
        config.heartbeat = HEARTBEAT;
        config.election_timeout = ELECTION;
        config.snapshot_entries = snapshot_entries;
        config.keep_entries = snapshot_entries / 2;
        config.dial = Arc::new(dial);
        config.answer = Some(Arc::new(Echo));
        if bootstrap.contains_key(&id) {
            config.bootstrap = bootstrap;
        }
        edit(&mut config);
        if skips {
            config.skip_url_verification = true;
            config.contacts = contacts;
        }
        let node = Node::open(config, site.journal.clone()).await.unwrap();
        site.listener.serve(node.peer_service()).await;
        site.running = Some(Running { node, journal: site.journal.clone() });
    }

    async fn stop(&mut self, id: u64) {
        let site = self.at(id);
        let running = site.running.take().unwrap();
        site.listener.stop().await;
        // `shutdown` returns an error if the member was removed.
        running.node.shutdown().await.ok();
        site.journal = running.journal;
    }

    fn node(&mut self, id: u64) -> Node {
        self.at(id).running.as_ref().unwrap().node.clone()
    }

    fn data(&mut self, id: u64) -> Vec<Bytes> {
        self.at(id).running.as_ref().unwrap().journal.data()
    }

    fn running(&self) -> Vec<u64> {
        self.sites.iter().filter(|site| site.running.is_some()).map(|site| site.id).collect()
    }

    /// Waits until one of `members` is the leader, and returns it.
    async fn leader_of(&mut self, members: &[u64]) -> u64 {
        let nodes: Vec<Node> = members.iter().map(|&id| self.node(id)).collect();
        let leads = nodes.iter().map(|node| {
            let mut leadership = node.leadership();
            async move {
                let id = leadership.wait_for(|l| l.is_leader).await.unwrap().leader;
                id.unwrap()
            }
            .boxed()
        });
        soon("an election", futures_util::future::select_all(leads)).await.0
    }

    async fn leader(&mut self) -> u64 {
        let all = self.running();
        self.leader_of(&all).await
    }

    async fn shutdown(mut self) {
        for id in self.running() {
            self.stop(id).await;
        }
    }
}

async fn applied(node: &Node, index: u64) {
    soon("applying", node.wait_applied(index)).await.unwrap();
}
