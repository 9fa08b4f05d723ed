//! A load on a cluster that records every call with its times and its response, every watch event and every
//! lease renewal. The resulting [`Record`] checks the consistency of the cluster.
//!
//! Clients put, get and delete a few keys through all members, and never use a value twice. A failed call may
//! have taken effect, and is never retried. Watchers follow the same keys. When a stream ends or is silent
//! for too long, they continue from the last revision on the next member; some also change streams on their
//! own. Keepers renew leases.

mod archive;
mod client;
mod keeper;
mod messages;
mod record;
mod watching;

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};

use crate::linear::{Call, Moment};
use crate::random::Source;
use crate::{Cluster, Session, eventually};

pub use record::{Difference, Failure, Record};

/// The prefix of all keys of a load.
const ALL: &str = "load/";
/// The prefix of the clients' keys.
const CALLED: &str = "load/key/";
/// The prefix of the keepers' keys.
const LEASED: &str = "load/lease/";
/// The key that is written last. A watcher that receives it has received everything.
const END: &str = "load/~end";

/// The configuration of a load.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The number of clients; each makes one call at a time.
    pub clients: usize,
    /// The number of keys that the clients share.
    pub keys: u64,
    /// The number of watchers.
    pub watchers: usize,
    /// The number of leases that are kept alive.
    pub leases: usize,
    /// The pause of a client between two calls.
    pub rest: Duration,
    /// Whether keepers stop renewing some leases, which must then expire.
    pub abandons: bool,
    /// Records serializable reads as linearizable ones, so that the checker has a violation to find. The first
    /// client of each member makes only such reads.
    pub takes_past_for_now: bool,
    /// The seed of all random choices.
    pub seed: u64,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            clients: 8,
            keys: 5,
            watchers: 4,
            leases: 2,
            rest: Duration::from_millis(4),
            abandons: false,
            takes_past_for_now: false,
            seed: 1,
        }
    }
}

/// How long to wait for the clients of a failed cluster.
const GIVE_UP: Duration = Duration::from_secs(20);

/// The state that all tasks of a load share.
#[derive(Debug)]
struct Shared {
    begun: Instant,
    /// The client URLs of the members. Removed members stay in the list; the clients skip them after an
    /// error.
    urls: Mutex<Vec<String>>,
    /// Has the token that all tasks send.
    session: Session,
    /// Tells clients and keepers to end.
    over: AtomicBool,
    /// Watchers end when they have received this revision.
    last: AtomicU64,
    acknowledged_writes: AtomicU64,
    /// The last revision that each watcher received.
    watched: Vec<AtomicI64>,
}

impl Shared {
    fn now(&self) -> Moment {
        Moment::try_from(self.begun.elapsed().as_nanos()).expect("a test does not last for centuries")
    }

    fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    fn last(&self) -> i64 {
        self.last.load(Ordering::Relaxed).try_into().expect("it was a revision")
    }
}

/// A running load. Dropping it aborts its tasks.
#[derive(Debug)]
pub struct Load {
    shared: Arc<Shared>,
    clients: JoinSet<Vec<Call>>,
    watchers: JoinSet<watching::Seen>,
    keepers: JoinSet<Vec<keeper::Kept>>,
    archive: archive::Archive,
    /// The calls of clients that have ended.
    calls: Vec<Call>,
}

impl Load {
    /// Starts a load on the current members of the cluster.
    pub fn start(cluster: &Cluster, plan: &Plan) -> Self {
        let shared = Arc::new(Shared {
            begun: Instant::now(),
            urls: Mutex::new(cluster.client_urls()),
            session: cluster.session(0),
            over: AtomicBool::new(false),
            last: AtomicU64::new(i64::MAX.unsigned_abs()),
            acknowledged_writes: AtomicU64::new(0),
            watched: (0..plan.watchers).map(|_| AtomicI64::new(0)).collect(),
        });
        let mut seeds = Source::new(plan.seed);
        let mut load = Self {
            shared,
            clients: JoinSet::new(),
            watchers: JoinSet::new(),
            keepers: JoinSet::new(),
            archive: archive::Archive::default(),
            calls: Vec::new(),
        };
        for number in 0..plan.clients {
            let source = Source::new(seeds.below(u64::MAX));
            load.clients.spawn(client::run(load.shared.clone(), plan.clone(), number, source));
        }
        for number in 0..plan.watchers {
            let source = Source::new(seeds.below(u64::MAX));
            load.watchers.spawn(watching::run(load.shared.clone(), number, source));
        }
        for number in 0..plan.leases {
            let source = plan.abandons.then(|| Source::new(seeds.below(u64::MAX)));
            load.keepers.spawn(keeper::run(
                load.shared.clone(),
                number,
                keeper::ttl(cluster.target()),
                source,
            ));
        }
        load
    }

