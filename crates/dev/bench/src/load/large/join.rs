//! A new member joins under writes, through a relay that counts the bytes and may be slow and unreliable.

use std::cell::Cell;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::etcdserverpb as pb;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, interval, sleep, sleep_until, timeout};

use super::LargeFlags;
use super::process::disk_usage;
use super::process::{MeteredProcess, STALL};
use super::store::{LargeStore, expect_keys};
use crate::bulk_client::BulkClient;
use crate::data_set::KEY_BYTES;
use crate::load::faults::members::retry;
use crate::results::Unit;
use crate::server::Member;

/// With default flags, a log with more entries has lost its start.
const TRUNCATED_ENTRIES: u64 = 25_000;
/// The new member has caught up when it is at most this far behind.
const LAG: Duration = Duration::from_millis(500);
const WRITES_PER_SECOND: u32 = 5;
/// The link may make up for this much lost time, because timers are coarse.
const LINK_BURST: Duration = Duration::from_millis(100);

impl LargeStore<'_> {
    /// Adds a learner, waits until it has caught up, and removes it. So its failure leaves the source its quorum.
    pub(super) async fn join(&mut self) -> Result<()> {
        let client = &self.truncate_log().await?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let mut member = Member::new("new")?;
        member.advertised = listener.local_addr()?;
        let add = pb::MemberAddRequest {
            peer_ur_ls: vec![format!("http://{}", member.advertised)],
            is_learner: true,
        };
        let added: pb::MemberAddResponse =
            retry("add a member", async || client.call("/etcdserverpb.Cluster/MemberAdd", &add).await)
                .await?;
        let remove =
            pb::MemberRemoveRequest { id: added.member.context("a response without the member")?.id };
        let joined = Box::pin(self.transfer(client, &member, listener)).await;
        let removed =
            client.call::<pb::MemberRemoveResponse>("/etcdserverpb.Cluster/MemberRemove", &remove).await;
        joined.and(removed.map(drop))
    }

    /// Makes sure that a new member needs a snapshot, as it does in an old cluster.
    async fn truncate_log(&mut self) -> Result<BulkClient> {
        if self.connect().await?.status().await?.raft_index < TRUNCATED_ENTRIES {
            self.restart(&["--snapshot-count=16", "--snapshot-catchup-entries=8"])?;
            let client = self.connect().await?;
            for _ in 0..64 {
                self.run.set.put(&client, 0..1).await?;
            }
            self.process.settle().await?;
            self.restart(&[])?;
        }
        self.connect().await
    }

    async fn transfer(&self, client: &BulkClient, member: &Member, listener: TcpListener) -> Result<()> {
        let run = self.run;
        let term = client.status().await?.raft_term;
        let files = self.disk_bytes();
        let directory = TempDir::new_in(&run.flags.data)?;
        let written = Cell::new(0);
        let link =
            CountingLink { flags: &run.flags.large, sent: Cell::new(0), free_at: Instant::now().into() };
        let existing = ["--initial-cluster-state=existing"];
        let process = run.spawn_member("new member", &[member, &self.member], directory.path(), &existing)?;
        let work = async {
            tokio::select! {
                result = link.relay(listener, member.peer) => result.context("relay"),
                result = self.keep_writing(client, &written) => result.context("write"),
                result = catch_up(client, member, &process, directory.path()) => result,
            }
        };
        let result = run.measure("join", &[&self.process, &process], Box::pin(work)).await;
        run.bytes("join", "bytes sent", link.sent.get());
        run.bytes("join", "bytes put meanwhile", written.get());
        run.bytes("join", "disk, member", files);
        result?;
        let received = disk_usage(directory.path());
        run.bytes("join", "disk, new member", received);
        run.add(
            "join",
            "bytes sent a byte of that disk",
            Unit::Factor,
            link.sent.get() as f64 / received as f64,
        );
        run.add("join", "elections", Unit::Count, (client.status().await?.raft_term - term) as f64);
        expect_keys(&BulkClient::connect(member.client).await?, run.set.keys).await
    }

    async fn keep_writing(&self, client: &BulkClient, written: &Cell<u64>) -> Result<()> {
        let set = self.run.set;
        let mut ticks = interval(Duration::from_secs(1) / WRITES_PER_SECOND);
        let put_bytes = (KEY_BYTES + set.value_bytes) as u64;
        let puts = (self.run.flags.large.write_kb * 1000).div_ceil(put_bytes * u64::from(WRITES_PER_SECOND));
        loop {
            ticks.tick().await;
            let done = written.get() / put_bytes;
            set.put(client, set.scattered(done..done + puts)).await?;
            written.set((done + puts) * put_bytes);
        }
    }
}

/// Waits while the new member makes progress: its files or its memory reach a new high, or its lag a new low.
async fn catch_up(
    source: &BulkClient,
    member: &Member,
    process: &MeteredProcess,
    directory: &Path,
) -> Result<()> {
    let mut best = (0, 0, i64::MAX);
    let mut progressed = Instant::now();
    loop {
        let wanted = source.revision().await?;
        sleep(LAG).await;
        let applied =
            timeout(LAG, async { BulkClient::connect(member.client).await?.revision().await }).await;
        let lag = wanted - applied.ok().and_then(Result::ok).unwrap_or(0);
        if lag <= 0 {
            return Ok(());
        }
        let reached = (best.0.max(disk_usage(directory) >> 20), process.peak.get() >> 20, best.2.min(lag));
        if reached != best {
            best = reached;
            progressed = Instant::now();
        }
        ensure!(progressed.elapsed() < STALL, "the new member has made no progress for {STALL:?}");
    }
}

/// The connections to the peer port of the new member. They share one rate.
struct CountingLink<'a> {
    flags: &'a LargeFlags,
    sent: Cell<u64>,
    /// The time at which the link has carried all bytes so far.
    free_at: Cell<Instant>,
}

impl CountingLink<'_> {
    async fn relay(&self, listener: TcpListener, target: SocketAddr) -> Result<()> {
        let mut connections = FuturesUnordered::new();
        let mut resets = interval(Duration::from_secs(self.flags.link_reset.unwrap_or(1)));
        loop {
            tokio::select! {
                caller = listener.accept() => connections.push(self.pass(caller?.0, target)),
                // The source connects again after a failure.
                Some(_) = connections.next() => {}
                _ = resets.tick(), if self.flags.link_reset.is_some() => connections.clear(),
            }
        }
    }

    async fn pass(&self, mut caller: TcpStream, target: SocketAddr) -> Result<()> {
        let mut callee = TcpStream::connect(target).await?;
        caller.set_nodelay(true)?;
        callee.set_nodelay(true)?;
        let (mut from_caller, mut to_caller) = caller.split();
        let (mut from_callee, mut to_callee) = callee.split();
        let inward = async {
            let mut buffer = vec![0; 1 << 18];
            while let read @ 1.. = from_caller.read(&mut buffer).await? {
                to_callee.write_all(&buffer[..read]).await?;
                self.sent.update(|sent| sent + read as u64);
                if let Some(rate) = self.flags.link_mb {
                    let needed = Duration::from_nanos(read as u64 * 1000 / rate);
                    self.free_at.update(|free_at| free_at.max(Instant::now() - LINK_BURST) + needed);
                    sleep_until(self.free_at.get()).await;
                }
            }
            Ok(())
        };
        tokio::select! {
            result = inward => result,
            result = tokio::io::copy(&mut from_callee, &mut to_caller) => Ok(result.map(drop)?),
        }
    }
}
