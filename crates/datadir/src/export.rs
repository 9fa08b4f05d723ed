//! Writes the state at one moment as an etcd database file.

use std::io::{self, Write};

use api::etcdserverpb::{AlarmMember, Member};
use backend::{ReadTx, Table};
use boltdb::{Shape, Writer};
use prost::Message as _;
use snapshot::{ClusterRecords, SortedRecords, each_in_table};
use state::alarms::alarm_of;
use state::{AppliedMeta, prefix_quotas};

use crate::MemberRecord;
use crate::error::{Error, Result};

/// The version of etcd's storage format that is written.
pub const STORAGE_VERSION: &str = snapshot::STORAGE_VERSION;

/// Writes all of etcd's buckets. The memory does not depend on the number of keys.
///
/// # Errors
/// Reading the backend or writing the file failed, or the backend is corrupt.
pub fn write<W: Write>(view: &dyn ReadTx, writer: Writer<W>) -> Result<(W, Shape)> {
    let written = snapshot::write(view, &cluster_records(view)?, writer)?;
    Ok((written.sink, written.shape))
}

/// Writes a whole snapshot with its hash. `open` gets the length without the hash, and returns the sink.
///
/// # Errors
/// Reading the backend or writing the file failed, or the backend is corrupt.
pub fn write_with_hash<W: Write>(view: &dyn ReadTx, open: impl FnOnce(u64) -> io::Result<W>) -> Result<()> {
    snapshot::write_with_hash(view, &cluster_records(view)?, &|| Ok(()), open)?;
    Ok(())
}

/// Writes a whole snapshot with its hash, of about the size that the data keeps in etcd.
pub(crate) fn write_for_etcd(view: &dyn ReadTx, sink: impl Write) -> Result<()> {
    Ok(snapshot::write_for_etcd(view, &cluster_records(view)?, sink)?)
}

fn cluster_records(view: &dyn ReadTx) -> Result<ClusterRecords> {
    let applied = AppliedMeta::load(view)?;
    let members = members(view)?;
    let ids = |learns| {
        members.iter().filter(|member| member.is_learner == learns).map(|member| member.id).collect()
    };
    Ok(ClusterRecords {
        alarms: alarms(view)?,
        members: member_records(&members)?,
        removed: removed(view)?,
        quotas: prefix_quotas(view)?,
        voters: ids(false),
        learners: ids(true),
        index: applied.index(),
        term: applied.term(),
    })
}

fn alarms(view: &dyn ReadTx) -> Result<SortedRecords> {
    let mut alarms = SortedRecords::new();
    each_in_table(view, Table::Alarm, |key, _| {
        if let Some((alarm, member_id)) = alarm_of(key) {
            alarms.insert(AlarmMember { member_id, alarm }.encode_to_vec(), Vec::new());
        }
        Ok(())
    })?;
    Ok(alarms)
}

pub(crate) fn members(view: &dyn ReadTx) -> Result<Vec<MemberRecord>> {
    let mut members = Vec::new();
    each_in_table(view, Table::Member, |_, value| {
        let member = Member::decode(value)
            .map_err(|error| snapshot::Error::Invalid(format!("a member record does not decode: {error}")))?;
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
    each_in_table(view, Table::RemovedMember, |id, _| {
        if let Ok(id) = id.try_into() {
            removed.insert(member_key(u64::from_be_bytes(id)), b"removed".to_vec());
        }
        Ok(())
    })?;
    Ok(removed)
}

fn prefix_quotas(view: &dyn ReadTx) -> Result<SortedRecords> {
    let mut quotas = SortedRecords::new();
    prefix_quotas::records(view, |key, record| {
        quotas.insert(key.to_vec(), record.to_vec());
        Ok(())
    })?;
    Ok(quotas)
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
