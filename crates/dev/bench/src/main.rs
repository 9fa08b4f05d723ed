//! `etcd-rs-bench`: compares etcd-rs with a real etcd under the same loads, in one run.
//!
//! For each group of loads, each server is started with an empty data directory on free ports, measured, and
//! killed. In loads of single requests, the two servers take turns of half a second. Short groups are repeated in
//! rounds, and the median is reported. The load generator needs little
//! CPU time (see `wire`), because it shares the machine with the servers. Compare ratios and the server's CPU
//! time per request rather than rates. The table and the plots are written to `target/bench/`.
//!
//! It measures one member and three members on one machine, also with the delays of a cloud. No figure makes
//! it fail; only the loads `safeguards`, `large` and `width` have a verdict.

mod baton;
mod bulk_client;
mod cgroup;
mod closed_loop;
mod conditions;
mod data_set;
mod embedded;
mod flags;
mod load;
mod machine;
mod messages;
mod plot;
mod proc;
mod replicas;
mod report;
mod reserved_port;
mod results;
mod server;
mod stats;
mod streams;
mod tls;
mod turns;
mod wire;

use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use futures_util::future::try_join_all;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Mutex;

use crate::baton::Baton;
use crate::conditions::Conditions;
use crate::flags::LoadName::{
    Audit, Auth, Cloud, Cluster, Expiry, Failover, Fairness, Fanout, Faults, Get, KeepAlive, Keys,
    Kubernetes, List, Memory, Put, Rates, Serial, Snapshot, Txn,
};
use crate::flags::{Flags, LoadName, Side};
use crate::load::Bench;
use crate::results::Results;
use crate::server::{Product, Server, Setup};

fn main() -> Result<()> {
    let flags = Flags::parse().settled();
    // A single thread leaves the other cores to the server, and needs no locks.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    if let Some(fault) = flags.trial {
        return runtime.block_on(load::faults::trial(&flags, fault));
    }
    if let Some(cell) = &flags.cell_trial {
        return runtime.block_on(load::safeguards::trial(&flags, cell));
    }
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
    if flags.wants(LoadName::Embedded) {
        let table = embedded::measure(flags).await?;
        println!("{table}");
        fs::write(flags.out.join("embedded.md"), table)?;
    }
    if flags.wants(LoadName::Replicas) {
        let table = replicas::measure(flags).await?;
        println!("{table}");
        fs::write(flags.out.join("replicas.md"), table)?;
    }
    let is_library = |load: &LoadName| matches!(load, LoadName::Embedded | LoadName::Replicas);
    if !flags.only.is_empty() && flags.only.iter().all(is_library) {
        return Ok(fs::remove_dir_all(&flags.data)?);
    }
    let products = products(flags)?;
    if flags.only.contains(&LoadName::Takeover) || flags.only.is_empty() && flags.alone.is_none() {
        let table = load::takeover::measure(flags, &products).await?;
        println!("{table}");
        fs::write(flags.out.join("takeover.md"), table)?;
    }
    let mut verdict = Ok(());
    if flags.wants(LoadName::Safeguards) {
        verdict = load::safeguards::all(flags, &products).await;
    }
    if flags.only.contains(&LoadName::Large) {
        verdict = verdict.and(load::large::all(flags, &products).await);
    }
    if flags.wants(LoadName::Width) {
        verdict = verdict.and(load::width::all(flags, &products).await);
    }
    let has_own_table = |load: &LoadName| {
        is_library(load)
            || matches!(load, LoadName::Takeover | LoadName::Safeguards | LoadName::Large | LoadName::Width)
    };
    if !flags.only.is_empty() && flags.only.iter().all(has_own_table) {
        fs::remove_dir_all(&flags.data)?;
        return verdict;
    }
    let results = RefCell::new(Results { products: products.len(), ..Results::default() });
    let outcome = groups(flags, &products, &results).await;
    let results = results.into_inner();
    if results.rows.is_empty() && outcome.is_err() {
        // An empty table would replace that of the last run.
        return outcome;
    }
    // Write the results also after a failure.
    let table = report::markdown(flags, &products, &results);
    println!("{table}");
    let written = write_out(&flags.out, &products, &results, &table)?;
    println!("written: {}", written.join(", "));
    if outcome.is_ok() {
        // Keep the servers' logs after a failure.
        fs::remove_dir_all(&flags.data).with_context(|| format!("remove {}", flags.data.display()))?;
    }
    outcome.and(verdict)
}

fn products(flags: &Flags) -> Result<Vec<Product>> {
    let mut products = Vec::new();
    if flags.alone != Some(Side::Peer) {
        products.push(Product::new("etcd-rs", &flags.server).context("--server")?);
    }
    if flags.alone != Some(Side::Ours) {
        let program = flags.peer.clone().map_or_else(real_etcd, Ok)?;
        products.push(Product::new("etcd", &program).context("--peer")?);
    }
    Ok(products)
}

