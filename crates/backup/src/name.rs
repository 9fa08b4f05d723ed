//! The names of objects, which are the only index of a backup.

use std::fmt;

use crate::Point;
use crate::keys::random;

/// Identifies a chain. It is displayed as its number, which is what users type.
///
/// The first four digits of the number are the *lineage*, and the others are random. The chains of one cluster and one
/// lineage are parts of one history. A source that was restored, wiped or replaced gets the next free lineage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct ChainId {
    /// The cluster id of the source.
    pub cluster: u64,
    number: u64,
}

impl ChainId {
    pub(crate) fn random(cluster: u64) -> Self {
        Self { cluster, number: u64::from_be_bytes(random()) >> 16 }
    }

    pub(crate) fn in_lineage(cluster: u64, lineage: u16) -> Self {
        Self { cluster, number: u64::from(lineage) << 32 | u64::from(u32::from_be_bytes(random())) }
    }

    pub(crate) const fn lineage(self) -> u16 {
        (self.number >> 32 & 0xffff) as u16
    }

    pub(crate) const fn has_lineage_of(self, other: Self) -> bool {
        self.cluster == other.cluster && self.lineage() == other.lineage()
    }

    /// Reads exactly what [`directory`](Self::directory) writes.
    pub(crate) fn parse(directory: &str) -> Option<Self> {
        let (cluster, number) = directory.split_once('-')?;
        let hex = |text| u64::from_str_radix(text, 16).ok();
        Some(Self { cluster: hex(cluster)?, number: hex(number)? }).filter(|id| id.directory() == directory)
    }

    /// The directory of the chain's objects.
    pub(crate) fn directory(self) -> String {
        format!("{:016x}-{self}", self.cluster)
    }
}

impl fmt::Display for ChainId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:012x}", self.number)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Snapshot,
    Segment,
}

/// The name of an object. Within a chain, names sort in the order in which objects are applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    pub(crate) chain: ChainId,
    /// The revision before a segment, or the revision of a snapshot.
    pub(crate) start: i64,
    /// The last observation before a segment, or the time at which a snapshot was requested.
    pub(crate) since: i64,
    /// The last revision in the object; `start` if a segment has none.
    pub(crate) last: i64,
    /// The last observation in a segment, or `since` if it has none. For a snapshot, when its first byte arrived.
    pub(crate) until: i64,
    pub(crate) kind: Kind,
}

impl Name {
    /// Reads exactly what `Display` writes.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (rest, kind) = match text.rsplit_once('.')? {
            (rest, "snapshot") => (rest, Kind::Snapshot),
            (rest, _) => (rest, Kind::Segment),
        };
        let [cluster, number, start, last, since, until] = rest.split(['-', '/']).collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let hex = |text| u64::from_str_radix(text, 16).ok();
        let chain = ChainId { cluster: hex(cluster)?, number: hex(number)? };
        let [start, last, since, until] = [start, last, since, until].map(|text| text.parse::<i64>().ok());
        let name = Self { chain, start: start?, since: since?, last: last?, until: until?, kind };
        let is_ordered = name.since <= name.until && name.start <= name.last;
        (is_ordered && (kind == Kind::Segment || name.start == name.last) && name.to_string() == text)
            .then_some(name)
    }

    /// The point at the end of the object.
    pub(crate) const fn end(&self) -> Point {
        Point { chain: self.chain, revision: self.last, time: self.until }
    }

    /// Whether this segment may have records that a snapshot of its chain lacks.
    pub(crate) const fn goes_beyond(&self, snapshot: &Self) -> bool {
        self.last > snapshot.last || self.until > snapshot.since
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { chain, start, since, last, until, kind } = self;
        let extension = if *kind == Kind::Snapshot { "snapshot" } else { "changes" };
        write!(f, "{}/{start:012}-{last:012}-{since:013}-{until:013}.{extension}", chain.directory())
    }
}

/// An object in a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Object {
    pub(crate) name: Name,
    pub(crate) bytes: u64,
}
