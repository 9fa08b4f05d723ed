//! The lines that wait for the writer. A full queue keeps a gap in the place of what it drops.

use mvcc::BulkDelete;
use parking_lot::Mutex;
use state::Cause;
use tokio::sync::Notify;

use crate::counter::Counter;

/// Small additions join the last item up to this size, so that the writer needs few calls of the kernel.
pub(super) const JOINED_BYTES: usize = 128 << 10;

/// Why lines are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// The output was too slow or blocked.
    QueueFull,
    WriteFailed,
    /// The member got the result of the changes, and did not apply them.
    Snapshot,
}

impl Loss {
    pub(crate) const ALL: [Self; 3] = [Self::QueueFull, Self::WriteFailed, Self::Snapshot];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::QueueFull => "queue_full",
            Self::WriteFailed => "write_failed",
            Self::Snapshot => "snapshot",
        }
    }
}

/// What an item stands for: the changes of consecutive revisions, and a number of other records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) revisions: Option<(i64, i64)>,
    pub(super) records: i64,
}

impl Extent {
    pub(super) const RECORD: Self = Self { revisions: None, records: 1 };

    pub(super) const fn revisions(first: i64, last: i64) -> Self {
        Self { revisions: Some((first, last)), records: 0 }
    }

    /// Adds the extent that follows this one.
    pub(super) fn extend(&mut self, next: Self) {
        let ends = self.revisions.or(next.revisions).zip(next.revisions.or(self.revisions));
        self.revisions = ends.map(|((first, _), (_, last))| (first, last));
        self.records += next.records;
    }
}

#[derive(Debug)]
pub(super) enum Content {
    Lines(Vec<u8>),
    /// A large delete. Its lines would take ten times the memory, so the writer creates them.
    Deletes(BulkDelete, Box<Cause>),
    Gap(Loss),
}

#[derive(Debug)]
pub(super) struct QueueItem {
    pub(super) content: Content,
    pub(super) extent: Extent,
    /// What counts against the limit until the item is [released](AuditQueue::release).
    pub(super) bytes: usize,
}

#[derive(Debug, Default)]
struct QueueState {
    items: Vec<QueueItem>,
    bytes: usize,
    is_closed: bool,
}

#[derive(Debug)]
pub(super) struct AuditQueue {
    state: Mutex<QueueState>,
    bytes_max: usize,
    pub(super) filled: Notify,
    /// By [`Loss`].
    pub(super) lost: [Counter; 3],
}

impl AuditQueue {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { state: Mutex::default(), bytes_max, filled: Notify::new(), lost: Default::default() }
    }

    /// Minor records may fill only half of the queue, so a flood of them costs no change its line.
    pub(super) fn push(&self, content: Content, extent: Extent, is_minor: bool) {
        let mut state = self.state.lock();
        let is_full = state.bytes >= self.bytes_max >> u8::from(is_minor);
        let (bytes, content) = match &content {
            Content::Gap(_) => (0, content),
            _ if is_full => (0, Content::Gap(Loss::QueueFull)),
            Content::Lines(lines) => (lines.len(), content),
            Content::Deletes(delete, _) => (delete.memory_bytes(), content),
        };
        if let Content::Gap(loss) = content {
            self.count(loss, extent);
        }
        // One huge delete must not cost the next changes their lines.
        let bytes = bytes.min(self.bytes_max / 4);
        state.bytes += bytes;
        if state.items.is_empty() {
            self.filled.notify_one();
        }
        if let Some(last) = state.items.last_mut()
            && last.content.join(&content)
        {
            last.extent.extend(extent);
            last.bytes += bytes;
        } else {
            state.items.push(QueueItem { content, extent, bytes });
        }
    }

    /// Returns all items, and whether they are the last ones.
    pub(super) fn take(&self) -> (Vec<QueueItem>, bool) {
        let mut state = self.state.lock();
        (std::mem::take(&mut state.items), state.is_closed)
    }

    pub(super) fn release(&self, bytes: usize) {
        self.state.lock().bytes -= bytes;
    }

    pub(super) fn count(&self, loss: Loss, extent: Extent) {
        let revisions = extent.revisions.map_or(0, |(first, last)| last - first + 1);
        self.lost[loss as usize].add((revisions + extent.records).unsigned_abs());
    }

    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.filled.notify_one();
    }
}

impl Content {
    /// Returns whether this has taken in the next content.
    fn join(&mut self, next: &Self) -> bool {
        match (self, next) {
            (Self::Lines(lines), Self::Lines(more))
                if more.len() <= JOINED_BYTES / 16 && lines.len() < JOINED_BYTES =>
            {
                lines.extend_from_slice(more);
                true
            }
            (Self::Gap(loss), Self::Gap(next)) => loss == next,
            _ => false,
        }
    }
}
