//! Forwards TCP connections to the members of a cluster.

mod copy;
#[cfg(target_os = "linux")]
mod pipes;

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use std::{fmt, io};

use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use self::copy::Copier;
use crate::accept::accept;
use crate::discovery;
use crate::error::{Error, Result};
use crate::flags::GatewayOptions;

/// How long a member may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time between attempts to reach members again if the options set none, as in etcd.
const RETRY_DELAY: Duration = Duration::from_secs(5 * 60);

/// A running gateway. Dropping it closes all its connections.
#[derive(Debug)]
pub struct Gateway {
    address: SocketAddr,
    tasks: JoinSet<()>,
}

impl Gateway {
    /// Finds the members, and starts to accept connections.
    ///
    /// # Errors
    /// An endpoint or the address to listen on is invalid, or a member is the gateway itself.
    pub async fn start(options: GatewayOptions) -> Result<Self> {
        let addresses = net::listened(&options.listen_addr).await.map_err(|_| {
            Error::option(format!("failed to validate listen address: {}", options.listen_addr))
        })?;
        let members = Endpoints::find(&options).await?;
        members.check_against(&addresses, &options.listen_addr).await?;
        let failed = |source| Error::Listen { address: options.listen_addr.clone(), source };
        let (listener, address) = net::listen(&options.listen_addr).await.map_err(failed)?;
        tracing::info!(endpoints = %members, "ready to proxy client requests");
        let members = Arc::new(members);
        let delay = if options.retry_delay.is_zero() { RETRY_DELAY } else { options.retry_delay };
        let mut tasks = JoinSet::new();
        tasks.spawn(retry(members.clone(), delay));
        tasks.spawn(serve(listener, members));
        Ok(Self { address, tasks })
    }

    /// The address on which connections are accepted.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Forwards connections until the future is dropped.
    pub async fn run(mut self) {
        while self.tasks.join_next().await.is_some() {}
    }
}

