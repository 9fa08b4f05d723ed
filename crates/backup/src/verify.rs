//! Reads and replays a whole backup.

use std::collections::BTreeSet;
use std::io;

use crate::replica::Limit;
use crate::{Backup, Error, Point, Result};

/// The result of [`Backup::verify`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Verified {
    /// The number of objects.
    pub objects: usize,
    /// Their size.
    pub bytes: u64,
    /// How often a replay had the `HashKV` that the source had reported.
    pub hashes: usize,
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
}

impl Findings {
    fn reached(&mut self, point: Option<Point>) {
        self.verified.newest =
            [self.verified.newest, point].into_iter().flatten().max_by_key(|point| point.time);
    }

    /// Records a broken object, and returns any other error.
    fn add(&mut self, error: Error, before: Option<Point>) -> Result<()> {
        let error = error.after(before);
        let Error::Broken { problem, restorable } = &error else { return Err(error) };
        self.reached(*restorable);
        if self.known.insert(problem.clone()) {
            self.verified.problems.push(error.to_string());
        }
        Ok(())
    }
}

impl Backup {
    /// Checks every object of the backup or of one chain: loads each snapshot, applies the segments up to the next one,
    /// and compares the history with the hashes of the source.
    ///
    /// # Errors
    /// There is no backup, or the store or the temporary directory failed. Broken objects are part of the result.
    pub async fn verify(&self, chain: Option<&str>) -> Result<Verified> {
        let mut catalog = self.catalog().await?;
        chain.map(|chain| catalog.select(chain)).transpose()?;
        let (mut findings, mut read) = (Findings::default(), BTreeSet::new());
        for chain in &catalog.chains {
            chain
                .missing_snapshot()
                .map(|error| findings.add(error, findings.verified.newest))
                .transpose()?;
            let mut before = findings.verified.newest;
            for leg in chain.legs() {
                read.insert(leg.snapshot.name);
                match async { self.replay(self.load(&leg.snapshot).await?, &leg.segments, Limit::NONE).await }
                    .await
                {
                    Ok(replica) => {
                        read.extend(leg.segments.iter().map(|segment| segment.name));
                        findings.verified.hashes += replica.hashes.equal;
                        // The revision of the next snapshot is restored from that snapshot, which may be broken.
                        let next = chain.snapshots.iter().find(|next| next.name > leg.snapshot.name);
                        let revision = leg.end.revision.min(next.map_or(i64::MAX, |next| next.name.last - 1));
                        if revision >= leg.snapshot.name.last {
                            before = Some(Point { revision, ..leg.end });
                        }
                        findings.reached(before);
                        leg.gap().map(|gap| findings.add(gap, None)).transpose()?;
                    }
                    Err(error) => {
                        if let Error::Broken { restorable: Some(point), .. } = &error {
                            before = Some(*point);
                        }
                        findings.add(error, before)?;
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
                        findings.verified.problems.push(problem);
                    }
                    Ok(_) | Err(Error::Broken { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        let strays = catalog.strays().iter().map(|name| format!("{name:?} is not an object of a backup"));
        findings.verified.problems.extend(strays);
        Ok(findings.verified)
    }
}
