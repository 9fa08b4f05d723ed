//! Decides when a client reads a response too slowly.
//!
//! A client may read at any speed while it delays no other request. Once a request has waited for [`WAIT_MAX`],
//! responses are aborted that are read with less than 1 MiB per second. That wait may have begun before the response
//! did, so several slow clients in a row do not add up their times.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Admission, ConnectionId};

/// How long requests wait before slow responses are aborted.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// How long a client may take to begin reading. After a pause of this length a client counts as stalled.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The longest pause that a client can earn by reading faster than it must.
const CREDIT_MAX: Duration = Duration::from_secs(5);
const BYTES_PER_SECOND_MIN: u64 = 1024 * 1024;
/// The time between two aborts of responses that are still being read. If many clients share a slow link, aborting
/// some of them makes the others fast enough.
const CUT_INTERVAL: Duration = Duration::from_secs(1);

/// The progress of one response.
#[derive(Debug)]
pub(crate) struct ReadPace {
    admission: Arc<Admission>,
    connection: ConnectionId,
    /// When the client last read.
    read: Instant,
    /// The client is slow if it reads nothing more until then.
    due: Instant,
    /// Since when each check has found the client slow and requests waiting. Those need not be the same requests,
    /// because their callers may have short deadlines.
    delaying_since: Option<Instant>,
}

impl ReadPace {
    pub(crate) fn new(admission: Arc<Admission>, connection: ConnectionId) -> Self {
        let now = Instant::now();
        Self { admission, connection, read: now, due: now + PAUSE_MAX, delaying_since: None }
    }

    /// Records that the client has taken this many bytes.
    pub(crate) fn advance(&mut self, bytes: usize) {
        self.read = Instant::now();
        let earned = Duration::from_micros(bytes as u64 * 1_000_000 / BYTES_PER_SECOND_MIN);
        self.due = (self.due.max(self.read) + earned).min(self.read + CREDIT_MAX);
    }

    /// Records a time in which the member had nothing to send.
    pub(crate) fn excuse(&mut self, time: Duration) {
        self.read += time;
        self.due += time;
    }

    /// Whether the response must be aborted.
    pub(crate) fn is_too_slow(&mut self) -> bool {
        let now = Instant::now();
        let pools = [&self.admission.medium.memory, &self.admission.large.memory, &self.admission.lists];
        let delayed = || pools.iter().filter_map(|pool| pool.delayed_since(self.connection)).min();
        let Some(delayed) = (now >= self.due).then(delayed).flatten() else {
            self.delaying_since = None;
            return false;
        };
        if now - *self.delaying_since.get_or_insert(delayed) < WAIT_MAX {
            return false;
        }
        if now - self.read >= PAUSE_MAX {
            return true;
        }
        let mut last_cut = self.admission.last_cut.lock();
        let is_due = last_cut.is_none_or(|last| now - last >= CUT_INTERVAL);
        if is_due {
            *last_cut = Some(now);
        }
        is_due
    }
}
