//! The applied position. It is only written in the same batch as the effects of the entries.

use backend::{Backend, ReadTx, Table, WriteTx};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{Entry, Fatal, Position, hashes};

const APPLIED_KEY: &[u8] = b"applied";
const MEMBERSHIP_KEY: &[u8] = b"membership";

/// The feature of a state that has quotas by prefix.
pub const PREFIX_QUOTAS: u64 = 1;
/// The feature of a state in which a quota limits history.
pub const HISTORY_QUOTAS: u64 = 2;
/// The feature of the state of a standby.
pub const STANDBY: u64 = 4;
/// The feature of a restored state whose revision is not [raised](crate::raise) yet.
pub const RAISE_DUE: u64 = 64;
/// All features that this version knows, as the bits of `MemberStatus.features`. `docs/internals/formats.md` lists them.
pub const FEATURES: u64 = PREFIX_QUOTAS | HISTORY_QUOTAS | STANDBY | RAISE_DUE;

/// The position of the last applied entry, and a rolling hash.
///
/// The hash covers each applied entry in order, and the fingerprint of the keyspace after it. Members that
/// applied the same entries with the same result have the same hash at the same index, so comparing hashes
/// detects a diverged member.
#[derive(Clone, Debug, Default)]
pub struct AppliedMeta {
    last: Option<Position>,
    hash: u64,
    membership: Option<Bytes>,
    /// Whether the membership changed since it was last written.
    membership_dirty: bool,
    /// The last comparison index with its hash. It is stored, so that a difference is still detected after a
    /// restart.
    compared: Option<(u64, u64)>,
    /// The [features](FEATURES) of the state.
    pub features: u64,
    /// The comparison indexes with their hashes since the last [`take_passed`](Self::take_passed).
    passed: Vec<(u64, u64)>,
}

impl AppliedMeta {
    /// Loads the position from a backend.
    ///
    /// # Errors
    /// Fails if the record cannot be read, is invalid, or is from a newer version.
    pub fn open(backend: &dyn Backend) -> Result<Self, Fatal> {
        Self::load(&*backend.read()?)
    }

