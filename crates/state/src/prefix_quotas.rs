//! Quotas by prefix: how many keys with a prefix there may be, and how much space they may take.
//!
//! They are part of the replicated state, and every member checks a write when it applies it. A member that does
//! not know them would apply a write that the others refuse. So a quota is only proposed if all members know
//! quotas, and a state with quotas is marked as [`PREFIX_QUOTAS`], so that an older member refuses it.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use api::internal::PrefixQuota;
use backend::{Backend, ReadTx, Table, WriteTx};
use bytes::Bytes;
use mvcc::{RangeOptions, Usage, WriteTxn};
use prost::Message as _;

use crate::{Fatal, Output, OverQuota, PREFIX_QUOTAS, ReplicatedState, Resource};

/// The key of a quota's record is this followed by the prefix.
const RECORD: &[u8] = b"quota/";
/// The end of the range of these keys.
const RECORDS_END: &[u8] = b"quota0";

/// The quotas by prefix. Only the state machine changes them.
#[derive(Debug, Default)]
pub struct PrefixQuotas {
    /// Guards the quotas. The state machine holds it while it checks a write, all others only briefly.
    quotas: RwLock<Quotas>,
}

/// The quotas, by their prefixes.
#[derive(Debug, Default)]
pub struct Quotas(BTreeMap<Bytes, PrefixQuota>);

impl PrefixQuotas {
    /// Loads the quotas alone, for tools.
    ///
    /// # Errors
    /// Fails if a record cannot be read or is invalid.
    pub fn open(backend: &dyn Backend) -> Result<Self, Fatal> {
        let quotas = Self::default();
        quotas.reload(backend)?;
        Ok(quotas)
    }

    /// Reloads the quotas from the backend.
    pub(crate) fn reload(&self, backend: &dyn Backend) -> Result<(), Fatal> {
        let mut quotas = Quotas::default();
        records(&*backend.read()?, |_, record| {
            let quota = PrefixQuota::decode(record).map_err(|error| {
                Fatal::Undecodable(format!(
                    "cannot decode the record of a quota ({error}); restore this member from a snapshot"
                ))
            })?;
            quotas.0.insert(quota.prefix.clone(), quota);
            Ok(())
        })?;
        *self.quotas.write().unwrap_or_else(PoisonError::into_inner) = quotas;
        Ok(())
    }

    /// The current quotas. The guard blocks changes of quotas, so callers keep it only briefly.
    pub fn read(&self) -> RwLockReadGuard<'_, Quotas> {
        self.quotas.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// What a member must know to apply entries to a state with these quotas.
    pub fn features(&self) -> u64 {
        if self.read().is_empty() { 0 } else { PREFIX_QUOTAS }
    }
}

impl Quotas {
    /// Whether no prefix has a quota.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether exactly this prefix has a quota.
    pub fn contains(&self, prefix: &[u8]) -> bool {
        self.0.contains_key(prefix)
    }

    /// All quotas, in the order of their prefixes.
    pub fn iter(&self) -> impl Iterator<Item = &PrefixQuota> {
        self.0.values()
    }

    /// The quotas that count this key, longest prefix first. It takes a search for each level of quotas around
    /// the key, however many there are elsewhere.
    pub fn of<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a PrefixQuota> {
        // No prefix of the key that is longer than this one has a quota, except those already returned.
        let mut longest = Some(key);
        std::iter::from_fn(move || {
            loop {
                let up_to = (Bound::Unbounded, Bound::Included(longest?));
                let (prefix, quota) = self.0.range::<[u8], _>(up_to).next_back()?;
                let common = longest?.iter().zip(prefix).take_while(|(a, b)| a == b).count();
                if common == prefix.len() {
                    longest = common.checked_sub(1).map(|shorter| &key[..shorter]);
                    return Some(quota);
                }
                longest = Some(&key[..common]);
            }
        })
    }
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

/// Replaces the limits of a prefix, or removes them if there are none.
pub(crate) fn set(state: &ReplicatedState, txn: &mut WriteTxn<'_>, quota: PrefixQuota) -> Output {
    let mut quotas = state.prefix_quotas.quotas.write().unwrap_or_else(PoisonError::into_inner);
    let key = [RECORD, &quota.prefix].concat();
    if quota.bytes == 0 && quota.keys == 0 {
        txn.tx().delete(Table::Cluster, &key);
        quotas.0.remove(&quota.prefix);
    } else {
        txn.tx().put(Table::Cluster, &key, &quota.encode_to_vec());
        quotas.0.insert(quota.prefix.clone(), quota);
    }
    Output::Revision(txn.revision())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quotas<'a>(prefixes: impl IntoIterator<Item = &'a [u8]>) -> Quotas {
        let quota = |prefix: &[u8]| PrefixQuota { prefix: prefix.to_vec().into(), bytes: 1, keys: 1 };
        Quotas(prefixes.into_iter().map(|prefix| (prefix.to_vec().into(), quota(prefix))).collect())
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
