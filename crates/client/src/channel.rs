//! The connections: one per endpoint, used in turn.
//!
//! Connections open on first use and reopen automatically. An endpoint is down if it is unreachable, its
//! connection broke, it did not respond, it returned Unavailable or it is a learner. Calls skip it for a
//! while if another endpoint is up. Then a single call tries it again, while the others keep skipping it. The
//! time doubles with each failure, from a second to half a minute.
//! An endpoint that did not respond gets that call only after it has responded to a [`probe`].
//! [`dial`] opens the connections.

mod dial;
mod probe;
mod refusal;

pub use self::dial::dialed;

use std::error::Error as _;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use api::etcdrs::v1::store_client::StoreClient;
use api::etcdserverpb::auth_client::AuthClient;
use api::etcdserverpb::cluster_client::ClusterClient;
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::lease_client::LeaseClient;
use api::etcdserverpb::maintenance_client::MaintenanceClient;
use api::etcdserverpb::watch_client::WatchClient;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::error::{effective_code, from_learner, never_sent, was_refused};
use crate::{ConnectOptions, Error, Result};

use dial::Dialer;
use refusal::LastRejection;
pub(crate) use refusal::Refused;

const SKIP_TIME_MIN: Duration = Duration::from_secs(1);
const SKIP_TIME_MAX: Duration = Duration::from_secs(30);

/// A call that is dropped after waiting this long for a response marks its endpoint as down. With a request
/// timeout, half of it is used if that is shorter, because no call takes longer than the timeout.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);

/// The receive window of a [reopened](Pool::reopened) connection. It bounds the memory that one client of a proxy takes.
const OWN_CONNECTION_WINDOW: u32 = 8 << 20;

/// The connections to all endpoints of a client.
#[derive(Debug)]
pub(crate) struct Pool {
    connections: Vec<Arc<Connection>>,
    /// The number of leading connections that the user has given. The others come from the member list.
    given: usize,
    next: AtomicUsize,
    /// Changes or closes when [`wait_for_endpoint`](Self::wait_for_endpoint) may return.
    probed: OnceLock<watch::Receiver<()>>,
}

/// The connection to one endpoint.
#[derive(Debug)]
pub(crate) struct Connection {
    channel: Channel,
    dialer: Arc<Dialer>,
    pub(crate) endpoint: String,
    max_recv_bytes: usize,
    /// [`SILENCE_TIMEOUT`], or half the request timeout.
    silence_timeout: Duration,
    /// Set from a failure until the next response. Locked only for single reads and writes. All connections
    /// from [`Pool::reopened`] share it.
    down: Arc<Mutex<Option<Down>>>,
    last_rejection: LastRejection,
}

/// The state of an endpoint that is down.
#[derive(Clone, Copy, Debug)]
struct Down {
    until: Instant,
    skip_time: Duration,
    /// Whether the endpoint was reached, but the TLS handshake failed because one side rejected the other.
    is_refused: bool,
    /// The time of the next probe; `None` if the endpoint responds.
    probe_at: Option<Instant>,
}

impl Down {
    fn lasting(skip_time: Duration) -> Self {
        Self { until: Instant::now() + skip_time, skip_time, is_refused: false, probe_at: None }
    }

    fn is_over(self) -> bool {
        self.until <= Instant::now()
    }
}

impl Pool {
    pub(crate) fn new(options: &ConnectOptions) -> Result<Self> {
        if options.endpoints.is_empty() {
            return Err(Error::NoEndpoints);
        }
        let dialer = Arc::new(Dialer::new(options)?);
        let connections = options
            .endpoints
            .iter()
            .map(|endpoint| Ok(Arc::new(Connection::open(&dialer, endpoint, options)?)))
            .collect::<Result<_>>()?;
        Ok(Self::of(connections))
    }

