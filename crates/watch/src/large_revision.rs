//! Sends a revision with too many changes to hold them all, such as the delete of a large prefix.
//!
//! The hub reads the revision once, in parts, and keeps only the encoded events that some watcher wants. A watcher gets
//! them in one response, as always. If they exceed the [limit](Hub::limit_responses), the watcher is cancelled as after
//! a compaction, so that its client reads the keys again. Either way no watcher misses an event without knowing it.

use std::collections::BTreeMap;

use mvcc::{Error as StoreError, Revision};

use crate::batch::Batch;
use crate::hub::Hub;
use crate::stream::Stream;
use crate::watcher::{Span, Variant};
use crate::{Result, wire};

/// The watchers that get the same events.
struct Audience {
    span: Span,
    variant: Variant,
    watchers: Vec<usize>,
    /// The encoded events. Each piece fits into a fragment.
    pieces: Vec<Vec<u8>>,
    bytes: usize,
    events: u64,
    is_over_limit: bool,
}

impl Hub {
    /// Cancels watchers, as after a compaction, if their events of one large revision take more memory than this.
    pub fn limit_responses(&mut self, bytes: usize) {
        self.response_bytes_max = bytes;
    }

    /// The number of watchers that were cancelled for that reason.
    #[must_use]
    pub const fn oversized_total(&self) -> u64 {
        self.oversized
    }

    /// Publishes the next revision. The synced watchers are ready only during this call, unless their stream is full.
    pub(crate) fn publish_large(&mut self, revision: i64) -> Result<()> {
        self.cancel_compacted(self.reader.compact_revision());
        self.advance_unsynced(revision);
        self.serve_large(revision)
    }

    /// Serves the ready watchers whose next revision is this one.
    pub(crate) fn serve_large(&mut self, revision: i64) -> Result<()> {
        let mut header = Vec::new();
        wire::header(&mut header, self.options.identity, self.revision, self.raft_term, self.leader_id);
        let mut audiences = self.audiences(revision);
        let piece_bytes =
            self.options.fragment_bytes.saturating_sub(header.len() + wire::FRAGMENT_HEAD_BYTES_MAX);
        let mut next = Some(Revision::new(revision, 0));
        while let Some(from) = next.filter(|_| audiences.iter().any(|audience| !audience.is_over_limit)) {
            let part;
            (part, next) = match self.reader.part_of_request(from, self.options.history_bytes) {
                // The next turn cancels the watchers.
                Err(StoreError::Compacted) => return Ok(()),
                read => read?,
            };
            self.collect(&mut Batch::new(&[part]), &mut audiences, piece_bytes)?;
        }
        for audience in audiences {
            audience.watchers.iter().for_each(|at| self.send_large(*at, revision, &audience, &header));
        }
        Ok(())
    }

    fn audiences(&self, revision: i64) -> Vec<Audience> {
        let mut audiences = BTreeMap::new();
        for (_, at) in self.ready.range((revision, 0)..=(revision, usize::MAX)) {
            let (span, variant) = (self.watcher(*at).span.clone(), self.watcher(*at).variant);
            let audience = audiences.entry((span.range(), variant.index())).or_insert(Audience {
                span,
                variant,
                watchers: Vec::new(),
                pieces: Vec::new(),
                bytes: 0,
                events: 0,
                is_over_limit: false,
            });
            audience.watchers.push(*at);
        }
        audiences.into_values().collect()
    }

    /// Adds the events of one part. Beyond the limit, the audience with the most bytes loses its events.
    fn collect(&self, batch: &mut Batch<'_>, audiences: &mut [Audience], piece_bytes: usize) -> Result<()> {
        let by_key = batch.by_key();
        let mut bytes: usize = audiences.iter().map(|audience| audience.bytes).sum();
        for at in 0..audiences.len() {
            let audience = &mut audiences[at];
            if audience.is_over_limit {
                continue;
            }
            for event in batch.select(&by_key, (&audience.span, audience.variant), 0, &self.reader)? {
                let event = batch.bytes(event, audience.variant);
                bytes += event.len();
                audience.push(event, piece_bytes);
            }
            while bytes > self.response_bytes_max
                && let Some(largest) = audiences.iter_mut().max_by_key(|audience| audience.bytes)
            {
                bytes -= largest.bytes;
                (largest.pieces, largest.bytes, largest.is_over_limit) = (Vec::new(), 0, true);
            }
        }
        Ok(())
    }

    fn send_large(&mut self, at: usize, revision: i64, audience: &Audience, header: &[u8]) {
        self.ready.remove(&(revision, at));
        let watcher = self.watcher(at);
        let (stream, id, takes_fragments) = (watcher.stream, watcher.id_field, watcher.fragment);
        let open = Stream::at(&mut self.streams, stream);
        // A watcher without events needs no room, and must not cause a second scan.
        if audience.events > 0 {
            if !open.outbox.has_room() {
                return self.wait_for_room(at, revision);
            }
            if audience.is_over_limit {
                self.oversized += 1;
                return self.cancel_as_compacted(at, revision + 1);
            }
            let mut responses = audience.pieces.chunks(if takes_fragments { 1 } else { usize::MAX });
            while let Some(pieces) = responses.next() {
                let mut response =
                    vec![header, id.as_slice(), if responses.len() == 0 { &[] } else { wire::FRAGMENT }];
                response.extend(pieces.iter().map(Vec::as_slice));
                open.outbox.push(&response);
            }
            open.touch(stream, &mut self.touched);
            self.delivered += audience.events;
            self.watcher_mut(at).active = true;
        }
        self.continue_after(at, revision);
    }
}

impl Audience {
    fn push(&mut self, event: &[u8], piece_bytes: usize) {
        match self.pieces.last_mut() {
            Some(piece) if piece.len() + event.len() < piece_bytes => piece.extend_from_slice(event),
            full => {
                if let Some(piece) = full {
                    piece.shrink_to_fit();
                }
                self.pieces.push(event.to_vec());
            }
        }
        self.bytes += event.len();
        self.events += 1;
    }
}
