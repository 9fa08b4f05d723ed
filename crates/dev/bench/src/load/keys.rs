//! A million keys: load, count, page, read, compact, defragment and restart, with the memory that this needs.

use std::time::Duration;

use anyhow::{Context, Result};
use api::etcdserverpb as pb;
use bytes::Bytes;
use prost::Message;

use super::Bench;
use super::list::put_other_key;
use crate::closed_loop::{Load, Numbered, Shape, Until, call, run};
use crate::messages::{self, COMPACT, DEFRAGMENT, PREFIX, PUT, RANGE, frame, framed};
use crate::results::{Figure, Meter, Unit};
use crate::server::{Target, now};
use crate::stats::Histogram;
use crate::wire::Connection;

const PAGE: i64 = 500;
/// Paging is stopped after this time, and its result extrapolated.
const PAGING_LIMIT: Duration = Duration::from_secs(60);

/// Loads the keys and runs all measurements on them.
pub(crate) async fn all(bench: &mut Bench<'_>) -> Result<()> {
    load(bench).await?;
    bench.memory("memory after the load")?;
    count(bench, 1).await?;
    page(bench, "page through all keys, limit 500", 0).await?;
    // No page was read at this revision while it was the current one.
    let mut connection = Connection::open(bench.server.address()).await?;
    let older = put_other_key(&mut connection).await?;
    put_other_key(&mut connection).await?;
    page(bench, "page through all keys, limit 500, at an older revision", older).await?;
    random_gets(bench).await?;
    bench.memory("memory after the reads")?;
    // The last read: where counting visits all keys, 200 counts at once keep a server busy for minutes.
    count(bench, 200).await?;
    compact(bench).await?;
    bench.memory("memory after compaction")?;
    put_during(bench, "defragmentation", DEFRAGMENT, &framed(&pb::DefragmentRequest {})).await?;
    restart(bench, "restart, after SIGTERM", "TERM").await?;
    bench.memory("memory after the restart")?;
    restart(bench, "restart, after SIGKILL", "KILL").await
}

async fn load(bench: &Bench<'_>) -> Result<()> {
    let total = bench.flags.keys();
    let load = Numbered::new(0, move |number, out: &mut Vec<u8>| {
        frame(&messages::put(messages::key(number, total), messages::value(number)), out);
    });
    let shape = Shape { path: PUT, in_flight: 200, until: Until::Requests(total) };
    bench.measure("load of all keys, 200 in flight", shape, load).await?;
    Ok(())
}

async fn count(bench: &Bench<'_>, in_flight: usize) -> Result<()> {
    let load = Numbered::new(0, |_, out: &mut Vec<u8>| frame(&messages::count(PREFIX), out));
    let shape = Shape { path: RANGE, in_flight, until: Until::Elapsed(bench.flags.window()) };
    bench.measure(&format!("count of all keys, {in_flight} in flight"), shape, load).await?;
    Ok(())
}

/// Measures [`read_pages`] for all keys.
#[expect(clippy::cast_precision_loss, reason = "pages and keys are few enough")]
async fn page(bench: &Bench<'_>, name: &str, revision: i64) -> Result<()> {
    let meter = Meter::start(bench.server)?;
    let begun = now();
    let Pages { latencies, keys, are_all } = read_pages(&bench.server.targets()[0], PREFIX, revision).await?;
    anyhow::ensure!(!are_all || keys == bench.flags.keys(), "paging found {keys} keys");
    let share = keys as f64 / bench.flags.keys() as f64;
    let note = (!are_all).then(|| format!("extrapolated from {:.0} %", share * 100.0));
    let figure = meter.figure(bench.server, begun.elapsed().as_secs_f64() / share, latencies.count())?;
    bench.add(name, Unit::Seconds, Figure { note, ..figure.with(&latencies) });
    Ok(())
}

/// The result of [`read_pages`].
#[derive(Default)]
pub(super) struct Pages {
    pub(super) latencies: Histogram,
    keys: u64,
    /// Whether the last page was read within the [`PAGING_LIMIT`].
    are_all: bool,
}

