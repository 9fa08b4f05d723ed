//! Where a stream stands.

use api::mvccpb::KeyValue;
use api::mvccpb::event::EventType;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{Record, Revision};

/// The number of revisions that a follower compares when it resumes. The last one alone would not do: a restored
/// source may repeat a periodic write at the same revision.
const COMPARED_MAX: usize = 128;

/// The last revision and time of a stream, and digests that identify its history.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[non_exhaustive]
pub struct Position {
    /// The cluster id of the source.
    #[prost(uint64, tag = "1")]
    pub cluster: u64,
    /// The last revision.
    #[prost(int64, tag = "2")]
    pub revision: i64,
    /// The time of the last observation, in milliseconds since 1970.
    #[prost(int64, tag = "3")]
    pub time: i64,
    /// A digest of each of the last revisions; the last digest belongs to `revision`.
    #[prost(fixed64, repeated, tag = "4")]
    pub(crate) digests: Vec<u64>,
}

impl Position {
    /// A position whose history is unknown.
    #[must_use]
    pub const fn new(cluster: u64, revision: i64, time: i64) -> Self {
        Self { cluster, revision, time, digests: Vec::new() }
    }

    /// Moves behind the next record. Returns `false`, and stays, if the record is not the next one.
    #[must_use]
    pub fn advance(&mut self, record: &Record) -> bool {
        match record {
            Record::Revision(next) if Some(next.revision) == self.revision.checked_add(1) => {
                self.revision = next.revision;
                self.digests.push(digest(next));
            }
            Record::Observation(next) if next.time > self.time => self.time = next.time,
            _ => return false,
        }
        true
    }

    /// Drops the digests that a follower would not compare. Without this call a position grows with each revision.
    pub fn forget_old(&mut self) {
        self.digests.drain(..self.digests.len().saturating_sub(COMPARED_MAX));
    }

    /// Whether this history is known to have other events in that revision.
    #[must_use]
    pub fn contradicts(&self, revision: &Revision) -> bool {
        self.digest(revision.revision).is_some_and(|known| known != digest(revision))
    }

    /// The first revision in which two histories are known to differ.
    #[must_use]
    pub fn first_difference(&self, other: &Self) -> Option<i64> {
        let mut common = self.first_known().max(other.first_known())..=self.revision.min(other.revision);
        common.find(|revision| self.digest(*revision) != other.digest(*revision))
    }

    /// The first revision with a digest; the next revision if there is none.
    pub(crate) fn first_known(&self) -> i64 {
        self.revision.saturating_sub(i64::try_from(self.digests.len()).unwrap_or(i64::MAX)).saturating_add(1)
    }

    fn digest(&self, revision: i64) -> Option<u64> {
        let index = usize::try_from(revision.checked_sub(self.first_known())?).ok()?;
        self.digests.get(index).copied()
    }
}

fn digest(revision: &Revision) -> u64 {
    let changes = revision.events.iter().filter_map(|event| Some((event.r#type(), event.kv.as_ref()?)));
    changes.fold(0, |digest, (kind, kv)| add_to_digest(digest, kind, kv))
}

/// Adds one change to the digest of its revision, which starts as 0. A tombstone in a snapshot has only the key.
pub(crate) fn add_to_digest(digest: u64, kind: EventType, kv: &KeyValue) -> u64 {
    let digest = xxh3_64_with_seed(&kv.key, digest);
    if kind == EventType::Delete {
        return digest;
    }
    let numbers = [kv.create_revision, kv.version, kv.lease].map(i64::to_be_bytes);
    xxh3_64_with_seed(&kv.value, xxh3_64_with_seed(numbers.as_flattened(), digest))
}

#[cfg(test)]
mod tests {
    use api::mvccpb::Event;

    use super::*;
    use crate::Observation;

    fn put(revision: i64, value: &'static str) -> Revision {
        let kv = KeyValue { key: "k".into(), value: value.into(), ..KeyValue::default() };
        Revision::new(revision, vec![Event { kv: Some(kv), ..Event::default() }])
    }

    fn after(start: i64, values: &[&'static str]) -> Position {
        let mut position = Position::new(1, start, 0);
        for (revision, value) in (start + 1..).zip(values) {
            assert!(position.advance(&Record::Revision(put(revision, value))));
        }
        position
    }

    #[test]
    fn a_position_advances_only_by_the_next_revision_or_a_later_time() {
        let mut position = after(1, &["a"]);
        let at = |time| Record::Observation(Observation::at(time).into());
        for record in [Record::Revision(put(2, "a")), Record::Revision(put(4, "a")), at(0)] {
            assert!(!position.advance(&record));
        }
        assert_eq!(position, after(1, &["a"]));
        assert!(position.advance(&at(1)));
    }

    #[test]
    fn histories_differ_only_in_revisions_that_both_know() {
        let position = after(1, &["a", "b", "c"]);
        assert_eq!(position.first_difference(&after(2, &["b", "c", "d"])), None);
        assert_eq!(position.first_difference(&after(4, &["x"])), None);
        assert_eq!(position.first_difference(&after(1, &["a", "x", "c"])), Some(3));
        let contradicted = |revision| position.contradicts(&put(revision, "b"));
        assert_eq!([1, 2, 3, 4, 5].map(contradicted), [false, true, false, true, false]);
    }

    #[test]
    fn the_last_digests_are_kept() {
        let mut position = after(1, &["a"; 300]);
        position.forget_old();
        assert_eq!((position.first_known(), position.revision), (174, 301));
        assert!(position.contradicts(&put(174, "b")) && !position.contradicts(&put(173, "b")));
    }
}
