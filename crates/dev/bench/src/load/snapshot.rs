//! All keys into a snapshot and back, with the tool that belongs to the server: how long, and with how much
//! memory?

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::Bench;
use crate::closed_loop::{Numbered, Shape, Until, run};
use crate::messages::{self, PUT, frame};
use crate::proc;
use crate::results::{Figure, Unit};
use crate::server::now;

/// Between two looks at a tool that works.
const POLL: Duration = Duration::from_millis(5);

/// Loads the keys, saves them, restores them, and starts a member on what came out.
pub(crate) async fn all(bench: &mut Bench<'_>) -> Result<()> {
    let total = bench.flags.keys();
    let value = bench.flags.snapshot_value;
    let load = Numbered::new(0, move |number, out: &mut Vec<u8>| {
        frame(&messages::put(messages::key(number, total), messages::value_of(number, value)), out);
    });
    let shape = Shape { path: PUT, in_flight: 200, until: Until::Requests(total) };
    run(&bench.server.targets(), shape, &load.into()).await?;
    bench.server.settle().await?;

    let file = bench.flags.data.join("snapshot.db");
    save(bench, &file).await?;
    let restored = restore(bench, &file).await?;
    fs::remove_file(&file).with_context(|| format!("removing {}", file.display()))?;
    let took = bench.server.start_again().await?;
    seconds(bench, "snapshot: first start on restored data", took, None);
    // etcd builds its index at the start, and etcd-rs in the restore.
    seconds(bench, "snapshot: restore and first start", restored + took, None);
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "sizes are not counted to the byte")]
async fn save(bench: &Bench<'_>, file: &Path) -> Result<()> {
    let server = bench.server.pid().context("the server does not run")?;
    proc::forget_peak(server)?;
    let mut command = Command::new(tool(bench, &["etcd-rs-ctl", "etcdctl"])?);
    command.arg(format!("--endpoints={}", bench.server.address())).args(["snapshot", "save"]).arg(file);
    let (took, memory) = tool_run(command).await?;
    let size = fs::metadata(file).with_context(|| format!("looking at {}", file.display()))?.len();
    seconds(bench, "snapshot: save of all keys", took, Some(format!("{:.0} MB", size as f64 / 1e6)));
    bytes(bench, "snapshot: memory of the tool that saves", memory);
    bytes(bench, "snapshot: memory of the server meanwhile", proc::peak(server)?);
    Ok(())
}

async fn restore(bench: &mut Bench<'_>, file: &Path) -> Result<Duration> {
    bench.server.stop("TERM").await?;
    let data = bench.server.data_dir();
    fs::remove_dir_all(&data).with_context(|| format!("removing {}", data.display()))?;
    // From 3.6 on, restoring is no longer etcdctl's.
    let mut command = Command::new(tool(bench, &["etcd-rs-ctl", "etcdutl", "etcdctl"])?);
    command.args(["snapshot", "restore"]).arg(file).args(bench.server.restore_flags());
    let (took, memory) = tool_run(command).await?;
    seconds(bench, "snapshot: restore of all keys", took, None);
    bytes(bench, "snapshot: memory of the tool that restores", memory);
    Ok(took)
}

/// The first of these programs that lies beside the server.
fn tool(bench: &Bench<'_>, names: &[&str]) -> Result<std::path::PathBuf> {
    let programs = bench.server.programs();
    let found = names.iter().map(|name| programs.join(name)).find(|path| path.exists());
    found.with_context(|| format!("none of {} in {}", names.join(", "), programs.display()))
}

/// Runs a tool to its end; tells how long it took and the most memory it was seen to hold.
pub(super) async fn tool_run(mut command: Command) -> Result<(Duration, u64)> {
    command.env("ETCDCTL_API", "3").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let begun = now();
    let mut child = command.spawn().with_context(|| format!("starting {command:?}"))?;
    let mut memory = 0;
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        // It may end between the two questions; what was seen before counts then.
        memory = proc::peak(child.id()).unwrap_or(memory);
        tokio::time::sleep(POLL).await;
    };
    let took = begun.elapsed();
    ensure!(status.success(), "{command:?}: {status}");
    Ok((took, memory))
}

pub(super) fn seconds(bench: &Bench<'_>, name: &str, took: Duration, note: Option<String>) {
    bench.add(name, Unit::Seconds, Figure { value: took.as_secs_f64(), note, ..Figure::default() });
}

#[expect(clippy::cast_precision_loss, reason = "memory is not counted to the byte")]
pub(super) fn bytes(bench: &Bench<'_>, name: &str, value: u64) {
    bench.add(name, Unit::Bytes, Figure { value: value as f64, ..Figure::default() });
}
