//! Entry points for fuzzing the records of the applied position and of the members.

use api::MemberId;
use backend::{Backend as _, MemBackend, Table};
use prost::Message as _;

use crate::{AppliedMeta, FEATURES, Life, Members, PrefixQuotas, Unobserved};

/// Decodes a record of the applied position. Writing it and reading it again must return the same.
pub fn applied(bytes: &[u8]) {
    let backend = MemBackend::new();
    let mut tx = backend.begin();
    tx.put(Table::Meta, b"applied", bytes);
    tx.put(Table::Meta, b"membership", bytes);
    backend.commit(tx).expect("writes to memory succeed");
    let found = AppliedMeta::open(&backend);
    let is_known = match bytes.len() {
        24 | 40 => true,
        48 => bytes[40..].iter().zip(FEATURES.to_be_bytes()).all(|(bits, known)| bits & !known == 0),
        _ => false,
    };
    assert_eq!(found.is_ok(), is_known, "{found:?}");
    let Ok(mut meta) = found else { return };
    assert_eq!(meta.term().to_be_bytes(), bytes[..8]);
    assert_eq!(meta.index().to_be_bytes(), bytes[8..16]);

    let mut tx = backend.begin();
    meta.record(&mut tx);
    backend.commit(tx).expect("writes to memory succeed");
    let again = AppliedMeta::open(&backend).expect("a recorded position can be loaded");
    assert_eq!(
        (again.last(), again.membership(), again.hash()),
        (meta.last(), meta.membership(), meta.hash())
    );
    assert_eq!((again.compared(), again.features), (meta.compared(), meta.features));
}

/// Decodes cluster records: the id of a removed member, the cluster version, a quota, a life and a member. Encoding
/// the member and reading it again must return the same.
pub fn members(bytes: &[u8]) {
    let open = |table, key: &[u8], value: &[u8]| {
        let backend = MemBackend::new();
        let mut tx = backend.begin();
        tx.put(table, key, value);
        backend.commit(tx).expect("writes to memory succeed");
        let members = Members::new(MemberId::new(1));
        members.reload(&backend, &Unobserved).map(|()| members)
    };
    let removed = open(Table::RemovedMember, bytes, &[]).expect("invalid ids are ignored").removed();
    assert_eq!(removed.len(), usize::from(bytes.len() == 8));
    let version = open(Table::Cluster, b"version", bytes).expect("any bytes are valid").version();
    assert_eq!(version.as_deref(), Some(&*String::from_utf8_lossy(bytes)));

    let backend = MemBackend::new();
    let mut tx = backend.begin();
    tx.put(Table::Cluster, b"quota/", bytes);
    backend.commit(tx).expect("writes to memory succeed");
    if let Ok(quotas) = PrefixQuotas::open(&backend) {
        assert_eq!(quotas.read().iter().count(), 1);
    }

    let life = |record: &[u8]| {
        let backend = MemBackend::new();
        let mut tx = backend.begin();
        tx.put(Table::Meta, b"life", record);
        backend.commit(tx).expect("writes to memory succeed");
        Life::open(&backend, MemberId::new(1))
    };
    assert_ne!(Life::is_same(bytes, bytes), Some(false));
    drop(crate::standby::SourceNotes::of_observation(bytes.to_vec().into()));
    let none = open(Table::Cluster, b"none", &[]).expect("there are no members");
    if let Ok(life) = life(bytes) {
        drop(life.admit(&none, 2, bytes));
        assert_eq!(life.admit(&none, 1, &life.introduction(&none)), Ok(()), "no record contradicts itself");
    }

    let Ok(found) = open(Table::Member, b"1", bytes) else { return };
    let found = found.list();
    assert_eq!(found.len(), 1);
    let again = open(Table::Member, b"1", &found[0].encode_to_vec()).expect("what was encoded decodes");
    assert_eq!(again.list(), found);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_mutated_seeds_violate_no_invariant() {
        testing::smoke::run("state_applied", applied);
        testing::smoke::run("state_members", members);
    }
}
