//! Hashes of a converted state, which must be equal on all members.

use std::collections::BTreeMap;

use backend::{Backend, Table};
use prost::Message;

use crate::error::Result;

/// A lease without its remaining time, which only some members of etcd store.
#[derive(Clone, PartialEq, Message)]
struct GrantedLease {
    #[prost(int64, tag = "2")]
    ttl: i64,
}

/// Returns a number for each part of the state, by a name for the log.
pub(super) fn of(
    reader: &mvcc::Reader,
    backend: &dyn Backend,
    v2: &v2::Replay,
) -> Result<BTreeMap<String, u64>> {
    let table = |table| {
        let mut hash = 0;
        let mut records = backend.scan(table, &[], None)?;
        while let Some((key, value)) = records.next()? {
            hash = append(append(hash, key), &comparable(table, value));
        }
        Ok::<_, backend::Error>(u64::from(hash))
    };
    // The time to live of a v2 key depends on the clock, but its expiration in the value does not.
    let v2_keys = v2.finish(|_| 0).iter().fold(0, |hash, put| append(append(hash, &put.key), &put.value));
    let rules = auth::AuthStore::open(backend)?;
    let parts = [
        ("revision", reader.revision().cast_unsigned()),
        ("compacted revision", reader.compact_revision().max(0).cast_unsigned()),
        ("keys", reader.hash_kv(0)?.hash.into()),
        ("v2 keys", v2_keys.into()),
        ("v2 index", if v2.is_empty() { 0 } else { v2.index().cast_unsigned() }),
        ("leases", table(Table::Lease)?),
        ("users", table(Table::AuthUsers)?),
        ("roles", table(Table::AuthRoles)?),
        ("authentication", rules.enabled().into()),
        ("auth revision", rules.rules().revision()),
        ("alarms", table(Table::Alarm)?),
    ];
    Ok(parts.into_iter().map(|(name, hash)| (name.to_owned(), hash)).collect())
}

/// The part of a value that all members agree on.
fn comparable(table: Table, value: &[u8]) -> Vec<u8> {
    match table {
        Table::Lease => GrantedLease::decode(value).unwrap_or_default().encode_to_vec(),
        Table::AuthUsers => {
            // Each member of etcd 3.4 hashes a password with its own salt.
            let mut user = api::authpb::User::decode(value).unwrap_or_default();
            user.password.clear();
            user.options = user.options.filter(|options| options.no_password);
            user.encode_to_vec()
        }
        Table::AuthRoles => api::authpb::Role::decode(value).unwrap_or_default().encode_to_vec(),
        _ => Vec::new(),
    }
}

fn append(hash: u32, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(hash, &(bytes.len() as u64).to_be_bytes()), bytes)
}
