//! Runs random commits, watchers, full outboxes, late reads, compactions and snapshots, and compares with a list of all
//! events. By etcd's guarantees a watch is ordered, unique, reliable, atomic, resumable and bookmarkable.

#![allow(missing_docs, clippy::unwrap_used, reason = "a test")]

mod common;

use std::collections::BTreeMap;
use std::sync::Arc;

use api::etcdserverpb::{WatchCreateRequest, WatchResponse};
use api::mvccpb::{Event, KeyValue};
use bytes::Bytes;
use common::{IDENTITY, Inbox, World};
use etcd_rs_watch::{FinishedRead, NO_WATCH_ID, Options, Read, StreamId};
use mvcc::{Commit, Compaction};
use proptest::prelude::*;
use prost::Message as _;

const STREAMS: usize = 3;

#[derive(Clone, Debug)]
enum Op {
    Put(u8),
    Delete(u8, u8),
}

#[derive(Clone, Debug)]
enum Step {
    /// Commit several requests together.
    Commit(Vec<Vec<Op>>),
    /// Publish all unpublished commits.
    Publish,
    /// The same, with several revisions in a response.
    PublishJoined,
    /// The same without the disk, joined or not.
    PublishFromMemory(bool),
    /// Drop all unpublished commits.
    PublishByReads,
    StartReads(usize),
    /// Run one of the started reads.
    RunRead(usize),
    /// Pass one of the results to the hub.
    FinishRead(usize),
    /// Schedule a compaction, which runs once the hub has delivered its revision.
    CompactLater(i64),
    Watch {
        stream: usize,
        key: u8,
        end: u8,
        back: i64,
        filters: u8,
        prev_kv: bool,
        fragment: bool,
    },
    Cancel {
        stream: usize,
        nth: usize,
    },
    Progress(usize),
    Tick(usize),
    Read {
        stream: usize,
        count: usize,
    },
    Room {
        stream: usize,
        room: usize,
    },
    Sync(usize),
    Compact(i64),
    Reset,
    /// Install another member's state; the commits in it are not published here.
    Install(usize),
    Reopen(usize),
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![3 => (0..6_u8).prop_map(Op::Put), 1 => (0..6_u8, 0..7_u8).prop_map(|(a, b)| Op::Delete(a, b))]
}

fn step() -> impl Strategy<Value = Step> {
    let stream = 0..STREAMS;
    let watch =
        (stream.clone(), 0..6_u8, 0..8_u8, prop_oneof![Just(0), -4..12_i64], 0..4_u8, any::<(bool, bool)>())
            .prop_map(|(stream, key, end, back, filters, (prev_kv, fragment))| Step::Watch {
                stream,
                key,
                end,
                back,
                filters,
                prev_kv,
                fragment,
            });
    let requests = proptest::collection::vec(proptest::collection::vec(op(), 1..4), 1..4);
    prop_oneof![
        6 => requests.prop_map(Step::Commit),
        1 => Just(Step::Publish),
        1 => Just(Step::PublishJoined),
        5 => any::<bool>().prop_map(Step::PublishFromMemory),
        1 => Just(Step::PublishByReads),
        6 => (1..3_usize).prop_map(Step::StartReads),
        5 => (0..4_usize).prop_map(Step::RunRead),
        5 => (0..4_usize).prop_map(Step::FinishRead),
        1 => (0..3_i64).prop_map(Step::CompactLater),
        5 => watch,
        2 => (stream.clone(), 0..5_usize).prop_map(|(stream, nth)| Step::Cancel { stream, nth }),
        3 => stream.clone().prop_map(Step::Progress),
        2 => stream.clone().prop_map(Step::Tick),
        3 => (stream.clone(), 1..6_usize).prop_map(|(stream, count)| Step::Read { stream, count }),
        3 => (stream.clone(), 0..8_usize).prop_map(|(stream, room)| Step::Room { stream, room }),
        2 => (1..4_usize).prop_map(Step::Sync),
        1 => (0..8_i64).prop_map(Step::Compact),
        1 => Just(Step::Reset),
        1 => (0..3_usize).prop_map(Step::Install),
        1 => stream.prop_map(Step::Reopen),
    ]
}

