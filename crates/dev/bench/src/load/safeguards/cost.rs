//! The sweep `cost`: workload × shape. Each shape of a workload reads or delivers the same number of keys, so a figure that
//! grows with the shape shows work that is done for each watcher, prefix or connection. Only overlapping watchers get more.

mod handshake;
mod meter;
mod shape;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::etcdserverpb as pb;
use futures_util::future::{LocalBoxFuture, try_join_all};
use prost::Message;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::process::Command;
use tokio::time::{Instant, timeout};

use self::handshake::HandshakeCell;
use self::meter::CostMeter;
use self::shape::{CostShape, KEYS, Spread, Watchers};
use super::GridCell;
use super::measurement::{Measurement, Quantity};
use super::trial::Trial;
use crate::closed_loop::{self, Numbered, Shape, Until};
use crate::conditions::Delay;
use crate::load::faults::members::{call, client_address, retry, status};
use crate::load::faults::output_of;
use crate::messages::{
    self, COMPACT, LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_REVOKE, LEASE_TTL, PUT, RANGE, TXN, frame, unframed,
};
use crate::server::Target;
use crate::streams::Streams;

const LOADS: [(&str, CostLoad); 10] = [
    ("watch.live.plain", CostLoad::Live { prev_kv: false }),
    ("watch.live.prev-kv", CostLoad::Live { prev_kv: true }),
    ("watch.resumed.plain", CostLoad::Resumed { prev_kv: false, is_staggered: false }),
    ("watch.resumed.prev-kv", CostLoad::Resumed { prev_kv: true, is_staggered: false }),
    ("watch.staggered.prev-kv", CostLoad::Resumed { prev_kv: true, is_staggered: true }),
    ("watch.light", CostLoad::Light),
    ("range.current", CostLoad::Range { is_past: false }),
    ("range.past", CostLoad::Range { is_past: true }),
    ("leases", CostLoad::Leases),
    ("compaction", CostLoad::Compaction),
];
/// The steps of a workload that reads three times. The second read has no figure, because a cache may fill in either read.
const READS: [Option<&str>; 3] = [Some("cold"), None, Some("warm")];
const VALUE_BYTES: usize = 1000;
const PUTS_IN_FLIGHT: usize = 100;
const PUTS_PER_TXN: u64 = 50;
/// A single warm read of all keys is too cheap to measure.
const WARM_RANGES: u64 = 10;
/// No lease expires during a trial.
const TTL: i64 = 600;
/// The time of a disk read in [`CostLoad::Light`]. It stands for a larger store on a faster disk.
const SLOW_READ: Duration = Duration::from_millis(50);
const LIGHT_PREFIX: &str = "/light/";
/// The figure of a light watcher that gets no event.
const LIGHT_WAIT_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CostLoad {
    /// The watchers exist, and all keys are updated.
    Live { prev_kv: bool },
    /// The watchers start before an update of all keys, or each at its own revision within that update.
    Resumed { prev_kv: bool, is_staggered: bool },
    /// The watchers start before an update of all keys, whose previous values are on a slow disk. A further watcher has one
    /// event, which needs no previous value. The only figure is the time until it has that event.
    Light,
    /// Each prefix is listed, at the current revision or before an update of all keys.
    Range { is_past: bool },
    /// The keys of each prefix have a lease, which is renewed, listed, and revoked under watchers.
    Leases,
    /// An update of all keys is compacted beside watchers.
    Compaction,
}

pub(super) fn cells() -> Vec<Box<dyn GridCell>> {
    let mut cells: Vec<Box<dyn GridCell>> = Vec::new();
    for (load_name, load) in LOADS {
        for shape in CostShape::all() {
            let is_in_grid = match load {
                CostLoad::Range { .. } | CostLoad::Leases => shape.spread != Spread::Watchers,
                CostLoad::Resumed { is_staggered: true, .. } => shape.count > 1,
                CostLoad::Light => shape.spread == Spread::Prefixes,
                _ => true,
            };
            if is_in_grid {
                cells.push(Box::new(CostCell { name: format!("cost.{load_name}.{shape}"), load, shape }));
            }
        }
    }
    let load = CostLoad::Resumed { prev_kv: true, is_staggered: false };
    let shape = CostShape::OVERLAPS;
    cells.push(Box::new(CostCell { name: format!("cost.watch.resumed.prev-kv.{shape}"), load, shape }));
    cells.push(Box::new(HandshakeCell));
    cells
}

struct CostCell {
    name: String,
    load: CostLoad,
    shape: CostShape,
}

