//! A simple model of a user's permissions: a list of permissions that is checked for every key separately.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use api::authpb::{Permission, permission::Type};
use api::etcdserverpb as pb;
use api::etcdserverpb::request_op::Request;
use bytes::Bytes;
use e2e::random::Source;

use etcd_rs_e2e as e2e;

use super::attempts::Attempt;
use super::world::LEASES;

/// A small number of keys, so that random ranges often overlap or touch.
pub(crate) const KEYS: [&str; 10] = ["a", "a1", "a2", "b", "b1", "c", "c1", "d", "e", "e1"];

/// Range ends, some between keys and one after all of them; `"\0"` is an open end.
const ENDS: [&str; 9] = ["a2", "b", "b1", "c", "c1", "d", "e", "f", "\0"];

/// All range starts and ends, and the keys directly after them. A user who has permission for all of these
/// within a range has it for every key in the range.
static EDGES: LazyLock<Vec<String>> = LazyLock::new(|| {
    let edges = KEYS.iter().chain(&ENDS);
    edges.flat_map(|edge| [(*edge).to_owned(), format!("{edge}\0")]).collect()
});

/// The keys that are attached to each lease.
pub(crate) type Leased = BTreeMap<i64, Vec<Bytes>>;

/// A missing permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lack {
    /// Reading keys.
    Read,
    /// Writing keys.
    Write,
    /// Reading the previous values that a put or a delete returns.
    Previous,
    /// Writing the keys of a lease that the request affects.
    Lease,
}

/// The permissions of a user.
#[derive(Debug, Default)]
pub(crate) struct Rights {
    pub(crate) permissions: Vec<Permission>,
}

/// A random key and a range end after it.
pub(crate) fn any_range(source: &mut Source) -> (Bytes, Bytes) {
    let key = one_of(source, &KEYS);
    let end = match source.below(3) {
        0 => "",
        _ => *ENDS
            .iter()
            .cycle()
            .skip(chosen(source, ENDS.len()))
            .find(|end| **end > key || **end == "\0")
            .unwrap(),
    };
    (key.into(), end.into())
}

pub(crate) fn permission(kind: Type, key: impl Into<Bytes>, range_end: impl Into<Bytes>) -> Permission {
    Permission { perm_type: kind.into(), key: key.into(), range_end: range_end.into() }
}

pub(crate) fn one_of<T: Copy>(source: &mut Source, list: &[T]) -> T {
    list[chosen(source, list.len())]
}

fn chosen(source: &mut Source, count: usize) -> usize {
    usize::try_from(source.below(count.try_into().unwrap())).unwrap()
}

/// Whether the range contains the key.
pub(crate) fn contains(key: &[u8], range_end: &[u8], one: &[u8]) -> bool {
    match range_end {
        [] => one == key,
        [0] => one >= key,
        end => one >= key && one < end,
    }
}

/// The permissions in the list that the user lacks.
fn missing<const N: usize>(needed: [(Lack, bool); N]) -> Vec<Lack> {
    needed.into_iter().filter(|(_, has)| !has).map(|(lack, _)| lack).collect()
}

/// Represents all keys of a lock or an election; no permission starts or ends between them.
fn below(name: &str) -> Vec<u8> {
    format!("{name}/").into_bytes()
}

impl Rights {
    /// Random permissions, which often overlap.
    pub(crate) fn any(source: &mut Source) -> Self {
        let any = |source: &mut Source| {
            let (key, range_end) = any_range(source);
            permission(one_of(source, &[Type::Read, Type::Write, Type::Readwrite]), key, range_end)
        };
        let count = 1 + source.below(4);
        let mut permissions: Vec<Permission> = (0..count).map(|_| any(source)).collect();
        // A second permission with the same range would change the type of the first.
        let mut seen = Vec::new();
        permissions.retain(|one| {
            let range = (one.key.clone(), one.range_end.clone());
            let new = !seen.contains(&range);
            seen.push(range);
            new
        });
        Self { permissions }
    }

    pub(crate) fn reads(&self, one: &[u8]) -> bool {
        self.any_of(Type::Read, |permission| contains(&permission.key, &permission.range_end, one))
    }

    pub(crate) fn writes(&self, one: &[u8]) -> bool {
        self.any_of(Type::Write, |permission| contains(&permission.key, &permission.range_end, one))
    }

    fn any_of(&self, kind: Type, matches: impl Fn(&Permission) -> bool) -> bool {
        let kinds = [kind, Type::Readwrite].map(i32::from);
        self.permissions.iter().any(|one| kinds.contains(&one.perm_type) && matches(one))
    }

