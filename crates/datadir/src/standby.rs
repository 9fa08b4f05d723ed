//! What a standby takes from a snapshot of its source: the state of its first member, and later the users and
//! the revisions that it has missed.

mod gap;
mod outdated;

use std::fs::{self, File};
use std::path::Path;

use api::etcdserverpb::{AlarmMember, AlarmType};
use api::internal::standby_users::Record;
use api::internal::{StandbyRecord, StandbyUsers};
use backend::{Backend, DiskBackend, Table};
use boltdb::Reader;
use prost::Message as _;
use snapshot::buckets::{ALARM, AUTH, AUTH_ROLES, AUTH_USERS};
use state::Standby;

pub use self::gap::{GapError, gap};
pub use self::outdated::OutdatedKeys;
use crate::error::{Error, Result};
use crate::{Founder, import};

/// Creates the state of the first member of a standby in the directory `state`, completely or not at all.
///
/// # Errors
/// As [`fill`].
pub fn create(state: &Path, snapshot: File, founder: &Founder, record: &StandbyRecord) -> Result<()> {
    let part = state.with_extension("part");
    // An earlier start may have been interrupted.
    drop(fs::remove_dir_all(&part));
    let filled = fill(&DiskBackend::open(&part, backend::Options::default())?, snapshot, founder, record);
    filled.inspect_err(|_| drop(fs::remove_dir_all(&part)))?;
    let place = || durable::publish(&File::open(&part)?, &part, state);
    place().map_err(Error::io(format!("rename to {}", state.display())))
}

/// Writes the state of the first member of a standby to an empty backend. The alarms of the source are left out.
///
/// # Errors
/// The snapshot is damaged or from a fenced source, or the backend failed.
pub fn fill(backend: &dyn Backend, snapshot: File, founder: &Founder, record: &StandbyRecord) -> Result<()> {
    let reader = Reader::new(snapshot)?;
    import::each(&reader, ALARM, |alarm| match AlarmMember::decode(alarm.key) {
        Ok(alarm) if alarm.alarm() == AlarmType::Corrupt => Err(Error::DataDir(
            "the source has the alarm CORRUPT: it is damaged, or one of its standbys was promoted. Give \
             --standby-of the cluster that takes writes"
                .to_owned(),
        )),
        _ => Ok(()),
    })?;
    let imported = import::fill(backend, &reader, None)?;
    let mut tx = backend.begin();
    tx.delete_range(Table::Alarm, &[], &[0xff; 16]);
    Standby::store(&mut tx, record);
    backend.commit(tx)?;
    founder.precede(backend, 0, imported.revision, imported.keys as u64, record.tag.into())
}

/// Reads the users and roles of a snapshot.
///
/// # Errors
/// The snapshot is damaged.
pub fn users(snapshot: File) -> Result<StandbyUsers> {
    let reader = Reader::new(snapshot)?;
    let bucket = |name| -> Result<Vec<Record>> {
        let mut records = Vec::new();
        import::each(&reader, name, |one| {
            records.push(Record { key: one.key.to_vec().into(), value: one.value.to_vec().into() });
            Ok(())
        })?;
        Ok(records)
    };
    Ok(StandbyUsers { settings: bucket(AUTH)?, users: bucket(AUTH_USERS)?, roles: bucket(AUTH_ROLES)? })
}