    /// Adds the client URL of a new member.
    ///
    /// # Panics
    /// Never: no thread panics while it holds the lock.
    pub fn add_member(&self, url: &str) {
        self.shared.urls.lock().expect("no thread panics with the lock").push(url.to_owned());
    }

    /// The number of acknowledged writes.
    pub fn acknowledged_writes(&self) -> u64 {
        self.shared.acknowledged_writes.load(Ordering::Relaxed)
    }

    /// Waits for this number of further acknowledged writes.
    ///
    /// # Panics
    /// If they are not acknowledged within the timeout.
    pub async fn goes_on(&self, more: u64) {
        let enough = self.acknowledged_writes() + more;
        eventually("writes that are acknowledged", async || {
            (self.acknowledged_writes() >= enough).then_some(())
        })
        .await;
    }

    /// Compacts the history up to the last revision that all watchers have received, and archives it for the
    /// check. The compaction may fail unnoticed, because the member may be killed.
    ///
    /// # Panics
    /// If the history cannot be read.
    pub async fn compact(&self, cluster: &Cluster, through: usize) {
        let all_saw = self.shared.watched.iter().map(|last| last.load(Ordering::Relaxed)).min().unwrap_or(0);
        self.archive.compact(cluster, through, all_saw).await;
    }

    /// Ends the load. All members must run: this waits until the watchers have received everything. If it
    /// fails, [`give_up`](Self::give_up) still returns the calls.
    ///
    /// # Panics
    /// If the cluster does not serve requests.
    pub async fn end(&mut self, cluster: &Cluster) -> Record {
        self.shared.over.store(true, Ordering::Relaxed);
        while let Some(done) = self.clients.join_next().await {
            self.calls.extend(done.expect("the load's own tasks do not panic"));
        }
        let kept: Vec<_> = collect(&mut self.keepers).await.into_iter().flatten().collect();
        for lease in kept.iter().filter(|lease| lease.abandoned) {
            record::is_gone(cluster, &lease.key).await;
        }
        let last = record::end_of_history(cluster).await;
        self.shared.last.store(last.unsigned_abs(), Ordering::Relaxed);
        let seen = collect(&mut self.watchers).await;
        Record::new(std::mem::take(&mut self.calls), seen, kept, self.archive.take(), last)
    }
}

impl Load {
    /// Ends the load of a failed cluster, and returns the calls of all clients that end within the timeout.
    pub async fn give_up(mut self) -> Vec<Call> {
        self.shared.over.store(true, Ordering::Relaxed);
        while let Ok(Some(done)) = tokio::time::timeout(GIVE_UP, self.clients.join_next()).await {
            // A client that panicked has no record.
            self.calls.extend(done.unwrap_or_default());
        }
        self.calls
    }
}

async fn collect<T: 'static>(tasks: &mut JoinSet<T>) -> Vec<T> {
    let mut all = Vec::new();
    while let Some(done) = tasks.join_next().await {
        all.push(done.expect("the load's own tasks do not panic"));
    }
    all
}

/// The connections of a task to all members, opened on first use.
struct Members {
    shared: Arc<Shared>,
    channels: Vec<Channel>,
    /// The index of the current member.
    current: usize,
}

impl Members {
    fn new(shared: Arc<Shared>, number: usize) -> Self {
        let mut members = Self { shared, channels: Vec::new(), current: number };
        members.learn();
        members.current = number % members.channels.len();
        members
    }

    fn session(&self) -> Session {
        self.shared.session.over(self.channels[self.current].clone())
    }

    /// Switches to the next member.
    fn next(&mut self) {
        self.learn();
        self.current = (self.current + 1) % self.channels.len();
    }

    /// Switches to a random member.
    fn any(&mut self, source: &mut Source) {
        self.learn();
        self.current = below(source, self.channels.len());
    }

    fn learn(&mut self) {
        let urls = self.shared.urls.lock().expect("no thread panics with the lock");
        for url in urls.iter().skip(self.channels.len()) {
            let endpoint = Endpoint::from_shared(url.clone()).expect("a well-formed URL");
            self.channels.push(endpoint.connect_timeout(Duration::from_secs(1)).connect_lazy());
        }
    }
}

/// A random number below `end`.
fn below(source: &mut Source, end: usize) -> usize {
    let end = u64::try_from(end).expect("a small number");
    usize::try_from(source.below(end)).expect("a small number")
}
