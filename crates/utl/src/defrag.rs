//! `defrag`: frees the disk space of deleted records in the data directory of a stopped member.
//!
//! etcd's file never shrinks, so it is rewritten. The state of etcd-rs is compacted in place; a running
//! member does that in the background, and at once on `etcd-rs-ctl defrag`.

use std::path::Path;
use std::time::Duration;

use backend::{Backend as _, Table};
use ctl::command::{Command, Invocation};
use ctl::failure::{Failure, Result};
use ctl::flags::Flag;
use ctl::printer::si;

use super::data_dir::{DataDir, open_state};
use super::database::{self, Access};
use super::{log, required, rewrite};

pub(crate) static COMMAND: Command = Command {
    name: "defrag",
    usage: "",
    short: "Defragments the data directory of a stopped member to free disk space",
    long: "The directory is of etcd-rs or of etcd 3. For etcd 3 this writes a new database file, which needs disk space for all\n\
           its records, and then replaces the old file.\n\
           For a running member, use `etcd-rs-ctl defrag`.",
    flags: &[Flag::string("data-dir", "", "data directory of the member (required)")],
    action: ctl::run!(run),
};

async fn run(invocation: Invocation) -> Result {
    required::flags(&invocation, &["data-dir"])?;
    let (_, parsed) = invocation.session()?;
    let named = parsed.get("data-dir").unwrap_or_default();
    defragment(Path::new(named), database::lock_timeout(&parsed)).await.map_err(|failure| {
        let why = failure.message.unwrap_or_default();
        Failure { message: Some(format!("Failed to defragment etcd data[{named}] ({why})")), ..failure }
    })
}

async fn defragment(data_dir: &Path, lock_timeout: Option<Duration>) -> Result {
    match DataDir::find(data_dir)? {
        DataDir::Etcd(file) => {
            let old = database::open(&file, Access::Replace, lock_timeout).await?;
            let before = file.metadata().map_err(Failure::error)?.len();
            log_begin(&file, before);
            let after = rewrite::rewrite(&file, &old, None).map_err(Failure::error)?;
            log_end(&file, before, after);
        }
        DataDir::Own(state) => {
            let backend = open_state(&state, lock_timeout).await?;
            let before = backend.size().map_err(Failure::error)?.total_bytes;
            log_begin(&state, before);
            for table in Table::ALL {
                backend.compact(table).map_err(Failure::error)?;
            }
            log_end(&state, before, backend.size().map_err(Failure::error)?.total_bytes);
        }
    }
    Ok(())
}

fn log_begin(path: &Path, bytes: u64) {
    let path = path.display().to_string();
    let fields = [
        ("path", path.as_str().into()),
        ("current-db-size-bytes", bytes.into()),
        ("current-db-size", si(bytes).as_str().into()),
    ];
    log::info("defrag", "defragmenting", &fields);
}

/// Logs the end of the work. Scripts wait for this line.
fn log_end(path: &Path, before: u64, after: u64) {
    let path = path.display().to_string();
    let fields = [
        ("path", path.as_str().into()),
        ("current-db-size-bytes-diff", after.cast_signed().wrapping_sub(before.cast_signed()).into()),
        ("current-db-size-bytes", after.into()),
        ("current-db-size", si(after).as_str().into()),
    ];
    log::info("defrag", "finished defragmenting directory", &fields);
}
