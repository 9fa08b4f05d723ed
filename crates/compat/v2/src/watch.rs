//! Waits: finds the changes that concern a client, and reads their values.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use api::etcdserverpb::{RangeRequest, RangeResponse, WatchResponse};
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::{Either, select};
use futures_util::stream::{BoxStream, unfold};

use crate::error::{Error, Number, Refusal};
use crate::member::Member;
use crate::node::{Stored, now};
use crate::occurrence::{Cursor, Effect, Effects, Occurrence, occurrences};
use crate::path::{NodePath, keys};
use crate::recent_changes::{Interest, NextChange, RecentChanges};
use crate::view::{RANGE, get, revision};
use crate::wait_permission::{Permitted, WaitPermission};

/// The number of changes that a waiter keeps from one read of the history.
const FOUND_MAX: usize = 64;
/// A response up to this size is kept with its change for other waiters.
const SHARED_LINE_BYTES: usize = 8 * 1024;

/// Starts to wait for changes from an index on; 0 for the next. Returns the revision of the current state with
/// the events as lines. The lines end if the history that they need is compacted, or if the client loses its permission.
/// The status is sent by then, so the client learns the reason from its next request.
pub(crate) async fn watch<M: Member>(
    member: &M,
    recent_changes: Arc<RecentChanges>,
    permitted: Permitted,
    interest: Interest,
    from: u64,
) -> Result<(i64, BoxStream<'static, Bytes>), Error> {
    let path = &interest.path;
    let permission = WaitPermission::new(member, permitted, &interest).await?;
    let member = member.with_all_permissions();
    let current = revision(&member).await?;
    // Revision 1 is the empty store.
    let first = if from == 0 { current + 1 } else { i64::try_from(from).unwrap_or(i64::MAX).max(2) };
    if first <= current {
        // Deletions at the revision of a compaction may be missing, so the one before must still be there.
        match exists(&member, path.file(), first - 1).await {
            Err(refusal) if refusal.is_compacted() => {
                let (key, range_end) = keys();
                let oldest = oldest(member.watch(key, range_end, first - 1).await?).await;
                let cause = format!("the requested history has been cleared [{oldest}/{from}]");
                return Err(Error::new(Number::HistoryCleared, cause, current));
            }
            probed => _ = probed?,
        }
    }
    let cursor = Cursor::at(first);
    let found = VecDeque::new();
    let waiter = Waiter { member, recent_changes, interest, permission, cursor, found };
    let lines = unfold(waiter, async |mut waiter| Some((waiter.next_line().await.ok()?, waiter)));
    Ok((current, lines.boxed()))
}

async fn exists<M: Member>(member: &M, key: Bytes, revision: i64) -> Result<bool, Refusal> {
    let probe = RangeRequest { revision, keys_only: true, serializable: true, ..get(key) };
    Ok(!member.call::<_, RangeResponse>(RANGE, probe).await?.kvs.is_empty())
}

/// The first revision whose changes are complete, from a watch that is cancelled because it asked for older
/// ones.
async fn oldest(mut responses: BoxStream<'static, WatchResponse>) -> i64 {
    while let Some(response) = responses.next().await {
        if response.canceled {
            return response.compact_revision + 1;
        }
    }
    0
}

/// A client that waits.
struct Waiter<M> {
    /// Has all permissions.
    member: M,
    recent_changes: Arc<RecentChanges>,
    interest: Interest,
    permission: WaitPermission,
    /// The place after the last change that was examined.
    cursor: Cursor,
    /// Changes from the history that are not sent yet.
    found: VecDeque<Arc<Occurrence>>,
}

impl<M: Member> Waiter<M> {
    async fn next_line(&mut self) -> Result<Bytes, Refusal> {
        loop {
            // The boxes keep an idle waiter small.
            if self.permission.is_stale() {
                Box::pin(self.permission.check(&self.member, &self.interest)).await?;
            }
            if let Some(occurrence) = self.found.pop_front() {
                match Box::pin(self.line(&occurrence)).await? {
                    Some(line) => return Ok(line),
                    None => continue,
                }
            }
            match self.next_change().await? {
                NextChange::Found(occurrence) => {
                    self.cursor = occurrence.cursor.next();
                    self.found.push_back(occurrence);
                }
                NextChange::InHistory(from) => Box::pin(self.read_history(from)).await?,
            }
        }
    }

