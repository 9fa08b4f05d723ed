//! Rewrites a database file of etcd.
//!
//! ```text
//! member/snap/db  ──records──►  member/snap/db.tmp.utl  ──check, sync──►  renamed to db
//! ```
//!
//! The old file is unchanged until the rename. If the process crashes, etcd removes the temporary file when
//! it starts, and the next run overwrites it.
//!
//! An etcd that starts during the rewrite opens the old file and waits for its lock. After the rename that
//! file has no name, so etcd would lose all writes when it stops. Therefore the old file is invalidated: etcd
//! fails to open it, and finds the new file when it is started again.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::Path;

use boltdb::{Error, Reader, Result, Writer};

/// A record to change: its bucket, key and new value; `None` deletes it.
#[derive(Debug)]
pub(crate) struct Change<'a> {
    pub(crate) bucket: &'a [u8],
    pub(crate) key: &'a [u8],
    pub(crate) value: Option<&'a [u8]>,
}

/// Replaces the file at `path`. `old` must be open for writing and locked. The new file gets the same owner
/// and permissions. Returns its length in bytes.
pub(crate) fn rewrite(path: &Path, old: &Reader<File>, change: Option<&Change<'_>>) -> Result<u64> {
    let part = path.with_file_name("db.tmp.utl");
    let written = write(&part, old, change).and_then(|(file, len)| {
        durable::publish(&file, &part, path)?;
        invalidate(old)?;
        Ok(len)
    });
    if written.is_err() {
        drop(fs::remove_file(&part));
    }
    written
}

fn write(part: &Path, old: &Reader<File>, change: Option<&Change<'_>>) -> Result<(File, u64)> {
    let file =
        OpenOptions::new().read(true).write(true).create(true).truncate(true).mode(0o600).open(part)?;
    let sink = BufWriter::with_capacity(1 << 20, &file);
    let (sink, shape) = copy(old, Writer::with_page_size(sink, old.page_size())?, change)?;
    drop(sink);
    (&file).seek(SeekFrom::Start(0))?;
    shape.write_front(&mut &file)?;
    give_as(&file, old.source())?;
    let complaints = Reader::new(file.try_clone()?)?.check()?;
    match complaints.into_iter().next() {
        Some(complaint) => Err(io::Error::other(format!("the new file is corrupt: {complaint}")).into()),
        None => Ok((file, shape.len_bytes())),
    }
}

/// Gives a file the owner, group and permissions of the old one. Failing to change the group is an error only
/// if the group has permissions on the file.
fn give_as(file: &File, old: &File) -> io::Result<()> {
    let old = old.metadata()?;
    let failed = |error| io::Error::other(format!("cannot change the owner of the new file: {error}"));
    fchown(file, Some(old.uid()), None).map_err(failed)?;
    let given = fchown(file, None, Some(old.gid()));
    if old.mode() & 0o070 != 0 {
        given.map_err(failed)?;
    }
    file.set_permissions(old.permissions())
}

/// Overwrites both meta pages of the old file, if it has no name any more. Its length stays, because bbolt
/// would initialize an empty file as a new database.
fn invalidate(old: &Reader<File>) -> io::Result<()> {
    let file = old.source();
    if file.metadata()?.nlink() > 0 {
        return Ok(());
    }
    let page = vec![0; old.page_size() as usize];
    file.write_all_at(&page, 0)?;
    file.write_all_at(&page, page.len() as u64)
}

fn copy<W: io::Write>(
    old: &Reader<File>,
    mut writer: Writer<W>,
    change: Option<&Change<'_>>,
) -> Result<(W, boltdb::Shape)> {
    let root = old.root()?;
    let mut buckets = root.cursor();
    while let Some(named) = buckets.next_record()? {
        let bucket = root.bucket(named.key)?.ok_or(Error::Invalid)?;
        writer.bucket(named.key)?;
        let mut change = change.filter(|change| change.bucket == named.key);
        let mut records = bucket.cursor();
        while let Some(record) = records.next_record()? {
            if record.is_bucket {
                return Err(io::Error::other("nested buckets are not supported: etcd has none").into());
            }
            if let Some(due) = change.take_if(|change| change.key <= record.key) {
                if let Some(value) = due.value {
                    writer.put(due.key, value)?;
                }
                if due.key == record.key {
                    continue;
                }
            }
            writer.put(record.key, record.value)?;
        }
        if let Some((key, value)) = change.and_then(|change| Some((change.key, change.value?))) {
            writer.put(key, value)?;
        }
    }
    writer.finish()
}
