//! The events of one revision, or of a chunk of history, each encoded once for all watchers.
//!
//! One buffer holds all events without previous values, so the events for a watcher of a whole prefix are a
//! single slice of it. Events with previous values are in a second buffer. Both are filled when a watcher first needs them.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use mvcc::{Change, ChangeKind, Changes, Reader, Revision};

use crate::outbox::Outbox;
use crate::read_queue::Need;
use crate::watcher::{Span, Variant};
use crate::wire;

/// The backend reads this many previous values at once, on several threads.
const PARALLEL_VALUES: usize = 64;
/// Once its events with previous values have this size, a batch takes no further ones from the backend's memory. That
/// includes the page cache, so a wide delete would hold up all watchers, and bypass the memory limit of reads.
const IN_PLACE_BYTES: usize = 1 << 20;

/// Previous values by their revisions; `None` if a compaction has deleted the record.
pub(crate) type PreviousValues = BTreeMap<Revision, Option<Bytes>>;

/// Encoded events, in order.
#[derive(Debug)]
pub(crate) struct Batch<'a> {
    events: Vec<Event<'a>>,
    plain: OnceCell<Vec<u8>>,
    with_prev: Vec<u8>,
}

#[derive(Debug)]
struct Event<'a> {
    change: &'a Change,
    revision: i64,
    is_delete: bool,
    plain: Place,
    /// The event with its previous value; `None` until a watcher needs it.
    with_prev: Option<Place>,
}

/// The position of an event's bytes.
#[derive(Clone, Copy, Debug)]
struct Place {
    /// Whether the bytes are in the buffer of events with previous values.
    second: bool,
    start: usize,
    end: usize,
}

impl<'a> Batch<'a> {
    pub(crate) fn new(history: &'a [Changes]) -> Self {
        let changes = || history.iter().flat_map(|r| r.changes.iter().map(|change| (r.main, change)));
        let mut batch = Self {
            events: Vec::with_capacity(history.iter().map(|r| r.changes.len()).sum()),
            plain: OnceCell::new(),
            with_prev: Vec::new(),
        };
        for (revision, change) in changes() {
            let start = batch.plain_len();
            let is_delete = change.kind == ChangeKind::Delete;
            let plain =
                Place { second: false, start, end: start + wire::event_len(is_delete, &change.kv, None) };
            batch.events.push(Event { change, revision, is_delete, plain, with_prev: None });
        }
        batch
    }

    fn plain_len(&self) -> usize {
        self.events.last().map_or(0, |event| event.plain.end)
    }

    fn plain(&self) -> &[u8] {
        self.plain.get_or_init(|| {
            let mut plain = Vec::with_capacity(self.plain_len());
            for event in &self.events {
                wire::event(&mut plain, event.is_delete, &event.change.kv, None);
            }
            plain
        })
    }

    /// All events, sorted by key.
    pub(crate) fn by_key(&self) -> Vec<usize> {
        let mut by_key: Vec<usize> = (0..self.events.len()).collect();
        by_key.sort_by_key(|event| self.key(*event));
        by_key
    }

