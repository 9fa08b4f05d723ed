//! Reads records across segments and verifies the checksums that link them.

use std::collections::VecDeque;
use std::io::Read;
use std::path::{Path, PathBuf};

use crate::frame::{self, Next, Raw};
use crate::record::{self, Record};
use crate::segment::{Segment, segments};
use crate::{Error, Place, Result};

/// Iterates over the records of a log in the order in which they were written.
pub struct Reader {
    waiting: VecDeque<Segment>,
    open: Option<Open>,
    /// The checksum of all data since the first segment read. It is 0 before the first record, and possibly
    /// later by chance.
    crc: u32,
    metadata: Option<bytes::Bytes>,
    torn: Option<Place>,
    /// The position of the last record.
    last: Option<Place>,
    read: u64,
}

struct Open {
    path: PathBuf,
    file: Box<dyn Read + Send>,
    len: u64,
    /// The offset of the next frame.
    offset: u64,
}

impl Open {
    fn place(&self) -> Place {
        Place { file: self.path.clone(), offset: self.offset }
    }

    /// Whether a crash explains the invalid record at `place`, which was just read. Reads the rest of the segment.
    ///
    /// A sector of zeros does not prove that, because it may be part of a value. etcd syncs entries together with the
    /// hard state that follows them, and only then writes more. So a record after these shows that all were complete.
    fn is_torn(&mut self, place: &Place, raw: &Raw, kind: Option<i64>) -> Result<bool> {
        if !raw.has_unwritten_sector() {
            return Ok(false);
        }
        let mut offset = place.offset + raw.frame_len();
        let mut has_entry = kind == Some(record::ENTRY);
        let mut is_synced = false;
        let failed = |source| Error::Io { path: place.file.clone(), source };
        while let Next::Record(framed, raw) = frame::next(&mut self.file, offset, self.len).map_err(failed)? {
            if is_synced {
                return Ok(false);
            }
            has_entry |= framed.kind == record::ENTRY;
            is_synced = has_entry && framed.kind == record::HARD_STATE;
            offset += raw.frame_len();
        }
        Ok(true)
    }
}

impl std::fmt::Debug for Reader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let at = self.open.as_ref().map(Open::place);
        f.debug_struct("Reader").field("at", &at).field("torn", &self.torn).finish_non_exhaustive()
    }
}

impl Reader {
    /// Opens the log in this directory, starting with the segment that has the entry at `index`. Earlier
    /// segments are not read.
    ///
    /// # Errors
    /// The directory cannot be read, no segment has the entry, or a segment is missing.
    pub fn open(dir: &Path, index: u64) -> Result<Self> {
        Ok(Self::of(segments(dir, index)?))
    }

    pub(crate) fn of(segments: Vec<Segment>) -> Self {
        Self { waiting: segments.into(), open: None, crc: 0, metadata: None, torn: None, last: None, read: 0 }
    }

    /// Returns the next record, or `None` at the end.
    ///
    /// # Errors
    /// A file cannot be read or is damaged; the error has the file and the offset. After an error no more
    /// records are returned.
    pub fn next_record(&mut self) -> Result<Option<Record>> {
        let record = self.read_record();
        if record.is_err() {
            self.waiting.clear();
            self.open = None;
        }
        record
    }

    /// The position of the last record if it is incomplete; known once the end is reached.
    #[must_use]
    pub const fn torn(&self) -> Option<&Place> {
        self.torn.as_ref()
    }

    /// The number of bytes read so far.
    #[must_use]
    pub const fn bytes_read(&self) -> u64 {
        self.read
    }

    /// An error at the position of the last record.
    pub(crate) fn corrupt(&self, detail: String) -> Error {
        let place = self.last.clone().unwrap_or(Place { file: PathBuf::new(), offset: 0 });
        Error::corrupt(place, detail)
    }

    fn read_record(&mut self) -> Result<Option<Record>> {
        loop {
            let Some(open) = &mut self.open else {
                let Some(segment) = self.waiting.pop_front() else { return Ok(None) };
                let (file, len) =
                    segment.open().map_err(|source| Error::Io { path: segment.path.clone(), source })?;
                self.open = Some(Open { path: segment.path, file, len, offset: 0 });
                continue;
            };
            let place = open.place();
            let next = frame::next(&mut open.file, open.offset, open.len)
                .map_err(|source| Error::Io { path: open.path.clone(), source })?;
            let is_last = self.waiting.is_empty();
            let (framed, raw) = match next {
                Next::Record(framed, raw) => (framed, raw),
                Next::End => {
                    self.open = None;
                    continue;
                }
                Next::Short if is_last => return Ok(self.tear(place)),
                Next::Short => return Err(Error::corrupt(place, "unexpected EOF")),
                Next::Undecodable(error, raw) => {
                    if is_last && open.is_torn(&place, &raw, None)? {
                        return Ok(self.tear(place));
                    }
                    return Err(Error::corrupt(place, format!("a record does not decode: {error}")));
                }
            };
            open.offset += raw.frame_len();
            self.read += raw.frame_len();
            if framed.kind == record::CRC {
                // The checksum of the segments before the first one read is unknown.
                if self.crc != 0 && framed.crc != self.crc {
                    return Err(mismatch(place, framed.crc, self.crc));
                }
                self.crc = framed.crc;
                continue;
            }
            self.crc = crc32c::crc32c_append(self.crc, &framed.data);
            if framed.crc != self.crc {
                if is_last && open.is_torn(&place, &raw, Some(framed.kind))? {
                    return Ok(self.tear(place));
                }
                return Err(mismatch(place, framed.crc, self.crc));
            }
            let record = framed.read().map_err(|detail| Error::corrupt(place.clone(), detail))?;
            if let Record::Metadata(metadata) = &record {
                if self.metadata.as_ref().is_some_and(|known| known != metadata) {
                    return Err(Error::corrupt(place, "conflicting metadata found"));
                }
                self.metadata = Some(metadata.clone());
            }
            self.last = Some(place);
            return Ok(Some(record));
        }
    }

    /// Ends the log at an incomplete record.
    fn tear(&mut self, place: Place) -> Option<Record> {
        self.open = None;
        self.torn = Some(place);
        None
    }
}

fn mismatch(place: Place, written: u32, found: u32) -> Error {
    Error::corrupt(place, format!("crc mismatch: the record has {written:08x}, its data {found:08x}"))
}
