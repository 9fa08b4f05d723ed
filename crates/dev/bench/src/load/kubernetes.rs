//! What kube-apiserver 1.34 asks of one member with mTLS, in a cluster of 500 nodes and 30,000 pods.
//!
//! The calls, their rates and the sizes of the objects follow a real API server. Each phase is fixed work on a fixed
//! schedule, so its result is the member's CPU time. One server runs all phases before the next starts, because leases
//! would expire between turns.

mod api_server;
mod go_client;
mod objects;
mod resource;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::etcdserverpb as pb;
use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use tokio::time::sleep;

use self::api_server::ApiServer;
use self::go_client::GoClient;
use self::objects::Objects;
use super::Bench;
use crate::closed_loop::{Numbered, Shape, Until, run_over};
use crate::flags::Flags;
use crate::messages::{self, PUT, TXN, frame, framed};
use crate::proc::{Sleeps, Usage};
use crate::results::{Figure, Unit};
use crate::server::now;

const NODES: usize = 500;
const PODS: usize = 30_000;
/// The pods that the API server creates before the others are put directly.
const FIRST_PODS: usize = 100;
/// The durations of the phases, in [seconds](second).
const ALONE: u32 = 15;
const IDLE: u32 = 20;
const RESTART: u32 = 10;
const CHURN: u32 = 40;
/// The page size of the watch cache.
const CACHE_PAGE: i64 = 10_000;

/// The flags that kubeadm gives a member.
pub(crate) fn member_flags(flags: &Flags) -> Vec<String> {
    let interval = format!("--watch-progress-notify-interval={}ms", (5 * second(flags)).as_millis());
    vec![interval, "--snapshot-count=10000".to_owned()]
}

/// A second of the schedule, which runs ten times as fast with `--quick`.
fn second(flags: &Flags) -> Duration {
    Duration::from_millis(flags.scaled(1000) as u64)
}

/// Runs the workload.
pub(crate) async fn all(bench: &mut Bench<'_>) -> Result<()> {
    let second = second(bench.flags);
    let pods = bench.flags.scaled(PODS);
    let target = &bench.server.targets()[0];
    let objects = &Objects::new(bench.flags.object());
    without_clients(bench, second).await?;

    let api = ApiServer::connect(target, objects, second).await?;
    api.start().await?;
    api.bootstrap().await?;
    sleep(5 * second).await;
    phase(bench, "idle", idle(&api)).await?;
    fill(&api).await?;
    drop(api);

    let batches = batches(objects, pods);
    phase(bench, "multiply", multiply(bench, batches)).await?;
    bench.server.restart("TERM").await?;
    bench.server.settle().await?;

    let api = phase(bench, "restart", async {
        let api = ApiServer::connect(target, objects, second).await?;
        restart(&api, pods).await?;
        Ok(api)
    });
    let api = Box::pin(api).await?;
    Box::pin(phase(bench, "churn", churn(&api, pods))).await?;
    bench.memory("Kubernetes: memory after churn")?;
    phase(bench, "recheck", recheck(&api, pods)).await
}

/// Adds the CPU time of a phase, with the background work that it leaves behind.
async fn phase<T>(bench: &Bench<'_>, name: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
    let before = bench.server.usage()?.cpu;
    let output = work.await.with_context(|| format!("the phase {name}"))?;
    bench.server.settle().await?;
    let value = bench.server.usage()?.cpu.saturating_sub(before).as_secs_f64();
    bench.add(
        &format!("Kubernetes: CPU time of {name}"),
        Unit::Seconds,
        Figure { value, ..Figure::default() },
    );
    Ok(output)
}

/// Adds the CPU time, wake-ups and memory of a new member without clients.
#[expect(clippy::cast_precision_loss, reason = "a rate needs no 53 bits")]
async fn without_clients(bench: &Bench<'_>, second: Duration) -> Result<()> {
    let pid = bench.server.pid().context("the member does not run")?;
    bench.server.settle().await?;
    sleep(3 * second).await;
    let before = Usage::of(pid)?.cpu;
    let sleeps = Sleeps::of(pid)?;
    let begun = now();
    sleep(ALONE * second).await;
    let cpu = Usage::of(pid)?.cpu.saturating_sub(before);
    let wake_ups = Sleeps::of(pid)?.since(&sleeps);
    let elapsed = begun.elapsed().as_secs_f64();
    for (name, unit, total) in
        [("CPU time", Unit::Seconds, cpu.as_secs_f64()), ("wake-ups", Unit::Factor, wake_ups as f64)]
    {
        let figure = Figure { value: total / elapsed, ..Figure::default() };
        bench.add(&format!("a member without clients: {name} per second"), unit, figure);
    }
    bench.memory("a member without clients: resident memory")
}

/// Starts `task` with the numbers from 0, at each `interval` within `time`. A slow task does not delay the next.
async fn every(interval: Duration, time: Duration, task: impl AsyncFn(usize) -> Result<()>) -> Result<()> {
    let task = &task;
    let starts = (0..).map(|number| interval * number).take_while(|start| *start < time);
    let tasks: Vec<_> = starts.enumerate().map(|(number, start)| (number, sleep(start))).collect();
    try_join_all(tasks.into_iter().map(|(number, start)| async move {
        start.await;
        task(number).await
    }))
    .await?;
    Ok(())
}

/// Runs `work` beside the API server's own periodic calls, for at least `time`. All events must then arrive.
async fn beside_upkeep(
    api: &ApiServer<'_>,
    time: Duration,
    work: impl Future<Output = Result<()>>,
) -> Result<()> {
    let renew = async |_| {
        sleep(api.second * 3 / 2).await;
        api.renew("kube-system/apiserver").await
    };
    tokio::try_join!(
        work,
        every(10 * api.second, time, renew),
        every(30 * api.second, time, async |_| api.status().await),
        sleep(time).map(Ok),
    )?;
    api.expect_events().await
}

