//! Reads of committed state.

use std::borrow::Cow;
use std::sync::Arc;

use api::mvccpb::KeyValue;
use bytes::Bytes;

use crate::commit::Changes;
use crate::options::{self, Span};
use crate::range::{self, Messages};
use crate::stream::RangeStream;
use crate::sync::ArcSwap;
use crate::tree::Tree;
use crate::value_cache::LiveRead;
use crate::view::{Shared, View};
use crate::{CacheStats, Error, KeyMeta, KvHash, RangeOptions, RangeResult, Result, Revision, Target, Usage};

/// The size of a key in a response beyond key and value: its numeric fields, and the memory to hold them.
const KEY_OVERHEAD: usize = 96;

/// Reads committed state from any thread. It is cheap to clone and never waits for a transaction.
///
/// When the [store is replaced](crate::Store::replace), all its readers switch to the new one. Each call
/// reads one of the two states, never a mix; a [`ReadTxn`] created before keeps the old state.
#[derive(Clone, Debug)]
pub struct Reader {
    pub(crate) current: Arc<ArcSwap<Shared>>,
}

impl Reader {
    /// The revision of the last commit.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.current.load().view.load().revision
    }

    /// The compacted revision: reads below it fail. −1 if there has been no compaction.
    #[must_use]
    pub fn compact_revision(&self) -> i64 {
        self.current.load().compact_revision()
    }

    /// The number of live keys.
    #[must_use]
    pub fn keys(&self) -> u64 {
        self.current.load().view.load().tree.len() as u64
    }

    /// The size of all committed changes that compaction has not deleted: 16 bytes for the revision, plus the
    /// message. It is equal for equal histories, except that each member deletes compacted changes at its own
    /// pace.
    #[must_use]
    pub fn live_bytes(&self) -> u64 {
        self.current.load().live_bytes()
    }

    /// The memory used by the index of live keys.
    #[must_use]
    pub fn index_bytes(&self) -> u64 {
        self.current.load().view.load().tree.memory_bytes() as u64
    }

    /// The state of the [value cache](crate::Store::open_with_cache).
    #[must_use]
    pub fn cache_stats(&self) -> CacheStats {
        self.current.load().values.stats()
    }

    /// Returns an immutable view of the last commit, for several reads that must be consistent with each
    /// other.
    #[must_use]
    pub fn read(&self) -> ReadTxn {
        let shared = self.current.load_full();
        let view = shared.view.load_full();
        ReadTxn { shared, view }
    }

    /// Returns a key at the current revision, if it is live.
    ///
    /// # Errors
    /// The backend failed or is corrupt.
    pub fn get(&self, key: impl Into<Bytes>) -> Result<Option<KeyValue>> {
        Ok(self.range(&RangeOptions::new(key, ""))?.key_values()?.pop())
    }

    /// Reads a range. At an old revision it may scan every key of the range, regardless of the limit.
    ///
    /// # Errors
    /// [`Error::Compacted`] or [`Error::FutureRevision`] if the requested revision is compacted or in the
    /// future; otherwise the backend failed or is corrupt.
    pub fn range(&self, options: &RangeOptions) -> Result<RangeResult> {
        loop {
            let shared = self.current.load();
            match shared.range(&shared.view.load(), options) {
                // A compaction deleted a record between the index lookup and the load. The request is for the
                // current revision, so retry at the new one.
                Err(Error::Compacted) if options.revision <= 0 => {}
                answer => return answer,
            }
        }
    }

    /// Whether [`range`](Self::range) may have to scan every key of the range on disk, because no index of the
    /// requested revision is in memory.
    #[must_use]
    pub fn walks(&self, options: &RangeOptions) -> bool {
        options.revision > 0 && self.read().tree_at(options.revision).is_none()
    }

    /// The number of keys in a range at the current revision.
    #[must_use]
    pub fn count(&self, key: &[u8], range_end: &[u8]) -> i64 {
        options::count(range::ranks(&self.current.load().view.load().tree, Span::new(key, range_end)).len())
    }

    /// An upper bound for the bytes that are loaded to read a range. If the index of an old revision is not in
    /// memory, the current keys are weighed instead. Only ranges without values, and those that examine more
    /// keys than they return, visit each key.
    #[must_use]
    pub fn weigh(&self, options: &RangeOptions) -> u64 {
        let shared = self.current.load();
        let view = shared.view.load();
        let tree = shared.tree_at(&view, options.revision).unwrap_or(Cow::Borrowed(&view.tree));
        let by_value = options.target == Target::Value;
        let weight = |item: crate::tree::Item<'_>| {
            let value = if options.keys_only && !by_value { 0 } else { item.meta().value_size };
            (KEY_OVERHEAD + item.key_len() + value) as u64
        };
        if let Span::One(key) = options.span() {
            return tree.find(key).map_or(0, weight);
        }
        let looked_at = options.looked_at(range::ranks(&tree, options.span()));
        // A range with a limit examines one key more, to know whether there are more.
        if !options.keys_only && looked_at.len() <= options.returned_max().saturating_add(1) {
            let usage = Usage::of(&tree, looked_at);
            return usage.bytes + usage.keys * KEY_OVERHEAD as u64;
        }
        let keys = tree.iter(looked_at.start).take(looked_at.len());
        let (all, largest) =
            keys.map(weight).fold((0, 0), |(all, largest), one| (all + one, one.max(largest)));
        // Only a sort by value loads the keys beyond the limit.
        if by_value { all } else { all.min(largest.saturating_mul(options.returned_max() as u64)) }
    }

    /// Like [`weigh`](Self::weigh) for a range without a limit that [`walks`](Self::walks), but finds the keys of its
    /// revision on disk. The result is `None` if there are more than `keys_max`.
    ///
    /// # Errors
    /// [`Error::Compacted`] if the revision is compacted; otherwise the backend failed or is corrupt.
    pub fn weigh_past(&self, options: &RangeOptions, keys_max: i64) -> Result<Option<u64>> {
        let has_values = !options.keys_only || options.target == Target::Value;
        let mut keys = 0;
        let mut bytes = 0;
        self.current.load().for_each_at(options.span(), options.revision, |key, meta| {
            bytes += (KEY_OVERHEAD + key.len() + if has_values { meta.value_size } else { 0 }) as u64;
            keys += 1;
            keys <= keys_max
        })?;
        Ok((keys <= keys_max).then_some(bytes))
    }

    /// Reads a range in chunks, all at one revision. The encoded keys of a chunk take between about half of
    /// `chunk_bytes` and twice that. Sort order and filters are ignored.
    ///
    /// # Errors
    /// As [`range`](Self::range).
    pub fn stream(&self, options: RangeOptions, chunk_bytes: usize) -> Result<RangeStream> {
        RangeStream::open(self.clone(), options, chunk_bytes)
    }

    /// Returns the history from request `from` on: at least one request, and only whole requests, until one
    /// of the limits is reached. It is empty if there is no such request yet. For the request at the
    /// compacted revision, puts that the same request superseded may be missing.
    ///
    /// `max_bytes` covers the changes and the values they replaced, because a caller may read those as well.
    ///
    /// # Errors
    /// [`Error::Compacted`] if part of that history is compacted; otherwise the backend failed or is corrupt.
    pub fn changes(&self, from: i64, max_revisions: usize, max_bytes: usize) -> Result<Vec<Changes>> {
        Ok(self.small_changes(from, max_revisions, max_bytes, usize::MAX)?.unwrap_or_default())
    }

    /// Like [`changes`](Self::changes), but ends before a request with more than `request_bytes_max`. The result is
    /// `None` if that is the request `from`, which the caller can then read in [parts](Self::part_of_request). If only
    /// revisions without changes precede that request, the result is the last of those.
    #[doc(hidden)]
    pub fn small_changes(
        &self,
        from: i64,
        max_revisions: usize,
        max_bytes: usize,
        request_bytes_max: usize,
    ) -> Result<Option<Vec<Changes>>> {
        self.current.load().check_compacted(from.max(0))?;
        self.stored_changes(from, max_revisions, max_bytes, request_bytes_max)
    }

    /// Like [`small_changes`](Self::small_changes), but also reads compacted history until its
    /// [`Compaction`](crate::Compaction) begins to run.
    #[doc(hidden)]
    pub fn stored_changes(
        &self,
        from: i64,
        max_revisions: usize,
        max_bytes: usize,
        request_bytes_max: usize,
    ) -> Result<Option<Vec<Changes>>> {
        let shared = self.current.load();
        let revision = shared.view.load().revision;
        shared.changes((from.max(0), revision), max_revisions, max_bytes, request_bytes_max)
    }

    /// Returns about `max_bytes` of one committed request from the change `from` on, and the change after them. A put
    /// that creates its key has no previous record here. It reads what [`stored_changes`](Self::stored_changes) reads.
    #[doc(hidden)]
    pub fn part_of_request(&self, from: Revision, max_bytes: usize) -> Result<(Changes, Option<Revision>)> {
        self.current.load().part_of_request(from, max_bytes)
    }

    /// Returns the encoded `mvccpb.KeyValue` that one change stored; for a delete it has only the key.
    /// Returns `None` if the change does not exist or compaction has deleted it. A compacted record can be
    /// found until it is deleted.
    ///
    /// # Errors
    /// The backend failed or is corrupt.
    pub fn record(&self, revision: Revision) -> Result<Option<Bytes>> {
        Ok(self.current.load().messages(&[revision], None)?.pop().flatten())
    }

    /// Like [`record`](Self::record), but never waits for the disk. `None` means that only `record` can tell.
    #[doc(hidden)]
    #[must_use]
    pub fn record_in_memory(&self, revision: Revision) -> Option<Bytes> {
        self.current.load().message_in_memory(revision)
    }

    /// Like [`record`](Self::record), but only looks into the value cache.
    #[doc(hidden)]
    #[must_use]
    pub fn cached_record(&self, revision: Revision) -> Option<Bytes> {
        self.current.load().values.find(revision)
    }

    /// Like [`record`](Self::record) for each change. The backend may read them in parallel.
    #[doc(hidden)]
    pub fn records(&self, revisions: &[Revision]) -> Result<Vec<Option<Bytes>>> {
        let shared = self.current.load_full();
        shared.cached(revisions, None, |missing| {
            crate::history::messages(missing, |keys| {
                shared.backend.get_in_parallel(backend::Table::Rev, keys)
            })
        })
    }

    /// etcd's hash of the history up to a revision, 0 for the current one. Equal histories have equal hashes,
    /// in etcd and in this store.
    ///
    /// # Errors
    /// As [`range`](Self::range).
    pub fn hash_kv(&self, revision: i64) -> Result<KvHash> {
        crate::hash::hash_kv(&self.current.load(), revision)
    }

    /// The hashes that the last compactions took before deleting, in ascending order of revisions.
    /// [`hash_kv`](Self::hash_kv) returns them for those revisions.
    #[must_use]
    pub fn compaction_hashes(&self) -> Vec<KvHash> {
        self.current.load().hashes.lock().all()
    }

    /// Checks the invariants of the index in memory, for tests.
    ///
    /// # Panics
    /// An invariant is broken.
    pub fn check_invariants(&self) {
        self.current.load().view.load().tree.check_invariants();
    }
}

