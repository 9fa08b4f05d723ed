//! A grid of awkward situations, which finds safeguards that cause an outage.
//!
//! A cell is one situation. A trial runs a cell on one product, in namespaces of its own like a trial of `faults`. This
//! build must do as well as etcd and an earlier release. In `memory` and `disks.rewrites`, the member must also survive.
//!
//! The parts `calls`, `elections` and `cost` are sweeps. Their cells have figures, which are compared only with the earlier release.
//!
//! Each part of the grid is one file, which [`cells`] lists.

mod calls;
mod cost;
mod disks;
mod elections;
mod links;
mod measurement;
mod memory;
mod outcome;
mod probe;
mod sweep;
mod trial;

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use futures_util::future::{LocalBoxFuture, join_all};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::sleep;

use self::outcome::CellOutcome;
use self::sweep::{SweepVerdict, TRADES};
use self::trial::Trial;
use super::faults::run_in_namespaces;
use crate::cgroup::ParentGroup;
use crate::flags::Flags;
use crate::report::write_to;
use crate::server::Product;

/// A trial waits most of the time.
const TRIALS_PER_CORE: usize = 9;
/// A trial with a memory limit works most of the time.
const LIMITED_TRIALS_PER_CORE: usize = 2;
/// The disks of the members are in memory.
const TRIALS_MAX: usize = 24;
/// Further trials start only while the machine is not busy, because members that starve time out.
const TRIALS_MIN: usize = 4;
/// A trial starts after this number of samples in a row, so that elections do not compete for the cores.
const CALM_SAMPLES: u8 = 4;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(150);
/// The machine is busy if each core has more runnable threads.
const RUNNABLE_PER_CORE: usize = 4;
const TRIAL_TIMEOUT: Duration = Duration::from_secs(400);
/// The name of the product of `--earlier`.
pub(super) const EARLIER: &str = "earlier";

/// One situation.
trait GridCell {
    /// The part and the place in it, separated by dots.
    fn name(&self) -> String;

    /// The memory limit of the first member, in MiB.
    fn memory_limit(&self) -> Option<u64> {
        None
    }

    /// Whether the cell has figures.
    fn is_sweep(&self) -> bool {
        false
    }

    /// Starts a cluster, causes the situation, and ends its cause. Observes the same steps with every product.
    fn run<'a>(&'a self, trial: &'a mut Trial<'_>) -> LocalBoxFuture<'a, Result<()>>;
}

fn cells() -> impl Iterator<Item = Box<dyn GridCell>> {
    [disks::cells(), links::cells(), calls::cells(), elections::cells(), cost::cells(), memory::cells()]
        .into_iter()
        .flatten()
}

fn memory_limit(name: &str) -> Option<u64> {
    cells().find(|cell| cell.name() == name)?.memory_limit()
}

fn is_sweep(name: &str) -> bool {
    cells().any(|cell| cell.is_sweep() && cell.name() == name)
}

/// Whether the name has each of the dotted words of the pattern.
pub(super) fn matches(name: &str, pattern: &str) -> bool {
    pattern.split('.').all(|wanted| name.split('.').any(|word| word == wanted))
}

/// Runs the selected cells, and prints and writes their table. Fails if the first product is worse than another.
#[expect(clippy::print_stdout, reason = "the table is the output of the program")]
pub(crate) async fn all(flags: &Flags, products: &[Product]) -> Result<()> {
    let mut names: Vec<String> = cells().map(|cell| cell.name()).collect();
    for pattern in &flags.cells {
        let is_known = names.iter().any(|name| matches(name, pattern));
        ensure!(is_known, "no cell matches {pattern}; the cells are:\n{}", names.join("\n"));
    }
    names.retain(|name| flags.cells.is_empty() || flags.cells.iter().any(|pattern| matches(name, pattern)));
    let mut products = products.to_vec();
    products.extend(flags.earlier.as_ref().map(|program| Product::new(EARLIER, program)).transpose()?);
    let cores = thread::available_parallelism()?.get();
    let (limited, unlimited): (Vec<_>, Vec<_>) = names.iter().partition(|name| memory_limit(name).is_some());
    let (sweeps, unlimited): (Vec<&String>, Vec<_>) = unlimited.into_iter().partition(|name| is_sweep(name));
    let start = Mutex::new(());
    let limited_trials = Semaphore::new(cores * LIMITED_TRIALS_PER_CORE);
    let mut grid =
        Grid { flags, products, cores, running: Cell::new(0), start, groups: None, limited_trials };
    let mut rows = join_all(unlimited.iter().map(|name| grid.judge(name))).await;
    // Each sweep runs by itself, because the loads of other cells would distort its figures.
    for part in sweeps.chunk_by(|one, other| one.split('.').next() == other.split('.').next()) {
        rows.extend(join_all(part.iter().map(|name| grid.judge_sweep(name))).await);
    }
    // The cells with a limit run last, because their loads would starve the members of the other cells.
    match limited.first().map(|_| ParentGroup::open(&flags.data)).transpose() {
        Ok(groups) => {
            grid.groups = groups;
            rows.extend(join_all(limited.iter().map(|name| grid.judge(name))).await);
        }
        Err(error) => {
            let line =
                format!("| memory |{} **FAILED**: {error:#} |", " not run |".repeat(grid.products.len()));
            rows.push(GridRow { line, has_failed: true });
        }
    }

    let table = grid.table(&rows);
    let path = flags.out.join("safeguards.md");
    println!("{table}");
    fs::write(&path, table).with_context(|| format!("write {}", path.display()))?;
    let failed = rows.iter().filter(|row| row.has_failed).count();
    ensure!(
        failed == 0,
        "{failed} of {} cells are worse or not measured; see {}",
        rows.len(),
        path.display()
    );
    Ok(())
}

