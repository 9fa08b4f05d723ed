//! Quotas by prefix: how many keys with a prefix there may be, and how much space they may take.
//!
//! They are part of the replicated state, and every member checks a write when it applies it. A state with quotas
//! is marked as [`PREFIX_QUOTAS`], and one with limits of history as [`HISTORY_QUOTAS`].

use std::collections::BTreeMap;
use std::ops::Bound;

use api::internal::{HistoryQuota, PrefixQuota};
use backend::{Backend, ReadTx, Table, WriteTx};
use bytes::Bytes;
use mvcc::{RangeOptions, Usage, WriteTxn};
use parking_lot::{RwLock, RwLockReadGuard};
use prost::Message as _;

use crate::{
    Fatal, HISTORY_QUOTAS, HistoryLimit, Output, OverQuota, PREFIX_QUOTAS, ReplicatedState, Resource,
};

/// The key of a quota's record is this followed by the prefix.
const RECORD: &[u8] = b"quota/";
/// The end of the range of these keys.
const RECORDS_END: &[u8] = b"quota0";
/// The first byte of a record that is a [`HistoryQuota`]. No message begins with it.
const WITH_HISTORY: u8 = 0;

/// The quotas by prefix. Only the state machine changes them.
#[derive(Debug, Default)]
pub struct PrefixQuotas {
    /// Guards the quotas. The state machine holds it while it checks a write, all others only briefly.
    quotas: RwLock<Quotas>,
}

/// The quotas, by their prefixes.
#[derive(Debug, Default)]
pub struct Quotas {
    by_prefix: BTreeMap<Bytes, PrefixQuota>,
    /// The limits of history. Each has a quota with the same prefix, which may limit nothing else.
    histories: BTreeMap<Bytes, HistoryLimit>,
}

impl PrefixQuotas {
    /// Loads the quotas alone, for tools. The histories are not counted.
    ///
    /// # Errors
    /// Fails if a record cannot be read or is invalid.
    pub fn open(backend: &dyn Backend) -> Result<Self, Fatal> {
        let quotas = Quotas::load(backend, |_, limit| Ok(HistoryLimit::new(limit)))?;
        Ok(Self { quotas: RwLock::new(quotas) })
    }

    /// Reloads the quotas from the backend, and counts the limited histories in its keyspace.
    pub(crate) fn reload(&self, backend: &dyn Backend, txn: &WriteTxn<'_>) -> Result<(), Fatal> {
        let quotas = Quotas::load(backend, |prefix, limit| HistoryLimit::count(txn, prefix, limit))?;
        *self.quotas.write() = quotas;
        Ok(())
    }

    /// Updates the limited histories after a request. `before` is the revision and the compacted revision before
    /// that request. Every request passes here, so deletes by leases count, and the division of entries into
    /// batches makes no difference.
    pub(crate) fn count_history(&self, txn: &WriteTxn<'_>, before: (i64, i64)) {
        if self.read().histories.is_empty() {
            return;
        }
        let (revision, compacted) = before;
        let Quotas { by_prefix, histories } = &mut *self.quotas.write();
        txn.for_each_growth(revision, |growth| {
            for quota in around(by_prefix, growth.key) {
                if let Some(history) = histories.get_mut(&quota.prefix) {
                    history.grow(growth.revision, growth.bytes);
                }
            }
        });
        if txn.compact_revision() != compacted {
            histories.values_mut().for_each(|history| history.compact(txn.compact_revision()));
        }
    }

    /// The current quotas. The guard blocks changes of quotas, so callers keep it only briefly.
    pub fn read(&self) -> RwLockReadGuard<'_, Quotas> {
        self.quotas.read()
    }

    /// What a member must know to apply entries to a state with these quotas.
    pub fn features(&self) -> u64 {
        let quotas = self.read();
        match (quotas.is_empty(), quotas.histories.is_empty()) {
            (true, _) => 0,
            (false, true) => PREFIX_QUOTAS,
            (false, false) => PREFIX_QUOTAS | HISTORY_QUOTAS,
        }
    }
}

impl Quotas {
    /// Reads the records. `history` gets each prefix whose history is limited, and its limit.
    fn load(
        backend: &dyn Backend,
        history: impl Fn(&[u8], u64) -> mvcc::Result<HistoryLimit>,
    ) -> Result<Self, Fatal> {
        let mut quotas = Self::default();
        for (quota, history_bytes) in stored(backend)? {
            if history_bytes > 0 {
                quotas.histories.insert(quota.prefix.clone(), history(&quota.prefix, history_bytes)?);
            }
            quotas.by_prefix.insert(quota.prefix.clone(), quota);
        }
        Ok(quotas)
    }

