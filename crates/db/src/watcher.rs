//! Watches as streams. A watcher that is not read holds a few responses, and later gets the rest from the history.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use api::etcdserverpb::WatchCreateRequest;
use api::mvccpb::event::EventType;
use bytes::Bytes;
use futures_core::Stream;
use mvcc::{ChangeKind, KeyValue, RangeOptions};
use tokio::sync::{mpsc, oneshot};
use watch::{DecodingOutbox, Outbox, StreamId};

use crate::writer::{Job, JobQueue};
use crate::{Error, Result};

const RESPONSES_MAX: usize = 64;

/// A change of a key.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Event {
    /// Whether the key was put or deleted.
    pub kind: ChangeKind,
    /// The key after the change. After a delete it has only `key` and `mod_revision`.
    pub kv: KeyValue,
    /// The key before the change, if the watch [asks for it](WatchBuilder::prev_kv), and it existed and is not compacted.
    pub prev_kv: Option<KeyValue>,
}

/// All changes that one transaction has made to the watched keys.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct RevisionEvents {
    /// The revision of the transaction. A watch from the next one continues without a gap.
    pub revision: i64,
    /// At least one event, in the order of the changes.
    pub events: Vec<Event>,
}

/// The options of a watch. Await this to get the [`Watcher`].
#[derive(Debug)]
#[must_use]
pub struct WatchBuilder {
    jobs: JobQueue,
    request: WatchCreateRequest,
}

impl WatchBuilder {
    pub(crate) fn new(jobs: JobQueue, key: Bytes) -> Self {
        Self { jobs, request: WatchCreateRequest { key, ..Default::default() } }
    }

    /// Watches all keys that begin with the key.
    pub fn prefix(mut self) -> Self {
        let range = RangeOptions::prefix(self.request.key.clone());
        self.request.range_end = range.range_end;
        self
    }

    /// Adds the previous value to each event.
    pub fn prev_kv(mut self) -> Self {
        self.request.prev_kv = true;
        self
    }

    /// Starts at this revision instead of the next one.
    pub fn revision(mut self, revision: i64) -> Self {
        self.request.start_revision = revision;
        self
    }
}

impl IntoFuture for WatchBuilder {
    type Output = Result<Watcher>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<Watcher>> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { jobs, request } = self;
        let (reply, response) = oneshot::channel();
        let queue = jobs.clone();
        queue.send(Job::Watch(Box::new(move |hub| {
            let outbox = Arc::new(DecodingOutbox::new(RESPONSES_MAX));
            let (wake, woken) = mpsc::channel(1);
            let stream = hub.open(Arc::new(WakingOutbox { outbox: Arc::clone(&outbox), wake }));
            hub.create(stream, &request);
            drop(reply.send(Watcher { jobs, stream, outbox, woken, items: VecDeque::new(), end: None }));
        })));
        Box::pin(async move { queue.response(response).await })
    }
}

struct WakingOutbox {
    outbox: Arc<DecodingOutbox>,
    wake: mpsc::Sender<()>,
}

impl Outbox for WakingOutbox {
    fn push(&self, response: &[&[u8]]) {
        self.outbox.push(response);
    }

    fn has_room(&self) -> bool {
        self.outbox.has_room()
    }

    fn flush(&self) {
        self.wake.try_send(()).ok();
    }
}

/// A stream with each event once, in order, after it is durable. Dropping it cancels the watch.
///
/// Its last item is an error: [`Error::Compacted`] if the next event is no longer in the history, or [`Error::Closed`].
#[derive(Debug)]
pub struct Watcher {
    jobs: JobQueue,
    stream: StreamId,
    outbox: Arc<DecodingOutbox>,
    woken: mpsc::Receiver<()>,
    items: VecDeque<Result<Event>>,
    end: Option<Error>,
}

impl Watcher {
    /// Delivers whole revisions from now on, so that a consumer never sees or saves half of a transaction.
    ///
    /// ```
    /// # async fn follow(db: etcd_rs_db::Db, mut saved: i64) -> etcd_rs_db::Result<()> {
    /// let mut revisions = db.watch("job/").prefix().revision(saved + 1).await?.revisions();
    /// while let Some(changes) = revisions.next().await {
    ///     saved = changes?.revision;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn revisions(self) -> RevisionStream {
        RevisionStream(self)
    }

    /// Waits for the next event. Dropping the future loses none.
    pub async fn recv(&mut self) -> Result<Event> {
        let item = poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await;
        item.unwrap_or_else(|| Err(self.end.clone().unwrap_or(Error::Closed)))
    }
}

impl Stream for Watcher {
    type Item = Result<Event>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        while this.items.is_empty() && this.end.is_none() {
            this.end = ready!(this.woken.poll_recv(context)).is_none().then_some(Error::Closed);
            let responses = this.outbox.take();
            if responses.len() >= RESPONSES_MAX {
                this.jobs.send(Job::Wake);
            }
            for response in responses {
                this.items.extend(response.events.into_iter().map(|event| {
                    let kind = if event.r#type() == EventType::Delete {
                        ChangeKind::Delete
                    } else {
                        ChangeKind::Put
                    };
                    Ok(Event { kind, kv: event.kv.unwrap_or_default(), prev_kv: event.prev_kv })
                }));
                // A key or a prefix is never an empty range, so the hub has no other reason.
                if response.canceled {
                    this.end = Some(Error::Compacted);
                }
            }
            this.items.extend(this.end.clone().map(Err));
        }
        Poll::Ready(this.items.pop_front())
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let stream = self.stream;
        self.jobs.send(Job::Watch(Box::new(move |hub| hub.close(stream))));
    }
}

/// A [`Watcher`] with one item for each transaction, however large. It ends with the same errors.
#[derive(Debug)]
pub struct RevisionStream(Watcher);

impl RevisionStream {
    /// Waits for the next revision; `None` follows an error. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<Result<RevisionEvents>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

impl Stream for RevisionStream {
    type Item = Result<RevisionEvents>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let watcher = &mut self.get_mut().0;
        Pin::new(&mut *watcher).poll_next(context).map_ok(|first| {
            // The hub sends a revision in one response, so the rest has arrived.
            let revision = first.kv.mod_revision;
            let rest =
                watcher.items.iter().flatten().take_while(|event| event.kv.mod_revision == revision).count();
            let events = std::iter::once(first).chain(watcher.items.drain(..rest).flatten()).collect();
            RevisionEvents { revision, events }
        })
    }
}
