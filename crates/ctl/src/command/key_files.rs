//! `export` and `import`: keys as a JSON file, or as a directory with a file for each key.

mod apply;
mod directory;
mod export;
mod import;
pub(super) mod json;
mod plan;
mod spool;
mod utf8_reader;

use std::io;
use std::path::Path;

use api::mvccpb::KeyValue;
use client::{Client, Pages};

pub(super) use export::COMMAND as EXPORT;
pub(super) use import::COMMAND as IMPORT;

use super::Session;
use crate::failure::{Failure, Result};
use crate::go;

/// A key with its value, as a file has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FileEntry {
    pub(super) key: Vec<u8>,
    /// `None` if the key had a lease.
    pub(super) value: Option<Vec<u8>>,
}

fn keys(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}

fn file_error(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::error(format!("{}: {}", path.display(), go::os_error(&error)))
}

async fn next_page(session: &Session, client: &Client, pages: &mut Pages) -> Result<Option<Vec<KeyValue>>> {
    let page = session.while_responding(client, "reading", pages.next()).await.map_err(read_error)?;
    Ok(page.map(|page| page.kvs))
}

/// The failure of a read at a fixed revision.
fn read_error(error: client::Error) -> Failure {
    if error.is(api::status::COMPACTED) {
        return Failure::error(
            "a compaction has removed the revision that was being read; run the command again",
        );
    }
    error.into()
}