/// The keyspace as of one commit. It keeps that commit's index in memory until it is dropped.
#[derive(Clone, Debug)]
pub struct ReadTxn {
    pub(crate) shared: Arc<Shared>,
    pub(crate) view: Arc<View>,
}

impl ReadTxn {
    /// The revision of this view.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.view.revision
    }

    /// The compacted revision at the time of this call: reads below it fail. −1 if there has been no
    /// compaction.
    #[must_use]
    pub fn compact_revision(&self) -> i64 {
        self.shared.compact_revision()
    }

    /// The metadata of a key, if it is live.
    #[must_use]
    pub fn lookup(&self, key: &[u8]) -> Option<KeyMeta> {
        self.view.tree.get(key)
    }

    /// The encoded `mvccpb.KeyValue` of a key, if it is live.
    ///
    /// # Errors
    /// [`Error::Compacted`] if a compaction has deleted the record; otherwise the backend failed or is
    /// corrupt.
    pub fn kv(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let Some(meta) = self.lookup(key) else { return Ok(None) };
        let committed = Committed { shared: &self.shared, read: LiveRead::of_key(self.view.revision) };
        Ok(committed.messages(&[meta.mod_revision])?.pop())
    }

    /// Reads a range. If a compaction has deleted a record that the range needs, this returns
    /// [`Error::Compacted`]; otherwise the result is correct, even if this view's revision is compacted.
    ///
    /// # Errors
    /// As [`Reader::range`].
    pub fn range(&self, options: &RangeOptions) -> Result<RangeResult> {
        self.shared.range(&self.view, options)
    }

    /// The index of a revision, if it is in memory.
    pub(crate) fn tree_at(&self, revision: i64) -> Option<Cow<'_, Tree>> {
        self.shared.tree_at(&self.view, revision)
    }
}