    /// Uses connections that may also belong to another pool.
    pub(crate) fn of(connections: Vec<Arc<Connection>>) -> Self {
        Self { given: connections.len(), connections, next: AtomicUsize::new(0), probed: OnceLock::new() }
    }

    /// Other connections to the same endpoints. An endpoint that is down in one pool is down in both.
    pub(crate) fn reopened(&self, options: &ConnectOptions) -> Result<Self> {
        let options = &ConnectOptions { connection_window: Some(OWN_CONNECTION_WINDOW), ..options.clone() };
        let reopen = |old: &Arc<Connection>| {
            let new = Connection::open(&old.dialer, &old.endpoint, options)?;
            Ok(Arc::new(Connection { down: Arc::clone(&old.down), ..new }))
        };
        Ok(Self {
            connections: self.connections.iter().map(reopen).collect::<Result<_>>()?,
            given: self.given,
            next: AtomicUsize::new(self.next.fetch_add(1, Ordering::Relaxed)),
            probed: OnceLock::new(),
        })
    }

    /// A pool for other endpoints. The connections to endpoints that stay are kept.
    pub(crate) fn replaced(&self, endpoints: &[String], options: &ConnectOptions) -> Result<Self> {
        if endpoints.is_empty() {
            return Err(Error::NoEndpoints);
        }
        // The first endpoint of the options still decides about endpoints without a scheme, so that they keep their TLS.
        let all = options.endpoints.iter().chain(endpoints);
        let dialer = Arc::new(Dialer::new(&options.clone().with_endpoints(all))?);
        let open = |endpoint: &String| match self.find(endpoint) {
            Some(kept) => Ok(kept),
            None => Connection::open(&dialer, endpoint, options).map(Arc::new),
        };
        Ok(Self::of(endpoints.iter().map(open).collect::<Result<_>>()?))
    }

    /// A pool with the given endpoints of this one, and these members.
    pub(crate) fn with_members(&self, members: impl IntoIterator<Item = Arc<Connection>>) -> Self {
        let connections = self.connections[..self.given].iter().cloned().chain(members).collect();
        Self { given: self.given, ..Self::of(connections) }
    }

    /// Whether the URL of a member may join the given endpoints.
    pub(crate) fn may_add(&self, url: &str) -> bool {
        self.connections[0].dialer.may_add(url, &self.endpoints()[..self.given])
    }

    pub(crate) fn find(&self, endpoint: &str) -> Option<Arc<Connection>> {
        self.connections.iter().find(|connection| connection.endpoint == endpoint).cloned()
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.connections.iter().map(|connection| connection.endpoint.clone()).collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.connections.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.connections.is_empty()
    }

    /// The next endpoint that is up, or else that responds, or else any. The pool must not be empty.
    pub(crate) fn pick(&self) -> &Arc<Connection> {
        let count = self.connections.len();
        let first = self.next.fetch_add(1, Ordering::Relaxed) % count;
        let in_turn = || (0..count).map(|offset| &self.connections[(first + offset) % count]);
        // A single endpoint gets all calls, and needs no probes.
        in_turn()
            .find(|connection| count == 1 || connection.takes_calls())
            .or_else(|| in_turn().find(|connection| connection.responds()))
            .unwrap_or(&self.connections[first])
    }

    /// Whether all endpoints are down.
    pub(crate) fn all_down(&self) -> bool {
        self.connections.iter().all(|connection| connection.down().is_some())
    }

    /// Whether the TLS handshake was rejected at every endpoint, so that waiting does not help.
    pub(crate) fn all_refused(&self) -> bool {
        self.connections.iter().all(|connection| connection.down().is_some_and(|down| down.is_refused))
    }

    /// Whether there is more than one endpoint.
    pub(crate) fn has_others(&self) -> bool {
        self.connections.len() > 1
    }

    /// Whether a learner refused the request and there is another endpoint, which may be a voter.
    pub(crate) fn another_may_accept(&self, refusal: &Status) -> bool {
        self.has_others() && from_learner(refusal)
    }
}

