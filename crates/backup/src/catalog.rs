//! What the names of the objects say: chains, their gaps, and which objects lead to a point.

use std::collections::BTreeMap;
use std::fmt;

use crate::name::{ChainId, Kind, Name, Object};
use crate::{Error, Result, times};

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
        let (next, end) = (self.stranded?, self.end);
        let what = match next.start > end.revision {
            true => format!("the revisions {} to {}", end.revision + 1, next.start),
            false => format!("the records from {} to {}", times::format(end.time), times::format(next.since)),
        };
        let problem = format!("the object before {next} is missing, and with it {what}");
        Some(Error::Broken { problem, restorable: Some(end) })
    }
}

impl Chain {
    fn names(&self) -> impl Iterator<Item = &Name> {
        self.snapshots.iter().chain(&self.segments).map(|object| &object.name)
    }

    pub(crate) fn first_time(&self) -> i64 {
        self.names().map(|name| name.until).min().unwrap_or_default()
    }

    pub(crate) fn last_time(&self) -> i64 {
        self.names().map(|name| name.until).max().unwrap_or_default()
    }

    fn has_revision(&self, revision: i64) -> bool {
        let first =
            self.snapshots.first().into_iter().chain(self.orphan()).map(|object| object.name.start).min();
        first.is_some_and(|first| first <= revision) && self.names().any(|name| revision <= name.last)
    }

    /// Follows the segments from a snapshot. Two writers may have saved the same revisions, so segments may overlap.
    pub(crate) fn route(&self, snapshot: &Object) -> Route {
        let (mut end, mut segments, mut skipped) = (snapshot.name.end(), Vec::new(), Vec::new());
        for segment in self.segments.iter().filter(|segment| segment.name.goes_beyond(&snapshot.name)) {
            let name = segment.name;
            if name.start <= end.revision && name.since <= end.time {
                (end.revision, end.time) = (end.revision.max(name.last), end.time.max(name.until));
                segments.push(*segment);
            } else {
                skipped.push(name);
            }
        }
        let stranded = skipped.into_iter().find(|name| name.last > end.revision || name.until > end.time);
        Route { snapshot: *snapshot, segments, end, stranded }
    }

    /// Whether the chain's end can be restored.
    pub(crate) fn is_whole_at_end(&self) -> bool {
        self.snapshots.last().is_some_and(|snapshot| self.route(snapshot).stranded.is_none())
    }

    /// The first segment, if it belongs to a snapshot that is missing.
    fn orphan(&self) -> Option<&Object> {
        let is_orphan =
            |segment: &&Object| self.snapshots.first().is_none_or(|it| !segment.name.goes_beyond(&it.name));
        self.segments.first().filter(is_orphan)
    }

    pub(crate) fn missing_snapshot(&self) -> Option<Error> {
        self.orphan().map(|segment| Error::broken(format!("the snapshot before {} is missing", segment.name)))
    }

    /// The route from each snapshot. A gap that lies behind the next snapshot belongs to a later route.
    pub(crate) fn legs(&self) -> Vec<Route> {
        let legs = self.snapshots.iter().enumerate().map(|(index, snapshot)| {
            let mut route = self.route(snapshot);
            if let Some(next) = self.snapshots.get(index + 1).map(|next| next.name) {
                route
                    .segments
                    .retain(|segment| segment.name.start < next.last || !segment.name.goes_beyond(&next));
                if route.end.revision >= next.last && route.end.time >= next.until {
                    (route.end, route.stranded) = (next.end(), None);
                }
            }
            route
        });
        legs.collect()
    }

