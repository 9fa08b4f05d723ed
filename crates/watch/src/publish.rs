//! Delivers commits to synced watchers.

use mvcc::{Changes, Commit, Reader};

use crate::Result;
use crate::batch::{Batch, Body, PreviousValues};
use crate::group::{Group, Member};
use crate::hub::Hub;
use crate::outbox::Outbox;
use crate::read_queue::Need;
use crate::stream::Stream;
use crate::watcher::Variant;

/// The maximum size of the keys and values of revisions that are joined into one response.
const JOINED_BYTES_MAX: usize = 4096;

/// Where a delivery finds previous values.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Memory,
    Disk,
}

/// Why a synced watcher does not get its events now.
#[derive(Clone, Copy)]
enum Obstacle {
    NoRoom,
    ColdValue,
    Hold,
}

impl Hub {
    /// Delivers a commit to all synced watchers of its keys, with one response per watcher and revision.
    /// Revisions that the hub already knows are skipped; that happens if the reader was ahead when the hub
    /// was created or reset.
    ///
    /// # Errors
    /// A previous value could not be read.
    ///
    /// # Panics
    /// The commit skips a revision, so watchers would miss events.
    pub fn publish(&mut self, commit: &Commit) -> Result<()> {
        self.publish_in_runs(&commit.changes, 0, Source::Disk)
    }

    /// Like [`publish`](Self::publish) for the changes of consecutive commits, but a response may contain several
    /// small revisions, as those from history do. With many watchers, that is much cheaper for both sides.
    ///
    /// # Errors
    /// A previous value could not be read.
    ///
    /// # Panics
    /// A revision is missing, so watchers would miss events.
    pub fn publish_joined(&mut self, history: &[Changes]) -> Result<()> {
        self.publish_in_runs(history, JOINED_BYTES_MAX, Source::Disk)
    }

    /// Like [`publish`](Self::publish), or with `joins` like [`publish_joined`](Self::publish_joined), but never waits for
    /// the disk. A watcher that needs a previous value from there gets its events after a [read](Self::start_reads).
    ///
    /// # Panics
    /// A revision is missing, so watchers would miss events.
    pub fn publish_from_memory(&mut self, history: &[Changes], joins: bool) {
        self.publish_in_runs(history, if joins { JOINED_BYTES_MAX } else { 0 }, Source::Memory)
            .expect("only a read of the disk fails");
    }

    /// Counts the revisions up to `last` as published, for a caller that does not have their commits. The synced watchers
    /// get them from [reads](Self::start_reads) of the store, even if they are compacted, until their
    /// [`Compaction`](mvcc::Compaction) begins to run.
    pub fn publish_by_reads(&mut self, last: i64) {
        self.advance_unsynced(last);
        self.answer_delayed_progress();
    }

    /// Like [`publish_by_reads`](Self::publish_by_reads) for the next chunk of those revisions, but runs the reads. Call it
    /// until the [revision](Self::revision) is `last`.
    ///
    /// # Errors
    /// The history could not be read.
    pub fn publish_stored(&mut self, last: i64) -> Result<()> {
        let first =
            self.groups.members().map(|member| member.from).min().unwrap_or(last).max(self.revision + 1);
        let revisions = i64::try_from(self.options.history_revisions.max(1)).unwrap_or(i64::MAX);
        self.publish_by_reads(last.min(first.saturating_add(revisions - 1)));
        while !self.has_delivered(self.revision) && self.read_once()? {}
        self.end_holds();
        Ok(())
    }

