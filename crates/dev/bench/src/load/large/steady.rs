//! A large store under a steady workload: updates of random keys, watches, paginated lists and compactions.
//!
//! The history is as large as the live data. Each compaction removes as many changes as have arrived since the previous
//! one. At the end, one compaction removes the whole history while the workload continues.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{Result, ensure};
use api::etcdserverpb as pb;
use futures_util::future::try_join_all;
use tempfile::TempDir;

use super::LargeRun;
use super::process::MeteredProcess;
use super::process::disk_usage;
use super::store::{expect_keys, serving};
use crate::bulk_client::BulkClient;
use crate::closed_loop::{self, Numbered, Shape, Until};
use crate::data_set::ALL;
use crate::load::keys::read_pages;
use crate::load::watch::Audience;
use crate::messages::{self, COMPACT, PUT, frame, framed};
use crate::results::Unit;
use crate::server::{Member, Target, now};
use crate::stats::Histogram;

const DEFAULT_RATE: u32 = 500;
const IN_FLIGHT: usize = 200;
/// The workload lists one namespace and samples the disk usage in each slice.
const SLICE: Duration = Duration::from_secs(5);

/// The revisions of the initial history, which was written in transactions. Each later change has its own revision.
#[derive(Debug, Clone, Copy)]
struct InitialHistory {
    from: i64,
    to: i64,
    changes: i64,
}

impl InitialHistory {
    /// The revision at which a compaction leaves as many changes as the initial history had.
    fn horizon(self, revision: i64) -> i64 {
        let later = revision - self.to;
        self.from
            + (self.to - self.from) * later.min(self.changes) / self.changes
            + (later - self.changes).max(0)
    }
}

#[derive(Debug, Default)]
struct Samples {
    puts: Histogram,
    events: Histogram,
    pages: Histogram,
    disk_bytes_max: u64,
}

impl Samples {
    fn merge(&mut self, other: &Self) {
        self.puts.merge(&other.puts);
        self.events.merge(&other.events);
        self.pages.merge(&other.pages);
        self.disk_bytes_max = self.disk_bytes_max.max(other.disk_bytes_max);
    }
}

struct SteadyWorkload<'a> {
    run: &'a LargeRun<'a>,
    client: &'a BulkClient,
    directory: &'a TempDir,
    targets: Vec<Target>,
    /// One watch on all keys at each member.
    audience: Audience,
    /// The number of updates so far, including those of the initial history.
    updates: u64,
}

/// Fills a new cluster, and runs the workload for this number of compactions. A failed request or an election is an error.
pub(super) async fn measure(run: &LargeRun<'_>, compactions: u32) -> Result<()> {
    let set = run.set;
    let directory = &TempDir::new_in(&run.flags.data)?;
    let (members, processes) = start(run, directory)?;
    let processes = &Vec::from_iter(&processes);
    let client = &run.supervise("start", processes, serving(&members[0])).await?;
    let fill = async {
        set.put(client, 0..set.keys).await?;
        let from = client.revision().await?;
        set.put(client, (0..set.keys).map(|update| set.random(update))).await?;
        try_join_all(processes.iter().map(|process| process.settle())).await?;
        Ok(InitialHistory { from, to: client.revision().await?, changes: set.keys.try_into()? })
    };
    let history = run.measure("fill", processes, Box::pin(fill)).await?;
    let term = client.status().await?.raft_term;

    let targets: Vec<_> = members.iter().map(|member| Target::plain(member.client)).collect();
    let audience = Audience::at_each(&targets, ALL).await?.timed();
    let mut workload = SteadyWorkload { run, client, directory, targets, audience, updates: set.keys };
    let intervals = async {
        let mut total = Samples::default();
        for number in 1..=compactions {
            let step = format!("interval {number}");
            let revision = history.horizon(client.revision().await?);
            let samples = workload.interval(&step, revision).await?;
            run.add(&step, "put p99", Unit::Seconds, samples.puts.quantile(0.99).as_secs_f64());
            total.merge(&samples);
        }
        Ok(total)
    };
    add(run, "steady", &run.measure("steady", processes, Box::pin(intervals)).await?);
    let step = "full compaction";
    let interval = workload.interval(step, client.revision().await?);
    add(run, step, &run.measure(step, processes, Box::pin(interval)).await?);
    ensure!(client.status().await?.raft_term == term, "there was an election");
    expect_keys(client, set.keys).await
}

