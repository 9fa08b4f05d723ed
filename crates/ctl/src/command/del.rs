//! `del`.

use std::time::Duration;

use client::Delete;

use super::{Command, Invocation, get};
use crate::failure::{Failure, Result};
use crate::flags::{Flag, Parsed};
use crate::go::quote;
use crate::output::err_line;
use crate::printer::Answer;

/// The time in which the user can cancel the deletion of a range.
const GRACE: Duration = Duration::from_secs(2);

pub(super) static COMMAND: Command = Command::new(
    "del",
    "[options] <key> [range_end]",
    "Removes a key or a range of keys [key, range_end)",
    run!(run),
)
.flags(&[
    Flag::bool("from-key", "delete all keys from <key> to the end"),
    Flag::bool("prefix", "delete all keys with the prefix <key>"),
    Flag::bool("prev-kv", "print the deleted keys and values"),
    Flag::bool("range", "delete the range without the 2-second delay"),
]);

async fn run(invocation: Invocation) -> Result {
    let request = request(&invocation.parsed)?;
    give_grace(&invocation.parsed).await;
    let (session, client) = invocation.connect().await?;
    let response = session.within(request.on(&client)).await?;
    session.print(&Answer::Delete(&response))
}

/// Builds the request of a `del` command, which may be part of a transaction.
pub(super) fn request(parsed: &Parsed) -> Result<Delete> {
    let (key, range_end) = match parsed.positionals.as_slice() {
        [key] => (key, None),
        [key, range_end] => (key, Some(range_end)),
        _ => {
            return Err(Failure::bad_args(
                "del command needs one argument as key and an optional argument as range_end",
            ));
        }
    };
    let prefix = parsed.on("prefix");
    let from_key = parsed.on("from-key");
    get::exclude(prefix && from_key, "--prefix", "--from-key")?;
    let mut delete = Delete::new(key.clone());
    if let Some(end) = range_end {
        if prefix || from_key {
            return Err(Failure::bad_args(
                "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
            ));
        }
        delete = delete.range_end(end.clone());
    }
    if prefix {
        delete = delete.prefix();
    }
    if from_key {
        delete = delete.from_key();
    }
    if parsed.on("prev-kv") {
        delete = delete.prev_kv();
    }
    Ok(delete)
}

/// Warns and waits before a range is deleted, unless `--range` is given: `del a b` is easily mistaken for
/// deleting two keys.
pub(super) async fn give_grace(parsed: &Parsed) {
    if let [key, range_end] = parsed.positionals.as_slice()
        && !parsed.on("range")
    {
        err_line(format!(
            "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds \
             to cancel. You can provide `--range` flag to avoid the delay.",
            quote(key),
            quote(range_end)
        ));
        tokio::time::sleep(GRACE).await;
    }
}
