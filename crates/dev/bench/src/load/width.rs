//! The CPU time of each feature through each interface, compared with etcd's.
//!
//! A [`Row`] is fixed work, and checks its responses. Rows with the same [`Data`] share a member, and the products take
//! turns row by row. The files `grpc`, `http` and `tools` list the rows.

mod data;
mod grpc;
mod http;
mod row;
mod session;
mod subject;
mod tools;

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use tokio::time::timeout;

use self::data::Data;
use self::row::Row;
use self::subject::Subject;
use super::safeguards::{EARLIER, matches};
use crate::flags::{Flags, Side};
use crate::report::{self, write_to};
use crate::results::{self, Figure, Results};
use crate::server::Product;

const ROW_TIMEOUT: Duration = Duration::from_secs(60);
const FAILED: &str = "**FAILED**";

/// All rows, in the order in which they run on a member.
fn rows() -> Vec<Row> {
    [grpc::rows(), http::rows(), tools::rows(), grpc::destructive_rows()].into_iter().flatten().collect()
}

/// Runs the selected rows, and prints and writes their table. Fails at the end if a row of the first product has failed.
#[expect(clippy::print_stdout, reason = "the table is the output of the program")]
pub(crate) async fn all(flags: &Flags, products: &[Product]) -> Result<()> {
    let mut rows = rows();
    for pattern in &flags.cells {
        let names: Vec<&str> = rows.iter().map(|row| row.name.as_str()).collect();
        let is_known = names.iter().any(|name| matches(name, pattern));
        ensure!(is_known, "no row matches {pattern}; the rows are:\n{}", names.join("\n"));
    }
    rows.retain(|row| flags.cells.is_empty() || flags.cells.iter().any(|cell| matches(&row.name, cell)));
    let mut products = products.to_vec();
    products.extend(flags.earlier.as_ref().map(|program| Product::new(EARLIER, program)).transpose()?);
    let mut results = Results { products: products.len(), ..Results::default() };
    let rounds = if flags.cells.is_empty() { 1 } else { flags.rounds };
    for (data, is_destructive) in
        (0..rounds).flat_map(|_| Data::ALL).flat_map(|data| [(data, false), (data, true)])
    {
        let group: Vec<&Row> =
            rows.iter().filter(|row| row.data == data && row.is_destructive == is_destructive).collect();
        if !group.is_empty()
            && let Err(error) = Box::pin(measure(flags, &products, data, &group, &mut results)).await
        {
            results.omit(format!("{FAILED}: the data {data:?}: {error:#}"));
        }
    }
    let table = table(flags, &products, &rows, &results);
    let path = flags.out.join("width.md");
    println!("{table}");
    fs::write(&path, table).with_context(|| format!("write {}", path.display()))?;
    let has_failed = results.omissions.iter().any(|omission| omission.starts_with(FAILED));
    ensure!(!has_failed, "some rows have failed; see {}", path.display());
    Ok(())
}

/// Starts a member of each product with the data, and measures the rows.
async fn measure(
    flags: &Flags,
    products: &[Product],
    data: Data,
    rows: &[&Row],
    results: &mut Results,
) -> Result<()> {
    let set = data.set(flags);
    let mut subjects = Vec::new();
    for product in products {
        let product = if data == Data::V2 && is_etcd(product) { v2_peer(flags)? } else { product.clone() };
        subjects.push(Subject::start(flags, &product, data, &set).await.context(product.name)?);
    }
    for row in rows {
        for (index, subject) in subjects.iter_mut().enumerate() {
            let product = &products[index];
            if row.is_ours_only && is_etcd(product) {
                continue;
            }
            let measured = timeout(ROW_TIMEOUT, Box::pin(subject.measure(row))).await;
            match measured.unwrap_or_else(|_| Err(anyhow!("timed out"))) {
                Ok(value) => {
                    let figure = Figure { value, ..Figure::default() };
                    report::progress(&product.name, &row.name, row.cost.unit(), &figure);
                    results.add(index, &row.name, row.cost.unit(), figure);
                }
                // An older release may lack the feature.
                Err(error) if index > 0 => {
                    results.omit(format!("Not measured: {}, {}: {error:#}", product.name, row.name));
                }
                Err(error) => results.omit(format!("{FAILED}: {}, {}: {error:#}", product.name, row.name)),
            }
        }
    }
    for subject in subjects {
        subject.finish().await?;
    }
    Ok(())
}