    /// Whether no prefix has a quota.
    pub fn is_empty(&self) -> bool {
        self.by_prefix.is_empty()
    }

    /// Whether exactly this prefix has a quota.
    pub fn contains(&self, prefix: &[u8]) -> bool {
        self.by_prefix.contains_key(prefix)
    }

    /// All quotas, in the order of their prefixes.
    pub fn iter(&self) -> impl Iterator<Item = &PrefixQuota> {
        self.by_prefix.values()
    }

    /// A copy of all quotas, each with the size and the limit of its history, or zeros if that is not limited.
    /// The state machine needs the lock, so callers measure the prefixes from this copy.
    pub fn to_vec(&self) -> Vec<(PrefixQuota, (u64, u64))> {
        let sizes = |history: &HistoryLimit| (history.used(), history.limit());
        self.iter().map(|quota| (quota.clone(), self.history(&quota.prefix).map_or((0, 0), sizes))).collect()
    }

    /// The limit for the history of exactly this prefix.
    pub fn history(&self, prefix: &[u8]) -> Option<&HistoryLimit> {
        self.histories.get(prefix)
    }

    /// The quotas that count this key, longest prefix first. It takes a search for each level of quotas around
    /// the key, however many there are elsewhere.
    pub fn of<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a PrefixQuota> {
        around(&self.by_prefix, key)
    }
}

/// See [`Quotas::of`].
fn around<'a>(
    quotas: &'a BTreeMap<Bytes, PrefixQuota>,
    key: &'a [u8],
) -> impl Iterator<Item = &'a PrefixQuota> {
    // No prefix of the key that is longer than this one has a quota, except those already returned.
    let mut longest = Some(key);
    std::iter::from_fn(move || {
        loop {
            let up_to = (Bound::Unbounded, Bound::Included(longest?));
            let (prefix, quota) = quotas.range::<[u8], _>(up_to).next_back()?;
            let common = longest?.iter().zip(prefix).take_while(|(a, b)| a == b).count();
            if common == prefix.len() {
                longest = common.checked_sub(1).map(|shorter| &key[..shorter]);
                return Some(quota);
            }
            longest = Some(&key[..common]);
        }
    })
}

/// Reads all quotas, each with its limit of history.
fn stored(backend: &dyn Backend) -> Result<Vec<(PrefixQuota, u64)>, Fatal> {
    let mut quotas = Vec::new();
    records(&*backend.read()?, |_, record| {
        let quota = match record {
            [WITH_HISTORY, message @ ..] => HistoryQuota::decode(message)
                .map(|found| (found.quota.unwrap_or_default(), found.history_bytes)),
            _ => PrefixQuota::decode(record).map(|quota| (quota, 0)),
        };
        quotas.push(quota.map_err(|error| {
            Fatal::Undecodable(format!(
                "cannot decode the record of a quota ({error}); restore this member from a snapshot"
            ))
        })?);
        Ok(())
    })?;
    Ok(quotas)
}

/// The range of the keys that a quota counts.
pub fn range(quota: &PrefixQuota) -> RangeOptions {
    RangeOptions::prefix(quota.prefix.clone())
}

/// Whether a write would exceed a quota: it is exceeded afterwards, and by more than before. So a quota that is
/// lower than what was there before still allows writes that need no additional space.
pub(crate) fn exceeded(quota: &PrefixQuota, before: Usage, after: Usage) -> Option<OverQuota> {
    let exceeds = |limit: u64, before: u64, after: u64| limit > 0 && after > limit && after > before;
    let (limit, resource) = if exceeds(quota.bytes, before.bytes, after.bytes) {
        (quota.bytes, Resource::Bytes)
    } else if exceeds(quota.keys, before.keys, after.keys) {
        (quota.keys, Resource::Keys)
    } else {
        return None;
    };
    Some(OverQuota { prefix: quota.prefix.clone(), limit, resource })
}

/// Visits the records of all quotas. Snapshots contain them as they are.
///
/// # Errors
/// Fails if the backend or `visit` does.
pub fn records(
    view: &dyn ReadTx,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), Fatal>,
) -> Result<(), Fatal> {
    let mut records = view.scan(Table::Cluster, RECORD, Some(RECORDS_END))?;
    while let Some((key, record)) = records.next()? {
        visit(key, record)?;
    }
    Ok(())
}

/// Writes a record of [`records`] to another state. Others are ignored.
pub fn restore(tx: &mut WriteTx, key: &[u8], record: &[u8]) {
    if key.starts_with(RECORD) {
        tx.put(Table::Cluster, key, record);
    }
}