    fn reads_all(&self, keys: &[Bytes]) -> bool {
        keys.iter().all(|key| self.reads(key))
    }

    fn writes_all(&self, keys: &[Bytes]) -> bool {
        keys.iter().all(|key| self.writes(key))
    }

    /// Whether the user can read, or write, every key in the range.
    pub(crate) fn covers(&self, kind: Type, key: &[u8], range_end: &[u8]) -> bool {
        let mut inside = EDGES.iter().map(String::as_bytes).filter(|one| contains(key, range_end, one));
        let each = inside.all(|one| if kind == Type::Read { self.reads(one) } else { self.writes(one) });
        let endless = self.any_of(kind, |permission| permission.range_end[..] == [0]);
        each && (endless || range_end != [0])
    }

    /// The permissions that the user lacks for an attempt, possibly repeated; empty if it is permitted.
    pub(crate) fn lacks(&self, attempt: &Attempt, leased: &Leased) -> Vec<Lack> {
        match attempt {
            Attempt::Range(range) | Attempt::Stream(range) => {
                self.lacks_to_read(&range.key, &range.range_end)
            }
            Attempt::Put(put) => self.lacks_for_put(put, leased),
            Attempt::Delete(delete) => self.lacks_for_delete(delete),
            Attempt::Txn(txn) => self.lacks_for_txn(txn, leased),
            Attempt::Revoke(id) | Attempt::KeepAlive(id) => {
                missing([(Lack::Lease, self.writes_all(&leased[id]))])
            }
            Attempt::TimeToLive { id, keys } => {
                missing([(Lack::Lease, !keys || self.reads_all(&leased[id]))])
            }
            Attempt::Leases => missing([(Lack::Lease, leased.values().all(|keys| self.reads_all(keys)))]),
            Attempt::Watch(create) => self.lacks_to_read(&create.key, &create.range_end),
            Attempt::Lock { name, lease } | Attempt::Campaign { name, lease } => {
                self.lacks_for_place(&below(name), &leased[lease])
            }
            Attempt::Leader(name) => missing([(Lack::Read, self.reads(&below(name)))]),
            Attempt::Unlock(key) => missing([(Lack::Write, self.writes(key.as_bytes()))]),
            Attempt::Proclaim(key) => self.lacks_for_place(key.as_bytes(), &leased[&LEASES[0]]),
            Attempt::Resign(key) => self.lacks_for_place(key.as_bytes(), &[]),
        }
    }

    /// The missing permissions for reading and then writing a key with a lease that has these keys.
    fn lacks_for_place(&self, key: &[u8], leased: &[Bytes]) -> Vec<Lack> {
        missing([
            (Lack::Read, self.reads(key)),
            (Lack::Write, self.writes(key)),
            (Lack::Lease, self.writes_all(leased)),
        ])
    }

    fn lacks_to_read(&self, key: &[u8], range_end: &[u8]) -> Vec<Lack> {
        missing([(Lack::Read, self.covers(Type::Read, key, range_end))])
    }

    fn lacks_for_put(&self, put: &pb::PutRequest, leased: &Leased) -> Vec<Lack> {
        missing([
            (Lack::Write, self.writes(&put.key)),
            (Lack::Previous, !put.prev_kv || self.reads(&put.key)),
            (Lack::Lease, put.lease == 0 || self.writes_all(&leased[&put.lease])),
        ])
    }

    fn lacks_for_delete(&self, delete: &pb::DeleteRangeRequest) -> Vec<Lack> {
        let covers = |kind| self.covers(kind, &delete.key, &delete.range_end);
        missing([(Lack::Write, covers(Type::Write)), (Lack::Previous, !delete.prev_kv || covers(Type::Read))])
    }

    /// All comparisons and both branches count, whichever is executed.
    fn lacks_for_txn(&self, txn: &pb::TxnRequest, leased: &Leased) -> Vec<Lack> {
        let compares = txn.compare.iter().flat_map(|one| self.lacks_to_read(&one.key, &one.range_end));
        let ops = txn.success.iter().chain(&txn.failure).flat_map(|op| match op.request.as_ref().unwrap() {
            Request::RequestRange(range) => self.lacks_to_read(&range.key, &range.range_end),
            Request::RequestPut(put) => self.lacks_for_put(put, leased),
            Request::RequestDeleteRange(delete) => self.lacks_for_delete(delete),
            Request::RequestTxn(txn) => self.lacks_for_txn(txn, leased),
        });
        compares.chain(ops).collect()
    }
}
