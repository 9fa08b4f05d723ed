//! Reads etcd's database file into the tables of a member.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use api::etcdserverpb::{AlarmMember, AlarmType};
use backend::{Backend, DiskBackend, MemBackend, Table, WriteTx};
use boltdb::{Reader, Record};
use mvcc::{Import, Imported};
use prost::Message as _;
use snapshot::buckets::{ALARM, AUTH, AUTH_ROLES, AUTH_USERS, KEY, LEASE, PREFIX_QUOTAS};
use snapshot::compactions;
use state::alarms::{self, alarm_key};
use state::{Alarms, PrefixQuotas, prefix_quotas};

use crate::error::{Error, Result};
use crate::selection::Selection;

/// The size at which a batch is committed.
const BATCH_BYTES: usize = 4 << 20;

/// Creates the state of a member at `path` from a database, and checks that a member can open it. It is not
/// flushed yet. With `prefixes`, it has only their keys and leases.
pub(crate) fn create(
    path: &Path,
    reader: &Reader<File>,
    bump: Option<i64>,
    prefixes: &[Vec<u8>],
) -> Result<(Arc<DiskBackend>, Imported)> {
    let disk = Arc::new(DiskBackend::open(path, backend::Options::default())?);
    let imported = fill_selected(&*disk, reader, bump, Selection::new(prefixes))?;
    Ok((disk, imported))
}

/// Like [`create`], for an empty backend.
pub(crate) fn fill(backend: &dyn Backend, reader: &Reader<File>, bump: Option<i64>) -> Result<Imported> {
    fill_selected(backend, reader, bump, Selection::new(&[]))
}

fn fill_selected(
    backend: &dyn Backend,
    reader: &Reader<File>,
    bump: Option<i64>,
    mut selection: Selection<'_>,
) -> Result<Imported> {
    let (scheduled, finished) = compactions(reader)?;
    if !selection.is_everything() {
        each(reader, LEASE, |record| {
            selection.add_lease(record.key);
            Ok(())
        })?;
    }
    let mut import = Import::new(backend, scheduled, finished);
    each(reader, KEY, |record| {
        Ok(import.add_if(record.key, record.value, |key, lease| selection.keeps_record(key, lease))?)
    })?;
    selection.check_found()?;
    let imported = import.finish(bump)?;
    small_tables(reader, backend, &selection)?;
    Ok(imported)
}

/// Creates the tables of a snapshot at `path`, without members or a log, for a tool that changes them and
/// [writes a snapshot](crate::write_snapshot) again. The hash of the snapshot is not checked.
///
/// # Errors
/// The snapshot is damaged, or the tables cannot be written.
pub fn import_snapshot(path: &Path, reader: &Reader<File>) -> Result<Arc<DiskBackend>> {
    // The tool reads its tables in order, so a cache would not help.
    let options = backend::Options { cache_bytes: 8 << 20, write_buffer_bytes: 32 << 20 };
    let disk = Arc::new(DiskBackend::open(path, options)?);
    fill(&*disk, reader, None)?;
    Ok(disk)
}

/// Fails if [`create`] would refuse the database. The keys are imported in pieces, and each piece is dropped.
pub(crate) fn check(reader: &Reader<File>) -> Result<()> {
    let (scheduled, finished) = compactions(reader)?;
    let mut records = reader.bucket(KEY)?.ok_or(boltdb::Error::Invalid)?.cursor();
    let backend = MemBackend::new();
    let mut import = Import::new(&backend, scheduled, finished);
    while let Some(record) = records.next_record()? {
        import.check(record.key, record.value)?;
    }
    import.finish(None)?;
    small_tables(reader, &MemBackend::new(), &Selection::new(&[]))
}

/// Lets the NOSPACE alarms of the old cluster's `members` end when the new cluster has space. An alarm with
/// another id was raised by a client, and stays.
pub(crate) fn adopt_quota_alarms(backend: &dyn Backend, members: &BTreeSet<u64>) -> Result<()> {
    let mut tx = backend.begin();
    for alarm in Alarms::open(backend)?.list(AlarmType::Nospace) {
        if members.contains(&alarm.member_id) {
            alarms::import_quota_alarm(&mut tx, alarm.member_id);
        }
    }
    Ok(backend.commit(tx)?)
}

/// Imports users, leases, alarms and quotas, and checks that a member can load them.
fn small_tables(reader: &Reader<File>, backend: &dyn Backend, selection: &Selection<'_>) -> Result<()> {
    let mut tx = backend.begin();
    for (bucket, table) in [
        (AUTH, Table::Auth),
        (AUTH_ROLES, Table::AuthRoles),
        (AUTH_USERS, Table::AuthUsers),
        (LEASE, Table::Lease),
    ] {
        each(reader, bucket, |record| {
            if table != Table::Lease || selection.keeps_lease(record.key) {
                tx.put(table, record.key, record.value);
            }
            commit_if_large(backend, &mut tx)
        })?;
    }
    each(reader, ALARM, |record| {
        let alarm = AlarmMember::decode(record.key)
            .map_err(|error| Error::DataDir(format!("an alarm of the snapshot does not decode: {error}")))?;
        tx.put(Table::Alarm, &alarm_key(alarm.alarm, alarm.member_id), &[]);
        Ok(())
    })?;
    each(reader, PREFIX_QUOTAS, |record| {
        prefix_quotas::restore(&mut tx, record.key, record.value);
        Ok(())
    })?;
    backend.commit(tx)?;
    lease::Lessor::open(backend, lease::Options::default())?;
    auth::AuthStore::open(backend)?;
    Alarms::open(backend)?;
    PrefixQuotas::open(backend)?;
    Ok(())
}

fn commit_if_large(backend: &dyn Backend, tx: &mut WriteTx) -> Result<()> {
    if tx.len_bytes() >= BATCH_BYTES {
        backend.commit(std::mem::replace(tx, backend.begin()))?;
    }
    Ok(())
}

/// [`snapshot::each_in_bucket`] with the errors of this crate.
pub(crate) fn each(
    reader: &Reader<File>,
    bucket: &[u8],
    visit: impl FnMut(&Record<'_>) -> Result<()>,
) -> Result<()> {
    snapshot::each_in_bucket(reader, bucket, visit)
}
