//! The watch hub's thread, and the watch streams of clients.
//!
//! The hub runs on its own thread. It receives commits and client requests through an inbox, and writes
//! responses into the streams' outboxes. The Applier only adds a commit to the inbox, so writes take the same
//! time with any number of watchers.
//!
//! An outbox is a buffer of framed responses. The hub appends to it, and the connection takes all of it at
//! once, so that many responses are sent together. When an outbox is full, the hub keeps only a position in
//! the history instead of events. So a client that does not read uses at most the memory of its outbox.
//! Responses count until the connection has sent them, and all outboxes share one limit. A stream without unsent
//! responses always has room, so paused clients stop no other client.
//! Large events are not copied into the buffer: all outboxes share one copy.
//!
//! The inbox is also bounded. If the hub cannot keep up, commits are dropped and its watchers get them from the store, as
//! they do a large delete. And no further requests are read from a stream while too many of its requests are queued.
//!
//! The hub's thread never waits for the disk. History, and previous values that are not in memory, are [read](reads) on
//! other threads.
//!
//! A compaction deletes its records only when the hub has [delivered](Watches::delivered) its revision, so it cancels no
//! watcher that has kept up. That waits for no client and no previous value, only for a scan of records that the compaction
//! scans, too. No event depends on this wait: the store reports deleted history as compacted, and the watchers that need
//! it are cancelled.

mod inbox;
mod outbox;
mod reads;
mod shared_events;
mod thread;
mod unsent;
mod watch_user;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use host::Host;
use mvcc::Commit;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use watch::{Hub, Stats};

use self::inbox::{HubHandle, IDLE_COMMITS, Message, WatchedRanges};
pub(crate) use self::outbox::Stream;
use self::outbox::StreamOutbox;
pub(crate) use self::reads::Reads;
use self::shared_events::SharedEvents;
pub(crate) use self::shared_events::SharedLines;
use self::thread::Thread;
use self::unsent::UnsentMemory;
pub(crate) use self::watch_user::WatchUser;
use crate::clock::Clock;
use crate::grpc::KnownLeader;

/// The parts of the member's state that the hub's thread reads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HubSource<'a> {
    pub(crate) watches: &'a Watches,
    pub(crate) reader: &'a mvcc::Reader,
    pub(crate) users: &'a state::Users,
    pub(crate) leader: &'a KnownLeader,
    pub(crate) clock: Clock,
    /// The term of the last applied entry.
    pub(crate) raft_term: &'a AtomicU64,
}

/// A handle to the hub's thread.
#[derive(Clone, Debug)]
pub(crate) struct Watches {
    hub_handle: Arc<HubHandle>,
    /// Only the hub's thread takes this lock.
    shared_events: Arc<Mutex<SharedEvents>>,
    unsent: Arc<UnsentMemory>,
    rule_changes: tokio::sync::watch::Sender<()>,
}

impl Watches {
    pub(crate) fn new(host: Host, inbox_bytes: usize) -> Self {
        let hub_handle = Arc::new(HubHandle::new(host, inbox_bytes));
        let shared_events = SharedEvents::default();
        Self {
            hub_handle,
            unsent: Arc::clone(&shared_events.memory),
            shared_events: Arc::new(shared_events.into()),
            rule_changes: tokio::sync::watch::Sender::default(),
        }
    }

    /// Sets the memory for the responses that clients have not read.
    pub(crate) fn limit_unsent(&self, bytes: usize) {
        self.unsent.limit.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn unsent_bytes(&self) -> usize {
        self.unsent.used.load(Ordering::Relaxed)
    }

    /// See [`watch::Hub::limit_responses`].
    pub(crate) fn limit_responses(&self, bytes: usize) {
        self.hub_handle.response_bytes_max.store(bytes, Ordering::Relaxed);
    }

    /// Passes a commit to the hub. Readers must already see it.
    pub(crate) fn publish(&self, commit: Commit) {
        let mut inbox = self.hub_handle.inbox();
        inbox.commit(commit);
        let waiting = inbox.messages.len();
        drop(inbox);
        if self.streams() > 0 || waiting >= IDLE_COMMITS {
            self.hub_handle.wake.notify_one();
        }
    }

    /// Like [`publish`](Self::publish), for a commit whose changes do not fit into memory.
    pub(crate) fn publish_stored(&self, revision: i64) {
        self.hub_handle.send(Message::Stored(revision));
    }

    /// Waits until the hub has sent a committed revision to the watchers that have kept up, or has stopped.
    pub(crate) async fn delivered(&self, revision: i64) {
        let (sender, dropped) = oneshot::channel();
        self.hub_handle.send(Message::Await(revision, sender));
        dropped.await.ok();
    }

    /// Notifies the hub that a snapshot replaced the state or that revisions were skipped, so the revisions in between
    /// are never published.
    pub(crate) fn installed(&self) {
        self.hub_handle.inbox().skip_commits();
        self.hub_handle.wake.notify_one();
    }

    /// Wakes the hub after a change of users or roles, so that it also cancels watchers that get no event.
    pub(crate) fn rules_changed(&self) {
        self.hub_handle.send(Message::Rules);
    }

    /// A receiver that is notified of each change of users or roles, before any stream gets a later event.
    pub(crate) fn rule_changes(&self) -> tokio::sync::watch::Receiver<()> {
        self.rule_changes.subscribe()
    }

    /// Opens a stream. Dropping it closes it.
    pub(crate) fn open(&self) -> Stream {
        let id = self.hub_handle.next_stream.fetch_add(1, Ordering::Relaxed);
        let outbox =
            Arc::new(StreamOutbox::new(self.hub_handle.host, Arc::clone(&self.shared_events), &self.unsent));
        self.hub_handle.streams.fetch_add(1, Ordering::Relaxed);
        self.hub_handle.send(Message::Open(id, Arc::clone(&outbox)));
        Stream::new(id, Arc::clone(&self.hub_handle), outbox)
    }

    /// The number of open streams.
    pub(crate) fn streams(&self) -> usize {
        self.hub_handle.streams.load(Ordering::Relaxed)
    }

    /// The statistics of the hub; `None` if it has stopped.
    pub(crate) async fn stats(&self) -> Option<Stats> {
        let (sender, stats) = oneshot::channel();
        self.hub_handle.send(Message::Stats(sender));
        stats.await.ok()
    }

    /// The ranges of at most `max` watchers, and the number of all; none if the hub has stopped.
    pub(crate) async fn ranges(&self, max: usize) -> WatchedRanges {
        let (sender, ranges) = oneshot::channel();
        self.hub_handle.send(Message::WatchedRanges(max, sender));
        ranges.await.unwrap_or_default()
    }

    /// Stops the thread, which ends all streams.
    pub(crate) fn stop(&self) {
        self.hub_handle.inbox().stopped = true;
        self.hub_handle.wake.notify_one();
    }

    /// Runs the hub until [`stop`](Self::stop).
    ///
    /// # Errors
    /// Fails if the history cannot be read. The member must then stop, because watchers would miss events.
    pub(crate) async fn run(
        source: HubSource<'_>,
        hub: Hub,
        mut reads: Reads,
        progress_interval: Duration,
    ) -> watch::Result<()> {
        let mut thread = Thread::new(source, hub, progress_interval);
        let outcome = thread.serve(&mut reads).await;
        thread.end();
        let late = source.watches.hub_handle.inbox().stop();
        late.into_iter().for_each(Message::refuse);
        // A read keeps the backend open.
        reads.join().await;
        outcome
    }
}
