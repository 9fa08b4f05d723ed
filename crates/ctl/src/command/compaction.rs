//! `compaction`.

use super::{Command, Invocation, say};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::go;

pub(super) static COMMAND: Command = Command {
    name: "compaction",
    usage: "[options] <revision>",
    short: "Deletes the history before a revision",
    long: "Deletes the history before a revision. The current one is `now`.",
    flags: &[Flag::bool("physical", "wait until the old revisions are deleted from the disk")],
    action: run!(run),
};

async fn run(invocation: Invocation) -> Result {
    if invocation.args().len() != 1 {
        return Err(Failure::bad_args("compaction command needs 1 argument"));
    }
    let revision = match &*invocation.text(0) {
        "now" => None,
        revision => Some(go::parse_int(revision, 10).map_err(Failure::error)?),
    };
    let (session, parsed) = invocation.session()?;
    let client = session.connect().await?;
    let revision = match revision {
        Some(revision) => revision,
        None => session.within(client.status()).await?.header.map_or(0, |header| header.revision),
    };
    let compact = client.compact(revision);
    if parsed.on("physical") {
        session.while_responding(&client, "compacting", compact.physical()).await?;
    } else {
        session.within(compact).await?;
    }
    say(format!("compacted revision {revision}"))
}
