//! Computes the result of a range: its keys, their order and their number.
//!
//! The steps are etcd's: take the keys in ascending order at the revision, filter, sort, apply the limit. A
//! range that has no filter and is sorted by key, or has sort order "none", examines only `limit + 1` keys,
//! even if it then sorts them by another field. So a range with limit 2, sort order "none" and sort target
//! "mod revision" sorts only the first three keys, as in etcd.
//!
//! Everything but the values comes from the index.

use bytes::Bytes;

use crate::key_value::{self, KeyValue};
use crate::options::{Span, count};
use crate::tree::{Item, KeyBuffer, Tree};
use crate::{Error, KeyMeta, Order, RangeOptions, RangeResult, Result, Revision, Target};

/// Loads the messages of changes.
pub(crate) trait Messages {
    /// Returns the messages of these changes; `revisions` must ascend.
    ///
    /// # Errors
    /// A compaction has deleted some of them, or the backend failed.
    fn messages(&self, revisions: &[Revision]) -> Result<Vec<Bytes>>;
}

/// A key found by a range.
pub(crate) trait Entry {
    /// What [`key`](Self::key) keeps from one entry to the next.
    type Buffer: Default;

    fn key<'b>(&'b self, buffer: &'b mut Self::Buffer) -> &'b [u8];
    fn meta(&self) -> KeyMeta;
}

impl<'a> Entry for Item<'a> {
    type Buffer = KeyBuffer<'a>;

    fn key<'b>(&'b self, buffer: &'b mut Self::Buffer) -> &'b [u8] {
        Item::key(self, buffer)
    }
    fn meta(&self) -> KeyMeta {
        Item::meta(self)
    }
}

impl Entry for crate::history::Past {
    type Buffer = ();

    fn key<'b>(&'b self, (): &'b mut ()) -> &'b [u8] {
        &self.0
    }
    fn meta(&self) -> KeyMeta {
        self.1
    }
}

/// The messages of these entries without values. They have their leases as in etcd 3.6, which Vitess needs for its locks.
pub(crate) fn only_keys<E: Entry>(found: &[E]) -> Vec<Bytes> {
    let mut buffer = E::Buffer::default();
    found.iter().map(|entry| key_value::without_value(entry.key(&mut buffer), &entry.meta())).collect()
}

/// The ranks of a span's keys in the tree.
pub(crate) fn ranks(tree: &Tree, span: Span<'_>) -> std::ops::Range<usize> {
    match span {
        Span::One(key) => {
            let rank = tree.rank(key);
            rank..rank + usize::from(tree.find(key).is_some())
        }
        Span::From(key) => tree.rank(key)..tree.len(),
        Span::Between(key, end) => {
            let first = tree.rank(key);
            first..tree.rank(end).max(first)
        }
    }
}

/// Computes a range's result from a tree. The caller sets the revision.
pub(crate) fn in_tree(tree: &Tree, options: &RangeOptions, messages: &impl Messages) -> Result<RangeResult> {
    if options.count_only {
        return Ok(counted(ranks(tree, options.span()).len()));
    }
    let (found, keys) = select(tree, options);
    finish(found, keys, options, messages)
}

/// Returns the examined keys that pass the filters, and the number of all keys in the range.
pub(crate) fn select<'a>(tree: &'a Tree, options: &RangeOptions) -> (Vec<Item<'a>>, usize) {
    let passes = |item: &Item<'_>| options.passes(&item.meta());
    if let Span::One(key) = options.span() {
        let found = tree.find(key);
        let keys = usize::from(found.is_some());
        return (found.into_iter().filter(passes).collect(), keys);
    }
    let ranks = ranks(tree, options.span());
    let keys = ranks.len();
    let looked_at = options.looked_at(ranks);
    let items = tree.iter(looked_at.start).take(looked_at.len());
    (if options.is_filtered() { items.filter(passes).collect() } else { items.collect() }, keys)
}