/// These reads borrow their view, because all cores would compete for its reference count.
impl Shared {
    fn range(&self, view: &View, options: &RangeOptions) -> Result<RangeResult> {
        let revision = asked_revision(options.revision, view.revision, self)?;
        let messages = Committed { shared: self, read: self.live_read(&view.tree, options, revision) };
        let result = match self.tree_at(view, revision) {
            Some(tree) => range::in_tree(&tree, options, &messages)?,
            None => in_past(self, &view.tree, options, revision, &messages)?,
        };
        self.keep_for_next_page(view, revision, result.more);
        Ok(RangeResult { revision: view.revision, ..result })
    }

    /// Keeps the view's index in memory if a range was read at its revision and has more keys.
    pub(crate) fn keep_for_next_page(&self, view: &View, revision: i64, more: bool) {
        if revision == view.revision && more {
            self.pins.lock().pin(view);
        }
    }

    /// The index of a revision, if it is in memory. Zero or less stands for the view's revision.
    pub(crate) fn tree_at<'a>(&self, view: &'a View, revision: i64) -> Option<Cow<'a, Tree>> {
        if revision <= 0 || revision == view.revision {
            return Some(Cow::Borrowed(&view.tree));
        }
        self.pins.lock().find(revision).map(Cow::Owned)
    }
}

