//! What catching up costs, counted in reads of the disk. All previous values are on the disk.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::Arc;

use crate::common::{IDENTITY, Inbox, World, put, request};
use api::etcdserverpb::WatchCreateRequest;
use etcd_rs_watch::{Options, Read};
use mvcc::WriteTxn;

const EVENTS: usize = 1200;
const CHUNK: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Start {
    /// The watchers exist before a burst of updates.
    Live,
    /// They resume before the first update.
    Together,
    /// Each resumes at another update.
    Spread,
}

#[derive(Clone, Copy, Debug)]
struct Shape {
    /// Each has a prefix of its own.
    watchers: usize,
    start: Start,
    prev_kv: bool,
    /// The revisions without events before each update, as in a store that was restored by prefix.
    gap: i64,
    running_max: usize,
}

fn key(number: usize, watchers: usize) -> String {
    // In an irregular order, so that a chunk has no event for some prefixes.
    format!("{:04}/{number}", number * number % 1009 % watchers)
}

fn watch(world: &mut World, number: usize, start_revision: i64, prev_kv: bool) -> Arc<Inbox> {
    let inbox = Inbox::endless();
    let range_end = format!("{number:04}0").into();
    let stream = world.hub.open(inbox.clone());
    let prefix = request(&format!("{number:04}/"));
    world.hub.create(stream, &WatchCreateRequest { range_end, start_revision, prev_kv, ..prefix });
    inbox
}

/// Finishes the oldest read, and starts all that can start, as the server does. Returns whether a read runs.
fn step(world: &mut World, running: &mut VecDeque<Read>, running_max: usize) -> bool {
    if let Some(finished) = running.pop_front().map(Read::run) {
        world.in_memory(|hub| hub.finish_read(finished)).unwrap();
    }
    running.extend(world.in_memory(|hub| hub.start_reads(running_max)));
    !running.is_empty()
}

/// The reads of the disk until all watchers have their events, without one for each previous value.
fn scans(shape: Shape) -> usize {
    let Shape { watchers, start, prev_kv, gap, running_max } = shape;
    let mut world = World::cold(Options { history_revisions: CHUNK, ..Options::new(IDENTITY) }, 1);
    world.write(|txn| (0..EVENTS).for_each(|number| put(txn, &key(number, watchers), "old")));
    let mut inboxes = Vec::new();
    let mut revisions = Vec::new();
    let mut running = VecDeque::new();
    if start == Start::Live {
        inboxes.extend((0..watchers).map(|number| watch(&mut world, number, 0, prev_kv)));
    }
    let before = world.disk_reads();
    for number in 0..EVENTS {
        let commit = world.commit(|txn| {
            txn.raise_revision(gap);
            put(txn, &key(number, watchers), "new");
        });
        revisions.push(commit.revision);
        if gap == 0 {
            world.in_memory(|hub| hub.publish_from_memory(&commit.changes, false));
        } else {
            world.in_memory(|hub| hub.publish_by_reads(commit.revision));
        }
        // The updates come faster than the reads.
        if number % (3 * CHUNK) == 0 {
            step(&mut world, &mut running, running_max);
        }
    }
    let first = |watcher| if start == Start::Spread { watcher * EVENTS / watchers } else { 0 };
    if start != Start::Live {
        inboxes
            .extend((0..watchers).map(|number| watch(&mut world, number, revisions[first(number)], prev_kv)));
    }
    while step(&mut world, &mut running, running_max) {}

    let mut expected = vec![Vec::new(); watchers];
    for (number, revision) in revisions.iter().enumerate() {
        let watcher: usize = key(number, watchers)[..4].parse().unwrap();
        expected[watcher].extend((number >= first(watcher)).then_some((*revision, prev_kv)));
    }
    for (inbox, expected) in inboxes.iter().zip(&expected) {
        let events = inbox.read().into_iter().flat_map(|response| response.events);
        let events = events.map(|event| (event.kv.unwrap().mod_revision, event.prev_kv.is_some()));
        assert_eq!(&Vec::from_iter(events), expected, "{shape:?}");
    }
    let values = if prev_kv { expected.iter().map(Vec::len).sum() } else { 0 };
    world.disk_reads() - before - values
}