/// A watcher's request and the events it was sent.
#[derive(Debug)]
struct Seen {
    request: WatchCreateRequest,
    /// The first revision that must be sent.
    from: i64,
    /// The fragments of an incomplete response.
    open: Vec<Event>,
    events: Vec<Event>,
    /// The last revision reported as progress.
    bookmark: i64,
    ended: Option<i64>,
}

#[derive(Debug)]
struct Client {
    stream: StreamId,
    inbox: Arc<Inbox>,
    watchers: BTreeMap<i64, Seen>,
    /// Creations without a response yet, in order.
    asked: Vec<WatchCreateRequest>,
}

struct Play {
    world: World,
    clients: Vec<Client>,
    held: Vec<Commit>,
    reads: Vec<Read>,
    finished: Vec<FinishedRead>,
    compaction: Option<Compaction>,
    /// All events so far, with previous values.
    all: Vec<Event>,
    live: BTreeMap<Bytes, KeyValue>,
    compacted: i64,
    /// All received responses, by stream.
    log: Vec<(usize, WatchResponse)>,
}

fn key(number: u8) -> Bytes {
    vec![b'a' + number].into()
}

impl Play {
    fn new(history_bytes: usize, cold_every: usize) -> Self {
        let options =
            Options { fragment_bytes: 90, history_revisions: 3, history_bytes, ..Options::new(IDENTITY) };
        let mut world = World::cold(options, cold_every);
        let clients = (0..STREAMS)
            .map(|_| {
                let inbox = Inbox::endless();
                let stream = world.hub.open(inbox.clone());
                Client { stream, inbox, watchers: BTreeMap::new(), asked: Vec::new() }
            })
            .collect();
        Self {
            world,
            clients,
            held: Vec::new(),
            reads: Vec::new(),
            finished: Vec::new(),
            compaction: None,
            all: Vec::new(),
            live: BTreeMap::new(),
            compacted: -1,
            log: Vec::new(),
        }
    }

