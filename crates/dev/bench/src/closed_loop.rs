//! Closed loops of unary calls: the number of requests in flight is constant, and each response starts the
//! next request.
//!
//! All connections run in one thread. The places in flight are called slots. A [`Load`] creates the requests
//! of each slot and may read its responses, so it can keep a key or a revision per slot.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::io;
use std::slice;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures_util::stream::{FuturesUnordered, StreamExt};

use crate::server::{Target, now};
use crate::stats::Histogram;
use crate::wire::{Connection, Frame};

/// A source of requests for a closed loop.
pub(crate) trait Load {
    /// Appends the next message of `slot`, with its gRPC frame header.
    fn request(&mut self, slot: usize, out: &mut Vec<u8>);
    /// Whether to call [`answer`](Self::answer). Collecting the bodies costs time.
    const WANTS_ANSWERS: bool = false;
    /// Receives the body of a response, with its gRPC frame header.
    fn answer(&mut self, slot: usize, body: &[u8]) -> Result<()> {
        let _unused = (slot, body);
        Ok(())
    }
    /// The time between two requests; zero for the highest rate.
    fn interval(&self) -> Duration {
        Duration::ZERO
    }
}

/// A load whose messages depend only on the number of the request.
pub(crate) struct Numbered<F> {
    next: u64,
    message: F,
    interval: Duration,
}

impl<F: FnMut(u64, &mut Vec<u8>)> Numbered<F> {
    /// Creates a load whose first request has the number `first`.
    pub(crate) fn new(first: u64, message: F) -> Self {
        Self { next: first, message, interval: Duration::ZERO }
    }

    /// Limits the load to this number of requests per second.
    pub(crate) fn at_rate(self, rate: u32) -> Self {
        Self { interval: Duration::from_secs(1) / rate, ..self }
    }
}

impl<F: FnMut(u64, &mut Vec<u8>)> Load for Numbered<F> {
    fn request(&mut self, _slot: usize, out: &mut Vec<u8>) {
        (self.message)(self.next, out);
        self.next += 1;
    }

    fn interval(&self) -> Duration {
        self.interval
    }
}

/// The parameters of a loop.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Shape {
    /// The gRPC method.
    pub(crate) path: &'static str,
    /// The number of requests in flight over all connections.
    pub(crate) in_flight: usize,
    /// When the loop ends.
    pub(crate) until: Until,
}

/// When a loop ends.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Until {
    /// After this number of requests.
    Requests(u64),
    /// After this time, or later if some slot has had no response yet, but at most [`EXTENSION`] later.
    /// Requests that are still in flight are then abandoned.
    Elapsed(Duration),
    /// When the requests that were started within this time have their responses.
    Drained(Duration),
}

/// The result of a loop.
#[derive(Debug, Clone, Default)]
pub(crate) struct Outcome {
    /// The latencies of the answered requests.
    pub(crate) latencies: Histogram,
    /// The duration of the whole loop.
    pub(crate) elapsed: Duration,
}

impl Outcome {
    /// Adds the result of a later loop.
    pub(crate) fn extend(&mut self, later: &Self) {
        self.latencies.merge(&later.latencies);
        self.elapsed += later.elapsed;
    }

    /// Responses per second.
    #[expect(clippy::cast_precision_loss, reason = "a rate needs no 53 bits")]
    pub(crate) fn rate(&self) -> f64 {
        self.latencies.count() as f64 / self.elapsed.as_secs_f64().max(1e-9)
    }
}

/// The usual number of connections.
pub(crate) const CONNECTIONS: usize = 10;
/// How much longer than planned a loop with slow requests may run until each slot has had a response.
const EXTENSION: Duration = Duration::from_secs(60);
/// How often a connection without responses checks whether the time is over.
const POLL: Duration = Duration::from_millis(20);

/// The state that the connections of a loop share.
struct Shared<'a, L> {
    load: &'a RefCell<L>,
    shape: Shape,
    begun: Instant,
    left: Cell<u64>,
    answered: Cell<usize>,
}