/// Regression: each watcher with `prev_kv` on a prefix of its own scanned the whole history. So did watchers that
/// resumed far from each other.
#[test]
fn the_history_is_scanned_only_a_few_times_for_any_number_of_watchers() {
    for (watchers, running_max) in [(1, 2), (4, 4), (10, 1), (10, 4), (30, 4), (300, 2), (300, 4), (1000, 4)]
    {
        for start in [Start::Live, Start::Together, Start::Spread] {
            for (prev_kv, gap) in [(true, 0), (true, 5000), (false, 0)] {
                let shape = Shape { watchers, start, prev_kv, gap, running_max };
                let scans = scans(shape);
                // Watchers near the published revision take each free read, of history and of values.
                let passes = match start {
                    _ if watchers == 1 => 1,
                    Start::Together if !prev_kv => 1,
                    Start::Spread if !prev_kv => 3,
                    Start::Live if gap == 0 => running_max + 3,
                    // Each density has its own scans.
                    Start::Live | Start::Together | Start::Spread => 20,
                };
                assert!(scans <= passes * EVENTS / CHUNK + 5, "{scans} scans for {shape:?}");
            }
        }
    }
}

#[test]
fn a_long_replay_does_not_keep_a_shorter_one_waiting() {
    for (prev_kv, running_max) in [(false, 1), (false, 2), (true, 1), (true, 2)] {
        let mut world = World::cold(Options { history_revisions: 2, ..Options::new(IDENTITY) }, 1);
        (2..=200).for_each(|_| world.put("0000/", "value"));
        let long = watch(&mut world, 0, 2, prev_kv);
        let short = watch(&mut world, 0, 181, prev_kv);
        let mut running = VecDeque::new();
        let mut events = 0;
        while events < 20 {
            step(&mut world, &mut running, running_max);
            events += short.events().len();
        }
        // Each round has two turns, and each turn two reads of the oldest before it.
        let ahead = long.events().len();
        assert!(ahead <= 6 * 20, "{ahead} events with {running_max} reads at once");
    }
}

const UPDATES: usize = 6000;

/// A replay by watchers that resume together. Each has a prefix of its own, and wants previous values.
#[derive(Clone, Copy, Debug)]
struct Replay {
    /// The number of heavy watchers, which have about equally many events.
    heavy: usize,
    /// One update in this many is for a further watcher. Yet another one gets only a new key at the end.
    rare_every: usize,
    running_max: usize,
    /// The revisions of a scan.
    chunk: usize,
    /// The time of a scan, if a previous value takes 1.
    scan_time: usize,
}

/// The times at which the watchers have their events, and the number of passes over the history.
#[derive(Debug, Default)]
struct ReplayCost {
    heavy: usize,
    rare: usize,
    idle: usize,
    passes: usize,
}

impl Replay {
    fn run(self) -> ReplayCost {
        let mut world = World::cold(Options { history_revisions: self.chunk, ..Options::new(IDENTITY) }, 1);
        let rare = self.heavy;
        let idle = self.heavy + 1;
        let name = |number: usize| {
            let prefix =
                if number.is_multiple_of(self.rare_every) { rare } else { scatter(number) % self.heavy };
            format!("{prefix:04}/{number}")
        };
        world.write(|txn| (0..UPDATES).for_each(|number| put(txn, &name(number), "old")));
        (0..UPDATES).for_each(|number| world.put(&name(number), "new"));
        world.put(&format!("{idle:04}/"), "new");
        let inboxes = Vec::from_iter((0..=idle).map(|number| watch(&mut world, number, 3, true)));
        let mut now = 0;
        let mut running = Vec::new();
        let mut cost = ReplayCost::default();
        let mut events = 0;
        let scans_before = world.scans();
        loop {
            for read in world.hub.start_reads(self.running_max) {
                let time = || world.disk_reads() + world.scans() * (self.scan_time - 1);
                let before = time();
                let finished = read.run();
                running.push((now + time() - before, finished));
            }
            running.sort_by_key(|(end, _)| Reverse(*end));
            let Some((end, finished)) = running.pop() else { break };
            now = end;
            world.hub.finish_read(finished).unwrap();
            for (number, inbox) in inboxes.iter().enumerate() {
                if let count @ 1.. = inbox.events().len() {
                    events += count;
                    *[&mut cost.heavy, &mut cost.rare, &mut cost.idle][(number + 1).saturating_sub(rare)] =
                        now;
                }
            }
        }
        assert_eq!(events, UPDATES + 1, "{self:?}");
        ReplayCost { passes: (world.scans() - scans_before).div_ceil(UPDATES.div_ceil(self.chunk)), ..cost }
    }
}

