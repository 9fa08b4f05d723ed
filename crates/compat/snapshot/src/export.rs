//! Writes the tables at one moment as an etcd database file.

use std::collections::BTreeMap;
use std::io::{self, Write};

use backend::{ReadTx, Table};
use boltdb::{Shape, Writer};
use mvcc::{Export, Revision};

use crate::buckets::{
    ALARM, AUTH, AUTH_ROLES, AUTH_USERS, CLUSTER, FINISHED_COMPACT_REV, KEY, LEASE, MEMBERS, MEMBERS_REMOVED,
    META, PREFIX_QUOTAS, SCHEDULED_COMPACT_REV,
};
use crate::{Error, HashingSink, Result, key_bucket};

/// The version of etcd's storage format that is written. etcd 3.4 panics on a higher one, and 3.6 and 3.7 raise this one.
pub const STORAGE_VERSION: &str = "3.5.0";

/// The records of a small bucket, which must be written in order.
pub type SortedRecords = BTreeMap<Vec<u8>, Vec<u8>>;

/// What only a cluster has, in etcd's encoding. The default suits a store without a cluster.
#[derive(Debug, Default)]
pub struct ClusterRecords {
    /// The active alarms.
    pub alarms: SortedRecords,
    /// The members.
    pub members: SortedRecords,
    /// The removed members.
    pub removed: SortedRecords,
    /// The quotas by prefix.
    pub quotas: SortedRecords,
    /// The IDs of the voters.
    pub voters: Vec<u64>,
    /// The IDs of the learners.
    pub learners: Vec<u64>,
    /// The index of the last applied entry.
    pub index: u64,
    /// The term of the last applied entry.
    pub term: u64,
}

/// A complete database file.
#[derive(Debug)]
pub struct Written<W> {
    /// The destination.
    pub sink: W,
    /// The layout of the file.
    pub shape: Shape,
    /// The revision that a restore of the file has.
    pub revision: i64,
}

/// Writes a whole snapshot with its hash, and returns its revision.
///
/// The first pages depend on all others, so a first pass measures the file, usually without reading the values of the keys.
/// `check_cancelled` can end that pass with an error. `open` then gets the length without the hash, and returns the sink.
pub fn write_with_hash<W: Write>(
    view: &dyn ReadTx,
    cluster: &ClusterRecords,
    check_cancelled: &dyn Fn() -> io::Result<()>,
    open: impl FnOnce(u64) -> io::Result<W>,
) -> Result<i64> {
    let shape = measure(view, cluster, check_cancelled)?;
    let sink = HashingSink::new(open(shape.len_bytes()).map_err(boltdb::Error::Io)?);
    let written = write(view, cluster, Writer::with_shape(sink, shape)?)?;
    written.sink.finish().map_err(boltdb::Error::Io)?;
    Ok(written.revision)
}

/// Writes a whole snapshot with its hash, which reads the values twice. The file has about the size that the data keeps in
/// etcd. The file of [`write_with_hash`] is denser, and etcd's first compaction or defragmentation can double it.
pub fn write_for_etcd(view: &dyn ReadTx, cluster: &ClusterRecords, sink: impl Write) -> Result<()> {
    let shape = write(view, cluster, Writer::measure().small_leaves())?.shape;
    let written = write(view, cluster, Writer::with_shape(HashingSink::new(sink), shape)?.small_leaves())?;
    written.sink.finish().map_err(boltdb::Error::Io)?;
    Ok(())
}

/// Finds a shape that has room for all that [`write()`] writes.
fn measure(
    view: &dyn ReadTx,
    cluster: &ClusterRecords,
    check_cancelled: &dyn Fn() -> io::Result<()>,
) -> Result<Shape> {
    let mut size = key_bucket::measure(view, check_cancelled)?;
    // The empty record of a raised revision may follow.
    size.add(Revision::default().etcd_key().len(), 0);
    let mut writer = Writer::measure();
    before_keys(&mut writer, view, cluster)?;
    writer.reserve(KEY, &size)?;
    after_keys(&mut writer, view, cluster, &Export::new(view)?)?;
    Ok(writer.finish()?.1)
}

/// Writes all of etcd's buckets. The memory does not depend on the number of keys.
pub fn write<W: Write>(
    view: &dyn ReadTx,
    cluster: &ClusterRecords,
    mut writer: Writer<W>,
) -> Result<Written<W>> {
    before_keys(&mut writer, view, cluster)?;
    writer.bucket(KEY)?;
    let mut export = Export::new(view)?;
    let mut reached = export.finished;
    while let Some((key, value)) = export.next_record()? {
        reached = reached.max(key.first_chunk().map_or(0, |main| i64::from_be_bytes(*main)));
        writer.put(key, value)?;
    }
    // etcd takes its revision from the last record or the last finished compaction. So a raised revision needs
    // the empty record that etcd's `--bump-revision` writes.
    if export.revision() > reached.max(1) {
        writer.put(&Revision::new(export.revision(), 0).etcd_key(), &[])?;
    }
    after_keys(&mut writer, view, cluster, &export)?;
    let (sink, shape) = writer.finish()?;
    Ok(Written { sink, shape, revision: reached.max(export.revision()) })
}

