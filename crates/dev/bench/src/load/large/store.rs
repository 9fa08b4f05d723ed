//! The member that holds the store, and the steps that need no other process.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::etcdserverpb as pb;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use super::process::disk_usage;
use super::process::{MeteredProcess, POLL};
use super::{LargeRun, LargeStep};
use crate::bulk_client::BulkClient;
use crate::data_set::{ALL, FIFTH, first_page};
use crate::messages::{self, COMPACT, RANGE, framed};
use crate::proc;
use crate::server::Member;

const GETS: u64 = 2000;
/// A member returns free memory after some seconds. Only a member with more than [`REST_ABOVE`] bytes gets that time.
const REST: Duration = Duration::from_secs(7);
const REST_ABOVE: u64 = 150 << 20;

/// A sole member with its data, which is deleted when this is dropped.
pub(super) struct LargeStore<'a> {
    pub(super) run: &'a LargeRun<'a>,
    pub(super) member: Member,
    pub(super) process: MeteredProcess,
    directory: TempDir,
    /// The memory of the member before the fill.
    empty_memory: u64,
}

impl<'a> LargeStore<'a> {
    pub(super) fn new(run: &'a LargeRun<'a>) -> Result<Self> {
        let member = Member::new("source")?;
        let directory = TempDir::new_in(&run.flags.data)?;
        let process = run.spawn_member("member", &[&member], directory.path(), &[])?;
        Ok(Self { run, member, process, directory, empty_memory: 0 })
    }

    /// Runs a step. First starts the member if it has died in an earlier step.
    pub(super) async fn step(&mut self, step: LargeStep) -> Result<()> {
        if !self.process.sample().unwrap_or(false) {
            self.restart(&[])?;
        }
        let client = &self.connect().await?;
        match step {
            LargeStep::Fill => self.fill(client).await,
            LargeStep::Start => self.start().await,
            LargeStep::Get => self.get(client).await,
            LargeStep::Pages => self.pages(client).await,
            LargeStep::Compact => self.compact(client).await,
            LargeStep::Join => Box::pin(self.join()).await,
            LargeStep::Snapshot => Box::pin(self.snapshot(client)).await,
            LargeStep::Backup => Box::pin(self.backup(client)).await,
            LargeStep::Delete => {
                // One program flushes the tombstones before its response, and another one after it.
                let settled = async {
                    client.delete(FIFTH).await?;
                    self.process.settle().await
                };
                self.measure_growth("delete a fifth", settled).await?;
                expect_keys(client, self.run.set.keys - self.run.set.keys / 5).await
            }
        }
    }

    /// Kills the member, and starts it with further flags.
    pub(super) fn restart(&mut self, flags: &[&str]) -> Result<()> {
        self.process.kill();
        self.process = self.run.spawn_member("member", &[&self.member], self.directory.path(), flags)?;
        Ok(())
    }

    pub(super) async fn connect(&self) -> Result<BulkClient> {
        self.run.supervise("start", &[&self.process], serving(&self.member)).await
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        disk_usage(self.directory.path())
    }

    async fn memory_at_rest(&self) -> Result<u64> {
        self.process.settle().await?;
        if proc::anonymous(self.process.pid())? > REST_ABOVE {
            sleep(REST).await;
        }
        proc::anonymous(self.process.pid())
    }

    /// Measures work together with the background work that it leaves.
    async fn measure_settled(&self, step: &str, work: impl Future<Output = Result<()>>) -> Result<()> {
        let settled = async {
            work.await?;
            self.process.settle().await
        };
        self.run.measure(step, &[&self.process], Box::pin(settled)).await?;
        self.run.bytes(step, "disk", self.disk_bytes());
        Ok(())
    }

    async fn measure_growth(&self, step: &str, work: impl Future<Output = Result<()>>) -> Result<()> {
        let before = self.memory_at_rest().await?;
        self.run.measure(step, &[&self.process], Box::pin(work)).await?;
        self.run.bytes(step, "memory added", self.process.peak.get().saturating_sub(before));
        Ok(())
    }

    async fn fill(&mut self, client: &BulkClient) -> Result<()> {
        self.empty_memory = self.memory_at_rest().await?;
        self.measure_settled("fill", self.run.set.put(client, 0..self.run.set.keys)).await
    }

    async fn start(&mut self) -> Result<()> {
        self.restart(&[])?;
        let Self { run, process, .. } = &*self;
        let client = run.measure("start", &[process], serving(&self.member)).await?;
        run.bytes("start", "bytes read", proc::bytes_read(process.pid())?);
        let memory = self.memory_at_rest().await?;
        run.bytes("start", "memory at rest", memory);
        run.bytes("start", "memory of a key", memory.saturating_sub(self.empty_memory) / run.set.keys);
        run.bytes("start", "disk", self.disk_bytes());
        expect_keys(&client, run.set.keys).await
    }

    /// The first gets also open files and load their indexes, so they have a row of their own.
    async fn get(&self, client: &BulkClient) -> Result<()> {
        let Self { run, process, .. } = self;
        for (what, first) in [("bytes read, first gets", 0), ("bytes read, later gets", GETS)] {
            let before = proc::bytes_read(process.pid())?;
            run.supervise("get", &[process], run.set.get(client, run.set.scattered(first..first + GETS)))
                .await?;
            run.bytes("cold get", what, (proc::bytes_read(process.pid())? - before) / GETS);
        }
        Ok(())
    }

    async fn pages(&self, client: &BulkClient) -> Result<()> {
        let Self { run, process, .. } = self;
        self.measure_growth("pages amid updates", run.set.pages_amid_updates(client)).await?;
        process.settle().await?;
        // The member has served no page at this revision.
        let mut request = pb::RangeRequest { revision: client.revision().await?, ..first_page(500) };
        run.set.put(client, 0..1).await?;
        for step in ["first page in the past", "next page in the past"] {
            let page: pb::RangeResponse = run.measure(step, &[process], client.call(RANGE, &request)).await?;
            request.key = [&page.kvs.last().context("an empty page")?.key[..], &[0]].concat().into();
        }
        Ok(())
    }

    async fn compact(&self, client: &BulkClient) -> Result<()> {
        let set = self.run.set;
        self.measure_settled("updates", set.put(client, set.scattered(0..set.keys / 20))).await?;
        let request = pb::CompactionRequest { revision: client.revision().await?, physical: true };
        self.measure_settled("compaction", client.send(COMPACT, framed(&request).into(), |_| ())).await
    }
}

/// Waits until a member serves a linearizable read, and so has applied its log.
pub(super) async fn serving(member: &Member) -> Result<BulkClient> {
    loop {
        let attempt = async {
            let client = BulkClient::connect(member.client).await?;
            client.call::<pb::RangeResponse>(RANGE, &messages::get(ALL.into(), false)).await?;
            anyhow::Ok(client)
        };
        if let Ok(Ok(client)) = timeout(Duration::from_secs(2), attempt).await {
            return Ok(client);
        }
        sleep(POLL).await;
    }
}

/// Fails unless the member has this number of keys.
pub(super) async fn expect_keys(client: &BulkClient, expected: u64) -> Result<()> {
    let found = client.count(ALL).await?;
    ensure!(found == expected, "the member has {found} keys instead of {expected}");
    Ok(())
}
