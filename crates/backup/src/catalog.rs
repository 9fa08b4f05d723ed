//! What the names of the objects say: chains, their gaps, and which objects lead to a point.

use std::collections::BTreeMap;
use std::fmt;

use crate::listed::Listed;
use crate::name::{ChainId, Kind, Name, Object};
use crate::{Error, Result, times};

/// The number of segments for each entry of [`Chain::reach`].
const BLOCK_SEGMENTS: usize = 64;

/// A state that a backup has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Point {
    /// The chain.
    pub chain: ChainId,
    /// The revision.
    pub revision: i64,
    /// The last time record up to this point, in milliseconds since 1970.
    pub time: i64,
}

impl Point {
    /// The higher revision with the higher time.
    pub(crate) fn max(self, other: Self) -> Self {
        Self { revision: self.revision.max(other.revision), time: self.time.max(other.time), ..self }
    }

    pub(crate) const fn reaches(self, other: Self) -> bool {
        self.revision >= other.revision && self.time >= other.time
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} ({}) of chain {}", self.revision, times::format(self.time), self.chain)
    }
}

/// The point to restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target {
    /// Everything that is saved.
    #[default]
    Latest,
    /// The last time record at or before this time, in milliseconds since 1970.
    Time(i64),
    /// This revision.
    Revision(i64),
}

/// A stretch of a chain in which every point can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Range {
    /// The first point, which is a snapshot.
    pub from: Point,
    /// The last point.
    pub to: Point,
    /// The number of snapshots.
    pub snapshots: usize,
    /// The size of the objects.
    pub bytes: u64,
}

/// The listing of a backup.
#[derive(Debug)]
pub struct Catalog {
    /// The chains, by the time of their end.
    pub(crate) chains: Vec<Chain>,
    strays: Vec<String>,
}

/// The objects of one chain, each kind in the order of the names. There is at least one.
#[derive(Debug)]
pub(crate) struct Chain {
    pub(crate) id: ChainId,
    pub(crate) snapshots: Vec<Object>,
    pub(crate) segments: Vec<Object>,
    /// When the last object was written, by the clock of the store. A copy of the backup has other times.
    pub(crate) written: i64,
    /// When the first object was written, by the same clock.
    pub(crate) first_written: i64,
    /// The highest revision and time up to the end of each block of segments. A route finds its start with them.
    reach: Vec<(i64, i64)>,
}

/// Sorts a listing into chains.
#[derive(Debug, Default)]
pub(crate) struct CatalogBuilder {
    chains: BTreeMap<ChainId, Chain>,
    strays: Vec<String>,
}

impl CatalogBuilder {
    pub(crate) fn add(&mut self, listed: Listed) {
        match listed {
            Listed::Object { object, written, .. } => _ = self.add_object(object, written),
            Listed::Stray(name) => self.strays.push(name),
        }
    }

    /// Keeps only the first segment of a chain, and the last ones by revision and by time.
    pub(crate) fn add_to_outline(&mut self, listed: Listed) {
        let Listed::Object { object, written, .. } = listed else { return };
        let segments = &mut self.add_object(object, written).segments;
        if segments.len() > BLOCK_SEGMENTS {
            let all = || segments.iter().copied();
            let ends = [
                all().min(),
                all().max_by_key(|object| object.name.last),
                all().max_by_key(|object| object.name.until),
            ];
            segments.retain(|segment| ends.contains(&Some(*segment)));
        }
    }

    fn add_object(&mut self, object: Object, written: i64) -> &mut Chain {
        let id = object.name.chain;
        let empty = || Chain {
            id,
            snapshots: Vec::new(),
            segments: Vec::new(),
            written,
            first_written: written,
            reach: Vec::new(),
        };
        let chain = self.chains.entry(id).or_insert_with(empty);
        chain.first_written = chain.first_written.min(written);
        chain.written = chain.written.max(written);
        if object.name.kind == Kind::Snapshot { &mut chain.snapshots } else { &mut chain.segments }
            .push(object);
        chain
    }

