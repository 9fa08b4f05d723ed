//! Compares each old key with the cluster, and writes it in a transaction of its own. So a failed run can be repeated.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use api::mvccpb::KeyValue;
use api::{LeaseId, status};
use client::{Client, Compare, Delete, Op, Pages, Put, Txn};
use futures_util::StreamExt as _;
use futures_util::stream::{self, FuturesOrdered};
use prost::bytes::Bytes;

use super::meanwhile::Meanwhile;
use super::namespace::is_transient;
use super::report::{Change, Outcome, Report};
use super::selection::Selection;
use super::source::Source;
use super::survey::Survey;
use crate::command::Session;
use crate::command::history::diff;
use crate::command::key_range::KeyRange;
use crate::failure::Result;
use crate::kubernetes::{Object, ObjectKey, encryption};

/// The number of keys that are listed at a time, without their values: from the source, and from the cluster.
const PAGE_KEYS: u16 = 256;
const LIVE_PAGE_KEYS: u32 = 10_000;
/// The number of keys in flight. Only their values are in memory.
const IN_FLIGHT: usize = 16;
/// The garbage collector remembers the UID of a deleted owner. It deletes a restored dependent of that owner if it first sees an
/// object that this dependent owns. Each resource has its own watch, so the collector gets this long to see a wave.
const PAUSE: Duration = Duration::from_secs(2);
/// The sum of the pauses, however long a chain of owners is.
const PAUSES_MAX: Duration = Duration::from_secs(20);

pub(super) struct Writer<'a> {
    pub(super) session: &'a Session,
    pub(super) client: &'a Client,
    pub(super) selection: &'a Selection,
    pub(super) source: &'a Source,
    pub(super) meanwhile: &'a Meanwhile,
    pub(super) survey: &'a Survey,
    /// Whether to write. Otherwise the outcomes are what would happen.
    pub(super) writes: bool,
    pub(super) shows_diff: bool,
}

/// What is known about a live key.
enum Listed {
    Unknown,
    Missing,
    /// The key without its value.
    Found(KeyValue),
}

