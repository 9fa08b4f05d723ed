//! What each operation costs a large store. The products run one after the other, so that the disk holds one store.

mod join;
mod process;
mod steady;
mod store;
mod tools;

use std::cell::RefCell;
use std::fs;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum, value_parser};

use self::store::LargeStore;
use crate::cgroup::ParentGroup;
use crate::data_set::{DataSet, OBJECT, SMALL};
use crate::flags::Flags;
use crate::report::{self, write_to};
use crate::results::{Figure, Results, Unit};
use crate::server::Product;

const DEFAULT_KEYS: u64 = 300_000;

/// The flags of this load.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "The load `large`")]
#[group(requires = "only")]
pub(crate) struct LargeFlags {
    /// Fill the store with this many GB in objects of 8 kB, instead of --keys small values.
    #[arg(long, conflicts_with = "keys")]
    gigabytes: Option<f64>,
    /// Give the keys random names within their namespaces.
    #[arg(long)]
    random_names: bool,
    /// Run only these steps after the fill.
    #[arg(long, value_enum, value_delimiter = ',')]
    steps: Vec<LargeStep>,
    /// Instead of the steps, run a steady workload for this number of compactions, and then compact the whole history.
    #[arg(long, value_name = "COUNT", conflicts_with = "steps", value_parser = value_parser!(u32).range(1..))]
    compactions: Option<u32>,
    /// The time between those compactions.
    #[arg(long, value_name = "SECONDS", default_value_t = 300, requires = "compactions", value_parser = value_parser!(u64).range(1..))]
    compaction_interval: u64,
    /// The number of members under that workload, at most three.
    #[arg(long, default_value_t = 1, requires = "compactions", value_parser = value_parser!(u8).range(1..=3))]
    members: u8,
    /// The memory limit of each member.
    #[arg(long, value_name = "MIB")]
    member_memory: Option<u64>,
    /// The memory limit of each tool.
    #[arg(long, value_name = "MIB")]
    tool_memory: Option<u64>,
    /// The updates while a member joins, in kB per second.
    #[arg(long, value_name = "KB", default_value_t = 500)]
    write_kb: u64,
    /// The rate of the link to the new member, in MB per second.
    #[arg(long, value_name = "MB", value_parser = value_parser!(u64).range(1..))]
    link_mb: Option<u64>,
    /// Break all connections of that link at this interval.
    #[arg(long, value_name = "SECONDS", value_parser = value_parser!(u64).range(1..))]
    link_reset: Option<u64>,
}

/// The steps, in the order in which they run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum LargeStep {
    /// Put all keys. This step always runs.
    Fill,
    /// Kill the member and start it.
    Start,
    /// Get keys that were not read since the start. Implies `start`.
    Get,
    /// Read first pages amid updates, and pages in the past.
    Pages,
    /// Update a twentieth of the keys, and compact.
    Compact,
    /// Add a member under writes.
    Join,
    /// Save a snapshot, restore it, and compare the hashes.
    Snapshot,
    /// Run a backup, export it, restore the export, and compare the hashes.
    Backup,
    /// Delete a fifth of the keys in one request.
    Delete,
}

impl LargeFlags {
    fn wants(&self, step: LargeStep) -> bool {
        let is_implied =
            step == LargeStep::Fill || step == LargeStep::Start && self.steps.contains(&LargeStep::Get);
        is_implied || self.steps.is_empty() || self.steps.contains(&step)
    }
}

/// One product's part of the load.
struct LargeRun<'a> {
    flags: &'a Flags,
    product: &'a Product,
    column: usize,
    set: &'a DataSet,
    groups: Option<&'a ParentGroup>,
    results: &'a RefCell<Results>,
}

impl LargeRun<'_> {
    /// Prints a figure, and adds it to the table.
    fn add(&self, step: &str, what: &str, unit: Unit, value: f64) {
        let name = format!("{step}: {what}");
        let figure = Figure { value, ..Figure::default() };
        report::progress(&self.product.name, &name, unit, &figure);
        self.results.borrow_mut().add(self.column, &name, unit, figure);
    }

    fn bytes(&self, step: &str, what: &str, bytes: u64) {
        self.add(step, what, Unit::Bytes, bytes as f64);
    }
}