    /// Delivers runs of revisions that have at most `bytes_max` together; a larger revision is a run by itself.
    fn publish_in_runs(&mut self, history: &[Changes], bytes_max: usize, source: Source) -> Result<()> {
        let mut rest = &history[history.partition_point(|changes| changes.main <= self.revision)..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let fitting = rest.iter().take_while(|changes| {
                bytes += changes.changes.iter().map(|change| change.kv.len()).sum::<usize>();
                bytes <= bytes_max
            });
            let run;
            (run, rest) = rest.split_at(fitting.count().max(1));
            for changes in run {
                assert_eq!(changes.main, self.revision + 1, "every revision is published, in order");
                self.revision = changes.main;
                if self.reads.is_empty() {
                    self.recent.clear();
                } else {
                    self.recent.push(changes, self.options.history_bytes);
                }
            }
            if !self.groups.is_empty() {
                self.fan_out(run, source)?;
            }
        }
        self.answer_delayed_progress();
        Ok(())
    }

    fn fan_out(&mut self, run: &[Changes], source: Source) -> Result<()> {
        let mut matches = std::mem::take(&mut self.matches);
        for (at, change) in run.iter().flat_map(|changes| &changes.changes).enumerate() {
            self.groups.matching(&change.key, |group| matches.push((group, at)));
        }
        if run.len() > 1 || run[0].changes.len() > 1 {
            matches.sort_unstable();
        }
        let mut groups = matches.chunk_by(|a, b| a.0 == b.0);
        if run.len() > 1 && !groups.all(|events| self.groups.get(events[0].0).takes_joined(run)) {
            run.chunks(1).try_for_each(|revision| self.fan_out(revision, source))?;
        } else if !matches.is_empty() {
            self.deliver(run, &matches, source)?;
        }
        matches.clear();
        self.matches = matches;
        Ok(())
    }

    /// Delivers revisions with one response per watcher. `matches` has pairs of a group and an event, sorted.
    fn deliver(&mut self, run: &[Changes], matches: &[(usize, usize)], source: Source) -> Result<()> {
        let first = run[0].main;
        let last = run[run.len() - 1].main;
        let mut batch = Batch::new(run);
        let header = self.header(last);
        let mut behind = Vec::new();
        for events in matches.chunk_by(|a, b| a.0 == b.0) {
            let group = self.groups.get_mut(events[0].0);
            let is_cold = load_previous(&mut batch, group, events, &self.reader, source)?;
            let mut bodies: [Option<Body<'_>>; Variant::COUNT] = Default::default();
            for variant in group.wanted().filter(|variant| !is_cold[variant.index()]) {
                bodies[variant.index()] = batch.body(events, variant);
            }
            let batch = &batch;
            let header = &header[..];
            let fragment_bytes = self.options.fragment_bytes;
            let delivery =
                Delivery { batch, events, header, revision: first, last, fragment_bytes, bodies, is_cold };
            for (at, members) in &mut group.streams {
                let stream = Stream::at(&mut self.streams, *at);
                let delivered = delivery.push(stream, members, &mut behind);
                if delivered > 0 {
                    self.delivered += delivered;
                    stream.touch(*at, &mut self.touched);
                }
            }
        }
        for (watcher, obstacle) in behind {
            self.unsync(watcher, first, obstacle);
        }
        Ok(())
    }

    /// Makes a synced watcher unsynced: it gets history from `next` on once the obstacle is gone.
    fn unsync(&mut self, watcher: usize, next: i64, obstacle: Obstacle) {
        self.leave_group(watcher);
        match obstacle {
            Obstacle::NoRoom => self.wait_for_room(watcher, next),
            Obstacle::ColdValue => self.make_ready(watcher, next, Need::VALUES),
            Obstacle::Hold => self.hold_back(watcher, next),
        }
    }
}

impl Group {
    /// Whether these revisions may be one response. Previous values could make it too large for a client, and a
    /// watcher that starts within the run must get only a part of it.
    fn takes_joined(&self, run: &[Changes]) -> bool {
        let within = run[0].main + 1..=run[run.len() - 1].main;
        !self.wanted().any(Variant::wants_prev_kv)
            && !self
                .streams
                .iter()
                .flat_map(|(_, members)| members)
                .any(|member| within.contains(&member.from))
    }

