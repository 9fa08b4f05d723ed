//! A standby: its first copy, its lag, puts through it, and what its clients notice of a promotion.
//!
//! The measured server is the source. The standby is always ours, with one member.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use api::etcdrs::v1::{
    StandbyChangeResponse, StandbyPromoteRequest, StandbyStatusRequest, StandbyStatusResponse,
};
use api::etcdserverpb as pb;
use futures_util::future::try_join_all;
use prost::Message;
use tokio::time::{sleep, timeout};

use super::Bench;
use super::snapshot::seconds;
use crate::closed_loop::{Load, Numbered, Shape, Until, call, run};
use crate::messages::{self, LEASE_GRANT, LEASE_KEEP_ALIVE, PUT, RANGE, frame, framed, unframed};
use crate::results::{Figure, Meter, Unit};
use crate::server::{Product, Server, Setup, now};
use crate::stats::Histogram;
use crate::wire::Connection;

const PROMOTE: &str = "/etcdrs.v1.Store/StandbyPromote";
const STATUS: &str = "/etcdrs.v1.Store/StandbyStatus";
const LEASES: &str = "/etcdserverpb.Lease/LeaseLeases";

/// The leases have these TTLs in turn. A promotion looks up the remaining time only above 300 s. Both outlast the load.
const TTLS: [i64; 2] = [300, 3600];
const IN_FLIGHT: usize = 200;
/// Between two acknowledged revisions whose lag is measured.
const SAMPLE: Duration = Duration::from_millis(10);
/// Between two reads of the standby's revision. This is the precision of the lag.
const POLL: Duration = Duration::from_millis(2);
/// How long the standby may need to reach a revision.
const REACH_TIMEOUT: Duration = Duration::from_secs(120);
/// Go collects garbage at least every two minutes. A shorter time would miss the longest puts of an undisturbed etcd.
const COLLECTION_INTERVAL: Duration = Duration::from_secs(130);
const WRITERS: usize = 8;
/// A client of the promotion waits this long after each response.
const PAUSE: Duration = Duration::from_millis(5);
/// The clients run this long before and after the promotion.
const MARGIN: Duration = Duration::from_secs(1);

/// The data of the source. Each of the first keys has a lease of its own.
#[derive(Clone, Copy)]
struct SourceData {
    keys: u64,
    leases: u64,
}

impl SourceData {
    /// Changes one of the keys without a lease.
    fn put(self, number: u64) -> pb::PutRequest {
        let key = messages::key(self.leases + number % (self.keys - self.leases), self.keys);
        messages::put(key, messages::value(number))
    }

    fn lease(self, number: u64) -> i64 {
        (1 + number % self.leases).cast_signed()
    }
}

/// Fills the source, starts a standby, measures it, and promotes it.
pub(crate) async fn all(bench: &Bench<'_>) -> Result<()> {
    let data = SourceData { keys: bench.flags.keys() / 10, leases: bench.flags.keys() / 100 };
    ensure!(data.leases > 0, "the load `standby` needs --keys of at least 100");
    fill(bench, data).await?;

    let begun = now();
    let standby = start_standby(bench, &bench.flags.data).await?;
    catch_up(bench.server, &standby).await?;
    let note = format!("{} keys and {} leases", data.keys, data.leases);
    seconds(bench, "standby: first copy", begun.elapsed(), Some(note));
    standby.settle().await?;

    lag(bench, &standby, data).await?;
    catch_up(bench.server, &standby).await?;
    bench.server.settle().await?;
    standby.settle().await?;

    let shape = Shape { path: PUT, in_flight: 1, until: Until::Elapsed(bench.flags.window()) };
    let puts = Numbered::new(0, |number, out: &mut Vec<u8>| frame(&data.put(number), out));
    let outcome = run(&standby.targets(), shape, &puts.into()).await?;
    bench.add("standby: put through it, 1 in flight", Unit::Seconds, median(&outcome.latencies));

    promotion(bench, &standby, data).await
}