impl GridCell for CostCell {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn is_sweep(&self) -> bool {
        true
    }

    fn run<'a>(&'a self, trial: &'a mut Trial<'_>) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            // The machine's /proc has other process ids than the trial.
            output_of(Command::new("mount").args(["-t", "proc", "proc", "/proc"])).await?;
            let files = getrlimit(Resource::Nofile).maximum;
            setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files })?;
            trial.found(1).await?;
            let filled = self.fill().await?;
            if !matches!(self.load, CostLoad::Live { .. } | CostLoad::Light | CostLoad::Leases) {
                self.update().await?;
            }
            let changes = changes().await?;
            // The new process has no value in its memory.
            trial.stop(0).await?;
            trial.read_delay = (self.load == CostLoad::Light).then(Delay::default);
            trial.start(0)?;
            retry("restart", async || call(0, RANGE, &messages::get("key".into(), false)).await).await?;
            self.measure(trial, filled, &changes).await
        })
    }
}

impl CostCell {
    /// `filled` is the revision before the update, and `changes` has the last change of each key.
    async fn measure(&self, trial: &mut Trial<'_>, filled: i64, changes: &[Change]) -> Result<()> {
        let shape = self.shape;
        let mut meter = CostMeter::new(trial)?;
        match self.load {
            CostLoad::Light => self.measure_light_watcher(trial, filled).await?,
            CostLoad::Live { prev_kv } => {
                let mut watchers = Watchers::live(shape, prev_kv).await?;
                for step in READS {
                    meter.run(step, self.update_under(&mut watchers)).await?;
                }
            }
            CostLoad::Resumed { prev_kv, is_staggered } => {
                let gap = if is_staggered { KEYS / 2 / shape.count } else { 0 };
                let starts = shape.resumptions(filled + 1, gap, changes)?;
                for step in READS {
                    meter
                        .run(step, async { Watchers::open(shape, prev_kv, &starts).await?.receive().await })
                        .await?;
                }
            }
            CostLoad::Range { is_past } => {
                let revision = if is_past { filled } else { 0 };
                let list = |prefix| pb::RangeRequest {
                    revision,
                    count_only: false,
                    ..messages::count(&shape::prefix_text(prefix))
                };
                for (step, times) in READS.into_iter().zip([1, 1, WARM_RANGES]) {
                    meter.run(step, self.call_each(RANGE, times, list)).await?;
                }
            }
            CostLoad::Leases => {
                meter.run(Some("renewals"), self.renew()).await?;
                let query = |prefix| pb::LeaseTimeToLiveRequest { id: lease(prefix), keys: true };
                meter.run(Some("ttl"), self.call_each(LEASE_TTL, WARM_RANGES, query)).await?;
                let mut watchers = Watchers::live(shape, true).await?;
                let revoke =
                    self.call_each(LEASE_REVOKE, 1, |prefix| pb::LeaseRevokeRequest { id: lease(prefix) });
                meter
                    .run(Some("revoke"), async { tokio::try_join!(revoke, watchers.receive()).map(drop) })
                    .await?;
            }
            CostLoad::Compaction => {
                let mut watchers = Watchers::live(shape, true).await?;
                // The figures include the update, because a member may defer a part of the compaction.
                for step in ["cold", "warm"] {
                    let work = async {
                        call(
                            0,
                            COMPACT,
                            &pb::CompactionRequest { revision: revision().await?, physical: true },
                        )
                        .await?;
                        self.update_under(&mut watchers).await
                    };
                    meter.run(Some(step), work).await?;
                }
            }
        }
        Ok(())
    }

    async fn measure_light_watcher(&self, trial: &mut Trial<'_>, filled: i64) -> Result<()> {
        // After the restart, so that the scans of the history need no disk.
        self.update().await?;
        call(0, PUT, &messages::put(LIGHT_PREFIX.into(), messages::value(0))).await?;
        let starts = self.shape.resumptions(filled + 1, 0, &changes().await?)?;
        let mut watchers = Watchers::open(self.shape, true, &starts).await?;
        let delay = trial.read_delay.take().context("the member's reads have no delay")?;
        delay.set(SLOW_READ);
        let begun = Instant::now();
        timeout(LIGHT_WAIT_MAX, watchers.first_event_beside(LIGHT_PREFIX, filled + 1))
            .await
            .unwrap_or(Ok(()))?;
        delay.set(Duration::ZERO);
        trial.measure(Measurement::of_time("light", Quantity::Wait, begun.elapsed()))
    }

