//! Applies records to a copy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::LeaseId;
use api::mvccpb::Event;
use api::mvccpb::event::EventType;
use bytes::Bytes;
use lease::{Lessor, MAX_TTL_SECONDS};
use mvcc::{Compaction, WriteTxn};

use super::{Gap, Lease, LeaseList, Observation, Record, Revision};
use crate::Fatal;

/// Why a record was not applied.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The record does not fit the copy. Nothing was changed.
    #[error("revision {revision} does not fit the state before it: {detail}")]
    Mismatch {
        /// The revision of the record.
        revision: i64,
        /// What differs.
        detail: String,
    },
    /// The backend failed. The transaction and the lessor must not be used afterwards.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

impl From<mvcc::Error> for RecordError {
    fn from(error: mvcc::Error) -> Self {
        Self::Fatal(error.into())
    }
}

type Result<T> = std::result::Result<T, RecordError>;

/// Applies a record to a keyspace and its leases, and stores the quotas in the same batch. Returns a compaction, which
/// the caller runs after the commit. `now` is the time of the lessor, and matters only to a primary one.
///
/// No permission, quota or comparison is checked, because the source has done that. Instead each put must get the
/// revisions and the version that it got at the source, and each delete must find its key.
///
/// # Errors
/// The record does not fit, or the backend failed.
pub fn apply(
    txn: &mut WriteTxn<'_>,
    lessor: &Lessor,
    record: &Record,
    now: Duration,
) -> Result<Option<Compaction>> {
    match record {
        Record::Revision(revision) => change_keys(txn, lessor, revision, now).map(|()| None),
        Record::Observation(observation) => observe(txn, lessor, observation, now),
        Record::Gap(gap) => bridge(txn, lessor, gap, now).map(Some),
    }
}

fn bridge(txn: &mut WriteTxn<'_>, lessor: &Lessor, gap: &Gap, now: Duration) -> Result<Compaction> {
    if gap.after != txn.revision() || !is_valid(gap) {
        return Err(RecordError::Mismatch {
            revision: gap.revision,
            detail: "the gap is invalid".to_owned(),
        });
    }
    gap.leases.iter().for_each(|lease| grant(txn, lessor, *lease, now));
    for (kv, sub) in gap.changes.iter().zip(&gap.subs) {
        if let Some(previous) = txn.copy_change(kv, (*sub).into())? {
            lessor.detach(previous.lease, &kv.key);
        }
        lessor.attach_many((kv.version != 0).then_some((LeaseId::new(kv.lease), &kv.key)));
    }
    let reached = txn.end_request();
    txn.raise_revision(gap.revision - reached);
    Ok(txn.compact(gap.revision)?)
}

fn is_valid(gap: &Gap) -> bool {
    let named: BTreeSet<i64> = gap.leases.iter().map(|lease| lease.id).chain([0]).collect();
    (gap.after + 1..i64::MAX / 2).contains(&gap.revision)
        && gap.changes.len() == gap.subs.len()
        && gap.changes.iter().map(|kv| kv.mod_revision).zip(&gap.subs).is_sorted_by(|one, next| one < next)
        && gap.changes.iter().all(|kv| {
            (gap.after + 1..=gap.revision).contains(&kv.mod_revision)
                && (0..i64::MAX / 2).contains(&kv.version)
                && (kv.version == 0 || (1..=kv.mod_revision).contains(&kv.create_revision))
                && named.contains(&kv.lease)
                && !kv.key.is_empty()
                && mvcc::check_size(kv.key.len(), kv.value.len()).is_ok()
        })
}

fn change_keys(txn: &mut WriteTxn<'_>, lessor: &Lessor, record: &Revision, now: Duration) -> Result<()> {
    check(txn, lessor, record)
        .map_err(|detail| RecordError::Mismatch { revision: record.revision, detail })?;
    record.leases.iter().for_each(|lease| grant(txn, lessor, *lease, now));
    // Ascending deletes are made together, which takes less memory.
    let mut deleted: Vec<Bytes> = Vec::new();
    for (event, kv) in record.events.iter().filter_map(|event| Some((event, event.kv.as_ref()?))) {
        let is_put = event.r#type() == EventType::Put;
        if deleted.last().is_some_and(|last| is_put || *last >= kv.key) {
            txn.delete_keys(std::mem::take(&mut deleted))?;
        }
        let (previous, lease) = if is_put {
            let lease = LeaseId::new(kv.lease);
            (txn.put(kv.key.clone(), kv.value.clone(), lease)?, lease)
        } else {
            deleted.push(kv.key.clone());
            (txn.lookup(&kv.key), LeaseId::NONE)
        };
        let old_lease = previous.map_or(LeaseId::NONE, |old| old.lease);
        if old_lease != lease {
            lessor.detach(old_lease, &kv.key);
            lessor.attach_many([(lease, &kv.key)]);
        }
    }
    txn.delete_keys(deleted)?;
    txn.end_request();
    Ok(())
}

/// The create revision and the version of each key that a revision has changed so far; `None` after a delete.
type Changed<'a> = BTreeMap<&'a [u8], Option<(i64, i64)>>;

/// Checks a whole revision before its first change, because a transaction cannot take back single changes.
fn check(txn: &WriteTxn<'_>, lessor: &Lessor, record: &Revision) -> std::result::Result<(), String> {
    if record.revision != txn.revision() + 1 {
        return Err(format!("that state has revision {}", txn.revision()));
    }
    if record.events.is_empty() {
        return Err("the revision has no event".to_owned());
    }
    let mut named: Vec<i64> = record.leases.iter().map(|lease| lease.id).collect();
    named.sort_unstable();
    let is_known = |id| id == 0 || named.binary_search(&id).is_ok() || lessor.contains(LeaseId::new(id));
    let mut changed = Changed::new();
    for event in &record.events {
        let key = event.kv.as_ref().map_or(&[][..], |kv| &kv.key);
        let stored = || txn.lookup(key).map(|meta| (meta.create_revision, meta.version));
        let after =
            result_of(event, record.revision, changed.get(key).copied().unwrap_or_else(stored), is_known)
                .map_err(|detail| format!("the key \"{:.200}\" {detail}", key.escape_ascii().to_string()))?;
        if record.events.len() > 1 {
            changed.insert(key, after);
        }
    }
    Ok(())
}