fn real_etcd() -> Result<PathBuf> {
    if let Some(directory) = std::env::var_os("ETCD_REAL") {
        return Ok(PathBuf::from(directory).join("etcd"));
    }
    packaged_etcd()
}

/// The etcd of Debian's packages, which still has the v2 API.
fn packaged_etcd() -> Result<PathBuf> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../scripts/real-etcd");
    let output = Command::new(&script)
        .env_remove("ETCD_REAL")
        .output()
        .with_context(|| format!("run {}", script.display()))?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(PathBuf::from(String::from_utf8_lossy(&output.stdout).trim()).join("etcd"))
}

/// Runs the selected groups in this order. A group has the name of its first load.
async fn groups(flags: &Flags, products: &[Product], results: &RefCell<Results>) -> Result<()> {
    let groups: [(&[LoadName], usize); _] = [
        (&[Cluster], flags.rounds),
        (&[Cloud], flags.rounds),
        (&[Kubernetes], 1),
        (&[Rates], flags.rounds),
        (&[Put, Get, Txn], flags.rounds),
        (&[Fanout, Serial], flags.rounds),
        (&[KeepAlive, Expiry], 1),
        (&[Keys], 1),
        (&[Failover], 1),
        (&[Faults], 1),
        (&[Auth], flags.rounds),
        (&[Audit], flags.rounds),
        (&[Snapshot], 1),
        (&[List], 1),
        (&[Fairness], flags.rounds),
        (&[Memory], 1),
    ];
    for (loads, rounds) in groups.into_iter().filter(|(loads, _)| flags.wants_any(loads)) {
        for round in 0..rounds {
            let turns = Mutex::new(());
            let mut measurements = Vec::new();
            // The first server changes with each round, so that neither always gets the warmer machine.
            for product in (0..products.len()).map(|turn| (turn + round) % products.len()) {
                let measured = measure(flags, loads[0], &products[product], product, results, &turns);
                let context = move || format!("measure {}", products[product].name);
                measurements.push(async move { Box::pin(measured).await.with_context(context) });
            }
            try_join_all(measurements).await?;
        }
    }
    Ok(())
}

/// Starts a product and runs a group of loads. The next product starts when this one ends or first passes the baton.
async fn measure(
    flags: &Flags,
    group: LoadName,
    product: &Product,
    index: usize,
    results: &RefCell<Results>,
    turns: &Mutex<()>,
) -> Result<()> {
    let baton = Baton::take(turns).await;
    let pace = machine::pace();
    report::turn(&product.name, pace);
    results.borrow_mut().paces.push(pace);
    let members = match group {
        Cluster | Cloud | Rates | Failover => 3,
        // Each trial starts its own members.
        Faults => 0,
        _ => 1,
    };
    let setup = match group {
        Cloud => Setup::Delayed(Conditions::default()),
        Kubernetes | Rates => Setup::Tls,
        _ => Setup::Plain,
    };
    let further = match group {
        Kubernetes => load::kubernetes::member_flags(flags),
        _ => Vec::new(),
    };
    let mut server = Server::start(product, members, &flags.data, further, setup).await?;
    let bench = &mut Bench { flags, server: &mut server, product: index, results, baton };
    match group {
        Cluster => load::cluster::all(bench).await,
        Cloud => load::cloud::all(bench).await,
        Kubernetes => load::kubernetes::all(bench).await,
        Rates => load::rates::all(bench).await,
        Put | Get | Txn => load::kv::all(bench).await,
        Fanout | Serial => load::watch::all(bench).await,
        KeepAlive | Expiry => load::lease::all(bench).await,
        Keys => load::keys::all(bench).await,
        Failover => load::failover::all(bench).await,
        Faults => load::faults::all(bench).await,
        Audit => load::audit::all(bench).await,
        Auth => load::auth::all(bench).await,
        Snapshot => load::snapshot::all(bench).await,
        List => load::list::all(bench).await,
        Fairness => load::fairness::all(bench).await,
        LoadName::Embedded
        | LoadName::Replicas
        | LoadName::Takeover
        | LoadName::Safeguards
        | LoadName::Large
        | LoadName::Width => {
            bail!("this load is in no group")
        }
        Memory => load::memory::all(bench).await,
    }?;
    if flags.shut_down { bench.server.stop("TERM").await } else { Ok(()) }
}

fn write_out(out: &Path, products: &[Product], results: &Results, table: &str) -> Result<Vec<String>> {
    let mut files = vec![("table.md", table.to_owned()), ("ratios.svg", plot::ratios(results))];
    files.extend(plot::latencies(results, products).map(|svg| ("latencies.svg", svg)));
    let mut written = Vec::new();
    for (name, text) in files {
        let path = out.join(name);
        fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
        written.push(path.display().to_string());
    }
    Ok(written)
}
