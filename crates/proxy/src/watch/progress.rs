//! Answers the progress requests of clients.
//!
//! A member answers a request for a whole link, or drops the request if a watch is behind. A link has one request
//! in flight for all its clients, and repeats it. The answer for a client is computed from the state of its
//! sources under the hub's lock, so it is true however late a response arrives and whatever the client has
//! created meanwhile.
//!
//! An answer is applied only to the sources of the clients that wait for it, so that its cost does not grow with the
//! watches of other clients. Only the timer has an answer applied to all sources of a link.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{ResponseHeader, WatchProgressRequest, WatchResponse};

use super::hub::State;
use super::link::Link;
use super::source::Subscription;
use super::subscriber::Subscriber;
use super::{NO_WATCH, encode};

/// After this many requests without a usable answer, the client's request is dropped, as a busy member does.
const ATTEMPTS_MAX: u32 = 40;
/// Later attempts wait for the timer, so that a client without an answer does not keep the link busy.
const PROMPT_ATTEMPTS: u32 = 3;

/// The requests for progress on the current stream of a link.
#[derive(Debug, Default)]
pub(super) struct Inquiry {
    /// The number of requests so far.
    pub(super) asked: u64,
    /// At least this many of the first requests were answered or dropped.
    settled: u64,
    is_in_flight: bool,
    /// Whether the next answer is applied to all sources.
    is_for_all: bool,
    /// By the id of the client.
    waiting: BTreeMap<u64, Waiter>,
}

#[derive(Debug)]
struct Waiter {
    client: Arc<Subscriber>,
    /// The client waits for a request after this many.
    asked_before: u64,
    attempts: u32,
}

impl Link {
    fn ask_progress(&mut self) {
        if !std::mem::replace(&mut self.inquiry.is_in_flight, true) {
            self.inquiry.asked += 1;
            self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
            self.timer.notify_one();
        }
    }
}

impl State {
    /// Asks all links of a client. As from a member, there is no answer if a watch has no source, because the
    /// watch is behind or compacted, or if there is no watch.
    pub(super) fn request_progress(&mut self, client: &Arc<Subscriber>, attempts: u32) {
        let mut links = BTreeSet::new();
        for (watch_id, topic) in &*client.watches() {
            match topic.as_ref().and_then(|topic| self.subscription(topic, (client.id, *watch_id))) {
                Some((source, _)) => drop(links.insert(source.link)),
                None if attempts == 0 => return,
                // The client may be creating this watch.
                None => {}
            }
        }
        for link in links {
            let Some(link) = self.links.get_mut(&link) else { continue };
            let asked_before = link.inquiry.asked;
            // An earlier request keeps its place, so that a client that asks all the time gets answers.
            let waiter = Waiter { client: client.clone(), asked_before, attempts };
            link.inquiry.waiting.entry(client.id).or_insert(waiter).attempts = attempts;
            if attempts <= PROMPT_ATTEMPTS {
                link.ask_progress();
            } else {
                link.timer.notify_one();
            }
        }
    }

    /// Asks again if a client still waits, or if a source must catch up before it can join another.
    pub(super) fn repeat_progress(&mut self, id: u64) {
        let Some(link) = self.links.get(&id) else { return };
        let may_join = link.sources.iter().any(|source| self.has_sibling(*source));
        let Some(link) = self.links.get_mut(&id) else { return };
        link.inquiry.is_in_flight = false;
        link.inquiry.waiting.retain(|_, waiter| {
            waiter.attempts += 1;
            waiter.attempts < ATTEMPTS_MAX
        });
        if may_join || !link.inquiry.waiting.is_empty() {
            link.inquiry.is_for_all = true;
            link.ask_progress();
        }
    }

