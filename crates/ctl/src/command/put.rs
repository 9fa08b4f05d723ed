//! `put`.

use std::io::Read;

use client::{LeaseId, Put};

use super::{Command, Invocation};
use crate::failure::{Failure, Result};
use crate::flags::{Flag, Parsed};
use crate::go;
use crate::printer::Answer;

pub(super) static COMMAND: Command = Command {
    name: "put",
    usage: "[options] <key> <value> (<value> can also be given from stdin)",
    short: "Sets the value of a key",
    long: "Sets the value of a key.\n\
           \n\
           A value that begins with '-' would be read as a flag. Write it after '--':\n\
           \n\
           $ put <key> -- <value>\n\
           $ put -- <key> <value>\n\
           \n\
           Without <value> and '--ignore-value', the value is read from stdin:\n\
           \n\
           $ cat file | put <key>\n\
           \n\
           This stores the whole file, with its last newline.",
    flags: &[
        Flag::bool("ignore-lease", "keep the current lease of the key"),
        Flag::bool("ignore-value", "keep the current value of the key"),
        Flag::string("lease", "0", "ID of the lease to attach to the key, in hexadecimal"),
        Flag::bool("prev-kv", "print the previous value of the key"),
    ],
    action: run!(run),
};

async fn run(invocation: Invocation) -> Result {
    let request = request(&invocation.parsed, read_stdin)?;
    let (session, client) = invocation.connect().await?;
    let response = session.within(request.on(&client)).await?;
    session.print(&Answer::Put(&response))
}

/// Reads all of stdin; returns nothing on an error.
fn read_stdin() -> Vec<u8> {
    let mut bytes = Vec::new();
    match std::io::stdin().lock().read_to_end(&mut bytes) {
        Ok(_) => bytes,
        Err(_) => Vec::new(),
    }
}

/// Builds the request of a `put` command, which may be part of a transaction. Calls `stdin` for the value if
/// it is not an argument.
pub(super) fn request(parsed: &Parsed, stdin: impl FnOnce() -> Vec<u8>) -> Result<Put> {
    let missing = || Failure::bad_args("put command needs 1 argument and input from stdin or 2 arguments");
    let key = parsed.positionals.first().ok_or_else(missing)?;
    // etcdctl ignores further arguments, and so stores only the first word of an unquoted value.
    if parsed.positionals.len() > 2 {
        return Err(Failure::bad_args("put command takes at most 2 arguments; quote a value with blanks"));
    }
    let argument = parsed.positionals.get(1);
    let value = match (parsed.on("ignore-value"), argument) {
        (true, Some(_)) => {
            return Err(Failure::bad_args("put command needs only 1 argument when 'ignore-value' is set"));
        }
        (true, None) => Vec::new(),
        (false, Some(value)) => value.clone(),
        (false, None) => Some(stdin()).filter(|value| !value.is_empty()).ok_or_else(missing)?,
    };
    let lease = go::parse_int(parsed.get("lease").unwrap_or("0"), 16)
        .map_err(|why| Failure::bad_args(format!("bad lease ID ({why}), expecting ID in Hex")))?;
    let mut put = Put::new(key.clone(), value).lease(LeaseId::new(lease));
    if parsed.on("prev-kv") {
        put = put.prev_kv();
    }
    if parsed.on("ignore-value") {
        put = put.ignore_value();
    }
    if parsed.on("ignore-lease") {
        put = put.ignore_lease();
    }
    Ok(put)
}
