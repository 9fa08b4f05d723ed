//! Reads of the store for unsynced watchers. A read owns all that it needs, so it can run on any thread.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use mvcc::Reader;

use crate::batch::{Batch, PreviousValues};
use crate::large_revision::{self, LargeEvents};
use crate::read_queue::Need;
use crate::scan::{History, Scan};
use crate::watcher::{Span, Variant, Watcher};

/// A read of the store that the hub has [started](crate::Hub::start_reads).
#[derive(Debug)]
#[must_use = "its watchers get no events until the hub has its result"]
pub struct Read {
    pub(crate) ticket: Ticket,
    pub(crate) reader: Reader,
    pub(crate) limits: Limits,
    pub(crate) scan: Arc<Scan>,
    /// Empty if the read needs neither previous values nor parts.
    pub(crate) audiences: Vec<Audience>,
    /// Dangles once all its watchers are gone.
    pub(crate) is_wanted: Weak<()>,
}

/// What the hub must know about a read when it has finished.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    pub(crate) id: u64,
    pub(crate) need: Need,
    /// The lowest next revision of its watchers. They all have that one if the read scans the history.
    pub(crate) from: i64,
    pub(crate) is_scan: bool,
    /// See [`Scan::published`].
    pub(crate) published: i64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// These two end a chunk of history.
    pub(crate) revisions: usize,
    pub(crate) chunk_bytes: usize,
    /// A larger revision is read in parts of this size.
    pub(crate) part_bytes: usize,
    pub(crate) fragment_bytes: usize,
    /// See [`Hub::limit_responses`](crate::Hub::limit_responses).
    pub(crate) response_bytes: usize,
}

/// The watchers of a read that get the same events.
#[derive(Debug)]
pub(crate) struct Audience {
    pub(crate) span: Span,
    pub(crate) variant: Variant,
    /// The lowest next revision of its watchers.
    pub(crate) next: i64,
    pub(crate) watchers: Vec<usize>,
}

impl Audience {
    /// Groups watchers, which come with their next revisions in ascending order.
    pub(crate) fn group<'a>(watchers: impl Iterator<Item = (i64, usize, &'a Watcher)>) -> Vec<Self> {
        let mut audiences = BTreeMap::new();
        for (next, at, &Watcher { ref span, variant, .. }) in watchers {
            let new = || Self { span: span.clone(), variant, next, watchers: Vec::new() };
            audiences.entry((span.range(), variant.index())).or_insert_with(new).watchers.push(at);
        }
        audiences.into_values().collect()
    }
}

/// The result of a [`Read`], for [`Hub::finish_read`](crate::Hub::finish_read).
#[derive(Debug)]
#[must_use = "its watchers get no events until the hub has this"]
pub struct FinishedRead {
    pub(crate) ticket: Ticket,
    pub(crate) found: mvcc::Result<Found>,
}

#[derive(Debug)]
pub(crate) enum Found {
    /// A chunk of history, and the previous values of its watchers if the read was cold.
    History(History, PreviousValues),
    /// The first revision must be read in parts.
    TooLarge,
    /// The events of that revision.
    Large(Vec<(Audience, LargeEvents)>),
}

impl Read {
    /// Whether the result may take as much memory as the [limit of responses](crate::Hub::limit_responses).
    #[must_use]
    pub const fn is_large(&self) -> bool {
        self.ticket.need.is_large
    }

    /// Reads the store. It may wait for the disk, but ends early if the hub is dropped or its watchers are cancelled.
    pub fn run(self) -> FinishedRead {
        let ticket = self.ticket;
        let found = if ticket.need.is_large { large_revision::read(self) } else { self.chunk() };
        FinishedRead { ticket, found }
    }

    fn chunk(self) -> mvcc::Result<Found> {
        let Limits { revisions, chunk_bytes, part_bytes, .. } = self.limits;
        let scan = |from| self.reader.stored_changes(from, revisions, chunk_bytes, part_bytes);
        let Some(history) = self.scan.history(self.ticket.from, scan)? else { return Ok(Found::TooLarge) };
        let mut values = PreviousValues::new();
        if self.ticket.need.is_cold {
            let batch = Batch::new(&history);
            values = self.previous_values(&batch, &batch.by_key(), &self.audiences)?;
        }
        Ok(Found::History(history, values))
    }

    /// Reads the previous values of these audiences. The size of a chunk or a part includes them.
    pub(crate) fn previous_values<'a>(
        &self,
        batch: &Batch<'_>,
        by_key: &[usize],
        audiences: impl IntoIterator<Item = &'a Audience>,
    ) -> mvcc::Result<PreviousValues> {
        let select = |one: &Audience| batch.select(by_key, (&one.span, one.variant), one.next);
        let events = BTreeSet::from_iter(audiences.into_iter().flat_map(select));
        batch.read_previous(events, &self.reader, || self.is_wanted())
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.is_wanted.strong_count() > 0
    }
}
