//! The part `disks`: members × free disk space × data. Sizes are in MiB.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result};
use api::etcdserverpb as pb;
use futures_util::future::LocalBoxFuture;
use tokio::time::sleep;

use super::GridCell;
use super::outcome::SERVES;
use super::trial::{ROOMY, Trial};
use crate::closed_loop::{self, Numbered, Shape, Until};
use crate::load::faults::members::{call, client_address, retry, status};
use crate::messages::{self, COMPACT, PUT, frame};
use crate::server::Target;

/// Less than the data, twice as much, and five times as much.
const FREE: [u64; 3] = [16, 40, 100];
const DATA: [u64; 2] = [0, 20];
const LAYOUTS: [(&str, Layout); 5] = [
    ("returns", Layout::Returns),
    ("learner", Layout::Learner),
    ("one-tight", Layout::OneTight),
    ("three", Layout::Three),
    ("sole", Layout::Sole),
];
const VALUES_PER_MIB: u32 = 32;
const VALUE_BYTES: usize = (1 << 20) / VALUES_PER_MIB as usize;
/// What another program writes in the time [`NOTICE`].
const FILL_STEP: u64 = 64;
/// The time for a member to notice its free space.
const NOTICE: Duration = Duration::from_millis(1500);
/// The MiB per second of steady rewrites. All products get the same rate, unless they are slower.
const STEADY_RATE: u32 = 60;
/// A rate that limits nothing.
const FULL_RATE: u32 = u32::MAX;

/// The members, and which of their disks are tight.
#[derive(Debug, Clone, Copy)]
enum Layout {
    /// A sole member, which restarts.
    Sole,
    /// Three members with tight disks. A follower restarts.
    Three,
    /// One follower has a tight disk, and the other restarts.
    OneTight,
    /// A follower misses the data and returns with a tight disk. Then the other follower restarts.
    Returns,
    /// A learner joins a sole member and is promoted. Both have tight disks.
    Learner,
}

pub(super) fn cells() -> Vec<Box<dyn GridCell>> {
    let mut cells: Vec<Box<dyn GridCell>> = vec![Box::new(RewriteCell { size: 512, data: 60 })];
    for layout in LAYOUTS {
        for free in FREE {
            for data in DATA {
                cells.push(Box::new(DiskCell { layout, free, data }));
            }
        }
    }
    cells
}

struct DiskCell {
    layout: (&'static str, Layout),
    free: u64,
    data: u64,
}

impl GridCell for DiskCell {
    fn name(&self) -> String {
        format!("disks.{}.free-{}.data-{}", self.layout.0, self.free, self.data)
    }

    fn run<'a>(&'a self, trial: &'a mut Trial<'_>) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let layout = self.layout.1;
            trial.found(if matches!(layout, Layout::Sole | Layout::Learner) { 1 } else { 3 }).await?;
            let [leader, follower, third] = trial.roles().await?;
            if matches!(layout, Layout::Returns) {
                trial.stop(follower).await?;
            }
            for mib in 0..self.data {
                retry("write the data", async || write(leader, mib..mib + 1, FULL_RATE).await).await?;
            }
            let tight = match layout {
                Layout::Sole => vec![leader],
                Layout::Three => vec![leader, follower, third],
                Layout::OneTight | Layout::Returns => vec![follower],
                Layout::Learner => vec![leader, trial.add_learner().await?],
            };
            self.tighten(trial, &tight).await?;
            if let (Layout::Returns | Layout::Learner, Some(absent)) = (layout, tight.last()) {
                trial.start(*absent)?;
                sleep(NOTICE).await;
            }
            trial.observe("tight").await?;
            if matches!(layout, Layout::Learner) {
                trial.promote(tight[1]).await?;
                trial.observe("promoted").await?;
            } else {
                trial.restart(third, "member").await?;
            }
            for member in &tight {
                trial.resize(*member, ROOMY).await?;
            }
            trial.revive()?;
            for member in tight {
                trial.promote(member).await?;
            }
            Ok(())
        })
    }
}

impl DiskCell {
    /// Shrinks the disks in steps, as another program fills them. It also takes the space that a member gives back.
    async fn tighten(&self, trial: &Trial<'_>, members: &[u8]) -> Result<()> {
        for free in [self.free + FILL_STEP, self.free, self.free] {
            sleep(NOTICE).await;
            for &member in members {
                let disk = rustix::fs::statvfs(trial.disk(member))?;
                trial.resize(member, (disk.f_blocks - disk.f_bfree) * disk.f_frsize + (free << 20)).await?;
            }
        }
        sleep(NOTICE).await;
        Ok(())
    }
}

/// A sole member on a small disk, whose data is rewritten and compacted five times at a steady rate.
///
/// A burst at full speed follows. It can outrun RocksDB compaction, so the member may reject puts. But the member must
/// keep running and accept puts again by itself, even if no other product does.
struct RewriteCell {
    size: u64,
    data: u64,
}

impl GridCell for RewriteCell {
    fn name(&self) -> String {
        format!("disks.rewrites.size-{}.data-{}", self.size, self.data)
    }

    fn run<'a>(&'a self, trial: &'a mut Trial<'_>) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            // A member that starts with ample free space would not notice a smaller disk for five seconds.
            trial.disk_bytes = self.size << 20;
            trial.found(1).await?;
            let mut has_succeeded = true;
            for pass in 0..=5 {
                has_succeeded = has_succeeded && self.rewrite(STEADY_RATE).await.is_ok();
                trial.record(&format!("{SERVES}pass-{pass}"), has_succeeded)?;
            }
            trial.observe("rewritten").await?;
            for _ in 0..=5 {
                if self.rewrite(FULL_RATE).await.is_err() {
                    trial.note("a failed request ends the burst")?;
                    break;
                }
            }
            trial.observe("burst").await?;
            trial.resize(0, ROOMY).await
        })
    }
}

impl RewriteCell {
    /// Writes all data at this rate in MiB per second, and compacts the old values.
    async fn rewrite(&self, rate: u32) -> Result<()> {
        write(0, 0..self.data, rate).await?;
        let revision = status(0).await?.header.context("a status without a header")?.revision;
        call(0, COMPACT, &pb::CompactionRequest { revision, physical: true }).await.map(drop)
    }
}

/// Puts the MiBs with these numbers, at this rate in MiB per second. Their values do not compress.
async fn write(host: u8, mibs: Range<u64>, rate: u32) -> Result<()> {
    let [first, end] = [mibs.start, mibs.end].map(|mib| mib * u64::from(VALUES_PER_MIB));
    let load = Numbered::new(first, |number, out: &mut Vec<u8>| {
        frame(&messages::put(messages::hot_key(number), messages::value_of(number, VALUE_BYTES)), out);
    });
    let shape = Shape { path: PUT, in_flight: 16, until: Until::Requests(end - first) };
    let target = Target::plain(client_address(host));
    closed_loop::run_over(&[target], 1, shape, &load.at_rate(rate.saturating_mul(VALUES_PER_MIB)).into())
        .await
        .map(drop)
}
