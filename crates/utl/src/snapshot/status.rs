//! `snapshot status`: checks every page and record of a snapshot file, and shows its contents.

use std::collections::HashSet;
use std::fs::File;

use boltdb::Reader;
use ctl::command::{Command, Invocation};
use ctl::failure::{Failure, Result};
use ctl::files;
use ctl::output::err_line;
use ctl::printer::{Answer, SnapshotStatus};
use ctl::progress::ElapsedTime;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_128;

use crate::database::{self, Access};
use crate::stopped::SnapshotFile;

pub(crate) static COMMAND: Command = Command::new(
    "status",
    "<filename>",
    "Checks a snapshot file, and shows its hash, revision and size",
    ctl::run!(run),
)
.long(
    "The command fails for a file that `snapshot restore` rejects. In place of the file it takes the data directory of a\n\
     stopped etcd-rs, which is not changed.\n\
     With --write-out=simple, prints: hash, revision, total keys, total size, storage version.",
);

async fn run(invocation: Invocation) -> Result {
    let [file] = invocation.args() else {
        return Err(Failure::bad_args("snapshot status requires exactly one argument"));
    };
    let path = files::path(file);
    let (session, parsed) = invocation.session()?;
    let lock_timeout = database::lock_timeout(&parsed);
    let snapshot = SnapshotFile::of(&path, lock_timeout).await?;
    let reader = database::open(&snapshot.path, Access::Read, lock_timeout).await?;
    let shown = ElapsedTime::show("checking");
    let status = status(&reader)?;
    let has_hash = datadir::verify_snapshot(&snapshot.path).map_err(Failure::error)?;
    drop(shown);
    if !has_hash {
        err_line(
            "Warning: the file has no hash, so changed values cannot be detected; restoring it requires --skip-hash-check",
        );
    }
    session.print(&Answer::SnapshotStatus(&status))
}

fn status(reader: &Reader<File>) -> Result<SnapshotStatus> {
    let complaints = reader.check().map_err(Failure::error)?;
    if !complaints.is_empty() {
        return Err(Failure::error(format!(
            "snapshot file integrity check failed. {} errors found.\n{}",
            complaints.len(),
            complaints.join("\n")
        )));
    }
    read(reader).map_err(Failure::error)
}

fn read(reader: &Reader<File>) -> boltdb::Result<SnapshotStatus> {
    let mut status = SnapshotStatus { total_size: reader.len_bytes(), ..SnapshotStatus::default() };
    let mut live = HashSet::new();
    let mut add = |bytes: &[u8]| status.hash = crc32c::crc32c_append(status.hash, bytes);
    let root = reader.root()?;
    let mut buckets = root.cursor();
    while let Some(named) = buckets.next_record()? {
        add(named.key);
        let Some(bucket) = root.bucket(named.key)? else { continue };
        let mut records = bucket.cursor();
        while let Some(record) = records.next_record()? {
            add(record.key);
            add(record.value);
            if named.key == b"key" {
                count(&mut live, record.key, record.value);
            }
        }
    }
    status.total_keys = live.len();
    if let Some(keys) = reader.bucket(b"key")? {
        let last = keys.last()?;
        let main = last.as_ref().and_then(|(key, _)| key.first_chunk());
        status.revision = main.map_or(0, |main| i64::from_be_bytes(*main));
    }
    if let Some(meta) = reader.bucket(b"meta")? {
        let version = meta.get(b"storageVersion")?.unwrap_or_default();
        status.version = String::from_utf8_lossy(&version).into_owned();
    }
    Ok(status)
}

/// A `KeyValue` whose value is not copied.
#[derive(prost::Message)]
struct KeyOnly {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

/// Updates the set of live keys: a put adds a key and a delete, marked by a suffix of its revision, removes
/// it. Keys are stored as 128-bit hashes; a collision is less likely than a disk error.
fn count(live: &mut HashSet<u128>, revision: &[u8], value: &[u8]) {
    // An empty record only raises the revision.
    let Some(kv) = KeyOnly::decode(value).ok().filter(|_| !value.is_empty()) else { return };
    if revision.len() == 18 {
        live.remove(&xxh3_128(&kv.key));
    } else {
        live.insert(xxh3_128(&kv.key));
    }
}
