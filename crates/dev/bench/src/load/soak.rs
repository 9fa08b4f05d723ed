//! A long run with a constant amount of data, which shows whether memory, files and disk level off.
//!
//! Each client connects, logs in, watches a new key, puts the key with a lease, reads it, renews the lease, and
//! disconnects without a goodbye. Its lease and its token then expire. Buffers and logs fill and empty in cycles, so
//! the figures are the highest of any member in each part of the run.

use std::cell::Cell;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use api::etcdserverpb as pb;
use futures_util::{StreamExt as _, stream};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::Bench;
use super::auth::{Admin, USER};
use crate::messages::{self, LEASE_GRANT, LEASE_KEEP_ALIVE, PUT, RANGE, WATCH, framed};
use crate::proc;
use crate::results::{Figure, Unit};
use crate::server::now;
use crate::streams::Streams;
use crate::wire::Connection;

/// The flags of the members. They bound the history and the tokens, and make logins cheap.
pub(crate) const FLAGS: [&str; 3] =
    ["--auto-compaction-retention=1m", "--auth-token-ttl=60", "--bcrypt-cost=4"];

const PARTS: u32 = 6;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const CLIENTS_MAX: usize = 32;
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
const LEASE_TTL: i64 = 10;

/// What a [`sample`] has.
const MEASURES: [(&str, Unit); 5] = [
    ("memory without code", Unit::Bytes),
    ("open files", Unit::Count),
    ("threads", Unit::Count),
    ("files on disk", Unit::Count),
    ("disk space", Unit::Bytes),
];

/// Runs the clients, and measures the members meanwhile.
#[expect(clippy::cast_precision_loss, reason = "the figures are small")]
pub(crate) async fn all(bench: &mut Bench<'_>) -> Result<()> {
    let mut admin = Admin { connection: Connection::open(bench.server.address()).await? };
    admin.set_up().await?;
    admin.enable(bench).await?;
    let (targets, served, failed) = (bench.server.targets(), Cell::new(0_u64), Cell::new(0_u64));
    let mut ticks = interval(Duration::from_secs(1) / bench.flags.soak_rate);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let arrivals = stream::poll_fn(|cx| ticks.poll_tick(cx).map(Some)).enumerate();
    let clients = arrivals.for_each_concurrent(CLIENTS_MAX, async |(number, _)| {
        let visit = timeout(CLIENT_TIMEOUT, visit(targets[number % targets.len()].address, number as u64));
        let count = if matches!(visit.await, Ok(Ok(()))) { &served } else { &failed };
        count.set(count.get() + 1);
    });
    let add = |name: &str, unit, value| bench.add(name, unit, Figure { value, ..Figure::default() });
    let (began, length) = (now(), Duration::from_secs(bench.flags.soak_seconds));
    let measured = async {
        for part in 1..=PARTS {
            let mut highest = [0; MEASURES.len()];
            while began.elapsed() < length / PARTS * part {
                sleep(SAMPLE_INTERVAL).await;
                for (pid, data_dir) in bench.server.processes() {
                    highest
                        .iter_mut()
                        .zip(sample(pid, &data_dir)?)
                        .for_each(|(highest, now)| *highest = now.max(*highest));
                }
            }
            for ((name, unit), value) in MEASURES.into_iter().zip(highest) {
                add(&format!("soak, part {part} of {PARTS}: {name}"), unit, value as f64);
            }
            ensure!(served.get() > failed.get(), "most clients fail");
        }
        Ok(())
    };
    tokio::select! {
        measured = measured => measured?,
        () = clients => bail!("the clients have ended"),
    }
    add("soak: clients", Unit::PerSecond, served.get() as f64 / began.elapsed().as_secs_f64());
    add("soak: failed clients", Unit::Count, failed.get() as f64);
    Ok(())
}

/// The life of one client.
async fn visit(address: SocketAddr, number: u64) -> Result<()> {
    let (mut calls, mut streams) =
        (Admin { connection: Connection::open(address).await? }, Streams::connect(address).await?);
    let (token, key) = (calls.log_in(USER).await?, format!("/hot/{number}"));
    calls.connection.show(Some(token.clone()));
    streams.show(token);
    streams.open(WATCH, &framed(&messages::watch(&key, false)))?;
    next_message(&mut streams).await?;
    let lease: pb::LeaseGrantResponse =
        calls.ask(LEASE_GRANT, &pb::LeaseGrantRequest { ttl: LEASE_TTL, id: 0 }).await?;
    let put =
        pb::PutRequest { lease: lease.id, ..messages::put(key.clone().into(), messages::value(number)) };
    let _: pb::PutResponse = calls.ask(PUT, &put).await?;
    next_message(&mut streams).await?;
    let _: pb::RangeResponse = calls.ask(RANGE, &messages::get(key.into(), false)).await?;
    streams.open(LEASE_KEEP_ALIVE, &framed(&pb::LeaseKeepAliveRequest { id: lease.id }))?;
    next_message(&mut streams).await
}

async fn next_message(streams: &mut Streams) -> Result<()> {
    let mut has_arrived = false;
    while !has_arrived {
        let take = |_, _: &[u8]| {
            has_arrived = true;
            Ok(())
        };
        streams.turn(take).await?;
    }
    Ok(())
}

/// The [`MEASURES`] of one member.
fn sample(pid: u32, data_dir: &Path) -> Result<[u64; MEASURES.len()]> {
    let count = |name| fs::read_dir(format!("/proc/{pid}/{name}")).map(|entries| entries.count() as u64);
    let (files, bytes) = disk_usage(data_dir);
    Ok([proc::anonymous(pid)?, count("fd")?, count("task")?, files, bytes])
}

/// The number of files below `path`, and their disk space. Files may be deleted meanwhile.
pub(super) fn disk_usage(path: &Path) -> (u64, u64) {
    let Ok(entries) = fs::read_dir(path) else {
        return fs::metadata(path).map_or((0, 0), |file| (1, file.blocks() * 512));
    };
    entries
        .flatten()
        .map(|entry| disk_usage(&entry.path()))
        .fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
}
