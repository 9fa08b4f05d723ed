//! `bbolt`: inspects a database file, like the command line of bbolt.

mod bytes;

use std::fs::File;

use boltdb::{Bucket, Reader};
use ctl::command::{Action, Command, Invocation, say};
use ctl::failure::{Failure, Result};
use ctl::files;
use ctl::flags::Flag;

use super::database::{self, Access};

use bytes::BytesFormat;

pub(crate) static COMMAND: Command = Command::new(
    "bbolt",
    "<subcommand>",
    "Inspects a database file of etcd",
    Action::Parent(&[&BUCKETS, &CHECK, &GET, &INFO, &KEYS]),
)
.long("The file is a snapshot, or member/snap/db of a stopped etcd. It is not changed.");

static BUCKETS: Command =
    Command::new("buckets", "<filename>", "Lists the buckets of a database file", ctl::run!(buckets));

static CHECK: Command =
    Command::new("check", "<filename>", "Checks every page of a database file", ctl::run!(check))
        .long("Prints OK if the file is intact.");

static GET: Command =
    Command::new("get", "<filename> <bucket> <key>", "Prints the value of a key of a bucket", ctl::run!(get))
        .flags(&[
            Flag::string("format", "auto", bytes::HELP),
            Flag::string("parse-format", "ascii-encoded", "format of <key>: ascii-encoded or hex"),
        ]);

static INFO: Command =
    Command::new("info", "<filename>", "Prints the page size of a database file", ctl::run!(info));

static KEYS: Command =
    Command::new("keys", "<filename> <bucket>", "Lists the keys of a bucket", ctl::run!(keys))
        .flags(&[Flag::string("format", "auto", bytes::HELP)]);

/// Opens the file, and returns it with the arguments after its name.
async fn open<const N: usize>(
    invocation: &Invocation,
    wanted: [&str; N],
) -> Result<(Reader<File>, [Vec<u8>; N])> {
    let [file, rest @ ..] = invocation.args() else {
        return Err(Failure::bad_args("a file name is required"));
    };
    let rest: [Vec<u8>; N] =
        rest.to_vec().try_into().map_err(|given: Vec<_>| match wanted.get(given.len()) {
            Some(missing) => Failure::bad_args(format!("a {missing} is required")),
            None => Failure::bad_args("too many arguments"),
        })?;
    let lock_timeout = database::lock_timeout(&invocation.parsed);
    Ok((database::open(&files::path(file), Access::Read, lock_timeout).await?, rest))
}

fn bucket<'r>(reader: &'r Reader<File>, name: &[u8]) -> Result<Bucket<'r, File>> {
    let found = reader.bucket(name).map_err(Failure::error)?;
    found.ok_or_else(|| Failure::error(format!("bucket not found: {}", ctl::go::quote(name))))
}

async fn buckets(invocation: Invocation) -> Result {
    let (reader, []) = open(&invocation, []).await?;
    let root = reader.root().map_err(Failure::error)?;
    let mut buckets = root.cursor();
    while let Some(named) = buckets.next_record().map_err(Failure::error)? {
        say(named.key)?;
    }
    Ok(())
}

async fn check(invocation: Invocation) -> Result {
    let (reader, []) = open(&invocation, []).await?;
    let complaints = reader.check().map_err(Failure::error)?;
    if complaints.is_empty() {
        return say("OK");
    }
    complaints.iter().try_for_each(say)?;
    say(format!("{} errors found", complaints.len()))?;
    Err(Failure::error("the database is damaged"))
}

async fn get(invocation: Invocation) -> Result {
    let format = BytesFormat::of(&invocation.parsed)?;
    let (reader, [name, key]) = open(&invocation, ["bucket", "key"]).await?;
    let key = match invocation.parsed.get("parse-format") {
        None | Some("ascii-encoded") => key,
        Some("hex") => {
            bytes::from_hex(&key).ok_or_else(|| Failure::bad_args("the key is not hexadecimal"))?
        }
        Some(other) => {
            return Err(Failure::bad_args(format!(
                "unknown parse format {} (one of ascii-encoded, hex)",
                ctl::go::quote(other.as_bytes())
            )));
        }
    };
    let value = bucket(&reader, &name)?.get(&key).map_err(Failure::error)?;
    let value = value.ok_or_else(|| Failure::error(format!("key not found: {}", ctl::go::quote(&key))))?;
    say(format.show(&value))
}

async fn info(invocation: Invocation) -> Result {
    let (reader, []) = open(&invocation, []).await?;
    say(format!("Page Size: {}", reader.page_size()))
}

async fn keys(invocation: Invocation) -> Result {
    let format = BytesFormat::of(&invocation.parsed)?;
    let (reader, [name]) = open(&invocation, ["bucket"]).await?;
    let bucket = bucket(&reader, &name)?;
    let mut records = bucket.cursor();
    while let Some(record) = records.next_record().map_err(Failure::error)? {
        say(format.show(record.key))?;
    }
    Ok(())
}
