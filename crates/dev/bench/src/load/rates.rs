//! Kubernetes updates on three members with mTLS: idle, at the highest rate, and at fixed rates.
//!
//! A production cluster is rarely saturated. At a few hundred updates per second its batches are small, so each update
//! costs several times the CPU time that it costs at the highest rate. Each member serves a watch on all objects, as
//! for its own API server.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::Result;

use super::Bench;
use super::guarded::Guarded;
use super::watch::Audience;
use crate::closed_loop::{Shape, Until, run};
use crate::messages::TXN;
use crate::results::{FIXED, Figure, Meter, Unit};
use crate::server::now;
use crate::stats::Histogram;

/// The prefix of all objects.
const OBJECTS: &str = "/registry/kind-";
const KINDS: usize = 50;
const IN_FLIGHT: usize = 64;
/// Each measurement takes as long as this number of other loads, so that it includes several flushes.
const WINDOWS: u32 = 3;
/// A fixed rate above this share of the highest rate would only measure a growing queue.
const SHARE_MAX: f64 = 0.9;

/// Runs the load.
pub(crate) async fn all(bench: &mut Bench<'_>) -> Result<()> {
    bench.server.settle().await?;
    bench.baton.pass().await;
    idle(bench).await?;
    let mut objects = create_objects(bench).await?;
    bench.server.settle().await?;
    bench.baton.pass().await;

    let (highest, _) = measure(bench, &objects).await?;
    let rate_max = SHARE_MAX * highest.value;
    bench.add(&format!("TLS: 8 kB updates, {IN_FLIGHT} in flight"), Unit::PerSecond, highest);
    for &rate in &bench.flags.rates {
        bench.baton.pass().await;
        if f64::from(rate) > rate_max {
            let omission = format!("{} cannot sustain {rate} updates per second", bench.server.name());
            bench.results.borrow_mut().omit(omission);
            continue;
        }
        objects.get_mut().interval = Duration::from_secs(1) / rate;
        let (updates, delays) = measure(bench, &objects).await?;
        bench.add(&format!("{FIXED} {rate}/s"), Unit::PerSecond, updates);
        bench.add(&format!("TLS: event delay at {rate} updates/s"), Unit::Seconds, Figure::median(&delays));
    }
    Ok(())
}

/// Writes the objects, and returns the load that updates them.
async fn create_objects(bench: &Bench<'_>) -> Result<RefCell<Guarded>> {
    let count = bench.flags.scaled(15_000);
    let key =
        |number| format!("{OBJECTS}{:02}/namespace-{:03}/object-{number:06}", number % KINDS, number % 997);
    let mut objects = RefCell::new(Guarded::new((0..count).map(key), size));
    objects.get_mut().value = bench.flags.object();
    let shape = Shape { path: TXN, in_flight: 200, until: Until::Requests(count as u64) };
    run(&bench.server.targets(), shape, &objects).await?;
    Ok(objects)
}

/// The size of an object: 2 to 20 kB, on average 8 kB. Small objects are more common.
const fn size(number: usize) -> usize {
    let step = number * 7919 % 1001;
    2000 + 18 * step * step / 1000
}

/// Adds the CPU time of all members without clients.
async fn idle(bench: &Bench<'_>) -> Result<()> {
    let before = bench.server.usage()?.cpu;
    let begun = now();
    tokio::time::sleep(WINDOWS * bench.flags.window()).await;
    let value = bench.server.usage()?.cpu.saturating_sub(before).div_duration_f64(begun.elapsed());
    bench.add("TLS: CPU time per idle second", Unit::Seconds, Figure { value, ..Figure::default() });
    Ok(())
}

/// Returns the figure of the updates, and the delays of their events.
async fn measure(bench: &Bench<'_>, objects: &RefCell<Guarded>) -> Result<(Figure, Histogram)> {
    let targets = bench.server.targets();
    let mut audience = Audience::at_each(&targets, OBJECTS).await?.timed();
    let meter = Meter::start(bench.server)?;
    let expected = Cell::new(None);
    let updating = async {
        let until = Until::Drained(WINDOWS * bench.flags.window());
        let outcome = run(&targets, Shape { path: TXN, in_flight: IN_FLIGHT, until }, objects).await?;
        expected.set(Some(outcome.latencies.count() * targets.len() as u64));
        anyhow::Ok(outcome)
    };
    let (updates, arrived) = tokio::try_join!(updating, audience.receive(&expected))?;
    bench.server.settle().await?;
    Ok((meter.outcome(bench.server, &updates)?, arrived.delays))
}
