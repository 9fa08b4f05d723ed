//! The inbox of the hub's thread.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use api::etcdserverpb::WatchCreateRequest;
use bytes::Bytes;
use host::Host;
use mvcc::Commit;
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use tokio::sync::{Notify, oneshot};
use watch::Stats;

use super::WatchUser;
use super::outbox::StreamOutbox;

/// Without streams, the hub is only woken after this many commits instead of for each.
pub(super) const IDLE_COMMITS: usize = 64;
/// The memory of a queued event in addition to its encoded key-value pair.
const EVENT_BYTES: usize = 160;
/// The memory of a queued request in addition to its message.
const REQUEST_BYTES: usize = 200;

/// A message to the hub.
pub(super) enum Message {
    Commit(Commit),
    /// The commits up to this revision are only in the store.
    Stored(i64),
    /// The hub drops the sender when it has delivered this revision.
    Await(i64, oneshot::Sender<()>),
    Open(u64, Arc<StreamOutbox>),
    Request(u64, StreamRequest),
    /// The member ends a stream whose client may resume it elsewhere.
    End(u64),
    Close(u64),
    /// A full outbox has space again.
    Room,
    /// Users or roles have changed.
    Rules,
    /// A request for the hub's statistics.
    Stats(oneshot::Sender<Stats>),
    /// Asks the hub for the ranges of at most this number of watchers, and for the number of all watchers.
    WatchedRanges(usize, oneshot::Sender<WatchedRanges>),
}

/// Ranges of watchers, and the number of all watchers.
pub(crate) type WatchedRanges = (Vec<(Bytes, Bytes)>, usize);

impl Message {
    /// Handles a message after the hub has stopped: a new stream ends at once.
    pub(super) fn refuse(self) {
        if let Self::Open(_, outbox) = self {
            outbox.end();
        }
    }
}

/// A client's request on its stream.
pub(super) enum StreamRequest {
    Create(WatchCreateRequest, WatchUser),
    /// A watch without permission, and the error message.
    Deny(WatchCreateRequest, String),
    Cancel(i64),
    Progress,
}

impl StreamRequest {
    /// The memory that the request uses while it is queued.
    pub(super) fn weight(&self) -> usize {
        REQUEST_BYTES
            + match self {
                Self::Create(request, _) | Self::Deny(request, _) => request.encoded_len(),
                Self::Cancel(_) | Self::Progress => 0,
            }
    }
}

/// The state shared between the hub, the streams and the Applier.
#[derive(Debug)]
pub(super) struct HubHandle {
    pub(super) host: Host,
    /// Held only briefly, to add a message or take all of them.
    inbox: Mutex<Inbox>,
    /// Wakes the hub's thread.
    pub(super) wake: Notify,
    /// The number of open streams.
    pub(super) streams: AtomicUsize,
    /// The id of the next stream.
    pub(super) next_stream: AtomicU64,
    pub(super) response_bytes_max: AtomicUsize,
}

impl HubHandle {
    /// `inbox_bytes` is the maximum size of queued commits.
    pub(super) fn new(host: Host, inbox_bytes: usize) -> Self {
        Self {
            host,
            inbox: Mutex::new(Inbox {
                bytes_max: host.limit("hub inbox bytes", inbox_bytes),
                ..Inbox::default()
            }),
            wake: Notify::new(),
            streams: AtomicUsize::new(0),
            next_stream: AtomicU64::new(1),
            response_bytes_max: AtomicUsize::new(usize::MAX),
        }
    }

    pub(super) fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.lock()
    }

    /// Sends a message and wakes the hub.
    pub(super) fn send(&self, message: Message) {
        let mut inbox = self.inbox();
        if inbox.stopped {
            drop(inbox);
            return message.refuse();
        }
        inbox.messages.push_back(message);
        inbox.is_called = true;
        drop(inbox);
        self.wake.notify_one();
    }
}

#[derive(Default)]
pub(super) struct Inbox {
    pub(super) messages: VecDeque<Message>,
    /// The size of the queued commits.
    pub(super) commit_bytes: usize,
    bytes_max: usize,
    /// Whether the store has skipped revisions, so that the hub must be reset.
    behind: bool,
    /// Whether there is a message other than a commit, which must not wait.
    is_called: bool,
    /// Whether the hub has stopped and accepts no more messages.
    pub(super) stopped: bool,
}

impl Inbox {
    pub(super) fn commit(&mut self, commit: Commit) {
        self.commit_bytes += weight(&commit);
        if self.commit_bytes <= self.bytes_max {
            self.messages.push_back(Message::Commit(commit));
        } else {
            self.drop_commits();
            self.messages.push_back(Message::Stored(commit.revision));
        }
    }

    fn drop_commits(&mut self) {
        self.messages.retain(|message| !matches!(message, Message::Commit(_) | Message::Stored(_)));
        self.commit_bytes = 0;
    }

    /// Drops all queued commits. The watchers then catch up from the history, which also has the missing ones.
    pub(super) fn skip_commits(&mut self) {
        self.drop_commits();
        self.behind = true;
    }

    /// Whether the hub can keep sleeping.
    pub(super) fn is_idle(&self, streams: usize) -> bool {
        if streams == 0 {
            self.messages.len() < IDLE_COMMITS && !self.is_called
        } else {
            self.messages.is_empty() && !self.behind
        }
    }

    /// Takes all messages, and whether revisions were skipped.
    pub(super) fn take(&mut self) -> (VecDeque<Message>, bool) {
        self.commit_bytes = 0;
        self.is_called = false;
        (std::mem::take(&mut self.messages), std::mem::take(&mut self.behind))
    }

    /// Rejects further messages, and returns the unprocessed ones.
    pub(super) fn stop(&mut self) -> VecDeque<Message> {
        self.stopped = true;
        std::mem::take(&mut self.messages)
    }
}

/// The memory that a commit uses while it is queued.
fn weight(commit: &Commit) -> usize {
    commit
        .changes
        .iter()
        .flat_map(|changes| &changes.changes)
        .map(|change| EVENT_BYTES + change.kv.len())
        .sum()
}

impl std::fmt::Debug for Inbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inbox").field("messages", &self.messages.len()).finish_non_exhaustive()
    }
}