impl Connection {
    fn open(dialer: &Arc<Dialer>, endpoint: &str, options: &ConnectOptions) -> Result<Self> {
        let last_rejection = LastRejection::default();
        Ok(Self {
            channel: dialer.open(endpoint, options, &last_rejection)?,
            dialer: Arc::clone(dialer),
            endpoint: endpoint.to_owned(),
            max_recv_bytes: options.max_recv_bytes.unwrap_or(usize::MAX),
            silence_timeout: options
                .request_timeout
                .map_or(SILENCE_TIMEOUT, |limit| SILENCE_TIMEOUT.min(limit / 2)),
            down: Arc::default(),
            last_rejection,
        })
    }

    /// Opens a connection to an endpoint that the options do not list.
    pub(crate) fn to(endpoint: &str, options: &ConnectOptions) -> Result<Self> {
        Self::open(&Arc::new(Dialer::new(&options.clone().with_endpoints([endpoint]))?), endpoint, options)
    }

    pub(crate) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    fn down(&self) -> MutexGuard<'_, Option<Down>> {
        self.down.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn mark_down(&self) {
        let mut down = self.down();
        // Calls that fail at the same time count as one failure.
        if down.is_none_or(Down::is_over) {
            *down = Some(Down::lasting(down.map_or(SKIP_TIME_MIN, |down| down.skip_time)));
        }
        if let Some(down) = &mut *down {
            down.probe_at.get_or_insert_with(|| Instant::now() + probe::INTERVAL);
        }
    }

    pub(crate) fn mark_up(&self) {
        *self.down() = None;
    }

    /// Records that a call or a stream failed. Unavailable means that there is no connection, or that the
    /// member has lost its cluster and would fail all further calls. Any other error shows that the endpoint
    /// is up.
    ///
    /// Returns the status, or a more precise one if the server rejected the TLS connection.
    pub(crate) fn failed(&self, status: Status) -> Status {
        let status = match self.last_rejection.status() {
            Some(rejected) if status.source().is_some() && !never_sent(&status) => rejected,
            _ => status,
        };
        if effective_code(&status) == Code::Unavailable || from_learner(&status) {
            self.mark_down();
            if let Some(down) = &mut *self.down() {
                down.is_refused = was_refused(&status);
                // A status without a source is a response.
                down.probe_at.take_if(|_| status.source().is_none());
            }
        } else {
            self.mark_up();
        }
        status
    }

    /// Returns a guard that a call holds while it waits for the response.
    pub(crate) fn waiting(&self) -> Waiting<'_> {
        Waiting { connection: self, since: Instant::now() }
    }

    /// Whether a call may use this endpoint. After a failure, only the first call that asks gets permission
    /// to try it.
    fn takes_calls(&self) -> bool {
        let mut down = self.down();
        match *down {
            None => true,
            Some(last @ Down { probe_at: Some(due), .. }) => {
                if due <= Instant::now() {
                    *down = Some(last.probing());
                    tokio::spawn(self.probe());
                }
                false
            }
            Some(last) if last.is_over() => {
                let next = Down::lasting((last.skip_time * 2).min(SKIP_TIME_MAX));
                *down = Some(Down { is_refused: last.is_refused, ..next });
                true
            }
            Some(_) => false,
        }
    }

    pub(crate) fn stub(&self) -> Stub {
        Stub { channel: self.channel.clone(), max_recv_bytes: self.max_recv_bytes }
    }
}

/// A call that waits for its response. If it is dropped after a long wait, the endpoint accepts connections
/// but does not respond, and is marked as down.
pub(crate) struct Waiting<'c> {
    connection: &'c Connection,
    since: Instant,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.since.elapsed() >= self.connection.silence_timeout {
            self.connection.mark_down();
        }
    }
}

/// Creates the generated gRPC clients for a connection. This is cheap: it clones two reference counts.
#[derive(Clone, Debug)]
pub(crate) struct Stub {
    channel: Channel,
    max_recv_bytes: usize,
}

