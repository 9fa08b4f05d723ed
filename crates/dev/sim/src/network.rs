//! A network that behaves as TCP does: bytes arrive in order or the connection is reset, but they may be late.
//!
//! Machines have the numbers from 1. Each direction of each connection is a [`Pipe`] of its own.

mod news;
mod socket;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use futures_util::future::BoxFuture;
use raftlog::{Dial, Io};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::news::News;
pub(crate) use self::socket::Socket;
use self::socket::{Packet, Pipe};
use crate::scenario::Scenario;
use crate::system;
use crate::world::{World, sleep};

pub(crate) const CLIENT_PORT: u16 = 2379;
pub(crate) const PEER_PORT: u16 = 2380;
pub(crate) const METRICS_PORT: u16 = 2381;

/// The address of the clients.
pub(crate) const CLIENTS: usize = 0;
/// The address of the operator, whose links do not fail.
pub(crate) const OPERATOR: usize = 255;

/// After this time a client repeats its attempt to connect to a silent machine.
const CONNECT_RETRY: u64 = 200;

pub(crate) fn url(machine: usize, port: u16) -> String {
    format!("http://10.0.0.{machine}:{port}")
}

/// The sender and the receiver of one direction.
pub(crate) type Route = (usize, usize);

/// The faults of a route, with the times at which they end.
#[derive(Clone, Copy, Default)]
pub(crate) struct Link {
    /// Nothing arrives until then.
    pub(crate) held_until: u64,
    /// New connections are refused until then.
    pub(crate) refused_until: u64,
    /// Whether new connections get no response, while open ones stay.
    pub(crate) drops_connects: bool,
    /// Data takes up to `slow_latency` until then.
    pub(crate) slow_until: u64,
    pub(crate) slow_latency: u64,
}

type Listening = mpsc::UnboundedSender<Box<dyn Io + Sync>>;

pub(crate) struct Network {
    /// The two directions of a connection have the numbers `2n` and `2n + 1`.
    pipes: BTreeMap<usize, Pipe>,
    next_pipe: usize,
    /// The pipes with packets in flight.
    busy: BTreeSet<usize>,
    links: BTreeMap<Route, Link>,
    listeners: BTreeMap<(usize, u16), Listening>,
    /// The machines without power.
    off: BTreeSet<usize>,
    news: BTreeMap<usize, News>,
    latency: u64,
    socket_bytes: usize,
    random: fastrand::Rng,
}

impl Network {
    pub(crate) fn new(scenario: &Scenario, random: fastrand::Rng) -> Self {
        Self {
            pipes: BTreeMap::new(),
            next_pipe: 0,
            busy: BTreeSet::new(),
            links: BTreeMap::new(),
            listeners: BTreeMap::new(),
            off: BTreeSet::new(),
            news: BTreeMap::new(),
            latency: scenario.latency,
            socket_bytes: scenario.socket_bytes,
            random,
        }
    }

    pub(crate) fn link(&mut self, route: Route) -> &mut Link {
        self.links.entry(route).or_default()
    }

    /// What a member can know now. Clients carry no news.
    pub(crate) fn news(&self, machine: usize) -> News {
        match machine {
            CLIENTS | OPERATOR => News::default(),
            _ => self.news.get(&machine).copied().unwrap_or_default().with_own(machine),
        }
    }

    /// Makes the present faults of some routes permanent, and ends all others.
    pub(crate) fn keep_faults(&mut self, lasts: impl Fn(Route) -> bool) {
        let keep = |route, until: &mut u64| {
            *until = if lasts(route) && *until > system::now() { u64::MAX } else { 0 }
        };
        for (route, link) in &mut self.links {
            keep(*route, &mut link.held_until);
            keep(*route, &mut link.refused_until);
            keep(*route, &mut link.slow_until);
        }
        self.pipes.values_mut().for_each(|pipe| keep(pipe.route, &mut pipe.held_until));
    }

    /// The longest delay of a link that works.
    pub(crate) fn latency_max(&self) -> u64 {
        let slow = self.links.values().filter(|link| link.slow_until > system::now());
        slow.map(|link| link.slow_latency).fold(self.latency, u64::max)
    }

    /// The open pipes, with their routes.
    pub(crate) fn pipes(&self) -> Vec<(usize, Route)> {
        self.pipes.iter().map(|(number, pipe)| (*number, pipe.route)).collect()
    }

    /// Lets nothing arrive through one pipe for some time.
    pub(crate) fn hold(&mut self, pipe: usize, until: u64) {
        self.pipes.entry(pipe).and_modify(|pipe| pipe.held_until = until);
    }

    /// Resets a connection. Each end learns it after the data that is on its way there.
    pub(crate) fn reset(&mut self, pipe: usize) {
        self.send(pipe, Packet::Reset);
        self.send(pipe ^ 1, Packet::Reset);
    }

