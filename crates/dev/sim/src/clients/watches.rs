//! Clients that watch a range, and resume on another member when their stream ends.

use std::sync::Arc;

use api::etcdserverpb::watch_request::RequestUnion;
use api::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use api::mvccpb::KeyValue;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::{keys, revision};
use crate::grpc::{CallError, Client};
use crate::history::KeyRange;
use crate::machine::Machine;
use crate::network::CLIENTS;
use crate::trace::{self, check, note};
use crate::world::{Shared, World, sleep, timeout, until};

/// The id of a second watcher on a stream, which gets only progress notifications.
const QUIET_ID: i64 = 7;

pub(crate) struct Watcher {
    world: &'static World,
    name: String,
    range: KeyRange,
    /// The first revision that is not known to be delivered.
    next: Shared<i64>,
    is_stopped: Notify,
}

/// Starts many watchers at old revisions of one member, and returns when all have caught up.
pub(crate) async fn catch_up_together(world: &'static World) {
    let machine = world.pick(&world.endpoints());
    let last = world.history.get().last();
    let mut tasks = JoinSet::new();
    let watchers: Vec<_> = (0..16).map(|number| Watcher::new(world, format!("latecomer {number}"))).collect();
    for watcher in &watchers {
        *watcher.next.get() = 1.max(last - world.skewed(128).cast_signed());
        tasks.spawn(Arc::clone(watcher).run(machine));
    }
    until(|| watchers.iter().all(|watcher| watcher.has_reached(last))).await;
    trace::count("crowds of watchers that caught up");
}