/// Reads the keys with a prefix in pages at a revision; 0 stands for that of the first page.
pub(super) async fn read_pages(target: &Target, prefix: &str, revision: i64) -> Result<Pages> {
    let mut connection = target.connect().await?;
    let mut request =
        pb::RangeRequest { limit: PAGE, revision, count_only: false, ..messages::count(prefix) };
    let mut pages = Pages::default();
    let begun = now();
    while !pages.are_all && begun.elapsed() < PAGING_LIMIT {
        let sent = now();
        let body = Bytes::from(call(&mut connection, RANGE, &framed(&request)).await?);
        // Decoding from `Bytes` copies no key and no value.
        let page = pb::RangeResponse::decode(body.slice(body.len().min(5)..))?;
        pages.latencies.record(sent.elapsed());
        pages.keys += page.kvs.len() as u64;
        if request.revision == 0 {
            request.revision = page.header.context("a response without a header")?.revision;
        }
        match page.kvs.last().filter(|_| page.more) {
            Some(last) => request.key = [&last.key[..], &[0]].concat().into(),
            None => pages.are_all = true,
        }
    }
    Ok(pages)
}

async fn random_gets(bench: &Bench<'_>) -> Result<()> {
    let total = bench.flags.keys();
    let load = Numbered::new(0, move |number: u64, out: &mut Vec<u8>| {
        let number = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
        frame(&messages::get(messages::key(number % total, total), false), out);
    });
    let shape = Shape { path: RANGE, in_flight: 200, until: Until::Elapsed(bench.flags.window()) };
    bench.measure("get among all keys, 200 in flight", shape, load).await?;
    Ok(())
}

/// Overwrites the keys in random order, starting with request `first`.
fn overwrites(first: u64, total: u64) -> impl Load {
    Numbered::new(first, move |number: u64, out: &mut Vec<u8>| {
        let number = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
        frame(&messages::put(messages::key(number % total, total), messages::value(number)), out);
    })
}

/// Compacts everything but the current revision.
async fn compact(bench: &Bench<'_>) -> Result<()> {
    let total = bench.flags.keys();
    // Overwrite a tenth of the keys, so that there is something to compact.
    let shape = Shape { path: PUT, in_flight: 200, until: Until::Requests(total / 10) };
    run(&bench.server.targets(), shape, &overwrites(0, total).into()).await?;
    bench.server.settle().await?;

    let mut connection = Connection::open(bench.server.address()).await?;
    let current: pb::RangeResponse = messages::unframed(
        &call(&mut connection, RANGE, &framed(&messages::get(PREFIX.into(), true))).await?,
    )?;
    let revision = current.header.context("a response without a header")?.revision;
    let compaction = framed(&pb::CompactionRequest { revision, physical: true });
    put_during(bench, "compaction", COMPACT, &compaction).await
}

/// Measures puts while another call runs, and the duration of that call.
async fn put_during(bench: &Bench<'_>, work: &str, path: &'static str, request: &[u8]) -> Result<()> {
    let total = bench.flags.keys();
    let mut connection = Connection::open(bench.server.address()).await?;
    let targets = bench.server.targets();
    let meter = Meter::start(bench.server)?;
    let begun = now();
    let working = async {
        call(&mut connection, path, request).await?;
        anyhow::Ok(begun.elapsed())
    };
    let shape = Shape { path: PUT, in_flight: 200, until: Until::Elapsed(bench.flags.window() * 2) };
    let writers = overwrites(total, total).into();
    let (took, outcome) = tokio::try_join!(working, run(&targets, shape, &writers))?;
    let figure = meter.outcome(bench.server, &outcome)?;
    bench.add(&format!("put during {work}, 200 in flight"), Unit::PerSecond, figure);
    let figure = Figure { value: took.as_secs_f64(), ..Figure::default() };
    bench.add(&format!("{work} under load"), Unit::Seconds, figure);
    bench.server.settle().await
}

async fn restart(bench: &mut Bench<'_>, name: &str, signal: &str) -> Result<()> {
    let took = bench.server.restart(signal).await?;
    let figure = Figure { value: took.as_secs_f64(), ..Figure::default() };
    bench.add(name, Unit::Seconds, figure);
    bench.server.settle().await
}
