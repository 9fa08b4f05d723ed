//! The load of a large Kubernetes cluster on three members with mTLS.
//!
//! Clients of all members update objects of 2 to 20 kB with compare-and-put. Beside them, nodes renew their leases,
//! a client lists one kind of objects after the other in pages, a follower has a watch with previous values on each kind,
//! and the history is compacted. The updates run first at the highest rate, and then for a long time at half the highest rate of the
//! slower product.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{Context, Result};
use api::etcdserverpb as pb;
use pb::watch_request::RequestUnion;

use super::Bench;
use super::guarded::Guarded;
use super::keys::read_pages;
use super::watch::Audience;
use crate::closed_loop::{Outcome, Shape, Until, call, run, run_over};
use crate::messages::{self, COMPACT, TXN, framed};
use crate::results::{Figure, Meter, Unit};
use crate::server::{Target, now};
use crate::stats::Histogram;

/// The prefix of all objects, but not of the node leases.
pub(super) const OBJECTS: &str = "/registry/kind-";
const KINDS: usize = 50;
const NODES: usize = 1000;
/// The kubelet's interval.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
const LIST_INTERVAL: Duration = Duration::from_secs(5);
/// The shortest and the longest time between compactions. Each removes the history before the previous one.
const COMPACTION_INTERVALS: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(120));
const IN_FLIGHT: usize = 200;
const HIGHEST: &str = "Kubernetes: updates at the highest rate";
const STEADY: &str = "Kubernetes: updates at a steady rate";

/// Runs the load.
pub(crate) async fn all(bench: &mut Bench<'_>) -> Result<()> {
    let mut objects = create_objects(bench, bench.flags.scaled(100_000)).await?;
    let mut leases = create(bench, Guarded::node_leases(NODES), NODES).await?;
    leases.get_mut().interval = RENEWAL_INTERVAL / u32::try_from(NODES)?;
    bench.server.settle().await?;
    bench.baton.pass().await;

    measure(bench, HIGHEST, 6 * bench.flags.window(), &objects, &leases).await?;
    bench.baton.pass().await;

    let slowest = bench.results.borrow().lowest(HIGHEST).context("the highest rate is unknown")?;
    let rate = bench.flags.steady_rate.map_or(slowest / 2.0, f64::from);
    objects.get_mut().interval = Duration::try_from_secs_f64(rate.recip())?;
    // A stall can last until requests time out. That is a result, too, and the other groups must still run.
    if let Err(error) = measure(bench, STEADY, bench.flags.steady(), &objects, &leases).await {
        let note = Some(format!("{error:#}"));
        bench.add(
            &format!("{STEADY}: failed runs"),
            Unit::Count,
            Figure { value: 1.0, note, ..Figure::default() },
        );
    }
    Ok(())
}

/// Writes this number of objects, and returns the load that updates them.
pub(super) async fn create_objects(bench: &Bench<'_>, count: usize) -> Result<RefCell<Guarded>> {
    let keys =
        (0..count).map(|number| format!("{}namespace-{:03}/object-{number:06}", kind(number), number % 997));
    let mut objects = Guarded::new(keys, size);
    if !bench.flags.random_objects {
        objects.value = messages::object_of;
    }
    create(bench, objects, count).await
}

async fn create(bench: &Bench<'_>, load: Guarded, count: usize) -> Result<RefCell<Guarded>> {
    let shape = Shape { path: TXN, in_flight: IN_FLIGHT, until: Until::Requests(count as u64) };
    let load = RefCell::new(load);
    run(&bench.server.targets(), shape, &load).await?;
    Ok(load)
}

/// The prefix of the kind of an object.
fn kind(number: usize) -> String {
    format!("{OBJECTS}{:02}/", number % KINDS)
}

/// The size of an object: 2 to 20 kB, on average 8 kB. Small objects are more common.
const fn size(number: usize) -> usize {
    let step = number * 7919 % 1001;
    2000 + 18 * step * step / 1000
}

/// Runs all clients for `time`.
#[expect(clippy::cast_precision_loss, reason = "a ratio needs no 53 bits")]
async fn measure(
    bench: &Bench<'_>,
    name: &str,
    time: Duration,
    objects: &RefCell<Guarded>,
    leases: &RefCell<Guarded>,
) -> Result<()> {
    let ([_, follower], targets) = (bench.server.roles().await?, bench.server.targets());
    let mut audience = Audience::open_each(&follower, KINDS, KINDS, |number| watch(&kind(number))).await?;
    let put_bytes = || objects.borrow().bytes + leases.borrow().bytes;
    let (meter, put_before, updated) = (Meter::start(bench.server)?, put_bytes(), Cell::new(None));
    let shape = Shape { path: TXN, in_flight: IN_FLIGHT, until: Until::Drained(time) };
    let updating = async {
        let outcome = run(&targets, shape, objects).await?;
        updated.set(Some(outcome.latencies.count()));
        anyhow::Ok(outcome)
    };
    let (updates, renewals, lists, _, ()) = tokio::try_join!(
        updating,
        run_over(&targets, targets.len(), shape, leases),
        list(&follower, time),
        audience.receive(&updated),
        compact(&follower, time, objects),
    )?;
    let count = updates.latencies.count();
    bench.server.settle().await?;

    let figure = meter.outcome(bench.server, &updates)?;
    let written = figure.written.unwrap_or_default() * count as f64 / targets.len() as f64;
    bench.add(name, Unit::PerSecond, figure);
    bench.add(&format!("{name}: node leases"), Unit::PerSecond, Figure::of(&renewals));
    bench.add(&format!("{name}: pages of lists"), Unit::PerSecond, Figure::of(&lists));
    let figure = Figure { value: written / (put_bytes() - put_before) as f64, ..Figure::default() };
    bench.add(&format!("{name}: bytes that a member writes for each byte put"), Unit::Factor, figure);
    Ok(())
}

/// The framed request for a watch with previous values.
pub(super) fn watch(prefix: &str) -> Vec<u8> {
    let mut request = messages::watch(prefix, true);
    if let Some(RequestUnion::CreateRequest(create)) = &mut request.request_union {
        create.prev_kv = true;
    }
    framed(&request)
}

/// Lists one kind in each interval. The result has the latencies of the pages.
async fn list(target: &Target, time: Duration) -> Result<Outcome> {
    let (mut latencies, begun) = (Histogram::default(), now());
    let mut ticks = tokio::time::interval(LIST_INTERVAL);
    for number in 0..usize::try_from(time.as_secs().div_ceil(LIST_INTERVAL.as_secs()))? {
        ticks.tick().await;
        if begun.elapsed() < time {
            latencies.merge(&read_pages(target, &kind(number), 0).await?.latencies);
        }
    }
    Ok(Outcome { latencies, elapsed: time })
}

async fn compact(target: &Target, time: Duration, objects: &RefCell<Guarded>) -> Result<()> {
    let interval = (time / 3).clamp(COMPACTION_INTERVALS.0, COMPACTION_INTERVALS.1);
    let mut ticks = tokio::time::interval(interval);
    ticks.tick().await;
    for _ in 1..time.as_secs() / interval.as_secs() {
        let request = pb::CompactionRequest { revision: objects.borrow().revision, physical: false };
        ticks.tick().await;
        call(&mut target.connect().await?, COMPACT, &framed(&request)).await?;
    }
    Ok(())
}
