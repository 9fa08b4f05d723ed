//! `etcd-rs-bench`: compares etcd-rs with a real etcd under the same loads, in one run.
//!
//! For each group of loads, each server is started with an empty data directory on free ports, measured, and
//! killed. Short groups are repeated in rounds, and the median is reported. The load generator needs little
//! CPU time (see `wire`), because it shares the machine with the servers. Compare ratios and the server's CPU
//! time per request rather than rates. The table and the plots are written to `target/bench/`.
//!
//! It measures one member and three members on one machine, and the cost of authentication. It is not a test:
//! no figure makes it fail.

mod closed_loop;
mod flags;
mod load;
mod machine;
mod messages;
mod plot;
mod proc;
mod report;
mod results;
mod server;
mod stats;
mod streams;
mod turns;
mod wire;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

use crate::flags::{Flags, LoadName, Side};
use crate::load::Bench;
use crate::results::Results;
use crate::server::{Product, Server};

fn main() -> Result<()> {
    let flags = Flags::parse().settled();
    // A single thread leaves the other cores to the server, and needs no locks.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        // Dropping the future kills the servers.
        tokio::select! {
            result = bench(&flags) => result,
            _ = tokio::signal::ctrl_c() => bail!("interrupted"),
            _ = terminate.recv() => bail!("terminated"),
        }
    })
}

#[expect(clippy::print_stdout, reason = "the table is the output of the program")]
async fn bench(flags: &Flags) -> Result<()> {
    for directory in [&flags.data, &flags.out] {
        fs::create_dir_all(directory).with_context(|| format!("create {}", directory.display()))?;
    }
    let products = products(flags)?;
    let mut results = Results { products: products.len(), ..Results::default() };
    let outcome = groups(flags, &products, &mut results).await;
    // Write the results also after a failure.
    let table = report::markdown(flags, &products, &results);
    println!("{table}");
    let written = write_out(&flags.out, &products, &results, &table)?;
    println!("written: {}", written.join(", "));
    if outcome.is_ok() {
        // Keep the servers' logs after a failure.
        fs::remove_dir_all(&flags.data).with_context(|| format!("remove {}", flags.data.display()))?;
    }
    outcome
}

fn products(flags: &Flags) -> Result<Vec<Product>> {
    let mut products = Vec::new();
    if flags.alone != Some(Side::Peer) {
        products.push(Product::new("etcd-rs", &flags.server)?);
    }
    if flags.alone != Some(Side::Ours) {
        let program = flags.peer.clone().map_or_else(real_etcd, Ok)?;
        products.push(Product::new("etcd", &program)?);
    }
    Ok(products)
}

fn real_etcd() -> Result<PathBuf> {
    if let Some(directory) = std::env::var_os("ETCD_REAL") {
        return Ok(PathBuf::from(directory).join("etcd"));
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../scripts/real-etcd");
    let output = Command::new(&script).output().with_context(|| format!("run {}", script.display()))?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(PathBuf::from(String::from_utf8_lossy(&output.stdout).trim()).join("etcd"))
}

/// Runs the selected groups in this order, each with its number of rounds.
async fn groups(flags: &Flags, products: &[Product], results: &mut Results) -> Result<()> {
    use LoadName::{
        Auth, Backup, Cluster, Expiry, Failover, Fairness, Fanout, Get, KeepAlive, Keys, List, Memory, Proxy,
        Put, Serial, Snapshot, Standby, Txn,
    };
    let groups: [(&[LoadName], usize); 14] = [
        (&[Put, Get, Txn], flags.rounds),
        (&[Fanout, Serial], flags.rounds),
        (&[KeepAlive, Expiry], 1),
        (&[Keys], 1),
        (&[Cluster], flags.rounds),
        (&[Failover], 1),
        (&[Auth], flags.rounds),
        (&[Proxy], flags.rounds),
        (&[Snapshot], 1),
        (&[List], 1),
        (&[Fairness], flags.rounds),
        (&[Backup], 1),
        (&[Standby], 1),
        (&[Memory], 1),
    ];
    for (group, (loads, rounds)) in groups.into_iter().enumerate() {
        for round in 0..rounds {
            for turn in 0..products.len() {
                if !flags.wants_any(loads) {
                    continue;
                }
                // The first server changes with each round, so that neither always gets the warmer machine.
                let product = (turn + round) % products.len();
                let members = if [Cluster, Failover].iter().any(|load| loads.contains(load)) { 3 } else { 1 };
                let pace = machine::pace();
                report::turn(&products[product].name, pace);
                results.paces.push(pace);
                let mut server = Server::start(&products[product], members, &flags.data).await?;
                let mut bench = Bench { flags, server: &mut server, product, results };
                let outcome = match group {
                    0 => load::kv::all(&mut bench).await,
                    1 => load::watch::all(&mut bench).await,
                    2 => load::lease::all(&mut bench).await,
                    3 => load::keys::all(&mut bench).await,
                    4 => load::cluster::all(&mut bench).await,
                    5 => load::failover::all(&mut bench).await,
                    6 => load::auth::all(&mut bench).await,
                    7 => load::proxy::all(&mut bench).await,
                    8 => load::snapshot::all(&mut bench).await,
                    9 => load::list::all(&mut bench).await,
                    10 => load::fairness::all(&mut bench).await,
                    11 => load::backup::all(&mut bench).await,
                    12 => load::standby::all(&mut bench).await,
                    _ => load::memory::all(&mut bench).await,
                };
                outcome.with_context(|| format!("measure {}", products[product].name))?;
            }
        }
    }
    Ok(())
}

fn write_out(out: &Path, products: &[Product], results: &Results, table: &str) -> Result<Vec<String>> {
    let mut files = vec![("table.md", table.to_owned())];
    files.extend(plot::all(products, results).into_iter().map(|plot| (plot.file, plot.svg)));
    let mut written = Vec::new();
    for (name, text) in files {
        let path = out.join(name);
        fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
        written.push(path.display().to_string());
    }
    Ok(written)
}
