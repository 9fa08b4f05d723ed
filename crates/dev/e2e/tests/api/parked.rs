//! Futures and streams of the client library that the application stops polling.
//!
//! All unary calls share one function, so a few stand for the others. A parked wait for a lock keeps its place in the
//! queue by design, so each lock here has its own name.

use client::{Client, ConnectOptions, Error, LeaseId, Put, Session, Txn};
use e2e::{CONDITION_TIMEOUT, Member, each_target};
use futures_util::FutureExt as _;
use futures_util::future::{LocalBoxFuture, join_all};
use tokio::task::coop::unconstrained;

use etcd_rs_e2e as e2e;

fn options(member: &Member) -> ConnectOptions {
    ConnectOptions::new([member.client_url()])
        .connect_timeout(CONDITION_TIMEOUT)
        .ready_timeout(CONDITION_TIMEOUT)
}

fn succeeds<'a, T>(call: impl IntoFuture<Output = Result<T, Error>> + 'a) -> LocalBoxFuture<'a, ()> {
    async { drop(call.await.unwrap()) }.boxed_local()
}

/// Polls each call once, and keeps those that wait.
fn poll(calls: &mut Vec<LocalBoxFuture<'_, ()>>) {
    calls.retain_mut(|call| unconstrained(call).now_or_never().is_none());
}

async fn finish(calls: Vec<LocalBoxFuture<'_, ()>>) {
    tokio::time::timeout(CONDITION_TIMEOUT, join_all(calls)).await.expect("no call is blocked");
}

fn calls<'a>(
    client: &'a Client,
    session: &'a Session,
    lease: LeaseId,
    round: u8,
) -> Vec<LocalBoxFuture<'a, ()>> {
    let name = move |kind| format!("{kind}-{round}");
    vec![
        async { client.transport().wait_for_endpoint().await }.boxed_local(),
        succeeds(client.get("key")),
        succeeds(client.txn(Txn::new().then([Put::new("other", "value")]))),
        succeeds(client.members()),
        succeeds(client.lease_keep_alive_once(lease)),
        succeeds(async move { client.lease_keep_alive(lease).next().await.unwrap() }),
        succeeds(async { client.watch("key").start_revision(1).await?.next().await.unwrap() }),
        succeeds(async { client.watch("key").start_revision(1).direct().await?.next().await }),
        succeeds(async { client.snapshot().await?.next().await }),
        succeeds(client.mirror("key")),
        succeeds(client.stm(|stm| async move { stm.get("key").await })),
        succeeds(async { client.session(120).await?.close().await }),
        succeeds(async move { client.service(name("service")).endpoints().await }),
        succeeds(async move { client.barrier(name("barrier")).wait().await }),
        succeeds(async move { session.lock(name("lock")).await?.unlock().await }),
        succeeds(async move { session.write_lock(name("rw")).await?.unlock().await }),
        succeeds(async move { session.campaign(name("election"), "me").await?.resign().await }),
        succeeds(async move {
            let queue = client.queue(name("queue"));
            queue.enqueue("job").await?;
            queue.dequeue().await
        }),
    ]
}

each_target! {
    everywhere;

    /// The calls are parked at each of their waits in turn.
    async fn no_parked_or_dropped_call_blocks_another(member) {
        let client = Client::connect(options(&member).with_endpoints([member.client_url(); 2])).await.unwrap();
        client.put("key", "value").await.unwrap();
        let session = client.session(120).await.unwrap();
        let lease = LeaseId::new(client.lease_grant(120).await.unwrap().id);
        let mut rounds = (0..).map(|round| calls(&client, &session, lease, round));
        let mut parked = rounds.next().unwrap();
        while !parked.is_empty() {
            poll(&mut parked);
            poll(&mut rounds.next().unwrap());
            finish(rounds.next().unwrap()).await;
        }
    }

    /// Regression: eight unread responses of 1 MiB filled the window of the connection.
    async fn unread_responses_block_no_other_call(member) {
        let client = Client::connect(options(&member)).await.unwrap();
        client.put("key", vec![0; 1 << 20]).await.unwrap();
        let mut parked = Vec::new();
        for _ in 0..12 {
            let mut next = vec![succeeds(client.get("key"))];
            poll(&mut next);
            parked.extend(next);
            finish(vec![succeeds(client.get("key"))]).await;
        }
        finish(parked).await;
    }

    /// Regression: the first read of a transaction held a lock.
    async fn a_parked_read_of_a_transaction_blocks_no_other_read(member) {
        let client = Client::connect(options(&member)).await.unwrap();
        let transaction = client.stm(|stm| async move {
            let mut parked = vec![succeeds(stm.get("a"))];
            poll(&mut parked);
            finish(vec![succeeds(stm.get("b"))]).await;
            finish(parked).await;
            Ok::<_, Error>(())
        });
        transaction.await.unwrap();
    }
}