    pub(crate) fn finish(mut self) -> Catalog {
        let mut chains: Vec<Chain> = self.chains.into_values().collect();
        for chain in &mut chains {
            chain.snapshots.sort_unstable();
            chain.segments.sort_unstable();
            let mut reach = (0, 0);
            for block in chain.segments.chunks(BLOCK_SEGMENTS) {
                reach = block.iter().fold(reach, |(last, until), object| {
                    (object.name.last.max(last), object.name.until.max(until))
                });
                chain.reach.push(reach);
            }
        }
        chains.sort_by_cached_key(Chain::last_time);
        self.strays.sort_unstable();
        Catalog { chains, strays: self.strays }
    }
}

/// A snapshot and the segments that follow it without a gap.
#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) snapshot: Object,
    pub(crate) segments: Vec<Object>,
    pub(crate) end: Point,
    /// The first segment behind a gap.
    stranded: Option<Name>,
}

impl Route {
    /// The error for points beyond the end, if the chain goes on behind a gap.
    pub(crate) fn gap(&self) -> Option<Error> {
        let next = self.stranded?;
        let end = self.end;
        let what = match next.start > end.revision {
            true => format!("the revisions {} to {}", end.revision + 1, next.start),
            false => format!("the records from {} to {}", times::format(end.time), times::format(next.since)),
        };
        let problem = format!("the object before {next} is missing, and with it {what}");
        Some(Error::Broken { problem, restorable: Some(end) })
    }
}

impl Chain {
    pub(crate) fn names(&self) -> impl Iterator<Item = &Name> {
        self.snapshots.iter().chain(&self.segments).map(|object| &object.name)
    }

    pub(crate) fn first_time(&self) -> i64 {
        self.names().map(|name| name.until).min().unwrap_or_default()
    }

    pub(crate) fn last_time(&self) -> i64 {
        self.end().time
    }

    /// The highest revision and the highest time.
    pub(crate) fn end(&self) -> Point {
        let (revision, time) = self.reach.last().copied().unwrap_or_default();
        self.snapshots
            .iter()
            .fold(Point { chain: self.id, revision, time }, |end, snapshot| end.max(snapshot.name.end()))
    }

    /// A chain begins with its first snapshot, unless that is missing.
    pub(crate) fn begin_time(&self) -> i64 {
        match (self.orphan(), self.snapshots.first()) {
            (None, Some(snapshot)) => snapshot.name.until,
            _ => self.first_time(),
        }
    }

    pub(crate) fn last_segment(&self) -> Option<&Object> {
        self.segments.iter().max_by_key(|segment| segment.name.until)
    }

    pub(crate) fn has_revision(&self, revision: i64) -> bool {
        (self.first_revision()..=self.end().revision).contains(&revision)
    }

    pub(crate) fn first_revision(&self) -> i64 {
        let firsts = self.snapshots.first().into_iter().chain(self.orphan());
        firsts.map(|object| object.name.start).min().unwrap_or_default()
    }

    /// Follows the segments from a snapshot. Two writers may have saved the same revisions, so segments may overlap.
    pub(crate) fn route(&self, snapshot: &Object) -> Route {
        self.leg(snapshot, None)
    }

    /// The route from a snapshot, up to the next one. A gap that lies behind the next snapshot belongs to a later leg.
    fn leg(&self, snapshot: &Object, next: Option<Name>) -> Route {
        let base = snapshot.name;
        let blocks = self.reach.partition_point(|(last, until)| *last <= base.last && *until <= base.since);
        let later = self
            .segments
            .iter()
            .skip(blocks * BLOCK_SEGMENTS)
            .filter(|segment| segment.name.goes_beyond(&base));
        let mut end = base.end();
        let mut segments = Vec::new();
        let mut skipped = Vec::new();
        for segment in later {
            let name = segment.name;
            if next.is_some_and(|next| {
                end.reaches(next.end()) && (name.start, name.since) > (next.last, next.since)
            }) {
                break;
            }
            if name.start <= end.revision && name.since <= end.time {
                end = end.max(name.end());
                if next.is_none_or(|next| name.start < next.last || !name.goes_beyond(&next)) {
                    segments.push(*segment);
                }
            } else {
                skipped.push(name);
                if name.start > end.revision {
                    break;
                }
            }
        }
        let (end, stranded) = match next.filter(|next| end.reaches(next.end())) {
            Some(next) => (next.end(), None),
            None => (end, skipped.into_iter().find(|name| !end.reaches(name.end()))),
        };
        Route { snapshot: *snapshot, segments, end, stranded }
    }

