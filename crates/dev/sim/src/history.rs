//! The one history that all members must apply, against which each response is checked.
//!
//! The first member that applies a revision defines it. Revisions order all operations, so linearizability needs
//! no search: a response must fit the history at its revision, and that revision must not be older than any that a
//! client had seen when the call began.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::internal::StandbyRecord;
use api::internal::standby_record::Phase;
use api::mvccpb::KeyValue;
use backend::{Backend as _, MemBackend, Operation, Table, WriteTx};
use bytes::{Buf as _, Bytes};
use prost::Message as _;
use prost::encoding::decode_varint;

use crate::standby::Roles;
use crate::system;
use crate::trace::{check, note};

/// The keys from the first one up to the second one.
pub(crate) type KeyRange = (Bytes, Bytes);

/// The key of writes that must not take effect.
pub(crate) const GIVEN_UP: &str = "given up";

pub(crate) struct History {
    /// The changes of each revision. A deletion has the version 0.
    revisions: BTreeMap<i64, Vec<KeyValue>>,
    /// The revision before each raise of a forced start, by the raised revision.
    raises: BTreeMap<i64, i64>,
    /// The changes of each key, oldest first.
    keys: BTreeMap<Bytes, Vec<KeyValue>>,
    /// The values that clients have sent and no member has applied. Each is unique.
    unapplied: BTreeSet<Bytes>,
    values: u64,
    /// The revisions that a response has claimed for its write.
    claimed: BTreeSet<i64>,
    /// The newest revision that a client has seen.
    pub(crate) seen: i64,
    /// The newest revision at which a client has asked for a compaction.
    pub(crate) compacted: i64,
    leases: BTreeMap<i64, LeaseRecord>,
    /// The deletes of leased keys that clients have sent, and that may still have an effect.
    pub(crate) leased_key_deletes: i64,
    drift: u64,
    /// The number of revisions, grants and ends of leases.
    news: u64,
    newest_state: Arc<MemBackend>,
    pub(crate) roles: Roles,
}

#[derive(Default)]
struct LeaseRecord {
    is_granted: bool,
    /// The lease must not expire before this time.
    promised_until: u64,
    may_be_revoked: bool,
    /// When the first member deleted it.
    ended: Option<u64>,
}

impl History {
    pub(crate) fn new(drift: u64) -> Self {
        Self {
            // An empty keyspace has the revision 1.
            revisions: BTreeMap::from([(1, Vec::new())]),
            raises: BTreeMap::new(),
            keys: BTreeMap::new(),
            unapplied: BTreeSet::new(),
            values: 0,
            claimed: BTreeSet::new(),
            seen: 1,
            compacted: 0,
            leases: BTreeMap::new(),
            leased_key_deletes: 0,
            drift,
            news: 0,
            newest_state: Arc::default(),
            roles: Roles::default(),
        }
    }

    /// The newest revision that a member has applied.
    pub(crate) fn last(&self) -> i64 {
        self.revisions.keys().next_back().copied().unwrap_or(1)
    }

    /// A value for one put.
    pub(crate) fn new_value(&mut self, bytes: u64) -> Bytes {
        self.values += 1;
        let width = usize::try_from(bytes).expect("values are small");
        let value = Bytes::from(format!("{:.<width$}", self.values));
        self.unapplied.insert(value.clone());
        value
    }

    pub(crate) fn refused(&mut self, value: &Bytes) {
        check!(self.unapplied.remove(value), "a write is refused although it was applied: {value:?}");
    }