/// Writes these quotas to another state, in place of those that it has.
pub fn restore_all(tx: &mut WriteTx, quotas: &[HistoryQuota]) {
    tx.delete_range(Table::Cluster, RECORD, RECORDS_END);
    for HistoryQuota { quota, history_bytes } in quotas {
        let Some(quota) = quota else { continue };
        if let Some(record) = encode(quota, *history_bytes) {
            tx.put(Table::Cluster, &[RECORD, &quota.prefix].concat(), &record);
        }
    }
}

/// The record of a quota; `None` if it limits nothing.
fn encode(quota: &PrefixQuota, history_bytes: u64) -> Option<Vec<u8>> {
    if history_bytes > 0 {
        let message = HistoryQuota { quota: Some(quota.clone()), history_bytes };
        return Some([vec![WITH_HISTORY], message.encode_to_vec()].concat());
    }
    (quota.bytes > 0 || quota.keys > 0).then(|| quota.encode_to_vec())
}

/// Replaces the limits of a prefix, or removes them if there are none.
pub(crate) fn set(
    state: &ReplicatedState,
    txn: &mut WriteTxn<'_>,
    quota: PrefixQuota,
    history_bytes: u64,
) -> Result<Output, Fatal> {
    let prefix = quota.prefix.clone();
    let key = [RECORD, &quota.prefix].concat();
    // The count may take long, so it runs without the lock.
    let is_new = history_bytes > 0 && state.prefix_quotas.read().history(&prefix).is_none();
    let counted = is_new.then(|| HistoryLimit::count(txn, &prefix, history_bytes)).transpose()?;
    let mut quotas = state.prefix_quotas.quotas.write();
    let history = quotas.histories.remove(&prefix).or(counted).filter(|_| history_bytes > 0);
    if let Some(history) = history {
        quotas.histories.insert(prefix.clone(), history.with_limit(history_bytes));
    }
    if let Some(record) = encode(&quota, history_bytes) {
        txn.tx().put(Table::Cluster, &key, &record);
        quotas.by_prefix.insert(prefix, quota);
    } else {
        txn.tx().delete(Table::Cluster, &key);
        quotas.by_prefix.remove(&prefix);
    }
    Ok(Output::Revision(txn.revision()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quotas<'a>(prefixes: impl IntoIterator<Item = &'a [u8]>) -> Quotas {
        let quota = |prefix: &[u8]| PrefixQuota { prefix: prefix.to_vec().into(), bytes: 1, keys: 1 };
        let by_prefix = prefixes.into_iter().map(|prefix| (prefix.to_vec().into(), quota(prefix))).collect();
        Quotas { by_prefix, ..Quotas::default() }
    }

    #[test]
    fn a_key_counts_towards_the_quotas_of_all_its_prefixes() {
        // All texts of up to three of these bytes.
        let mut texts = vec![vec![]];
        for length in 0..3 {
            let longer = texts.iter().filter(|text| text.len() == length);
            let longer: Vec<_> =
                longer.flat_map(|text| [0, b'a', 0xff].map(|byte| [&text[..], &[byte]].concat())).collect();
            texts.extend(longer);
        }
        for step in 1..texts.len() {
            let prefixes: Vec<&[u8]> = texts.iter().skip(step / 3).step_by(step).map(Vec::as_slice).collect();
            let quotas = quotas(prefixes.iter().copied());
            for key in &texts {
                let found: Vec<&[u8]> = quotas.of(key).map(|quota| &quota.prefix[..]).collect();
                let mut expected: Vec<&[u8]> =
                    prefixes.iter().copied().filter(|prefix| key.starts_with(prefix)).collect();
                expected.sort_by_key(|prefix| std::cmp::Reverse(prefix.len()));
                assert_eq!(found, expected, "{key:?} with {prefixes:?}");
            }
        }
    }

    #[test]
    fn only_a_write_that_takes_more_than_before_exceeds_a_quota() {
        let quota = PrefixQuota { prefix: "a".into(), bytes: 10, keys: 2 };
        let judged = |before: (u64, u64), after: (u64, u64)| {
            let usage = |(keys, bytes)| Usage { keys, bytes };
            exceeded(&quota, usage(before), usage(after)).map(|excess| (excess.resource, excess.limit))
        };
        assert_eq!(judged((1, 5), (2, 10)), None);
        assert_eq!(judged((1, 5), (2, 11)), Some((Resource::Bytes, 10)));
        assert_eq!(judged((2, 5), (3, 6)), Some((Resource::Keys, 2)));
        assert_eq!(judged((9, 90), (9, 90)), None);
        assert_eq!(judged((9, 90), (8, 89)), None);
        assert_eq!(judged((9, 90), (9, 91)), Some((Resource::Bytes, 10)));
        assert_eq!(judged((9, 90), (10, 89)), Some((Resource::Keys, 2)));
    }
}
