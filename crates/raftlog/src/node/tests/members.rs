//! Members in one process, with simulated time.
//!
//! They are for tests with `start_paused = true`. There tokio advances the time only while all tasks are idle,
//! however busy the machine is. The workers of the members are tasks, too, and their work takes no time.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{self, BoxFuture};
use host::{Host, Simulation, Work};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::watch;

use crate::log_store::disk::{Disk as _, DiskChange, Meta};
use crate::types::{Vote, record};
use crate::{
    Application, ApplicationError, Applied, Config, Dial, Entry, Io, Member, MemoryLog, Node, PeerService,
    Result,
};

pub(crate) const ELECTION: Duration = Duration::from_secs(1);
/// How often a test checks a condition.
const POLL: Duration = Duration::from_millis(5);

/// The initial members, all voters. The URL of each is its id.
pub(crate) fn founders() -> BTreeMap<u64, Member> {
    founders_of(3)
}

fn founders_of(count: u64) -> BTreeMap<u64, Member> {
    (1..=count).map(|id| (id, Member { peer_urls: vec![id.to_string()] })).collect()
}

/// The members whose connections are cut.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Cuts {
    /// The member that cannot reach others.
    pub(crate) mute: Option<u64>,
    /// The member that cannot be reached.
    pub(crate) deaf: Option<u64>,
    /// The first does not reach the second.
    pub(crate) way: Option<(u64, u64)>,
    /// These two do not reach each other.
    pub(crate) link: Option<(u64, u64)>,
    pub(crate) attempts: Attempts,
}

/// What happens to an attempt to connect where connections are cut.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) enum Attempts {
    /// The member cannot be reached.
    #[default]
    Fail,
    /// No process listens.
    AreRefused,
    /// The member is suspended or too busy, and accepts the connection when the cut ends.
    Hang,
}

impl Cuts {
    /// Disconnects a member completely.
    pub(crate) fn isolate(member: u64) -> Self {
        Self { mute: Some(member), deaf: Some(member), ..Self::default() }
    }

    /// Ends the process of a member, as far as the others can see.
    pub(crate) fn kill(member: u64) -> Self {
        Self { attempts: Attempts::AreRefused, ..Self::isolate(member) }
    }

    fn part(self, from: u64, to: u64) -> bool {
        let is_cut = |link| [(from, to), (to, from)].contains(&link);
        self.link.is_some_and(is_cut)
            || self.mute == Some(from)
            || self.deaf == Some(to)
            || self.way == Some((from, to))
    }
}

/// Connections between members in the same process.
#[derive(Debug, Clone, Default)]
pub(crate) struct Pipes {
    services: Arc<Mutex<BTreeMap<u64, PeerService>>>,
    cuts: Arc<watch::Sender<Cuts>>,
    /// The senders and receivers between which bytes are held back.
    held: Arc<watch::Sender<BTreeSet<(u64, u64)>>>,
}

impl Pipes {
    /// The dialer of a member.
    pub(crate) fn end(&self, member: u64) -> Arc<dyn Dial> {
        Arc::new(End { member, pipes: self.clone() })
    }

    /// Makes a member reachable.
    pub(crate) fn serve(&self, member: u64, peers: PeerService) {
        self.services.lock().unwrap().insert(member, peers);
    }

    /// Cuts existing and future connections, and restores those that were cut before.
    pub(crate) fn cut(&self, cuts: Cuts) {
        self.cuts.send_replace(cuts);
    }

    /// Holds back all bytes from one member to another, or delivers them late.
    pub(crate) fn hold(&self, from: u64, to: u64, is_held: bool) {
        self.held.send_if_modified(
            |held| if is_held { held.insert((from, to)) } else { held.remove(&(from, to)) },
        );
    }

    /// Carries one direction of a connection until it is closed.
    async fn carry(
        &self,
        way: (u64, u64),
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) {
        let mut held = self.held.subscribe();
        let mut bytes = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from.read(&mut bytes).await {
            drop(held.wait_for(|held| !held.contains(&way)).await);
            if to.write_all(&bytes[..length]).await.is_err() {
                return;
            }
        }
    }
}

#[derive(Debug)]
struct End {
    member: u64,
    pipes: Pipes,
}