    /// The member has answered a request on this link. Returns the sources that the answer applies to.
    pub(super) fn progressed(&mut self, id: u64, header: ResponseHeader) -> Vec<i64> {
        let Some(link) = self.links.get_mut(&id) else { return Vec::new() };
        let (due, later): (BTreeMap<_, _>, _) = std::mem::take(&mut link.inquiry.waiting)
            .into_iter()
            .partition(|(_, waiter)| waiter.asked_before < link.inquiry.asked);
        link.inquiry.waiting = later;
        let sources: BTreeSet<i64> = if std::mem::take(&mut link.inquiry.is_for_all) {
            link.sources.clone()
        } else {
            due.values().flat_map(|waiter| self.source_ids(&waiter.client)).collect()
        };
        let Some(link) = self.links.get_mut(&id) else { return Vec::new() };
        let inquiry = &mut link.inquiry;
        let revision = header.revision;
        let mut reached = Vec::new();
        for source_id in &sources {
            let source = self.sources.get_mut(source_id);
            let Some(source) = source.filter(|source| source.link == id) else { continue };
            let Some(created_at) = source.attempt.created_at else { continue };
            // etcd may confirm a watch before it sends the answer to an earlier request. That answer says nothing
            // about the history which the new watch needs. The answer's revision is at most the confirmation's
            // revision.
            if revision > created_at {
                inquiry.settled = inquiry.settled.max(source.attempt.asked_before);
            }
            if source.is_caught_up || inquiry.settled >= source.attempt.asked_before {
                source.reached(revision);
                source.progress = source.progress.max(revision);
                reached.push(*source_id);
            }
        }
        inquiry.settled += 1;
        inquiry.is_in_flight = false;
        let mut again = Vec::new();
        for Waiter { client, attempts, .. } in due.into_values() {
            if !self.answer(&client, header) && attempts < ATTEMPTS_MAX {
                again.push((client, attempts + 1));
            }
        }
        for (client, attempts) in again {
            self.request_progress(&client, attempts);
        }
        if let Some(link) = self.links.get_mut(&id)
            && link.inquiry.waiting.values().any(|waiter| waiter.attempts <= PROMPT_ATTEMPTS)
        {
            link.ask_progress();
        }
        reached
    }

    /// The ids of the sources of all watches of a client.
    fn source_ids(&self, client: &Subscriber) -> Vec<i64> {
        let watches = client.watches();
        watches
            .iter()
            .filter_map(|(watch_id, topic)| self.source_id(topic.as_ref()?, (client.id, *watch_id)))
            .collect()
    }

    /// Tells each watch of the clients of a source how far it has got, because their streams are about to end. A client would
    /// otherwise resume a quiet watch at its last event, which may be compacted.
    pub(super) fn tell_positions(&self, id: i64, header: ResponseHeader) {
        let subscriptions = self.sources.get(&id).into_iter().flat_map(|source| source.clients.values());
        let clients =
            BTreeMap::from_iter(subscriptions.map(|Subscription { client, .. }| (client.id, client)));
        for client in clients.into_values().filter(|client| !client.is_ending()) {
            for (watch_id, topic) in &*client.watches() {
                let found = topic.as_ref().and_then(|topic| self.subscription(topic, (client.id, *watch_id)));
                let Some((source, subscription)) = found else { continue };
                let revision = source.position - 1;
                if revision > source.passed(subscription) {
                    let header = Some(ResponseHeader { revision, ..header });
                    client.push(encode(&WatchResponse { header, ..WatchResponse::default() }), *watch_id);
                }
            }
        }
    }

    /// Tells a client the revision that all its watches have reached. Returns `false` to ask again.
    fn answer(&self, client: &Subscriber, header: ResponseHeader) -> bool {
        let mut reached = i64::MAX;
        let mut passed = 0;
        let mut subscriptions = Vec::new();
        for (watch_id, topic) in &*client.watches() {
            let Some((source, subscription)) =
                topic.as_ref().and_then(|topic| self.subscription(topic, (client.id, *watch_id)))
            else {
                return false;
            };
            let is_awaited = |link: &Link| link.inquiry.waiting.contains_key(&client.id);
            if self.links.get(&source.link).is_some_and(is_awaited) {
                // The last of the client's links answers.
                return true;
            }
            reached = reached.min(source.progress);
            passed = passed.max(source.passed(subscription));
            subscriptions.push(subscription);
        }
        if reached < passed.max(1) {
            return false;
        }
        if reached < i64::MAX && client.has_room() {
            let header = Some(ResponseHeader { revision: reached, ..header });
            client.push(encode(&WatchResponse { header, ..WatchResponse::default() }), NO_WATCH);
            subscriptions.iter().for_each(|subscription| subscription.told.set(reached));
        }
        true
    }
}
