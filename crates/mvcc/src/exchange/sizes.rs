//! Learns the sizes of an export's records without reading their values.
//!
//! The `index` table has one entry for each record, from which the length of its message follows. The `meta` table has the
//! total size of the records, which shows whether the index has them all.

use backend::{Cursor, ReadTx, Table};

use crate::key_value::{self, KeyValue};
use crate::meta::{Saved, State};
use crate::{Error, Result, index_entry, record};

/// The sizes of the records that an [`Export`](super::Export) of the same view returns, in another order.
pub struct ExportSizes<'a> {
    entries: Box<dyn Cursor + 'a>,
    key: Vec<u8>,
    revision: i64,
    /// The total size of the records according to the `meta` table.
    stored_bytes: u64,
    /// The total size of the records so far.
    counted_bytes: u64,
}

impl std::fmt::Debug for ExportSizes<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ExportSizes").field("revision", &self.revision).finish_non_exhaustive()
    }
}

impl<'a> ExportSizes<'a> {
    /// Reads the index of the state in `view`.
    ///
    /// # Errors
    /// The backend failed or is corrupt.
    pub fn new(view: &'a dyn ReadTx) -> Result<Self> {
        let state = State::load_from(view)?;
        Ok(Self {
            entries: view.scan(Table::Index, &[], None)?,
            key: Vec::new(),
            revision: state.revision,
            stored_bytes: state.written.saturating_sub(Saved::load_from(view)?.deleted),
            counted_bytes: 0,
        })
    }

    /// Returns the lengths of the next record's key and value.
    ///
    /// # Errors
    /// The backend failed or is corrupt. After the last entry: the index does not describe the records.
    pub fn next_lengths(&mut self) -> Result<Option<(usize, usize)>> {
        while let Some((entry, value)) = self.entries.next()? {
            let corrupt = || Error::corrupt(Table::Index, entry, "the entry does not decode");
            let (prefix, revision) = index_entry::split(entry).ok_or_else(corrupt)?;
            // An unfinished commit has written this tombstone.
            if revision.main() > self.revision {
                continue;
            }
            self.key.clear();
            index_entry::decode_key(prefix, &mut self.key).ok_or_else(corrupt)?;
            let (key_len, value_len) = match index_entry::decode_value(value, revision).ok_or_else(corrupt)? {
                Some(meta) => (revision.etcd_key().len(), key_value::stored_len(&self.key, &meta)),
                None => {
                    let message = KeyValue { key: &self.key, ..KeyValue::default() };
                    (revision.etcd_tombstone_key().len(), message.encoded_len())
                }
            };
            self.counted_bytes += record::accounted(value_len);
            return Ok(Some((key_len, value_len)));
        }
        if self.counted_bytes != self.stored_bytes {
            let detail =
                format!("the entries describe {} of {} bytes", self.counted_bytes, self.stored_bytes);
            return Err(Error::corrupt(Table::Index, &[], detail));
        }
        Ok(None)
    }
}