fn before_keys<W: Write>(writer: &mut Writer<W>, view: &dyn ReadTx, cluster: &ClusterRecords) -> Result<()> {
    sorted(writer, ALARM, &cluster.alarms)?;
    sorted(writer, AUTH, &auth(view)?)?;
    copied(writer, AUTH_ROLES, view, Table::AuthRoles)?;
    copied(writer, AUTH_USERS, view, Table::AuthUsers)?;
    Ok(writer.bucket(CLUSTER)?)
}

fn after_keys<W: Write>(
    writer: &mut Writer<W>,
    view: &dyn ReadTx,
    cluster: &ClusterRecords,
    export: &Export<'_>,
) -> Result<()> {
    leases(writer, view)?;
    sorted(writer, MEMBERS, &cluster.members)?;
    sorted(writer, MEMBERS_REMOVED, &cluster.removed)?;
    sorted(writer, META, &meta(cluster, export))?;
    if !cluster.quotas.is_empty() {
        sorted(writer, PREFIX_QUOTAS, &cluster.quotas)?;
    }
    Ok(())
}

fn sorted<W: Write>(writer: &mut Writer<W>, bucket: &[u8], records: &SortedRecords) -> Result<()> {
    writer.bucket(bucket)?;
    for (key, value) in records {
        writer.put(key, value)?;
    }
    Ok(())
}

/// Writes the leases without their checkpoints. A renewal may follow the snapshot, and by default etcd never clears a
/// checkpoint: each renewal there would promise the full TTL and give only the remaining time.
fn leases<W: Write>(writer: &mut Writer<W>, view: &dyn ReadTx) -> Result<()> {
    writer.bucket(LEASE)?;
    each_in_table(view, Table::Lease, |key, value| {
        let lease = lease::without_checkpoint(value)
            .map_err(|error| Error::Invalid(format!("the record of a lease is damaged: {error}")))?;
        Ok(writer.put(key, &lease)?)
    })
}

/// Copies a table whose records have etcd's format.
fn copied<W: Write>(writer: &mut Writer<W>, bucket: &[u8], view: &dyn ReadTx, table: Table) -> Result<()> {
    writer.bucket(bucket)?;
    each_in_table(view, table, |key, value| {
        // Only the names of users and roles vary in length. Earlier versions did not limit them.
        if key.len() > boltdb::KEY_BYTES_MAX {
            let kind = if table == Table::AuthRoles { "role" } else { "user" };
            return Err(Error::Invalid(format!(
                "the name of the {kind} {:?}... has {} bytes, and a snapshot allows {}; replace the {kind} by one with a \
                 shorter name",
                String::from_utf8_lossy(&key[..32]),
                key.len(),
                boltdb::KEY_BYTES_MAX
            )));
        }
        Ok(writer.put(key, value)?)
    })
}

/// Visits the records of a table.
pub fn each_in_table(
    view: &dyn ReadTx,
    table: Table,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<()>,
) -> Result<()> {
    let mut records = view.scan(table, &[], None)?;
    while let Some((key, value)) = records.next()? {
        visit(key, value)?;
    }
    Ok(())
}

/// etcd also records the auth revision of a store without users, which is 1.
fn auth(view: &dyn ReadTx) -> Result<SortedRecords> {
    let mut records = SortedRecords::from([(b"authRevision".to_vec(), 1_u64.to_be_bytes().to_vec())]);
    each_in_table(view, Table::Auth, |key, value| {
        records.insert(key.to_vec(), value.to_vec());
        Ok(())
    })?;
    Ok(records)
}

fn meta(cluster: &ClusterRecords, export: &Export<'_>) -> SortedRecords {
    let mut meta = SortedRecords::from([
        (b"consistent_index".to_vec(), cluster.index.to_be_bytes().to_vec()),
        (b"term".to_vec(), cluster.term.to_be_bytes().to_vec()),
        (b"confState".to_vec(), conf_state(&cluster.voters, &cluster.learners).into_bytes()),
        (b"storageVersion".to_vec(), STORAGE_VERSION.as_bytes().to_vec()),
    ]);
    let compactions = [(SCHEDULED_COMPACT_REV, export.scheduled), (FINISHED_COMPACT_REV, export.finished)];
    for (key, revision) in compactions.into_iter().filter(|(_, revision)| *revision >= 0) {
        meta.insert(key.to_vec(), Revision::new(revision, 0).etcd_key().to_vec());
    }
    meta
}

/// The voters and learners in the JSON format of etcd's raft.
fn conf_state(voters: &[u64], learners: &[u64]) -> String {
    let ids = |ids: &[u64]| ids.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
    let list = |name: &str, ids: String| match ids.as_str() {
        "" => String::new(),
        ids => format!("\"{name}\":[{ids}],"),
    };
    format!("{{{}{}\"auto_leave\":false}}", list("voters", ids(voters)), list("learners", ids(learners)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_and_learners_have_etcds_json_format() {
        assert_eq!(conf_state(&[], &[]), r#"{"auto_leave":false}"#);
        assert_eq!(
            conf_state(&[1, u64::MAX], &[2]),
            r#"{"voters":[1,18446744073709551615],"learners":[2],"auto_leave":false}"#
        );
    }
}
