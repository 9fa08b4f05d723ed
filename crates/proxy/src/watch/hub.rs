//! The watches of members: which link carries them, and which clients share them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{ResponseHeader, WatchCancelRequest, WatchResponse};
use api::status::{NO_LEADER, NOT_SUPPORTED_FOR_LEARNER, REQUEST_TOO_MANY_REQUESTS};
use client::Namespace;
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tonic::{Code, Status};

use super::link::{Group, Link};
use super::source::{Received, Source, Subscription, Topic};
use super::subscriber::{Resume, Subscriber};
use super::{NO_WATCH, encode};
use crate::messages::too_large;
use crate::upstream::{Identity, Upstream};

/// A source that starts more revisions back belongs to [`Group::History`].
const BEHIND_MAX: i64 = 1000;
/// A larger request gets a link of its own. A member accepts at least 512 KiB.
const SHARED_REQUEST_BYTES: usize = 256 * 1024;

/// All watches.
#[derive(Debug)]
pub(crate) struct Hub {
    pub(super) upstream: Upstream,
    pub(super) namespace: Namespace,
    ids: AtomicU64,
    /// Events that were sent to more than one client, counted once for each client but the first.
    pub(crate) events_shared: AtomicU64,
    /// Held while events are queued for clients, never while waiting.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// A source gets a new id whenever it is placed on a link, so late responses to its old watch find none.
    pub(super) sources: BTreeMap<i64, Source>,
    last_source: i64,
    topics: HashMap<Arc<Topic>, Vec<i64>>,
    pub(super) links: BTreeMap<u64, Link>,
    groups: HashMap<(Identity, Group), u64>,
    /// The latest header from any member.
    header: ResponseHeader,
}

