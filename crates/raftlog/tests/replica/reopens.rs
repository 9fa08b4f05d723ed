//! Opens of a directory whose last replica is still stopping.

use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use raftlog::{Config, Error, Replica, ReplicaBuilder};

use crate::replica::counter::Counter;
use crate::replica::{Sites, TIMEOUT, soon, until};

/// On a busy machine, the stop may outlast the wait. Only then may an open fail.
async fn reopen(builder: impl Fn() -> ReplicaBuilder<Counter<1>>) -> Replica<Counter<1>> {
    loop {
        let begun = Instant::now();
        match builder().open(Counter(0)).await {
            Err(Error::Locked { .. }) if begun.elapsed() >= Duration::from_secs(5) => {}
            opened => return opened.unwrap(),
        }
    }
}

/// Regression: the open failed at once with `Error::Locked`.
#[tokio::test]
async fn an_open_waits_for_a_dropped_replica_and_for_cancelled_opens() {
    let sites = Sites::new();
    for cancelled in 0..6 {
        for _ in 0..cancelled {
            drop(sites.single(1).open(Counter::<1>(0)).now_or_never());
        }
        let replica = soon("an open", reopen(|| sites.single(1))).await;
        assert_eq!(replica.propose("add").await, Ok(Some(cancelled + 1)));
    }
}

/// Regression: the cancelled open of a sole member kept the directory for two election timeouts.
#[tokio::test]
async fn a_cancelled_open_stops_waiting_for_an_earlier_cluster() {
    let sites = Sites::new();
    let builder = |election_timeout| {
        let builder = Replica::builder(Config { election_timeout, ..sites.config(1) });
        builder.bootstrap([(1, sites.url(1))]).listen(sites.port(1).listener())
    };
    tokio::select! {
        opened = builder(TIMEOUT).open(Counter::<1>(7)) => panic!("the open has not waited: {opened:?}"),
        () = until("a save", || sites.path("1/raftlog-machine").exists()) => {}
    }
    let replica = soon("an open", reopen(|| builder(Duration::from_millis(500)))).await;
    assert_eq!(replica.propose("add").await, Ok(Some(8)));
}
