//! Compares the data of this member with a source's data.
//!
//! etcd applies no write while it computes `HashKV`, so the comparison reads the keys in small pages instead. Each page has
//! the current revision of this member, so that compactions cannot keep a long comparison from ending.

use api::internal::StandbyComparison;
use api::internal::standby_command::Step;
use api::mvccpb::KeyValue;
use api::status;
use bytes::Bytes;
use changes::Source;
use mvcc::RangeOptions;
use prost::Message as _;
use tokio::time::Instant;

use super::link::SourceMember;
use super::{Standby, within};
use crate::grpc::{Failure, blocking};

/// The limits of a page. A single key may be larger.
const PAGE_KEYS: usize = 1000;
const PAGE_BYTES: u64 = 1 << 20;
/// The limit while the source serves clients. With more keys, etcd's puts wait longer than for its garbage collector.
const PACED_PAGE_KEYS: usize = 250;

impl Standby {
    /// Compares the data, and records the result. A difference stops the standby.
    pub(super) async fn verify(&self, member: &SourceMember) -> Result<(), Failure> {
        let revision = self.member.reader.revision();
        match self.compare(&member.source, revision).await? {
            Ok(comparison) => self.propose(member.generation, Step::Compared(comparison)).await.map(drop)?,
            Err(difference) => {
                self.propose(member.generation, Step::Stop(difference.clone())).await?;
                return Err(Failure::precondition(format!("etcd-rs: {difference}")));
            }
        }
        Ok(())
    }

    /// Compares the data from a revision on that this member has. The inner error describes a difference.
    pub(super) async fn compare(
        &self,
        source: &Source,
        revision: i64,
    ) -> Result<Result<StandbyComparison, String>, Failure> {
        let reached = source.revision().await?;
        if reached < revision {
            return Ok(Err(format!("the source has revision {reached}, and this cluster {revision}")));
        }
        if let Some(difference) = self.first_difference(source).await? {
            return Ok(Err(difference));
        }
        Ok(Ok(StandbyComparison { revision, time: self.unix_seconds() }))
    }

    pub(super) fn unix_seconds(&self) -> i64 {
        self.member.clock.unix().as_secs().cast_signed()
    }

    /// Whether this member soon gets a later revision.
    async fn passes(&self, revision: i64) -> bool {
        self.member.standby.is_active()
            && within(self.request_timeout, self.reach(revision + 1)).await.is_ok()
    }

    /// Compares all keys. The description does not name a key, because any user may read the status.
    async fn first_difference(&self, source: &Source) -> Result<Option<String>, Failure> {
        let keys = if self.member.standby.is_active() { PACED_PAGE_KEYS } else { PAGE_KEYS };
        let limit = i64::try_from(self.member.host.limit("compared keys", keys)).unwrap_or(i64::MAX);
        let mut from = Bytes::from_static(b"\0");
        let mut resume = Instant::now();
        loop {
            let reader = self.member.reader.clone();
            let mut options = RangeOptions::new(from.clone(), "\0");
            options.limit = limit;
            let page = blocking(self.member.host, move || {
                while options.limit > 1 && reader.weigh(&options) > PAGE_BYTES {
                    options.limit /= 2;
                }
                reader.range(&options)
            });
            let page = page.await??;
            let revision = page.revision;
            let own: Result<Vec<_>, _> = page.kvs.into_iter().map(KeyValue::decode).collect();
            let own = own.map_err(|error| Failure::internal(error.to_string()))?;
            // etcd counts all keys of a range, so the range ends with the page.
            let next =
                own.last().filter(|_| page.more).map(|last| Bytes::from([&last.key[..], b"\0"].concat()));
            let end = next.clone().unwrap_or(Bytes::from_static(b"\0"));
            let read = source
                .client()
                .get(from.clone())
                .range_end(end)
                .revision(revision)
                .limit(limit + 1)
                .serializable();
            pause_until(resume).await;
            let began = Instant::now();
            let found = within(self.request_timeout, read).await;
            // A busy source responds later, and so gets longer pauses. The clients of a fenced cluster cannot wait.
            if self.member.standby.is_active() {
                resume = began + 2 * began.elapsed();
            }
            let found = match found {
                Ok(found) => found.kvs,
                Err(failure) => {
                    pause_until(resume).await;
                    let lags = failure == status::FUTURE_REV.into() && source.revision().await? >= revision;
                    if lags || failure == status::COMPACTED.into() && self.passes(revision).await {
                        continue;
                    }
                    return Err(failure);
                }
            };
            if let Some(at) = (0..own.len().max(found.len())).find(|at| own.get(*at) != found.get(*at)) {
                let changed = |kvs: &[KeyValue]| kvs.get(at).map_or(0, |kv| kv.mod_revision);
                let here = changed(&own);
                let there = changed(&found);
                return Ok(Some(format!(
                    "the keys differ at revision {revision}: the first such key is from revision {here} here, and \
                     from revision {there} at the source"
                )));
            }
            let Some(next) = next else { return Ok(None) };
            from = next;
        }
    }
}

/// A timer in the past may still wait for the next millisecond.
async fn pause_until(end: Instant) {
    if end > Instant::now() {
        tokio::time::sleep_until(end).await;
    }
}