    fn ranges(&self) -> Vec<Range> {
        let (mut ranges, mut counted): (Vec<Range>, Option<Name>) = (Vec::new(), None);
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
    /// Sorts the names and sizes of a listing into chains.
    pub(crate) fn new(listing: Vec<(String, u64)>) -> Self {
        let (mut objects, mut strays) = (Vec::new(), Vec::new());
        for (text, bytes) in listing {
            match Name::parse(&text) {
                Some(name) => objects.push(Object { name, bytes }),
                None => strays.push(text),
            }
        }
        objects.sort_unstable();
        strays.sort_unstable();
        let mut chains = BTreeMap::new();
        for object in objects {
            let id = object.name.chain;
            let chain =
                chains.entry(id).or_insert_with(|| Chain { id, snapshots: Vec::new(), segments: Vec::new() });
            if object.name.kind == Kind::Snapshot { &mut chain.snapshots } else { &mut chain.segments }
                .push(object);
        }
        let mut chains: Vec<Chain> = chains.into_values().collect();
        chains.sort_by_cached_key(Chain::last_time);
        Self { chains, strays }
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
            let gaps: Vec<_> = chain.legs().iter().filter_map(Route::gap).collect();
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

    /// The chain in which a target lies.
    pub(crate) fn chain_of(&self, target: Target) -> Result<&Chain> {
        match target {
            Target::Latest => self.chain_at(i64::MAX),
            Target::Time(time) => self.chain_at(time),
            Target::Revision(revision) => self.chain_with(revision),
        }
    }

    /// The route on which a target lies. It may end before the target.
    pub(crate) fn route_to(&self, target: Target) -> Result<Route> {
        let chain = self.chain_of(target)?;
        let snapshot = chain.snapshots.iter().rfind(|snapshot| match target {
            Target::Latest => true,
            Target::Time(time) => snapshot.name.until <= time,
            Target::Revision(revision) => snapshot.name.last <= revision,
        });
        match snapshot {
            Some(snapshot) => Ok(chain.route(snapshot)),
            None => Err(chain.missing_snapshot().unwrap_or_else(|| self.outside("such point"))),
        }
    }

    fn chain_with(&self, revision: i64) -> Result<&Chain> {
        let found: Vec<&Chain> = self.chains.iter().filter(|chain| chain.has_revision(revision)).collect();
        match found[..] {
            [] => Err(self.outside(&format!("revision {revision}"))),
            [chain] => Ok(chain),
            _ => Err(ambiguous(&format!("several chains have a revision {revision}"), &found)),
        }
    }

    /// The chain that reaches closest to a time.
    fn chain_at(&self, time: i64) -> Result<&Chain> {
        // A chain begins with its first snapshot, unless that is missing.
        let begin = |chain: &Chain| match (chain.orphan(), chain.snapshots.first()) {
            (None, Some(snapshot)) => snapshot.name.until,
            _ => chain.first_time(),
        };
        let begun = || self.chains.iter().filter(|chain| begin(chain) <= time);
        let best = begun().max_by_key(|chain| (chain.last_time().min(time), begin(chain)));
        let best =
            best.ok_or_else(|| self.outside(&format!("state of {} or earlier", times::format(time))))?;
        if times::is_future(best.last_time())
            && let Some(other) = begun().rfind(|other| other.id != best.id)
        {
            return Err(ambiguous("a chain ends in the future, so a clock is or was wrong", &[other, best]));
        }
        match begun().find(|other| other.id.cluster != best.id.cluster && other.last_time() > begin(best)) {
            Some(other) => Err(ambiguous("two clusters were saved here at the same time", &[other, best])),
            None => Ok(best),
        }
    }

    fn outside(&self, what: &str) -> Error {
        let ranges = self.ranges();
        let first = ranges.first().map(|range| format!(": it begins with {}", range.from));
        let last = ranges
            .iter()
            .map(|range| range.to)
            .max_by_key(|to| to.time)
            .map(|to| format!(" and ends with {to}"));
        Error::Invalid(format!(
            "the backup has no {what}{}{}; `backup list` shows what it has",
            first.unwrap_or_default(),
            last.unwrap_or_default()
        ))
    }
}

fn ambiguous(what: &str, chains: &[&Chain]) -> Error {
    let describe = |chain: &&Chain| {
        format!("{} (cluster {:x}, until {})", chain.id, chain.id.cluster, times::format(chain.last_time()))
    };
    let list: Vec<String> = chains.iter().map(describe).collect();
    Error::Invalid(format!("{what}; choose one with --chain: {}", list.join(", ")))
}
