//! `etcd-rs-chaos`: injects faults into clusters under load, in an order determined by a seed, and checks the
//! consistency of all responses, watch events and leases.
//!
//! Each round starts a cluster with its own seed, which is sufficient to repeat it: `--seed N --rounds 1`. In
//! a cycle of five consecutive seeds, four rounds share all faults between them, and the fifth changes the
//! membership a hundred times. A failure ends the run. It keeps the logs of the members, the sequence of
//! faults, the calls, and the history if the load was completed.

use std::fmt::Debug;
use std::fs;
use std::panic::AssertUnwindSafe;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, anyhow};
use clap::Parser;
use etcd_rs_e2e::load::{Load, Plan, Record};
use etcd_rs_e2e::nemesis::{Fault, FaultTarget};
use etcd_rs_e2e::random::Source;
use etcd_rs_e2e::{Cluster, PowerFailures, Shape, Target};
use futures_util::FutureExt as _;

/// Injects faults into clusters under load and checks their consistency.
#[derive(Debug, Parser)]
#[command(name = "etcd-rs-chaos")]
struct Flags {
    /// End after this time, in seconds, once a cycle of five rounds is complete; with --rounds, start no
    /// round after it.
    #[arg(long, default_value_t = 300)]
    seconds: u64,
    /// Seed of the first round; each further round adds one. The default is the time, rounded down to a
    /// multiple of five.
    #[arg(long)]
    seed: Option<u64>,
    /// Maximum number of rounds.
    #[arg(long)]
    rounds: Option<u64>,
    /// Number of members; by default 3 or 5, depending on the seed.
    #[arg(long)]
    members: Option<usize>,
    /// Test a real etcd instead.
    #[arg(long)]
    real: bool,
}

fn main() -> Result<()> {
    let flags = Flags::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(Box::pin(rounds(&flags)))
}

#[expect(clippy::print_stdout, reason = "it is what the user watches")]
async fn rounds(flags: &Flags) -> Result<()> {
    let begun = Instant::now();
    let clock = || SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs() / CYCLE * CYCLE);
    let first = flags.seed.unwrap_or_else(clock);
    for round in 0..flags.rounds.unwrap_or(u64::MAX) {
        let may_end = flags.rounds.is_some() || round.is_multiple_of(CYCLE);
        if may_end && begun.elapsed() >= Duration::from_secs(flags.seconds) {
            println!("{round} rounds without a failure, from seed {first}");
            return Ok(());
        }
        let seed = first.wrapping_add(round);
        println!("round {round}, --seed {seed}");
        Box::pin(one_round(flags, seed)).await?;
    }
    Ok(())
}

async fn one_round(flags: &Flags, seed: u64) -> Result<()> {
    let mut source = Source::new(seed);
    let target = if flags.real { Target::Real } else { Target::Binary };
    let faults = faults(flags, seed);
    let mut cluster = Cluster::start_with(target, shape(flags, seed, &faults, &mut source)).await;
    let mut story = Story { begun: Instant::now(), lines: Vec::new() };
    let mut load = Load::start(&cluster, &Plan { seed, abandons: true, ..Plan::default() });
    story.log(&format!("{} members, {:?}", cluster.numbers().len(), cluster.shape()));
    let record = match inject_faults(faults, &mut source, &mut cluster, &mut load, &mut story).await {
        Ok(record) => record,
        Err(why) => {
            let calls = load.give_up().await;
            return story.keep(&cluster, seed, &why, &calls);
        }
    };
    let (answered, calls) = record.answered();
    story.log(&format!("{answered} of {calls} calls answered; {} watch streams", record.streams()));
    let judged = guarded(Box::pin(record.check(&cluster))).await;
    match judged.and_then(|judged| judged.map_err(|failure| failure.to_string())) {
        Ok(()) => Ok(()),
        Err(why) => story.keep(&cluster, seed, &why, &record),
    }
}

/// Injects the faults one after another, and ends the load. Returns the reason if that fails.
async fn inject_faults(
    faults: Vec<Fault>,
    source: &mut Source,
    cluster: &mut Cluster,
    load: &mut Load,
    story: &mut Story,
) -> Result<Record, String> {
    guarded(Box::pin(load.goes_on(100))).await?;
    for fault in faults {
        let hold = Duration::from_millis(200 + source.below(2800));
        story.log(&format!("{fault} for {} ms", hold.as_millis()));
        guarded(Box::pin(fault.inject(cluster, load, hold))).await?;
    }
    story.log("end the load");
    guarded(Box::pin(load.end(cluster))).await
}