impl Hub {
    pub(crate) fn new(upstream: Upstream, namespace: Namespace) -> Self {
        Self {
            upstream,
            namespace,
            ids: AtomicU64::new(0),
            events_shared: AtomicU64::new(0),
            state: Mutex::default(),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn next_id(&self) -> u64 {
        self.ids.fetch_add(1, Ordering::Relaxed)
    }

    /// A header for responses that no member has sent.
    pub(super) fn header(&self) -> ResponseHeader {
        self.state().header
    }

    /// The number of clients' watches that share another one's watch of a member.
    pub(crate) fn watches_shared(&self) -> usize {
        self.state().sources.values().map(|source| source.clients.len().saturating_sub(1)).sum()
    }

    /// Opens a watch of a member for a client. For a new watch, `created` is told whether the member has
    /// created it, after the client has been sent the response. Without `created`, the client was too slow.
    pub(super) fn open(
        self: &Arc<Self>,
        resume: Resume,
        client: &Arc<Subscriber>,
        created: Option<oneshot::Sender<bool>>,
    ) {
        let mut state = self.state();
        if !client.has_left() {
            let is_behind = created.is_none() || state.is_far_back(resume.next);
            self.place(&mut state, Source::new(resume, client, created), is_behind);
        }
    }

    /// Creates the watch of a source on the link of its group.
    fn place(self: &Arc<Self>, state: &mut State, mut source: Source, is_behind: bool) {
        let Some(subscription) = source.clients.values().next() else { return };
        state.last_source += 1;
        let id = state.last_source;
        let identity = &source.topic.identity;
        let group = match is_behind {
            _ if source.topic.request.encoded_len() > SHARED_REQUEST_BYTES => Group::Alone(id),
            true => Group::History,
            false => Group::Current,
        };
        let link_id = *state.groups.entry((identity.clone(), group)).or_insert_with(|| self.next_id());
        // The task finds its link, because it needs the lock.
        let start = || Link::start(self, link_id, identity.clone(), group, subscription.client.connection);
        let link = state.links.entry(link_id).or_insert_with(start);
        source.link = link_id;
        link.sources.insert(id);
        link.create(id, &mut source, state.header.revision);
        state.topics.entry(source.topic.clone()).or_default().push(id);
        state.sources.insert(id, source);
    }

    /// Cancels the watch of a source, and creates it again from the position of the source.
    fn place_again(self: &Arc<Self>, state: &mut State, id: i64) {
        let Some(source) = state.detach(id) else { return };
        let link = source.link;
        let is_behind = state.is_far_back(source.position);
        self.place(state, source, is_behind);
        state.close_if_unused(link);
    }

    /// Cancels a watch of a client, who is told if there was one.
    pub(super) fn cancel(&self, client: &Arc<Subscriber>, watch_id: i64) {
        let Some(topic) = client.watches().remove(&watch_id) else { return };
        let mut state = self.state();
        if let Some(topic) = topic {
            state.unsubscribe(&topic, (client.id, watch_id));
        }
        client.forget_behind(watch_id);
        let header = Some(state.header);
        client.push(encode(&WatchResponse { header, canceled: true, ..WatchResponse::default() }), watch_id);
    }

    /// Ends all watches of a client that has gone.
    pub(super) fn leave(&self, client: &Subscriber) {
        let mut state = self.state();
        client.set_left();
        let watches = std::mem::take(&mut *client.watches());
        for (watch_id, topic) in watches.into_iter().filter_map(|(watch_id, topic)| Some((watch_id, topic?)))
        {
            state.unsubscribe(&topic, (client.id, watch_id));
        }
    }

    /// Asks for the progress of all watches of a client.
    pub(super) fn request_progress(&self, client: &Arc<Subscriber>) {
        self.state().request_progress(client, 0);
    }

    /// The timer of a link has expired.
    pub(super) fn tick(&self, link: u64) {
        self.state().repeat_progress(link);
    }

    /// Returns the requests for a new stream of a link, or `None` if the link has ended. Each source continues
    /// at its position, so no event is lost or sent twice.
    pub(super) fn connect(&self, link: u64) -> Option<mpsc::UnboundedReceiver<RequestUnion>> {
        let state = &mut *self.state();
        let link = state.links.get_mut(&link)?;
        let requests = link.reset();
        for id in link.sources.clone() {
            if let Some(source) = state.sources.get_mut(&id) {
                link.create(id, source, state.header.revision);
            }
        }
        Some(requests)
    }

    /// The stream of a link has ended. Ends the streams of its clients, unless another attempt can help.
    pub(super) fn broke(&self, link: u64, status: &Status) {
        let mut state = self.state();
        let Some(link) = state.links.get_mut(&link) else { return };
        let was_broken = std::mem::replace(&mut link.is_broken, true);
        let status = match is_final(status) {
            true => status.clone(),
            // Without a member that answers there is no leader either. The client looks for one itself.
            false if link.identity.needs_leader() && (was_broken || status.message() == NO_LEADER.text()) => {
                Status::unavailable(NO_LEADER.text())
            }
            false => return,
        };
        for id in link.sources.clone() {
            state.fail(id, &status);
        }
    }

    /// Handles the fragments of a response on a link.
    pub(super) fn received(self: &Arc<Self>, link_id: u64, pieces: &[Received]) {
        let Some(last) = pieces.last() else { return };
        let response = &last.response;
        let header = last.response.header.unwrap_or_default();
        let state = &mut *self.state();
        if header.revision > 0 {
            state.header = header;
        }
        let Some(link) = state.links.get_mut(&link_id) else { return };
        link.is_broken = false;
        let id = if response.created { link.creating.pop_front() } else { Some(response.watch_id) };
        if id == Some(NO_WATCH) && !response.canceled {
            for id in state.progressed(link_id, header) {
                state.join(id);
            }
            return;
        }
        let Some((id, source)) = id.and_then(|id| Some((id, state.sources.get_mut(&id)?))) else { return };
        let mut is_at_head = false;
        let limit = self.upstream.recv_bytes_max;
        if response.canceled {
            if response.created && source.is_confirmed() {
                state.tell_positions(id, header);
            }
            // A client that cancels one of these watches waits for the lock, and then finds it.
            for (client, resume) in state.remove(id).map_or_else(Vec::new, |source| source.canceled(last)) {
                self.place(state, Source::new(resume, &client, None), false);
            }
            return;
        } else if response.created {
            if !source.created(header.revision, &last.bytes) {
                return self.place_again(state, id);
            }
        } else if let Some(piece) = pieces.iter().find(|piece| piece.bytes.len() > limit) {
            return state.fail(id, &too_large(piece.bytes.len(), limit));
        } else if pieces.iter().all(|piece| piece.response.events.is_empty()) {
            source.progressed(header.revision, &last.bytes);
        } else {
            self.events_shared.fetch_add(source.events(pieces, header.revision), Ordering::Relaxed);
            is_at_head = source.position > header.revision;
        }
        if is_at_head && link.group == Group::History {
            if !state.join(id) {
                self.place_again(state, id);
            }
            return;
        }
        let timer = response.created.then(|| link.timer.clone());
        if !state.join(id)
            && let Some(timer) = timer.filter(|_| state.has_sibling(id))
        {
            timer.notify_one();
        }
    }
}

/// Whether every member would refuse the stream. A learner does, but another member may not.
fn is_final(status: &Status) -> bool {
    match status.code() {
        Code::Unauthenticated | Code::PermissionDenied | Code::InvalidArgument | Code::Unimplemented => true,
        Code::FailedPrecondition => status.message() != NOT_SUPPORTED_FOR_LEARNER.text(),
        // A request or a response is too large, and would be again.
        Code::ResourceExhausted => status.message() != REQUEST_TOO_MANY_REQUESTS.text(),
        _ => false,
    }
}

impl State {
    fn is_far_back(&self, start: i64) -> bool {
        start > 0 && self.header.revision - start > BEHIND_MAX
    }

    /// The sources of a topic, with their ids.
    fn sources_of<'a>(&'a self, topic: &Topic) -> impl Iterator<Item = (i64, &'a Source)> + use<'a> {
        self.topics.get(topic).into_iter().flatten().filter_map(|id| Some((*id, self.sources.get(id)?)))
    }

    /// The watch of a client, and its source.
    pub(super) fn subscription(&self, topic: &Topic, key: (u64, i64)) -> Option<(&Source, &Subscription)> {
        self.sources_of(topic).find_map(|(_, source)| Some((source, source.clients.get(&key)?)))
    }

    /// The id of the source that has this watch of a client.
    pub(super) fn source_id(&self, topic: &Topic, key: (u64, i64)) -> Option<i64> {
        self.sources_of(topic).find(|(_, source)| source.clients.contains_key(&key)).map(|(id, _)| id)
    }

    /// Whether another source has the same topic.
    pub(super) fn has_sibling(&self, id: i64) -> bool {
        self.sources.get(&id).is_some_and(|source| self.sources_of(&source.topic).nth(1).is_some())
    }

    /// Cancels the watch of a source. A member keeps even a compacted watch until then.
    fn detach(&mut self, id: i64) -> Option<Source> {
        let source = self.sources.remove(&id)?;
        if let Some(ids) = self.topics.get_mut(&source.topic) {
            ids.retain(|other| *other != id);
            if ids.is_empty() {
                self.topics.remove(&source.topic);
            }
        }
        if let Some(link) = self.links.get_mut(&source.link) {
            link.sources.remove(&id);
            link.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id }));
        }
        Some(source)
    }

    fn close_if_unused(&mut self, id: u64) {
        if self.links.get(&id).is_some_and(|link| link.sources.is_empty())
            && let Some(link) = self.links.remove(&id)
        {
            self.groups.remove(&(link.identity, link.group));
        }
    }

    fn remove(&mut self, id: i64) -> Option<Source> {
        let source = self.detach(id)?;
        self.close_if_unused(source.link);
        Some(source)
    }

    /// Ends a source, and the streams of its clients.
    fn fail(&mut self, id: i64, status: &Status) {
        for subscription in self.remove(id).iter().flat_map(|source| source.clients.values()) {
            subscription.client.end(status.clone());
        }
    }

    fn unsubscribe(&mut self, topic: &Topic, key: (u64, i64)) {
        let Some(id) = self.source_id(topic, key) else { return };
        let Some(source) = self.sources.get_mut(&id) else { return };
        source.clients.remove(&key);
        if source.clients.is_empty() {
            self.remove(id);
        }
    }

    /// Ends a source that has no clients, or whose clients can go on with another source of the same topic.
    /// Returns whether the source has ended.
    fn join(&mut self, id: i64) -> bool {
        let Some(source) = self.sources.get(&id) else { return true };
        if !source.is_caught_up && !source.clients.is_empty() {
            return false;
        }
        let other = self.sources_of(&source.topic).find(|(other_id, other)| {
            // A slow client must not draw the others to its link.
            let is_current = self.links.get(&other.link).is_some_and(|link| link.group != Group::History);
            *other_id != id && source.may_join(other) && (is_current || other.link == source.link)
        });
        let other = other.map(|(id, _)| id);
        if other.is_none() && !source.clients.is_empty() {
            return false;
        }
        if let Some(source) = self.remove(id)
            && let Some(other) = other.and_then(|other| self.sources.get_mut(&other))
        {
            other.adopt(source);
        }
        true
    }
}
