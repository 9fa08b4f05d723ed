use std::fmt;
use std::ops::Range;

use bytes::Bytes;

use crate::Table;

/// A batch of changes that is committed atomically.
///
/// Keys and small values are copied into one buffer, and a large value that is already a [`Bytes`] is only
/// referenced. So a batch needs no allocation per change, and each byte is copied at most once more, into the
/// engine's own batch.
#[derive(Default)]
pub struct WriteTx {
    buffer: Vec<u8>,
    operations: Vec<Stored>,
    /// The total size of the referenced values.
    shared_bytes: usize,
}

/// One change of a batch, as passed to an engine.
#[derive(Clone, Copy, Debug)]
pub enum Operation<'a> {
    /// Sets the value of a key.
    Put {
        /// The table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// The value of the key.
        value: Value<'a>,
    },
    /// Deletes a key if it exists.
    Delete {
        /// The table.
        table: Table,
        /// The key.
        key: &'a [u8],
    },
    /// Deletes the keys in `from..to`.
    DeleteRange {
        /// The table.
        table: Table,
        /// The first key to delete.
        from: &'a [u8],
        /// The first key to keep.
        to: &'a [u8],
    },
}

/// A value to write. An in-memory engine can keep a shared one without copying it.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// A value in the batch's buffer.
    Slice(&'a [u8]),
    /// A value with its own buffer.
    Shared(&'a Bytes),
}

impl Value<'_> {
    /// The value's bytes.
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        match self {
            Self::Slice(slice) => slice,
            Self::Shared(bytes) => bytes,
        }
    }

    /// Returns the value with its own buffer; a shared value is not copied.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        match self {
            Self::Slice(slice) => Bytes::copy_from_slice(slice),
            Self::Shared(bytes) => (*bytes).clone(),
        }
    }
}

/// A change whose keys and small values are ranges of the buffer.
enum Stored {
    Put { table: Table, key: Range<usize>, value: Range<usize> },
    PutShared { table: Table, key: Range<usize>, value: Bytes },
    Delete { table: Table, key: Range<usize> },
    DeleteRange { table: Table, from: Range<usize>, to: Range<usize> },
}

impl WriteTx {
    /// Creates an empty batch.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the value of a key. Both are copied.
    pub fn put(&mut self, table: Table, key: &[u8], value: &[u8]) {
        let key = self.append(key);
        let value = self.append(value);
        self.operations.push(Stored::Put { table, key, value });
    }

    /// Sets the value of a key. The key is copied, the value is not.
    pub fn put_shared(&mut self, table: Table, key: &[u8], value: Bytes) {
        let key = self.append(key);
        self.shared_bytes += value.len();
        self.operations.push(Stored::PutShared { table, key, value });
    }

    /// Deletes a key if it exists.
    pub fn delete(&mut self, table: Table, key: &[u8]) {
        let key = self.append(key);
        self.operations.push(Stored::Delete { table, key });
    }

    /// Deletes the keys in `from..to`.
    pub fn delete_range(&mut self, table: Table, from: &[u8], to: &[u8]) {
        let from = self.append(from);
        let to = self.append(to);
        self.operations.push(Stored::DeleteRange { table, from, to });
    }

    /// Keeps only the first `len` changes.
    pub fn truncate(&mut self, len: usize) {
        for operation in self.operations.drain(len.min(self.operations.len())..) {
            if let Stored::PutShared { value, .. } = &operation {
                self.shared_bytes -= value.len();
            }
            let (Stored::Put { key, .. }
            | Stored::PutShared { key, .. }
            | Stored::Delete { key, .. }
            | Stored::DeleteRange { from: key, .. }) = operation;
            self.buffer.truncate(key.start);
        }
    }

    /// The number of changes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.operations.len()
    }

    /// Whether the batch has no changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// The total size of all keys and values.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.buffer.len() + self.shared_bytes
    }

    /// The changes in the order in which they were made. Of several changes to one key, the last one counts.
    pub fn operations(&self) -> impl Iterator<Item = Operation<'_>> {
        let at = |range: &Range<usize>| &self.buffer[range.clone()];
        self.operations.iter().map(move |operation| match operation {
            Stored::Put { table, key, value } => {
                Operation::Put { table: *table, key: at(key), value: Value::Slice(at(value)) }
            }
            Stored::PutShared { table, key, value } => {
                Operation::Put { table: *table, key: at(key), value: Value::Shared(value) }
            }
            Stored::Delete { table, key } => Operation::Delete { table: *table, key: at(key) },
            Stored::DeleteRange { table, from, to } => {
                Operation::DeleteRange { table: *table, from: at(from), to: at(to) }
            }
        })
    }

    fn append(&mut self, bytes: &[u8]) -> Range<usize> {
        let start = self.buffer.len();
        self.buffer.extend_from_slice(bytes);
        start..self.buffer.len()
    }
}

impl fmt::Debug for WriteTx {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.operations()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_keeps_its_changes_in_order_and_counts_their_bytes() {
        let mut tx = WriteTx::new();
        tx.put(Table::Rev, b"k", b"small");
        tx.put_shared(Table::Rev, b"k2", Bytes::from_static(b"large"));
        tx.delete(Table::Meta, b"gone");
        tx.delete_range(Table::Index, b"a", b"b");
        assert_eq!((tx.len(), tx.len_bytes()), (4, 1 + 5 + 2 + 5 + 4 + 2));
        let seen: Vec<String> = tx.operations().map(|operation| format!("{operation:?}")).collect();
        assert!(seen[0].starts_with("Put { table: Rev"), "{seen:?}");
        assert!(seen[1].contains("Shared(b\"large\")"), "{seen:?}");
        assert!(seen[2].starts_with("Delete { table: Meta"), "{seen:?}");
        assert!(seen[3].starts_with("DeleteRange { table: Index"), "{seen:?}");
    }
}
