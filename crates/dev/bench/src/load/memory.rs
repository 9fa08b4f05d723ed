//! The memory of a small installation: a new member, and one that has a single busy key.

use anyhow::Result;

use super::Bench;
use crate::closed_loop::{Numbered, Shape, Until, run};
use crate::messages::{self, PUT, RANGE, frame};

const KEY: &str = "/service/leader";

/// Measures the memory before and after the requests.
pub(crate) async fn all(bench: &Bench<'_>) -> Result<()> {
    bench.server.settle().await?;
    bench.memory("memory of an idle new member")?;

    let puts = bench.flags.scaled(500_000);
    let gets = bench.flags.scaled(1_000_000);
    let shape = |path, requests| Shape { path, in_flight: 200, until: Until::Requests(requests as u64) };
    let put = Numbered::new(0, |number, out: &mut Vec<u8>| {
        frame(&messages::put(KEY.into(), messages::value(number)), out);
    });
    run(&bench.server.targets(), shape(PUT, puts), &put.into()).await?;
    let get = Numbered::new(0, |_, out: &mut Vec<u8>| frame(&messages::get(KEY.into(), false), out));
    run(&bench.server.targets(), shape(RANGE, gets), &get.into()).await?;
    bench.server.settle().await?;
    bench.memory(&format!("memory after {puts} puts and {gets} gets of one key"))
}
