//! A leaf of the index: keys and their metadata, packed into one allocation. A change makes a new leaf.
//!
//! Each key omits what it shares with the key before it. All numbers are varints:
//!
//! ```text
//! entry     shared length, length of the suffix, length of the metadata, suffix, metadata
//! metadata  value size, main revision, sub revision, age, version, and the lease if there is one
//!
//! /pods/a, /pods/abc, /pods/b      0 "/pods/a"   7 "bc"   6 "b"
//! ```

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use api::LeaseId;

use super::keys::common_len;
use super::node::Size;
use crate::{KeyMeta, Revision};

/// A search reads half of a leaf, and a change copies all of it.
pub(super) const KEYS_MAX: usize = 64;
/// Long keys end a leaf earlier. Its first key does not count, because a split would repeat what the keys share.
pub(super) const BYTES_MAX: usize = 16 << 10;
/// The memory of a leaf besides its entries, with its place in an inner node.
const OVERHEAD_BYTES: usize = 160;

/// The memory of all leaves of a tree and its clones.
pub(crate) type Meter = Arc<AtomicUsize>;

#[derive(Debug)]
pub(super) struct Leaf {
    entries: Box<[u8]>,
    keys: usize,
    /// The size of the keys and their values.
    bytes: u64,
    /// If not, no key has a lease. A start then skips the leaf when it attaches keys to their leases.
    pub(super) may_have_leases: bool,
    meter: Meter,
}

/// A decoded entry.
struct LeafEntry<'a> {
    shared: usize,
    suffix: &'a [u8],
    meta: &'a [u8],
    /// The offset of the next entry.
    end: usize,
}

/// Where a key is in a leaf, or would be.
pub(super) struct Place {
    /// The number of smaller keys.
    pub(super) rank: usize,
    offset: usize,
    is_found: bool,
    /// What the key shares with the entry before `offset`, and with the one there.
    shared: [usize; 2],
}

/// A key in the tree.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Item<'a> {
    leaf: &'a Leaf,
    offset: usize,
}

/// Rebuilds the keys of items. That is fastest in ascending order.
#[derive(Default)]
pub(crate) struct KeyBuffer<'a> {
    key: Vec<u8>,
    /// The entry after the entry of `key`.
    next: Option<Item<'a>>,
}

/// Encoded numbers: the head of an entry, or its metadata.
struct Varints {
    bytes: [u8; 60],
    len: usize,
}

impl Varints {
    #[inline]
    fn of(numbers: &[u64]) -> Self {
        let mut out = Self { bytes: [0; 60], len: 0 };
        for &(mut number) in numbers {
            while number >= 0x80 {
                out.bytes[out.len] = number.to_le_bytes()[0] | 0x80;
                out.len += 1;
                number >>= 7;
            }
            out.bytes[out.len] = number.to_le_bytes()[0];
            out.len += 1;
        }
        out
    }

    #[inline]
    fn head(shared: usize, suffix: &[u8], meta: &[u8]) -> Self {
        Self::of(&[shared as u64, suffix.len() as u64, meta.len() as u64])
    }

    #[inline]
    fn meta(meta: &KeyMeta) -> Self {
        let main = meta.mod_revision.main();
        let sub = meta.mod_revision.sub();
        let [main, sub, age, version, lease] =
            [main, sub, main.wrapping_sub(meta.create_revision), meta.version, meta.lease.get()]
                .map(i64::cast_unsigned);
        Self::of(&[meta.value_size as u64, main, sub, age, version, lease][..5 + usize::from(lease != 0)])
    }

    /// A copy of a fixed length needs no call.
    #[inline]
    fn append_to(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.bytes);
        out.truncate(out.len() - self.bytes.len() + self.len);
    }

    fn get(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// Reads a number. It is zero at the end of the bytes.
#[inline]
fn number(bytes: &mut &[u8]) -> u64 {
    let mut number = 0;
    let mut shift = 0;
    while let [byte, rest @ ..] = *bytes {
        *bytes = rest;
        number |= u64::from(byte & 0x7f) << shift;
        if *byte < 0x80 {
            break;
        }
        shift += 7;
    }
    number
}

#[inline]
fn length(bytes: &mut &[u8]) -> usize {
    usize::try_from(number(bytes)).expect("a length was stored")
}

impl LeafEntry<'_> {
    /// The size of the key and its value.
    fn bytes(&self) -> u64 {
        (self.shared + self.suffix.len()) as u64 + number(&mut { self.meta })
    }
}

impl<'a> Item<'a> {
    pub(crate) fn meta(&self) -> KeyMeta {
        let mut rest = self.leaf.entry(self.offset).meta;
        let value_size = length(&mut rest);
        let mut next = || number(&mut rest).cast_signed();
        let mod_revision = Revision::new(next(), next());
        let create_revision = mod_revision.main().wrapping_sub(next());
        KeyMeta { create_revision, mod_revision, version: next(), lease: LeaseId::new(next()), value_size }
    }

