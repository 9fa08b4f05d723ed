//! Writes the state at one moment as an etcd database file.

use std::collections::BTreeMap;
use std::io::Write;

use api::etcdserverpb::{AlarmMember, Member};
use backend::{ReadTx, Table};
use boltdb::{Shape, Writer};
use mvcc::{Export, Revision};
use prost::Message as _;
use state::alarms::alarm_of;
use state::{AppliedMeta, prefix_quotas};

use crate::error::{Error, Result};
use crate::{
    ALARM, AUTH, AUTH_ROLES, AUTH_USERS, CLUSTER, FINISHED_COMPACT_REV, KEY, LEASE, MEMBERS, MEMBERS_REMOVED,
    META, MemberRecord, PREFIX_QUOTAS, SCHEDULED_COMPACT_REV,
};

/// The version of etcd's storage format that is written.
pub const STORAGE_VERSION: &str = "3.6.0";

/// The records of a small bucket, which must be written in order.
type SortedRecords = BTreeMap<Vec<u8>, Vec<u8>>;

/// Writes all of etcd's buckets. The memory does not depend on the number of keys.
///
/// # Errors
/// Reading the backend or writing the file failed, or the backend is corrupt.
pub fn write<W: Write>(view: &dyn ReadTx, mut writer: Writer<W>) -> Result<(W, Shape)> {
    let members = members(view)?;
    sorted(&mut writer, ALARM, alarms(view)?)?;
    sorted(&mut writer, AUTH, auth(view)?)?;
    copied(&mut writer, AUTH_ROLES, view, Table::AuthRoles)?;
    copied(&mut writer, AUTH_USERS, view, Table::AuthUsers)?;
    writer.bucket(CLUSTER)?;
    writer.bucket(KEY)?;
    let mut export = Export::new(view)?;
    let mut reached = export.finished;
    while let Some((key, value)) = export.next_record()? {
        reached = reached.max(key.first_chunk().map_or(0, |main| i64::from_be_bytes(*main)));
        writer.put(key, value)?;
    }
    // etcd takes its revision from the last record or the last finished compaction. So a raised revision needs
    // the empty record that etcd's `--bump-revision` writes.
    if export.scheduled > reached.max(1) {
        writer.put(&Revision::new(export.scheduled, 0).etcd_key(), &[])?;
    }
    leases(&mut writer, view)?;
    sorted(&mut writer, MEMBERS, member_records(&members)?)?;
    sorted(&mut writer, MEMBERS_REMOVED, removed(view)?)?;
    sorted(&mut writer, META, meta(view, &members, &export)?)?;
    let quotas = prefix_quotas(view)?;
    if !quotas.is_empty() {
        sorted(&mut writer, PREFIX_QUOTAS, quotas)?;
    }
    Ok(writer.finish()?)
}

fn sorted<W: Write>(writer: &mut Writer<W>, bucket: &[u8], records: SortedRecords) -> Result<()> {
    writer.bucket(bucket)?;
    for (key, value) in records {
        writer.put(&key, &value)?;
    }
    Ok(())
}

/// Writes the leases without their checkpoints. A renewal may follow the snapshot, and by default etcd never clears a
/// checkpoint: each renewal there would promise the full TTL and give only the remaining time.
fn leases<W: Write>(writer: &mut Writer<W>, view: &dyn ReadTx) -> Result<()> {
    writer.bucket(LEASE)?;
    each(view, Table::Lease, |key, value| {
        let lease = state::records::Lease::decode(value)
            .map_err(|error| Error::DataDir(format!("the record of a lease is damaged: {error}")))?;
        Ok(writer.put(key, &lease.encode_to_vec())?)
    })
}