macro_rules! stubs {
    ($($name:ident: $client:ident;)*) => {
        impl Stub {
            $(pub(crate) fn $name(self) -> $client<Channel> {
                $client::new(self.channel).max_decoding_message_size(self.max_recv_bytes)
            })*
        }
    };
}

impl Stub {
    /// A client for any method.
    pub(crate) fn any(self) -> Grpc<Channel> {
        Grpc::new(self.channel).max_decoding_message_size(self.max_recv_bytes)
    }
}

stubs! {
    kv: KvClient;
    watch: WatchClient;
    lease: LeaseClient;
    cluster: ClusterClient;
    maintenance: MaintenanceClient;
    auth: AuthClient;
    store: StoreClient;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool() -> Pool {
        Pool::new(&ConnectOptions::new(["127.0.0.1:0"; 3])).unwrap()
    }

    /// The index of the endpoint that the next call uses.
    fn turn(pool: &Pool) -> usize {
        let picked = pool.pick();
        pool.connections.iter().position(|other| Arc::ptr_eq(other, picked)).unwrap()
    }

    #[tokio::test]
    async fn endpoints_are_used_in_turn_and_skipped_while_down() {
        let pool = pool();
        let turns = || turn(&pool);
        assert_eq!([turns(), turns(), turns(), turns()], [0, 1, 2, 0]);
        pool.connections[1].mark_down();
        assert_eq!([turns(), turns(), turns()], [2, 2, 0]);
        pool.connections[1].mark_up();
        assert_eq!([turns(), turns()], [1, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn reopened_connections_skip_the_same_endpoints() {
        let pool = pool();
        let options = ConnectOptions::default();
        let first = pool.reopened(&options).unwrap();
        let second = pool.reopened(&options).unwrap();
        first.connections[1].mark_down();
        assert_eq!([turn(&first), turn(&second)], [0, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_endpoint_that_stays_down_is_tried_with_exponential_backoff() {
        let pool = pool();
        let start = Instant::now();
        let mut tries = Vec::new();
        pool.connections[0].failed(Status::unavailable("etcdserver: no leader"));
        while tries.len() < 7 {
            tokio::time::advance(SKIP_TIME_MIN).await;
            // Three calls use each of the three endpoints once.
            if [turn(&pool), turn(&pool), turn(&pool)].contains(&0) {
                tries.push(start.elapsed().as_secs());
                pool.connections[0].failed(Status::unavailable("etcdserver: no leader"));
            }
        }
        assert_eq!(tries, [1, 3, 7, 15, 31, 61, 91]);
        assert!(!pool.all_down());

        pool.connections[0].mark_up();
        pool.connections[0].failed(Status::unavailable("etcdserver: no leader"));
        tokio::time::advance(SKIP_TIME_MIN).await;
        assert!([turn(&pool), turn(&pool), turn(&pool)].contains(&0), "a success resets the backoff");
    }

    #[tokio::test]
    async fn an_endpoint_is_down_if_it_is_unavailable_or_a_learner() {
        let pool = pool();
        let is_down = |status: Status| {
            pool.connections[0].failed(status);
            pool.connections[0].down().is_some()
        };
        let learner = || Status::failed_precondition(api::status::NOT_SUPPORTED_FOR_LEARNER.text());
        assert!(is_down(Status::from_error(Box::new(std::io::Error::other("reset")))));
        assert!(
            !is_down(Status::invalid_argument("etcdserver: key is not provided")),
            "the endpoint responded"
        );
        assert!(
            is_down(Status::unavailable("etcdserver: request timed out")),
            "further calls would fail, too"
        );
        assert!(is_down(learner()));
        assert!(pool.another_may_accept(&learner()));
        assert!(!Pool::new(&ConnectOptions::default()).unwrap().another_may_accept(&learner()));
    }
}
