//! How long a modest client waits beside a greedy one, and what the greedy client loses.
//!
//! The greedy client has one connection with many large calls in flight. It has a thread of its own, so that its
//! data does not delay the measurements of the modest client. It uses a [`BulkClient`], because
//! [`Connection`] sends only small messages. It runs without a break, while the modest client is switched on and
//! off in [`Turns`].

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use anyhow::{Context, Result};
use api::etcdserverpb as pb;
use bytes::Bytes;
use futures_util::future::try_join_all;

use super::Bench;
use crate::bulk_client::BulkClient;
use crate::closed_loop::{Numbered, Outcome, Shape, Until, call, run};
use crate::messages::{self, LEASE_GRANT, LEASE_KEEP_ALIVE, PUT, RANGE, frame, framed};
use crate::results::{Figure, Meter, Unit};
use crate::server::now;
use crate::stats::Histogram;
use crate::turns::{RateLoss, Turns};
use crate::wire::Connection;

/// The keys together have 20 MB.
const KEYS: u64 = 20_000;
const VALUE_BYTES: usize = 1000;
const GREEDY_IN_FLIGHT: usize = 48;
/// The modest client waits this long after each response.
const PAUSE: Duration = Duration::from_millis(100);
const LEASE: i64 = 7;
/// All turns together take as long as this number of other loads. One more fills caches and write buffers before.
const WINDOWS: u32 = 6;
/// The load fails if no call of the greedy client succeeds for this time.
const FAILING_MAX: Duration = Duration::from_secs(60);

/// A call that a client repeats.
#[derive(Clone)]
struct RepeatedCall {
    name: &'static str,
    path: &'static str,
    /// The framed request.
    message: Bytes,
}

impl RepeatedCall {
    fn new(name: &'static str, path: &'static str, request: &impl prost::Message) -> Self {
        Self { name, path, message: framed(request).into() }
    }
}

/// The times of a client's calls. An overloaded server may refuse calls or let them time out, which does not end the
/// load.
#[derive(Default)]
struct CallTimes {
    latencies: Histogram,
    /// Describes the first failure.
    note: Option<String>,
}

impl CallTimes {
    fn note(&mut self, failure: &anyhow::Error) {
        self.note.get_or_insert_with(|| format!("calls failed, the first with: {failure}"));
    }
}

/// What the thread of the greedy client shares with the modest client.
#[derive(Default)]
struct ModestSwitch {
    is_on: AtomicBool,
    in_flight: AtomicUsize,
}

/// Runs each greedy load, while the modest client is switched on and off.
pub(crate) async fn all(bench: &Bench<'_>) -> Result<()> {
    fill(bench).await?;
    let list = pb::RangeRequest { count_only: false, ..messages::count(messages::PREFIX) };
    let sort = pb::RangeRequest {
        limit: 10,
        sort_target: pb::range_request::SortTarget::Value.into(),
        sort_order: pb::range_request::SortOrder::Descend.into(),
        ..list.clone()
    };
    let greedy = [
        RepeatedCall::new("lists of 20 MB", RANGE, &list),
        RepeatedCall::new("sorts of 20 MB", RANGE, &sort),
        RepeatedCall::new(
            "puts of 1 MiB",
            PUT,
            &messages::put("/large".into(), messages::value_of(1, 1 << 20)),
        ),
    ];
    let modest = [
        RepeatedCall::new("get", RANGE, &messages::get(messages::key(0, KEYS), false)),
        RepeatedCall::new("page", RANGE, &pb::RangeRequest { limit: 500, ..list }),
        RepeatedCall::new("put", PUT, &messages::put("/small".into(), messages::value(0))),
        RepeatedCall::new("renewal", LEASE_KEEP_ALIVE, &pb::LeaseKeepAliveRequest { id: LEASE }),
    ];
    for greedy in &greedy {
        measure(bench, greedy, &modest).await?;
    }
    Ok(())
}

async fn fill(bench: &Bench<'_>) -> Result<()> {
    let load = Numbered::new(0, |number, out: &mut Vec<u8>| {
        frame(&messages::put(messages::key(number, KEYS), messages::value_of(number, VALUE_BYTES)), out);
    });
    let shape = Shape { path: PUT, in_flight: 100, until: Until::Requests(KEYS) };
    run(&bench.server.targets(), shape, &load.into()).await?;
    let mut connection = Connection::open(bench.server.address()).await?;
    call(&mut connection, LEASE_GRANT, &framed(&pb::LeaseGrantRequest { id: LEASE, ttl: 3600 })).await?;
    bench.server.settle().await
}