    /// Puts all keys, and returns the revision.
    async fn fill(&self) -> Result<i64> {
        let has_leases = self.load == CostLoad::Leases;
        if has_leases {
            self.call_each(LEASE_GRANT, 1, |prefix| pb::LeaseGrantRequest { id: lease(prefix), ttl: TTL })
                .await?;
        }
        let put = |number| {
            let lease = if has_leases { lease(number % self.shape.count) } else { 0 };
            let request = pb::request_op::Request::RequestPut(pb::PutRequest { lease, ..self.put(number) });
            pb::RequestOp { request: Some(request) }
        };
        let txn = |number| {
            let success = (number * PUTS_PER_TXN..(number + 1) * PUTS_PER_TXN).map(put).collect();
            pb::TxnRequest { success, ..Default::default() }
        };
        call_many(1, Shape { path: TXN, in_flight: 2, until: Until::Requests(KEYS / PUTS_PER_TXN) }, txn)
            .await?;
        revision().await
    }

    fn put(&self, number: u64) -> pb::PutRequest {
        messages::put(self.shape.key(number), messages::value_of(number, VALUE_BYTES))
    }

    /// Updates each key in a revision of its own. Neighbouring revisions belong to different prefixes.
    async fn update(&self) -> Result<()> {
        let shape = Shape { path: PUT, in_flight: PUTS_IN_FLIGHT, until: Until::Requests(KEYS) };
        call_many(1, shape, |number| self.put(number * 7919 % KEYS)).await
    }

    async fn update_under(&self, watchers: &mut Watchers) -> Result<()> {
        tokio::try_join!(self.update(), watchers.receive()).map(drop)
    }

    /// Makes a call for each prefix, all at once, this number of times.
    async fn call_each<M: Message>(
        &self,
        path: &'static str,
        times: u64,
        request: impl Fn(u64) -> M,
    ) -> Result<()> {
        let count = self.shape.count;
        let shape = Shape { path, in_flight: count.try_into()?, until: Until::Requests(count * times) };
        call_many(self.shape.connections().try_into()?, shape, |number| request(number % count)).await
    }

    /// Renews each lease as often as it has keys, with one stream on each connection.
    async fn renew(&self) -> Result<()> {
        let leases = self.shape.count / self.shape.connections();
        let renewals = (0..self.shape.connections()).map(async |connection| {
            let mut streams = Streams::connect(client_address(0)).await?;
            let mut requests = Vec::new();
            let mut stream = None;
            for prefix in connection * leases..(connection + 1) * leases {
                frame(&pb::LeaseKeepAliveRequest { id: lease(prefix) }, &mut requests);
            }
            for _ in 0..KEYS / self.shape.count {
                stream = Some(streams.open_or_send(stream, LEASE_KEEP_ALIVE, &requests)?);
                let mut renewed = 0;
                while renewed < leases {
                    let take = |_, response: &[u8]| {
                        ensure!(pb::LeaseKeepAliveResponse::decode(response)?.ttl > 0, "a lease has ended");
                        renewed += 1;
                        Ok(())
                    };
                    streams.turn(take).await?;
                }
            }
            anyhow::Ok(())
        });
        try_join_all(renewals).await.map(drop)
    }
}

/// The last change of a key.
#[derive(Debug, Clone, Copy)]
struct Change {
    prefix: u64,
    revision: i64,
}

async fn changes() -> Result<Vec<Change>> {
    let request = pb::RangeRequest { count_only: false, keys_only: true, ..messages::count(shape::ROOT) };
    let response: pb::RangeResponse = unframed(&call(0, RANGE, &request).await?)?;
    ensure!(u64::try_from(response.kvs.len())? == KEYS, "the member has {} keys", response.kvs.len());
    let change = |kv: &api::mvccpb::KeyValue| {
        Ok(Change { prefix: shape::prefix_of(&kv.key).context("an unknown key")?, revision: kv.mod_revision })
    };
    response.kvs.iter().map(change).collect()
}

/// The id of the lease of a prefix.
const fn lease(prefix: u64) -> i64 {
    prefix.cast_signed() + 1
}

async fn revision() -> Result<i64> {
    Ok(status(0).await?.header.context("a status without a header")?.revision)
}

async fn call_many<M: Message>(connections: usize, shape: Shape, request: impl Fn(u64) -> M) -> Result<()> {
    let load = Numbered::new(0, |number, out: &mut Vec<u8>| frame(&request(number), out));
    closed_loop::run_over(&[Target::plain(client_address(0))], connections, shape, &load.into())
        .await
        .map(drop)
}
