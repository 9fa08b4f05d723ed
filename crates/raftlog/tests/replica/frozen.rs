//! A leader whose runtime stands still, while its host keeps the connections open.

use std::sync::mpsc;
use std::time::Duration;

use futures_util::future::join_all;
use raftlog::{Config, Replica};
use tokio::runtime::Builder;

use crate::replica::Sites;
use crate::replica::counter::Counter;

const ELECTION: Duration = Duration::from_secs(2);
/// A call times out after 10 s, and so does a silent connection.
const BEFORE_ANY_TIMEOUT: Duration = Duration::from_millis(9500);

/// Regression: the request waited for the frozen leader although another one had been elected.
#[test]
fn a_change_of_membership_follows_the_new_leader() {
    let sites = Sites::new();
    let runtimes =
        [(); 3].map(|()| Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap());
    let opening = (1..=3).zip(&runtimes).map(|(id, runtime)| {
        let _entered = runtime.enter();
        let builder = Replica::builder(Config { election_timeout: ELECTION, ..sites.config(id) });
        let builder =
            builder.bootstrap((1..=3).map(|id| (id, sites.url(id)))).listen(sites.port(id).listener());
        runtime.spawn(builder.open(Counter::<1>(0)))
    });
    let opening = Vec::from_iter(opening);
    Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let replicas = Vec::from_iter(join_all(opening).await.into_iter().map(|one| one.unwrap().unwrap()));
        for replica in &replicas {
            replica.read(|_| ()).await.unwrap();
        }
        let leader = replicas.iter().position(|replica| replica.status().is_leader).unwrap();
        let (thaw, frozen) = mpsc::channel::<()>();
        let (has_frozen, freezing) = tokio::sync::oneshot::channel();
        runtimes[leader].spawn(async move {
            has_frozen.send(()).unwrap();
            frozen.recv().ok()
        });
        freezing.await.unwrap();
        let removal = replicas[(leader + 1) % 3].remove(replicas[leader].status().id);
        let removed = tokio::time::timeout(BEFORE_ANY_TIMEOUT, removal).await;
        drop(thaw);
        removed.expect("the request waits for no timeout").unwrap();
        join_all(replicas.iter().map(Replica::shutdown)).await;
    });
}