/// Resolves and checks the revision of a range.
pub(crate) fn asked_revision(asked: i64, now: i64, shared: &Shared) -> Result<i64> {
    if asked <= 0 {
        return Ok(now);
    }
    if asked > now {
        return Err(Error::FutureRevision);
    }
    shared.check_compacted(asked)?;
    Ok(asked)
}

/// Reads a range at an old revision whose index is not in memory.
pub(crate) fn in_past(
    shared: &Shared,
    tree: &Tree,
    options: &RangeOptions,
    revision: i64,
    messages: &impl Messages,
) -> Result<RangeResult> {
    if let Span::One(key) = options.span() {
        // A key that has not changed since that revision needs no scan of its history.
        if let Some(meta) = tree.get(key).filter(|meta| meta.mod_revision.main() <= revision) {
            if options.count_only {
                return Ok(range::counted(1));
            }
            let found = Some((options.key.clone(), meta)).filter(|(_, meta)| options.passes(meta));
            return range::finish(found.into_iter().collect(), 1, options, messages);
        }
    }
    if options.count_only {
        return Ok(range::counted(shared.count_at(options.span(), revision)?));
    }
    let (found, keys) = shared.range_at(options, revision)?;
    range::finish(found, keys, options, messages)
}

/// Loads messages from the backend, for a read at one revision.
pub(crate) struct Committed<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) read: LiveRead,
}

impl Messages for Committed<'_> {
    fn messages(&self, revisions: &[Revision]) -> Result<Vec<Bytes>> {
        let found =
            self.shared.messages(revisions, Some(self.read))?.into_iter().collect::<Option<Vec<Bytes>>>();
        found.ok_or_else(|| missing(self.shared, self.read.revision))
    }
}

/// The error for a missing record that was live at `revision`: compacted or corrupt.
pub(crate) fn missing(shared: &Shared, revision: i64) -> Error {
    match shared.check_compacted(revision) {
        Err(error) => error,
        Ok(()) => Error::corrupt(backend::Table::Rev, &[], format!("a record live at {revision} is missing")),
    }
}
