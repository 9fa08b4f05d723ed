//! Futures and streams that the application polls once, and then keeps or drops.

use std::path::Path;
use std::sync::mpsc;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;

use super::HOUR;
use crate::{Db, LeaseId, RangeOptions, Result};

fn calls<'a>(db: &'a Db, lease: LeaseId, dir: &Path) -> Vec<LocalBoxFuture<'a, ()>> {
    fn succeeds<'a, T>(call: impl Future<Output = Result<T>> + 'a) -> LocalBoxFuture<'a, ()> {
        async { drop(call.await.unwrap()) }.boxed_local()
    }
    vec![
        succeeds(db.put("key", "value")),
        succeeds(db.delete("other")),
        succeeds(db.grant(HOUR)),
        succeeds(db.renew(lease)),
        succeeds(db.keep_alive(lease)),
        succeeds(db.get("key")),
        succeeds(db.range(RangeOptions::prefix(""))),
        succeeds(db.scan(RangeOptions::prefix(""))),
        succeeds(db.watch("key").into_future()),
        succeeds(db.snapshot(dir.join("snapshot"))),
        succeeds(db.status()),
        db.revoke(LeaseId::NONE).map(drop).boxed_local(),
        db.compact(1).map(drop).boxed_local(),
    ]
}

#[tokio::test]
async fn no_parked_or_dropped_call_blocks_another() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path().join("db")).await.unwrap();
    let lease = db.grant(HOUR).await.unwrap();
    let mut events = db.watch("key").await.unwrap();
    let mut revisions = db.watch("key").await.unwrap().revisions();
    assert!(events.recv().now_or_never().is_none() && revisions.next().now_or_never().is_none());
    for is_dropped in [false, true] {
        let (hold, held) = mpsc::channel::<()>();
        let mut parked = vec![db.transact(move |_| Ok(held.recv())).map(drop).boxed_local()];
        parked.extend(calls(&db, lease, dir.path()));
        parked.retain_mut(|call| call.now_or_never().is_none() && !is_dropped);
        drop(hold);
        for call in calls(&db, lease, dir.path()).into_iter().chain(parked) {
            call.await;
        }
    }
    let mut parked = Box::pin(db.close());
    drop((&mut parked).now_or_never());
    db.close().await.unwrap();
    assert_eq!(events.recv().await.unwrap().kv.value, "value");
}