    fn step(&mut self, step: Step) {
        if let Some(compaction) = self.compaction.take_if(|one| self.world.hub.has_delivered(one.revision()))
        {
            while compaction.run_chunk(100).unwrap() {}
        }
        match step {
            Step::Commit(requests) => self.commit(&requests),
            Step::Publish => self.publish(),
            Step::PublishJoined => {
                let history: Vec<_> = self.held.drain(..).flat_map(|commit| commit.changes).collect();
                self.world.hub.publish_joined(&history).unwrap();
            }
            Step::PublishFromMemory(joins) => {
                let history: Vec<_> = self.held.drain(..).flat_map(|commit| commit.changes).collect();
                self.world.in_memory(|hub| hub.publish_from_memory(&history, joins));
            }
            Step::PublishByReads => {
                let last = self.held.drain(..).next_back().map_or(0, |commit| commit.revision);
                self.world.in_memory(|hub| hub.publish_by_reads(last));
            }
            Step::StartReads(running_max) => {
                self.reads.extend(self.world.in_memory(|hub| hub.start_reads(running_max)));
            }
            Step::RunRead(nth) if !self.reads.is_empty() => {
                self.finished.push(self.reads.remove(nth % self.reads.len()).run());
            }
            Step::FinishRead(nth) if !self.finished.is_empty() => {
                let finished = self.finished.remove(nth % self.finished.len());
                self.world.in_memory(|hub| hub.finish_read(finished)).unwrap();
            }
            Step::RunRead(_) | Step::FinishRead(_) => {}
            Step::CompactLater(back) => {
                let revision = self.world.store.reader().revision() - back;
                let mut txn = self.world.store.write();
                if revision > self.compacted && revision > 0 {
                    self.compaction = Some(txn.compact(revision).unwrap());
                    self.compacted = revision;
                    txn.commit().unwrap();
                }
            }
            Step::Watch { stream, key: at, end, back, filters, prev_kv, fragment } => {
                let current = self.world.store.reader().revision();
                let request = WatchCreateRequest {
                    key: key(at),
                    range_end: match end {
                        0 => Bytes::new(),
                        7 => Bytes::from_static(&[0]),
                        end => key(end),
                    },
                    start_revision: if back == 0 { 0 } else { (current - back).max(1) },
                    filters: (0..2).filter(|bit| filters & (1 << bit) != 0).collect(),
                    prev_kv,
                    fragment,
                    progress_notify: true,
                    watch_id: 0,
                };
                let client = &mut self.clients[stream];
                client.asked.push(request.clone());
                self.world.hub.create(client.stream, &request);
            }
            Step::Cancel { stream, nth } => {
                let client = &self.clients[stream];
                let id = client.watchers.keys().nth(nth).copied().unwrap_or(77);
                self.world.hub.cancel(client.stream, id);
            }
            Step::Progress(stream) => self.world.hub.progress(self.clients[stream].stream),
            Step::Tick(stream) => self.world.hub.tick_progress(self.clients[stream].stream),
            Step::Read { stream, count } => {
                for _ in 0..count {
                    let Some(response) = self.clients[stream].inbox.next() else { break };
                    self.receive(stream, &response);
                }
            }
            Step::Room { stream, room } => self.clients[stream].inbox.set_room(room),
            Step::Sync(chunks) => {
                let _more = self.world.hub.sync(chunks).unwrap();
            }
            Step::Compact(back) => {
                let revision = self.world.store.reader().revision() - back;
                if revision > self.compacted && revision > 0 {
                    self.world.compact(revision);
                    self.compacted = revision;
                }
            }
            Step::Reset => self.world.hub.reset(self.world.store.reader()),
            Step::Install(chunks) => {
                self.world.replace();
                // The hub may run before it is told of the new state.
                let _more = self.world.hub.sync(chunks).unwrap();
                self.held.clear();
                self.world.hub.reset(self.world.store.reader());
            }
            Step::Reopen(stream) => {
                self.world.hub.close(self.clients[stream].stream);
                self.drain(stream);
                let inbox = Inbox::with_room(5);
                let stream_id = self.world.hub.open(inbox.clone());
                let client =
                    Client { stream: stream_id, inbox, watchers: BTreeMap::new(), asked: Vec::new() };
                let old = std::mem::replace(&mut self.clients[stream], client);
                for (_, seen) in old.watchers {
                    self.check_prefix(&seen);
                }
            }
        }
    }

