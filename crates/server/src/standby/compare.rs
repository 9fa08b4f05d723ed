//! Compares the data of this member with that of a source.

use std::time::Duration;

use api::internal::StandbyComparison;
use api::internal::standby_command::Step;
use api::mvccpb::KeyValue;
use api::status;
use bytes::Bytes;
use changes::Source;
use mvcc::RangeOptions;
use prost::Message as _;

use super::link::SourceMember;
use super::{Standby, within};
use crate::grpc::{Failure, blocking};

/// The timeout for a hash of the whole history.
const HASH_TIMEOUT: Duration = Duration::from_secs(600);
/// The number of keys in a page.
const PAGE_KEYS: usize = 256;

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

    /// Compares the data at a revision that this member has. The inner error describes a difference.
    pub(super) async fn compare(
        &self,
        source: &Source,
        revision: i64,
    ) -> Result<Result<StandbyComparison, String>, Failure> {
        let reached = source.revision().await?;
        if reached < revision {
            return Ok(Err(format!("the source has revision {reached}, and this cluster {revision}")));
        }
        // Hashes also differ after different compactions, and after a restore that has raised the revision.
        if !self.has_same_hash(source, revision).await?
            && let Some(difference) = self.first_difference(source, revision).await?
        {
            return Ok(Err(difference));
        }
        Ok(Ok(StandbyComparison { revision, time: self.unix_seconds() }))
    }

    pub(super) fn unix_seconds(&self) -> i64 {
        self.member.clock.unix().as_secs().cast_signed()
    }

    async fn has_same_hash(&self, source: &Source, revision: i64) -> Result<bool, Failure> {
        let reader = self.member.reader.clone();
        let own =
            async { Ok::<_, Failure>(blocking(self.member.host, move || reader.hash_kv(revision)).await??) };
        match tokio::try_join!(own, within(HASH_TIMEOUT, source.client().hash_kv(revision))) {
            Ok((own, found)) => {
                Ok((own.hash, own.compact_revision.max(0)) == (found.hash, found.compact_revision.max(0)))
            }
            // The compacted revision itself can be read, but not hashed.
            Err(failure) if failure == status::COMPACTED.into() => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    /// Compares all keys. The description does not name a key, because any user may read the status.
    async fn first_difference(&self, source: &Source, revision: i64) -> Result<Option<String>, Failure> {
        let limit = i64::try_from(self.member.host.limit("compared keys", PAGE_KEYS)).unwrap_or(i64::MAX);
        let mut from = Bytes::from_static(b"\0");
        loop {
            let (reader, mut options) = (self.member.reader.clone(), RangeOptions::new(from.clone(), "\0"));
            (options.limit, options.revision) = (limit, revision);
            let page = blocking(self.member.host, move || reader.range(&options)).await??;
            let own: Result<Vec<_>, _> = page.kvs.into_iter().map(KeyValue::decode).collect();
            let own = own.map_err(|error| Failure::internal(error.to_string()))?;
            // etcd counts all keys of a range, so the range ends with the page.
            let next =
                own.last().filter(|_| page.more).map(|last| Bytes::from([&last.key[..], b"\0"].concat()));
            let end = next.clone().unwrap_or(Bytes::from_static(b"\0"));
            let read =
                source.client().get(from).range_end(end).revision(revision).limit(limit + 1).serializable();
            let found = within(self.request_timeout, read).await?.kvs;
            if let Some(at) = (0..own.len().max(found.len())).find(|at| own.get(*at) != found.get(*at)) {
                let changed = |kvs: &[KeyValue]| kvs.get(at).map_or(0, |kv| kv.mod_revision);
                let (here, there) = (changed(&own), changed(&found));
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
