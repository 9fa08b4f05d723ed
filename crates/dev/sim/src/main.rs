//! Runs whole clusters from a seed, on one thread in virtual time, and checks their guarantees.
//!
//! The members are real from their gRPC ports to their state. Only disks, network, clocks and chance are
//! simulated. docs/testing.md describes the faults and the checks.
//!
//! ```text
//! search ──one process for each seed──► run ──► clients, faults, operator
//!                                                │ gRPC           │
//!                                              network ◄──► machine ──► disk ──► history
//! ```

#![expect(clippy::print_stdout, reason = "the trace and the verdict are the output")]

mod clients;
mod disk;
mod faults;
mod grpc;
mod history;
mod ids;
mod machine;
mod network;
mod operator;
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
use host::planted::Bug;

/// Runs clusters of etcd-rs in a deterministic simulation.
#[derive(Parser)]
struct Arguments {
    /// Run this seed, and print its trace.
    #[arg(long, conflicts_with_all = ["seeds", "from", "planted"])]
    seed: Option<u64>,
    /// Run this many seeds, after those in pinned-seeds.txt.
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// The first of these seeds. From 1000000000 on, a run has standbys that take over from each other.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Plant each bug in turn, and fail unless one of the seeds finds it.
    #[arg(long)]
    planted: bool,
    /// Plant this bug.
    #[arg(long, value_parser = bug)]
    bug: Option<Bug>,
    /// Run the seed in this process, in the current directory.
    #[arg(long, hide = true, requires = "seed")]
    child: bool,
    /// With --child, print the trace only after a finding.
    #[arg(long, hide = true)]
    quiet: bool,
}

fn bug(name: &str) -> Result<Bug, String> {
    let found = Bug::ALL.iter().find(|bug| format!("{bug:?}").eq_ignore_ascii_case(name));
    found.copied().ok_or_else(|| format!("the bugs are {:?}", Bug::ALL))
}

fn main() -> ExitCode {
    let Arguments { seed, seeds, from, planted, bug, child, quiet } = Arguments::parse();
    let seeds = from..from.saturating_add(seeds);
    let has_passed = match seed {
        Some(seed) if child => {
            bug.into_iter().for_each(Bug::plant);
            // A new thread has not drawn the keys of its hash maps yet.
            let thread =
                std::thread::Builder::new().stack_size(16 << 20).spawn(move || run::run(seed, !quiet));
            thread.is_ok_and(|thread| thread.join().is_ok())
        }
        Some(seed) => search::show(seed, bug),
        None if planted => search::find_planted(seeds, bug),
        None => search::sweep(seeds, bug),
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