    fn commit(&mut self, requests: &[Vec<Op>]) {
        let mut txn = self.world.store.write();
        for request in requests {
            // As in etcd's transactions, a request changes each key at most once. If a request at the
            // compacted revision changed a key twice, compaction would keep only the later change.
            let mut touched = [false; 8];
            for op in request {
                let (Op::Put(first) | Op::Delete(first, _)) = *op;
                let last = if let Op::Delete(_, end @ 1..) = *op { end } else { first + 1 };
                let keys = usize::from(first)..usize::from(last.max(first));
                if touched[keys.clone()].contains(&true) {
                    continue;
                }
                touched[keys].fill(true);
                match *op {
                    Op::Put(at) => {
                        txn.put(key(at), vec![b'v'; usize::from(at) * 7].into(), api::LeaseId::NONE)
                            .map(drop)
                            .unwrap();
                    }
                    Op::Delete(at, end) => {
                        let end = if end == 0 { Bytes::new() } else { key(end) };
                        txn.delete_range(&key(at), &end).map(drop).unwrap();
                    }
                }
            }
            txn.end_request();
        }
        let commit = txn.commit().unwrap();
        for changes in &commit.changes {
            let before = self.live.clone();
            for change in &changes.changes {
                let kv = KeyValue::decode(change.kv.clone()).unwrap();
                let delete = kv.version == 0;
                let created = kv.create_revision == kv.mod_revision;
                let prev_kv = before.get(&kv.key).filter(|_| !created).cloned();
                if delete {
                    self.live.remove(&kv.key);
                } else {
                    self.live.insert(kv.key.clone(), kv.clone());
                }
                self.all.push(Event { r#type: delete.into(), kv: Some(kv), prev_kv });
            }
        }
        self.held.push(commit);
    }

    fn publish(&mut self) {
        for commit in std::mem::take(&mut self.held) {
            self.world.hub.publish(&commit).unwrap();
        }
    }

    fn drain(&mut self, stream: usize) {
        for response in self.clients[stream].inbox.read() {
            self.receive(stream, &response);
        }
    }

    fn receive(&mut self, stream: usize, response: &WatchResponse) {
        self.log.push((stream, response.clone()));
        let header = response.header.unwrap();
        if response.created {
            let request = self.clients[stream].asked.remove(0);
            if response.canceled {
                assert_eq!(
                    (response.watch_id, &response.cancel_reason[..]),
                    (NO_WATCH_ID, "mvcc: watcher range is empty")
                );
                return;
            }
            let from = if request.start_revision == 0 { header.revision + 1 } else { request.start_revision };
            let seen = Seen { request, from, open: Vec::new(), events: Vec::new(), bookmark: 0, ended: None };
            if let Some(old) = self.clients[stream].watchers.insert(response.watch_id, seen) {
                assert!(old.ended.is_some(), "an id is reused only after its watcher has ended");
            }
            return;
        }
        if response.watch_id == NO_WATCH_ID {
            let mut watchers = std::mem::take(&mut self.clients[stream].watchers);
            for seen in watchers.values_mut() {
                // A cancelled watcher is no longer part of the stream.
                if seen.ended.is_none() {
                    self.check_bookmark(seen, header.revision);
                }
            }
            self.clients[stream].watchers = watchers;
            return;
        }
        let mut seen = self.clients[stream]
            .watchers
            .remove(&response.watch_id)
            .expect("only existing watchers get responses");
        if response.canceled && response.compact_revision > 0 {
            assert!(seen.ended.is_none() && response.events.is_empty() && header.revision == 0);
            self.check_prefix(&seen);
            let next = self.owed(&seen).get(seen.events.len()).map_or(i64::MAX, |event| revision(event));
            assert!(
                seen.events.last().map_or(seen.from, revision) < response.compact_revision,
                "{seen:?} next {next}"
            );
            seen.ended = Some(response.compact_revision);
        } else if response.canceled {
            self.check_prefix(&seen);
            seen.ended = Some(0);
        } else if response.events.is_empty() {
            self.check_bookmark(&mut seen, header.revision);
        } else {
            assert!(seen.ended.is_none(), "no events after the watcher has ended");
            Self::receive_events(&mut seen, response, header.revision);
        }
        self.clients[stream].watchers.insert(response.watch_id, seen);
    }

    fn receive_events(seen: &mut Seen, response: &WatchResponse, header_revision: i64) {
        assert!(response.events.len() == 1 || seen.request.fragment || !response.fragment);
        seen.open.extend(response.events.iter().cloned());
        if response.fragment {
            return;
        }
        let events = std::mem::take(&mut seen.open);
        let first = revision(&events[0]);
        let last = revision(events.last().unwrap());
        assert!(last <= header_revision);
        assert!(first > seen.bookmark, "progress must not overtake events");
        assert!(
            seen.events.last().is_none_or(|event| revision(event) < first),
            "the events of a revision are never split"
        );
        seen.events.extend(events);
    }

    fn check_bookmark(&self, seen: &mut Seen, at: i64) {
        assert!(at >= seen.bookmark && seen.open.is_empty() && at >= seen.request.start_revision);
        assert!(
            seen.events.last().is_none_or(|event| revision(event) <= at),
            "a client would resume too early"
        );
        seen.bookmark = at;
        let owed = self.owed(seen).iter().filter(|event| revision(event) <= at).count();
        assert_eq!(seen.events.len(), owed, "at progress {at} all events up to it have been sent: {seen:?}");
    }

    /// All events that a watcher must be sent if it is not cancelled.
    fn owed(&self, seen: &Seen) -> Vec<&Event> {
        let request = &seen.request;
        let wants = |event: &&Event| {
            let key = &event.kv.as_ref().unwrap().key;
            let inside = match &request.range_end[..] {
                [] => *key == request.key,
                [0] => *key >= request.key,
                end => *key >= request.key && key < end,
            };
            inside && revision(event) >= seen.from && !request.filters.contains(&event.r#type)
        };
        self.all.iter().filter(wants).collect()
    }

    /// Checks that the sent events are a prefix of the expected ones.
    fn check_prefix(&self, seen: &Seen) {
        let owed = self.owed(seen);
        assert!(seen.events.len() <= owed.len());
        for (sent, owed) in seen.events.iter().zip(owed) {
            assert_eq!((sent.r#type, &sent.kv), (owed.r#type, &owed.kv));
            match &sent.prev_kv {
                Some(_) => assert!(seen.request.prev_kv && sent.prev_kv == owed.prev_kv),
                None => assert!(
                    !seen.request.prev_kv || owed.prev_kv.is_none() || revision(owed) <= self.compacted,
                    "the previous value of {owed:?} is missing"
                ),
            }
        }
    }

    /// Lets every client read everything, and checks that every remaining watcher got all its events. Returns
    /// the received responses.
    fn finish(mut self) -> Vec<(usize, WatchResponse)> {
        self.publish();
        for finished in self.finished.drain(..).chain(self.reads.drain(..).map(Read::run)) {
            self.world.hub.finish_read(finished).unwrap();
        }
        while {
            for stream in 0..STREAMS {
                self.clients[stream].inbox.set_room(100);
                self.drain(stream);
            }
            self.world.hub.sync(10).unwrap() || self.world.hub.stats().unsynced > 0
        } {}
        let current = self.world.store.reader().revision();
        for stream in 0..STREAMS {
            self.drain(stream);
            for seen in self.clients[stream].watchers.values() {
                self.check_prefix(seen);
                assert!(seen.open.is_empty());
                if seen.ended.is_none() {
                    assert_eq!(seen.events.len(), self.owed(seen).len(), "an event was lost: {seen:?}");
                }
            }
            let client = &self.clients[stream];
            let blocked = client.watchers.values().any(|seen| {
                seen.ended.is_some_and(|compacted| compacted > 0)
                    || (seen.ended.is_none() && seen.request.start_revision > current)
            });
            let alive = client.watchers.values().any(|seen| seen.ended.is_none());
            self.world.hub.progress(client.stream);
            let answers = client.inbox.read();
            assert_eq!(answers.len(), usize::from(alive && !blocked));
            assert!(answers.iter().all(|answer| answer.header.unwrap().revision == current));
        }
        self.log
    }
}

fn revision(event: &Event) -> i64 {
    event.kv.as_ref().unwrap().mod_revision
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, ..ProptestConfig::default() })]

    #[test]
    fn every_watcher_is_sent_exactly_its_events_deterministically(
        steps in proptest::collection::vec(step(), 1..90),
        history_bytes in prop_oneof![Just(60), Just(2000)],
        cold_every in 0..4_usize,
    ) {
        let play = || {
            let mut play = Play::new(history_bytes, cold_every);
            steps.iter().for_each(|step| play.step(step.clone()));
            play.finish()
        };
        assert_eq!(play(), play());
    }
}
