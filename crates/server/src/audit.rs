//! The audit log: JSON lines that say who changed or read what.
//! `docs/reference/logs-and-metrics.md` describes them.
//!
//! ```text
//! Applier   ── changes of keys ────────┐
//!                                      ├──► queue ──► writer ──► file
//! services  ── calls, reads, refusals ─┘
//! ```
//!
//! Each member records the changes that it applies, so a line depends neither on the client that waits nor on the member that
//! received the request. Nothing waits for the writer: what it cannot take or write becomes a gap. So the audit log
//! changes neither the state nor the progress of a member.

mod changes;
mod file;
mod queue;
mod record;
mod repeats;
#[cfg(test)]
mod tests;
mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api::MemberId;
use api::internal::Author;
use host::Host;
use mvcc::RangeOptions;
use parking_lot::Mutex;
use tokio::sync::Notify;

pub(crate) use self::file::AuditFile;
pub(crate) use self::queue::Loss;
use self::queue::{AuditQueue, Content, Extent};
pub(crate) use self::record::{AuditEvent, AuditRecord};
use self::repeats::Repeats;
use crate::error::{Error, Result};

/// How long a stopping member waits for its last lines. A pipe may block for ever.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The audit log leaves this much of the data disk to puts, beyond the member's reserve.
const DISK_MARGIN_BYTES: u64 = 32 << 20;

/// What the recording threads and the writer share.
#[derive(Debug)]
struct AuditState {
    host: Host,
    /// The id of this member, as text.
    member: String,
    queue: AuditQueue,
    repeats: Mutex<Repeats>,
    /// The free space that the data disk must keep.
    disk_floor: AtomicU64,
    ended: Notify,
}

/// The audit log of a running member. Its writer ends when this is dropped.
#[derive(Debug)]
pub(crate) struct AuditLog {
    state: Arc<AuditState>,
    /// The ranges of `--audit-reads`.
    reads: Vec<RangeOptions>,
}

impl AuditState {
    /// An author that has only the current time.
    fn now(&self) -> Author {
        let time = u64::try_from(self.host.unix_time().as_micros()).unwrap_or_default();
        Author { time, ..Author::default() }
    }
}

impl AuditLog {
    /// Starts the writer. The member has applied `revision`.
    pub(crate) fn start(
        host: Host,
        member: MemberId,
        revision: i64,
        file: AuditFile,
        prefixes: &[String],
        queue_bytes: usize,
    ) -> Result<Self> {
        let state = Arc::new(AuditState {
            host,
            member: member.to_string(),
            queue: AuditQueue::new(host.limit("audit queue KiB", queue_bytes >> 10) << 10),
            disk_floor: AtomicU64::new(DISK_MARGIN_BYTES),
            repeats: Mutex::default(),
            ended: Notify::new(),
        });
        host.worker("audit-log", writer::run(Arc::clone(&state), file, revision))
            .map_err(Error::io("start the thread of the audit log"))?;
        let range = |prefix: &String| RangeOptions::prefix(prefix.trim_end_matches('*').to_owned());
        Ok(Self { state, reads: prefixes.iter().map(range).collect() })
    }

    /// An author that has only the current time.
    pub(crate) fn now(&self) -> Author {
        self.state.now()
    }

    /// Whether a read of this key or range gets a line.
    pub(crate) fn records_read(&self, key: &[u8], range_end: &[u8]) -> bool {
        let is_before = |key: &[u8], end: &[u8]| end == [0] || key < end;
        self.reads.iter().any(|audited| {
            let reaches =
                if range_end.is_empty() { *key >= audited.key } else { is_before(&audited.key, range_end) };
            reaches && is_before(key, &audited.range_end)
        })
    }

    /// Adds a line that is not a change of a key.
    pub(crate) fn record(&self, record: &AuditRecord<'_>) {
        if record.event == AuditEvent::Refusal && self.state.repeats.lock().folds(record) {
            return;
        }
        let mut line = Vec::with_capacity(512);
        record.write(&self.state.member, &mut line);
        let is_minor = matches!(record.event, AuditEvent::Read | AuditEvent::Refusal);
        self.state.queue.push(Content::Lines(line), Extent::RECORD, is_minor);
    }

    /// Sets the free space that the member itself needs on its data disk.
    pub(crate) fn reserve_disk(&self, bytes: u64) {
        self.state.disk_floor.store(bytes.saturating_add(DISK_MARGIN_BYTES), Ordering::Relaxed);
    }

    /// The number of revisions and other records that have no line for this reason.
    pub(crate) fn lost(&self, loss: Loss) -> u64 {
        self.state.queue.lost[loss as usize].get()
    }

    /// Waits until the last lines are synced.
    pub(crate) async fn stop(&self) {
        self.state.queue.close();
        if tokio::time::timeout(STOP_TIMEOUT, self.state.ended.notified()).await.is_err() {
            tracing::warn!("the audit log is blocked; its last lines are lost");
        }
    }
}

impl Drop for AuditLog {
    fn drop(&mut self) {
        self.state.queue.close();
    }
}
