//! Finds the revision of a time in the observations of all writers.

use changes::Record;

use crate::catalog::Chain;
use crate::choice::{LAG_MILLIS, WRONG_CLOCK, ambiguous};
use crate::name::{Name, Object};
use crate::{Backup, Catalog, ChainId, Error, Point, Result, Target, times};

/// A writer that runs has an observation in each period of this many milliseconds.
const POLL_MILLIS: i64 = 1000;
/// Between two observations that are further apart, no writer was following the source.
const PAUSE_MILLIS: i64 = 2 * POLL_MILLIS;

/// The last revision that one writer has seen up to some time.
#[derive(Debug)]
pub(crate) struct Sighting<'a> {
    pub(crate) chain: &'a Chain,
    pub(crate) revision: i64,
    time: i64,
    /// Whether the chain also has a later time.
    goes_on: bool,
    /// The broken or missing object that may have a later observation.
    pub(crate) obstacle: Option<Error>,
}

impl Backup {
    /// The revision of a time in chains with one history.
    pub(crate) async fn sighting<'a>(&self, chains: &[&'a Chain], time: i64) -> Result<Sighting<'a>> {
        let mut all = self.sightings(chains, time).await?;
        // If several writers were present, the lowest revision has no later change by any of their clocks.
        let is_present = |seen: &Sighting<'_>| seen.goes_on && seen.time >= time.saturating_sub(POLL_MILLIS);
        // Otherwise a broken object counts as the last time that its chain may have.
        all.sort_by_key(|seen| (is_present(seen).then_some(-seen.revision), seen.time));
        let best = all.pop().expect("each chain has a sighting");
        if best.obstacle.is_some() {
            return Ok(best);
        }
        let earlier = self.sightings(chains, best.time - LAG_MILLIS).await?;
        match earlier.iter().find(|seen| seen.obstacle.is_none() && seen.revision > best.revision) {
            None => Ok(best),
            Some(other) if other.chain.id != best.chain.id => {
                Err(ambiguous(WRONG_CLOCK, &[other.chain, best.chain]))
            }
            Some(other) => Err(Error::Invalid(format!(
                "{WRONG_CLOCK}: one writer saw revision {} at that time, and another saw {} before; use --to-revision",
                best.revision, other.revision
            ))),
        }
    }

    /// Fails unless the next observation shows that a sighting has the revision of a time: it has the same revision, or it
    /// is the next poll. `candidates` have the history of the sighting.
    pub(crate) async fn prove(
        &self,
        catalog: &Catalog,
        candidates: &[&Chain],
        seen: &Sighting<'_>,
        time: i64,
    ) -> Result<()> {
        if seen.time >= time {
            return Ok(());
        }
        let before = Point { chain: seen.chain.id, revision: seen.revision, time: seen.time };
        let mut later = Vec::new();
        for chain in &catalog.chains {
            if chain.id.has_lineage_of(before.chain) || candidates.iter().any(|other| other.id == chain.id) {
                later.extend(self.observations_after(chain, time).await?);
            }
        }
        if later
            .iter()
            .any(|next| next.revision == before.revision || next.time - before.time <= PAUSE_MILLIS)
        {
            return Ok(());
        }
        let goes_on = catalog.chains.iter().any(|chain| chain.last_time() > time);
        let time = times::format(time);
        let then = times::format(before.time);
        let reason = match later.iter().min_by_key(|next| next.time) {
            Some(next) => format!(
                "the backup did not observe the cluster between {then} and {}, while it went from revision {} to {}",
                times::format(next.time),
                before.revision,
                next.revision
            ),
            None if goes_on => format!("the backup has a gap after {then}"),
            None => format!("the backup ends at {then}. For the newest point, omit --to-time"),
        };
        Err(Error::Invalid(format!(
            "the revision of {time} is unknown: {reason}. For the last state that was observed before that time, use \
             --to-revision {} --chain {}",
            before.revision, before.chain
        )))
    }

    /// The first observation after a time of each writer that had begun by then, and of the next snapshot.
    async fn observations_after(&self, chain: &Chain, time: i64) -> Result<Vec<Point>> {
        let snapshot = chain.snapshots.iter().map(|snapshot| snapshot.name).find(|name| name.since >= time);
        let mut found: Vec<_> =
            snapshot.map(|name| Point { time: name.since, ..name.end() }).into_iter().collect();
        for object in
            chain.segments.iter().filter(|segment| (segment.name.since..segment.name.until).contains(&time))
        {
            match self.next_observation(object, time).await {
                Err(Error::Broken { .. }) => {}
                next => found.extend(next?),
            }
        }
        Ok(found)
    }

    /// The first observation of a segment after a time.
    async fn next_observation(&self, object: &Object, time: i64) -> Result<Option<Point>> {
        let mut segment = self.segment(object).await?;
        let mut revision = object.name.start;
        while let Some(record) = segment.next_record()? {
            match record {
                Record::Revision(next) => revision = next.revision,
                Record::Observation(next) if next.time > time => {
                    return Ok(Some(Point { chain: object.name.chain, revision, time: next.time }));
                }
                _ => {}
            }
        }
        Ok(None)
    }

    /// The observations of a chain before and after a time. They are far apart if no writer was following the source.
    /// There is no later one beyond the end of the chain, although revisions may follow the earlier one.
    ///
    /// # Errors
    /// The store failed, or the object with the later observation is broken.
    pub async fn observations_around(
        &self,
        catalog: &Catalog,
        id: ChainId,
        time: i64,
    ) -> Result<Option<(Point, Option<Point>)>> {
        let Some(chain) = catalog.chains.iter().find(|chain| chain.id == id) else { return Ok(None) };
        let before = self.sightings_in(chain, time).await?.into_iter().max_by_key(|seen| seen.time);
        let Some(before) = before.map(|seen| Point { chain: id, revision: seen.revision, time: seen.time })
        else {
            return Ok(None);
        };
        let later = chain.segments.iter().filter(|segment| segment.name.until > time.max(segment.name.since));
        let Some(object) = later.min_by_key(|segment| segment.name.until) else {
            return Ok(Some((before, None)));
        };
        Ok(Some((before, self.next_observation(object, time).await?)))
    }

    async fn sightings<'a>(&self, chains: &[&'a Chain], time: i64) -> Result<Vec<Sighting<'a>>> {
        let mut all = Vec::new();
        for chain in chains {
            all.extend(self.sightings_in(chain, time).await?);
        }
        Ok(all)
    }

    /// At least one sighting. If an object is broken, that is the revision before the object.
    async fn sightings_in<'a>(&self, chain: &'a Chain, time: i64) -> Result<Vec<Sighting<'a>>> {
        let blocked = |revision, error| {
            vec![Sighting {
                chain,
                revision,
                time: time.min(chain.last_time()),
                goes_on: false,
                obstacle: Some(error),
            }]
        };
        let route = match chain.route_to(Target::Time(time)) {
            Ok(route) => route,
            Err(error) => return Ok(blocked(0, error)),
        };
        if let Some(gap) = route.gap().filter(|_| time > route.end.time) {
            return Ok(blocked(route.end.revision, gap));
        }
        let base = route.snapshot.name;
        let goes_on = route.end.time > time;
        let seen = |time, revision: i64| Sighting {
            chain,
            revision: revision.max(base.last),
            time,
            goes_on,
            obstacle: None,
        };
        let may_have_it = |name: &Name| name.since < time && name.since.max(base.until) < name.until;
        let mut segments = route.segments;
        segments.retain(|segment| may_have_it(&segment.name));
        segments.sort_unstable_by_key(|object| object.name.until);
        let mut newest = base.until;
        let mut found = Vec::new();
        while let Some(object) = segments.pop().filter(|object| object.name.until > newest) {
            match self.last_observation(&object, time).await {
                Ok(Some((time, revision))) if time > base.until => {
                    newest = newest.max(time);
                    found.push(seen(time, revision));
                }
                Ok(_) => {}
                Err(error @ Error::Broken { .. }) => {
                    return Ok(blocked(object.name.start.max(base.last), error));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(if found.is_empty() { vec![seen(base.since, base.last)] } else { found })
    }

    /// The time and the revision of a segment's last observation up to a time.
    async fn last_observation(&self, object: &Object, time: i64) -> Result<Option<(i64, i64)>> {
        let mut segment = self.segment(object).await?;
        let mut revision = object.name.start;
        let mut found = None;
        while let Some(record) = segment.next_record()? {
            match record {
                Record::Revision(next) => revision = next.revision,
                Record::Observation(next) if next.time > time => break,
                Record::Observation(next) => found = Some((next.time, revision)),
                _ => {}
            }
        }
        Ok(found)
    }
}