    /// The route on which a target lies. It may end before the target.
    pub(crate) fn route_to(&self, target: Target) -> Result<Route> {
        let snapshot = self.snapshots.iter().rfind(|snapshot| match target {
            Target::Latest => true,
            Target::Time(time) => snapshot.name.until <= time,
            Target::Revision(revision) => snapshot.name.last <= revision,
        });
        let lacking = || Error::broken(format!("chain {} has no snapshot before this point", self.id));
        Ok(self.route(snapshot.ok_or_else(|| self.missing_snapshot().unwrap_or_else(lacking))?))
    }

    /// The first segment, if it belongs to a snapshot that is missing.
    fn orphan(&self) -> Option<&Object> {
        let is_orphan = |segment: &&Object| {
            self.snapshots.first().is_none_or(|first| !segment.name.goes_beyond(&first.name))
        };
        self.segments.first().filter(is_orphan)
    }

    pub(crate) fn missing_snapshot(&self) -> Option<Error> {
        self.orphan().map(|segment| Error::broken(format!("the snapshot before {} is missing", segment.name)))
    }

    /// The leg from each snapshot.
    pub(crate) fn legs(&self) -> impl Iterator<Item = Route> + Send {
        let next = |index: usize| self.snapshots.get(index + 1).map(|next| next.name);
        (0..self.snapshots.len()).map(move |index| self.leg(&self.snapshots[index], next(index)))
    }

    fn ranges(&self) -> Vec<Range> {
        let mut ranges: Vec<Range> = Vec::new();
        let mut counted: Option<Name> = None;
        for leg in self.legs() {
            let from = leg.snapshot.name.end();
            let new = leg.segments.iter().filter(|segment| Some(segment.name) > counted);
            let bytes = leg.snapshot.bytes + new.map(|segment| segment.bytes).sum::<u64>();
            counted = counted.max(leg.segments.last().map(|segment| segment.name));
            match ranges.last_mut() {
                Some(range) if range.to == from => {
                    *range = Range {
                        to: leg.end,
                        snapshots: range.snapshots + 1,
                        bytes: range.bytes + bytes,
                        ..*range
                    };
                }
                _ => ranges.push(Range { from, to: leg.end, snapshots: 1, bytes }),
            }
        }
        ranges
    }
}

impl Catalog {
    /// The catalog of these names and sizes.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn new(listing: Vec<(String, u64)>) -> Self {
        let mut builder = CatalogBuilder::default();
        let listed = |(name, bytes)| Listed::new(name, bytes, 0, crate::listed::Stamp::default());
        listing.into_iter().filter_map(listed).for_each(|listed| builder.add(listed));
        builder.finish()
    }

    /// What can be restored if no object is damaged, by the time of the first point.
    #[must_use]
    pub fn ranges(&self) -> Vec<Range> {
        let mut ranges: Vec<Range> = self.chains.iter().flat_map(Chain::ranges).collect();
        ranges.sort_by_key(|range| range.from.time);
        ranges
    }

    /// The objects that are missing, each as an [`Error::Broken`].
    #[must_use]
    pub fn problems(&self) -> Vec<Error> {
        let of_chain = |chain: &Chain| {
            let gaps: Vec<_> = chain.legs().filter_map(|leg| leg.gap()).collect();
            chain.missing_snapshot().into_iter().chain(gaps)
        };
        self.chains.iter().flat_map(of_chain).collect()
    }

    /// The objects whose names do not belong to a backup. They are never read or deleted.
    #[must_use]
    pub fn strays(&self) -> &[String] {
        &self.strays
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = &Object> {
        self.chains.iter().flat_map(|chain| chain.snapshots.iter().chain(&chain.segments))
    }

    /// Keeps only the chain that a user has named.
    pub(crate) fn select(&mut self, wanted: &str) -> Result<()> {
        let is_wanted =
            |id: ChainId| [id.to_string(), id.directory()].contains(&wanted.trim().to_lowercase());
        self.chains.retain(|chain| is_wanted(chain.id));
        self.strays.clear();
        match self.chains.is_empty() {
            true => Err(Error::Invalid(format!(
                "the backup has no chain {wanted:?}; `backup list` shows the chains"
            ))),
            false => Ok(()),
        }
    }
}