    /// This is faster than decoding the metadata: the lease is its sixth number.
    pub(crate) fn has_lease(&self) -> bool {
        self.leaf.entry(self.offset).meta.iter().filter(|byte| **byte < 0x80).count() > 5
    }

    pub(crate) fn key_len(&self) -> usize {
        let entry = self.leaf.entry(self.offset);
        entry.shared + entry.suffix.len()
    }

    pub(crate) fn key<'b>(&self, buffer: &'b mut KeyBuffer<'a>) -> &'b [u8] {
        let leads_here = |next: &Self| std::ptr::eq(next.leaf, self.leaf) && next.offset <= self.offset;
        let mut offset = buffer.next.filter(leads_here).map_or(0, |next| next.offset);
        while offset <= self.offset {
            let entry = self.leaf.entry(offset);
            buffer.key.truncate(entry.shared);
            buffer.key.extend_from_slice(entry.suffix);
            offset = entry.end;
        }
        buffer.next = Some(Self { offset, ..*self });
        &buffer.key
    }

    pub(crate) fn to_key(self) -> Vec<u8> {
        let mut buffer = KeyBuffer::default();
        self.key(&mut buffer);
        buffer.key
    }

    /// The next key of the same leaf.
    pub(super) fn next(self) -> Option<Self> {
        self.leaf.item(self.leaf.entry(self.offset).end)
    }
}

impl Leaf {
    fn new(parts: &[&[u8]], keys: usize, bytes: u64, meter: &Meter) -> Self {
        let leaf = Self {
            entries: parts.concat().into(),
            keys,
            bytes,
            may_have_leases: true,
            meter: Arc::clone(meter),
        };
        meter.fetch_add(leaf.size().memory, Ordering::Relaxed);
        leaf
    }

    pub(super) fn size(&self) -> Size {
        // An allocator rounds up by a sixteenth on average.
        let memory = OVERHEAD_BYTES + self.entries.len() + self.entries.len() / 16;
        Size { keys: self.keys, bytes: self.bytes, memory }
    }

    pub(super) fn is_too_large(&self) -> bool {
        self.keys > KEYS_MAX || self.keys > 1 && self.entries.len() - self.entry(0).end > BYTES_MAX
    }