impl<L> Shared<'_, L> {
    fn may_start(&self) -> bool {
        let late = matches!(self.shape.until, Until::Elapsed(limit) | Until::Drained(limit) if self.begun.elapsed() >= limit);
        self.left.get() > 0 && !late
    }

    /// Whether the loop is over although requests are in flight.
    fn timed_out(&self) -> bool {
        let Until::Elapsed(limit) = self.shape.until else { return false };
        let elapsed = self.begun.elapsed();
        elapsed >= limit && (self.answered.get() >= self.shape.in_flight || elapsed >= limit + EXTENSION)
    }
}

/// Like [`run_over`], with the usual number of connections.
pub(crate) async fn run<L: Load>(targets: &[Target], shape: Shape, load: &RefCell<L>) -> Result<Outcome> {
    run_over(targets, CONNECTIONS, shape, load).await
}

/// Runs a loop over up to this number of connections, distributed over the targets. With fewer requests in flight than
/// targets, the targets take turns, because a leader responds faster than the others.
pub(crate) async fn run_over<L: Load>(
    targets: &[Target],
    connections: usize,
    shape: Shape,
    load: &RefCell<L>,
) -> Result<Outcome> {
    let until = match shape.until {
        Until::Drained(time) if shape.in_flight < targets.len() => {
            Until::Drained(time / u32::try_from(targets.len())?)
        }
        _ => return run_at_once(targets, connections, shape, load).await,
    };
    let mut outcome = Outcome::default();
    for target in targets {
        outcome.extend(
            &run_at_once(slice::from_ref(target), connections, Shape { until, ..shape }, load).await?,
        );
    }
    Ok(outcome)
}

/// Runs a loop over all targets at once. A failed request fails the whole loop, because measuring errors is
/// meaningless.
async fn run_at_once<L: Load>(
    targets: &[Target],
    connections: usize,
    shape: Shape,
    load: &RefCell<L>,
) -> Result<Outcome> {
    let count = connections.min(shape.in_flight);
    let mut connections = Vec::with_capacity(count);
    for target in targets.iter().cycle().take(count) {
        connections.push(target.connect().await?);
    }
    let left = match shape.until {
        Until::Requests(requests) => requests,
        Until::Elapsed(_) | Until::Drained(_) => u64::MAX,
    };
    let shared = Shared { load, shape, begun: now(), left: Cell::new(left), answered: Cell::new(0) };
    let interval = load.borrow().interval();
    let factor = |number| u32::try_from(number).unwrap_or(u32::MAX);
    let mut running: FuturesUnordered<_> = connections
        .into_iter()
        .enumerate()
        .map(|(index, connection)| {
            let slots = (index..shape.in_flight).step_by(count).map(|slot| (slot, shared.begun)).collect();
            let due = shared.begun + interval * factor(index);
            let interval = interval * factor(count);
            let busy = HashMap::new();
            let scratch = Vec::new();
            Lane { shared: &shared, connection, waiting: slots, busy, scratch, started: due, due, interval }
                .run()
        })
        .collect();
    let mut latencies = Histogram::default();
    while let Some(lane) = running.next().await {
        latencies.merge(&lane.with_context(|| format!("load {}", shape.path))?);
    }
    Ok(Outcome { latencies, elapsed: shared.begun.elapsed() })
}

/// A connection and its slots.
struct Lane<'a, L> {
    shared: &'a Shared<'a, L>,
    connection: Connection,
    /// The free slots, each with the time at which it became free.
    waiting: VecDeque<(usize, Instant)>,
    busy: HashMap<u32, Request>,
    /// The message of the first waiting slot while it does not fit into the server's window.
    scratch: Vec<u8>,
    /// The time from which the latency of that message counts at a fixed rate.
    started: Instant,
    /// The earliest time for the next request, and the time between two requests of this connection.
    due: Instant,
    interval: Duration,
}

struct Request {
    slot: usize,
    sent: Instant,
    body: Vec<u8>,
}

