//! Rebuilds the in-memory index from disk when a store is opened.
//!
//! An `index` entry has everything that the tree needs, and the newest entry of a key comes first. So opening
//! uses one entry per key, skips the others, and reads no values. Each core reads a range of the keys.
//!
//! The load also finds the last delete, from which on the index can [count old revisions](crate::recent_deletes). A key
//! that was created again hides its tombstone, so a skip stops at the first entry before the key's creation.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

use backend::{Backend, Cursor, Table};

use crate::meta::State;
use crate::tree::{Builder, Meter, Tree};
use crate::{Error, Result, Revision, bulk_delete, index_entry};

/// The number of older entries of a key that are stepped over before seeking to the next key.
const STEPS_MAX: usize = 8;
/// Each thread has buffers for the files of all levels.
const THREADS_MAX: usize = 8;

/// Loads the writer's state and checks it against the last record.
pub(crate) fn state(backend: &dyn Backend) -> Result<State> {
    let state = State::load(backend)?;
    bulk_delete::undo_unfinished(backend, state.revision)?;
    if let Some((key, _)) = backend.last(Table::Rev)? {
        let last = Revision::from_bytes(&key)
            .ok_or_else(|| Error::corrupt(Table::Rev, &key, "the key is not a revision"))?;
        if last.main() > state.revision {
            let detail = format!("the record is newer than revision {}", state.revision);
            return Err(Error::corrupt(Table::Rev, &key, detail));
        }
    }
    // Later requests need room for their revisions.
    if !(1..=i64::MAX / 2).contains(&state.revision) {
        let detail = format!("revision {} is out of range", state.revision);
        return Err(Error::corrupt(Table::Meta, &[], detail));
    }
    if state.scheduled > state.revision {
        let detail = format!("compacted at {}, which is after revision {}", state.scheduled, state.revision);
        return Err(Error::corrupt(Table::Meta, &[], detail));
    }
    Ok(state)
}

/// The result of a load.
#[derive(Debug)]
pub(crate) struct LoadedIndex {
    pub(crate) tree: Tree,
    /// No key was deleted after this revision. It is at least the compacted revision.
    pub(crate) last_delete: i64,
}

/// What the threads of a load share.
struct IndexLoad<'a> {
    backend: &'a dyn Backend,
    revision: i64,
    bytes_max: usize,
    meter: Meter,
    /// The memory of the leaves that did not fit.
    discarded: AtomicUsize,
    /// See [`LoadedIndex::last_delete`]. Each part raises it when it ends.
    last_delete: AtomicI64,
}

