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
use crate::closed_loop::{Load, Numbered, Outcome, Shape, Until, run};
use crate::machine::SeparateCores;
use crate::messages::{self, PUT, frame};
use crate::proc::{self, Usage};
use crate::results::{Figure, Meter, Unit};
use crate::server::{Server, Setup, now};

/// The puts of one turn of the source or its twin.
const TURN_PUTS: u64 = 5000;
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

/// Loads the keys, changes them beside a backup, and exports the changes.
///
/// For the first half of the changes, the source takes turns with a twin that has no backup. Both have cores apart from
/// those of `run`, as they have when `run` is on another machine. The second half has no pauses, so it shows whether `run`
/// keeps up.
pub(crate) async fn all(bench: &mut Bench<'_>) -> Result<()> {
    let keys = bench.flags.keys();
    let total = bench.flags.backup_changes.unwrap_or(keys);
    let half = total / 2;
    let twin =
        Server::start(bench.server.product(), 1, &bench.flags.data.join("twin"), Vec::new(), Setup::Plain)
            .await?;
    for server in [&*bench.server, &twin] {
        run(&server.targets(), shape(keys), &puts(keys, 0).into()).await?;
    }
    // An empty store has revision 1.
    let base = 1 + keys;
    let pids: Vec<u32> = [&*bench.server, &twin].into_iter().filter_map(Server::pid).collect();
    let cores = SeparateCores::from(&pids)?;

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
    compare(bench, twin, half).await?;
    let (unpaused, lag) = tokio::join!(
        bench.measure(
            "backup: put, 200 in flight, without pauses",
            shape(total - half),
            puts(keys, keys + half)
        ),
        async {
            let begun = now();
            saved(&directory, base + total).await.map(|()| begun.elapsed())
        }
    );
    let unpaused = unpaused?;
    seconds(
        bench,
        "backup: from the last put until it is saved",
        lag?.saturating_sub(unpaused.elapsed),
        None,
    );
    let cpu = Usage::of(process.0.id())?.cpu - before.cpu;
    seconds(bench, "backup: CPU of `run` for each put", cpu / u32::try_from(total)?, None);
    bytes(bench, "backup: memory of `run`", proc::peak(process.0.id())?);
    drop(process);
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

/// Makes the same `count` puts at the source and at its twin, in turns, and adds their rates.
async fn compare(bench: &Bench<'_>, twin: Server, count: u64) -> Result<()> {
    let (keys, servers) = (bench.flags.keys(), [&*bench.server, &twin]);
    twin.settle().await?;
    let meters = [Meter::start(servers[0])?, Meter::start(servers[1])?];
    let mut outcomes = [Outcome::default(), Outcome::default()];
    for done in (0..count.div_ceil(TURN_PUTS)).map(|turn| turn * TURN_PUTS) {
        for (server, outcome) in servers.iter().zip(&mut outcomes) {
            let shape = shape(TURN_PUTS.min(count - done));
            outcome.extend(&run(&server.targets(), shape, &puts(keys, keys + done).into()).await?);
            // The two share their cores, so the work that a turn leaves behind must not slow down the next.
            server.settle().await?;
        }
    }
    for (side, name) in ["with", "without"].into_iter().enumerate() {
        let figure = meters[side].outcome(servers[side], &outcomes[side])?;
        bench.add(&format!("backup: put, 200 in flight, {name} a backup"), Unit::PerSecond, figure);
    }
    let loss = Figure { value: 1.0 - outcomes[0].rate() / outcomes[1].rate(), ..Figure::default() };
    bench.add("backup: loss of the put rate", Unit::Share, loss);
    Ok(())
}

/// The objects of one kind, with the last revision in their names.
pub(super) fn objects(directory: &Path, kind: &str) -> Vec<(PathBuf, u64)> {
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
