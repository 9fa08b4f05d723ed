//! Writes directories of `Db` and `Replica` for `scripts/record-data`, and then kills itself: `library_data DIR`.

#[path = "../tests/ctl/released/libraries.rs"]
#[expect(dead_code, reason = "the tests use the other half")]
mod libraries;

use std::path::PathBuf;

use rustix::process::{Signal, getpid, kill_process};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let dir = PathBuf::from(std::env::args_os().nth(1).expect("the argument is a directory"));
    libraries::write_db(&dir.join("db-stopped")).await?.close().await?;
    libraries::write_replica(&dir.join("replica-stopped")).await?.shutdown().await?;
    let _replica = libraries::write_replica(&dir.join("replica-killed")).await?;
    let _db = libraries::write_db(&dir.join("db-killed")).await?;
    Ok(kill_process(getpid(), Signal::KILL)?)
}
