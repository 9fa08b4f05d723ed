//! The simulated network between the members of a cluster.
//!
//! A proxy in the test process stands in front of each member's peer port, and the members know only the
//! address of the proxy. All of them must use the same address, so a proxy cannot tell from its port which
//! member connects. It asks the kernel which process owns the other end of the connection (`owner.rs`). This
//! needs no privileges, no namespaces and no support by the program under test. It also works with TLS, and
//! clusters do not affect each other.
//!
//! Each direction of a connection is a link with its own [`Weather`]. Traffic from member 0 to member 1 uses
//! link (0, 1), whichever member opened the connection. So blocking one link is a one-way partition. Blocking
//! a port blocks both directions of the connections to it, and no others.
//!
//! The proxies carry TCP streams, not packets. A lost packet would be retransmitted, so a lost piece arrives
//! late, together with everything after it. A blocked link holds the data until it is unblocked or the
//! connection ends.

mod owner;
mod pipe;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::ports;
use crate::random::Source;

/// The condition of a link in one direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Weather {
    /// Whether the link is blocked.
    pub blocked: bool,
    /// The latency.
    pub delay: Duration,
    /// The percentage of pieces that are lost, and so arrive [`REPEAT`] later.
    pub lost_percent: u64,
    /// A larger piece blocks its connection, as on a link that drops large packets.
    pub piece_bytes_max: usize,
}

/// How often to check whether a stopped member listens again.
const LISTEN_INTERVAL: Duration = Duration::from_millis(10);

/// The retransmission delay of TCP.
pub const REPEAT: Duration = Duration::from_millis(200);

impl Weather {
    /// No faults.
    pub const FINE: Self =
        Self { blocked: false, delay: Duration::ZERO, lost_percent: 0, piece_bytes_max: usize::MAX };
    /// A blocked link.
    pub const BLOCKED: Self = Self { blocked: true, ..Self::FINE };
}

/// The sender, the receiver, and which of them accepted the connection, as member indexes.
type Link = (usize, usize, usize);

/// The proxies of a cluster. Dropping this ends them.
#[derive(Debug)]
pub struct Network {
    shared: Arc<NetworkState>,
    proxies: JoinSet<()>,
}

/// The state that all proxies of a cluster share.
#[derive(Debug)]
struct NetworkState {
    /// The process IDs of the members, by index.
    processes: Mutex<BTreeMap<usize, u32>>,
    links: Mutex<BTreeMap<Link, watch::Sender<State>>>,
    /// The member whose proxy refuses connections although the member listens.
    refusing: watch::Sender<Option<usize>>,
    luck: Mutex<Source>,
}

/// The condition of a link, and how often its connections were cut.
#[derive(Debug, Clone, Copy)]
struct State {
    weather: Weather,
    cuts: u64,
}

impl Network {
    /// Creates a network without members. The seed determines the packet loss.
    pub(crate) fn new(seed: u64) -> Self {
        let shared = NetworkState {
            processes: Mutex::default(),
            links: Mutex::default(),
            refusing: watch::Sender::default(),
            luck: Mutex::new(Source::new(seed)),
        };
        Self { shared: Arc::new(shared), proxies: JoinSet::new() }
    }

    /// Starts a proxy for a member's peer port, and returns the port of the proxy.
    pub(crate) async fn front(&mut self, member: usize, peer_port: u16) -> u16 {
        let port = ports::free();
        let shared = self.shared.clone();
        self.proxies.spawn(async move {
            let mut connections = JoinSet::new();
            let mut refusing = shared.refusing.subscribe();
            loop {
                drop(refusing.wait_for(|refusing| *refusing != Some(member)).await);
                // Refuse connections while the member does.
                while TcpStream::connect(("127.0.0.1", peer_port)).await.is_err() {
                    tokio::time::sleep(LISTEN_INTERVAL).await;
                }
                let listener = TcpListener::bind(("127.0.0.1", port)).await;
                let listener = listener.expect("no other process takes a port that was handed out");
                loop {
                    tokio::select! {
                        accepted = listener.accept() => {
                            // An error means that the connection was closed before it was accepted.
                            if let Ok((stream, _)) = accepted {
                                connections.spawn(carry(shared.clone(), stream, member, peer_port));
                            }
                        }
                        () = refusing.wait_for(|refusing| *refusing == Some(member)).map(drop) => break,
                        Some(ended) = connections.join_next() => {
                            if matches!(ended, Ok(Err(_))) {
                                break;
                            }
                        }
                    }
                }
            }
        });
        port
    }

    /// Sets the process ID of a member.
    pub(crate) fn runs_as(&self, member: usize, process: u32) {
        self.shared.processes.lock().expect("no thread panics with the lock").insert(member, process);
    }