async fn serve(listener: TcpListener, members: Arc<Endpoints>) {
    let mut connections = JoinSet::new();
    let copier = Arc::new(Copier::default());
    loop {
        tokio::select! {
            (client, _) = accept(&listener) => drop(connections.spawn(forward(client, members.clone(), copier.clone()))),
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Forwards a connection until both sides have closed it, or one is broken.
async fn forward(mut client: TcpStream, members: Arc<Endpoints>, copier: Arc<Copier>) {
    let Some(mut member) = members.connect().await else { return };
    let (from_client, to_client) = client.split();
    let (from_member, to_member) = member.split();
    if let Err(error) =
        tokio::try_join!(copier.copy(from_client, to_member), copier.copy(from_member, to_client))
    {
        tracing::debug!(%error, "connection broke");
    }
}

/// Tries the members again that could not be reached.
async fn retry(members: Arc<Endpoints>, delay: Duration) {
    loop {
        tokio::time::sleep(delay).await;
        for member in members.members.iter().filter(|member| !member.is_active()) {
            if let Err(error) = member.connect().await {
                tracing::warn!(
                    address = member.address,
                    interval = ?delay,
                    %error,
                    "failed to activate endpoint (stay inactive for another interval)"
                );
            }
        }
    }
}

/// The members, of which those that could not be reached are skipped.
struct Endpoints {
    members: Vec<Member>,
    /// The number of connections so far.
    turn: AtomicUsize,
}

struct Member {
    address: String,
    /// Members with a higher value are used only if none with a lower one is active.
    priority: u16,
    /// The share of the connections among members of the same priority.
    weight: u16,
    is_active: AtomicBool,
}

impl Endpoints {
    async fn find(options: &GatewayOptions) -> Result<Self> {
        let found = discovery::discover(&options.cluster, options.trusted_ca_file.as_deref()).await?;
        let mut members: Vec<Member> = found
            .iter()
            .map(|found| Member::new(found.address(), found.service.priority, found.service.weight))
            .collect();
        if members.is_empty() {
            let named = options.cluster.endpoints.iter().map(|endpoint| endpoint.trim());
            let addresses = named.filter(|endpoint| !endpoint.is_empty()).map(address);
            members = addresses.map(|address| Ok(Member::new(address?, 0, 0))).collect::<Result<_>>()?;
        }
        if members.is_empty() {
            return Err(Error::option("no endpoints found"));
        }
        Ok(Self { members, turn: AtomicUsize::new(0) })
    }

    /// Refuses members that are the gateway itself: a connection would go round for ever.
    async fn check_against(&self, own: &[SocketAddr], listen_addr: &str) -> Result<()> {
        let is_own = |other: SocketAddr| {
            let is_same = |own: IpAddr| own == other.ip() || own.is_unspecified() && other.ip().is_loopback();
            own.iter().any(|own| own.port() == other.port() && is_same(own.ip()))
        };
        for member in &self.members {
            // A name that is unknown now may be known later.
            let Ok(addresses) = net::resolve(&member.address).await else { continue };
            if let Some(own) = addresses.into_iter().find(|address| is_own(*address)) {
                return Err(Error::option(format!(
                    "SRV or endpoint ({}->{own}) should not resolve to the gateway listen addr ({listen_addr})",
                    member.address
                )));
            }
        }
        Ok(())
    }

    /// The active member whose turn it is.
    fn pick(&self) -> Option<&Member> {
        let best =
            self.members.iter().filter(|member| member.is_active()).map(|member| member.priority).min()?;
        let candidates =
            || self.members.iter().filter(|member| member.is_active() && member.priority == best);
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let total: usize = candidates().map(|member| usize::from(member.weight)).sum();
        if total == 0 {
            return candidates().nth(turn % candidates().count().max(1));
        }
        // The factor spreads the turns of a member, which would else all follow each other.
        let mut place = turn.wrapping_mul(7919) % total;
        candidates().find(|member| {
            let is_here = place < usize::from(member.weight);
            place = place.saturating_sub(usize::from(member.weight));
            is_here
        })
    }

    /// Connects to an active member. If there is none, tries all: waiting would not help this client.
    async fn connect(&self) -> Option<TcpStream> {
        let mut was_any_active = false;
        while let Some(member) = self.pick() {
            was_any_active = true;
            match member.connect().await {
                Ok(stream) => return Some(stream),
                Err(error) => tracing::warn!(address = member.address, %error, "deactivated endpoint"),
            }
        }
        if !was_any_active {
            for member in &self.members {
                if let Ok(stream) = member.connect().await {
                    return Some(stream);
                }
            }
        }
        None
    }
}

impl fmt::Display for Endpoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses: Vec<&str> = self.members.iter().map(|member| member.address.as_str()).collect();
        f.write_str(&addresses.join(","))
    }
}

impl Member {
    fn new(address: String, priority: u16, weight: u16) -> Self {
        Self { address, priority, weight, is_active: AtomicBool::new(true) }
    }

    fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Connects, and records whether the member is reachable.
    async fn connect(&self) -> io::Result<TcpStream> {
        let connecting = tokio::time::timeout(CONNECT_TIMEOUT, net::connect(&self.address));
        let connected =
            connecting.await.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "no answer")));
        if !self.is_active.swap(connected.is_ok(), Ordering::Relaxed) && connected.is_ok() {
            tracing::info!(address = self.address, "activated");
        }
        connected
    }
}

