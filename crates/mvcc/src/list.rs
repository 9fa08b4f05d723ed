//! Reads a range whose size is known before its values are loaded.
//!
//! The index has the length of each value. So a server can begin a response with its length, and send the
//! first values while it loads the others. They come from the cache or from a snapshot of the backend, so that no compaction can
//! interrupt a response that has begun.

use std::fmt;

use backend::{ReadTx, Table};
use bytes::Bytes;

use crate::range::{self, Entry, Messages};
use crate::read::asked_revision;
use crate::value_cache::LiveRead;
use crate::view::{Shared, View};
use crate::{
    Error, Order, RangeOptions, ReadTxn, Reader, Result, Revision, Target, history, key_value, options,
};

/// The keys of a range, whose values are not loaded yet. Until it is dropped, the backend keeps compacted
/// records on disk.
pub struct List<'a> {
    /// The number of keys in the range, ignoring limit and filters.
    pub count: i64,
    /// Whether the limit excluded any keys.
    pub more: bool,
    /// The last change of each key, and the length of its message.
    pairs: Vec<(Revision, usize)>,
    values: Values<'a>,
}

/// Loads the values of the keys that were live at a revision.
struct Values<'a> {
    shared: &'a Shared,
    read: LiveRead,
    snapshot: Box<dyn ReadTx + 'a>,
}

impl ReadTxn {
    /// Finds the keys of a range. The options `keys_only` and `count_only`, and sorting by value, are ignored.
    ///
    /// # Errors
    /// As [`Reader::range`](crate::Reader::range); [`Error::Compacted`] also if this view's revision is
    /// requested and has been compacted since.
    pub fn list(&self, options: &RangeOptions) -> Result<List<'_>> {
        self.shared.list(&self.view, options)
    }
}

impl Reader {
    /// Passes a [list](ReadTxn::list) and the current revision to `read`, which may take any time: the list keeps no
    /// old index in memory.
    ///
    /// # Errors
    /// As [`ReadTxn::list`].
    pub fn with_list<T>(&self, options: &RangeOptions, read: impl FnOnce(&List<'_>, i64) -> T) -> Result<T> {
        let ReadTxn { shared, view } = self.read();
        let list = shared.list(&view, options)?;
        let revision = view.revision;
        drop(view);
        Ok(read(&list, revision))
    }
}

impl Shared {
    fn list(&self, view: &View, options: &RangeOptions) -> Result<List<'_>> {
        let revision = asked_revision(options.revision, view.revision, self)?;
        let values = Values {
            shared: self,
            read: self.live_read(&view.tree, options, revision),
            snapshot: self.backend.read()?,
        };
        // A compaction is published before it deletes anything, so the snapshot has all records.
        self.check_compacted(revision)?;
        let list = match self.tree_at(view, revision) {
            Some(tree) => List::new(range::select(&tree, options), options, values),
            // The keys themselves would take several times the memory.
            None if options.limit <= 0 && options.target == Target::Key => {
                let mut list = List { count: 0, more: false, pairs: Vec::new(), values };
                self.for_each_at(options.span(), revision, |key, meta| {
                    list.count += 1;
                    list.pairs.extend(
                        options.passes(&meta).then(|| (meta.mod_revision, key_value::stored_len(key, &meta))),
                    );
                    true
                })?;
                if options.order == Order::Descend {
                    list.pairs.reverse();
                }
                list
            }
            None => List::new(self.range_at(options, revision)?, options, values),
        };
        self.keep_for_next_page(view, revision, list.more);
        Ok(list)
    }
}

impl<'a> List<'a> {
    fn new<E: Entry>((mut found, keys): (Vec<E>, usize), options: &RangeOptions, values: Values<'a>) -> Self {
        range::sort(&mut found, options.target, options.order);
        let mut buffer = E::Buffer::default();
        let pair = |entry: &E| {
            let meta = entry.meta();
            (meta.mod_revision, key_value::stored_len(entry.key(&mut buffer), &meta))
        };
        let pairs = found.iter().take(options.returned_max()).map(pair).collect();
        Self { count: options::count(keys), more: found.len() > options.returned_max(), pairs, values }
    }

    /// The length of each key's encoded `mvccpb.KeyValue`, in the order of the result.
    pub fn lengths(&self) -> impl Iterator<Item = usize> {
        self.pairs.iter().map(|(_, length)| *length)
    }

    /// Loads the encoded `mvccpb.KeyValue`s in the order of the result. A chunk ends with the key at which it
    /// reaches `chunk_bytes`. It is an error if the backend failed or is corrupt.
    pub fn chunks(&self, chunk_bytes: usize) -> impl Iterator<Item = Result<Vec<Bytes>>> {
        let mut bytes = 0;
        let ends_chunk = move |(_, length): &(Revision, usize)| {
            bytes = if bytes >= chunk_bytes { *length } else { bytes + length };
            bytes >= chunk_bytes
        };
        self.pairs.split_inclusive(ends_chunk).map(|pairs| {
            let kvs = range::fetch_changes(pairs.iter().map(|(revision, _)| *revision), &self.values)?;
            match pairs.iter().zip(&kvs).find(|((_, length), kv)| kv.len() != *length) {
                Some(((revision, _), _)) => {
                    Err(corrupt(*revision, "the index has another length for the record"))
                }
                None => Ok(kvs),
            }
        })
    }
}

impl Messages for Values<'_> {
    fn messages(&self, revisions: &[Revision]) -> Result<Vec<Bytes>> {
        let found = self.shared.cached(revisions, Some(self.read), |missing| {
            history::messages(missing, |keys| self.snapshot.multi_get(Table::Rev, keys))
        })?;
        let present = |(kv, revision): (Option<Bytes>, &Revision)| {
            kv.ok_or_else(|| corrupt(*revision, "the record of a live key is missing"))
        };
        found.into_iter().zip(revisions).map(present).collect()
    }
}

fn corrupt(revision: Revision, reason: &str) -> Error {
    Error::corrupt(Table::Rev, &revision.to_bytes(), reason)
}

impl fmt::Debug for List<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("List").field("count", &self.count).field("more", &self.more).finish_non_exhaustive()
    }
}