    /// The variants that members of the group have.
    fn wanted(&self) -> impl Iterator<Item = Variant> + use<> {
        let counts = self.variants;
        Variant::all().filter(move |variant| counts[variant.index()] > 0)
    }
}

/// Loads the previous values that members of the group request. Returns for each variant whether one is missing.
fn load_previous(
    batch: &mut Batch<'_>,
    group: &Group,
    events: &[(usize, usize)],
    reader: &Reader,
    source: Source,
) -> Result<[bool; Variant::COUNT]> {
    let mut is_cold = [false; Variant::COUNT];
    for variant in group.wanted().filter(|variant| variant.wants_prev_kv()) {
        let events = || events.iter().map(|(_, event)| *event);
        let load = |batch: &mut Batch<'_>, values: &PreviousValues| {
            events().all(|event| {
                !variant.passes(batch.is_delete(event)) || batch.load_prev(event, (reader, values))
            })
        };
        let mut is_loaded = load(batch, &PreviousValues::new());
        if !is_loaded && source == Source::Disk {
            let passing = events().filter(|event| variant.passes(batch.is_delete(*event)));
            let values = batch.read_previous(passing, reader, || true)?;
            is_loaded = load(batch, &values);
        }
        is_cold[variant.index()] = !is_loaded;
    }
    Ok(is_cold)
}

/// The delivery of one response to one group.
struct Delivery<'a> {
    batch: &'a Batch<'a>,
    events: &'a [(usize, usize)],
    header: &'a [u8],
    /// The first revision of the response.
    revision: i64,
    /// The last revision of the batch.
    last: i64,
    fragment_bytes: usize,
    /// The encoded events for each variant.
    bodies: [Option<Body<'a>>; Variant::COUNT],
    /// For each variant, whether it has events that lack a previous value.
    is_cold: [bool; Variant::COUNT],
}

impl Delivery<'_> {
    /// Delivers to the members of one stream, and adds those that must wait to `behind`. Returns the number of
    /// events sent.
    fn push(&self, stream: &Stream, members: &mut [Member], behind: &mut Vec<(usize, Obstacle)>) -> u64 {
        let outbox = &*stream.outbox;
        let is_held = stream.holds(self.revision);
        let mut delivered = 0;
        for member in members.iter_mut().filter(|member| member.from <= self.revision) {
            let Some(body) = &self.bodies[member.variant.index()] else {
                behind.extend(
                    self.is_cold[member.variant.index()].then_some((member.watcher, Obstacle::ColdValue)),
                );
                continue;
            };
            if is_held {
                behind.push((member.watcher, Obstacle::Hold));
                continue;
            }
            let prefix = [self.header, member.id_field.as_slice()];
            let has_room = if member.fragment && self.is_too_large(body, prefix) {
                self.offer_fragments(outbox, prefix, member.variant)
            } else {
                outbox.offer(&[prefix[0], prefix[1], &body.bytes])
            };
            if has_room {
                member.active = true;
                member.last_sent = self.last;
                delivered += body.events as u64;
            } else {
                behind.push((member.watcher, Obstacle::NoRoom));
            }
        }
        delivered
    }

    fn is_too_large(&self, body: &Body<'_>, prefix: [&[u8]; 2]) -> bool {
        body.events > 1 && prefix[0].len() + prefix[1].len() + body.bytes.len() >= self.fragment_bytes
    }

    fn offer_fragments(&self, outbox: &dyn Outbox, prefix: [&[u8]; 2], variant: Variant) -> bool {
        let has_room = outbox.has_room();
        if has_room {
            let events = self.events.iter().map(|(_, event)| *event);
            let events: Vec<_> =
                events.filter(|event| variant.passes(self.batch.is_delete(*event))).collect();
            self.batch.push_fragments(outbox, prefix, (&events, variant), self.fragment_bytes);
        }
        has_room
    }
}
