//! `backup`: continuous backup to a directory or an object store. The crate `backup` does the work.

mod command_line;
mod export;
mod flags;
mod keys;
mod list;
mod metrics;
mod point;
mod restore_keys;
mod run;

use std::path::PathBuf;
use std::pin::pin;

use backup::{Backup, Keys, Point, Store, times};
use serde_json::{Value, json};

use super::{Action, Command, Invocation, Session};
use crate::failure::{Failure, Result};
use crate::files::ScratchDir;
use crate::flags::Parsed;
use crate::printer::{Format, si};
use crate::progress::{self, Progress};
use crate::signals::Signals;

pub(super) static COMMAND: Command = Command::new(
    "backup",
    "<subcommand>",
    "Manages continuous backups and point-in-time restores (PITR)",
    Action::Parent(&[
        &export::EXPORT,
        &list::LIST,
        &keys::NEW_KEY,
        &restore_keys::COMMAND,
        &run::RUN,
        &list::VERIFY,
    ]),
)
.long(
    "A location is a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or\n\
     az://CONTAINER/PREFIX. The variables AWS_*, GOOGLE_* and AZURE_* give the\n\
     credentials, and AWS_ENDPOINT_URL the address of another S3 server.\n\
     The cluster is an etcd-rs, or an etcd from 3.4 on.",
);

impl From<backup::Error> for Failure {
    fn from(error: backup::Error) -> Self {
        Self::error(error)
    }
}

/// Checks the number of arguments and the output format, and takes the global flags.
fn begin(invocation: Invocation, arguments: usize) -> Result<(Session, Parsed)> {
    let command = invocation.path[invocation.path.len() - 1];
    if invocation.args().len() != arguments {
        let usage = command.usage.trim_start_matches("[options] ");
        return Err(Failure::bad_args(format!("backup {} expects the arguments {usage}", command.name)));
    }
    let (session, parsed) = invocation.session()?;
    if !matches!(session.format(), Format::Simple | Format::Json) {
        return Err(Failure::bad_feature("backup supports only the output formats simple and json"));
    }
    Ok((session, parsed))
}

/// The location in the first argument.
fn location(parsed: &Parsed) -> Result<&str> {
    std::str::from_utf8(&parsed.positionals[0])
        .map_err(|_| Failure::bad_args("the location is not valid UTF-8"))
}

fn keys(parsed: &Parsed) -> Result<Keys> {
    match parsed.get("key-file") {
        // An unset variable in a script must not turn the encryption off.
        Some("") => Err(Failure::bad_args("--key-file is empty")),
        Some(path) => Ok(Keys::read(path.as_ref())?),
        None => Ok(Keys::none()),
    }
}

/// The directory of `--temp-dir`.
fn temp_dir(parsed: &Parsed, default: PathBuf) -> PathBuf {
    parsed.get("temp-dir").map_or(default, PathBuf::from)
}

/// A temporary directory of this command. It has plain data, and is deleted even if a signal ends the command while a
/// thread still works there.
fn scratch_dir(parsed: &Parsed, default_temp_dir: PathBuf) -> Result<ScratchDir> {
    let parent = temp_dir(parsed, default_temp_dir);
    ScratchDir::create(&parent).map_err(|error| {
        Failure::error(format!(
            "cannot create a temporary directory in {}: {}",
            parent.display(),
            error.kind()
        ))
    })
}

/// Opens the backup to read it, with a [`scratch_dir`].
fn open(parsed: &Parsed, default_temp_dir: PathBuf) -> Result<(ScratchDir, Backup)> {
    let keys = keys(parsed)?;
    let store = Store::open(location(parsed)?)?;
    let directory = scratch_dir(parsed, default_temp_dir)?;
    let backup = Backup::new(store, keys, directory.path().to_owned());
    Ok((directory, backup))
}

/// Runs a long call with a progress line. A signal ends it.
async fn with_progress<T>(
    backup: &Backup,
    signals: &mut Signals,
    call: impl Future<Output = backup::Result<T>>,
) -> Result<T> {
    let mut call = pin!(call);
    let mut shown = Progress::logged("reading the backup");
    let result = loop {
        tokio::select! {
            result = &mut call => break result.map_err(Failure::from),
            () = signals.next() => break Err(Failure::interrupted("interrupted")),
            () = shown.tick() => {
                let step = backup.step();
                shown.show((step.total > 0).then(|| progress::part(step.done, step.total)), || match step.total {
                    0 => step.what.to_owned(),
                    total => format!("{}, {}", step.what, si(total)),
                });
            }
        }
    };
    shown.hide();
    result
}

fn point_json(point: &Point) -> Value {
    json!({ "chain": point.chain.to_string(), "revision": point.revision, "time": times::format(point.time) })
}

/// A number with its noun.
fn counted(count: impl ToString, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}