impl Writer<'_> {
    /// The namespaces come last, because a prefix may have what their objects need, such as a volume.
    pub(super) async fn run(&self, report: &mut Report) -> Result {
        for range in &self.selection.ranges {
            self.restore_range(range.clone(), report).await?;
        }
        self.restore_keys(&self.survey.unordered, report).await?;
        let waves = &self.survey.order.waves;
        let pause = PAUSE.min(PAUSES_MAX / u32::try_from(waves.len().max(1)).unwrap_or(u32::MAX));
        let mut owned = Vec::new();
        for wave in waves {
            self.restore_keys(&wave.keys, report).await?;
            let created = report.take_created();
            if self.writes && wave.is_owned && !created.is_empty() {
                owned.extend(created);
                tokio::time::sleep(pause).await;
            }
        }
        self.report_collected(owned, report).await
    }

    async fn restore_keys(&self, keys: &[Bytes], report: &mut Report) -> Result {
        self.restore_all(keys.iter().map(|key| (key.clone(), Listed::Unknown)), report).await
    }

    /// Reports the new objects that are gone again. That is normal for one without dependents, such as an expired Job.
    async fn report_collected(&self, keys: Vec<Bytes>, report: &mut Report) -> Result {
        let count =
            async |key: Bytes| (key.clone(), self.session.within(self.client.get(key).count_only()).await);
        let mut counts = stream::iter(keys).map(count).buffered(IN_FLIGHT);
        while let Some((key, response)) = counts.next().await {
            if response?.count == 0 {
                let is_essential = self.survey.order.owners.contains(&key);
                report.add(Change {
                    key,
                    outcome: Outcome::Collected,
                    is_old: false,
                    is_essential,
                    kind: None,
                    diff: None,
                });
            }
        }
        Ok(())
    }

    /// Restores the old and the live keys of a range in their order, except those of the namespaces.
    async fn restore_range(&self, mut range: KeyRange, report: &mut Report) -> Result {
        let is_own = |(key, _): &(Bytes, Listed)| self.selection.in_namespace(key).is_none();
        loop {
            let mut old = VecDeque::from(self.source.keys(&range, PAGE_KEYS)?);
            let next = old.get(usize::from(PAGE_KEYS) - 1).map(|last| KeyRange::after(last));
            // etcd counts the whole range of a page under a lock, so the range ends where the old page ends.
            let end = next.clone().unwrap_or_else(|| range.end.clone());
            let listing = self.client.get(range.start).range_end(end).keys_only();
            let mut pages = listing.pages(LIVE_PAGE_KEYS).byte_budget(Pages::BYTE_BUDGET);
            while let Some(live) = self.session.next_page(&mut pages).await? {
                let count = live.kvs.last().map_or(0, |last| old.partition_point(|key| *key <= last.key));
                let mut keys: BTreeMap<_, _> = old.drain(..count).map(|key| (key, Listed::Missing)).collect();
                keys.extend(live.kvs.into_iter().map(|kv| (kv.key.clone(), Listed::Found(kv))));
                self.restore_all(keys.into_iter().filter(is_own), report).await?;
            }
            self.restore_all(old.into_iter().map(|key| (key, Listed::Missing)).filter(is_own), report)
                .await?;
            let Some(next) = next.filter(|next| *next != range.end) else { return Ok(()) };
            range.start = next;
        }
    }

    /// Reports the writes that are known to have succeeded, also after a failure.
    async fn restore_all(
        &self,
        mut keys: impl Iterator<Item = (Bytes, Listed)>,
        report: &mut Report,
    ) -> Result {
        let mut in_flight = FuturesOrdered::new();
        let mut failure = None;
        loop {
            // After a failure, only the calls in flight are awaited.
            while failure.is_none()
                && in_flight.len() < IN_FLIGHT
                && let Some((key, listed)) = keys.next()
            {
                in_flight.push_back(self.restore(key, listed));
            }
            match in_flight.next().await {
                Some(Ok(change)) => change.into_iter().for_each(|change| report.add(change)),
                Some(Err(error)) => failure = failure.or(Some(error)),
                None => return failure.map_or(Ok(()), Err),
            }
        }
    }

    /// `None` if neither the source nor the cluster has the key.
    async fn restore(&self, key: Bytes, listed: Listed) -> Result<Option<Change>> {
        let old = self.source.get(&key)?;
        let parts = self.selection.in_namespace(&key);
        let old_object = old.as_ref().map(|old| Object::read(&old.value));
        let was_listed = matches!(listed, Listed::Found(_));
        let live = match listed {
            Listed::Missing => None,
            Listed::Found(live) if old.is_none() && !self.shows_diff => Some(live),
            // Most objects of a namespace are transient, and need no call.
            Listed::Unknown
                if parts
                    .zip(old_object.as_ref())
                    .is_some_and(|(parts, old)| is_transient(parts, old.as_ref())) =>
            {
                None
            }
            Listed::Found(_) | Listed::Unknown => {
                self.session.within(self.client.get(key.clone())).await?.kvs.pop()
            }
        };
        let Some(object) = old_object.or_else(|| live.as_ref().map(|live| Object::read(&live.value))) else {
            return Ok(None);
        };
        let outcome = match self.decide(&key, old.as_ref(), live.as_ref(), object.as_ref()) {
            // A client has created the key after the command began, and has just deleted it.
            Outcome::Created if was_listed => Outcome::Conflict,
            outcome if outcome.is_write() => {
                self.write(&key, old.as_ref(), live.as_ref()).await?.unwrap_or(outcome)
            }
            outcome => outcome,
        };
        let [before, after] = [&live, &old].map(|kv| kv.as_ref().map_or(&[][..], |kv| &kv.value));
        Ok(Some(Change {
            outcome,
            is_old: old.is_some(),
            is_essential: self.selection.exact_keys.contains(&key[..]),
            kind: parts.map(|parts| object.map_or_else(|| parts.resource.to_owned(), |object| object.kind)),
            diff: (self.shows_diff && outcome.has_diff()).then(|| diff::lines(before, after)),
            key,
        }))
    }

    /// `object` is the old one, or else the live one.
    fn decide(
        &self,
        key: &[u8],
        old: Option<&KeyValue>,
        live: Option<&KeyValue>,
        object: Option<&Object>,
    ) -> Outcome {
        let parts = self.selection.in_namespace(key);
        match (old, live) {
            _ if parts.is_some_and(|parts| is_transient(parts, object)) => Outcome::Transient,
            (None, _) if self.selection.deletes_newer => Outcome::Deleted,
            (None, _) => Outcome::Newer,
            (Some(old), Some(live)) if (&old.value, old.lease) == (&live.value, live.lease) => {
                Outcome::Unchanged
            }
            _ if object.is_some_and(|object| object.is_terminating) => Outcome::Terminating,
            (Some(_), Some(live))
                if object
                    .zip(Object::read(&live.value))
                    .is_some_and(|(old, live)| self.selection.keeps(key, old, &live.uid)) =>
            {
                Outcome::Recreated
            }
            // A terminating version would make Kubernetes delete the live namespace.
            (Some(old), Some(_))
                if parts.is_some_and(ObjectKey::is_namespace) && encryption(&old.value).is_some() =>
            {
                Outcome::EncryptedNamespace
            }
            _ if self.survey.displaced.contains(key) => Outcome::AddressInUse,
            (_, Some(_)) => Outcome::Updated,
            (_, None) => Outcome::Created,
        }
    }

    /// Replaces the live key by the old one, or deletes it. Returns the obstacle, if there is one.
    async fn write(
        &self,
        key: &Bytes,
        old: Option<&KeyValue>,
        live: Option<&KeyValue>,
    ) -> Result<Option<Outcome>> {
        let Self { session, client, .. } = self;
        let lease = LeaseId::new(old.map_or(0, |old| old.lease));
        if !lease.is_none() && session.within(client.lease_time_to_live(lease, false)).await?.ttl < 0 {
            return Ok(Some(Outcome::LeaseEnded));
        }
        let mod_revision = live.map(|live| live.mod_revision);
        if self.meanwhile.has_changed(key, mod_revision) {
            return Ok(Some(Outcome::Conflict));
        }
        if !self.writes {
            return Ok(None);
        }
        let write: Op = match old {
            Some(old) => Put::new(key.clone(), old.value.clone()).lease(lease).into(),
            None => Delete::new(key.clone()).into(),
        };
        let unchanged = Compare::mod_revision(key.clone()).equal(mod_revision.unwrap_or(0));
        match session.within(client.txn(Txn::new().when([unchanged]).then([write]))).await {
            Ok(response) => Ok((!response.succeeded).then_some(Outcome::Conflict)),
            Err(error) if error.is(status::LEASE_NOT_FOUND) => Ok(Some(Outcome::LeaseEnded)),
            Err(error) if error.is(status::REQUEST_TOO_LARGE) => Ok(Some(Outcome::TooLarge)),
            Err(error) => Err(error.into()),
        }
    }
}