    /// Records what a member commits to its state.
    pub(crate) fn committed(&mut self, tx: &WriteTx, state: &Arc<MemBackend>, cluster: usize) {
        let before = self.news;
        let last = self.last();
        let mut revisions: BTreeMap<i64, Vec<KeyValue>> = BTreeMap::new();
        // The parts of a large delete count with the batch that has their revision.
        let puts = |name: &[u8]| {
            tx.operations()
                .any(|one| matches!(one, Operation::Put { table: Table::Meta, key, .. } if key == name))
        };
        if puts(b"mvcc_unfinished") {
            return;
        }
        let mut parts = WriteTx::new();
        let mark = state.get(Table::Meta, b"mvcc_unfinished").expect("the state is in memory");
        if let Some(first) = mark.filter(|_| puts(b"mvcc")) {
            let mut records = state.scan(Table::Rev, &first, None).expect("the state is in memory");
            while let Ok(Some((key, record))) = records.next() {
                parts.put(Table::Rev, key, record);
            }
        }
        let mut ended = Vec::new();
        let role = |record: &[u8]| StandbyRecord::decode(record).expect("a record is valid");
        let stored = state.get(Table::Meta, b"standby").expect("the state is in memory");
        let mut phase = role(&stored.unwrap_or_default()).phase();
        // Other changes of the same revision may precede or follow them.
        let mut operations: Vec<_> = tx.operations().collect();
        for part in parts.operations() {
            let later = operations.iter().position(|other| revision_key(other) > revision_key(&part));
            operations.insert(later.unwrap_or(operations.len()), part);
        }
        for operation in operations {
            match operation {
                Operation::Put { table: Table::Rev, mut key, value } => {
                    let revision = key.get_i64();
                    // A standby that a compaction has overtaken gets only parts of revisions. Reads check the result.
                    if phase != Phase::Primary && revision <= self.compacted {
                        self.roles.reached(cluster, revision);
                        continue;
                    }
                    let change = KeyValue { mod_revision: revision, ..decode_record(value.as_slice()) };
                    revisions.entry(revision).or_default().push(change);
                }
                Operation::Put { table: Table::Lease, mut key, .. } => {
                    self.news +=
                        u64::from(!std::mem::replace(&mut self.lease(key.get_i64()).is_granted, true));
                }
                // A standby may forget a lease without keys for a moment.
                Operation::Delete { table: Table::Lease, mut key } if phase == Phase::Primary => {
                    ended.push(key.get_i64());
                }
                Operation::Put { table: Table::Meta, key: b"standby", value } => {
                    let record = role(value.as_slice());
                    phase = record.phase();
                    if let Some(raised) = self.roles.changed(cluster, &record) {
                        check!(record.final_revision == self.last(), "a forced promotion has lost writes");
                        self.revisions.insert(raised, Vec::new());
                        self.compacted = raised;
                    }
                }
                Operation::Put { table: Table::Meta, key: b"life", value } => {
                    if let Some(raise) = state::Life::forced_raise(value.as_slice()) {
                        revisions.entry(raise.end).or_default();
                        self.raises.insert(raise.end, raise.start);
                        self.compacted = self.compacted.max(raise.end);
                    }
                }
                _ => {}
            }
        }
        revisions.keys().for_each(|revision| self.roles.reached(cluster, *revision));
        revisions.into_iter().for_each(|(revision, changes)| self.applied(revision, changes));
        ended.into_iter().for_each(|id| self.lease_ends(id));
        if self.news != before {
            self.check_leased_keys(last + 1);
            self.newest_state = Arc::clone(state);
        }
    }

    /// Unless a client deletes them, the keys of leases end exactly with the lease that they had last.
    fn check_leased_keys(&mut self, from: i64) {
        let range = ("l".into(), "m".into());
        let has_ended = |kv: &KeyValue| self.leases.get(&kv.lease).is_some_and(|lease| lease.ended.is_some());
        let mut by_clients = Vec::new();
        let mut unused = self.leased_key_deletes;
        for deleted in self.changes(&range, from, self.last()).iter().filter(|change| change.version == 0) {
            let before = self.get(&deleted.key, deleted.mod_revision - 1);
            if !before.is_some_and(has_ended) && !by_clients.contains(&deleted.mod_revision) {
                by_clients.push(deleted.mod_revision);
                unused -= 1;
                check!(unused >= 0, "a key ends before its lease: {before:?}");
            }
        }
        let orphan = self.range(&range, self.last()).into_iter().find(has_ended);
        check!(orphan.is_none(), "a key outlives its lease: {orphan:?}");
        self.leased_key_deletes = unused;
    }

    /// The state of the member that was the first to apply the newest change of a key or a lease.
    pub(crate) fn newest_state(&self) -> Arc<MemBackend> {
        Arc::clone(&self.newest_state)
    }

    fn applied(&mut self, revision: i64, changes: Vec<KeyValue>) {
        if let Some(known) = self.revisions.get(&revision) {
            check!(
                *known == changes,
                "members diverge: revision {revision} is {changes:?}, and was {known:?}"
            );
            return;
        }
        let previous = self.raises.get(&revision).copied().unwrap_or(revision - 1);
        check!(previous == self.last(), "revision {revision} follows {}", self.last());
        for change in &changes {
            check!(change.key != GIVEN_UP, "a write was proposed after its client had given up");
            let before = self.get(&change.key, revision - 1);
            if change.version == 0 {
                check!(
                    before.is_some(),
                    "revision {revision} deletes {:?}, which does not exist",
                    change.key
                );
            } else {
                let expected =
                    before.map_or((revision, 1), |before| (before.create_revision, before.version + 1));
                check!((change.create_revision, change.version) == expected, "{change:?} follows {before:?}");
                check!(
                    self.unapplied.remove(&change.value),
                    "a write is applied twice, or after its refusal: {change:?}"
                );
            }
            self.keys.entry(change.key.clone()).or_default().push(change.clone());
        }
        self.revisions.insert(revision, changes);
        self.news += 1;
    }

    /// A key at a revision.
    pub(crate) fn get(&self, key: &Bytes, revision: i64) -> Option<&KeyValue> {
        let changes = self.keys.get(key)?;
        let earlier = &changes[..changes.partition_point(|change| change.mod_revision <= revision)];
        earlier.last().filter(|change| change.version > 0)
    }

