//! Continuous backup: what `backup run` costs the source, whether it keeps up, and how long an export takes.
//!
//! The tool is always ours, also for the real etcd.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::etcdserverpb as pb;

use super::Bench;
use super::snapshot::{bytes, seconds, tool_run};
use crate::closed_loop::{Load, Numbered, Shape, Until, call, run};
use crate::machine::SeparateCores;
use crate::messages::{self, COMPACT, PUT, frame, framed};
use crate::proc::{self, Usage};
use crate::results::{Figure, Meter, Unit};
use crate::server::now;
use crate::wire::Connection;

/// Between two looks at the backup.
const POLL: Duration = Duration::from_millis(100);
/// How long the backup may need to save a revision.
const SAVE_TIMEOUT: Duration = Duration::from_secs(600);

/// `backup run`, which is killed when this is dropped.
struct BackupProcess(Child);

impl Drop for BackupProcess {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Loads the keys, changes them with a backup and without one, and exports the changes.
///
/// One half of the changes without a backup comes before those with a backup, and one half after them, so that a drift
/// of the machine affects both rates alike. Compactions give both the same amounts of history. The source has cores of
/// its own, as it has when `run` is on another machine.
pub(crate) async fn all(bench: &mut Bench<'_>) -> Result<()> {
    let keys = bench.flags.keys();
    let total = bench.flags.backup_changes.unwrap_or(keys);
    let half = total / 2;
    change(bench, 0, keys).await?;
    let cores = SeparateCores::from(bench.server.pid().context("the server does not run")?)?;
    let first_half = change(bench, keys, half).await?;
    // An empty store has revision 1.
    let base = 1 + keys + half;
    compact(bench, base).await?;

    let directory = bench.flags.data.join("backup");
    fs::create_dir_all(&directory)?;
    let ctl = bench.flags.server.with_file_name("etcd-rs-ctl");
    let ctl = ctl.canonicalize().with_context(|| format!("find {}", ctl.display()))?;
    let endpoint = format!("--endpoints={}", bench.server.address());
    let backup = |line: &str| {
        let mut command = Command::new(&ctl);
        command
            .current_dir(&directory)
            .args([&endpoint, "backup"])
            .args(line.split(' '))
            .stderr(Stdio::null());
        command
    };
    tool_run(backup("new-key key")).await?;
    let process = BackupProcess(backup("run store --key-file=key --temp-dir=.").spawn()?);
    saved(&directory, base).await?;
    bench.server.settle().await?;

    let before = Usage::of(process.0.id())?;
    let (with, lag) = tokio::join!(
        bench.measure("backup: put, 200 in flight, with a backup", shape(total), puts(keys, base - 1)),
        async {
            let begun = now();
            saved(&directory, base + total).await.map(|()| begun.elapsed())
        }
    );
    let with = with?;
    seconds(bench, "backup: from the last put until it is saved", lag?.saturating_sub(with.elapsed), None);
    let cpu = Usage::of(process.0.id())?.cpu - before.cpu;
    seconds(bench, "backup: CPU of `run` for each put", cpu / u32::try_from(total)?, None);
    bytes(bench, "backup: memory of `run`", proc::peak(process.0.id())?);
    drop(process);
    compact(bench, base + total - half).await?;
    let second_half = change(bench, base - 1 + total, half).await?;
    // Both halves have the same number of puts, so their common rate is the harmonic mean.
    let without = f64::midpoint(first_half.value.recip(), second_half.value.recip()).recip();
    let figure = Figure { value: without, ..first_half.mean(&second_half) };
    bench.add("backup: put, 200 in flight, without a backup", Unit::PerSecond, figure);
    let noise = 100.0 * (first_half.value - second_half.value).abs() / without;
    let note = Some(format!("the two halves without a backup differ by {noise:.0} %"));
    let loss = Figure { value: 1.0 - with.rate() / without, note, ..Figure::default() };
    bench.add("backup: loss of the put rate", Unit::Share, loss);
    bench.server.stop("TERM").await?;
    drop(cores);

    // The export must replay all changes, also if they have led to another snapshot.
    for (file, _) in objects(&directory, "snapshot").into_iter().filter(|(_, revision)| *revision > base) {
        fs::remove_file(file)?;
    }
    let mut shorter = None;
    for changes in [total / 10, total] {
        let line = format!("export store --key-file=key --to-revision={} out.db", base + changes);
        let (took, memory) = tool_run(backup(&line)).await?;
        let note = shorter.replace(took).map(|shorter| {
            format!("{:.1} times as long as with a tenth of the changes", took.div_duration_f64(shorter))
        });
        seconds(bench, &format!("backup: export of all keys and {changes} changes"), took, note);
        bytes(bench, &format!("backup: memory of the export with {changes} changes"), memory);
    }
    fs::remove_dir_all(&directory).with_context(|| format!("remove {}", directory.display()))
}

const fn shape(puts: u64) -> Shape {
    Shape { path: PUT, in_flight: 200, until: Until::Requests(puts) }
}

/// Puts one key after the other, each time with a new value. `first` is the number of earlier puts.
fn puts(keys: u64, first: u64) -> impl Load {
    Numbered::new(first, move |number, out: &mut Vec<u8>| {
        frame(&messages::put(messages::key(number, keys), messages::value(number)), out);
    })
}

/// Makes `count` of the [`puts`], and returns their figure.
async fn change(bench: &Bench<'_>, first: u64, count: u64) -> Result<Figure> {
    let meter = Meter::start(bench.server)?;
    let outcome = run(&bench.server.targets(), shape(count), &puts(bench.flags.keys(), first).into()).await?;
    let figure = meter.outcome(bench.server, &outcome)?;
    bench.server.settle().await?;
    Ok(figure)
}

/// Removes the history before a revision.
async fn compact(bench: &Bench<'_>, revision: u64) -> Result<()> {
    let request = pb::CompactionRequest { revision: revision.try_into()?, physical: true };
    call(&mut Connection::open(bench.server.address()).await?, COMPACT, &framed(&request)).await?;
    bench.server.settle().await
}

/// The objects of one kind, with the last revision in their names.
fn objects(directory: &Path, kind: &str) -> Vec<(PathBuf, u64)> {
    let entries =
        |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    let files = entries(directory.join("store")).flat_map(entries);
    let with_revision = |file: PathBuf| {
        let revision = file.file_name()?.to_str()?.strip_suffix(kind)?.split('-').nth(1)?.parse().ok()?;
        Some((file, revision))
    };
    files.filter_map(with_revision).collect()
}

/// Waits until a segment has the revision.
async fn saved(directory: &Path, revision: u64) -> Result<()> {
    let begun = now();
    while !objects(directory, "changes").iter().any(|(_, last)| *last >= revision) {
        ensure!(begun.elapsed() < SAVE_TIMEOUT, "the backup has not saved revision {revision}");
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}