async fn start_standby(bench: &Bench<'_>, data: &Path) -> Result<Server> {
    let flags = vec![format!("--standby-of=http://{}", bench.server.address())];
    Server::start(&Product::new("standby", &bench.flags.server)?, 1, data, flags, Setup::Plain).await
}

/// Puts at the source during the first comparison of a standby, and then for at least as long without a comparison.
pub(crate) async fn comparison(bench: &Bench<'_>) -> Result<()> {
    let data = SourceData { keys: bench.flags.keys().max(2), leases: 1 };
    fill(bench, data).await?;
    // A real standby has its own host. This one at least leaves the disk to the source, and gives way on the cores.
    let memory = tempfile::tempdir_in("/dev/shm")?;
    let standby = start_standby(bench, memory.path()).await?;
    crate::proc::lower_priority(standby.pid().context("the standby has ended")?)?;
    let (mut connection, begun) = (Connection::open(standby.address()).await?, now());
    let compared = async {
        let request = StandbyStatusRequest::default();
        loop {
            sleep(10 * SAMPLE).await;
            if ask::<StandbyStatusResponse>(&mut connection, STATUS, &request).await?.compared_time > 0 {
                return Ok(());
            }
            ensure!(begun.elapsed() < REACH_TIMEOUT, "the standby has not compared its data");
        }
    };
    let during = puts_until(bench.server, data, compared).await?;
    let took = begun.elapsed();
    let after = puts_until(bench.server, data, async {
        sleep(if bench.flags.quick { took } else { took.max(COLLECTION_INTERVAL) }).await;
        Ok(())
    })
    .await?;
    seconds(bench, "standby: comparison", took, Some(format!("{} keys", data.keys)));
    for (when, times) in [("during", during), ("without", after)] {
        let figure = Figure { value: times.max().as_secs_f64(), ..median(&times) };
        bench.add(&format!("standby: longest put at the source {when} a comparison"), Unit::Seconds, figure);
    }
    Ok(())
}

/// The times of one put after the other, including the one that is in flight at the `end`.
async fn puts_until(
    source: &Server,
    data: SourceData,
    end: impl Future<Output = Result<()>>,
) -> Result<Histogram> {
    let (mut connection, is_over) = (Connection::open(source.address()).await?, Cell::new(false));
    let putting = async {
        let mut times = Histogram::default();
        for number in (0..).take_while(|_| !is_over.get()) {
            let begun = now();
            SteadyClient::Writer.call(&mut connection, data, number).await?;
            times.record(begun.elapsed());
            sleep(PAUSE).await;
        }
        Ok(times)
    };
    Ok(tokio::try_join!(putting, async { end.await.map(|()| is_over.set(true)) })?.0)
}

async fn fill(bench: &Bench<'_>, data: SourceData) -> Result<()> {
    let shape = |path, count| Shape { path, in_flight: IN_FLIGHT, until: Until::Requests(count) };
    let grants = Numbered::new(0, |number, out: &mut Vec<u8>| {
        frame(
            &pb::LeaseGrantRequest { id: data.lease(number), ttl: TTLS[usize::from(number % 2 == 1)] },
            out,
        );
    });
    run(&bench.server.targets(), shape(LEASE_GRANT, data.leases), &grants.into()).await?;
    let puts = Numbered::new(0, |number, out: &mut Vec<u8>| {
        let lease = if number < data.leases { data.lease(number) } else { 0 };
        let put = messages::put(messages::key(number, data.keys), messages::value(number));
        frame(&pb::PutRequest { lease, ..put }, out);
    });
    run(&bench.server.targets(), shape(PUT, data.keys), &puts.into()).await?;
    bench.server.settle().await
}

async fn ask<R: Message + Default>(
    connection: &mut Connection,
    path: &'static str,
    request: &impl Message,
) -> Result<R> {
    unframed(&call(connection, path, &framed(request)).await?)
}