/// The timeout of each step. On an idle machine no fault takes a minute, but the machine may be busy.
const LIMIT: Duration = Duration::from_secs(900);

/// Runs a step, and turns a panic or a timeout into an error.
async fn guarded<T>(what: impl Future<Output = T>) -> Result<T, String> {
    match tokio::time::timeout(LIMIT, AssertUnwindSafe(what).catch_unwind()).await {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(panic)) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            Err(text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic").to_owned())
        }
        Err(_) => Err(format!("timeout after {LIMIT:?}")),
    }
}

/// The events of a round, with their times.
struct Story {
    /// The start of the load. The times of its calls are relative to it, too.
    begun: Instant,
    lines: Vec<String>,
}

impl Story {
    #[expect(clippy::print_stdout, reason = "it is what the user watches")]
    fn log(&mut self, what: &str) {
        let line = format!("  {:5.1} s: {what}", self.begun.elapsed().as_secs_f64());
        println!("{line}");
        self.lines.push(line);
    }

    /// Saves the logs and the record of a failed round, and returns an error that names their directory.
    fn keep(&self, cluster: &Cluster, seed: u64, why: &str, remembered: &dyn Debug) -> Result<()> {
        let directory = cluster.keep_logs()?;
        let record = format!("seed {seed}: {why}\n{}\n{remembered:#?}\n", self.lines.join("\n"));
        fs::write(directory.join("record.txt"), record)?;
        Err(anyhow!("seed {seed}: {why}\nlogs and record are in {}", directory.display()))
    }
}

fn shape(flags: &Flags, seed: u64, faults: &[Fault], source: &mut Source) -> Shape {
    let members = flags.members.unwrap_or(if source.below(3) == 0 { 5 } else { 3 });
    // With a short log, a member that was down needs a snapshot.
    let (snapshot_count, catchup_entries) =
        if source.below(2) == 0 { (Some(50), Some(20)) } else { (None, None) };
    // The default intervals, or shorter ones for more elections.
    let (heartbeat, election) = if source.below(2) == 0 { (100, 1000) } else { (50, 500) };
    // Each kind of round has peer TLS in every other cycle.
    let peer_tls = seed.is_multiple_of(2);
    // In half of the rounds of etcd-rs each kill is a power failure. The simulated disk does not call sync,
    // so it cannot be combined with slow syncs.
    let stalls = faults.iter().any(|fault| matches!(fault, Fault::StallDisk(_)));
    let loses_power = source.below(2) == 0 && !stalls && !flags.real;
    let power_failures =
        loses_power.then(|| PowerFailures { early: 20 * source.below(3), seed, lies: false });
    Shape {
        members,
        heartbeat: Duration::from_millis(heartbeat),
        election: Duration::from_millis(election),
        peer_tls,
        snapshot_count,
        catchup_entries,
        small_quota: None,
        small_disk: faults.contains(&Fault::FillDisk).then_some((0, 640 << 20)),
        power_failures,
        clocks: faults.contains(&Fault::SetClocks),
        seed,
    }
}

/// The number of seeds that cover all faults.
const CYCLE: u64 = 5;

/// The faults of a round.
fn faults(flags: &Flags, seed: u64) -> Vec<Fault> {
    let mut source = Source::new(seed / CYCLE);
    let share = seed % CYCLE;
    if share == CYCLE - 1 {
        // Each replacement adds one member and removes one.
        return (0..25)
            .flat_map(|_| [Fault::Replace(FaultTarget::Leader), Fault::Replace(FaultTarget::Follower)])
            .collect();
    }
    let mut all = Fault::all(&mut source);
    // A real etcd lets a member without its data rejoin if it was added later, and its clock cannot be set
    // separately from that of the machine.
    all.retain(|fault| !flags.real || !matches!(fault, Fault::Wipe | Fault::SetClocks));
    let all = all.into_iter().enumerate();
    let share = usize::try_from(share).unwrap_or(0);
    all.filter(|(number, _)| number % 4 == share).map(|(_, fault)| fault).collect()
}
