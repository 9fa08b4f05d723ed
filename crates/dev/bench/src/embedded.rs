//! The library `Db` beside redb, in this process. Each commit is durable, and puts 100 bytes to one of 10,000 keys.

use std::fmt::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;
use std::{fs, thread};

use anyhow::Result;
use db::Db;
use futures_util::future::try_join_all;
use redb::{Database, TableDefinition};

use crate::flags::Flags;
use crate::proc::Usage;

const VALUE: &[u8] = &[7; 100];
const TABLE: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("keys");

fn key(number: u32) -> String {
    format!("key/{:05}", number % 10_000 * 7919 % 10_000)
}

/// Returns two tables in Markdown.
pub(crate) async fn measure(flags: &Flags) -> Result<String> {
    let dir = flags.data.join("db");
    let db = Db::open(&dir).await?;
    let redb = Database::create(flags.data.join("redb"))?;
    let mut table = "| writers | Db, commits/s | redb, commits/s | ratio |\n|---|---|---|---|\n".to_owned();
    for writers in [1, 64] {
        let mut rates = [Vec::new(), Vec::new()];
        for side in (0..2 * flags.rounds.max(1)).map(|turn| turn % 2) {
            let begun = Instant::now();
            let commits = AtomicU32::new(0);
            let next = || (begun.elapsed() < flags.window()).then(|| commits.fetch_add(1, Ordering::Relaxed));
            if side == 0 { write_db(&db, writers, next).await } else { write_redb(&redb, writers, next) }?;
            rates[side].push(f64::from(commits.into_inner()) / begun.elapsed().as_secs_f64());
        }
        let [ours, theirs] = rates.map(|mut rates| {
            rates.sort_by(f64::total_cmp);
            rates[rates.len() / 2]
        });
        writeln!(table, "| {writers} | {ours:.0} | {theirs:.0} | {:.2} |", ours / theirs)?;
    }
    drop(redb);
    table.push_str("\n| further commits of Db | files | disk, MiB | resident, MiB |\n|---|---|---|---|\n");
    let step = if flags.quick { 5000 } else { 100_000 };
    for steps in 1..=10 {
        let commits = AtomicU32::new(0);
        write_db(&db, 64, || Some(commits.fetch_add(1, Ordering::Relaxed)).filter(|number| *number < step))
            .await?;
        let sizes = file_sizes(&dir);
        let resident = Usage::of(std::process::id())?.resident;
        writeln!(
            table,
            "| {} | {} | {} | {} |",
            steps * step,
            sizes.len(),
            sizes.iter().sum::<u64>() >> 20,
            resident >> 20
        )?;
    }
    db.close().await?;
    Ok(table)
}

async fn write_db(db: &Db, writers: usize, next: impl Fn() -> Option<u32>) -> Result<()> {
    let write = async |_| {
        while let Some(number) = next() {
            db.put(key(number), VALUE).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..writers).map(write)).await.map(drop)
}

fn write_redb(redb: &Database, writers: usize, next: impl Fn() -> Option<u32> + Sync) -> Result<()> {
    let write = || {
        while let Some(number) = next() {
            let txn = redb.begin_write()?;
            txn.open_table(TABLE)?.insert(key(number).as_str(), VALUE)?;
            txn.commit()?;
        }
        anyhow::Ok(())
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..writers).map(|_| scope.spawn(write)).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("a writer does not panic"))
    })
}

/// The sizes of the files at or below `path`. A file may be deleted meanwhile.
fn file_sizes(path: &Path) -> Vec<u64> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| file_sizes(&entry.path())).collect(),
        Err(_) => fs::metadata(path).iter().map(fs::Metadata::len).collect(),
    }
}