    async fn next_change(&mut self) -> Result<NextChange, Refusal> {
        // The wait goes on during a check. A new wait would need the history since the cursor, which may be compacted.
        let mut next = pin!(self.recent_changes.next(&self.interest, self.cursor));
        loop {
            if let Either::Left((next, _)) = select(next.as_mut(), pin!(self.permission.changed())).await {
                return Ok(next);
            }
            Box::pin(self.permission.check(&self.member, &self.interest)).await?;
        }
    }

    async fn read_history(&mut self, from: Cursor) -> Result<(), Refusal> {
        let (events, next) = self.member.history(from.revision).await?;
        let wanted =
            occurrences(&events).filter(|found| found.cursor >= from && self.interest.includes(found));
        self.found = wanted.take(FOUND_MAX).map(Arc::new).collect();
        self.cursor = match self.found.get(FOUND_MAX - 1) {
            Some(last) => last.cursor.next(),
            None => Cursor::at(next).max(from),
        };
        if self.found.is_empty() { Ok(()) } else { self.permission.check(&self.member, &self.interest).await }
    }

    /// The response for a change; `None` if the client is not told.
    async fn line(&self, occurrence: &Occurrence) -> Result<Option<Bytes>, Refusal> {
        let path = &occurrence.path;
        let revision = occurrence.cursor.revision;
        let mut visible = occurrence.effects;
        if *path == self.interest.path {
            visible.file = visible.file.filter(|_| self.permission.sees_file);
            visible.directory = visible.directory.filter(|_| self.permission.sees_directory);
        }
        let is_above = path.relative(&self.interest.path).is_some();
        if visible == Effects::default() || (is_above && !self.existed(revision - 1).await?) {
            return Ok(None);
        }
        let shared = Some(&occurrence.line).filter(|_| visible == occurrence.effects);
        if let Some(line) = shared.and_then(|shared| shared.get()) {
            return Ok(Some(line.clone()));
        }
        let line = loop {
            let before = match self.read(path, visible, Effect::Created, revision - 1).await {
                // As in the v3 API, an event lacks the previous value if that is compacted.
                Err(refusal) if refusal.is_compacted() => None,
                before => before?,
            };
            // The next read may wait, and the previous value must be counted meanwhile.
            let held = before.as_ref().map_or(0, Stored::response_memory);
            if !self.member.has_memory(held) {
                drop(before);
                self.member.reserve_memory(2 * held).await;
                continue;
            }
            let after = self.read(path, visible, Effect::Deleted, revision).await?;
            let bytes = before.iter().chain(&after).map(Stored::response_memory).sum();
            if self.member.has_memory(bytes) {
                break occurrence.event(visible, before.as_ref(), after, now()).line();
            }
            drop((before, after));
            self.member.reserve_memory(bytes).await;
        };
        if let Some(shared) = shared.filter(|_| line.len() <= SHARED_LINE_BYTES) {
            shared.get_or_init(|| line.clone());
        }
        Ok(Some(line))
    }

    /// Reads a node at a revision, from the changed key whose effect is not `absent`.
    async fn read(
        &self,
        path: &NodePath,
        effects: Effects,
        absent: Effect,
        revision: i64,
    ) -> Result<Option<Stored>, Refusal> {
        let (key, dir) = match effects {
            Effects { file: Some(effect), .. } if effect != absent => (path.file(), false),
            Effects { directory: Some(effect), .. } if effect != absent => (path.directory(), true),
            _ => return Ok(None),
        };
        let range = RangeRequest { revision, serializable: true, ..get(key) };
        let answer: RangeResponse = self.member.call(RANGE, range).await?;
        Ok(answer.kvs.first().map(|kv| Stored::new(path.clone(), dir, kv)))
    }

    /// Whether the awaited node existed at a revision. If the revision is compacted, it may have.
    async fn existed(&self, revision: i64) -> Result<bool, Refusal> {
        let path = &self.interest.path;
        let WaitPermission { sees_file, sees_directory, .. } = &self.permission;
        for (key, is_visible) in [(path.file(), *sees_file), (path.directory(), *sees_directory)] {
            match exists(&self.member, key, revision).await {
                Ok(true) if is_visible => return Ok(true),
                Err(refusal) if refusal.is_compacted() => return Ok(true),
                probed => _ = probed?,
            }
        }
        Ok(false)
    }
}