/// Runs one trial, and prints its outcome.
#[expect(clippy::print_stdout, reason = "the process that started the trial reads the outcome")]
pub(crate) async fn trial(flags: &Flags, name: &str) -> Result<()> {
    let cell = cells().find(|cell| cell.name() == name).context("there is no such cell")?;
    let mut trial = Trial::new(flags).await?;
    cell.run(&mut trial).await?;
    println!("{}", trial.finish().await?.encode());
    Ok(())
}

/// The line of a cell in the table.
struct GridRow {
    line: String,
    has_failed: bool,
}

struct Grid<'a> {
    flags: &'a Flags,
    products: Vec<Product>,
    cores: usize,
    /// The number of trials that run.
    running: Cell<usize>,
    start: Mutex<()>,
    groups: Option<ParentGroup>,
    limited_trials: Semaphore,
}

impl Grid<'_> {
    /// A cell fails only if it fails twice, because elections and a busy machine add chance to each product's outcome.
    #[expect(clippy::print_stderr, reason = "progress messages go to the terminal")]
    async fn judge(&self, name: &str) -> GridRow {
        // There may be no logs of an earlier run.
        drop(fs::remove_dir_all(self.flags.out.join(directory(name))));
        let mut outcomes = self.run(name, 1).await;
        let mut complaint = self.complaint(&outcomes);
        let mut verdict = "ok".to_owned();
        if let Some(first) = complaint.take_if(|_| self.flags.rounds > 1) {
            eprintln!("{name} will run again: {first}");
            outcomes = self.run(name, 2).await;
            complaint = self.complaint(&outcomes);
            verdict = format!("ok in run 2; run 1: {first}");
        }
        let has_failed = complaint.is_some();
        let verdict = complaint.map_or(verdict, |complaint| format!("**FAILED**: {complaint}"));
        self.row(name, &Vec::from_iter(outcomes.iter().map(Some)), &verdict, has_failed)
    }

    /// Runs this build beside the earlier release, and repeats that for up to `--rounds` runs while a figure is worse.
    async fn judge_sweep(&self, name: &str) -> GridRow {
        // There may be no logs of an earlier run.
        drop(fs::remove_dir_all(self.flags.out.join(directory(name))));
        let ours = &self.products[0];
        let Some(earlier) = self.products[1..].iter().find(|product| product.name == EARLIER) else {
            let outcome = self.start_trial(name, ours, 1).await;
            let verdict = match &outcome {
                Ok(_) => "not compared: needs --earlier".to_owned(),
                Err(error) => format!("**FAILED**: not measured ({error:#})"),
            };
            return self.row(name, &[Some(&outcome)], &verdict, outcome.is_err());
        };
        let mut verdict = SweepVerdict::new(TRADES, name, &earlier.version);
        let mut run = 1;
        loop {
            let (new, old) =
                tokio::join!(self.start_trial(name, ours, run), self.start_trial(name, earlier, run));
            verdict.add(&new, &old);
            if !verdict.has_failed() || run >= self.flags.rounds {
                let mut outcomes = vec![None; self.products.len()];
                outcomes[0] = Some(&new);
                outcomes[self.products.len() - 1] = Some(&old);
                return self.row(name, &outcomes, &verdict.text(), verdict.has_failed());
            }
            run += 1;
        }
    }

    /// `outcomes` is in the order of the products.
    #[expect(clippy::print_stderr, reason = "progress messages go to the terminal")]
    fn row(
        &self,
        name: &str,
        outcomes: &[Option<&Result<CellOutcome>>],
        verdict: &str,
        has_failed: bool,
    ) -> GridRow {
        let column = |product: usize| match outcomes.get(product).copied().flatten() {
            Some(Ok(outcome)) => outcome.summary(),
            Some(Err(_)) => "?".to_owned(),
            None => "not run".to_owned(),
        };
        let columns: Vec<String> = (0..self.products.len()).map(column).collect();
        let line = format!("| {name} | {} | {verdict} |", columns.join(" | "));
        eprintln!("{line}");
        GridRow { line, has_failed }
    }

    /// No other product can do better than a flawless outcome, so they run only after a flaw.
    async fn run(&self, name: &str, run: usize) -> Vec<Result<CellOutcome>> {
        let mut trials = self.products.iter().map(|product| self.start_trial(name, product, run));
        let mut outcomes = join_all(trials.next()).await;
        if !outcomes[0].as_ref().is_ok_and(CellOutcome::is_flawless) {
            outcomes.extend(join_all(trials).await);
        }
        outcomes
    }

    async fn start_trial(&self, name: &str, product: &Product, run: usize) -> Result<CellOutcome> {
        // This process owns the cgroup, because a trial that is killed cannot remove it.
        let limited = match self.groups.as_ref().zip(memory_limit(name)) {
            Some((groups, limit)) => Some((self.limited_trials.acquire().await?, groups.limited(limit)?)),
            None => None,
        };
        let mut arguments = vec!["--cell-trial", name];
        if let Some((_, group)) = &limited {
            arguments
                .extend(["--cell-group", group.path.to_str().context("the cgroup's name is not UTF-8")?]);
        }
        self.wait_for_calm().await?;
        let directory = directory(name).join(format!("{}-{run}", product.name));
        let output = run_in_namespaces(self.flags, &arguments, &product.program, &directory, TRIAL_TIMEOUT);
        self.running.update(|running| running + 1);
        let output = output.await;
        self.running.update(|running| running - 1);
        CellOutcome::decode(&output?)
    }

    async fn wait_for_calm(&self) -> Result<()> {
        let _turn = self.start.lock().await;
        let mut samples = 0;
        while samples < CALM_SAMPLES {
            sleep(SAMPLE_INTERVAL).await;
            let running = self.running.get();
            let is_calm = runnable_threads()? <= self.cores * RUNNABLE_PER_CORE;
            let limit = if is_calm { (self.cores * TRIALS_PER_CORE).min(TRIALS_MAX) } else { TRIALS_MIN };
            samples = if running < limit { samples + 1 } else { 0 };
        }
        Ok(())
    }

    fn complaint(&self, outcomes: &[Result<CellOutcome>]) -> Option<String> {
        let complaint = |(Product { name, .. }, outcome): (&Product, &Result<CellOutcome>)| match outcome {
            Err(error) => Some(format!("{name} not measured ({error:#})")),
            Ok(other) => {
                Some(format!("worse than {name} ({})", outcomes[0].as_ref().ok()?.worse_than(other)?))
            }
        };
        let mut complaints: Vec<String> = self.products.iter().zip(outcomes).filter_map(complaint).collect();
        let outage = outcomes[0].as_ref().ok().and_then(CellOutcome::outage_under_load);
        complaints.extend(outage.map(|step| format!("does not survive the load ({step})")));
        (!complaints.is_empty()).then(|| complaints.join(", "))
    }

    fn table(&self, rows: &[GridRow]) -> String {
        let names: Vec<&str> = self.products.iter().map(|product| product.name.as_str()).collect();
        let mut text =
            format!("| cell | {} | verdict |\n|{}\n", names.join(" | "), "---|".repeat(names.len() + 2));
        for row in rows {
            write_to(&mut text, format_args!("{}\n", row.line));
        }
        text.push('\n');
        for Product { name, program, .. } in &self.products {
            write_to(&mut text, format_args!("- {name} is `{}`.\n", program.display()));
        }
        let logs = self.flags.out.join(directory("CELL"));
        write_to(
            &mut text,
            format_args!("- The logs are in `{}`. Read `steps.log` first.\n", logs.display()),
        );
        text
    }
}

fn runnable_threads() -> Result<usize> {
    let text = fs::read_to_string("/proc/loadavg")?;
    Ok(text.split([' ', '/']).nth(3).context("/proc/loadavg is too short")?.parse()?)
}

fn directory(cell: &str) -> PathBuf {
    Path::new("safeguards").join(cell)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_cell_selects_only_that_cell() {
        let names: Vec<String> = cells().map(|cell| cell.name()).collect();
        for pattern in &names {
            assert_eq!(names.iter().filter(|name| matches(name, pattern)).count(), 1, "{pattern}");
        }
        assert!(matches("disks.sole.free-16.data-0", "disks.data-0"));
    }
}
