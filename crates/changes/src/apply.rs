//! Applies records to a copy.

use std::time::Duration;

use api::LeaseId;
use api::mvccpb::Event;
use api::mvccpb::event::EventType;
use bytes::Bytes;
use lease::{Lessor, MAX_TTL_SECONDS};
use mvcc::{Compaction, WriteTxn};

use crate::{Error, Lease, LeaseList, Observation, Record, Result, Revision};

/// Applies a record to a keyspace and its leases, and stores the quotas in the same batch. Returns a compaction, which
/// the caller runs after the commit. `now` is the time of the lessor, and matters only to a primary one.
///
/// No permission, quota or comparison is checked, because the source has done that. Instead each put must get the
/// revisions and the version that it got at the source, and each delete must find its key.
///
/// # Errors
/// [`Error::Mismatch`], or the backend failed. The transaction and the lessor must not be used afterwards.
pub fn apply(
    txn: &mut WriteTxn<'_>,
    lessor: &Lessor,
    record: &Record,
    now: Duration,
) -> Result<Option<Compaction>> {
    match record {
        Record::Revision(revision) => change_keys(txn, lessor, revision, now).map(|()| None),
        Record::Observation(observation) => observe(txn, lessor, observation, now),
    }
}

fn change_keys(txn: &mut WriteTxn<'_>, lessor: &Lessor, record: &Revision, now: Duration) -> Result<()> {
    let mismatch = |detail: String| Error::Mismatch { revision: record.revision, detail };
    if record.revision != txn.revision() + 1 {
        return Err(mismatch(format!("that state has revision {}", txn.revision())));
    }
    if record.events.is_empty() {
        return Err(mismatch("the revision has no event".to_owned()));
    }
    for lease in &record.leases {
        grant(txn, lessor, *lease, now)?;
    }
    for event in &record.events {
        if let Some(detail) = change_key(txn, lessor, event)? {
            return Err(mismatch(format!("the key \"{}\" {detail}", Revision::key(event).escape_ascii())));
        }
    }
    txn.end_request();
    Ok(())
}