    /// Makes a machine silent. What it has not sent yet is lost.
    pub(crate) fn power_off(&mut self, machine: usize) {
        self.off.insert(machine);
        for pipe in self.pipes.values_mut().filter(|pipe| pipe.route.0 == machine) {
            pipe.lose_packets_from(self.random.usize(..4));
        }
    }

    /// Lets a machine reset the connections from before its loss of power.
    pub(crate) fn power_on(&mut self, machine: usize) {
        if self.off.remove(&machine) {
            for (pipe, _) in self.pipes().into_iter().filter(|(_, route)| route.0 == machine) {
                self.send(pipe, Packet::Reset);
            }
        }
    }

    fn draw_latency(&mut self, route: Route) -> u64 {
        let link = *self.link(route);
        let max = if link.slow_until > system::now() { link.slow_latency } else { self.latency };
        self.random.u64(1..=max)
    }

    fn send(&mut self, number: usize, packet: Packet) {
        let Some(route) = self.pipes.get(&number).map(|pipe| pipe.route) else { return };
        if !self.off.contains(&route.0) {
            let arrival = system::now() + self.draw_latency(route);
            self.pipe(number).push(arrival, packet);
            self.busy.insert(number);
        }
    }

    fn pipe(&mut self, number: usize) -> &mut Pipe {
        self.pipes.get_mut(&number).expect("a pipe exists while one of its sockets does")
    }

    /// Lets the packets arrive that are due.
    pub(crate) fn deliver(&mut self) {
        for number in std::mem::take(&mut self.busy) {
            let Some(pipe) = self.pipes.get_mut(&number) else { continue };
            let is_held = self.links.get(&pipe.route).is_some_and(|link| link.held_until > system::now());
            let is_unwanted = !is_held && pipe.deliver(self.news.entry(pipe.route.1).or_default());
            if pipe.is_busy() {
                self.busy.insert(number);
            }
            if pipe.is_reset() {
                self.pipe(number ^ 1).wake_writer();
            }
            if is_unwanted {
                self.send(number ^ 1, Packet::Reset);
            }
        }
    }

    /// Returns the number of the pipe from the caller and the listener; `None` if there is no response.
    fn open(&mut self, route: Route, port: u16) -> io::Result<Option<(usize, Listening)>> {
        let back = (route.1, route.0);
        let now = system::now();
        if self.link(route).refused_until > now {
            return Err(ErrorKind::ConnectionRefused.into());
        }
        let is_held = self.link(route).held_until.max(self.link(back).held_until) > now;
        if is_held || self.link(route).drops_connects || self.off.contains(&route.1) {
            return Ok(None);
        }
        let listener = self.listeners.get(&(route.1, port)).filter(|listener| !listener.is_closed());
        let listener = listener.ok_or(ErrorKind::ConnectionRefused)?.clone();
        let number = self.next_pipe;
        self.pipes.extend([(number, Pipe::new(route)), (number + 1, Pipe::new(back))]);
        self.next_pipe += 2;
        Ok(Some((number, listener)))
    }
}

pub(crate) async fn connect(world: &'static World, route: Route, port: u16) -> io::Result<Socket> {
    loop {
        let round_trip = 2 * world.network.get().draw_latency(route);
        sleep(round_trip).await;
        let opened = world.network.get().open(route, port)?;
        if let Some((pipe, listener)) = opened {
            drop(listener.send(Box::new(Socket::new(world, pipe + 1))));
            return Ok(Socket::new(world, pipe));
        }
        sleep(CONNECT_RETRY).await;
    }
}

/// The network as one member sees it.
#[derive(Debug)]
pub(crate) struct Adapter {
    pub(crate) world: &'static World,
    pub(crate) machine: usize,
}

impl Dial for Adapter {
    fn dial(&self, url: String) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
        let Self { world, machine } = *self;
        Box::pin(async move {
            let (to, port) =
                url.trim_start_matches("http://10.0.0.").split_once(':').expect("a URL of a machine");
            let to = to.parse().expect("a machine");
            let port = port.parse().expect("a port");
            // The system goes on connecting while the caller does not poll.
            let mut attempt = JoinSet::new();
            attempt.spawn(connect(world, (machine, to), port));
            Ok(Box::new(attempt.join_next().await.expect("there is a task")??) as Box<dyn Io>)
        })
    }
}

impl server::Network for Adapter {
    fn listen(&self, address: SocketAddr) -> io::Result<mpsc::UnboundedReceiver<Box<dyn Io + Sync>>> {
        let (listening, accepted) = mpsc::unbounded_channel();
        let old = self.world.network.get().listeners.insert((self.machine, address.port()), listening);
        assert!(old.is_none_or(|old| old.is_closed()), "{address} is in use");
        Ok(accepted)
    }
}
