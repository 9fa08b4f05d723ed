//! Watches: events to many watchers of one prefix, and the effect of watches on a writer.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use api::etcdserverpb as pb;
use futures_util::future::try_join_all;

use super::Bench;
use crate::closed_loop::{Numbered, Shape, Until, run};
use crate::flags::LoadName;
use crate::messages::{self, PUT, WATCH, frame, framed, skim_watch_response};
use crate::results::{Figure, Meter, Unit};
use crate::server::{Target, now};
use crate::stats::Histogram;
use crate::streams::Streams;

/// How long after the last write the events may arrive.
const DELIVERY_LIMIT: Duration = Duration::from_secs(60);
const FANOUT_WATCHERS: usize = 1000;
/// The puts per second at which the delay of their events is measured.
const FANOUT_RATE: u32 = 100;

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

/// Puts with 1000 watchers on their prefix over 10 streams: as fast as possible, and then at a rate that both products
/// sustain. Only at equal rates are the delays of the events comparable.
#[expect(clippy::cast_precision_loss, reason = "a rate needs no 53 bits")]
async fn fanout(bench: &Bench<'_>) -> Result<()> {
    let targets = bench.server.targets();
    let mut audience = Audience::open(&targets[0], FANOUT_WATCHERS, 10, "/fanout/", true).await?;
    let put = |number, out: &mut Vec<u8>| {
        let key = format!("/fanout/{}", number % 1000);
        frame(&messages::put(key.into(), messages::stamped(messages::value(number))), out);
    };
    let deliver = async |audience: &mut Audience, load: Numbered<_>, puts| {
        let shape = Shape { path: PUT, in_flight: 50, until: Until::Requests(puts) };
        let load = load.into();
        let expected = Cell::new(Some(puts * FANOUT_WATCHERS as u64));
        anyhow::Ok(tokio::try_join!(run(&targets, shape, &load), audience.receive(&expected))?.1)
    };
    let meter = Meter::start(bench.server)?;
    let begun = now();
    let arrived = deliver(&mut audience, Numbered::new(0, put), bench.flags.scaled(2000) as u64).await?;
    let rate = arrived.events as f64 / arrived.last.duration_since(begun).as_secs_f64();
    let figure = meter.figure(bench.server, rate, arrived.events)?;
    bench.add(&format!("events to {FANOUT_WATCHERS} watchers, 10 streams"), Unit::PerSecond, figure);
    bench.server.settle().await?;

    let puts = u64::from(FANOUT_RATE) * bench.flags.seconds;
    let arrived = deliver(&mut audience.timed(), Numbered::new(0, put).at_rate(FANOUT_RATE), puts).await?;
    let name = format!("event delay with {FANOUT_WATCHERS} watchers at {FANOUT_RATE} puts/s");
    bench.add(&name, Unit::Seconds, Figure::median(&arrived.delays));
    bench.server.settle().await
}

/// Puts one request after the other, with `watches` watches on the key over 100 streams.
async fn serial_writer(bench: &Bench<'_>, watches: usize) -> Result<()> {
    let targets = bench.server.targets();
    let mut audience = Audience::open(&targets[0], watches, 100, "/serial/key", false).await?;
    let meter = Meter::start(bench.server)?;
    let expected = Cell::new(None);
    let writing = async {
        let load = Numbered::new(0, |number, out: &mut Vec<u8>| {
            frame(&messages::put("/serial/key".into(), messages::value(number)), out);
        });
        let shape = Shape { path: PUT, in_flight: 1, until: Until::Elapsed(bench.flags.window()) };
        let outcome = run(&targets, shape, &load.into()).await?;
        // The abandoned last put may or may not have been applied, so only answered puts are counted.
        expected.set(Some(outcome.latencies.count() * watches as u64));
        anyhow::Ok((outcome, now()))
    };
    let ((outcome, end), arrived) = tokio::try_join!(writing, audience.receive_at_least(&expected))?;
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
    is_timed: bool,
}

