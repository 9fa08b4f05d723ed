//! Watches: events to many watchers of one prefix, and the effect of watches on a writer.

use std::cell::Cell;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;

use super::Bench;
use crate::closed_loop::{Numbered, Shape, Until, run};
use crate::flags::LoadName;
use crate::messages::{self, PUT, WATCH, frame, framed, skim_watch_response};
use crate::results::{Figure, Meter, Unit};
use crate::server::now;
use crate::streams::Streams;

/// How long after the last write the events may arrive.
pub(super) const DELIVERY_LIMIT: Duration = Duration::from_secs(60);

/// Runs the selected watch loads.
pub(crate) async fn all(bench: &Bench<'_>) -> Result<()> {
    if bench.flags.wants(LoadName::Fanout) {
        fanout(bench).await?;
    }
    if bench.flags.wants(LoadName::Serial) {
        serial_writer(bench, 0).await?;
        serial_writer(bench, 1000).await?;
        serial_writer(bench, 10_000).await?;
    }
    Ok(())
}

/// Puts as fast as possible with 1000 watchers on their prefix over 10 streams.
#[expect(clippy::cast_precision_loss, reason = "a rate needs no 53 bits")]
async fn fanout(bench: &Bench<'_>) -> Result<()> {
    let puts = u64::try_from(bench.flags.scaled(2000))?;
    let targets = bench.server.targets();
    let mut audience = Audience::open(bench.server.address(), 1000, 10, "/fanout/", true).await?;
    let expected = puts * 1000;
    let meter = Meter::start(bench.server)?;
    let begun = now();
    let writing = async {
        let load = Numbered::new(0, |number, out: &mut Vec<u8>| {
            let key = format!("/fanout/{}", number % 1000);
            frame(&messages::put(key.into(), messages::value(number)), out);
        });
        let shape = Shape { path: PUT, in_flight: 50, until: Until::Requests(puts) };
        run(&targets, shape, &load.into()).await
    };
    let (outcome, arrived) = tokio::try_join!(writing, audience.listen(expected, DELIVERY_LIMIT))?;
    ensure!(arrived.events == expected, "{} of {expected} events arrived", arrived.events);
    let took = arrived.last.duration_since(begun).as_secs_f64();
    let rate = expected as f64 / took;
    let figure = meter.figure(bench.server, rate, expected)?.with(&outcome.latencies);
    bench.add("events to 1000 watchers, 10 streams", Unit::PerSecond, figure);
    bench.server.settle().await
}

/// Puts one request after the other, with `watches` watches on the key over 100 streams.
async fn serial_writer(bench: &Bench<'_>, watches: usize) -> Result<()> {
    let targets = bench.server.targets();
    let mut audience = Audience::open(bench.server.address(), watches, 100, "/serial/key", false).await?;
    let meter = Meter::start(bench.server)?;
    let written = Cell::new(None);
    let writing = async {
        let load = Numbered::new(0, |number, out: &mut Vec<u8>| {
            frame(&messages::put("/serial/key".into(), messages::value(number)), out);
        });
        let shape = Shape { path: PUT, in_flight: 1, until: Until::Elapsed(bench.flags.window()) };
        let outcome = run(&targets, shape, &load.into()).await?;
        written.set(Some((outcome.latencies.count(), now())));
        anyhow::Ok(outcome)
    };
    // The abandoned last put may or may not have been applied, so only answered puts are counted.
    let fan = u64::try_from(watches)?;
    let listening = audience.listen_until(|events| {
        let Some((puts, end)) = written.get() else { return false };
        events >= puts * fan || end.elapsed() > DELIVERY_LIMIT
    });
    let (outcome, arrived) = tokio::try_join!(writing, listening)?;
    let (puts, end) = written.get().context("the writer ended without a result")?;
    ensure!(arrived.events >= puts * fan, "{} of {} events arrived", arrived.events, puts * fan);
    let lag = arrived.last.saturating_duration_since(end);
    let figure = Figure {
        note: (lag > Duration::from_millis(100))
            .then(|| format!("events arrived {:.1} s late", lag.as_secs_f64())),
        ..meter.outcome(bench.server, &outcome)?
    };
    bench.add(&format!("put, 1 in flight, {watches} watches on its key"), Unit::PerSecond, figure);
    drop(audience);
    bench.server.settle().await
}

/// Connections with watches.
pub(super) struct Audience {
    connections: Vec<Streams>,
}

/// The events that were received.
#[derive(Debug, Clone, Copy)]
pub(super) struct Arrived {
    pub(super) events: u64,
    last: Instant,
}

impl Audience {
    /// Creates `watches` watches, distributed over `streams` streams on ten connections, and waits until all
    /// are confirmed.
    async fn open(
        address: SocketAddr,
        watches: usize,
        streams: usize,
        key: &str,
        prefix: bool,
    ) -> Result<Self> {
        let message = framed(&messages::watch(key, prefix));
        Self::open_each(address, watches, streams, |_| message.clone()).await
    }

    /// Like [`open`](Self::open), with a framed request for each watch by its number.
    pub(super) async fn open_each(
        address: SocketAddr,
        watches: usize,
        streams: usize,
        message: impl Fn(usize) -> Vec<u8>,
    ) -> Result<Self> {
        let connections = 10;
        let number = Cell::new(0);
        let message = || message(number.replace(number.get() + 1));
        let opened = try_join_all((0..connections).map(|_| async {
            let mut connection = Streams::connect(address).await?;
            let mut waiting = 0;
            for _ in 0..streams / connections {
                if watches == 0 {
                    break;
                }
                let stream = connection.open(WATCH, &message())?;
                waiting += 1;
                for _ in 1..watches / streams {
                    waiting += 1;
                    let message = message();
                    while !connection.send(stream, &message) {
                        connection.turn(|_, message| confirmed(message, &mut waiting)).await?;
                    }
                }
            }
            while waiting > 0 {
                connection.turn(|_, message| confirmed(message, &mut waiting)).await?;
            }
            anyhow::Ok(connection)
        }));
        let limited = tokio::time::timeout(DELIVERY_LIMIT, opened).await;
        Ok(Self { connections: limited.context("watches were not confirmed in time")?? })
    }

    pub(super) async fn listen(&mut self, expected: u64, limit: Duration) -> Result<Arrived> {
        let begun = now();
        self.listen_until(|events| events >= expected || begun.elapsed() > limit).await
    }

    /// Receives events until `enough` returns true. It is called after each read and every few milliseconds.
    pub(super) async fn listen_until(&mut self, enough: impl Fn(u64) -> bool) -> Result<Arrived> {
        let events = Cell::new(0);
        let last = Cell::new(now());
        let enough = || enough(events.get());
        try_join_all(self.connections.iter_mut().map(|connection| async {
            while !enough() {
                let turn = connection.turn(|_, message| {
                    let (more, _) = skim_watch_response(message).context("an invalid watch response")?;
                    events.set(events.get() + more);
                    Ok(())
                });
                // After a timeout, check `enough` again.
                if let Ok(turned) = tokio::time::timeout(Duration::from_millis(5), turn).await {
                    turned?;
                    last.set(now());
                }
            }
            anyhow::Ok(())
        }))
        .await?;
        Ok(Arrived { events: events.get(), last: last.get() })
    }
}

fn confirmed(message: &[u8], waiting: &mut usize) -> Result<()> {
    let (_, created) = skim_watch_response(message).context("an invalid watch response")?;
    *waiting -= usize::from(created);
    Ok(())
}