impl<L: Load> Lane<'_, L> {
    async fn run(mut self) -> Result<Histogram> {
        let mut latencies = Histogram::default();
        loop {
            self.fill()?;
            let is_idle = self.busy.is_empty() && self.scratch.is_empty();
            if (is_idle && !self.shared.may_start()) || self.shared.timed_out() {
                return Ok(latencies);
            }
            // The timeout rarely expires, because most calls of `turn` return at once.
            let is_early = !self.waiting.is_empty() && self.scratch.is_empty() && self.shared.may_start();
            let wait = if is_early { self.due.saturating_duration_since(now()).min(POLL) } else { POLL };
            match tokio::time::timeout(wait, self.connection.turn()).await {
                Ok(turned) => turned?,
                Err(_) if self.shared.timed_out() => return Ok(latencies),
                Err(_) => continue,
            }
            while let Some(frame) = self.connection.frame()? {
                self.take(frame, &mut latencies)?;
            }
        }
    }

    /// Starts a request in every free slot, as far as the end of the loop, its rate and the server's window allow.
    fn fill(&mut self) -> Result<()> {
        while let Some(&(slot, freed)) = self.waiting.front() {
            if self.scratch.is_empty() {
                if !self.shared.may_start() || (!self.interval.is_zero() && self.due > now()) {
                    break;
                }
                // A request that a stall has kept from starting has waited, too. A late timer is not the server's fault.
                self.started = if freed > self.due { self.due } else { now() };
                self.due += self.interval;
                self.shared.left.set(self.shared.left.get() - 1);
                self.shared.load.borrow_mut().request(slot, &mut self.scratch);
            }
            ensure!(
                self.connection.takes(self.scratch.len()),
                "the server's window is too small for this load"
            );
            let Some(stream) = self.connection.request(self.shared.shape.path, &self.scratch, true) else {
                break;
            };
            self.scratch.clear();
            self.waiting.pop_front();
            let sent = if self.interval.is_zero() { now() } else { self.started };
            self.busy.insert(stream, Request { slot, sent, body: Vec::new() });
        }
        Ok(())
    }

    fn take(&mut self, frame: Frame, latencies: &mut Histogram) -> Result<()> {
        match frame {
            Frame::Data { stream, payload } => {
                if L::WANTS_ANSWERS
                    && let Some(request) = self.busy.get_mut(&stream)
                {
                    request.body.extend_from_slice(self.connection.bytes(payload));
                }
            }
            Frame::Headers { end: false, .. } => {}
            Frame::Headers { ok: false, payload, .. } => {
                let block = String::from_utf8_lossy(self.connection.bytes(payload)).into_owned();
                bail!("the server refused a request: {block:?}");
            }
            Frame::Headers { stream, .. } => {
                let request = self.busy.remove(&stream).context("a response without a request")?;
                let answered = now();
                latencies.record(answered.duration_since(request.sent));
                self.shared.answered.set(self.shared.answered.get() + 1);
                if L::WANTS_ANSWERS {
                    self.shared.load.borrow_mut().answer(request.slot, &request.body)?;
                }
                self.waiting.push_back((request.slot, answered));
            }
            // A server may reset a stream after answering it; etcd does so under load.
            Frame::Reset { stream, code } => {
                ensure!(!self.busy.contains_key(&stream), "the server reset a request with code {code}");
            }
        }
        Ok(())
    }
}

/// Makes a single call. The message and the returned body include their gRPC frame headers.
pub(crate) async fn call(connection: &mut Connection, path: &'static str, message: &[u8]) -> Result<Vec<u8>> {
    let mut body = Vec::new();
    call_with(connection, path, message, |part| body.extend_from_slice(part)).await?;
    Ok(body)
}

/// Like [`call`], but passes the parts of the body to `take` as they arrive.
pub(crate) async fn call_with(
    connection: &mut Connection,
    path: &'static str,
    message: &[u8],
    mut take: impl FnMut(&[u8]),
) -> Result<()> {
    let stream = connection.request(path, message, true).context("the server's window is too small")?;
    loop {
        while let Some(frame) = connection.frame()? {
            match frame {
                Frame::Data { stream: from, payload } if from == stream => take(connection.bytes(payload)),
                Frame::Headers { stream: from, ok, end: true, payload } if from == stream => {
                    let block = connection.bytes(payload);
                    anyhow::ensure!(ok, "{path}: {:?}", String::from_utf8_lossy(block));
                    return Ok(());
                }
                Frame::Reset { stream: from, code } if from == stream => {
                    return Err(io::Error::other(format!("{path}: reset with code {code}")).into());
                }
                Frame::Data { .. } | Frame::Headers { .. } | Frame::Reset { .. } => {}
            }
        }
        connection.turn().await?;
    }
}
