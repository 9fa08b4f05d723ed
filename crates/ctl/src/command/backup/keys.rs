//! `backup new-key`: creates a key file, or puts a new key in front of its keys.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown};

use backup::Keys;
use serde_json::json;

use crate::command::{Command, Invocation, say};
use crate::failure::{Failure, Result};
use crate::files::{self, PartFile};
use crate::go;
use crate::printer::Format;

pub(super) static NEW_KEY: Command =
    Command::new("new-key", "<key file>", "Creates a key file, or adds a new key to it", run!(new_key)).long(
        "The new key becomes the first of the file, which encrypts from the next start of\n\
         `backup run` on. The other keys stay, because older objects need them.\n\
         Keep a copy of the file elsewhere: a backup cannot be read without it.",
    );

async fn new_key(invocation: Invocation) -> Result {
    let (session, parsed) = super::begin(invocation, 1)?;
    let given = files::output_path(&parsed.positionals[0])?;
    let name = go::printable(&parsed.positionals[0]);
    let path = fs::canonicalize(&given).unwrap_or(given);
    let failed = |error: std::io::Error| Failure::error(format!("{name}: {}", go::os_error(&error)));
    let part = PartFile::create(&path).await?;
    let old = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        old => old.map_err(failed)?,
    };
    if !old.is_empty() {
        Keys::read(&path)?;
    }
    // The user of `backup run` must still be able to read the file.
    if let Ok(metadata) = fs::metadata(&path) {
        fchown(part.file(), Some(metadata.uid()), Some(metadata.gid())).map_err(failed)?;
        part.file().set_permissions(metadata.permissions()).map_err(failed)?;
    }
    let text = (Keys::new_line() + &tls::key_text(&old)).into_bytes();
    let ids = Keys::parse(&text)?.ids();
    part.file().write_all(&text).map_err(failed)?;
    part.finish()?;
    let id = format!("{:016x}", ids[0]);
    say(match (session.format(), ids.len()) {
        (Format::Json, keys) => json!({ "id": id, "keys": keys }).to_string(),
        (_, 1) => format!("Created {name} with the key {id}. Keep a copy elsewhere."),
        (_, keys) => format!(
            "Added the key {id} to {name}, which has {keys} keys. Update its copies, and restart `backup run`."
        ),
    })
}
