//! Puts, reads and compare-and-put transactions of single keys, with 1, 200 and 1000 requests in flight.

use std::time::Duration;

use anyhow::{Context, Result};
use api::etcdserverpb as pb;
use bytes::Bytes;

use super::Bench;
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
            let shape = Shape { path: TXN, in_flight, until: Until::Elapsed(window) };
            bench
                .measure(&format!("compare-and-put, {in_flight} in flight"), shape, Guarded::new(in_flight))
                .await?;
        }
    }
    Ok(())
}

/// The CPU time so far of each of the [`SERIAL_THREADS`]; `None` for etcd.
fn serial_cpu(bench: &Bench<'_>) -> Option<Vec<Duration>> {
    SERIAL_THREADS.iter().map(|name| proc::thread_cpu(bench.server.pid()?, name)).collect()
}

/// Adds the CPU time per put of each serial thread, and the rate at which the busiest one fills a core.
fn ceiling(bench: &mut Bench<'_>, in_flight: usize, times: impl Iterator<Item = Duration>) {
    let mut add = |what: &str, unit, value| {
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
    let shape = Shape { path: PUT, in_flight, until: Until::Elapsed(window) };
    let name = format!("{what}put, {in_flight} in flight");
    bench.measure(&name, shape, Numbered::new(0, put_hot)).await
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
    let shape = Shape { path: RANGE, in_flight, until: Until::Elapsed(window) };
    let word = if serializable { "serializable" } else { "linearizable" };
    bench.measure(&format!("{what}get {word}, {in_flight} in flight"), shape, load).await?;
    Ok(())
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

/// Each slot updates a key of its own, if its mod revision is the one last seen.
struct Guarded {
    keys: Vec<(Bytes, i64)>,
    written: u64,
}

impl Guarded {
    fn new(slots: usize) -> Self {
        let key = |slot| (format!("/registry/leases/node-{slot:0>6}").into(), 0);
        Self { keys: (0..slots).map(key).collect(), written: 0 }
    }
}

impl Load for Guarded {
    const WANTS_ANSWERS: bool = true;

    fn request(&mut self, slot: usize, out: &mut Vec<u8>) {
        let (key, mod_revision) = &self.keys[slot];
        self.written += 1;
        frame(&messages::guarded_put(key, messages::value(self.written), *mod_revision), out);
    }

    fn answer(&mut self, slot: usize, body: &[u8]) -> Result<()> {
        let answer: pb::TxnResponse = messages::unframed(body)?;
        if answer.succeeded {
            self.keys[slot].1 = answer.header.context("a response without a header")?.revision;
            return Ok(());
        }
        // An earlier round wrote the key; continue from its current revision.
        let first = answer.responses.into_iter().next().and_then(|op| op.response);
        let Some(pb::response_op::Response::ResponseRange(range)) = first else {
            anyhow::bail!("a failed transaction without the result of its read");
        };
        self.keys[slot].1 =
            range.kvs.first().context("the key of a failed comparison does not exist")?.mod_revision;
        Ok(())
    }
}