impl Dial for End {
    fn dial(&self, url: String) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
        let from: u64 = self.member;
        let to: u64 = url.parse().unwrap();
        let is_cut = move |cuts: &Cuts| cuts.part(from, to);
        let mut cuts = self.pipes.cuts.subscribe();
        let peers = self.pipes.services.lock().unwrap().get(&to).cloned();
        let fail = |kind| future::ready(Err(io::Error::from(kind))).boxed();
        let now = *cuts.borrow();
        match now.attempts {
            Attempts::Fail if is_cut(&now) => return fail(io::ErrorKind::HostUnreachable),
            Attempts::AreRefused if is_cut(&now) => return fail(io::ErrorKind::ConnectionRefused),
            Attempts::Hang if is_cut(&now) => {
                let end = Self { member: from, pipes: self.pipes.clone() };
                return async move {
                    drop(cuts.wait_for(|cuts| !is_cut(cuts)).await);
                    end.dial(url).await
                }
                .boxed();
            }
            _ => {}
        }
        let Some(peers) = peers else { return fail(io::ErrorKind::ConnectionRefused) };
        let (ours, near) = tokio::io::duplex(1 << 20);
        let (far, theirs) = tokio::io::duplex(1 << 20);
        let pipes = self.pipes.clone();
        let near = tokio::io::split(near);
        let far = tokio::io::split(far);
        tokio::spawn(async move {
            let service = service_fn(move |request| {
                let peers = peers.clone();
                async move { Ok::<_, Infallible>(peers.serve(request).await) }
            });
            let mut builder = auto::Builder::new(TokioExecutor::new());
            // Like the real port, it keeps a connection on which many cancelled calls arrive at once after a hold.
            builder.http2().max_pending_accept_reset_streams(10_000);
            tokio::select! {
                _ = builder.serve_connection(TokioIo::new(theirs), service) => {}
                () = pipes.carry((from, to), near.0, far.1) => {}
                () = pipes.carry((to, from), far.0, near.1) => {}
                _ = cuts.wait_for(is_cut) => {}
            }
        });
        future::ready(Ok(Box::new(ours) as Box<dyn Io>)).boxed()
    }
}

/// An application whose state is only its position.
#[derive(Default)]
pub(crate) struct Position(Applied);

impl Application for Position {
    fn applied(&self) -> Applied {
        self.0.clone()
    }

    fn apply(&mut self, batch: &[Entry]) -> Result<(), ApplicationError> {
        for entry in batch {
            self.0.last = Some(entry.log_id());
            self.0.membership = entry.membership.clone().or(self.0.membership.take());
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<Applied, ApplicationError> {
        Ok(Applied::default())
    }
}

/// A machine on which only syncs may take time.
#[derive(Debug, Default)]
pub(crate) struct Machine {
    pub(crate) sync: Mutex<Duration>,
    is_restarted: bool,
}

impl Machine {
    pub(crate) fn fast() -> &'static Self {
        Box::leak(Box::default())
    }
}

impl Simulation for Machine {
    fn delay(&self, work: Work) -> Duration {
        if matches!(work, Work::Disk) { *self.sync.lock().unwrap() } else { Duration::ZERO }
    }

    fn unix_time(&self) -> Duration {
        Duration::ZERO
    }

    fn random(&self) -> u64 {
        1 + u64::from(self.is_restarted)
    }

    fn limit(&self, _: &'static str, real: usize) -> usize {
        real
    }
}

async fn open(machine: &'static Machine, disk: &MemoryLog, config: Config) -> Node {
    Node::open_in_memory(Host::simulated(machine), disk.clone(), config, Position::default()).await.unwrap()
}

pub(crate) struct Members {
    pub(crate) nodes: BTreeMap<u64, Node>,
    pub(crate) pipes: Pipes,
    pub(crate) disks: BTreeMap<u64, MemoryLog>,
    pub(crate) machines: BTreeMap<u64, &'static Machine>,
}

impl Members {
    pub(crate) async fn open(edit: impl Fn(&mut Config)) -> Self {
        Self::open_of(3, edit).await
    }

