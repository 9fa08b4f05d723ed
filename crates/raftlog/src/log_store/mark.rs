//! The mark that tells a batch of the write-ahead log from a value that imitates one.
//!
//! A client can compute the header and the checksum of a batch, and its values lie where a recovery looks for
//! batches: in the remains of a recycled file, and in an incomplete last batch. So each batch begins with a number
//! that no client knows. It comes from the random id that RocksDB keeps in the `MANIFEST`. The mark is "log data",
//! which RocksDB skips, so versions without marks can read the files.

use rocksdb::{DB, WriteBatch};

/// The length of the head of a batch: the number of its first change (8 bytes), the count of changes (4), the tag and
/// the length of log data (2), and the mark (8).
pub(super) const HEAD: usize = 22;
/// The tag and the length before a mark.
pub(super) const LOG_DATA: [u8; 2] = [3, 8];

/// The secret of one log.
#[derive(Clone, Copy)]
pub(super) struct Mark(pub(super) u64);

impl Mark {
    pub(super) fn of(db: &DB) -> Result<Self, rocksdb::Error> {
        let id = db.get_db_identity()?;
        // The first half is no secret: the member publishes it as its incarnation.
        let (high, low) = id[id.len() / 2..].split_at(id.len() / 4);
        Ok(Self(u64::from(crc32c::crc32c(high)) << 32 | u64::from(crc32c::crc32c(low))))
    }

    /// Marks an empty batch, which must be the next one that is written to `db`.
    pub(super) fn begin(self, db: &DB, batch: &mut WriteBatch) {
        batch.put_log_data(self.for_change(db.latest_sequence_number() + 1));
    }

    /// Each batch has another mark, so the remains of an old batch are of no use to an imitation.
    pub(super) fn for_change(self, first: u64) -> [u8; 8] {
        (self.0 ^ first).to_le_bytes()
    }

    /// Whether `batch` begins with a marked head.
    pub(super) fn is_on(self, batch: &[u8]) -> bool {
        let (Some(first), Some(head)) = (batch.first_chunk(), batch.get(..HEAD)) else { return false };
        head[12..14] == LOG_DATA && head[14..] == self.for_change(u64::from_le_bytes(*first))
    }
}