/// The revision of a serializable read.
async fn revision(connection: &mut Connection) -> Result<i64> {
    let response: pb::RangeResponse = ask(connection, RANGE, &messages::get("/absent".into(), true)).await?;
    Ok(response.header.context("a response without a header")?.revision)
}

/// Waits until the standby has the current revision of the source.
async fn catch_up(source: &Server, standby: &Server) -> Result<()> {
    let wanted = revision(&mut Connection::open(source.address()).await?).await?;
    let (mut connection, begun) = (Connection::open(standby.address()).await?, now());
    while revision(&mut connection).await? < wanted {
        ensure!(begun.elapsed() < REACH_TIMEOUT, "the standby has not reached revision {wanted}");
        sleep(POLL).await;
    }
    Ok(())
}

/// A figure whose value is the median time.
fn median(times: &Histogram) -> Figure {
    let (p50, p99, max) = (times.quantile(0.5), Some(times.quantile(0.99)), Some(times.max()));
    Figure { value: p50.as_secs_f64(), p50: Some(p50), p99, max, ..Figure::default() }
}

/// Puts that note an acknowledged revision every [`SAMPLE`], however far the standby is behind.
struct SampledPuts {
    data: SourceData,
    next: u64,
    sampled: Instant,
    /// The revisions that the standby has not reached yet, with the times of their acknowledgements.
    samples: VecDeque<(i64, Instant)>,
}

impl Load for SampledPuts {
    const WANTS_ANSWERS: bool = true;

    fn request(&mut self, _slot: usize, out: &mut Vec<u8>) {
        frame(&self.data.put(self.next), out);
        self.next += 1;
    }

    fn answer(&mut self, _slot: usize, body: &[u8]) -> Result<()> {
        if self.sampled.elapsed() >= SAMPLE {
            self.sampled = now();
            let header = unframed::<pb::PutResponse>(body)?.header.context("a response without a header")?;
            self.samples.push_back((header.revision, self.sampled));
        }
        Ok(())
    }
}

/// Puts at the source as fast as it responds, and measures when the standby serves the revisions.
async fn lag(bench: &Bench<'_>, standby: &Server, data: SourceData) -> Result<()> {
    let load = RefCell::new(SampledPuts { data, next: 0, sampled: now(), samples: VecDeque::new() });
    let shape = Shape { path: PUT, in_flight: IN_FLIGHT, until: Until::Elapsed(2 * bench.flags.window()) };
    let (mut connection, is_over) = (Connection::open(standby.address()).await?, Cell::new(false));
    let putting = async {
        let meter = Meter::start(bench.server)?;
        let outcome = run(&bench.server.targets(), shape, &load).await?;
        is_over.set(true);
        meter.outcome(bench.server, &outcome)
    };
    let polling = async {
        let mut lags = Histogram::default();
        while !is_over.get() || !load.borrow().samples.is_empty() {
            sleep(POLL).await;
            let reached = revision(&mut connection).await?;
            let samples = &mut load.borrow_mut().samples;
            while let Some(&(wanted, acknowledged)) = samples.front() {
                let lag = acknowledged.elapsed();
                ensure!(lag < REACH_TIMEOUT, "the standby has not reached revision {wanted}");
                if wanted > reached {
                    break;
                }
                lags.record(lag);
                samples.pop_front();
            }
        }
        Ok(lags)
    };
    let (rate, lags) = tokio::try_join!(putting, polling)?;
    bench.add("standby: put at the source, 200 in flight", Unit::PerSecond, rate);
    bench.add("standby: lag beside these puts", Unit::Seconds, median(&lags));
    Ok(())
}

/// A client of the standby during the promotion.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SteadyClient {
    Writer,
    Reader,
    Renewer,
}

/// What a [`SteadyClient`] has noticed.
struct Disruption {
    client: SteadyClient,
    /// The longest time without a successful call, which includes one [`PAUSE`].
    pause: Duration,
    calls: u32,
    failures: Vec<anyhow::Error>,
}

