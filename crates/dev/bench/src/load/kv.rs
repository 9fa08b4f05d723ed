//! Puts, reads and compare-and-put transactions of single keys, with 1, 200 and 1000 requests in flight.

use std::time::Duration;

use anyhow::Result;

use super::Bench;
use super::guarded::Guarded;
use crate::closed_loop::{Load, Numbered, Outcome, Shape, Until, run};
use crate::flags::LoadName;
use crate::messages::{self, PUT, RANGE, TXN, frame};
use crate::proc;
use crate::results::{Figure, Unit};

const IN_FLIGHT: [usize; 3] = [1, 200, 1000];
const HOT_KEYS: u64 = 10_000;
/// The threads of etcd-rs through which every put passes. More cores do not make them faster.
const SERIAL_THREADS: [&str; 2] = ["raftlog-writer", "raftlog-apply"];

/// Runs the selected loads of put, get and txn.
pub(crate) async fn all(bench: &mut Bench<'_>) -> Result<()> {
    fill(bench).await?;
    let window = bench.flags.window();
    if bench.flags.wants(LoadName::Put) {
        for in_flight in IN_FLIGHT {
            let before = serial_cpu(bench);
            let outcome = put(bench, "", in_flight, window).await?;
            if let Some((before, after)) = before.zip(serial_cpu(bench)).filter(|_| in_flight > 1) {
                let puts = u32::try_from(outcome.latencies.count())?.max(1);
                ceiling(
                    bench,
                    in_flight,
                    after.iter().zip(before).map(|(after, before)| (*after - before) / puts),
                );
            }
        }
    }
    if bench.flags.wants(LoadName::Get) {
        for serializable in [false, true] {
            for in_flight in IN_FLIGHT {
                get(bench, "", in_flight, serializable, window).await?;
            }
        }
    }
    if bench.flags.wants(LoadName::Txn) {
        for in_flight in IN_FLIGHT {
            let name = format!("compare-and-put, {in_flight} in flight");
            measure(bench, &name, TXN, in_flight, window, Guarded::node_leases(in_flight)).await?;
        }
    }
    Ok(())
}

/// The CPU time so far of each of the [`SERIAL_THREADS`]; `None` for etcd.
fn serial_cpu(bench: &Bench<'_>) -> Option<Vec<Duration>> {
    SERIAL_THREADS.iter().map(|name| proc::thread_cpu(bench.server.pid()?, name)).collect()
}

/// Adds the CPU time per put of each serial thread, and the rate at which the busiest one fills a core.
fn ceiling(bench: &Bench<'_>, in_flight: usize, times: impl Iterator<Item = Duration>) {
    let add = |what: &str, unit, value| {
        bench.add(
            &format!("put, {in_flight} in flight: {what}"),
            unit,
            Figure { value, ..Figure::default() },
        );
    };
    let mut longest = Duration::ZERO;
    for (thread, time) in SERIAL_THREADS.iter().zip(times) {
        add(&format!("CPU of {thread}"), Unit::Seconds, time.as_secs_f64());
        longest = longest.max(time);
    }
    add("ceiling with more cores", Unit::PerSecond, longest.as_secs_f64().recip());
}

/// Puts the hot keys. `what` is the prefix of the load's name.
pub(super) async fn put(
    bench: &mut Bench<'_>,
    what: &str,
    in_flight: usize,
    window: Duration,
) -> Result<Outcome> {
    let name = format!("{what}put, {in_flight} in flight");
    measure(bench, &name, PUT, in_flight, window, Numbered::new(0, put_hot)).await
}

/// Reads the hot keys. `what` is the prefix of the load's name.
pub(super) async fn get(
    bench: &mut Bench<'_>,
    what: &str,
    in_flight: usize,
    serializable: bool,
    window: Duration,
) -> Result<()> {
    let load = Numbered::new(0, move |number, out: &mut Vec<u8>| {
        frame(&messages::get(messages::hot_key(number), serializable), out);
    });
    let word = if serializable { "serializable" } else { "linearizable" };
    measure(bench, &format!("{what}get {word}, {in_flight} in flight"), RANGE, in_flight, window, load)
        .await?;
    Ok(())
}

async fn measure(
    bench: &mut Bench<'_>,
    name: &str,
    path: &'static str,
    in_flight: usize,
    window: Duration,
    load: impl Load,
) -> Result<Outcome> {
    let targets = bench.server.targets();
    let load = load.into();
    let turn = async |until| run(&targets, Shape { path, in_flight, until }, &load).await;
    bench.measure_in_turns(name, window, turn).await
}

fn put_hot(number: u64, out: &mut Vec<u8>) {
    frame(&messages::put(messages::hot_key(number), messages::value(number)), out);
}

/// Writes each hot key once, which also warms up the server.
pub(super) async fn fill(bench: &Bench<'_>) -> Result<()> {
    let shape = Shape { path: PUT, in_flight: 200, until: Until::Requests(HOT_KEYS) };
    run(&bench.server.targets(), shape, &Numbered::new(0, put_hot).into()).await?;
    bench.server.settle().await
}