    /// Sets the condition of a link in one direction.
    pub fn set(&self, from: usize, to: usize, weather: Weather) {
        for called in [from, to] {
            self.shared.change((from, to, called), |state| state.weather = weather);
        }
    }

    /// Blocks the connections that others opened to a member, in both directions. The connections that it
    /// opened itself work.
    pub fn block_port(&self, members: usize, called: usize) {
        for other in (0..members).filter(|other| *other != called) {
            for link in [(other, called, called), (called, other, called)] {
                self.shared.change(link, |state| state.weather = Weather::BLOCKED);
            }
        }
    }

    /// Sets the condition in both directions between two members.
    pub fn set_between(&self, one: usize, other: usize, weather: Weather) {
        self.set(one, other, weather);
        self.set(other, one, weather);
    }

    /// Sets the condition of all links between `members` members.
    pub fn set_everywhere(&self, members: usize, weather: Weather) {
        for from in 0..members {
            for to in (0..members).filter(|to| *to != from) {
                self.set(from, to, weather);
            }
        }
    }

    /// Partitions some members from the rest, in both directions.
    pub fn part(&self, members: usize, some: &[usize]) {
        for one in some {
            for other in (0..members).filter(|other| !some.contains(other)) {
                self.set_between(*one, other, Weather::BLOCKED);
            }
        }
    }

    /// Closes all connections between two members. They may reconnect at once.
    pub fn cut(&self, one: usize, other: usize) {
        for (from, to) in [(one, other), (other, one)] {
            for called in [from, to] {
                self.shared.change((from, to, called), |state| state.cuts += 1);
            }
        }
    }

    /// Makes a running member look dead to the others, as if its proxy had ended: its connections are closed, its
    /// port refuses new ones, and nothing that it sends arrives.
    pub fn feign_death(&self, members: usize, member: usize) {
        self.part(members, &[member]);
        self.shared.refusing.send_replace(Some(member));
        for other in (0..members).filter(|other| *other != member) {
            self.cut(member, other);
        }
    }

    /// Removes all faults.
    pub fn heal(&self) {
        self.shared.refusing.send_replace(None);
        let links = self.shared.links.lock().expect("no thread panics with the lock");
        for state in links.values() {
            state.send_modify(|state| state.weather = Weather::FINE);
        }
    }
}

impl NetworkState {
    fn change(&self, link: Link, change: impl FnOnce(&mut State)) {
        let mut links = self.links.lock().expect("no thread panics with the lock");
        links.entry(link).or_insert_with(fine).send_modify(change);
    }

    fn look(&self, link: Link) -> watch::Receiver<State> {
        let mut links = self.links.lock().expect("no thread panics with the lock");
        links.entry(link).or_insert_with(fine).subscribe()
    }

    /// Randomly decides whether a piece is lost, with this probability in percent.
    fn loses(&self, percent: u64) -> bool {
        percent > 0 && self.luck.lock().expect("no thread panics with the lock").below(100) < percent
    }

    async fn member_at(&self, stream: &TcpStream) -> io::Result<Option<usize>> {
        let processes = self.processes.lock().expect("no thread panics with the lock").clone();
        let there = stream.peer_addr()?;
        let here = stream.local_addr()?;
        // The open connections must not wait for this.
        tokio::task::spawn_blocking(move || owner::of(there, here, &processes)).await?
    }
}

fn fine() -> watch::Sender<State> {
    watch::Sender::new(State { weather: Weather::FINE, cuts: 0 })
}

/// Forwards a connection to a member until either side closes it or it is cut. Fails if the member does not
/// listen.
async fn carry(shared: Arc<NetworkState>, stream: TcpStream, to: usize, peer_port: u16) -> io::Result<()> {
    // The process ID of a member that was just started is set a moment later. If the owner stays unknown, for
    // example because its process has ended, the connection is closed.
    let is_closed = || {
        let ready = stream.ready(Interest::READABLE).now_or_never();
        ready.is_some_and(|ready| ready.is_ok_and(|ready| ready.is_read_closed()))
    };
    let mut known = shared.member_at(&stream).await;
    for _ in 0..100 {
        if !matches!(known, Ok(None)) || is_closed() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
        known = shared.member_at(&stream).await;
    }
    let Ok(Some(from)) = known else { return Ok(()) };
    let onward = TcpStream::connect(("127.0.0.1", peer_port)).await?;
    for side in [&stream, &onward] {
        // Send small messages without delay. An error only makes them slower.
        side.set_nodelay(true).unwrap_or_default();
    }
    let (from_reader, from_writer) = stream.into_split();
    let (to_reader, to_writer) = onward.into_split();
    // When one direction ends, close both.
    tokio::select! {
        () = pipe::run(&shared, (from, to, to), from_reader, to_writer) => {}
        () = pipe::run(&shared, (to, from, to), to_reader, from_writer) => {}
    }
    Ok(())
}