/// The events that were received.
#[derive(Debug, Clone)]
pub(super) struct Arrived {
    events: u64,
    last: Instant,
    /// The times from sending a put until its event was read. Empty unless the audience is [timed](Audience::timed).
    pub(super) delays: Histogram,
}

impl Audience {
    /// Creates `watches` watches, distributed over `streams` streams on up to ten connections, and waits until all
    /// are confirmed.
    async fn open(target: &Target, watches: usize, streams: usize, key: &str, prefix: bool) -> Result<Self> {
        let message = framed(&messages::watch(key, prefix));
        Self::open_each(target, watches, streams, |_| message.clone()).await
    }

    /// Like [`open`](Self::open), with a framed request for each watch by its number.
    pub(super) async fn open_each(
        target: &Target,
        watches: usize,
        streams: usize,
        message: impl Fn(usize) -> Vec<u8>,
    ) -> Result<Self> {
        let connections = streams.min(10);
        let number = Cell::new(0);
        let message = || message(number.replace(number.get() + 1));
        let opened = try_join_all((0..connections).map(|_| async {
            let mut connection = Streams::connect_to(target).await?;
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
        Ok(Self { connections: limited.context("watches were not confirmed in time")??, is_timed: false })
    }

    /// Creates one watch with previous values on a prefix at each target.
    pub(super) async fn at_each(targets: &[Target], prefix: &str) -> Result<Self> {
        let create = pb::watch_request::RequestUnion::CreateRequest(messages::watch_with_previous(prefix));
        let message = framed(&pb::WatchRequest { request_union: Some(create) });
        let audiences = targets.iter().map(|target| Self::open_each(target, 1, 1, |_| message.clone()));
        let connections =
            try_join_all(audiences).await?.into_iter().flat_map(|audience| audience.connections);
        Ok(Self { connections: connections.collect(), is_timed: false })
    }

    /// Measures the delay of each event. The values must be [stamped](messages::stamped).
    pub(super) fn timed(self) -> Self {
        Self { is_timed: true, ..self }
    }

    /// Receives the `expected` number of events. The writer may set it later, when it has ended. From then on, the
    /// events have [`DELIVERY_LIMIT`] to arrive.
    pub(super) async fn receive(&mut self, expected: &Cell<Option<u64>>) -> Result<Arrived> {
        let arrived = self.receive_at_least(expected).await?;
        ensure!(Some(arrived.events) == expected.get(), "more events than changes: {}", arrived.events);
        Ok(arrived)
    }

    async fn receive_at_least(&mut self, expected: &Cell<Option<u64>>) -> Result<Arrived> {
        let arrived = RefCell::new(Arrived { events: 0, last: now(), delays: Histogram::default() });
        let is_timed = self.is_timed;
        let deadline = Cell::new(None);
        let is_complete = || {
            let (Some(expected), events) = (expected.get(), arrived.borrow().events) else {
                return Ok(false);
            };
            deadline.set(deadline.get().or_else(|| Some(now() + DELIVERY_LIMIT)));
            ensure!(
                events >= expected || Some(now()) < deadline.get(),
                "{events} of {expected} events arrived"
            );
            Ok(events >= expected)
        };
        let take = |_, message: &[u8]| {
            let Arrived { events, last, delays } = &mut *arrived.borrow_mut();
            *last = now();
            let time = |event: &[u8]| {
                if is_timed {
                    delays.record(messages::age(event, *last)?);
                }
                Some(())
            };
            *events += skim_watch_response(message, time).context("an invalid watch response")?.0;
            Ok(())
        };
        try_join_all(self.connections.iter_mut().map(|connection| async {
            while !is_complete()? {
                // Another connection may receive the last event.
                if let Ok(turned) =
                    tokio::time::timeout(Duration::from_millis(5), connection.turn(take)).await
                {
                    turned?;
                }
            }
            anyhow::Ok(())
        }))
        .await?;
        Ok(arrived.into_inner())
    }
}

fn confirmed(message: &[u8], waiting: &mut usize) -> Result<()> {
    let (_, created) = skim_watch_response(message, |_| Some(())).context("an invalid watch response")?;
    *waiting -= usize::from(created);
    Ok(())
}