/// A cluster of one node: the node, the scheduler and the controller manager renew their leases.
async fn idle(api: &ApiServer<'_>) -> Result<()> {
    let second = api.second;
    let time = IDLE * api.second;
    let work = async {
        tokio::try_join!(
            every(2 * second, time, async |_| api.renew("kube-system/kube-scheduler").await),
            every(2 * second, time, async |_| api.renew("kube-system/kube-controller-manager").await),
            every(10 * second, time, async |_| {
                sleep(second).await;
                api.renew_node(0).await
            }),
        )?;
        Ok(())
    };
    Box::pin(beside_upkeep(api, time, work)).await
}

/// Adds the nodes and the first pods.
async fn fill(api: &ApiServer<'_>) -> Result<()> {
    const WORKERS: usize = 16;
    let add_node = |node| async move {
        api.report_node(node).await?;
        api.renew_node(node).await
    };
    stream::iter(0..NODES).map(Ok).try_for_each_concurrent(WORKERS, add_node).await?;
    stream::iter(0..FIRST_PODS).map(Ok).try_for_each_concurrent(WORKERS, |pod| api.add_pod(pod)).await?;
    api.expect_events().await
}

/// The framed transactions that put the other pods, in another order than that of their keys.
fn batches(objects: &Objects, pods: usize) -> Vec<Bytes> {
    let put = |pod: &usize| {
        let put = messages::put(objects::pod_key(*pod), objects.value(objects::pod_bytes(*pod)));
        pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
    };
    let order: Vec<_> =
        (0..pods).map(|at| objects::scattered(at, pods)).filter(|pod| *pod >= FIRST_PODS).collect();
    let txn =
        |batch: &[usize]| pb::TxnRequest { success: batch.iter().map(put).collect(), ..Default::default() };
    order.chunks(32).map(|batch| framed(&txn(batch)).into()).collect()
}

/// Puts the other pods directly. Small puts then displace those large entries from the Raft log, which a restart reads.
async fn multiply(bench: &Bench<'_>, batches: Vec<Bytes>) -> Result<()> {
    let targets = bench.server.targets();
    let client = &GoClient::connect(&targets[0]).await?;
    let put = |batch| async move { client.send::<pb::TxnResponse>(TXN, batch).await.map(drop) };
    stream::iter(batches).map(Ok).try_for_each_concurrent(4, put).await?;

    let filler =
        Numbered::new(0, |_, out: &mut Vec<u8>| frame(&messages::put("/filler".into(), Bytes::new()), out));
    let shape =
        Shape { path: PUT, in_flight: 200, until: Until::Requests(bench.flags.scaled(11_000) as u64) };
    run_over(&targets, 1, shape, &filler.into()).await?;
    Ok(())
}

/// The API server starts over the full store. Until its cache of pods is ready, the store also serves the list of an
/// informer, which gets about a third of the way.
async fn restart(api: &ApiServer<'_>, pods: usize) -> Result<()> {
    let own_work = occupy_two_cores(RESTART * api.second);
    tokio::try_join!(api.start(), api.pods.list(500, 0, pods * 3 / 10), api.bootstrap(), own_work)?;
    let cached = api.pods.known();
    ensure!(cached == pods, "the list has {cached} of {pods} pods");
    Ok(())
}

/// A starting API server keeps about two cores busy. etcd takes more CPU time for the same calls if cores are idle.
async fn occupy_two_cores(time: Duration) -> Result<()> {
    let end = now() + time;
    try_join_all([(); 2].map(|()| tokio::task::spawn_blocking(move || while now() < end {}))).await?;
    Ok(())
}

/// All nodes renew their leases, two pods a second are replaced, events expire, consistent lists run, and the history
/// is compacted once.
async fn churn(api: &ApiServer<'_>, pods: usize) -> Result<()> {
    let second = api.second;
    let time = CHURN * api.second;
    let nodes = u32::try_from(NODES)?;
    let revision = api.pods.revision().await?;
    // Independent clients do not start together.
    let jitter = |number| sleep(second * u32::try_from(objects::scattered(number, 997)).unwrap_or(0) / 1994);
    let work = async {
        tokio::try_join!(
            every(10 * second / nodes, time, async |number| api.renew_node(number % NODES).await),
            every(300 * second / nodes, time, async |node| {
                jitter(node + 100).await;
                api.report_node(node).await
            }),
            every(second / 2, time, async |number| {
                jitter(number + 200).await;
                api.add_pod(pods + number).await
            }),
            every(second / 2, time, async |number| {
                jitter(number + 300).await;
                api.remove_pod(objects::scattered(number, pods)).await
            }),
            every(second, time, async |_| api.pods.consistent_list().await),
            every(second * 4 / 7, time, async |number| api.others[number % 2].consistent_list().await),
            async {
                sleep(time / 2).await;
                api.compact(revision).await
            },
        )?;
        Ok(())
    };
    Box::pin(beside_upkeep(api, time, work)).await
}

/// The API server compares its cache of pods with the store, at a revision that is no longer the newest.
async fn recheck(api: &ApiServer<'_>, pods: usize) -> Result<()> {
    let revision = api.pods.revision().await? - 100;
    let read = api.pods.list(CACHE_PAGE, revision, usize::MAX).await?.keys.len();
    // Some pods were being replaced at that revision.
    ensure!(read.abs_diff(pods) <= 2 * CHURN as usize, "the list has {read} of {pods} pods");
    Ok(())
}
