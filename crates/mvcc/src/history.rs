//! Reads of history on disk: values by revision, keys at an old revision, changes in order.

use std::collections::{HashMap, VecDeque};

use backend::{Cursor, Table};
use bytes::{Buf as _, Bytes};

use crate::commit::{Change, ChangeKind, Changes};
use crate::key_value::{self, KeyValue};
use crate::options::Span;
use crate::record::Record;
use crate::value_cache::LiveRead;
use crate::view::Shared;
use crate::{Error, KeyMeta, RangeOptions, Result, Revision, compaction, index_entry};

/// The number of newer versions of a key that a scan steps over before it seeks.
const STEPS_MAX: usize = 8;

pub(crate) fn corrupt_record(key: &[u8]) -> Error {
    Error::corrupt(Table::Rev, key, "the record does not decode")
}

fn corrupt_entry(key: &[u8]) -> Error {
    Error::corrupt(Table::Index, key, "the entry does not decode")
}

/// Extracts the message from a stored record.
pub(crate) fn message(key: &[u8], mut record: Bytes) -> Result<Bytes> {
    let kv_len = Record::decode(&record).ok_or_else(|| corrupt_record(key))?.kv.len();
    record.advance(record.len() - kv_len);
    Ok(record)
}

/// Extracts the messages of these changes from the records that `load` returns for their keys.
pub(crate) fn messages(
    revisions: &[Revision],
    load: impl FnOnce(&[&[u8]]) -> backend::Result<Vec<Option<Bytes>>>,
) -> Result<Vec<Option<Bytes>>> {
    let keys: Vec<_> = revisions.iter().map(|revision| revision.to_bytes()).collect();
    let borrowed: Vec<&[u8]> = keys.iter().map(<[u8; 16]>::as_slice).collect();
    let records = load(&borrowed)?;
    keys.iter().zip(records).map(|(key, record)| record.map(|r| message(key, r)).transpose()).collect()
}

/// A key and its metadata at an old revision.
pub(crate) type Past = (Bytes, KeyMeta);

impl Shared {
    /// Returns the messages of these changes, in the same order; `None` for records that no longer exist.
    /// See [`cached`](Self::cached) for `live`.
    pub(crate) fn messages(
        &self,
        revisions: &[Revision],
        live: Option<LiveRead>,
    ) -> Result<Vec<Option<Bytes>>> {
        self.cached(revisions, live, |missing| self.load(missing))
    }

    pub(crate) fn message_in_memory(&self, revision: Revision) -> Option<Bytes> {
        let key = revision.to_bytes();
        let stored = || message(&key, self.backend.get_in_memory(Table::Rev, &key)?).ok();
        self.values.find(revision).or_else(stored)
    }

    fn load(&self, revisions: &[Revision]) -> Result<Vec<Option<Bytes>>> {
        if let [revision] = revisions {
            let key = revision.to_bytes();
            let record = self.backend.get(Table::Rev, &key)?;
            return Ok(vec![record.map(|record| message(&key, record)).transpose()?]);
        }
        messages(revisions, |keys| self.backend.multi_get(Table::Rev, keys))
    }

    /// Returns at most `limit` keys of a span, as they were at an old revision.
    ///
    /// # Errors
    /// The revision is compacted. This is checked after the scan, because deleted entries leave no visible
    /// gap: if the scan missed an entry, the compaction that deleted it is visible by then.
    pub(crate) fn keys_at(&self, span: Span<'_>, revision: i64, limit: usize) -> Result<Vec<Past>> {
        let mut keys = Vec::new();
        self.for_each_at(span, revision, |key, meta| {
            keys.push((Bytes::copy_from_slice(key), meta));
            keys.len() < limit
        })?;
        Ok(keys)
    }

    /// Returns the keys of a range at an old revision that match the options' filters, and the number of all
    /// keys in the range. Keys beyond the limit are only counted, so a page needs memory for a page only.
    ///
    /// # Errors
    /// As [`keys_at`](Self::keys_at).
    pub(crate) fn range_at(&self, options: &RangeOptions, revision: i64) -> Result<(Vec<Past>, usize)> {
        if !options.looks_at_all() && !options.takes_last() {
            let found = self.keys_at(options.span(), revision, options.keys_max())?;
            let keys = match found.get(options.returned_max()) {
                Some((next, _)) => {
                    options.returned_max() + self.count_rest(next, &options.range_end, revision)?
                }
                None => found.len(),
            };
            return Ok((found, keys));
        }
        let mut found = VecDeque::new();
        let mut keys = 0;
        self.for_each_at(options.span(), revision, |key, meta| {
            keys += 1;
            if !options.passes(&meta) {
                return true;
            }
            if found.len() == options.keys_max() {
                found.pop_front();
            }
            found.push_back((Bytes::copy_from_slice(key), meta));
            true
        })?;
        Ok((found.into(), keys))
    }

