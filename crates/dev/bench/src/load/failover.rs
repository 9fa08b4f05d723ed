//! The time without writes after the leader of three members is killed.

use std::time::Duration;

use anyhow::Result;

use super::{Bench, kv};
use crate::closed_loop::call;
use crate::messages::{self, PUT, framed};
use crate::results::{Figure, Unit};
use crate::server::{Target, now};
use crate::wire::Connection;

/// How often the leader is killed. Election timeouts are random, so one measurement means little.
const KILLS: usize = 15;
/// The timeout of a put, which is then sent to the next member. This is the precision of the result.
const TRY: Duration = Duration::from_millis(25);

/// Kills the leader, waits for the next successful put, restarts the member, and repeats this.
pub(crate) async fn all(bench: &mut Bench<'_>) -> Result<()> {
    kv::fill(bench).await?;
    let mut times = Vec::with_capacity(KILLS);
    for _ in 0..KILLS {
        let targets = bench.server.targets();
        let leader = bench.server.leader().await?;
        bench.server.kill(leader)?;
        let killed = now();
        for (_, other) in targets.iter().enumerate().filter(|(member, _)| *member != leader).cycle() {
            if matches!(tokio::time::timeout(TRY, put(other)).await, Ok(Ok(()))) {
                break;
            }
        }
        times.push(killed.elapsed());
        bench.server.start_again().await?;
        bench.server.settle().await?;
    }
    times.sort_unstable();
    let median = times[KILLS / 2];
    let figure = Figure {
        value: median.as_secs_f64(),
        p50: Some(median),
        max: times.last().copied(),
        ..Figure::default()
    };
    bench.add("three members: next put after kill -9 of the leader", Unit::Seconds, figure);
    Ok(())
}

pub(super) async fn put(target: &Target) -> Result<()> {
    let mut connection = Connection::open(target.address).await?;
    call(&mut connection, PUT, &framed(&messages::put(messages::hot_key(0), messages::value(0)))).await?;
    Ok(())
}