/// A fixed pseudo-random number.
fn scatter(number: usize) -> usize {
    let mixed = (number as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    usize::try_from((mixed ^ mixed >> 31).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 40).unwrap()
}

/// Regression: watchers that resumed together read all their values together.
#[test]
fn a_light_watcher_does_not_wait_for_the_values_of_heavy_ones() {
    for (running_max, chunk, scan_time) in [(2, 128, 1), (4, 500, 4)] {
        for (heavy, rare_every) in
            [(1, 100), (4, 100), (8, 100), (20, 100), (30, 1000), (100, 1000), (1000, usize::MAX)]
        {
            let replay = Replay { heavy, rare_every, running_max, chunk, scan_time };
            let cost = replay.run();
            assert!(cost.rare.max(cost.idle) < cost.heavy / 4 && cost.passes < 25, "{replay:?}: {cost:?}");
        }
    }
}

/// Regression: one read at a time fetched the values of all prefixes.
#[test]
fn heavy_prefixes_read_their_values_in_parallel() {
    let time = |heavy| {
        Replay { heavy, rare_every: usize::MAX, running_max: 4, chunk: 128, scan_time: 1 }.run().heavy
    };
    let [one, two, four, eight] = [1, 2, 4, 8].map(time);
    assert!(two < one * 6 / 10 && four.max(eight) < one * 4 / 10, "{one}, {two}, {four}, {eight}");
}

/// Resumes a watcher for each range at the first update of 13 prefixes. Returns the passes over the history, and the
/// reads of values as a percentage of all values.
fn passes_and_values(ranges: &[(String, String)], running_max: usize) -> (usize, usize) {
    let mut world = World::cold(Options { history_revisions: 520, ..Options::new(IDENTITY) }, 1);
    let names = Vec::from_iter((0..5200).map(|number| format!("{:02}/{:03}", number % 13, number / 13)));
    world.write(|txn| names.iter().for_each(|name| put(txn, name, "old")));
    names.iter().for_each(|name| world.put(name, "new"));
    let inboxes = Vec::from_iter(ranges.iter().map(|(start, end)| {
        let inbox = Inbox::endless();
        let range_end = end.clone().into();
        let stream = world.hub.open(inbox.clone());
        let request = WatchCreateRequest { range_end, start_revision: 3, prev_kv: true, ..request(start) };
        world.hub.create(stream, &request);
        inbox
    }));
    let reads_before = world.disk_reads();
    let scans_before = world.scans();
    let mut running = VecDeque::new();
    while step(&mut world, &mut running, running_max) {}
    for (inbox, (start, end)) in inboxes.iter().zip(ranges) {
        let events = inbox.read().into_iter().flat_map(|response| response.events);
        let keys = Vec::from_iter(events.map(|event| event.prev_kv.unwrap().key));
        assert_eq!(keys, Vec::from_iter(names.iter().filter(|name| (start..end).contains(name)).cloned()));
    }
    let scans = world.scans() - scans_before;
    (scans / 10, (world.disk_reads() - reads_before - scans) * 100 / names.len())
}

/// Regression: each busy watcher with a range of its own scanned the history, and read its values again.
#[test]
fn busy_watchers_share_one_scan_and_those_with_overlapping_ranges_share_their_values() {
    for (running_max, step) in [(4, 0), (1, 1), (4, 1)] {
        let range =
            |prefix: usize, n: usize| (format!("{prefix:02}/{:03}", n * step), format!("{prefix:02}0"));
        let ranges = Vec::from_iter((0..130).map(|number| range(number % 13, number / 13)));
        let cost = passes_and_values(&ranges, running_max);
        assert!(cost.0 <= 2 && cost.1 < 200, "{cost:?} with {running_max} reads and step {step}");
    }
}

#[test]
fn a_busy_watcher_reads_its_values_apart_from_a_much_busier_one_around_it() {
    let ranges = [("00/", "000"), ("00/", "99")].map(|(start, end)| (start.to_owned(), end.to_owned()));
    assert_eq!(passes_and_values(&ranges, 4).1, 100 + 100 / 13);
}

/// Regression: the large revision was scanned again for each revision before it.
#[test]
fn revisions_without_events_before_a_large_one_cost_one_scan() {
    for prev_kv in [false, true] {
        let [without, with] = [0, 5000].map(|gap| {
            let mut world = World::cold(Options { history_bytes: 100, ..Options::new(IDENTITY) }, 1);
            let fill = |txn: &mut WriteTxn<'_>| (0..20).for_each(|number| put(txn, &key(number, 1), "value"));
            world.write(fill);
            let commit = world.commit(|txn| {
                txn.raise_revision(gap);
                fill(txn);
            });
            world.hub.publish_by_reads(commit.revision);
            let before = world.disk_reads();
            let inbox = watch(&mut world, 0, 3, prev_kv);
            world.sync();
            assert_eq!(inbox.events().len(), 20);
            world.disk_reads() - before
        });
        assert!(with <= without + 1, "{with} reads instead of {without}");
    }
}