    pub(crate) fn count_at(&self, span: Span<'_>, revision: i64) -> Result<usize> {
        if let Some(keys) = self.count_in_memory(span, revision) {
            return Ok(keys);
        }
        let mut keys = 0;
        self.for_each_at(span, revision, |_, _| {
            keys += 1;
            true
        })?;
        Ok(keys)
    }

    pub(crate) fn for_each_at(
        &self,
        span: Span<'_>,
        revision: i64,
        mut visit: impl FnMut(&[u8], KeyMeta) -> bool,
    ) -> Result<()> {
        let newest = index_entry::descending(Revision::new(revision, i64::MAX));
        let mut from = Vec::new();
        let mut to = Vec::new();
        match span {
            Span::One(key) => {
                index_entry::encode_key(key, &mut from);
                to.extend_from_slice(&from);
                index_entry::advance_past(&mut to);
                from.extend_from_slice(&newest);
            }
            Span::From(key) => index_entry::encode_key(key, &mut from),
            Span::Between(key, end) => {
                index_entry::encode_key(key, &mut from);
                index_entry::encode_key(end, &mut to);
            }
        }
        let to = (!to.is_empty()).then_some(&to[..]);
        if to.is_none_or(|to| &from[..] < to) {
            let entries = self.backend.scan(Table::Index, &from, to)?;
            let mut walk = Walk { entries, revision, newest, place: Vec::new(), key: Vec::new() };
            while let Some(meta) = walk.next_key()? {
                if !visit(&walk.key, meta) {
                    break;
                }
            }
        }
        self.check_compacted(revision)
    }

    /// Returns the history from request `from` to request `last`: at least one request, and only whole
    /// requests, until one of the limits is reached. The size of a change includes the size of the record
    /// that it supersedes. The history ends before a request that exceeds `request_bytes_max`, and is `None` if
    /// that is the request `from`. If only revisions without changes precede it, the history is the last of those.
    pub(crate) fn changes(
        &self,
        (from, last): (i64, i64),
        max_revisions: usize,
        max_bytes: usize,
        request_bytes_max: usize,
    ) -> Result<Option<Vec<Changes>>> {
        let mut history: Vec<Changes> = Vec::new();
        let mut bytes = 0_u64;
        let mut request_start = 0;
        let mut is_cut = false;
        self.for_each_change(Revision::new(from, 0), last, |revision, change, size| {
            let full = !history.is_empty() && (history.len() >= max_revisions || bytes >= max_bytes as u64);
            match history.last_mut() {
                Some(open) if open.main == revision.main() => {
                    is_cut = bytes - request_start > request_bytes_max as u64;
                    open.changes.push(change);
                }
                _ if full => return false,
                _ => {
                    request_start = bytes;
                    history.push(Changes { main: revision.main(), changes: vec![change] });
                }
            }
            bytes += size;
            !is_cut
        })?;
        if let Some(large) = history.pop_if(|_| is_cut)
            && history.is_empty()
            && large.main > from
        {
            history.push(Changes { main: large.main - 1, changes: Vec::new() });
        }
        history.iter_mut().for_each(settle_previous);
        Ok((!is_cut || !history.is_empty()).then_some(history))
    }

    /// Returns about `max_bytes` of one committed request from the change `from` on, and the change after them.
    pub(crate) fn part_of_request(
        &self,
        from: Revision,
        max_bytes: usize,
    ) -> Result<(Changes, Option<Revision>)> {
        let main = from.main();
        let mut changes = Vec::new();
        let mut bytes = 0;
        let mut next = None;
        self.for_each_change(from, main, |revision, change, size| {
            next = (bytes > max_bytes as u64).then_some(revision);
            changes.extend(next.is_none().then_some(change));
            bytes += size;
            next.is_none()
        })?;
        // The first change of the same key may be in another part.
        for change in changes.iter_mut().filter(|change| change.previous.is_some_and(|at| at.main() == main))
        {
            change.previous = match self.keys_at(Span::One(&change.key), main - 1, 1) {
                Err(Error::Compacted) => None,
                found => found?.pop().map(|(_, meta)| meta.mod_revision),
            };
        }
        Ok((Changes { main, changes }, next))
    }

    /// Visits the changes from `from` to request `last` with their sizes, until `visit` returns false.
    fn for_each_change(
        &self,
        from: Revision,
        last: i64,
        mut visit: impl FnMut(Revision, Change, u64) -> bool,
    ) -> Result<()> {
        self.check_stored(from.main())?;
        compaction::scan(self, from, last, usize::MAX, |revision, record, place| {
            let change = change(revision, record).ok_or_else(|| corrupt_record(place))?;
            let size = record.kv.len() as u64 + record.predecessor.map_or(0, |predecessor| predecessor.len);
            Ok(visit(revision, change, size))
        })?;
        self.check_stored(from.main())
    }
}