    /// The keys of a range at a revision.
    pub(crate) fn range(&self, (from, to): &KeyRange, revision: i64) -> Vec<KeyValue> {
        self.keys
            .range::<Bytes, _>(from..to)
            .filter_map(|(key, _)| self.get(key, revision))
            .cloned()
            .collect()
    }

    /// The changes of a range in the revisions `first..=last`.
    pub(crate) fn changes(&self, (from, to): &KeyRange, first: i64, last: i64) -> Vec<KeyValue> {
        let revisions = self.revisions.range(first..).take_while(|(revision, _)| **revision <= last);
        revisions
            .flat_map(|(_, changes)| changes)
            .filter(|change| (from..to).contains(&&change.key))
            .cloned()
            .collect()
    }

    /// Records that a client has seen a revision. `floor` is the oldest one that it may see.
    pub(crate) fn observed(&mut self, revision: i64, floor: i64) {
        check!(revision <= self.last(), "a response has revision {revision}, which no member has applied");
        check!(
            revision >= floor,
            "stale response: revision {revision}, but {floor} was seen before the call began"
        );
        self.seen = self.seen.max(revision);
    }

    /// Records an acknowledged write: its keys with their values, which are empty for deletions.
    pub(crate) fn acknowledged(&mut self, revision: i64, floor: i64, written: &[(Bytes, Bytes)]) {
        self.observed(revision, floor + 1);
        let changes = &self.revisions[&revision];
        let is_same =
            changes.iter().map(|change| (&change.key, &change.value)).eq(written.iter().map(|(k, v)| (k, v)));
        check!(
            is_same,
            "lost write: {written:?} was acknowledged at revision {revision}, which is {changes:?}"
        );
        check!(self.claimed.insert(revision), "two writes were acknowledged at revision {revision}");
    }

    fn lease(&mut self, id: i64) -> &mut LeaseRecord {
        self.leases.entry(id).or_default()
    }

    /// An id that no lease has had. It is as long as those that members choose.
    pub(crate) fn new_lease(&mut self) -> i64 {
        let id = self.leases.keys().next_back().map_or(1 << 60, |last| last + 1);
        self.lease(id);
        id
    }

    /// The leases that were granted and have not ended.
    pub(crate) fn live_leases(&self) -> Vec<i64> {
        self.leases
            .iter()
            .filter(|(_, lease)| lease.is_granted && lease.ended.is_none())
            .map(|(id, _)| *id)
            .collect()
    }

    pub(crate) fn revoking(&mut self, id: i64) {
        self.lease(id).may_be_revoked = true;
    }

    fn lease_ends(&mut self, id: i64) {
        let lease = self.lease(id);
        if lease.ended.is_none() {
            lease.ended = Some(system::now());
            self.news += 1;
            note!("lease {id:x} ends");
            self.check_promise(id);
        }
    }

    /// Records a grant or renewal for `ttl` seconds, whose call began at `begun`.
    pub(crate) fn promised(&mut self, id: i64, begun: u64, ttl: i64) {
        self.lease_answered(id, begun, true);
        // The clock of the leader may be fast.
        let until = begun + ttl.unsigned_abs() * 1_000_000 / (1000 + self.drift);
        let lease = self.lease(id);
        lease.promised_until = lease.promised_until.max(until);
        self.check_promise(id);
    }

    fn check_promise(&mut self, id: i64) {
        let LeaseRecord { promised_until, may_be_revoked, ended, .. } = *self.lease(id);
        if let Some(ended) = ended.filter(|_| !may_be_revoked) {
            check!(
                ended >= promised_until,
                "lease {id:x} ended at {ended} ms, but was promised until {promised_until} ms"
            );
        }
    }

    /// Checks a response that says whether a lease exists. Its grant was acknowledged before the call began.
    pub(crate) fn lease_answered(&mut self, id: i64, begun: u64, exists: bool) {
        let ended = self.lease(id).ended;
        if exists {
            check!(
                ended.is_none_or(|ended| ended >= begun),
                "stale response: lease {id:x} exists after its end"
            );
        } else {
            check!(ended.is_some(), "stale response: lease {id:x} is not found, but has not ended");
        }
    }
}

/// Decodes a record of the table `rev`, as docs/internals/formats.md describes it.
fn decode_record(mut record: &[u8]) -> KeyValue {
    const HAS_PREDECESSOR: u8 = 2;
    if record.get_u8() & HAS_PREDECESSOR != 0 {
        for _ in 0..3 {
            decode_varint(&mut record).expect("a record is valid");
        }
    }
    KeyValue::decode(record).expect("a record is valid")
}

const fn revision_key<'a>(operation: &Operation<'a>) -> Option<&'a [u8]> {
    if let Operation::Put { table: Table::Rev, key, .. } = operation { Some(key) } else { None }
}