/// Adds the rates and the loss of the greedy client, and the longest wait of each modest call.
async fn measure(bench: &Bench<'_>, greedy: &RepeatedCall, modest: &[RepeatedCall]) -> Result<()> {
    let address = bench.server.address();
    let window = bench.flags.window();
    let repeated = greedy.clone();
    let meter = Meter::start(bench.server)?;
    let is_over = Cell::new(false);
    let switch = Arc::new(ModestSwitch::default());
    let flooding = async {
        let switch = Arc::clone(&switch);
        let turns = Turns::new(GREEDY_IN_FLIGHT, window, window * WINDOWS);
        let flooded = tokio::task::spawn_blocking(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(flood(address, &repeated, turns, &switch))
        });
        let outcome = flooded.await;
        is_over.set(true);
        outcome?
    };
    let probing = try_join_all(modest.iter().map(|modest| probe(address, modest, &switch, &is_over)));
    let ((times, elapsed, rate_loss), waits) = tokio::try_join!(flooding, probing).context(greedy.name)?;

    let name = |what: &str| format!("greedy {}, {what}", greedy.name);
    let outcome = Outcome { latencies: times.latencies, elapsed };
    let whole = Figure { note: times.note, ..meter.outcome(bench.server, &outcome)? };
    bench.add(&name("whole run"), Unit::PerSecond, whole);
    let RateLoss { alone, beside, loss, error, pairs, calls } = rate_loss;
    for (what, value) in [("alone", alone), ("beside a modest client", beside)] {
        bench.add(&name(what), Unit::PerSecond, Figure { value, ..Figure::default() });
    }
    let note = format!("standard error {:.1} %, from {pairs} pairs of turns of {calls} calls", 100.0 * error);
    bench.add(
        &name("loss of rate"),
        Unit::Share,
        Figure { value: loss, note: Some(note), ..Figure::default() },
    );
    for (modest, CallTimes { latencies, note }) in modest.iter().zip(waits) {
        let p50 = Some(latencies.quantile(0.5));
        let max = latencies.max();
        let figure = Figure { value: max.as_secs_f64(), p50, max: Some(max), note, ..Figure::default() };
        bench.add(&format!("longest {} beside greedy {}", modest.name, greedy.name), Unit::Seconds, figure);
    }
    bench.server.settle().await
}

/// Repeats a call of the modest client until the greedy client has its last response. A failed call counts with the
/// time until its failure. The pauses go on while the client is off, so that a turn does not begin with extra calls.
async fn probe(
    address: SocketAddr,
    modest: &RepeatedCall,
    switch: &ModestSwitch,
    is_over: &Cell<bool>,
) -> Result<CallTimes> {
    let mut connection = Connection::open(address).await?;
    let mut times = CallTimes::default();
    while !is_over.get() {
        if switch.is_on.load(SeqCst) {
            switch.in_flight.fetch_add(1, SeqCst);
            let begun = now();
            if let Err(failure) = call(&mut connection, modest.path, &modest.message).await {
                times.note(&failure);
            }
            times.latencies.record(begun.elapsed());
            switch.in_flight.fetch_sub(1, SeqCst);
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(times)
}

/// Starts calls until the turns are over, and waits for all responses. Returns the times of the successful calls, the
/// time until the last response, and the result of the turns.
async fn flood(
    address: SocketAddr,
    greedy: &RepeatedCall,
    turns: Turns,
    switch: &ModestSwitch,
) -> Result<(CallTimes, Duration, RateLoss)> {
    let client = BulkClient::connect(address).await?;
    let times = RefCell::new(CallTimes::default());
    let turns = RefCell::new(turns);
    let begun = now();
    let succeeded = Cell::new(now());
    let repeat = async || {
        while !turns.borrow().is_over() {
            let sent = now();
            match client.send(greedy.path, greedy.message.clone(), |_| ()).await {
                Ok(()) => {
                    succeeded.set(now());
                    times.borrow_mut().latencies.record(sent.elapsed());
                    let mut turns = turns.borrow_mut();
                    turns.complete(begun.elapsed(), switch.in_flight.load(SeqCst) > 0);
                    switch.is_on.store(turns.is_beside(), SeqCst);
                }
                // The connection has ended.
                Err(failure) if failure.downcast_ref().is_some_and(|error: &h2::Error| !error.is_reset()) => {
                    return Err(failure);
                }
                Err(failure) if succeeded.get().elapsed() > FAILING_MAX => return Err(failure),
                Err(failure) => times.borrow_mut().note(&failure),
            }
        }
        Ok(())
    };
    try_join_all((0..GREEDY_IN_FLIGHT).map(|_| repeat())).await?;
    Ok((times.into_inner(), begun.elapsed(), turns.into_inner().rate_loss()))
}
