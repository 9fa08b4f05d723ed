//! Recognizes the data of the old source after a promotion.
//!
//! Any cluster at the URLs of the old source may have its id, and this cluster soon compacts the revisions that it could
//! compare. So a promotion first notes a sample: the last changed keys, which an older snapshot of the source lacks,
//! and the first keys, which are there even if all history is compacted.

use api::mvccpb::KeyValue;
use api::status;
use aws_lc_rs::digest::{SHA256, digest};
use changes::Source;
use futures_util::future::try_join_all;
use mvcc::RangeOptions;
use state::standby::{KeySample, SourceNotes};

use super::Standby;
use crate::grpc::{Failure, blocking};

/// A sample has this many keys from the start of the keyspace, and one key from each of this many last revisions.
const SAMPLED_KEYS: i64 = 16;

impl Standby {
    pub(super) async fn note_sample(&self, generation: u64) -> Result<(), Failure> {
        let mut notes = SourceNotes::default();
        while notes.sample.is_none() {
            notes.sample = self.sample(self.member.reader.revision()).await?;
        }
        self.propose(generation, notes.into_step()).await?;
        Ok(())
    }

    /// A sample of this member's keys at a revision; `None` if a compaction has come first.
    pub(super) async fn sample(&self, revision: i64) -> Result<Option<KeySample>, Failure> {
        let reader = self.member.reader.clone();
        match blocking(self.member.host, move || take(&reader, revision)).await?.map_err(Failure::from) {
            Err(failure) if failure == status::COMPACTED.into() => Ok(None),
            sample => sample.map(Some),
        }
    }
}

fn take(reader: &mvcc::Reader, revision: i64) -> Result<KeySample, mvcc::Error> {
    let read = |mut options: RangeOptions| {
        options.revision = revision;
        options.limit = SAMPLED_KEYS;
        reader.range(&options)
    };
    let first = read(RangeOptions::new("\0", "\0"))?;
    let mut kvs: Vec<_> = first.key_values()?.into_iter().map(hashed).collect();
    for changed in (revision - SAMPLED_KEYS + 1).max(reader.compact_revision()).max(1)..=revision {
        let change = reader.part_of_request(mvcc::Revision::new(changed, 0), 0)?.0.changes.pop();
        if let Some(change) = change.filter(|change| kvs.iter().all(|kv| kv.key != change.key)) {
            kvs.extend(read(RangeOptions::new(change.key, ""))?.key_values()?.into_iter().map(hashed));
        }
    }
    Ok(KeySample { revision, count: first.count, kvs })
}

fn hashed(kv: KeyValue) -> KeyValue {
    KeyValue { value: digest(&SHA256, &kv.value).as_ref().to_vec().into(), ..kv }
}

/// Whether a cluster has the sampled data; `None` if its keys do not tell.
pub(super) async fn is_at(source: &Source, sample: &KeySample) -> Result<Option<bool>, Failure> {
    let read = |revision| {
        try_join_all(sample.kvs.iter().map(move |kv| async move {
            Ok::<_, Failure>(
                source.client().get(kv.key.clone()).revision(revision).await?.kvs.pop().map(hashed),
            )
        }))
    };
    match source.client().get("\0").range_end("\0").revision(sample.revision).count_only().await {
        Ok(all) => Ok(Some(
            all.count == sample.count && read(sample.revision).await?.iter().flatten().eq(&sample.kvs),
        )),
        Err(error) if error.is(status::COMPACTED) => Ok(descends(sample, &read(0).await?)),
        Err(error) => Err(error.into()),
    }
}

/// Whether later writes have turned the sampled keys into the `current` ones. That needs an unchanged key. An older
/// snapshot has such keys, too, so the key must be from the sampled revision, or nearly all keys must be left.
fn descends(sample: &KeySample, current: &[Option<KeyValue>]) -> Option<bool> {
    let mut left = 0;
    let mut unchanged = None;
    for (then, now) in sample.kvs.iter().zip(current) {
        let Some(now) = now.as_ref().filter(|now| now.create_revision <= sample.revision) else { continue };
        let is_successor = now.mod_revision > sample.revision
            && now.create_revision == then.create_revision
            && now.version > then.version;
        if now == then {
            unchanged = unchanged.max(Some(now.mod_revision));
        } else if !is_successor {
            return Some(false);
        }
        left += 1;
    }
    (unchanged? == sample.revision || 4 * left > 3 * sample.kvs.len()).then_some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compacted_cluster_is_recognized_only_by_keys_that_are_left() {
        let kv = |create_revision, mod_revision, version| {
            Some(KeyValue { create_revision, mod_revision, version, ..KeyValue::default() })
        };
        let old = || kv(2, 2, 1);
        let last = || kv(3, 9, 4);
        let sample = KeySample { revision: 9, count: 2, kvs: old().into_iter().chain(last()).collect() };
        assert_eq!(descends(&sample, &[None, last()]), Some(true));
        assert_eq!(descends(&sample, &[old(), kv(3, 20, 5)]), Some(true));
        assert_eq!(descends(&sample, &[old(), kv(3, 5, 2)]), Some(false), "an older snapshot");
        assert_eq!(descends(&sample, &[old(), kv(3, 20, 3)]), Some(false), "and a write to it");
        assert_eq!(descends(&sample, &[old(), None]), None, "an older snapshot, or a delete");
        assert_eq!(descends(&sample, &[kv(2, 20, 2), kv(3, 21, 5)]), None, "only the names are the same");
        assert_eq!(descends(&sample, &[None, None]), None);
    }
}