/// The address of an endpoint, which may be a URL.
fn address(endpoint: &str) -> Result<String> {
    let address = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest).trim_end_matches('/');
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    if port.is_none() || Path::new(address).is_absolute() {
        return Err(Error::option(format!("error parsing endpoint {endpoint:?}: it must be HOST:PORT")));
    }
    Ok(client::dialed(address).into_owned())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// A server that sends its name to each client and closes the connection.
    async fn server(name: &'static [u8]) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                client.write_all(name).await.unwrap();
            }
        });
        address
    }

    async fn gateway(endpoints: &[&str], retry_delay: Duration) -> Gateway {
        let mut options = GatewayOptions { retry_delay, ..GatewayOptions::default() };
        options.listen_addr = "127.0.0.1:0".to_owned();
        options.cluster.endpoints = endpoints.iter().map(|&endpoint| endpoint.to_owned()).collect();
        Gateway::start(options).await.unwrap()
    }

    async fn ask(gateway: &Gateway) -> String {
        let mut answer = String::new();
        let mut stream = TcpStream::connect(gateway.address()).await.unwrap();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    #[tokio::test]
    async fn members_are_used_in_turn_and_dead_ones_are_skipped() {
        let a = server(b"a").await;
        let b = server(b"b").await;
        // The port is free again at once, and nothing listens on it.
        let dead = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
        let gateway = gateway(&[&a, &dead, &format!("http://{b}")], Duration::ZERO).await;
        let mut answers = Vec::new();
        for _ in 0..8 {
            answers.push(ask(&gateway).await);
        }
        answers.sort();
        assert_eq!(answers.concat().trim_matches('a').trim_matches('b'), "");
        assert!(answers.iter().filter(|answer| *answer == "a").count().abs_diff(4) <= 1, "{answers:?}");
    }

    #[tokio::test]
    async fn a_client_reaches_a_member_that_has_come_back() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        drop(listener);
        let gateway = gateway(&[&address.to_string()], Duration::ZERO).await;
        assert_eq!(ask(&gateway).await, "");
        let listener = TcpListener::bind(address).await.unwrap();
        let answer = async { listener.accept().await.unwrap().0.write_all(b"back").await };
        let (answer, sent) = tokio::join!(ask(&gateway), answer);
        sent.unwrap();
        assert_eq!(answer, "back");
    }

    fn members(all: &[(u16, u16)]) -> Endpoints {
        let members = (0..).zip(all).map(|(index, (priority, weight))| {
            let index: u16 = index;
            Member::new(format!("m{index}:1"), *priority, *weight)
        });
        Endpoints { members: members.collect(), turn: AtomicUsize::new(0) }
    }

    fn picks(members: &Endpoints, count: usize) -> Vec<usize> {
        let mut picks = vec![0; members.members.len()];
        for _ in 0..count {
            let picked = members.pick().unwrap();
            picks[members.members.iter().position(|member| std::ptr::eq(member, picked)).unwrap()] += 1;
        }
        picks
    }

    #[test]
    fn priorities_and_weights_of_srv_records_count() {
        let all = members(&[(1, 0), (0, 3), (0, 1), (0, 0)]);
        assert_eq!(picks(&all, 400), [0, 300, 100, 0]);
        for member in &all.members[1..3] {
            member.is_active.store(false, Ordering::Relaxed);
        }
        assert_eq!(picks(&all, 4), [0, 0, 0, 4]);
        all.members[3].is_active.store(false, Ordering::Relaxed);
        assert_eq!(picks(&all, 4), [4, 0, 0, 0]);
    }

    async fn refusal(listen_addr: &str, endpoint: &str) -> String {
        let mut options = GatewayOptions { listen_addr: listen_addr.to_owned(), ..GatewayOptions::default() };
        options.cluster.endpoints = vec![endpoint.to_owned()];
        Gateway::start(options).await.unwrap_err().to_string()
    }

    #[tokio::test]
    async fn endpoints_that_cannot_work_are_refused() {
        assert!(
            refusal("127.0.0.1:0", "localhost").await.starts_with("error parsing endpoint \"localhost\"")
        );
        assert_eq!(refusal("127.0.0.1:0", "").await, "no endpoints found");
        assert_eq!(refusal("nonsense", "127.0.0.1:1").await, "failed to validate listen address: nonsense");
        for listen_addr in ["127.0.0.1:23790", "0.0.0.0:23790", ":23790"] {
            let text = refusal(listen_addr, "http://127.0.0.1:23790").await;
            assert!(text.contains("should not resolve to the gateway listen addr"), "{text}");
        }
    }
}
