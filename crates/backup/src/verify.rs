//! Reads and replays a whole backup.

use std::collections::BTreeSet;
use std::io;

use crate::name::Name;
use crate::replay::Limit;
use crate::retention::Expiry;
use crate::{Backup, Catalog, Error, Point, Result};

/// How often a verification begins again, because the retention has deleted all snapshots that it had listed.
const REPEATS_MAX: usize = 3;

/// The result of [`Backup::verify`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Verified {
    /// The number of objects.
    pub objects: usize,
    /// The total size of the objects.
    pub bytes: u64,
    /// How often a replay had the `HashKV` that the source had reported.
    pub hashes: usize,
    /// The hashes that no replay can have, because they come from an etcd that was restored with `--bump-revision`.
    pub incomparable_hashes: usize,
    /// How often a replay had the keys of the next snapshot.
    pub snapshots: usize,
    /// The newest point that was restored.
    pub newest: Option<Point>,
    /// A message for each object that is damaged, missing or foreign, or needs another key.
    pub problems: Vec<String>,
}

/// The findings so far.
#[derive(Default)]
struct Findings {
    verified: Verified,
    /// The problems without their points. Two routes may need the same object.
    known: BTreeSet<String>,
    /// Each problem, with the object whose expiry ends it.
    problems: Vec<(Name, String)>,
}

impl Findings {
    fn reached(&mut self, point: Option<Point>) {
        self.verified.newest =
            [self.verified.newest, point].into_iter().flatten().max_by_key(|point| point.time);
    }

    fn compared(&mut self, snapshot: Name, is_equal: bool) {
        if is_equal {
            self.verified.snapshots += 1;
        } else {
            self.problems.push((snapshot, format!("the changes before {snapshot} do not lead to its keys")));
        }
    }

    /// Records a broken object, and returns any other error.
    fn add(&mut self, name: Name, error: Error, before: Option<Point>) -> Result<()> {
        let error = error.after(before);
        let Error::Broken { problem, restorable } = &error else { return Err(error) };
        self.reached(*restorable);
        if self.known.insert(problem.clone()) {
            self.problems.push((name, error.to_string()));
        } else if let Some((known, _)) = self.problems.iter_mut().rfind(|entry| entry.1.starts_with(problem))
        {
            *known = name;
        }
        Ok(())
    }
}

impl Backup {
    /// Checks every object of the backup or of one chain: loads each snapshot, applies the segments up to the next one,
    /// and compares the result with that snapshot and with the hashes of the source.
    ///
    /// # Errors
    /// There is no backup, or the store or the temporary directory failed. Broken objects are part of the result.
    pub async fn verify(&self, chain: Option<&str>) -> Result<Verified> {
        let mut repeats = 0;
        loop {
            let mut catalog = self.catalog().await?;
            chain.map(|chain| catalog.select(chain)).transpose()?;
            let verified = self.verify_listed(&catalog).await?;
            if verified.newest.is_some() || !verified.problems.is_empty() {
                return Ok(verified);
            } else if repeats == REPEATS_MAX {
                return Err(Error::Store(
                    "the snapshots are deleted faster than they can be verified".to_owned(),
                ));
            }
            repeats += 1;
        }
    }

    /// Checks the objects of a catalog. Those that the retention deletes meanwhile are no problem.
    pub(crate) async fn verify_listed(&self, catalog: &Catalog) -> Result<Verified> {
        let Findings { mut verified, mut problems, .. } = self.examine(catalog).await?;
        if !problems.is_empty() {
            let now = self.store.outline().await?;
            for old in &catalog.chains {
                let new = now.chains.iter().find(|new| new.id == old.id);
                let base = new.and_then(|new| new.snapshots.first());
                let has_shrunk = new.is_none_or(|new| {
                    base != old.snapshots.first() || new.segments.first() != old.segments.first()
                });
                let is_replaced = now
                    .chains
                    .iter()
                    .any(|chain| !chain.snapshots.is_empty() && chain.last_time() > old.last_time());
                let expiry =
                    base.map(|base| Expiry::Before(base.name)).or(is_replaced.then_some(Expiry::All));
                if let Some(expiry) = expiry.filter(|_| has_shrunk) {
                    problems.retain(|(name, _)| name.chain != old.id || !expiry.covers(name));
                }
            }
        }
        let strays = catalog.strays().iter().map(|name| format!("{name:?} is not an object of a backup"));
        verified.problems = problems.into_iter().map(|(_, problem)| problem).chain(strays).collect();
        Ok(verified)
    }

    async fn examine(&self, catalog: &Catalog) -> Result<Findings> {
        let mut findings = Findings::default();
        let mut read = BTreeSet::new();
        for chain in &catalog.chains {
            if let Some(error) = chain.missing_snapshot() {
                findings.add(chain.segments[0].name, error, findings.verified.newest)?;
            }
            let mut before = findings.verified.newest;
            let mut replayed = None;
            for leg in chain.legs() {
                read.insert(leg.snapshot.name);
                let attempt = async {
                    let name = leg.snapshot.name;
                    let replayed = replayed.take();
                    let replay = self.load(&leg.snapshot).await?;
                    if replayed.is_some() {
                        findings.compared(name, replayed == replay.digest(name.last).await?);
                    }
                    self.replay(replay, &leg.segments, Limit::NONE).await
                };
                match attempt.await {
                    Ok(replay) => {
                        read.extend(leg.segments.iter().map(|segment| segment.name));
                        findings.verified.hashes += replay.hashes.equal;
                        findings.verified.incomparable_hashes += replay.hashes.incomparable;
                        // The revision of the next snapshot is restored from that snapshot, which may be broken.
                        let next = chain.snapshots.iter().find(|next| next.name > leg.snapshot.name);
                        if let Some(next) = next {
                            replayed = replay.digest(next.name.last).await?;
                        }
                        let revision = leg.end.revision.min(next.map_or(i64::MAX, |next| next.name.last - 1));
                        if revision >= leg.snapshot.name.last {
                            before = Some(Point { revision, ..leg.end });
                        }
                        findings.reached(before);
                        leg.gap().map(|gap| findings.add(leg.snapshot.name, gap, None)).transpose()?;
                    }
                    Err(error) => {
                        if let Error::Broken { restorable: Some(point), .. } = &error {
                            before = Some(*point);
                        }
                        findings.add(leg.snapshot.name, error, before)?;
                    }
                }
            }
        }
        // No replay has reached these objects, but they may be broken, too.
        for object in catalog.objects() {
            findings.verified.objects += 1;
            findings.verified.bytes += object.bytes;
            if !read.contains(&object.name) {
                self.show("reading the other objects", 0, 0);
                match self.download(object, io::sink(), |_| {}).await {
                    Err(Error::Broken { problem, .. }) if !findings.known.contains(&problem) => {
                        findings.problems.push((object.name, problem));
                    }
                    Ok(_) | Err(Error::Broken { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(findings)
    }
}