    #[inline(always)]
    fn entry(&self, offset: usize) -> LeafEntry<'_> {
        let mut rest = &self.entries[offset..];
        let (shared, suffix_len, meta_len) = match rest {
            [shared, suffix, meta, after @ ..] if shared | suffix < 0x80 => {
                rest = after;
                (usize::from(*shared), usize::from(*suffix), usize::from(*meta))
            }
            _ => (length(&mut rest), length(&mut rest), length(&mut rest)),
        };
        let (suffix, meta) = rest[..suffix_len + meta_len].split_at(suffix_len);
        LeafEntry { shared, suffix, meta, end: self.entries.len() - rest.len() + suffix_len + meta_len }
    }

    fn item(&self, offset: usize) -> Option<Item<'_>> {
        (offset < self.entries.len()).then_some(Item { leaf: self, offset })
    }

    pub(super) fn items(&self) -> impl Iterator<Item = Item<'_>> {
        std::iter::successors(self.item(0), |item| item.next())
    }

    /// The size of the first keys and of their values.
    pub(super) fn bytes_before(&self, rank: usize) -> u64 {
        self.items().take(rank).map(|item| self.entry(item.offset).bytes()).sum()
    }

    /// Compares only with the entries that differ from their predecessor where the key does.
    pub(super) fn find(&self, key: &[u8]) -> Place {
        let mut offset = 0;
        let mut matched = 0;
        for rank in 0..self.keys {
            let entry = self.entry(offset);
            if entry.shared < matched {
                return Place { rank, offset, is_found: false, shared: [matched, entry.shared] };
            }
            if entry.shared == matched {
                let more = common_len(entry.suffix, &key[matched..]);
                let order = entry.suffix.get(more).cmp(&key.get(matched + more));
                if order.is_ge() {
                    return Place {
                        rank,
                        offset,
                        is_found: order.is_eq(),
                        shared: [matched, matched + more],
                    };
                }
                matched += more;
            }
            offset = entry.end;
        }
        Place { rank: self.keys, offset, is_found: false, shared: [matched, 0] }
    }

    pub(super) fn found(&self, place: &Place) -> Option<Item<'_>> {
        place.is_found.then_some(Item { leaf: self, offset: place.offset })
    }

    /// This leaf with a new key, or with new metadata for an old one.
    pub(super) fn with(&self, place: &Place, key: &[u8], meta: &KeyMeta) -> Self {
        let mut keys = self.keys + 1;
        let mut bytes = self.bytes + (key.len() + meta.value_size) as u64;
        let mut next_head = Varints::of(&[]);
        let mut rest = place.offset;
        if place.is_found {
            let old = self.entry(place.offset);
            keys = self.keys;
            bytes -= old.bytes();
            rest = old.end;
        } else if place.rank < self.keys {
            let next = self.entry(place.offset);
            let suffix = &next.suffix[place.shared[1] - next.shared..];
            next_head = Varints::head(place.shared[1], suffix, next.meta);
            rest = next.end - next.meta.len() - suffix.len();
        }
        let suffix = &key[place.shared[0]..];
        let meta = Varints::meta(meta);
        let head = Varints::head(place.shared[0], suffix, meta.get());
        let before = &self.entries[..place.offset];
        let after = &self.entries[rest..];
        Self::new(&[before, head.get(), suffix, meta.get(), next_head.get(), after], keys, bytes, &self.meter)
    }

    /// This leaf without the keys of these ranks.
    pub(super) fn without(&self, ranks: Range<usize>) -> Self {
        let start = (0..ranks.start).fold(0, |offset, _| self.entry(offset).end);
        let before = &self.entries[..start];
        let keys = self.keys - ranks.len();
        // The next key takes over the bytes that it shared only with the removed ones.
        let mut offset = start;
        let mut bytes = self.bytes;
        let mut shared = usize::MAX;
        let mut suffix = Vec::new();
        for rank in ranks.start..self.keys {
            let entry = self.entry(offset);
            shared = shared.min(entry.shared);
            suffix.truncate(entry.shared - shared);
            suffix.extend_from_slice(entry.suffix);
            if rank == ranks.end {
                let head = Varints::head(shared, &suffix, entry.meta);
                let after = &self.entries[entry.end..];
                return Self::new(
                    &[before, head.get(), &suffix, entry.meta, after],
                    keys,
                    bytes,
                    &self.meter,
                );
            }
            offset = entry.end;
            bytes -= entry.bytes();
        }
        Self::new(&[before], keys, bytes, &self.meter)
    }

    /// One leaf with the keys of this one and the next, if the next insert would not split it again.
    pub(super) fn joined(&self, next: &Self) -> Option<Self> {
        if self.keys + next.keys > KEYS_MAX * 3 / 4
            || self.entries.len() + next.entries.len() > BYTES_MAX * 3 / 4
        {
            return None;
        }
        let mut writer = LeafWriter::default();
        let mut buffer = KeyBuffer::default();
        self.items().chain(next.items()).for_each(|item| writer.push(item.key(&mut buffer), &item.meta()));
        Some(writer.take(&self.meter))
    }

    /// # Panics
    /// The keys do not ascend within `from..to`, or are not encoded as a search expects.
    pub(super) fn check_invariants(&self, from: Option<&[u8]>, to: Option<&[u8]>) {
        let mut writer = LeafWriter::default();
        let mut buffer = KeyBuffer::default();
        for item in self.items() {
            let key = item.key(&mut buffer);
            assert!(from.is_none_or(|from| from <= key), "key {key:?} is left of its separator");
            assert!(to.is_none_or(|to| key < to), "key {key:?} is right of its separator");
            assert!(
                writer.keys == 0 || writer.last() < key,
                "key {key:?} is not greater than the one before"
            );
            writer.push(key, &item.meta());
        }
        assert!(self.keys <= KEYS_MAX && *writer.entries == *self.entries);
        assert!(self.may_have_leases || !writer.has_leases);
        assert_eq!((self.keys, self.bytes), (writer.keys, writer.bytes));
    }
}

impl Drop for Leaf {
    fn drop(&mut self) {
        self.meter.fetch_sub(self.size().memory, Ordering::Relaxed);
    }
}

/// Writes leaves from keys in ascending order.
#[derive(Default)]
pub(super) struct LeafWriter {
    entries: Vec<u8>,
    /// The end of the first entry.
    first_end: usize,
    pub(super) keys: usize,
    bytes: u64,
    last: Vec<u8>,
    has_leases: bool,
}

impl LeafWriter {
    pub(super) fn last(&self) -> &[u8] {
        &self.last
    }

    /// Some room stays, so that the first changes do not split the leaf.
    pub(super) fn is_full(&self) -> bool {
        self.keys >= KEYS_MAX * 7 / 8 || self.entries.len() > self.first_end + BYTES_MAX * 7 / 8
    }

    pub(super) fn push(&mut self, key: &[u8], meta: &KeyMeta) {
        let shared = if self.keys == 0 { 0 } else { common_len(&self.last, key) };
        let suffix = &key[shared..];
        let numbers = Varints::meta(meta);
        Varints::head(shared, suffix, numbers.get()).append_to(&mut self.entries);
        self.entries.extend_from_slice(suffix);
        numbers.append_to(&mut self.entries);
        if self.keys == 0 {
            self.first_end = self.entries.len();
        }
        self.last.truncate(shared);
        self.last.extend_from_slice(suffix);
        self.keys += 1;
        self.has_leases |= meta.lease != LeaseId::NONE;
        self.bytes += (key.len() + meta.value_size) as u64;
    }

    /// Returns the leaf, and begins the next one.
    pub(super) fn take(&mut self, meter: &Meter) -> Leaf {
        let mut leaf = Leaf::new(&[&self.entries], self.keys, self.bytes, meter);
        leaf.may_have_leases = std::mem::take(&mut self.has_leases);
        self.entries.clear();
        self.keys = 0;
        self.bytes = 0;
        leaf
    }
}