/// Watches a key that never changes. Such a watcher cannot lag, so only a snapshot may get it cancelled.
pub(crate) async fn watch_unchanged_key(world: &'static World) {
    let create = WatchCreateRequest { key: "unchanged".into(), ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let snapshots = || trace::counted("log: applied snapshot");
    loop {
        let mut client = Client::of_any(world, CLIENTS);
        let before = snapshots();
        if let Ok(mut stream) = client.stream("Watch/Watch", &request).await
            && stream.next::<WatchResponse>().await.is_ok()
            && let Ok(response) = stream.next::<WatchResponse>().await
        {
            // A member that ends the stream reports its progress first.
            let is_right = if response.canceled { snapshots() > before } else { response.events.is_empty() };
            check!(is_right, "a watcher that has kept up got {response:?}");
        }
        sleep(world.scenario.election).await;
    }
}

impl Watcher {
    pub(crate) fn new(world: &'static World, name: String) -> Arc<Self> {
        let range = if world.chance(50) { ("j".into(), keys::all_keys().1) } else { keys::some_range(world) };
        Arc::new(Self { world, name, range, next: Shared::new(1), is_stopped: Notify::new() })
    }

    /// Whether it has got all events up to a revision.
    pub(crate) fn has_reached(&self, revision: i64) -> bool {
        self.world.history.get().changes(&self.range, *self.next.get(), revision).is_empty()
    }

    pub(crate) fn stop(&self) {
        self.is_stopped.notify_one();
    }

    pub(crate) async fn run(self: Arc<Self>, first: &'static Machine) {
        let watch = async {
            let mut client = Client::new(self.world, CLIENTS, first);
            loop {
                if let Err(error) = self.watch(&mut client).await {
                    note!("{} fails: {error}", self.name);
                }
                sleep(self.world.skewed(1000)).await;
                client = Client::of_any(self.world, CLIENTS);
            }
        };
        tokio::select! {
            biased;
            () = self.is_stopped.notified() => {}
            () = watch => {}
        }
    }

    async fn watch(&self, client: &mut Client) -> Result<(), CallError> {
        let world = self.world;
        let (key, range_end) = self.range.clone();
        let start_revision = *self.next.get();
        let prev_kv = world.chance(50);
        let progress_notify = world.chance(50);
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision,
            prev_kv,
            progress_notify,
            ..Default::default()
        };
        let request = |request| WatchRequest { request_union: Some(request) };
        note!("{} watches {:?} on {} from revision {start_revision}", self.name, self.range, client.machine);
        let mut stream = client.stream("Watch/Watch", &request(RequestUnion::CreateRequest(create))).await?;
        // A request would wake a hub that has missed a wakeup.
        let is_quiet = world.chance(70);
        let mut delivered = 0;
        let mut progress = Progress::default();
        if !is_quiet && !world.scenario.has_users {
            let key = "unchanged".into();
            let watch_id = QUIET_ID;
            let quiet = WatchCreateRequest { key, watch_id, progress_notify: true, ..Default::default() };
            stream.send(&request(RequestUnion::CreateRequest(quiet)));
        }
        loop {
            if world.chance(2) {
                sleep(world.skewed(2000)).await;
            }
            // Events may wait for a read of their previous values meanwhile.
            if !is_quiet && world.chance(20) {
                stream.send(&request(RequestUnion::ProgressRequest(WatchProgressRequest {})));
            }
            match timeout(world.skewed(2000) + 10, stream.next::<WatchResponse>()).await.transpose()? {
                None if is_quiet => {}
                None => stream.send(&request(RequestUnion::ProgressRequest(WatchProgressRequest {}))),
                Some(response) if response.created && response.canceled && world.scenario.has_users => {
                    note!("{} is refused: {}", self.name, response.cancel_reason);
                    return Ok(());
                }
                Some(response) if response.canceled && response.watch_id == QUIET_ID => return Ok(()),
                Some(response) if response.canceled => {
                    self.cancelled(&response);
                    return Ok(());
                }
                Some(response) if response.created => {}
                Some(response) => {
                    progress.check(&response);
                    if response.watch_id != QUIET_ID {
                        self.received(&response, prev_kv, &mut delivered);
                    }
                }
            }
        }
    }

    fn cancelled(&self, response: &WatchResponse) {
        let at = response.compact_revision;
        let mut next = self.next.get();
        note!("{} is cancelled by the compaction at {at}", self.name);
        check!(
            *next < at && at <= self.world.history.get().compacted,
            "a watch at {next} was cancelled: {response:?}"
        );
        *next = at;
    }

    /// Checks events, or a notification of progress. `delivered` is the revision of the stream's last event.
    fn received(&self, response: &WatchResponse, has_previous: bool, delivered: &mut i64) {
        let mut history = self.world.history.get();
        let mut next = self.next.get();
        let events: Vec<KeyValue> = response.events.iter().filter_map(|event| event.kv.clone()).collect();
        let last = events.last().map_or_else(|| revision(response.header.as_ref()), |last| last.mod_revision);
        note!("{} has {} events up to revision {last}", self.name, events.len());
        trace::count("watch responses");
        check!(
            last >= *delivered,
            "a watch with the events of revision {delivered} would resume after {last}"
        );
        *delivered = events.last().map_or(*delivered, |event| event.mod_revision);
        history.observed(last, 1);
        let expected = history.changes(&self.range, *next, last);
        check!(
            events == expected,
            "a watch from revision {next} to {last} got {events:?} instead of {expected:?}"
        );
        for (event, kv) in response.events.iter().zip(&events) {
            check!((event.r#type == 1) == (kv.version == 0), "an event has the wrong type: {event:?}");
            let is_compacted = event.prev_kv.is_none() && kv.mod_revision <= history.compacted;
            let previous =
                history.get(&kv.key, kv.mod_revision - 1).filter(|_| has_previous && !is_compacted);
            check!(event.prev_kv.as_ref() == previous, "{event:?} should have the previous key {previous:?}");
        }
        *next = (last + 1).max(*next);
    }
}

/// The revisions of the last progress notifications of a stream's two watchers.
#[derive(Default)]
struct Progress {
    busy: i64,
    quiet: i64,
}

impl Progress {
    fn check(&mut self, response: &WatchResponse) {
        let revision = revision(response.header.as_ref());
        for (id, last) in [(0, &mut self.busy), (QUIET_ID, &mut self.quiet)] {
            // The id -1 stands for all watchers.
            if response.events.is_empty() && [id, -1].contains(&response.watch_id) {
                check!(revision >= *last, "the progress of a watch went back from {last} to {revision}");
                *last = revision;
            }
        }
    }
}