    /// Loads the position from a read transaction.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn load(view: &dyn ReadTx) -> Result<Self, Fatal> {
        let Some(record) = view.get(Table::Meta, APPLIED_KEY)? else { return Ok(Self::default()) };
        // Records of older versions have 24 bytes: they lack the last comparison index and its hash. The records of
        // states with features have 48.
        if ![24, 40, 48].contains(&record.len()) {
            return Err(Fatal::Undecodable(format!(
                "the record of the applied position has an unknown format ({} bytes); the data may be from a newer version",
                record.len()
            )));
        }
        let words = record.chunks_exact(8);
        let words: Vec<u64> =
            words.map(|word| u64::from_be_bytes(word.try_into().expect("eight bytes"))).collect();
        let features = words.get(5).copied().unwrap_or(0);
        if features & !FEATURES != 0 {
            return Err(Fatal::Undecodable(format!(
                "the state has features that etcd-rs {} does not know: other members run a newer version; upgrade this one",
                env!("CARGO_PKG_VERSION")
            )));
        }
        Ok(Self {
            last: Some(Position::new(words[0], words[1])),
            hash: words[2],
            compared: words.get(3).copied().zip(words.get(4).copied()).filter(|(index, _)| *index != 0),
            membership: view.get(Table::Meta, MEMBERSHIP_KEY)?,
            membership_dirty: false,
            features,
            passed: Vec::new(),
        })
    }

    /// Advances to an applied entry. `keyspace` is the [fingerprint](mvcc::WriteTxn::fingerprint) after it.
    pub fn advance(&mut self, entry: &Entry, keyspace: [u64; 3]) {
        debug_assert!(
            self.last.is_none_or(|last| entry.position.index == last.index + 1),
            "entries are applied without gaps"
        );
        self.last = Some(entry.position);
        let before = xxh3_64_with_seed(
            keyspace.map(u64::to_be_bytes).as_flattened(),
            self.hash ^ entry.position.index,
        );
        self.hash = xxh3_64_with_seed(&entry.data, before);
        if entry.position.index.is_multiple_of(hashes::EVERY) {
            self.compared = Some((entry.position.index, self.hash));
            self.passed.extend(self.compared);
        }
        if let Some(membership) = &entry.membership {
            self.membership = Some(membership.clone());
            self.membership_dirty = true;
        }
    }

    /// Adds the position to the batch that contains the effects.
    pub fn record(&mut self, tx: &mut WriteTx) {
        let last = self.last.unwrap_or_default();
        let (compared, hash_there) = self.compared.unwrap_or_default();
        let record =
            [last.term, last.index, self.hash, compared, hash_there, self.features].map(u64::to_be_bytes);
        let words = if self.features == 0 { 5 } else { 6 };
        tx.put(Table::Meta, APPLIED_KEY, record[..words].as_flattened());
        if let (true, Some(membership)) = (self.membership_dirty, &self.membership) {
            tx.put(Table::Meta, MEMBERSHIP_KEY, membership);
            self.membership_dirty = false;
        }
    }

    /// Deletes the position, for a state from another log that becomes the start of a new log.
    pub fn forget(tx: &mut WriteTx) {
        tx.delete(Table::Meta, APPLIED_KEY);
        tx.delete(Table::Meta, MEMBERSHIP_KEY);
    }

    /// The position of the last applied entry; `None` if no entry was applied.
    pub fn last(&self) -> Option<Position> {
        self.last
    }

    /// The log's membership, from the last entry that changed it.
    pub fn membership(&self) -> Option<&Bytes> {
        self.membership.as_ref()
    }

    /// The last comparison index, with its hash.
    pub fn compared(&self) -> Option<(u64, u64)> {
        self.compared
    }

    /// The comparison indexes since the last call, with their hashes.
    pub(crate) fn take_passed(&mut self) -> Vec<(u64, u64)> {
        std::mem::take(&mut self.passed)
    }

    /// The term of the last applied entry.
    pub fn term(&self) -> u64 {
        self.last.map_or(0, |last| last.term)
    }

    /// The index of the last applied entry.
    pub fn index(&self) -> u64 {
        self.last.map_or(0, |last| last.index)
    }

    /// The rolling hash of all applied entries.
    pub fn hash(&self) -> u64 {
        self.hash
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, data: &'static str) -> Entry {
        Entry::new(3, index, data.into()).with_membership((index == 0).then(|| "m".into()))
    }

    #[test]
    fn a_restart_loads_the_recorded_position() {
        let backend = backend::MemBackend::new();
        let mut meta = AppliedMeta::open(&backend).unwrap();
        assert_eq!((meta.last(), meta.membership()), (None, None));
        meta.advance(&entry(0, ""), [1, 0, 0]);
        meta.advance(&entry(1, "a"), [1, 0, 0]);
        let mut tx = backend.begin();
        meta.record(&mut tx);
        backend.commit(tx).unwrap();
        let found = AppliedMeta::open(&backend).unwrap();
        assert_eq!((found.last(), found.membership()), (meta.last(), meta.membership()));
        assert_eq!((found.term(), found.index(), found.hash()), (3, 1, meta.hash()));
    }

    #[test]
    fn the_last_comparison_index_survives_a_restart() {
        let backend = backend::MemBackend::new();
        let mut meta = AppliedMeta::default();
        (0..=200).for_each(|index| meta.advance(&entry(index, "a"), [1, 0, 0]));
        let passed = meta.take_passed();
        let mut tx = backend.begin();
        meta.record(&mut tx);
        backend.commit(tx).unwrap();
        let found = AppliedMeta::open(&backend).unwrap();
        assert_eq!(found.compared().map(|(index, _)| index), Some(192));
        assert_eq!(found.compared(), passed.last().copied());
    }

    #[test]
    fn only_versions_that_know_its_features_open_a_state() {
        let open = |features| {
            let backend = backend::MemBackend::new();
            let mut meta = AppliedMeta { features, ..AppliedMeta::default() };
            meta.advance(&entry(0, "a"), [1, 0, 0]);
            let mut tx = backend.begin();
            meta.record(&mut tx);
            backend.commit(tx).unwrap();
            let length = backend.get(Table::Meta, APPLIED_KEY).unwrap().unwrap().len();
            (length, AppliedMeta::open(&backend).map(|found| found.features))
        };
        assert!(matches!(open(0), (40, Ok(0))));
        assert!(matches!(open(PREFIX_QUOTAS), (48, Ok(PREFIX_QUOTAS))));
        let (_, refused) = open(FEATURES + 1);
        assert!(refused.unwrap_err().to_string().contains("upgrade this one"));
    }

    #[test]
    fn different_entries_lead_to_different_hashes() {
        let hash = |entries: &[&'static str]| {
            let mut meta = AppliedMeta::default();
            for (index, data) in entries.iter().enumerate() {
                meta.advance(&entry(index as u64, data), [1, 0, 0]);
            }
            meta.hash()
        };
        assert_eq!(hash(&["a", "b"]), hash(&["a", "b"]));
        assert_ne!(hash(&["a", "b"]), hash(&["b", "a"]));
        assert_ne!(hash(&["a", "b"]), hash(&["ab"]));
        assert_ne!(hash(&["a"]), hash(&["a", ""]));
    }

    #[test]
    fn equal_entries_with_different_effects_lead_to_different_hashes() {
        let hash = |keyspace| {
            let mut meta = AppliedMeta::default();
            meta.advance(&entry(0, "a"), [1, 0, 0]);
            meta.advance(&entry(1, "b"), keyspace);
            meta.hash()
        };
        assert_eq!(hash([2, 1, 90]), hash([2, 1, 90]));
        for other in [[3, 1, 90], [2, 2, 90], [2, 1, 91]] {
            assert_ne!(hash(other), hash([2, 1, 90]), "{other:?}");
        }
    }
}
