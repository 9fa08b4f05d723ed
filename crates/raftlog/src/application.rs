//! The interface of the replicated state machine.

use std::path::Path;
use std::{fmt, io};

use bytes::{Buf as _, BufMut as _, Bytes};

/// The position of an entry: the term in which a leader proposed it, and its index in the log.
///
/// Positions are ordered by term, then by index. For committed entries this is the same as the order by
/// index, because terms never decrease along the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LogId {
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The index in the log. The first entry has index 0.
    pub index: u64,
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term, self.index)
    }
}

/// A committed entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The index of the entry.
    pub index: u64,
    /// The proposed bytes. They are empty for entries that the log adds itself: the first entry of a new
    /// leader, and some membership changes. Such an entry changes only the applied position.
    pub data: Bytes,
    /// The new membership, if this entry changes it. The format is private to the log: the application stores
    /// the newest one and returns it in [`Applied`].
    pub membership: Option<Bytes>,
}

impl Entry {
    /// The position of the entry.
    pub fn log_id(&self) -> LogId {
        LogId { term: self.term, index: self.index }
    }
}

/// The position up to which entries have been applied.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Applied {
    /// The last applied entry, or `None` if no entry was applied.
    pub last: Option<LogId>,
    /// The newest [`Entry::membership`] up to this position.
    pub membership: Option<Bytes>,
}

impl Applied {
    /// Moves the position to `entry`. Call this for each applied entry, also for an empty one.
    pub fn advance(&mut self, entry: &Entry) {
        self.last = Some(entry.log_id());
        if entry.membership.is_some() {
            self.membership.clone_from(&entry.membership);
        }
    }

    /// Encodes the position, to be stored with the state. Later versions read this format.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let mut bytes = vec![u8::from(self.last.is_some()), u8::from(self.membership.is_some())];
        let last = self.last.unwrap_or_default();
        bytes.put_u64(last.term);
        bytes.put_u64(last.index);
        bytes.put_slice(self.membership.as_deref().unwrap_or_default());
        bytes.put_u32(crc32c::crc32c(&bytes));
        bytes.into()
    }

    /// Decodes the result of [`to_bytes`](Self::to_bytes).
    ///
    /// # Errors
    ///
    /// Fails if the bytes are damaged.
    pub fn from_bytes(bytes: &[u8]) -> io::Result<Self> {
        let decode = || {
            let (&[has_last, has_membership], mut rest) =
                bytes.split_last_chunk::<4>()?.0.split_first_chunk::<2>()?;
            let last = LogId { term: rest.try_get_u64().ok()?, index: rest.try_get_u64().ok()? };
            let membership = (has_membership == 1).then(|| Bytes::copy_from_slice(rest));
            Some(Self { last: (has_last == 1).then_some(last), membership })
        };
        // The comparison includes the checksum.
        let applied = decode().filter(|applied| applied.to_bytes() == bytes);
        applied.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the applied position is damaged"))
    }
}

/// An error of the application. It stops the member.
pub type ApplicationError = Box<dyn std::error::Error + Send + Sync + 'static>;

/// Completes a flush. An error stops the member.
pub type Flushing = Box<dyn FnOnce() -> Result<Applied, ApplicationError> + Send>;

/// A state machine: applies committed entries, with the same result on every member.
///
/// The methods run on their own thread, one at a time, so they may block. Meanwhile the log keeps accepting
/// and replicating entries, and the next [`apply`](Self::apply) gets all that were committed in between.
///
/// # Requirements
///
/// - Applying is deterministic: the state must not depend on clocks, random numbers or the iteration order of
///   hash maps.
/// - The applied position is part of the state and changes atomically with it. After a crash,
///   [`applied`](Self::applied) returns exactly the last entry in the surviving state. The state need not be
///   durable when `apply` returns, because the log replays the missing entries. But what survives must be the
///   result of a prefix of the log.
/// - The state must be durable after [`flush`](Self::flush), because entries may then be purged from the log.
pub trait Application: Send + 'static {
    /// The applied position. Called once when the node opens, before any other method.
    ///
    /// A cluster can be created from an existing state that does not come from its own log, for example from
    /// a restored backup. Such a state reports that it has applied entry 0 in the last term seen by its
    /// previous cluster, and has no membership. The log then begins with entry 1.
    fn applied(&self) -> Applied;

    /// Applies entries that are committed and durable in the local log: all that are queued, in log order,
    /// without gaps or repetitions between batches. The batch is never empty.
    ///
    /// # Errors
    ///
    /// After an error the state can no longer be trusted, so the member stops.
    fn apply(&mut self, batch: &[Entry]) -> Result<(), ApplicationError>;

    /// Makes all applied entries durable, and returns the position that would survive a crash at this moment.
    ///
    /// If this takes long, an application may start it, let it continue in the background, and return the
    /// previous durable position; the log then keeps more entries until the next call. Nothing is applied
    /// during this call. It is called for the last time when the node stops, before the application is
    /// dropped.
    ///
    /// # Errors
    ///
    /// An error stops the member.
    fn flush(&mut self) -> Result<Applied, ApplicationError>;

    /// Starts a [`flush`](Self::flush), and returns a function that completes it on another thread while this
    /// one keeps applying entries. The function makes everything durable that was applied before this call,
    /// and returns that position. The default is `None`: `flush` does all the work.
    ///
    /// Implement this if a flush writes much data: clients get no responses while the application's own
    /// thread writes.
    fn begin_flush(&mut self) -> Option<Flushing> {
        None
    }

    /// Writes a complete copy of the state, including the applied position, as files into the empty directory
    /// `dir`. It is sent to a member that is so far behind that the log no longer contains the entries it
    /// needs. The files may be in subdirectories; empty ones are not sent.
    ///
    /// Not needed for clusters that always have a single member.
    ///
    /// # Errors
    ///
    /// An error fails this snapshot only. It is retried when needed.
    fn snapshot(&mut self, dir: &Path) -> Result<(), ApplicationError> {
        Err(format!("this application does not support snapshots (requested in {})", dir.display()).into())
    }

    /// Like [`snapshot`](Self::snapshot), for an application that sends its last flushed state, and returns that position.
    /// `None` stands for the applied position.
    ///
    /// # Errors
    ///
    /// As `snapshot`.
    #[doc(hidden)]
    fn snapshot_of_flushed(&mut self, dir: &Path) -> Result<Option<Applied>, ApplicationError> {
        self.snapshot(dir).map(|()| None)
    }

    /// Replaces the state with one that another member's [`snapshot`](Self::snapshot) wrote into `dir`,
    /// durably and atomically: a crash leaves either the old state or the new one. Returns the applied
    /// position of the new state.
    ///
    /// # Errors
    ///
    /// An error stops the member.
    fn install(&mut self, dir: &Path) -> Result<Applied, ApplicationError> {
        Err(format!("this application does not support snapshots (received in {})", dir.display()).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advancing_keeps_the_newest_membership() {
        let mut applied = Applied::default();
        for (index, membership, newest) in [(0, Some("a"), "a"), (1, None, "a"), (2, Some("b"), "b")] {
            let membership = membership.map(Bytes::from);
            applied.advance(&Entry { term: 1, index, data: Bytes::new(), membership });
            assert_eq!(
                applied,
                Applied { last: Some(LogId { term: 1, index }), membership: Some(newest.into()) }
            );
            let bytes = applied.to_bytes();
            assert_eq!(Applied::from_bytes(&bytes).unwrap(), applied);
            assert!((0..bytes.len()).all(|length| Applied::from_bytes(&bytes[..length]).is_err()));
        }
    }
}
