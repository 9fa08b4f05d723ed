//! Sends a revision with too many changes to hold them all, such as the delete of a large prefix.
//!
//! A read takes the revision in parts, and keeps only the encoded events that some watcher wants. A watcher gets
//! them in one response, as always. If they exceed the [limit](Hub::limit_responses), the watcher is cancelled as after
//! a compaction, so that its client reads the keys again. Either way no watcher misses an event without knowing it.

use mvcc::Revision;

use crate::batch::{Batch, PreviousValues};
use crate::hub::Hub;
use crate::read::{Found, Read};
use crate::read_queue::Need;
use crate::stream::StreamId;
use crate::wire;

/// The events of one audience.
#[derive(Debug, Default)]
pub(crate) struct LargeEvents {
    /// The encoded events. Each piece fits into a fragment.
    pieces: Vec<Vec<u8>>,
    bytes: usize,
    count: usize,
    lack: Option<Lack>,
}

/// Why the events of an audience are not collected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lack {
    Memory,
    /// The audience needs the read for previous values. Either one is on the disk, for which the other audiences must not
    /// wait, or they exceed one part, and only one read at a time may hold that much.
    Values,
}

/// Reads the revision, and encodes the events of each audience.
pub(crate) fn read(read: Read) -> mvcc::Result<Found> {
    let mut all = Vec::from_iter(read.audiences.iter().map(|_| LargeEvents::default()));
    let mut next = Some(Revision::new(read.ticket.from, 0));
    while let Some(from) = next.filter(|_| read.is_wanted() && all.iter().any(|events| events.lack.is_none()))
    {
        let part;
        (part, next) = read.reader.part_of_request(from, read.limits.part_bytes)?;
        collect(&read, &mut Batch::new(&[part]), &mut all)?;
    }
    Ok(Found::Large(read.audiences.into_iter().zip(all).collect()))
}

/// Adds the events of one part. Beyond the limit, the audience with the most bytes loses its events.
fn collect(read: &Read, batch: &mut Batch<'_>, all: &mut [LargeEvents]) -> mvcc::Result<()> {
    let by_key = batch.by_key();
    let mut values = PreviousValues::new();
    if read.ticket.need.is_cold {
        let audiences = read.audiences.iter().zip(&*all).filter(|(_, events)| events.lack.is_none());
        values = read.previous_values(batch, &by_key, audiences.map(|(audience, _)| audience))?;
    }
    // The events of a compacted revision have no previous values, and their watchers never stay in that queue.
    let leaves_many_values = !read.ticket.need.is_cold && read.ticket.from > read.reader.compact_revision();
    let piece_bytes = read.limits.fragment_bytes.saturating_sub(wire::FRAGMENT_HEAD_BYTES_MAX);
    let mut bytes: usize = all.iter().map(|events| events.bytes).sum();
    for (at, audience) in read.audiences.iter().enumerate() {
        if all[at].lack.is_some() {
            continue;
        }
        for event in batch.select(&by_key, (&audience.span, audience.variant), 0) {
            let is_many = leaves_many_values && all[at].bytes > read.limits.part_bytes;
            if audience.variant.wants_prev_kv()
                && (is_many || !batch.load_prev(event, (&read.reader, &values)))
            {
                bytes -= all[at].give_up(Lack::Values);
                break;
            }
            let event = batch.bytes(event, audience.variant);
            bytes += event.len();
            all[at].push(event, piece_bytes);
        }
        while bytes > read.limits.response_bytes
            && let Some(largest) = all.iter_mut().max_by_key(|events| events.bytes)
        {
            bytes -= largest.give_up(Lack::Memory);
        }
    }
    Ok(())
}

impl LargeEvents {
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
        self.count += 1;
    }

    /// Drops the events, and returns their size.
    fn give_up(&mut self, lack: Lack) -> usize {
        std::mem::replace(self, Self { lack: Some(lack), ..Self::default() }).bytes
    }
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

    /// Sends a watcher its events of a large revision, and sets its next state.
    pub(crate) fn send_large(&mut self, at: usize, revision: i64, events: &LargeEvents) {
        let watcher = self.watcher(at);
        let open = self.stream(StreamId(watcher.stream)).expect("a watcher's stream is open");
        match events.lack {
            // A watcher without events needs no room, and must not cause a second scan.
            None if events.count == 0 => self.continue_after(at, revision, Need::HISTORY),
            _ if open.holds(revision) => self.hold_back(at, revision),
            _ if !open.outbox.has_room() => self.wait_for_room(at, revision),
            Some(Lack::Values) => self.make_ready(at, revision, Need::VALUES.large()),
            Some(Lack::Memory) => {
                self.oversized += 1;
                self.cancel_as_compacted(at, revision + 1);
            }
            None => {
                let header = self.history_header(at, revision);
                let mut responses = events.pieces.chunks(if watcher.fragment { 1 } else { usize::MAX });
                while let Some(pieces) = responses.next() {
                    let fragment = if responses.len() == 0 { &[] } else { wire::FRAGMENT };
                    let mut response = vec![&header[..], watcher.id_field.as_slice(), fragment];
                    response.extend(pieces.iter().map(Vec::as_slice));
                    open.outbox.push(&response);
                }
                self.count_sent(at, events.count);
                self.continue_after(at, revision, Need::HISTORY);
            }
        }
    }
}