fn is_etcd(product: &Product) -> bool {
    product.name == "etcd"
}

/// An etcd that still has the v2 API.
fn v2_peer(flags: &Flags) -> Result<Product> {
    Product::new("etcd", &flags.v2_peer.clone().map_or_else(crate::packaged_etcd, Ok)?).context("--v2-peer")
}

/// The cost of another product, divided by that of the first.
fn ratio(row: &results::Row, other: usize) -> Option<f64> {
    Some(row.median(other)?.value / row.median(0)?.value)
}

/// The table, with the worst ratio first.
fn table(flags: &Flags, products: &[Product], rows: &[Row], results: &Results) -> String {
    let mut text = String::new();
    for Product { name, version, .. } in products {
        write_to(&mut text, format_args!("- {name} {version}\n"));
    }
    if flags.alone != Some(Side::Ours)
        && rows.iter().any(|row| row.data == Data::V2)
        && let Ok(product) = v2_peer(flags)
    {
        write_to(&mut text, format_args!("- etcd {} for the v2 API\n", product.version));
    }
    let first = &products[0].name;
    let quick = if flags.quick { " The figures of --quick are not comparable." } else { "" };
    write_to(
        &mut text,
        format_args!("\nA time is the CPU time of all calls. Ratios above 1 favour {first}."),
    );
    write_to(&mut text, format_args!("{quick}\n\n| row | calls | {first} |"));
    for product in &products[1..] {
        write_to(&mut text, format_args!(" {} | ratio |", product.name));
    }
    write_to(&mut text, format_args!("\n|---|{}\n", "--:|".repeat(2 * products.len())));
    let mut sorted: Vec<&results::Row> = results.rows.iter().collect();
    let rank = |row| ratio(row, 1).unwrap_or(f64::INFINITY);
    sorted.sort_by(|one, other| rank(*one).total_cmp(&rank(*other)));
    for row in sorted {
        let calls = rows.iter().find(|known| known.name == row.load).map_or(0, |known| known.calls(flags));
        let cost = |index| row.median(index).map(|figure| report::value(row.unit, figure.value));
        write_to(&mut text, format_args!("| {} | {calls} | {} |", row.load, cost(0).unwrap_or_default()));
        for other in 1..products.len() {
            let ratio = ratio(row, other).map(|ratio| format!("{ratio:.2}x")).unwrap_or_default();
            write_to(&mut text, format_args!(" {} | {ratio} |", cost(other).unwrap_or_default()));
        }
        text.push('\n');
    }
    for failure in &results.omissions {
        write_to(&mut text, format_args!("\n{failure}\n"));
    }
    text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::PathBuf;

    use clap::Parser;

    use super::*;
    use crate::results::Unit;

    #[test]
    fn each_row_has_its_own_name() {
        let mut names = BTreeSet::new();
        for row in rows() {
            assert!(names.insert(row.name.clone()), "{}", row.name);
        }
    }

    #[test]
    fn the_worst_ratio_is_first_and_a_row_without_one_is_last() {
        let product =
            |name: &str| Product { name: name.to_owned(), program: PathBuf::new(), version: String::new() };
        let mut results = Results { products: 2, ..Results::default() };
        let costs = [(0, "own", 1.0), (0, "good", 1.0), (1, "good", 3.0), (0, "bad", 4.0), (1, "bad", 2.0)];
        for (index, name, value) in costs {
            results.add(index, name, Unit::Seconds, Figure { value, ..Figure::default() });
        }
        let table = table(&Flags::parse_from(["bench"]), &["etcd-rs", "etcd"].map(product), &[], &results);
        let expected = "| bad | 0 | 4.00 s | 2.00 s | 0.50x |\n\
                        | good | 0 | 1.00 s | 3.00 s | 3.00x |\n\
                        | own | 0 | 1.00 s |  |  |\n";
        assert!(table.ends_with(expected), "{table}");
    }
}