    pub(crate) async fn open_of(count: u64, edit: impl Fn(&mut Config)) -> Self {
        let pipes = Pipes::default();
        let mut nodes = BTreeMap::new();
        let mut disks = BTreeMap::new();
        let machines: BTreeMap<_, _> = (1..=count).map(|id| (id, Machine::fast())).collect();
        for id in 1..=count {
            // The log is in memory. With so few entries no snapshot is created.
            let mut config = Config::new(id, 7, "unused");
            config.bootstrap = founders_of(count);
            config.election_timeout = ELECTION;
            config.dial = pipes.end(id);
            edit(&mut config);
            let node = open(machines[&id], disks.entry(id).or_default(), config).await;
            pipes.serve(id, node.peer_service());
            nodes.insert(id, node);
        }
        Self { nodes, pipes, disks, machines }
    }

    /// Opens the log of a member again, without connections to the others. Its first node must not write any
    /// more.
    ///
    /// `vote` replaces its last vote, because a removed leader may or may not have learned of the next one.
    pub(crate) async fn restart(&self, id: u64, vote: &Vote) -> Node {
        let config = Config::new(id, 7, "unused");
        let disk = &self.disks[&id];
        disk.write(&[DiskChange::Meta(Meta::Vote, record::encode_vote(vote))]).unwrap();
        open(Machine::fast(), disk, config).await
    }

    /// Starts a stopped member again, with this log and an empty state.
    pub(crate) async fn start(&mut self, id: u64, disk: &MemoryLog) {
        self.start_with(id, disk, |_| {}).await;
    }

    pub(crate) async fn start_with(&mut self, id: u64, disk: &MemoryLog, edit: impl FnOnce(&mut Config)) {
        let mut config = Config { dial: self.pipes.end(id), ..Config::new(id, 7, "unused") };
        edit(&mut config);
        // The others notice a new process only by its random number.
        let machine = Box::leak(Box::new(Machine { is_restarted: true, ..Machine::default() }));
        self.nodes.insert(id, open(machine, disk, config).await);
        self.pipes.serve(id, self.nodes[&id].peer_service());
    }

    /// Waits until all members follow the same leader and have the same log. Returns the leader and its term.
    pub(crate) async fn settled(&self) -> (u64, u64) {
        let agreed = || {
            let places = self.nodes.values().map(Node::status);
            let mut places: Vec<_> = places.map(|place| (place.leader, place.term, place.last)).collect();
            places.dedup();
            let [(leader, term, _)] = places[..] else { return None };
            Some((leader?, term))
        };
        until("an agreement", agreed).await
    }

    /// Waits until a member other than `but` leads. Returns it and its term.
    pub(crate) async fn leader_but(&self, but: u64) -> (u64, u64) {
        let leader = || {
            let mut places = self.nodes.values().map(Node::status);
            let leader = places.find(|place| place.is_leader && place.id != but)?;
            Some((leader.id, leader.term))
        };
        until("an election", leader).await
    }

    /// Proposes entries at a member until one is applied.
    pub(crate) async fn write(&self, id: u64) {
        while self.nodes[&id].propose("write".into()).await.is_err() {
            tokio::time::sleep(POLL).await;
        }
    }

    /// Stops a member for good.
    pub(crate) async fn stop(&mut self, id: u64) {
        self.shut_down(id).await;
        self.nodes.remove(&id);
    }

    pub(crate) async fn close(self) {
        for &id in self.nodes.keys() {
            self.shut_down(id).await;
        }
    }

    /// A removed member has already stopped if it has heard of its removal. No other member may have failed.
    async fn shut_down(&self, id: u64) {
        let has_removed = |node: &Node| !node.membership().borrow().members.contains_key(&id);
        match self.nodes[&id].shutdown().await {
            Err(crate::Error::Removed { .. }) if self.nodes.values().any(has_removed) => {}
            stopped => stopped.unwrap(),
        }
    }
}

/// Polls until `find` returns a value, for at most a hundred seconds of simulated time.
pub(crate) async fn until<T>(what: &str, find: impl Fn() -> Option<T>) -> T {
    for _ in 0..20_000 {
        if let Some(found) = find() {
            return found;
        }
        tokio::time::sleep(POLL).await;
    }
    panic!("{what} has not happened")
}
