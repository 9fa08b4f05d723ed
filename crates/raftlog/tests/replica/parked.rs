//! Futures that the application polls once, and then keeps or drops.

use std::io::{self, Read, Write};
use std::sync::Barrier;

use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use raftlog::{Machine, Replica};

use crate::replica::counter::Counter;
use crate::replica::{Sites, soon, under_load};

static HOLD: Barrier = Barrier::new(2);

/// The command `hold` meets the test at [`HOLD`] when it begins and before it ends.
struct HoldingMachine;

impl Machine for HoldingMachine {
    type Output = ();

    fn apply(&mut self, command: &[u8]) {
        if command == b"hold" {
            HOLD.wait();
            HOLD.wait();
        }
    }

    fn save(&self, _: &mut dyn Write) -> io::Result<()> {
        Ok(())
    }

    fn load(_: &mut dyn Read) -> io::Result<Self> {
        Ok(Self)
    }
}

fn calls<'a>(sites: &Sites, replica: &'a Replica<HoldingMachine>) -> Vec<LocalBoxFuture<'a, ()>> {
    vec![
        replica.read(|_| ()).map(Result::unwrap).boxed_local(),
        replica.read_local(|_| ()).map(Result::unwrap).boxed_local(),
        replica.propose("nothing").map(Result::unwrap).boxed_local(),
        replica.backup(sites.path("backup")).map(|done| _ = done.unwrap()).boxed_local(),
        replica.add_voter(1, sites.url(1)).map(drop).boxed_local(),
        replica.update_url(1, sites.url(1)).map(drop).boxed_local(),
        replica.remove(9).map(drop).boxed_local(),
    ]
}

/// Regression: a read that had waited for a batch got a permit of the lock, and kept it until its next poll.
#[tokio::test]
async fn no_parked_or_dropped_call_blocks_another() {
    let sites = Sites::new();
    let builder = Replica::builder(sites.config(1)).bootstrap([(1, sites.url(1))]);
    let replica = builder.listen(sites.port(1).listener()).open(HoldingMachine).await.unwrap();
    let mut failed = Box::pin(replica.failed());
    assert!((&mut failed).now_or_never().is_none());
    for is_dropped in [false, true] {
        let held = replica.propose("hold");
        HOLD.wait();
        let mut parked = calls(&sites, &replica);
        parked.retain_mut(|call| call.now_or_never().is_none() && !is_dropped);
        let read_during_batch = replica.read_local(|_| ()).now_or_never();
        HOLD.wait();
        held.await.unwrap();
        assert!(read_during_batch.is_none());
        for call in calls(&sites, &replica).into_iter().chain(parked) {
            soon("the end of a call", call).await;
        }
    }
    let mut parked = Box::pin(replica.shutdown());
    drop((&mut parked).now_or_never());
    soon("the shutdown", replica.shutdown()).await.unwrap();
}

#[tokio::test]
async fn a_loop_over_buffered_reads_can_propose_on_each_member() {
    let sites = Sites::new();
    for replica in &sites.three(|_| Counter::<1>(0)).await {
        let mut reads = stream::iter(0..30).map(|_| replica.read(|counter| counter.0)).buffered(8);
        under_load(replica, async {
            while let Some(read) = reads.next().await {
                assert!(replica.propose("add").await.unwrap() > Some(read.unwrap()));
            }
        })
        .await;
    }
}