fn start(run: &LargeRun<'_>, directory: &TempDir) -> Result<(Vec<Member>, Vec<MeteredProcess>)> {
    let roles = &["member1", "member2", "member3"][..usize::from(run.flags.large.members)];
    let members = roles.iter().map(|role| Member::new(role)).collect::<Result<Vec<_>>>()?;
    let processes = roles.iter().enumerate().map(|(number, &role)| {
        let mut cluster = Vec::from_iter(&members);
        cluster.swap(0, number);
        run.spawn_member(role, &cluster, directory.path(), &[])
    });
    let processes = processes.collect::<Result<_>>()?;
    Ok((members, processes))
}

fn add(run: &LargeRun<'_>, step: &str, samples: &Samples) {
    for (name, latencies) in [("put", &samples.puts), ("event", &samples.events), ("page", &samples.pages)] {
        for (quantile, share) in [("median", 0.5), ("p99", 0.99), ("max", 1.0)] {
            run.add(
                step,
                &format!("{name} {quantile}"),
                Unit::Seconds,
                latencies.quantile(share).as_secs_f64(),
            );
        }
    }
    run.add(step, "puts", Unit::Count, samples.puts.count() as f64);
    run.bytes(step, "peak disk", samples.disk_bytes_max);
}

impl SteadyWorkload<'_> {
    /// Compacts at `revision`, and runs the workload until both the compaction and the interval are over.
    async fn interval(&mut self, step: &str, revision: i64) -> Result<Samples> {
        let run = self.run;
        let client = self.client;
        let begun = now();
        let is_compacted = Cell::new(false);
        let compacting = async {
            let request = pb::CompactionRequest { revision, physical: true };
            client.send(COMPACT, framed(&request).into(), |_| ()).await?;
            run.add(step, "compaction", Unit::Seconds, begun.elapsed().as_secs_f64());
            is_compacted.set(true);
            anyhow::Ok(())
        };
        let working = async {
            let mut samples = Samples::default();
            while !is_compacted.get() || begun.elapsed().as_secs() < run.flags.large.compaction_interval {
                samples.merge(&self.slice().await?);
            }
            Ok(samples)
        };
        let ((), samples) = tokio::try_join!(compacting, Box::pin(working))?;
        run.bytes(step, "disk", self.disk_bytes());
        Ok(samples)
    }

    async fn slice(&mut self) -> Result<Samples> {
        let set = self.run.set;
        let rate = self.run.flags.steady_rate.unwrap_or(DEFAULT_RATE);
        let put = |update, out: &mut Vec<u8>| {
            let value = messages::stamped(messages::object_of(update, set.value_bytes));
            frame(&messages::put(set.key(set.random(update)), value), out);
        };
        let load = Numbered::new(self.updates, put).at_rate(rate);
        let puts = u64::from(rate) * SLICE.as_secs();
        let shape = Shape { path: PUT, in_flight: IN_FLIGHT, until: Until::Requests(puts) };
        let load = RefCell::new(load);
        let events = Cell::new(Some(puts * self.targets.len() as u64));
        let namespace = set.namespace(set.random(!self.updates));
        let (updates, arrived, pages) = tokio::try_join!(
            closed_loop::run(&self.targets, shape, &load),
            self.audience.receive(&events),
            read_pages(&self.targets[0], &namespace, 0)
        )?;
        self.updates += puts;
        let disk_bytes_max = self.disk_bytes();
        Ok(Samples {
            puts: updates.latencies,
            events: arrived.delays,
            pages: pages.latencies,
            disk_bytes_max,
        })
    }

    /// The mean disk usage of a member.
    fn disk_bytes(&self) -> u64 {
        disk_usage(self.directory.path()) / self.targets.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_compaction_leaves_as_many_changes_as_the_initial_history_had() {
        let history = InitialHistory { from: 10, to: 20, changes: 320 };
        assert_eq!([0, 64, 320, 1000].map(|later| history.horizon(20 + later)), [10, 12, 20, 700]);
    }
}