/// Builds the index of the live keys, if it fits into `bytes_max`.
pub(crate) fn index(backend: &dyn Backend, state: State, bytes_max: usize) -> Result<LoadedIndex> {
    let threads = resources::ThreadBudget::of_process().cores.min(THREADS_MAX);
    let dividers = backend.dividers(Table::Index, threads)?;
    // All entries of a key belong to one part.
    let starts: Vec<_> = dividers.iter().filter_map(|entry| Some(index_entry::split(entry)?.0)).collect();
    let load = &IndexLoad {
        backend,
        revision: state.revision,
        bytes_max,
        meter: Meter::default(),
        discarded: 0.into(),
        last_delete: state.scheduled.into(),
    };
    let tree = std::thread::scope(|scope| {
        let starts = &starts;
        let spawn = |at: usize| scope.spawn(move || part(load, starts[at], starts.get(at + 1).copied()));
        let others: Vec<_> = (0..starts.len()).map(spawn).collect();
        let mut builder = part(load, &[], starts.first().copied())?;
        for other in others {
            builder.append(other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        }
        Ok::<_, Error>(builder.finish())
    })?;
    match load.discarded.load(Ordering::Relaxed) {
        0 => Ok(LoadedIndex { tree, last_delete: load.last_delete.load(Ordering::Relaxed) }),
        discarded => Err(Error::OutOfMemory { bytes: discarded + tree.memory_bytes() }),
    }
}

fn part(load: &IndexLoad<'_>, from: &[u8], to: Option<&[u8]>) -> Result<Builder> {
    let IndexLoad { backend, revision, bytes_max, meter, discarded, .. } = load;
    // The scan of a snapshot leaves the block cache empty.
    let snapshot = backend.read()?;
    let mut entries = snapshot.scan(Table::Index, from, to)?;
    let mut builder = Builder::new(Arc::clone(meter));
    let mut place = Vec::new();
    let mut key = Vec::new();
    let mut steps = 0;
    let mut last_delete = load.last_delete.load(Ordering::Relaxed);
    // The creation of the current key, or 0 if that key is deleted.
    let mut created = 0;
    while let Some((entry, value)) = entries.next()? {
        let corrupt = |detail: &str| Error::corrupt(Table::Index, entry, detail);
        let (prefix, at) =
            index_entry::split(entry).ok_or_else(|| corrupt("the entry's key does not decode"))?;
        if prefix == place {
            if at.main() < created {
                // The entry is of an earlier life, which has ended by the creation.
                last_delete = last_delete.max(created);
            }
            steps += 1;
            if steps % STEPS_MAX == 0 {
                skip(&mut *entries, &place, (created > last_delete).then_some(created));
            }
            continue;
        }
        if at.main() > *revision {
            return Err(corrupt("the entry is newer than the store"));
        }
        steps = 0;
        place.clear();
        place.extend_from_slice(prefix);
        let meta =
            index_entry::decode_value(value, at).ok_or_else(|| corrupt("the entry does not decode"))?;
        created = meta.map_or(0, |meta| meta.create_revision);
        if let Some(meta) = meta {
            key.clear();
            index_entry::decode_key(prefix, &mut key).ok_or_else(|| corrupt("the key does not decode"))?;
            if !builder.takes(&key) {
                return Err(corrupt("the key is not greater than the one before"));
            }
            builder.push(&key, &meta);
            // From the limit on, the scan only measures.
            if discarded.load(Ordering::Relaxed) > 0 || meter.load(Ordering::Relaxed) > *bytes_max {
                discarded.fetch_add(builder.discard(), Ordering::Relaxed);
            }
        } else {
            last_delete = last_delete.max(at.main());
        }
    }
    load.last_delete.fetch_max(last_delete, Ordering::Relaxed);
    Ok(builder)
}

/// Seeks to the next key. With `before`, it stops at this key's newest entry before that revision, if there is one.
fn skip(entries: &mut dyn Cursor, place: &[u8], before: Option<i64>) {
    let mut next = place.to_vec();
    match before {
        Some(main) => next.extend_from_slice(&index_entry::descending(Revision::new(main - 1, i64::MAX))),
        None => index_entry::advance_past(&mut next),
    }
    entries.seek(&next);
}

#[cfg(test)]
mod tests {
    use backend::MemBackend;

    use super::*;

    #[test]
    #[cfg(feature = "rocksdb")]
    fn an_index_is_loaded_in_parts_and_only_if_it_fits() {
        let dir = tempfile::tempdir().unwrap();
        let backend =
            Arc::new(backend::DiskBackend::open_paused(dir.path(), backend::Options::default()).unwrap());
        let mut store = crate::Store::open(backend.clone()).unwrap();
        let key = |n: u64| [n, n.wrapping_mul(0x9e37_79b9_7f4a_7c15)].map(u64::to_be_bytes).concat();
        // The first key of each file has a newer entry in the next one.
        for file in (0..4).rev() {
            let mut txn = store.write();
            for n in file * 10_000..=(file + 1) * 10_000 {
                txn.put(key(n).into(), "".into(), api::LeaseId::NONE).unwrap();
            }
            txn.commit().unwrap();
            backend.flush().unwrap();
        }
        assert_eq!(backend.dividers(Table::Index, 2).unwrap().len(), 1);
        let tree = |bytes_max| index(&*backend, store.state, bytes_max).map(|loaded| loaded.tree);
        let loaded = tree(usize::MAX).unwrap();
        loaded.check_invariants();
        assert!(loaded.iter(0).map(|item| item.meta()).eq(store.tree.iter(0).map(|item| item.meta())));
        let needed = loaded.memory_bytes();
        assert_eq!(tree(needed).unwrap().len(), 40_001);
        for bytes_max in [0, needed / 3, needed * 9 / 10] {
            let refused = tree(bytes_max);
            assert!(matches!(refused, Err(Error::OutOfMemory { bytes }) if bytes == needed), "{refused:?}");
        }
        // The last delete is first in one part, and then in the other.
        for n in [1, 39_999, 2] {
            let mut txn = store.write();
            txn.delete_keys(vec![key(n).into()]).unwrap();
            let deleted = txn.commit().unwrap().revision;
            assert_eq!(index(&*backend, store.state, usize::MAX).unwrap().last_delete, deleted);
        }
    }

    /// A store whose recorded revision is the greatest possible number opened, and the next request
    /// overflowed it.
    #[test]
    fn a_revision_without_room_for_later_ones_is_corrupt() {
        for (revision, fine) in [(1, true), (i64::MAX / 2, true), (i64::MAX, false), (0, false), (-1, false)]
        {
            let backend = MemBackend::new();
            let mut tx = backend.begin();
            State { revision, ..State::default() }.store(&mut tx);
            backend.commit(tx).unwrap();
            assert_eq!(state(&backend).is_ok(), fine, "{revision}");
        }
    }
}
