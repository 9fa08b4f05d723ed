//! Finds the change that each imported change supersedes.
//!
//! ```text
//! put a    cached: a -> 2        supersedes nothing
//! put a    cached: a -> 3        supersedes 2
//! del a    cached: -             supersedes 3
//! ```
//!
//! The newest put of each live key is cached in memory, up to a limit. When the cache exceeds the limit, it
//! is cleared after the next commit; from then on a key that is not cached is looked up in the `index` table.
//! So importing a small keyspace, the common case, needs no lookups, and importing a large one uses bounded
//! memory.

use std::collections::HashMap;

use backend::{Backend, Table};

use crate::record::Predecessor;
use crate::{Error, Result, index_entry, key_value};

/// The cache's limit in bytes of memory: enough for about 300,000 keys of 60 bytes.
const ROOM: usize = 64 << 20;

/// Memory that a key needs in addition to its bytes: its slot in the map and its allocation.
const KEY_OVERHEAD: usize = 128;

/// A cache of the newest puts of live keys.
#[derive(Debug)]
pub(super) struct Live {
    puts: HashMap<Box<[u8]>, Predecessor>,
    bytes: usize,
    room: usize,
    /// Whether the cache has every live key.
    complete: bool,
}

impl Default for Live {
    fn default() -> Self {
        Self::with_room(ROOM)
    }
}

impl Live {
    pub(super) fn with_room(room: usize) -> Self {
        Self { puts: HashMap::new(), bytes: 0, room, complete: true }
    }

    /// Records a put of `key`, or its delete, and returns the put that it supersedes. With `may` false, the caller knows
    /// that there is none on disk.
    pub(super) fn replace(
        &mut self,
        backend: &dyn Backend,
        key: &[u8],
        put: Option<Predecessor>,
        may: bool,
    ) -> Result<Option<Predecessor>> {
        let cached = match put {
            Some(put) => self.puts.insert(key.into(), put),
            None => self.puts.remove(key),
        };
        self.bytes += usize::from(put.is_some()) * (key.len() + KEY_OVERHEAD);
        self.bytes -= usize::from(cached.is_some()) * (key.len() + KEY_OVERHEAD);
        if cached.is_some() || self.complete || !may { Ok(cached) } else { newest_put(backend, key) }
    }

    /// Tells the cache that the backend has committed all inserts and removals so far.
    pub(super) fn committed(&mut self) {
        if self.bytes > self.room {
            self.puts.clear();
            self.bytes = 0;
            self.complete = false;
        }
    }
}

/// Looks up the newest put of a live key in the `index` table.
fn newest_put(backend: &dyn Backend, key: &[u8]) -> Result<Option<Predecessor>> {
    let mut prefix = Vec::new();
    index_entry::encode_key(key, &mut prefix);
    let mut end = prefix.clone();
    index_entry::advance_past(&mut end);
    let mut entries = backend.scan(Table::Index, &prefix, Some(&end))?;
    let Some((entry, value)) = entries.next()? else { return Ok(None) };
    let put = index_entry::split(entry)
        .and_then(|(_, revision)| Some((revision, index_entry::decode_value(value, revision)?)));
    let (revision, meta) =
        put.ok_or_else(|| Error::corrupt(Table::Index, entry, "the entry does not decode"))?;
    Ok(meta.map(|meta| Predecessor { revision, len: key_value::stored_len(key, &meta) as u64 }))
}
