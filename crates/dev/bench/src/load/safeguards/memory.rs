//! The part `memory`: load × memory limit of member 0. Limits are in MiB, and the loads grow with the limit.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::etcdserverpb as pb;
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, try_join_all};
use tokio::time::{sleep, timeout};

use super::GridCell;
use super::outcome::SERVES;
use super::trial::Trial;
use crate::bulk_client::BulkClient;
use crate::data_set::{ALL, DataSet, OBJECT, SMALL, first_page};
use crate::load::faults::members::{client_address, retry};
use crate::messages::{self, LEASE_GRANT, LEASE_KEEP_ALIVE, PUT, RANGE, WATCH, framed};
use crate::streams::Streams;

const LIMITS: [u64; 2] = [128, 256];
const LOADS: [(&str, MemoryLoad); 8] = [
    ("catch-up", MemoryLoad::CatchUp),
    ("pages", MemoryLoad::Pages),
    ("values", MemoryLoad::Values),
    ("delete", MemoryLoad::Delete),
    ("watched-delete", MemoryLoad::WatchedDelete),
    ("lease", MemoryLoad::Lease),
    ("puts", MemoryLoad::Puts),
    ("lists", MemoryLoad::Lists),
];
/// A member at its limit may reread its own code endlessly instead of being killed.
const STAGE_TIMEOUT: Duration = Duration::from_secs(45);
const GROWTH_STAGES: u64 = 16;
const LEASE: pb::LeaseGrantRequest = pb::LeaseGrantRequest { id: 7, ttl: 4 };
const POLL: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MemoryLoad {
    /// A follower misses many updates, in so few entries that it needs no snapshot.
    CatchUp,
    /// Clients read first pages while keys are updated.
    Pages,
    /// The values exceed the limit. All are read, and half are updated.
    Values,
    /// One request deletes all keys.
    Delete,
    /// The same, and a watcher must get each event.
    WatchedDelete,
    /// All keys expire with one lease.
    Lease,
    /// Puts of 1 MiB arrive at once.
    Puts,
    /// Lists of all keys arrive at once.
    Lists,
    /// New keys arrive until no index fits.
    Growth,
}

pub(super) fn cells() -> Vec<Box<dyn GridCell>> {
    // It would take too long to fill the larger limit with keys.
    let mut cells: Vec<Box<dyn GridCell>> =
        vec![Box::new(MemoryCell { load: ("growth", MemoryLoad::Growth), limit: LIMITS[0] })];
    for load in LOADS {
        for limit in LIMITS {
            cells.push(Box::new(MemoryCell { load, limit }));
        }
    }
    cells
}

struct MemoryCell {
    load: (&'static str, MemoryLoad),
    limit: u64,
}

impl GridCell for MemoryCell {
    fn name(&self) -> String {
        format!("memory.{}.limit-{}", self.load.0, self.limit)
    }

    fn memory_limit(&self) -> Option<u64> {
        Some(self.limit)
    }

    fn run<'a>(&'a self, trial: &'a mut Trial<'_>) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            trial.found(if self.load.1 == MemoryLoad::CatchUp { 3 } else { 1 }).await?;
            self.apply_load(&mut LoadStages { trial, has_failed: false }).await?;
            trial.observe("loaded").await?;
            // The end of the trial starts the member again.
            trial.kill(0)
        })
    }
}

