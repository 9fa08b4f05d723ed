//! The client of a trial. It starts puts at a fixed rate and waits for none, so the figure depends on no timeout or backoff.

use std::cell::Cell;
use std::time::Duration;

use anyhow::Result;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::members::client_address;
use crate::messages::{self, PUT, framed};
use crate::wire::{Connection, Frame};

/// A trial ends after this time without a write.
pub(super) const GAP_MAX: Duration = Duration::from_secs(30);
/// The time between two puts, and so the lowest figure.
const INTERVAL: Duration = Duration::from_millis(50);
/// How long the client writes before the fault.
const BEFORE: Duration = Duration::from_millis(500);
/// How long the client writes under the fault. A cluster may recover and then lose its leader again.
const AFTER: Duration = Duration::from_secs(20);

/// Writes through a member, causes the fault, and returns the longest time between two successful puts.
pub(super) async fn longest_gap(member: u8, fault: impl Future<Output = Result<()>>) -> Result<Duration> {
    let is_over = Cell::new(false);
    let cause = async {
        sleep(BEFORE).await;
        fault.await?;
        sleep(AFTER).await;
        is_over.set(true);
        Ok(())
    };
    Ok(tokio::try_join!(write(member, &is_over), cause)?.0)
}

async fn write(member: u8, is_over: &Cell<bool>) -> Result<Duration> {
    let mut connection = Connection::open(client_address(member)).await?;
    let put = framed(&messages::put(messages::hot_key(0), messages::value(0)));
    let mut ticks = interval(INTERVAL);
    let mut written = Instant::now();
    let mut longest = Duration::ZERO;
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while written.elapsed() < GAP_MAX {
        tokio::select! {
            // A member whose window is full has enough puts to complete.
            _ = ticks.tick() => {
                connection.request(PUT, &put, true);
            }
            read = connection.turn() => read?,
        }
        while let Some(frame) = connection.frame()? {
            if matches!(frame, Frame::Headers { ok: true, end: true, .. }) {
                longest = longest.max(written.elapsed());
                written = Instant::now();
                if is_over.get() {
                    return Ok(longest);
                }
            }
        }
    }
    Ok(GAP_MAX)
}