/// The create revision and the version of a key after an event, or what is wrong with the key.
fn result_of(
    event: &Event,
    revision: i64,
    before: Option<(i64, i64)>,
    is_known_lease: impl Fn(i64) -> bool,
) -> std::result::Result<Option<(i64, i64)>, &'static str> {
    let kv = event.kv.as_ref().filter(|kv| kv.mod_revision == revision && !kv.key.is_empty());
    let kv = kv.ok_or("is empty, or belongs to another revision")?;
    let after = before.map_or((revision, 1), |(created, version)| (created, version + 1));
    match EventType::try_from(event.r#type) {
        Ok(EventType::Put) if after != (kv.create_revision, kv.version) => {
            Err("has another version or create revision")
        }
        Ok(EventType::Put) if !is_known_lease(kv.lease) => Err("has an unknown lease"),
        Ok(EventType::Put) if mvcc::check_size(kv.key.len(), kv.value.len()).is_err() => Err("is too large"),
        Ok(EventType::Put) => Ok(Some(after)),
        Ok(EventType::Delete) => before.map(|_| None).ok_or("is deleted, but does not exist"),
        Err(_) => Err("has an unknown kind of event"),
    }
}

/// Creates a lease, or corrects its TTL: a client may grant the id of an ended lease again.
pub(crate) fn grant(txn: &mut WriteTxn<'_>, lessor: &Lessor, lease: Lease, now: Duration) {
    let id = LeaseId::new(lease.id);
    let mut keys = Vec::new();
    if let Some(known) = lessor.granted_ttl(id) {
        if lease.ttl == 0 || lease.ttl == known {
            return;
        }
        keys = lessor.revoke(txn.tx(), id).unwrap_or_default();
    }
    // This fails only for the id 0, which means no lease.
    drop(lessor.grant(txn.tx(), id, lease.ttl.min(MAX_TTL_SECONDS), now));
    lessor.attach_many(keys.into_iter().map(|key| (id, key)));
}

fn observe(
    txn: &mut WriteTxn<'_>,
    lessor: &Lessor,
    observation: &Observation,
    now: Duration,
) -> Result<Option<Compaction>> {
    let compacted = observation.compacted.filter(|revision| *revision > txn.compact_revision().max(0));
    if let Some(revision) = compacted.filter(|revision| *revision > txn.revision()) {
        return Err(RecordError::Mismatch {
            revision,
            detail: "it is compacted before it exists".to_owned(),
        });
    }
    if let Some(list) = &observation.leases {
        list_leases(txn, lessor, list, now);
    }
    if let Some(list) = &observation.quotas {
        crate::prefix_quotas::restore_all(txn.tx(), &list.quotas);
    }
    Ok(compacted.map(|revision| txn.compact(revision)).transpose()?)
}

/// The list and the revisions are not read at the same moment. So a lease stays while it has keys.
fn list_leases(txn: &mut WriteTxn<'_>, lessor: &Lessor, list: &LeaseList, now: Duration) {
    for id in lessor.leases() {
        if list.ids.binary_search(&id.get()).is_err() && lessor.keys(id).is_some_and(|keys| keys.is_empty()) {
            drop(lessor.revoke(txn.tx(), id));
        }
    }
    list.granted.iter().for_each(|lease| grant(txn, lessor, *lease, now));
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::mvccpb::KeyValue;
    use backend::MemBackend;
    use mvcc::Store;

    use super::*;

    fn event(kind: EventType, key: &'static str, [created, modified, version, lease]: [i64; 4]) -> Event {
        let key = key.into();
        let value = Bytes::new();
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
        let mut store = Store::open(backend.clone()).unwrap();
        let lessor = open();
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
            assert!(matches!(result, Err(RecordError::Mismatch { .. })), "{record:?}: {result:?}");
        }
    }

    #[test]
    fn a_revision_is_applied_whole_or_not_at_all() {
        let put = EventType::Put;
        let delete = EventType::Delete;
        let fitting =
            [event(put, "a", [2, 2, 1, 7]), event(delete, "a", [0, 2, 0, 0]), event(put, "a", [2, 2, 1, 0])];
        let misfits =
            [event(put, "a", [2, 2, 3, 0]), event(put, "b", [2, 2, 1, 8]), event(delete, "b", [0, 2, 0, 0])];
        for (count, misfit) in
            (0..=fitting.len()).flat_map(|count| misfits.iter().map(move |one| (count, one)))
        {
            let backend = Arc::new(MemBackend::new());
            let lessor = Lessor::open(&*backend, lease::Options::default()).unwrap();
            let mut store = Store::open(backend).unwrap();
            let mut txn = store.write();
            let record =
                |events| Record::Revision(Revision { revision: 2, events, leases: vec![Lease::new(7, 9)] });
            let events = fitting[..count].iter().chain([misfit]).cloned().collect();
            apply(&mut txn, &lessor, &record(events), Duration::ZERO).unwrap_err();
            assert!(txn.tx().is_empty() && lessor.is_empty(), "{count} {misfit:?}");
            apply(&mut txn, &lessor, &record(fitting.to_vec()), Duration::ZERO).unwrap();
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
