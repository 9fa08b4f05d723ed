//! Starts, commands, changes of the membership and stops.

use std::io::{self, Read, Write};
use std::path::Path;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use raftlog::{Config, Error, Machine, Replica, ReplicaBuilder, ReplicaError};
use tokio::net::TcpListener;

use crate::replica::{ReplicaPort, TIMEOUT, soon};

#[derive(Default)]
struct Tape(Vec<u8>);

impl Machine for Tape {
    type Output = usize;

    fn apply(&mut self, command: &[u8]) -> usize {
        self.0.extend(command);
        assert_ne!(command, b"panic");
        self.0.len()
    }

    fn save(&self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&self.0)
    }

    fn load(from: &mut dyn Read) -> io::Result<Self> {
        let mut tape = Vec::new();
        from.read_to_end(&mut tape).map(|_| Self(tape))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_with_tls_grows_by_snapshots_keeps_the_order_and_shrinks() {
    let dir = tempfile::tempdir().unwrap();
    let tls = tls::self_signed(&dir.path().join("tls"), &["127.0.0.1".to_owned()], 1).unwrap();
    let mut replicas: Vec<Replica<Tape>> = Vec::new();
    for id in 1..=3 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let mut config = Config::new(id, 7, dir.path().join(id.to_string()));
        // The log is purged once, before the second member joins.
        config.snapshot_bytes = 100_000;
        config.keep_entries = 0;
        config.proposal_timeout = TIMEOUT;
        let builder = Replica::builder(config).bootstrap((id == 1).then_some((id, &url)));
        let replica = builder.listen(listener).tls(tls.clone()).open(Tape::default()).await.unwrap();
        if let Some(previous) = replicas.last() {
            previous.add_voter(id, &url).await.unwrap();
            previous.add_voter(id, &url).await.unwrap();
            for url in [&url, "http://127.0.0.1:1"] {
                assert!(matches!(previous.add_voter(9, url).await, Err(ReplicaError::Refused(_))));
            }
        } else {
            try_join_all((0..1100).map(|_| replica.propose(""))).await.unwrap();
            replica.propose(vec![1; 100_000]).await.unwrap();
            soon("a purge", async {
                while replica.status().purged.is_none_or(|purged| purged.index == 0) {
                    tokio::task::yield_now().await;
                }
            })
            .await;
        }
        let before = replica.read(|tape| tape.0.len()).await.unwrap();
        assert_eq!(before, 100_000 + 200 * replicas.len());
        // Regression: the proposals of a follower passed each other.
        let lengths = try_join_all((0..200).map(|byte| replica.propose([byte]))).await.unwrap();
        assert_eq!(lengths, Vec::from_iter(before + 1..=before + 200));
        replicas.push(replica);
    }
    assert!(matches!(replicas[2].remove(9).await, Err(ReplicaError::Refused(_))));
    for (id, replica) in (1..=2).zip(&replicas) {
        replicas[1].remove(id).await.unwrap();
        assert!(matches!(soon("a stop", replica.failed()).await, Error::Removed { .. }));
        replica.shutdown().await.unwrap_err();
    }
    assert!(matches!(replicas[2].remove(3).await, Err(ReplicaError::Refused(_))));
    assert!(matches!(replicas[2].add_voter(1, "https://127.0.0.1:1").await, Err(ReplicaError::Refused(_))));
    replicas[2].shutdown().await.unwrap();
}

/// Regression: a proposal directly after the start was sometimes refused.
#[tokio::test(flavor = "multi_thread")]
async fn a_single_replica_takes_commands_at_once_and_hides_the_state_after_a_panic() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { proposal_timeout: TIMEOUT, ..Config::single(1, 7, dir.path()) };
    for length in 1..=8 {
        let replica = Replica::builder(config.clone()).open(Tape::default()).await.unwrap();
        assert_eq!(replica.propose("x").await, Ok(length));
        replica.shutdown().await.unwrap();
    }
    let replica = Replica::builder(config).open(Tape::default()).await.unwrap();
    assert!(replica.propose("panic").await.unwrap_err().may_be_applied());
    assert_eq!(replica.read(|tape| tape.0.len()).await, Err(ReplicaError::Stopped));
    replica.shutdown().await.unwrap_err();
}

impl ReplicaPort {
    fn member(&self, id: u64, dir: &Path, election_timeout: Duration) -> ReplicaBuilder<Tape> {
        let config = Config::new(id, 7, dir.join(id.to_string()));
        Replica::builder(Config { proposal_timeout: TIMEOUT, election_timeout, ..config })
            .listen(self.listener())
    }
}

/// Regression: each of these mistakes gave a member a different state, or made it useless, without an error.
#[tokio::test]
async fn wrong_settings_are_harmless_or_refused() {
    let dir = tempfile::tempdir().unwrap();
    let ports = [(); 3].map(|()| ReplicaPort::new());
    let port = |id: u64| &ports[usize::try_from(id).unwrap() - 1];
    let member = |id| port(id).member(id, dir.path(), Duration::from_millis(500));
    let found = |id| member(id).bootstrap([(id, port(id).url())]).open(Tape(b"first".into()));
    let (first, other) = tokio::try_join!(found(1), found(3)).unwrap();
    let second = member(2).open(Tape(b"ignored".into())).await.unwrap();
    first.add_voter(2, port(2).url()).await.unwrap();
    assert_eq!(second.read(|tape| tape.0.clone()).await.unwrap(), b"first");

    let refused = second.add_voter(3, port(3).url()).await;
    assert!(
        matches!(&refused, Err(ReplicaError::Refused(why)) if why.contains("`bootstrap`")),
        "{refused:?}"
    );
    assert_eq!(other.membership().members.len(), 1);

    let copy = Config { log_dir: Some(dir.path().join("log")), ..Config::single(1, 7, dir.path().join("1")) };
    assert!(matches!(Replica::builder(copy).open(Tape::default()).await, Err(Error::Locked { .. })));

    first.shutdown().await.unwrap();
    let tls = tls::self_signed(&dir.path().join("tls"), &["127.0.0.1".to_owned()], 1).unwrap();
    for builder in [Replica::builder(Config::single(1, 7, dir.path().join("1"))), member(1).tls(tls)] {
        assert!(matches!(builder.open(Tape::default()).await, Err(Error::Config(_))));
    }
    for _ in 0..3 {
        let emptied =
            port(1).member(1, &dir.path().join("new disk"), TIMEOUT).bootstrap([(1, port(1).url())]);
        let opened = emptied.open(Tape::default()).await;
        assert!(matches!(opened, Err(Error::LogReplaced { .. })), "{opened:?}");
    }
}

/// Regression: a replica kept its threads and its directory if its start was cancelled or its runtime ended.
#[test]
fn a_dropped_replica_has_stopped_at_the_end_of_the_runtime() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { proposal_timeout: TIMEOUT, ..Config::single(1, 7, dir.path()) };
    let open = || Replica::builder(config.clone()).open(Tape::default());
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for length in 1..=2 {
        runtime().block_on(async { drop(open().now_or_never()) });
        let proposal = runtime().block_on(open()).unwrap().propose("x");
        assert_eq!(runtime().block_on(proposal), Ok(length));
    }
}