impl MemoryCell {
    async fn apply_load(&self, stages: &mut LoadStages<'_, '_>) -> Result<()> {
        let client = &BulkClient::connect(client_address(0)).await?;
        let limit = self.limit;
        match self.load.1 {
            MemoryLoad::CatchUp => {
                let set = DataSet::new(20_000, 32);
                let other = BulkClient::connect(client_address(1)).await?;
                stages.trial.stop(0).await?;
                set.put(&other, (0..set.keys).cycle().take(usize::try_from(1200 * limit)?)).await?;
                stages.trial.start(0)?;
                let caught_up = async {
                    let client =
                        retry("connect", async || BulkClient::connect(client_address(0)).await).await?;
                    set.get(&client, 0..1).await
                };
                stages.run("catch-up", caught_up).await
            }
            MemoryLoad::Pages => {
                let set = stages.fill(client, 2200 * limit, SMALL).await?;
                stages.run("pages", set.pages_amid_updates(client)).await
            }
            MemoryLoad::Values => {
                let set = stages.fill(client, 140 * limit, OBJECT).await?;
                stages.run("gets", set.get(client, 0..set.keys)).await?;
                stages.run("updates", set.put(client, set.scattered(0..set.keys / 2))).await
            }
            MemoryLoad::Delete => {
                stages.fill(client, 1000 * limit, SMALL).await?;
                stages.run("delete", client.delete(ALL)).await
            }
            MemoryLoad::WatchedDelete => {
                let set = stages.fill(client, 600 * limit, SMALL).await?;
                stages.run("delete", watched_delete(client, set.keys)).await
            }
            MemoryLoad::Lease => {
                stages.run("fill", fill_lease(client, 600 * limit)).await?;
                let expiry = async {
                    while client.count(ALL).await? > 0 {
                        sleep(POLL).await;
                    }
                    Ok(())
                };
                stages.run("expiry", expiry).await
            }
            MemoryLoad::Puts => {
                let put = messages::put("/large".into(), messages::value_of(1, 1 << 20));
                stages.bursts(PUT, framed(&put).into(), [limit / 16, limit / 4, limit]).await
            }
            MemoryLoad::Lists => {
                stages.fill(client, 16 * limit, OBJECT).await?;
                stages.bursts(RANGE, framed(&first_page(0)).into(), [1, 4, 16]).await
            }
            MemoryLoad::Growth => {
                let stage_keys = 800 * limit;
                let set = DataSet::new(GROWTH_STAGES * stage_keys, SMALL);
                for end in (1..=GROWTH_STAGES).map(|stage| stage * stage_keys) {
                    stages.run(&format!("{end}-keys"), set.put(client, end - stage_keys..end)).await?;
                }
                Ok(())
            }
        }
    }
}

/// Records how far a member serves a load. The stages after a failed one count as failed, and do not run.
struct LoadStages<'a, 'b> {
    trial: &'a mut Trial<'b>,
    has_failed: bool,
}

impl LoadStages<'_, '_> {
    async fn run(&mut self, name: &str, requests: impl Future<Output = Result<()>>) -> Result<()> {
        let stage = async {
            requests.await?;
            // A stage does not count if the member dies of it right after the response.
            sleep(POLL / 2).await;
            BulkClient::connect(client_address(0)).await?.status().await
        };
        if !self.has_failed
            && let Err(error) = timeout(STAGE_TIMEOUT, Box::pin(stage)).await.context("no response").flatten()
        {
            self.has_failed = true;
            self.trial.note(&format!("{name}: {error:#}"))?;
        }
        self.trial.record(&format!("{SERVES}{name}"), !self.has_failed)
    }

    async fn fill(&mut self, client: &BulkClient, keys: u64, value_bytes: usize) -> Result<DataSet> {
        let set = DataSet::new(keys, value_bytes);
        self.run("fill", set.put(client, 0..keys)).await?;
        Ok(set)
    }

    /// In each burst, that number of clients send the request at once.
    async fn bursts(&mut self, path: &str, request: Bytes, sizes: [u64; 3]) -> Result<()> {
        let send =
            async |_| BulkClient::connect(client_address(0)).await?.insist(path, request.clone()).await;
        for size in sizes {
            self.run(&format!("{size}-at-once"), async {
                try_join_all((0..size).map(&send)).await.map(drop)
            })
            .await?;
        }
        Ok(())
    }
}

async fn watched_delete(client: &BulkClient, keys: u64) -> Result<()> {
    let mut streams = Streams::connect(client_address(0)).await?;
    streams.open(WATCH, &framed(&messages::watch(ALL, true)))?;
    // The confirmation of the watch counts as one event.
    let mut receive = async |mut missing: u64| {
        while missing > 0 {
            let take = |_, message: &[u8]| {
                let (events, created) =
                    messages::skim_watch_response(message, |_| Some(())).context("a malformed response")?;
                ensure!(events > 0 || created, "the member has canceled the watch");
                missing = missing.saturating_sub(events + u64::from(created));
                Ok(())
            };
            streams.turn(take).await?;
        }
        anyhow::Ok(())
    };
    receive(1).await?;
    tokio::try_join!(client.delete(ALL), receive(keys)).map(drop)
}

/// Attaches keys to a lease, and renews the lease meanwhile.
async fn fill_lease(client: &BulkClient, keys: u64) -> Result<()> {
    let mut set = DataSet::new(keys, SMALL);
    set.lease = client.call::<pb::LeaseGrantResponse>(LEASE_GRANT, &LEASE).await?.id;
    let renewals = async {
        loop {
            sleep(POLL).await;
            client.insist(LEASE_KEEP_ALIVE, framed(&pb::LeaseKeepAliveRequest { id: LEASE.id })).await?;
        }
    };
    tokio::select! {
        result = set.put(client, 0..keys) => result,
        result = renewals => result,
    }
}
