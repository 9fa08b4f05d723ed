//! Delivers commits to synced watchers.

use mvcc::{Change, ChangeKind, Changes, Commit, Error as StoreError, Reader};

use crate::batch::{Batch, Body};
use crate::group::{Group, Member};
use crate::hub::Hub;
use crate::outbox::Outbox;
use crate::stream::Stream;
use crate::watcher::Variant;
use crate::{Result, wire};

/// The maximum size of the keys and values of revisions that are joined into one response.
const JOINED_BYTES_MAX: usize = 4096;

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
        self.publish_in_runs(&commit.changes, 0)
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
        self.publish_in_runs(history, JOINED_BYTES_MAX)
    }

    /// Publishes the next chunk of the revisions up to `last` from the store, for a caller that does not have their commits.
    /// Call it until the [revision](Self::revision) is `last`.
    ///
    /// Synced watchers stay synced, even if these revisions are compacted. If the [`Compaction`](mvcc::Compaction) has
    /// begun to run, this [resets](Self::reset) the hub instead.
    ///
    /// # Errors
    /// The history could not be read.
    pub fn publish_stored(&mut self, last: i64) -> Result<()> {
        // No synced watcher gets the revisions before its start, and the others read the history themselves.
        let unwanted = || self.groups.members().map(|member| member.from - 1);
        if last > self.revision && unwanted().all(|revision| revision > self.revision) {
            self.revision = unwanted().fold(last, i64::min);
        }
        let (from, revisions, bytes) =
            (self.revision + 1, self.options.history_revisions, self.options.history_bytes);
        if from <= last {
            match self.reader.stored_changes(from, revisions, bytes, bytes) {
                Ok(Some(history)) => {
                    let run = &history[..history.partition_point(|changes| changes.main <= last)];
                    self.revision = run.last().map_or(last, |changes| changes.main);
                    if !run.is_empty() {
                        self.prefetch(run);
                        self.fan_out(run, true)?;
                    }
                }
                Ok(None) => self.publish_large(from)?,
                Err(StoreError::Compacted) => self.reset(self.reader.clone()),
                Err(error) => return Err(error.into()),
            }
        }
        self.answer_delayed_progress();
        Ok(())
    }

    /// Fetches in parallel the previous values that synced watchers need for these changes. Call it before you publish a
    /// backlog of commits: otherwise each value that is not in memory waits for the disk in turn. It changes no event.
    pub fn prefetch<'a>(&self, history: impl IntoIterator<Item = &'a Changes>) {
        if !self.groups.is_empty() {
            let changes = history.into_iter().flat_map(|changes| &changes.changes);
            self.reader.prefetch(
                changes.filter_map(|change| change.previous.filter(|_| self.needs_previous(change))),
            );
        }
    }

    fn needs_previous(&self, change: &Change) -> bool {
        let needs =
            |variant: Variant| variant.wants_prev_kv() && variant.passes(change.kind == ChangeKind::Delete);
        let mut is_needed = false;
        self.groups.matching(&change.key, |group| is_needed |= self.groups.get(group).wanted().any(needs));
        is_needed
    }

    /// Delivers runs of revisions that have at most `bytes_max` together; a larger revision is a run by itself.
    fn publish_in_runs(&mut self, history: &[Changes], bytes_max: usize) -> Result<()> {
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
            }
            if !self.groups.is_empty() {
                self.fan_out(run, false)?;
            }
        }
        self.answer_delayed_progress();
        Ok(())
    }

    /// A run `is_bounded` if its size was limited together with the previous values.
    fn fan_out(&mut self, run: &[Changes], is_bounded: bool) -> Result<()> {
        let mut matches = std::mem::take(&mut self.matches);
        for (at, change) in run.iter().flat_map(|changes| &changes.changes).enumerate() {
            self.groups.matching(&change.key, |group| matches.push((group, at)));
        }
        if run.len() > 1 || run[0].changes.len() > 1 {
            matches.sort_unstable();
        }
        let mut groups = matches.chunk_by(|a, b| a.0 == b.0);
        if run.len() > 1 && !groups.all(|events| self.groups.get(events[0].0).takes_joined(run, is_bounded)) {
            run.chunks(1).try_for_each(|revision| self.fan_out(revision, is_bounded))?;
        } else if !matches.is_empty() {
            self.deliver(run, &matches)?;
        }
        matches.clear();
        self.matches = matches;
        Ok(())
    }

    /// Delivers revisions with one response per watcher. `matches` has pairs of a group and an event, sorted.
    fn deliver(&mut self, run: &[Changes], matches: &[(usize, usize)]) -> Result<()> {
        let (first, last) = (run[0].main, run[run.len() - 1].main);
        let mut batch = Batch::new(run);
        let mut header = Vec::with_capacity(57);
        wire::header(&mut header, self.options.identity, last, self.raft_term, self.leader_id);
        let mut behind = Vec::new();
        for events in matches.chunk_by(|a, b| a.0 == b.0) {
            let group = self.groups.get_mut(events[0].0);
            load_previous(&mut batch, group, events, &self.reader)?;
            let limit = self.options.fragment_bytes;
            let delivery = Delivery::new(&batch, group, events, &header, first, limit);
            for (at, members) in &mut group.streams {
                let stream = Stream::at(&mut self.streams, *at);
                let delivered = delivery.push(&*stream.outbox, members, &mut behind);
                if delivered > 0 {
                    self.delivered += delivered;
                    stream.touch(*at, &mut self.touched);
                }
            }
        }
        for watcher in behind {
            self.unsync(watcher, first);
        }
        Ok(())
    }

    /// Makes a synced watcher unsynced: it gets history from `next` on once its stream has room.
    fn unsync(&mut self, watcher: usize, next: i64) {
        self.leave_group(watcher);
        self.wait_for_room(watcher, next);
    }
}

