//! Runs whole clusters from a seed, on one thread in virtual time, and checks their guarantees.
//!
//! The members are real from their gRPC ports to their state. Only disks, network, clocks and chance are
//! simulated. The crate's README describes the faults and the checks.
//!
//! ```text
//! search ──one process for each seed──► run ──► clients, faults, operator
//!                                                │ gRPC           │
//!                                              network ◄──► machine ──► disk ──► history
//! ```

#![expect(clippy::print_stdout, reason = "the trace and the verdict are the output")]

mod audit;
mod clients;
mod disk;
mod faults;
mod grpc;
mod history;
mod ids;
mod machine;
mod network;
mod nodes;
mod operator;
mod rules;
mod run;
mod scenario;
mod search;
mod standby;
mod system;
mod trace;
mod world;

use std::process::ExitCode;

use allocator as _;
use clap::Parser;

/// Runs clusters of etcd-rs in a deterministic simulation.
#[derive(Parser)]
struct Arguments {
    /// Run this seed, and print its trace.
    #[arg(long, conflicts_with_all = ["seeds", "from", "planted"])]
    seed: Option<u64>,
    /// Run this many seeds, after those in pinned-seeds.txt.
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// The first of these seeds. From 900000000 on, a fault lasts for hours.
    /// From 1000000000 on, a run has standbys that take over from each other. From
    /// 2000000000 on, it has bare nodes of raftlog instead of servers.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Fail unless one of the seeds finds the bug.
    #[arg(long, requires = "bug")]
    planted: bool,
    /// Switch this bug on. Only the build of scripts/sim-planted has the bugs.
    #[arg(long)]
    bug: Option<String>,
    /// Run the seed in this process, in the current directory.
    #[arg(long, hide = true, requires = "seed")]
    child: bool,
    /// With --child, print the trace only after a finding.
    #[arg(long, hide = true)]
    quiet: bool,
}

fn main() -> ExitCode {
    let Arguments { seed, seeds, from, planted, bug, child, quiet } = Arguments::parse();
    let seeds = from..from.saturating_add(seeds);
    let bug = bug.as_deref();
    let has_passed = match seed {
        Some(seed) if child => {
            // A new thread has not drawn the keys of its hash maps yet.
            let thread =
                std::thread::Builder::new().stack_size(16 << 20).spawn(move || run::run(seed, !quiet));
            thread.is_ok_and(|thread| thread.join().is_ok())
        }
        Some(seed) => search::show(seed, bug),
        None if planted => bug.is_some_and(|bug| search::find_planted(seeds, bug)),
        None => search::sweep(seeds, bug),
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