    fn key(&self, event: usize) -> &'a [u8] {
        &self.events[event].change.key
    }

    /// Returns the events of a watcher from revision `next` on, in order.
    pub(crate) fn select(
        &self,
        by_key: &[usize],
        (span, variant): (&Span, Variant),
        next: i64,
    ) -> Vec<usize> {
        let mut events = span.within(by_key, |event| self.key(event)).to_vec();
        events.retain(|event| self.revision(*event) >= next && variant.passes(self.is_delete(*event)));
        events.sort_unstable();
        events
    }

    /// Keeps the whole revisions that can be sent without the disk, until they have `bytes_max`, and loads their previous
    /// values. Returns the first revision that is removed, and what it needs.
    pub(crate) fn truncate(
        &mut self,
        events: &mut Vec<usize>,
        variant: Variant,
        bytes_max: usize,
        previous: (&Reader, &PreviousValues),
    ) -> Option<(i64, Need)> {
        let mut bytes = 0;
        let mut start = 0;
        if self.with_prev.capacity() == 0 && !previous.1.is_empty() {
            // A buffer that doubles would copy each event once more.
            let values = previous.1.values().flatten().map(|value| value.len() + 16);
            self.with_prev.reserve(self.plain_len() + values.sum::<usize>());
        }
        for (at, &event) in events.iter().enumerate() {
            let revision = self.revision(event);
            let is_new = revision != self.revision(events[start]);
            start = if is_new { at } else { start };
            let need = if is_new && bytes >= bytes_max {
                Need::HISTORY
            } else if variant.wants_prev_kv() && !self.load_prev(event, previous) {
                Need::VALUES
            } else {
                bytes += self.bytes(event, variant).len();
                continue;
            };
            events.truncate(start);
            return Some((revision, need));
        }
        None
    }

    /// The encoded event. Its previous value must be loaded.
    pub(crate) fn bytes(&self, event: usize, variant: Variant) -> &[u8] {
        self.slice(self.place(event, variant))
    }

    /// The number of events.
    pub(crate) const fn len(&self) -> usize {
        self.events.len()
    }

    /// How many of these events have a previous value.
    pub(crate) fn count_previous(&self, events: &[usize], reader: &Reader) -> usize {
        events.iter().filter(|event| self.previous(**event, reader).is_some()).count()
    }

    pub(crate) fn is_delete(&self, event: usize) -> bool {
        self.events[event].is_delete
    }

    pub(crate) fn revision(&self, event: usize) -> i64 {
        self.events[event].revision
    }

    /// The revision of an event's previous value. An event has none if it created the key, or if the revision before the
    /// event's is compacted (even if the record is still on disk).
    fn previous(&self, event: usize, reader: &Reader) -> Option<Revision> {
        let Event { change, revision, is_delete, .. } = self.events[event];
        let created = !is_delete && change.create_revision == revision;
        change.previous.filter(|_| !created && revision > reader.compact_revision())
    }

    /// Encodes the event with its previous value, unless that is already done. Returns false if the value is neither
    /// among the given ones nor in memory.
    pub(crate) fn load_prev(&mut self, event: usize, (reader, values): (&Reader, &PreviousValues)) -> bool {
        if self.events[event].with_prev.is_some() {
            return true;
        }
        let in_memory = if self.with_prev.len() < IN_PLACE_BYTES {
            Reader::record_in_memory
        } else {
            Reader::cached_record
        };
        let find =
            |previous| values.get(&previous).cloned().or_else(|| in_memory(reader, previous).map(Some));
        let Some(prev) = self.previous(event, reader).map_or(Some(None), find) else { return false };
        let Event { change, is_delete, plain, with_prev, .. } = &mut self.events[event];
        *with_prev = Some(match prev {
            None => *plain,
            Some(prev) => {
                let start = self.with_prev.len();
                wire::event(&mut self.with_prev, *is_delete, &change.kv, Some(&prev));
                Place { second: true, start, end: self.with_prev.len() }
            }
        });
        true
    }

    /// Returns the previous values of events. It waits for the disk while the values are wanted, and only for those that no
    /// compaction has made needless meanwhile.
    pub(crate) fn read_previous(
        &self,
        events: impl IntoIterator<Item = usize>,
        reader: &Reader,
        is_wanted: impl Fn() -> bool,
    ) -> mvcc::Result<PreviousValues> {
        let mut values = PreviousValues::new();
        let mut cold = Vec::new();
        for event in events {
            let Some(previous) = self.previous(event, reader) else { continue };
            match reader.cached_record(previous) {
                Some(value) => drop(values.insert(previous, Some(value))),
                None => cold.push(event),
            }
        }
        for events in cold.chunks(PARALLEL_VALUES).take_while(|_| is_wanted()) {
            let needed = Vec::from_iter(events.iter().filter_map(|event| self.previous(*event, reader)));
            values.extend(needed.iter().copied().zip(reader.records(&needed)?));
        }
        Ok(values)
    }

    /// Returns the bytes of these events for a variant in as few slices as possible. Previous values must be
    /// loaded.
    pub(crate) fn pieces<'b>(
        &'b self,
        events: impl Iterator<Item = usize>,
        variant: Variant,
        out: &mut Vec<&'b [u8]>,
    ) {
        let mut open: Option<Place> = None;
        for event in events {
            let place = self.place(event, variant);
            match &mut open {
                Some(open) if open.second == place.second && open.end == place.start => open.end = place.end,
                _ => out.extend(open.replace(place).map(|done| self.slice(done))),
            }
        }
        out.extend(open.map(|done| self.slice(done)));
    }

    /// Returns the bytes of these events in one slice, which is a copy only if the events are not adjacent,
    /// and their number. `None` if no event passes the filters.
    pub(crate) fn body(&self, events: &[(usize, usize)], variant: Variant) -> Option<Body<'_>> {
        let passing = || {
            let events = events.iter().map(|(_, event)| *event);
            events.filter(|event| variant.passes(self.is_delete(*event)))
        };
        let mut pieces = Vec::new();
        self.pieces(passing(), variant, &mut pieces);
        let bytes = match pieces[..] {
            [] => return None,
            [piece] => Cow::Borrowed(piece),
            _ => Cow::Owned(pieces.concat()),
        };
        Some(Body { bytes, events: passing().count() })
    }

    fn place(&self, event: usize, variant: Variant) -> Place {
        let event = &self.events[event];
        if variant.wants_prev_kv() { event.with_prev.expect("loaded before it is sent") } else { event.plain }
    }

    fn slice(&self, place: Place) -> &[u8] {
        let buffer = if place.second { &self.with_prev } else { self.plain() };
        &buffer[place.start..place.end]
    }

    /// Sends events as one response in several fragments. Each fragment is smaller than `limit` bytes or has
    /// a single event; each repeats the prefix, and all but the last set `fragment`.
    pub(crate) fn push_fragments(
        &self,
        outbox: &dyn Outbox,
        [header, id]: [&[u8]; 2],
        (events, variant): (&[usize], Variant),
        limit: usize,
    ) {
        let empty = header.len() + id.len() + wire::FRAGMENT.len();
        let mut rest = events;
        while !rest.is_empty() {
            let mut size = empty;
            let mut fits = |event: &usize| {
                let place = self.place(*event, variant);
                size += place.end - place.start;
                size < limit
            };
            let count = rest.iter().take_while(|event| fits(event)).count().max(1);
            let (now, later) = rest.split_at(count);
            let mut response = vec![header, id, if later.is_empty() { &[] } else { wire::FRAGMENT }];
            self.pieces(now.iter().copied(), variant, &mut response);
            outbox.push(&response);
            rest = later;
        }
    }
}

/// The encoded events that the members of a group with the same variant share.
#[derive(Debug)]
pub(crate) struct Body<'a> {
    pub(crate) bytes: Cow<'a, [u8]>,
    pub(crate) events: usize,
}