pub(crate) fn counted(keys: usize) -> RangeResult {
    RangeResult { count: count(keys), ..RangeResult::default() }
}

/// Sorts `found`, applies the limit and loads the values. `found` has the examined keys that passed the
/// filters; `keys` is the number of all keys in the range.
pub(crate) fn finish<E: Entry>(
    mut found: Vec<E>,
    keys: usize,
    options: &RangeOptions,
    messages: &impl Messages,
) -> Result<RangeResult> {
    let more = found.len() > options.returned_max();
    let kvs = if options.target == Target::Value {
        let mut valued = by_value(found, options.order, messages)?;
        valued.truncate(options.returned_max());
        let (found, kvs): (Vec<E>, _) = valued.into_iter().unzip();
        if options.keys_only { only_keys(&found) } else { kvs }
    } else {
        sort(&mut found, options.target, options.order);
        found.truncate(options.returned_max());
        if options.keys_only { only_keys(&found) } else { fetch(&found, messages)? }
    };
    Ok(RangeResult { revision: 0, count: count(keys), more, kvs })
}

/// The sort is stable, so entries with equal fields stay in their order.
pub(crate) fn sort<E: Entry>(found: &mut [E], target: Target, order: Order) {
    let number: fn(&KeyMeta) -> i64 = match target {
        Target::Key if order == Order::Descend => return found.reverse(),
        Target::Key | Target::Value => return,
        Target::Version => |meta| meta.version,
        Target::Create => |meta| meta.create_revision,
        Target::Mod => |meta| meta.mod_revision.main(),
    };
    if order == Order::Descend {
        found.sort_by_cached_key(|entry| std::cmp::Reverse(number(&entry.meta())));
    } else {
        found.sort_by_cached_key(|entry| number(&entry.meta()));
    }
}

fn by_value<E: Entry>(found: Vec<E>, order: Order, messages: &impl Messages) -> Result<Vec<(E, Bytes)>> {
    let kvs = fetch(&found, messages)?;
    let mut valued = Vec::with_capacity(found.len());
    for (entry, kv) in found.into_iter().zip(kvs) {
        let value =
            KeyValue::decode(&kv).ok_or_else(|| Error::invariant("a stored message does not decode"))?.value;
        valued.push((key_value::place(&kv, value), entry, kv));
    }
    let compare = |(a, _, x): &(std::ops::Range<usize>, E, Bytes), (b, _, y): &(_, E, Bytes)| {
        let b: &std::ops::Range<usize> = b;
        x[a.clone()].cmp(&y[b.clone()])
    };
    match order {
        Order::Descend => valued.sort_by(|a, b| compare(b, a)),
        Order::None | Order::Ascend => valued.sort_by(compare),
    }
    Ok(valued.into_iter().map(|(_, entry, kv)| (entry, kv)).collect())
}

/// Loads the entries' messages.
pub(crate) fn fetch<E: Entry>(found: &[E], messages: &impl Messages) -> Result<Vec<Bytes>> {
    if let [one] = found {
        return messages.messages(&[one.meta().mod_revision]);
    }
    fetch_changes(found.iter().map(|entry| entry.meta().mod_revision), messages)
}

/// Returns the messages of changes in the given order. They are loaded in the order in which they are stored.
pub(crate) fn fetch_changes(
    changes: impl Iterator<Item = Revision>,
    messages: &impl Messages,
) -> Result<Vec<Bytes>> {
    let mut wanted: Vec<(Revision, usize)> = changes.zip(0..).collect();
    wanted.sort_unstable();
    let revisions: Vec<Revision> = wanted.iter().map(|(revision, _)| *revision).collect();
    if revisions.is_empty() {
        return Ok(Vec::new());
    }
    let mut kvs = vec![Bytes::new(); wanted.len()];
    for ((_, at), kv) in wanted.into_iter().zip(messages.messages(&revisions)?) {
        kvs[at] = kv;
    }
    Ok(kvs)
}