fn change(revision: Revision, record: &Record<'_>) -> Option<Change> {
    let stored = KeyValue::decode(record.kv)?;
    let previous = record.predecessor.map(|predecessor| predecessor.revision);
    if record.tombstone {
        let kv = key_value::deleted(stored.key, revision);
        let key = KeyValue::decode(&kv)?.key;
        let key = kv.slice(key_value::place(&kv, key));
        return Some(Change { key, kind: ChangeKind::Delete, kv, previous, ..Change::default() });
    }
    let kv = Bytes::copy_from_slice(record.kv);
    let key = kv.slice(key_value::place(record.kv, stored.key));
    Some(Change {
        key,
        kind: ChangeKind::Put,
        kv,
        create_revision: stored.create_revision,
        version: stored.version,
        lease: api::LeaseId::new(stored.lease),
        previous,
    })
}

/// Sets `previous` of each change to the key's record before the request, also for later changes of the same
/// key.
pub(crate) fn settle_previous(request: &mut Changes) {
    if request.changes.is_sorted_by(|a, b| a.key < b.key) {
        return;
    }
    let mut first: HashMap<Bytes, Option<Revision>> = HashMap::with_capacity(request.changes.len());
    for change in &mut request.changes {
        change.previous = *first.entry(change.key.clone()).or_insert(change.previous);
    }
}

/// Iterates over the live keys in the `index` table at one revision.
struct Walk<'a> {
    entries: Box<dyn Cursor + 'a>,
    revision: i64,
    /// A suffix for seeking: after `place`, it leads to the key's newest entry visible at `revision`.
    newest: [u8; Revision::LEN],
    /// The prefix of the current key's entries; empty before the first key.
    place: Vec<u8>,
    key: Vec<u8>,
}

impl Walk<'_> {
    /// Advances to the next key that was live at the revision and stores it in `key`.
    fn next_key(&mut self) -> Result<Option<KeyMeta>> {
        let mut steps = 0;
        let mut done_with = !self.place.is_empty();
        loop {
            let Some((entry, value)) = self.entries.next()? else { return Ok(None) };
            let (place, revision) = index_entry::split(entry).ok_or_else(|| corrupt_entry(entry))?;
            if place != self.place {
                self.place.clear();
                self.place.extend_from_slice(place);
                steps = 0;
                done_with = false;
            }
            if !done_with && revision.main() <= self.revision {
                let meta = index_entry::decode_value(value, revision).ok_or_else(|| corrupt_entry(entry))?;
                if let Some(meta) = meta {
                    self.key.clear();
                    index_entry::decode_key(&self.place, &mut self.key)
                        .ok_or_else(|| corrupt_entry(&self.place))?;
                    return Ok(Some(meta));
                }
                steps = 0;
                done_with = true;
            }
            steps += 1;
            if steps == STEPS_MAX {
                self.skip(done_with);
                steps = 0;
            }
        }
    }

    /// Seeks to the next key if this one is finished, else to its newest visible entry.
    fn skip(&mut self, done_with: bool) {
        let mut target = self.place.clone();
        if done_with {
            index_entry::advance_past(&mut target);
        } else {
            target.extend_from_slice(&self.newest);
        }
        self.entries.seek(&target);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::LeaseId;
    use backend::MemBackend;

    use super::*;
    use crate::{Order, Store};

    /// A page at an old revision once loaded every key after it only to count them: 100 clients that
    /// requested one key each used memory for 100 keyspaces.
    #[test]
    fn a_page_at_an_old_revision_loads_only_the_keys_of_the_page() {
        let mut store = Store::open(Arc::new(MemBackend::new())).unwrap();
        let mut txn = store.write();
        for key in 0..100_u8 {
            txn.put(vec![key].into(), Bytes::new(), LeaseId::NONE).unwrap();
        }
        txn.end_request();
        txn.delete_range(&"".into(), &"\0".into()).unwrap();
        txn.commit().unwrap();
        let mut page = RangeOptions::new("", "\0");
        page.limit = 2;
        for (order, expected) in [(Order::Ascend, [0, 1, 2]), (Order::Descend, [97, 98, 99])] {
            page.order = order;
            let (found, keys) = store.shared.range_at(&page, 2).unwrap();
            let found: Vec<u8> = found.iter().map(|(key, _)| key[0]).collect();
            assert_eq!((found, keys), (expected.to_vec(), 100), "{order:?}");
        }
    }
}
