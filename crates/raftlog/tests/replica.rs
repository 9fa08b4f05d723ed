//! Replicas, with real ports. The kills, lost disks and full disks are in the crate `e2e`.

mod backups;
mod basics;
mod counter;
mod founding;
mod frozen;
mod moves;
mod parked;
mod reopens;
mod saves;
mod upgrades;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use raftlog::{Config, Machine, Replica, ReplicaBuilder};
use tempfile::TempDir;
use tokio::net::TcpListener;

/// A timeout that is long enough for slow machines.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Waits for something that must happen.
async fn soon<T>(what: &str, happens: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, happens).await.unwrap_or_else(|_| panic!("{what} has not happened"))
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let mut tick = tokio::time::interval(Duration::from_millis(5));
    soon(what, async {
        while !holds() {
            tick.tick().await;
        }
    })
    .await;
}

/// A port that stays taken while its member restarts.
struct ReplicaPort(std::net::TcpListener);

impl ReplicaPort {
    fn new() -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        Self(listener)
    }

    fn url(&self) -> String {
        format!("http://{}", self.0.local_addr().unwrap())
    }

    fn listener(&self) -> TcpListener {
        TcpListener::from_std(self.0.try_clone().unwrap()).unwrap()
    }
}

/// Directories and ports. The members 1 to 3 are the first voters.
struct Sites {
    dir: TempDir,
    ports: [ReplicaPort; 5],
    snapshot_entries: u64,
}

impl Sites {
    fn new() -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            ports: [(); 5].map(|()| ReplicaPort::new()),
            snapshot_entries: 100_000,
        }
    }

    fn port(&self, id: u64) -> &ReplicaPort {
        &self.ports[usize::try_from(id).unwrap() - 1]
    }

    fn url(&self, id: u64) -> String {
        self.port(id).url()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn config(&self, id: u64) -> Config {
        let config = Config::new(id, 7, self.path(&id.to_string()));
        Config { proposal_timeout: TIMEOUT, snapshot_entries: self.snapshot_entries, ..config }
    }

    fn member<M: Machine>(&self, id: u64) -> ReplicaBuilder<M> {
        let voters = (1..=3).filter(|_| id <= 3).map(|id| (id, self.url(id)));
        Replica::builder(self.config(id)).bootstrap(voters).listen(self.port(id).listener())
    }

    /// A member without a port.
    fn single<M: Machine>(&self, id: u64) -> ReplicaBuilder<M> {
        Replica::builder(Config { bootstrap: Config::single(id, 7, "").bootstrap, ..self.config(id) })
    }

    /// The leader comes first.
    async fn three<M: Machine>(&self, initial: impl Fn(u64) -> M) -> Vec<Replica<M>> {
        let mut all = try_join_all((1..=3).map(|id| self.member(id).open(initial(id)))).await.unwrap();
        try_join_all(all.iter().map(|replica| replica.read(|_| ()))).await.unwrap();
        all.sort_by_cached_key(|replica| !replica.status().is_leader);
        all
    }
}

/// Proposes `add` from several callers until `work` ends, and returns how often. No command may fail.
async fn under_load<M: Machine>(replica: &Replica<M>, work: impl Future<Output = ()>) -> u64 {
    let has_ended = AtomicBool::new(false);
    let caller = async |_| {
        let mut count = 0;
        while !has_ended.load(Ordering::Relaxed) {
            replica.propose("add").await.unwrap();
            count += 1;
        }
        count
    };
    let work = async {
        work.await;
        has_ended.store(true, Ordering::Relaxed);
    };
    tokio::join!(biased; join_all((0..4).map(caller)), work).0.into_iter().sum()
}