impl Group {
    /// Whether these revisions may be one response. Previous values could make it too large for a client, and a
    /// watcher that starts within the run must get only a part of it.
    fn takes_joined(&self, run: &[Changes], is_bounded: bool) -> bool {
        let within = run[0].main + 1..=run[run.len() - 1].main;
        (is_bounded || !self.wanted().any(Variant::wants_prev_kv))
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

/// Loads the previous values that members of the group request.
fn load_previous(
    batch: &mut Batch<'_>,
    group: &Group,
    events: &[(usize, usize)],
    reader: &Reader,
) -> Result<()> {
    for variant in group.wanted().filter(|variant| variant.wants_prev_kv()) {
        for (_, event) in events {
            if variant.passes(batch.is_delete(*event)) {
                batch.load_prev(*event, reader)?;
            }
        }
    }
    Ok(())
}

/// The delivery of one response to one group.
struct Delivery<'a> {
    batch: &'a Batch<'a>,
    events: &'a [(usize, usize)],
    header: &'a [u8],
    /// The first revision of the response.
    revision: i64,
    fragment_bytes: usize,
    /// The encoded events for each variant.
    bodies: [Option<Body<'a>>; Variant::COUNT],
}

impl<'a> Delivery<'a> {
    fn new(
        batch: &'a Batch<'a>,
        group: &Group,
        events: &'a [(usize, usize)],
        header: &'a [u8],
        revision: i64,
        fragment_bytes: usize,
    ) -> Self {
        let mut bodies: [Option<Body<'_>>; Variant::COUNT] = Default::default();
        for variant in group.wanted() {
            bodies[variant.index()] = batch.body(events, variant);
        }
        Self { batch, events, header, revision, fragment_bytes, bodies }
    }

    /// Delivers to the members of one stream and adds those without room to `behind`. Returns the number of
    /// events sent.
    fn push(&self, outbox: &dyn Outbox, members: &mut [Member], behind: &mut Vec<usize>) -> u64 {
        let mut delivered = 0;
        for member in members {
            let Some(body) = &self.bodies[member.variant.index()] else { continue };
            if self.revision < member.from {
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
                delivered += body.events as u64;
            } else {
                behind.push(member.watcher);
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::etcdserverpb::WatchCreateRequest;
    use api::etcdserverpb::watch_create_request::FilterType;
    use api::{ClusterId, MemberId};
    use backend::MemBackend;
    use mvcc::Store;

    use super::*;
    use crate::{DecodingOutbox, Identity, Options};

    #[test]
    fn only_the_previous_values_that_a_watcher_gets_are_prefetched() {
        let store = Store::open(Arc::new(MemBackend::new())).unwrap();
        let identity = Identity { cluster_id: ClusterId::new(1), member_id: MemberId::new(2) };
        let mut hub = Hub::new(store.reader(), Options::new(identity));
        let stream = hub.open(Arc::new(DecodingOutbox::new(10)));
        let watches = [
            ("all", true, vec![]),
            ("deletes", true, vec![FilterType::Noput.into()]),
            ("plain", false, vec![]),
        ];
        for (key, prev_kv, filters) in watches {
            hub.create(
                stream,
                &WatchCreateRequest { key: key.into(), prev_kv, filters, ..Default::default() },
            );
        }
        let needed = |kind| {
            ["all", "deletes", "plain", "unwatched"]
                .map(|key| hub.needs_previous(&Change { key: key.into(), kind, ..Change::default() }))
        };
        assert_eq!(needed(ChangeKind::Put), [true, false, false, false]);
        assert_eq!(needed(ChangeKind::Delete), [true, true, false, false]);
    }
}