/// Runs the selected steps, and writes the table after each. Fails at the end if a step of the first product has failed.
#[expect(clippy::print_stdout, clippy::print_stderr, reason = "the table and the failures are the output")]
pub(crate) async fn all(flags: &Flags, products: &[Product]) -> Result<()> {
    let mut products = products.to_vec();
    products.extend(flags.earlier.as_ref().map(|program| Product::new("earlier", program)).transpose()?);
    let limit = flags.large.member_memory.or(flags.large.tool_memory);
    let groups = limit.map(|_| ParentGroup::open(&flags.data)).transpose()?;
    let set = &data_set(flags)?;
    let path = flags.out.join("large.md");
    let results = &RefCell::new(Results { products: products.len(), ..Results::default() });
    // There may be no logs of an earlier run.
    drop(fs::remove_dir_all(flags.out.join("large")));
    fs::create_dir_all(flags.out.join("large"))?;
    let mut has_failed = false;
    for (column, product) in products.iter().enumerate() {
        let run = LargeRun { flags, product, column, set, groups: groups.as_ref(), results };
        let mut record = |part: &str, result: &Result<()>| {
            if let Err(error) = result {
                let failure = format!("{} FAILED in {part}: {error:#}", product.name);
                eprintln!("{failure}");
                results.borrow_mut().omissions.push(failure);
                has_failed |= column == 0;
            }
            fs::write(&path, table(&products, set, &results.borrow()))
        };
        if let Some(compactions) = flags.large.compactions {
            record("the steady workload", &Box::pin(steady::measure(&run, compactions)).await)?;
            continue;
        }
        let mut store = LargeStore::new(&run)?;
        for &step in LargeStep::value_variants().iter().filter(|step| flags.large.wants(**step)) {
            let result = Box::pin(store.step(step)).await;
            record(&format!("the step {step:?}"), &result)?;
            if result.is_err() && step == LargeStep::Fill {
                break;
            }
        }
    }
    println!("{}", table(&products, set, &results.borrow()));
    ensure!(!has_failed, "a step has failed; see {} and the logs beside it", path.display());
    Ok(())
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the number is checked")]
fn data_set(flags: &Flags) -> Result<DataSet> {
    let mut set = match flags.large.gigabytes {
        Some(gigabytes) => DataSet::new((gigabytes * 1e9 / OBJECT as f64) as u64, OBJECT),
        None => DataSet::new(flags.keys.unwrap_or(DEFAULT_KEYS), SMALL),
    };
    ensure!(
        (5000..=1_000_000_000).contains(&set.keys),
        "the load `large` needs 5000 to a billion keys, not {}",
        set.keys
    );
    set.has_random_names = flags.large.random_names;
    Ok(set)
}

fn table(products: &[Product], set: &DataSet, results: &Results) -> String {
    let names: Vec<&str> = products.iter().map(|product| product.name.as_str()).collect();
    let title = format!("{} keys with {} bytes", set.keys, set.value_bytes);
    let mut text = format!("| {title} | {} |\n|---|{}\n", names.join(" | "), "--:|".repeat(names.len()));
    for row in &results.rows {
        let cell = |column| row.median(column).map(|figure| report::value(row.unit, figure.value));
        let cells: Vec<String> = (0..names.len()).map(|column| cell(column).unwrap_or_default()).collect();
        write_to(&mut text, format_args!("| {} | {} |\n", row.load, cells.join(" | ")));
    }
    write_to(
        &mut text,
        format_args!("\n- The command was `{}`.\n", Vec::from_iter(std::env::args()).join(" ")),
    );
    for failure in &results.omissions {
        write_to(&mut text, format_args!("- {failure}\n"));
    }
    text
}
