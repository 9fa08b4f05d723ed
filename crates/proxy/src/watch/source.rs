//! A watch of a member, and the watches of clients that get its events.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use api::etcdserverpb::{WatchCreateRequest, WatchResponse};
use bytes::Bytes;
use tokio::sync::oneshot;
use tonic::Status;

use super::subscriber::{Resume, Subscriber};
use super::{NO_WATCH, encode};
use crate::upstream::Identity;

/// The range, the user and the options of a watch, without its start revision. Clients share a source only if
/// their topics are equal.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Topic {
    pub(super) identity: Identity,
    pub(super) request: WatchCreateRequest,
}

impl Topic {
    pub(super) fn new(identity: Identity, mut request: WatchCreateRequest) -> Self {
        request.start_revision = 0;
        request.watch_id = 0;
        // With progress, a watch of a quiet range need not start far back when it is opened again.
        request.progress_notify = true;
        Self { identity, request }
    }
}

/// A response with its bytes.
pub(super) struct Received {
    pub(super) response: WatchResponse,
    pub(super) bytes: Bytes,
}

/// A watch of a member.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) topic: Arc<Topic>,
    /// The id of its link.
    pub(super) link: u64,
    /// The first revision whose events it has; `None` until a member has created the watch.
    first: Option<i64>,
    /// The revision of the last event.
    last: i64,
    /// All events below this revision have been received or are not wanted.
    pub(super) position: i64,
    /// The latest revision for which a request for progress was answered.
    pub(super) progress: i64,
    /// Whether the member has no older events left to send.
    pub(super) is_caught_up: bool,
    /// The watch on the current stream of the link.
    pub(super) attempt: Attempt,
    pub(super) clients: BTreeMap<(u64, i64), Subscription>,
    /// Told whether the member has created the watch, if a client waits for that.
    created: Option<oneshot::Sender<bool>>,
}

/// One request to create the watch of a source.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Attempt {
    /// The position of the source at the time of the request. Earlier events are dropped.
    from: i64,
    /// Whether the request had no start revision although the source has a position.
    is_probe: bool,
    /// The number of requests for progress that the link had sent before.
    pub(super) asked_before: u64,
    /// The revision at which the member has created the watch.
    pub(super) created_at: Option<i64>,
}

/// The watch of a client. Its key is the id of the client's stream and of the watch.
#[derive(Debug)]
pub(super) struct Subscription {
    pub(super) client: Arc<Subscriber>,
    /// Events below this revision are not for this client.
    pub(super) next: i64,
    wants_progress: bool,
    /// The revision of the last progress notification that the client has got for this watch.
    pub(super) told: Cell<i64>,
}

impl Source {
    /// A source for one watch of a client, without a link.
    pub(super) fn new(
        resume: Resume,
        client: &Arc<Subscriber>,
        created: Option<oneshot::Sender<bool>>,
    ) -> Self {
        let Resume { watch_id, topic, next, wants_progress } = resume;
        let subscription = Subscription { client: client.clone(), next, wants_progress, told: Cell::new(0) };
        Self {
            topic,
            link: 0,
            first: None,
            last: 0,
            position: next,
            progress: 0,
            is_caught_up: false,
            attempt: Attempt::default(),
            clients: BTreeMap::from([((client.id, watch_id), subscription)]),
            created,
        }
    }

    /// Begins an attempt, and returns its request. `revision` is the latest known revision of the cluster.
    ///
    /// A member answers no request for progress on a stream with a watch of a future revision. So a source whose
    /// position may be in the future asks for all new events instead, and [`created`](Self::created) checks
    /// that this leaves no gap.
    pub(super) fn request(&mut self, watch_id: i64, revision: i64, asked_before: u64) -> WatchCreateRequest {
        let is_probe = self.position > revision;
        self.attempt = Attempt { from: self.position, is_probe, asked_before, created_at: None };
        self.is_caught_up = false;
        let start_revision = if is_probe { 0 } else { self.position };
        WatchCreateRequest { start_revision, watch_id, ..self.topic.request.clone() }
    }

    /// The member has created the watch at this revision. Returns `false` if the watch lacks events that the
    /// source needs, so that it must be created again.
    pub(super) fn created(&mut self, revision: i64, bytes: &Bytes) -> bool {
        // Without a start, the watch begins after the current revision.
        if self.position == 0 {
            self.position = revision + 1;
        }
        self.first.get_or_insert(self.position);
        self.attempt.created_at = Some(revision);
        self.is_caught_up = self.position > revision;
        if let Some(created) = self.created.take() {
            for ((_, watch_id), subscription) in &self.clients {
                subscription.client.push(bytes.clone(), *watch_id);
            }
            // The client may have gone.
            created.send(true).unwrap_or(());
        }
        self.is_caught_up || !self.attempt.is_probe
    }

    /// Whether its clients have been told that their watches exist.
    pub(super) const fn is_confirmed(&self) -> bool {
        self.created.is_none()
    }

