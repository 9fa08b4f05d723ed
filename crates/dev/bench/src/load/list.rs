//! One large answer, like a page with which the API server of Kubernetes fills its cache.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::etcdserverpb as pb;

use super::Bench;
use crate::closed_loop::{Numbered, Shape, Until, call, call_with, run};
use crate::messages::{self, PUT, RANGE, frame, framed};
use crate::results::{Meter, Unit};
use crate::server::now;
use crate::stats::Histogram;
use crate::wire::Connection;

const VALUE_BYTES: usize = 11_000;
const READS: u64 = 5;
/// Lists are rare. During this pause a server can return the memory of the last one to the system.
const PAUSE: Duration = Duration::from_millis(1500);

/// Reads all keys at the current revision, and at the one before.
pub(crate) async fn all(bench: &Bench<'_>) -> Result<()> {
    let keys = bench.flags.scaled(10_000);
    let total = keys as u64;
    let load = Numbered::new(0, |number, out: &mut Vec<u8>| {
        frame(&messages::put(messages::key(number, total), messages::value_of(number, VALUE_BYTES)), out);
    });
    let shape = Shape { path: PUT, in_flight: 10, until: Until::Requests(total) };
    run(&bench.server.targets(), shape, &load.into()).await?;
    bench.server.settle().await?;

    let mut connection = Connection::open(bench.server.address()).await?;
    let before = put_other_key(&mut connection).await? - 1;
    let bytes = keys * VALUE_BYTES;
    for (revision, when) in [(0, ""), (before, ", at an older revision")] {
        let request = pb::RangeRequest { revision, count_only: false, ..messages::count(messages::PREFIX) };
        let meter = Meter::start(bench.server)?;
        let mut times = Histogram::default();
        for _ in 0..READS {
            tokio::time::sleep(PAUSE).await;
            let begun = now();
            let mut received = 0;
            call_with(&mut connection, RANGE, &framed(&request), |part| received += part.len()).await?;
            times.record(begun.elapsed());
            ensure!(received > bytes, "the answer has only {received} bytes");
        }
        let figure = meter.figure(bench.server, times.quantile(0.5).as_secs_f64(), READS)?;
        bench.add(&format!("one answer of {} MB{when}", bytes / 1_000_000), Unit::Seconds, figure);
    }
    Ok(())
}

/// Puts a key that no list contains, and returns the new revision.
pub(super) async fn put_other_key(connection: &mut Connection) -> Result<i64> {
    let put = framed(&messages::put("/other".into(), messages::value(0)));
    let response: pb::PutResponse = messages::unframed(&call(connection, PUT, &put).await?)?;
    Ok(response.header.context("a response without a header")?.revision)
}