/// Copies a table whose records have etcd's format.
fn copied<W: Write>(writer: &mut Writer<W>, bucket: &[u8], view: &dyn ReadTx, table: Table) -> Result<()> {
    writer.bucket(bucket)?;
    each(view, table, |key, value| {
        // Only the names of users and roles vary in length. Earlier versions did not limit them.
        if key.len() > boltdb::KEY_BYTES_MAX {
            let kind = if table == Table::AuthRoles { "role" } else { "user" };
            return Err(Error::DataDir(format!(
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

fn each(view: &dyn ReadTx, table: Table, mut visit: impl FnMut(&[u8], &[u8]) -> Result<()>) -> Result<()> {
    let mut records = view.scan(table, &[], None)?;
    while let Some((key, value)) = records.next()? {
        visit(key, value)?;
    }
    Ok(())
}

fn alarms(view: &dyn ReadTx) -> Result<SortedRecords> {
    let mut alarms = SortedRecords::new();
    each(view, Table::Alarm, |key, _| {
        if let Some((alarm, member_id)) = alarm_of(key) {
            alarms.insert(AlarmMember { member_id, alarm }.encode_to_vec(), Vec::new());
        }
        Ok(())
    })?;
    Ok(alarms)
}

/// etcd also records the auth revision of a store without users, which is 1.
fn auth(view: &dyn ReadTx) -> Result<SortedRecords> {
    let mut records = SortedRecords::from([(b"authRevision".to_vec(), 1_u64.to_be_bytes().to_vec())]);
    each(view, Table::Auth, |key, value| {
        records.insert(key.to_vec(), value.to_vec());
        Ok(())
    })?;
    Ok(records)
}

fn members(view: &dyn ReadTx) -> Result<Vec<MemberRecord>> {
    let mut members = Vec::new();
    each(view, Table::Member, |_, value| {
        let member = Member::decode(value)
            .map_err(|error| Error::DataDir(format!("a member record does not decode: {error}")))?;
        members.push(member.into());
        Ok(())
    })?;
    Ok(members)
}

/// etcd's key for a member: the ID in hexadecimal without leading zeros.
fn member_key(id: u64) -> Vec<u8> {
    format!("{id:x}").into_bytes()
}

fn member_records(members: &[MemberRecord]) -> Result<SortedRecords> {
    let record = |member: &MemberRecord| {
        let json = serde_json::to_vec(member)
            .map_err(|error| Error::DataDir(format!("a member record cannot be encoded as JSON: {error}")))?;
        Ok((member_key(member.id), json))
    };
    members.iter().map(record).collect()
}

fn removed(view: &dyn ReadTx) -> Result<SortedRecords> {
    let mut removed = SortedRecords::new();
    each(view, Table::RemovedMember, |id, _| {
        if let Ok(id) = id.try_into() {
            removed.insert(member_key(u64::from_be_bytes(id)), b"removed".to_vec());
        }
        Ok(())
    })?;
    Ok(removed)
}

fn meta(view: &dyn ReadTx, members: &[MemberRecord], export: &Export<'_>) -> Result<SortedRecords> {
    let applied = AppliedMeta::load(view)?;
    let mut meta = SortedRecords::from([
        (b"consistent_index".to_vec(), applied.index().to_be_bytes().to_vec()),
        (b"term".to_vec(), applied.term().to_be_bytes().to_vec()),
        (b"confState".to_vec(), conf_state(members).into_bytes()),
        (b"storageVersion".to_vec(), STORAGE_VERSION.as_bytes().to_vec()),
    ]);
    let compactions = [(SCHEDULED_COMPACT_REV, export.scheduled), (FINISHED_COMPACT_REV, export.finished)];
    for (key, revision) in compactions.into_iter().filter(|(_, revision)| *revision >= 0) {
        meta.insert(key.to_vec(), Revision::new(revision, 0).etcd_key().to_vec());
    }
    Ok(meta)
}

fn prefix_quotas(view: &dyn ReadTx) -> Result<SortedRecords> {
    let mut quotas = SortedRecords::new();
    prefix_quotas::records(view, |key, record| {
        quotas.insert(key.to_vec(), record.to_vec());
        Ok(())
    })?;
    Ok(quotas)
}

/// The voters and learners in the JSON format of etcd's raft.
fn conf_state(members: &[MemberRecord]) -> String {
    let ids = |learns: bool| {
        let ids =
            members.iter().filter(|member| member.is_learner == learns).map(|member| member.id.to_string());
        ids.collect::<Vec<_>>().join(",")
    };
    let list = |name: &str, ids: String| match ids.as_str() {
        "" => String::new(),
        ids => format!("\"{name}\":[{ids}],"),
    };
    format!("{{{}{}\"auto_leave\":false}}", list("voters", ids(false)), list("learners", ids(true)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: an etcd that was restored from a snapshot renewed a lease only to its checkpoint.
    #[test]
    fn leases_lose_their_checkpoints() {
        use backend::Backend as _;
        let exported = |record: &[u8]| {
            let backend = backend::MemBackend::new();
            let mut tx = backend.begin();
            tx.put(Table::Lease, &1_i64.to_be_bytes(), record);
            backend.commit(tx).unwrap();
            write(&*backend.read().unwrap(), Writer::new(Vec::new()).unwrap()).unwrap().0
        };
        assert_eq!(exported(&[0x08, 1, 0x10, 90, 0x18, 5]), exported(&[0x08, 1, 0x10, 90]));
        assert_ne!(exported(&[0x08, 1, 0x10, 91]), exported(&[0x08, 1, 0x10, 90]));
    }

    #[test]
    fn voters_and_learners_have_etcds_json_format() {
        let member = |id, is_learner| MemberRecord { id, is_learner, ..MemberRecord::default() };
        assert_eq!(conf_state(&[]), r#"{"auto_leave":false}"#);
        assert_eq!(
            conf_state(&[member(1, false), member(2, true), member(u64::MAX, false)]),
            r#"{"voters":[1,18446744073709551615],"learners":[2],"auto_leave":false}"#
        );
    }

    #[test]
    fn member_records_have_etcds_key_and_json_format() {
        let member = MemberRecord {
            id: 0xab,
            peer_urls: vec!["http://a:1".to_owned()],
            name: "a".to_owned(),
            ..MemberRecord::default()
        };
        let records = member_records(&[member]).unwrap();
        let json = r#"{"id":171,"peerURLs":["http://a:1"],"name":"a"}"#;
        assert_eq!(records, SortedRecords::from([(b"ab".to_vec(), json.as_bytes().to_vec())]));
    }
}
