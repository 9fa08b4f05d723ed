//! The requests that a user can attempt.

use api::etcdserverpb as pb;
use api::etcdserverpb::compare::{CompareResult, TargetUnion};
use api::etcdserverpb::range_request::{SortOrder, SortTarget};
use e2e::random::Source;
use e2e::{IntoOp, compare};

use etcd_rs_e2e as e2e;

use super::model::{KEYS, Lack, any_range, one_of};
use super::world::LEASES;

/// A request.
#[derive(Debug, Clone)]
pub(crate) enum Attempt {
    Range(pb::RangeRequest),
    Put(pb::PutRequest),
    Delete(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Revoke(i64),
    KeepAlive(i64),
    TimeToLive {
        id: i64,
        keys: bool,
    },
    Leases,
    Watch(pb::WatchCreateRequest),
    Stream(pb::RangeRequest),
    /// Locks, or campaigns, with this name and lease. Root removes the key afterwards.
    Lock {
        name: &'static str,
        lease: i64,
    },
    Campaign {
        name: &'static str,
        lease: i64,
    },
    Leader(&'static str),
    /// The key need not belong to a lock or a leader.
    Unlock(&'static str),
    Proclaim(&'static str),
    Resign(&'static str),
}

/// The permissions that the user lacks for an attempt.
const WANTED: [&[Lack]; 6] = [&[], &[], &[Lack::Read], &[Lack::Write], &[Lack::Previous], &[Lack::Lease]];

/// The maximum number of random attempts until one lacks the wanted permissions. There may be none.
const DRAWS: usize = 100;

impl Attempt {
    /// A random attempt that reads no revision before `since`. Most purely random attempts would be rejected
    /// for several reasons, so a single missing check would not show. Therefore most attempts are either
    /// permitted or lack a single permission.
    pub(crate) fn any(source: &mut Source, since: i64, lacks: impl Fn(&Self) -> Vec<Lack>) -> Self {
        let kind = source.below(30);
        let wanted = one_of(source, &WANTED);
        let mut attempt = Self::of(kind, source, since);
        for _ in 0..DRAWS {
            if lacks(&attempt) == wanted {
                break;
            }
            attempt = Self::of(kind, source, since);
        }
        attempt
    }

    /// An attempt by its number below 30. Important requests have several numbers.
    fn of(kind: u64, source: &mut Source, since: i64) -> Self {
        match kind {
            0..=4 => Self::Range(range(source, since)),
            5..=7 => Self::Put(put(source)),
            8..=9 => Self::Delete(delete(source)),
            10..=14 => Self::Txn(txn(source, since, 3)),
            15 => Self::Revoke(one_of(source, &LEASES)),
            16 => Self::KeepAlive(one_of(source, &LEASES)),
            17 => Self::TimeToLive { id: one_of(source, &LEASES), keys: source.below(2) == 0 },
            18 => Self::Leases,
            19..=20 => Self::Watch(watch(source)),
            21..=23 => Self::Stream(stream(source, since)),
            24 => Self::Lock { name: one_of(source, &KEYS), lease: one_of(source, &LEASES) },
            25 => Self::Campaign { name: one_of(source, &KEYS), lease: one_of(source, &LEASES) },
            26 => Self::Leader(one_of(source, &KEYS)),
            27 => Self::Unlock(one_of(source, &KEYS)),
            28 => Self::Proclaim(one_of(source, &KEYS)),
            _ => Self::Resign(one_of(source, &KEYS)),
        }
    }
}

/// The latest revision, or one that every round has.
fn any_revision(source: &mut Source, since: i64) -> i64 {
    if source.below(3) == 0 { since + i64::try_from(source.below(10)).unwrap() } else { 0 }
}

/// A range request without the options that a stream does not support.
fn stream(source: &mut Source, since: i64) -> pb::RangeRequest {
    let plain = range(source, since);
    pb::RangeRequest { sort_order: SortOrder::None.into(), sort_target: SortTarget::Key.into(), ..plain }
}

fn range(source: &mut Source, since: i64) -> pb::RangeRequest {
    let (key, range_end) = any_range(source);
    pb::RangeRequest {
        key,
        range_end,
        limit: one_of(source, &[0, 0, 1, 2]),
        revision: any_revision(source, since),
        sort_order: one_of(source, &[SortOrder::None, SortOrder::Ascend, SortOrder::Descend]).into(),
        sort_target: one_of(source, &[SortTarget::Key, SortTarget::Mod, SortTarget::Value]).into(),
        serializable: source.below(2) == 0,
        count_only: source.below(4) == 0,
        keys_only: source.below(4) == 0,
        ..Default::default()
    }
}

fn put(source: &mut Source) -> pb::PutRequest {
    let ignore_value = source.below(8) == 0;
    let ignore_lease = source.below(8) == 0;
    pb::PutRequest {
        key: one_of(source, &KEYS).into(),
        value: if ignore_value { "" } else { "ann's" }.into(),
        lease: if ignore_lease { 0 } else { one_of(source, &[0, 0, LEASES[0], LEASES[1], LEASES[2]]) },
        prev_kv: source.below(3) == 0,
        ignore_value,
        ignore_lease,
    }
}

fn delete(source: &mut Source) -> pb::DeleteRangeRequest {
    let (key, range_end) = any_range(source);
    pb::DeleteRangeRequest { key, range_end, prev_kv: source.below(3) == 0 }
}

/// At most one write per branch, because two writes of the same key would be rejected for that reason.
fn txn(source: &mut Source, since: i64, depth: u64) -> pb::TxnRequest {
    let compares = source.below(3);
    let branch = |source: &mut Source| {
        let mut ops = Vec::new();
        if source.below(2) == 0 {
            ops.push(range(source, since).op());
        }
        match source.below(4) {
            0 => ops.push(put(source).op()),
            1 => ops.push(delete(source).op()),
            2 if depth > 0 => ops.push(txn(source, since, depth - 1).op()),
            _ => {}
        }
        ops
    };
    pb::TxnRequest {
        compare: (0..compares).map(|_| any_compare(source)).collect(),
        success: branch(source),
        failure: branch(source),
    }
}

fn any_compare(source: &mut Source) -> pb::Compare {
    let with = match source.below(4) {
        0 => TargetUnion::Version(0),
        1 => TargetUnion::Value("ann's".into()),
        2 => TargetUnion::CreateRevision(5),
        _ => TargetUnion::Lease(LEASES[0]),
    };
    let result = one_of(source, &[CompareResult::Equal, CompareResult::Greater, CompareResult::NotEqual]);
    let (_, range_end) = any_range(source);
    let one = compare(one_of(source, &KEYS), result, with);
    if source.below(3) == 0 && (range_end[..] == [0] || range_end > one.key) {
        pb::Compare { range_end, ..one }
    } else {
        one
    }
}

fn watch(source: &mut Source) -> pb::WatchCreateRequest {
    let (key, range_end) = any_range(source);
    let start_revision = one_of(source, &[0, 2]);
    pb::WatchCreateRequest {
        key,
        range_end,
        start_revision,
        prev_kv: source.below(2) == 0,
        ..Default::default()
    }
}