/// Applies an event. Returns what is wrong with its key, if anything is.
fn change_key(txn: &mut WriteTxn<'_>, lessor: &Lessor, event: &Event) -> Result<Option<&'static str>> {
    let revision = txn.revision() + 1;
    let Some(kv) = event.kv.as_ref().filter(|kv| kv.mod_revision == revision && !kv.key.is_empty()) else {
        return Ok(Some("is empty, or belongs to another revision"));
    };
    let (previous, lease) = match EventType::try_from(event.r#type) {
        Ok(EventType::Put) => {
            let lease = LeaseId::new(kv.lease);
            let previous = txn.put(kv.key.clone(), kv.value.clone(), lease)?;
            let got = previous.map_or((revision, 1), |old| (old.create_revision, old.version + 1));
            if got != (kv.create_revision, kv.version) {
                return Ok(Some("has another version or create revision"));
            }
            (previous, lease)
        }
        Ok(EventType::Delete) => {
            let previous = txn.lookup(&kv.key);
            if txn.delete_range(&kv.key, &Bytes::new())?.is_empty() {
                return Ok(Some("is deleted, but does not exist"));
            }
            (previous, LeaseId::NONE)
        }
        Err(_) => return Ok(Some("has an unknown kind of event")),
    };
    let old_lease = previous.map_or(LeaseId::NONE, |old| old.lease);
    if old_lease != lease {
        lessor.detach(old_lease, &kv.key);
        if !lease.is_none() && lessor.attach(lease, &kv.key).is_err() {
            return Ok(Some("has an unknown lease"));
        }
    }
    Ok(None)
}

/// Creates a lease, or corrects its TTL: a client may grant the id of an ended lease again.
fn grant(txn: &mut WriteTxn<'_>, lessor: &Lessor, lease: Lease, now: Duration) -> Result<()> {
    let id = LeaseId::new(lease.id);
    let mut keys = Vec::new();
    if let Some(known) = lessor.granted_ttl(id) {
        if lease.ttl == 0 || lease.ttl == known {
            return Ok(());
        }
        keys = lessor.revoke(txn.tx(), id).unwrap_or_default();
    }
    let revision = txn.revision();
    let granted = lessor.grant(txn.tx(), id, lease.ttl.min(MAX_TTL_SECONDS), now);
    granted.map_err(|error| Error::Mismatch { revision, detail: error.to_string() })?;
    lessor.attach_many(keys.into_iter().map(|key| (id, key)));
    Ok(())
}

fn observe(
    txn: &mut WriteTxn<'_>,
    lessor: &Lessor,
    observation: &Observation,
    now: Duration,
) -> Result<Option<Compaction>> {
    if let Some(list) = &observation.leases {
        list_leases(txn, lessor, list, now)?;
    }
    if let Some(list) = &observation.quotas {
        state::prefix_quotas::restore_all(txn.tx(), &list.quotas);
    }
    match observation.compacted.filter(|revision| *revision > txn.compact_revision().max(0)) {
        Some(revision) if revision > txn.revision() => {
            Err(Error::Mismatch { revision, detail: "it is compacted before it exists".to_owned() })
        }
        Some(revision) => Ok(Some(txn.compact(revision)?)),
        None => Ok(None),
    }
}

/// The list and the revisions are not read at the same moment. So a lease stays while it has keys.
fn list_leases(txn: &mut WriteTxn<'_>, lessor: &Lessor, list: &LeaseList, now: Duration) -> Result<()> {
    for id in lessor.leases() {
        if list.ids.binary_search(&id.get()).is_err() && lessor.keys(id).is_some_and(|keys| keys.is_empty()) {
            drop(lessor.revoke(txn.tx(), id));
        }
    }
    list.granted.iter().try_for_each(|lease| grant(txn, lessor, *lease, now))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::mvccpb::KeyValue;
    use backend::MemBackend;
    use mvcc::Store;

    use super::*;

    fn event(kind: EventType, key: &'static str, [created, modified, version, lease]: [i64; 4]) -> Event {
        let (key, value) = (key.into(), Bytes::new());
        let kv = KeyValue { key, value, create_revision: created, mod_revision: modified, version, lease };
        Event { r#type: kind.into(), kv: Some(kv), prev_kv: None }
    }

    fn revision(revision: i64, event: Event, leases: &[Lease]) -> Record {
        Record::Revision(Revision { revision, events: vec![event], leases: leases.to_vec() })
    }

    fn listed(ids: &[i64], granted: &[Lease]) -> Record {
        let leases = Some(LeaseList { ids: ids.to_vec(), granted: granted.to_vec() });
        Record::Observation(Observation { leases, ..Observation::default() }.into())
    }

    /// Applies the records after a put of `a` with the lease 7. Returns the stored leases with their TTL.
    fn applied(records: &[Record]) -> Result<Vec<(i64, i64)>> {
        let backend = Arc::new(MemBackend::new());
        let open = || Lessor::open(&*backend, lease::Options::default()).unwrap();
        let (mut store, lessor) = (Store::open(backend.clone()).unwrap(), open());
        let mut txn = store.write();
        let first = revision(2, event(EventType::Put, "a", [2, 2, 1, 7]), &[Lease::new(7, 60)]);
        for record in [&first].into_iter().chain(records) {
            apply(&mut txn, &lessor, record, Duration::ZERO)?;
        }
        txn.commit()?;
        let stored = open();
        let ttl = |id| stored.granted_ttl(id).unwrap();
        let mut leases: Vec<_> = stored.leases().into_iter().map(|id| (id.get(), ttl(id))).collect();
        leases.sort_unstable();
        Ok(leases)
    }

    #[test]
    fn a_record_that_does_not_fit_is_refused() {
        let put = |numbers| event(EventType::Put, "a", numbers);
        applied(&[revision(3, put([2, 3, 2, 7]), &[])]).unwrap();
        for record in [
            revision(2, put([2, 2, 2, 0]), &[]),
            revision(4, put([2, 4, 2, 0]), &[]),
            revision(3, put([2, 4, 2, 0]), &[]),
            revision(3, put([3, 3, 2, 0]), &[]),
            revision(3, put([2, 3, 3, 0]), &[]),
            revision(3, put([2, 3, 2, 8]), &[]),
            revision(3, Event { r#type: 2, ..put([2, 3, 2, 0]) }, &[]),
            revision(3, event(EventType::Delete, "b", [0, 3, 0, 0]), &[]),
            revision(3, Event::default(), &[]),
            Record::Revision(Revision::new(3, Vec::new())),
            Record::Observation(Observation { compacted: Some(3), ..Observation::default() }.into()),
        ] {
            let result = applied(std::slice::from_ref(&record));
            assert!(matches!(result, Err(Error::Mismatch { .. })), "{record:?}: {result:?}");
        }
    }

    #[test]
    fn a_lease_ends_only_when_it_is_unlisted_and_has_no_keys() {
        let delete = || revision(3, event(EventType::Delete, "a", [0, 3, 0, 0]), &[]);
        assert_eq!(applied(&[listed(&[9], &[Lease::new(9, 30)])]).unwrap(), [(7, 60), (9, 30)]);
        assert_eq!(applied(&[delete(), listed(&[7], &[])]).unwrap(), [(7, 60)]);
        assert_eq!(applied(&[delete(), listed(&[], &[])]).unwrap(), []);
    }

    #[test]
    fn a_new_ttl_replaces_the_old_one_unless_the_lease_had_ended() {
        let put = |ttl| revision(3, event(EventType::Put, "a", [2, 3, 2, 7]), &[Lease::new(7, ttl)]);
        assert_eq!(applied(&[put(90), listed(&[], &[])]).unwrap(), [(7, 90)]);
        assert_eq!(applied(&[put(0)]).unwrap(), [(7, 60)]);
    }
}
