//! The comparisons of transactions.

use std::cmp::Ordering;

use api::etcdserverpb::Compare;
use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use api::mvccpb::KeyValue;
use bytes::Bytes;
use mvcc::RangeOptions;
use prost::Message as _;

use super::View;

/// The number of keys compared at once. Every member evaluates comparisons, and a range may contain all keys,
/// so they must not all be in memory.
const COMPARED_AT_ONCE: i64 = 100;

/// The options to read the first keys of a comparison. Unless it compares values or leases, the index in
/// memory is sufficient.
pub fn compared(compare: &Compare) -> RangeOptions {
    let mut options = RangeOptions::new(compare.key.clone(), compare.range_end.clone());
    options.keys_only = !matches!(compare.target(), CompareTarget::Value | CompareTarget::Lease);
    options.limit = COMPARED_AT_ONCE;
    options
}

/// Whether every key of the range satisfies the comparison. If there is none, a missing key counts as
/// version, revision and lease 0, and never satisfies a comparison of values.
pub(super) fn holds(view: &impl View, compare: &Compare) -> mvcc::Result<bool> {
    if compare.range_end.is_empty() && compare.target() != CompareTarget::Value {
        let kv = view.lookup(&compare.key).map(|meta| KeyValue {
            create_revision: meta.create_revision,
            mod_revision: meta.mod_revision.main(),
            version: meta.version,
            lease: meta.lease.get(),
            ..KeyValue::default()
        });
        return Ok(satisfies(compare, &kv.unwrap_or_default()));
    }
    let mut options = compared(compare);
    let mut found = view.range(&options)?;
    if found.kvs.is_empty() {
        let missing = KeyValue::default();
        return Ok(compare.target() != CompareTarget::Value && satisfies(compare, &missing));
    }
    loop {
        let mut last = Bytes::new();
        for kv in found.kvs {
            let kv = KeyValue::decode(kv).map_err(|error| mvcc::Error::undecodable(&error))?;
            if !satisfies(compare, &kv) {
                return Ok(false);
            }
            last = kv.key;
        }
        if !found.more {
            return Ok(true);
        }
        options.key = [&last[..], &[0][..]].concat().into();
        found = view.range(&options)?;
    }
}

fn satisfies(compare: &Compare, kv: &KeyValue) -> bool {
    let ordering = match (CompareTarget::try_from(compare.target), &compare.target_union) {
        (Ok(CompareTarget::Version), Some(TargetUnion::Version(wanted))) => kv.version.cmp(wanted),
        (Ok(CompareTarget::Create), Some(TargetUnion::CreateRevision(wanted))) => {
            kv.create_revision.cmp(wanted)
        }
        (Ok(CompareTarget::Mod), Some(TargetUnion::ModRevision(wanted))) => kv.mod_revision.cmp(wanted),
        (Ok(CompareTarget::Lease), Some(TargetUnion::Lease(wanted))) => kv.lease.cmp(wanted),
        (Ok(CompareTarget::Value), Some(TargetUnion::Value(wanted))) => kv.value.cmp(wanted),
        // A missing or mismatched target counts as zero or empty.
        (Ok(CompareTarget::Version), _) => kv.version.cmp(&0),
        (Ok(CompareTarget::Create), _) => kv.create_revision.cmp(&0),
        (Ok(CompareTarget::Mod), _) => kv.mod_revision.cmp(&0),
        (Ok(CompareTarget::Lease), _) => kv.lease.cmp(&0),
        (Ok(CompareTarget::Value), _) => kv.value.cmp(&Bytes::new()),
        // etcd treats an unknown target as equal, and an unknown result as satisfied.
        (Err(_), _) => Ordering::Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        Err(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;

    use api::LeaseId;
    use backend::MemBackend;
    use mvcc::{RangeResult, ReadTxn};

    use super::*;

    /// A view that records the largest number of keys it returned at once.
    struct Counting {
        view: ReadTxn,
        most: Cell<usize>,
    }

    impl View for Counting {
        fn range(&self, options: &RangeOptions) -> mvcc::Result<RangeResult> {
            let found = self.view.range(options)?;
            self.most.set(self.most.get().max(found.kvs.len()));
            Ok(found)
        }
        fn lookup(&self, key: &[u8]) -> Option<mvcc::KeyMeta> {
            self.view.lookup(key)
        }
        fn revision(&self) -> i64 {
            self.view.revision()
        }
        fn compact_revision(&self) -> i64 {
            self.view.compact_revision()
        }
    }

    /// Every member loaded the whole range into memory to compare it. If that was too much, it failed again
    /// at each restart.
    #[test]
    fn a_large_range_is_compared_completely_in_chunks() {
        let mut store = mvcc::Store::open(Arc::new(MemBackend::new())).unwrap();
        let mut txn = store.write();
        for n in 0..250 {
            txn.put(format!("k{n:03}").into(), "same".into(), LeaseId::NONE).unwrap();
        }
        txn.put("l".into(), "other".into(), LeaseId::NONE).unwrap();
        txn.commit().unwrap();
        let view = Counting { view: store.reader().read(), most: Cell::new(0) };
        let is_same = |range_end: &'static str| {
            let compare = Compare {
                key: "k".into(),
                range_end: range_end.into(),
                target: CompareTarget::Value.into(),
                result: CompareResult::Equal.into(),
                target_union: Some(TargetUnion::Value("same".into())),
            };
            holds(&view, &compare).unwrap()
        };
        assert!(is_same("l"));
        assert!(!is_same("m"), "the last key differs");
        assert!(!is_same("\0"));
        assert_eq!(view.most.get(), 100);
    }
}
