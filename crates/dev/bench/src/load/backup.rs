//! Continuous backup: what `backup run` costs the source, whether it keeps up, and how long an export takes.
//!
//! The tool is always ours, also for the real etcd.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::Bench;
use super::snapshot::{bytes, seconds, tool_run};
use crate::closed_loop::{Load, Numbered, Shape, Until, run};
use crate::messages::{self, PUT, frame};
use crate::proc::{self, Usage};
use crate::server::now;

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

/// Loads the keys, changes each of them with a backup and without one, and exports the changes.
pub(crate) async fn all(bench: &mut Bench<'_>) -> Result<()> {
    let total = bench.flags.keys();
    let shape = Shape { path: PUT, in_flight: 200, until: Until::Requests(total) };
    run(&bench.server.targets(), shape, &puts(total, 0).into()).await?;
    bench.server.settle().await?;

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
    // An empty store has revision 1.
    let base = total + 1;
    saved(&directory, base).await?;
    bench.server.settle().await?;

    let before = Usage::of(process.0.id())?;
    let (with, lag) = tokio::join!(
        bench.measure("backup: put, 200 in flight, with a backup", shape, puts(total, 1)),
        async {
            let begun = now();
            saved(&directory, base + total).await.map(|()| begun.elapsed())
        }
    );
    seconds(bench, "backup: from the last put until it is saved", lag?.saturating_sub(with?.elapsed), None);
    let cpu = Usage::of(process.0.id())?.cpu - before.cpu;
    seconds(bench, "backup: CPU of `run` for each put", cpu / u32::try_from(total)?, None);
    bytes(bench, "backup: memory of `run`", proc::peak(process.0.id())?);
    drop(process);
    bench.measure("backup: put, 200 in flight, without a backup", shape, puts(total, 2)).await?;
    bench.server.stop("TERM").await?;

    // The export must replay all changes, also if they have led to another snapshot.
    for (file, _) in objects(&directory, "snapshot").into_iter().filter(|(_, revision)| *revision > base) {
        fs::remove_file(file)?;
    }
    for (changes, name) in [(total / 10, "a tenth as many changes"), (total, "as many changes")] {
        let line = format!("export store --key-file=key --to-revision={} out.db", base + changes);
        let (took, memory) = tool_run(backup(&line)).await?;
        seconds(bench, &format!("backup: export of all keys and {name}"), took, None);
        bytes(bench, &format!("backup: memory of the export with {name}"), memory);
    }
    fs::remove_dir_all(&directory).with_context(|| format!("remove {}", directory.display()))
}

/// Puts each key once, with a value that depends on the round.
fn puts(total: u64, round: u64) -> impl Load {
    Numbered::new(0, move |number, out: &mut Vec<u8>| {
        frame(&messages::put(messages::key(number, total), messages::value(round * total + number)), out);
    })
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