impl SteadyClient {
    async fn call(self, connection: &mut Connection, data: SourceData, number: u64) -> Result<()> {
        match self {
            Self::Writer => drop(call(connection, PUT, &framed(&data.put(number))).await?),
            Self::Reader => {
                let request = messages::get(messages::key(number, data.keys), false);
                let response: pb::RangeResponse = ask(connection, RANGE, &request).await?;
                ensure!(response.count == 1, "a key is missing");
            }
            Self::Renewer => {
                let request = pb::LeaseKeepAliveRequest { id: data.lease(number) };
                let response: pb::LeaseKeepAliveResponse =
                    ask(connection, LEASE_KEEP_ALIVE, &request).await?;
                ensure!(response.ttl > 0, "lease {} has ended", request.id);
            }
        }
        Ok(())
    }

    /// Makes one call after the other, without retries.
    async fn run(self, address: SocketAddr, data: SourceData, is_over: &Cell<bool>) -> Result<Disruption> {
        let mut connection = Connection::open(address).await?;
        let mut seen = Disruption { client: self, pause: Duration::ZERO, calls: 0, failures: Vec::new() };
        let mut succeeded = now();
        while !is_over.get() {
            let called = timeout(REACH_TIMEOUT, self.call(&mut connection, data, seen.calls.into())).await;
            seen.calls += 1;
            seen.pause = seen.pause.max(succeeded.elapsed());
            match called.context("the standby does not respond")? {
                Ok(()) => succeeded = now(),
                Err(failure) => seen.failures.push(failure),
            }
            sleep(PAUSE).await;
        }
        Ok(seen)
    }
}

/// Promotes the standby while clients use it.
async fn promotion(bench: &Bench<'_>, standby: &Server, data: SourceData) -> Result<()> {
    use SteadyClient::{Reader, Renewer, Writer};
    let (mut connection, is_over) = (Connection::open(standby.address()).await?, Cell::new(false));
    let promoting = async {
        sleep(MARGIN).await;
        let begun = now();
        let response: StandbyChangeResponse =
            ask(&mut connection, PROMOTE, &StandbyPromoteRequest::default()).await?;
        ensure!(response.changed, "the standby took writes before its promotion");
        let took = begun.elapsed();
        sleep(MARGIN).await;
        is_over.set(true);
        Ok(took)
    };
    let clients = [Writer; WRITERS].into_iter().chain([Reader, Renewer]);
    let calling = try_join_all(clients.map(|client| client.run(standby.address(), data, &is_over)));
    let (took, seen) = tokio::try_join!(promoting, calling)?;
    let left: pb::LeaseLeasesResponse = ask(&mut connection, LEASES, &pb::LeaseLeasesRequest {}).await?;
    let left = u64::try_from(left.leases.len())?;
    ensure!(left == data.leases, "the promoted standby has {left} of {} leases", data.leases);

    seconds(bench, "standby: promotion, with its checks", took, None);
    for (client, calls) in [(Writer, "writes"), (Reader, "reads"), (Renewer, "renewals")] {
        let pause = seen.iter().filter(|seen| seen.client == client).map(|seen| seen.pause).max();
        let name = format!("standby: longest pause of {calls} at the promotion");
        seconds(bench, &name, pause.unwrap_or_default(), None);
    }
    let calls: u32 = seen.iter().map(|seen| seen.calls).sum();
    let failures: Vec<_> = seen.iter().flat_map(|seen| &seen.failures).collect();
    let cause = failures.first().map_or_else(String::new, |failure| format!("; one failed with: {failure}"));
    let (value, note) = (u32::try_from(failures.len())?.into(), Some(format!("of {calls} requests{cause}")));
    bench.add(
        "standby: failed requests at the promotion",
        Unit::Count,
        Figure { value, note, ..Figure::default() },
    );
    Ok(())
}