    /// All events up to this revision have been received.
    pub(super) fn reached(&mut self, revision: i64) {
        self.position = self.position.max(revision + 1);
        self.is_caught_up = true;
    }

    /// Passes a periodic progress notification on.
    pub(super) fn progressed(&mut self, revision: i64, bytes: &Bytes) {
        self.reached(revision);
        for ((_, watch_id), subscription) in &self.clients {
            // Progress may be left out; the next one tells the same.
            if subscription.wants_progress
                && self.passed(subscription) <= revision
                && subscription.client.has_room()
            {
                subscription.client.push(bytes.clone(), *watch_id);
                subscription.told.set(revision);
            }
        }
    }

    /// The last revision of which a watch must get no more events. Progress for an earlier revision would make
    /// a client that reconnects ask for such events. Another link or member may be behind it.
    pub(super) fn passed(&self, subscription: &Subscription) -> i64 {
        self.last.max(subscription.next.max(self.first.unwrap_or(0)) - 1).max(subscription.told.get())
    }

    /// Queues the events of a response for the clients. Returns how many were sent more than once.
    pub(super) fn events(&mut self, pieces: &[Received], revision: i64) -> u64 {
        let revisions = || {
            let events = pieces.iter().flat_map(|piece| &piece.response.events);
            events.filter_map(|event| event.kv.as_ref()).map(|kv| kv.mod_revision)
        };
        let first = revisions().min().unwrap_or(0);
        let last = revisions().max().unwrap_or(0);
        if last < self.attempt.from {
            return 0;
        }
        let all: Vec<Bytes> = pieces.iter().map(|piece| piece.bytes.clone()).collect();
        let sharers = self.clients.len();
        let mut sent = 0_u64;
        self.clients.retain(|(_, watch_id), subscription| {
            let next = subscription.next.max(self.attempt.from).max(first);
            if next > last {
                return true;
            }
            let later = (next > first).then(|| events_from(pieces, next));
            let (responses, sharers) = later.as_ref().map_or((&all, sharers), |later| (later, 1));
            sent += 1;
            subscription.client.offer(responses, sharers, *watch_id, || Resume {
                watch_id: *watch_id,
                topic: self.topic.clone(),
                next,
                wants_progress: subscription.wants_progress,
            })
        });
        self.last = last;
        self.position = last + 1;
        self.is_caught_up |= last >= revision;
        sent.saturating_sub(1) * revisions().count() as u64
    }

    /// Whether the clients of this source lose no event if they join the other source.
    pub(super) fn may_join(&self, other: &Self) -> bool {
        // The other has passed on nothing that the clients still need.
        let has_all = other.first.is_some_and(|first| first <= self.position) && other.last < self.position;
        has_all && self.is_caught_up && other.is_caught_up && other.clients.len() >= self.clients.len()
    }

    /// Takes the clients of a source that [may join](Self::may_join) this one.
    pub(super) fn adopt(&mut self, source: Self) {
        self.clients.extend(source.clients.into_iter().map(|(key, subscription)| {
            (key, Subscription { next: subscription.next.max(source.position), ..subscription })
        }));
    }

    /// The member has cancelled the watch, or refused it. Returns the watches that can go on nevertheless:
    /// their clients need only later events than those that were compacted.
    pub(super) fn canceled(self, Received { response, bytes }: &Received) -> Vec<(Arc<Subscriber>, Resume)> {
        let mut restarts = Vec::new();
        for ((_, watch_id), Subscription { client, next, wants_progress, .. }) in self.clients {
            if self.created.is_some() {
                client.push(bytes.clone(), NO_WATCH);
            } else if response.compact_revision != 0 && next > self.position {
                restarts.push((client, Resume { watch_id, topic: self.topic.clone(), next, wants_progress }));
            } else if response.created {
                // The watch was opened again, and its token may have expired. As after a lost connection, the client
                // creates its watches again, with a new token if it needs one.
                client.end(Status::unavailable(format!(
                    "grpc-proxy: cannot continue a watch: {}",
                    response.cancel_reason
                )));
            } else {
                client.watches().entry(watch_id).and_modify(|topic| *topic = None);
                client.push(bytes.clone(), watch_id);
            }
        }
        if let Some(created) = self.created {
            // The client may have gone.
            created.send(false).unwrap_or(());
        }
        restarts
    }
}

/// The events from this revision on, as responses of their own.
fn events_from(pieces: &[Received], next: i64) -> Vec<Bytes> {
    let mut responses = Vec::new();
    for piece in pieces {
        let mut response = piece.response.clone();
        response.events.retain(|event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision >= next));
        if !response.events.is_empty() {
            responses.push(response);
        }
    }
    // Only the last piece of a response says that it is the last.
    if let Some(last) = responses.last_mut() {
        last.fragment = false;
    }
    responses.iter().map(encode).collect()
}
