//! Rebuilds the state of one point, or finds the last point before a broken object.

use std::fs::File;
use std::time::Duration;

use api::mvccpb::KeyValue;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, TryFutureExt as _, stream};
use mvcc::RangeOptions;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::catalog::{Chain, Route};
use crate::choice::{ambiguous, furthest};
use crate::name::{Name, Object};
use crate::replay::{Limit, Replay};
use crate::{Backup, Catalog, Error, Point, Result, Target, blocking, joined, times};

/// The number of segments that are read ahead. A day has thousands, and each request to a cloud takes a while.
const READ_AHEAD: usize = 12;
/// With its default interval, a running backup saves a change and the observation behind it within this time.
const UPLOAD_WAIT: Duration = Duration::from_secs(10);
/// Only a restore to the last minute waits for an upload.
const RECENT_MILLIS: i64 = 60_000;

/// What to restore.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The point.
    pub target: Target,
    /// The chain, as it is displayed. It is needed only if several chains have different states at the point.
    pub chain: Option<String>,
    /// Whether to accept a history that does not have the `HashKV` that the source reported.
    pub skip_hash_check: bool,
    /// Whether to accept the last observed state before a time whose revision the backup does not prove.
    pub accept_older_state: bool,
}

/// The state of one point, in a temporary directory.
#[derive(Debug)]
pub struct Restored {
    backup: Backup,
    pub(crate) replay: Replay,
    highest_revision: i64,
}

impl Restored {
    /// The point.
    #[must_use]
    pub const fn point(&self) -> Point {
        self.replay.point()
    }

    /// The number of keys.
    #[must_use]
    pub fn keys(&self) -> u64 {
        self.replay.reader().keys()
    }

    /// Reads keys at the point, or at an earlier revision from [`compact_revision`](Self::compact_revision) on.
    ///
    /// # Errors
    /// The state does not have the revision, or cannot be read.
    pub fn range(&self, options: &RangeOptions) -> Result<Vec<KeyValue>> {
        Ok(self.replay.reader().range(options)?.key_values()?)
    }

    /// The revision at which the history of this state begins.
    #[must_use]
    pub fn compact_revision(&self) -> i64 {
        self.replay.reader().compact_revision()
    }

    /// The highest revision anywhere in the backup. Clients have seen at least this one.
    #[must_use]
    pub const fn highest_revision(&self) -> i64 {
        self.highest_revision
    }

    /// The distance from the point to the revision that a snapshot restore or a forced start would give a cluster now. The
    /// backup may not have saved such a cluster yet, so a restore of the point must add at least this.
    #[must_use]
    pub fn revisions_behind_clock(&self) -> i64 {
        let now = Duration::from_millis(times::now().unsigned_abs());
        state::raise::clock_revision(now).saturating_sub(self.point().revision)
    }

    /// If users or roles had changed at this point and no snapshot had saved them yet: the time of those in this state.
    #[must_use]
    pub fn stale_users(&self) -> Option<i64> {
        self.replay.stale_users()
    }

    /// Writes the state as a snapshot of etcd, and returns its size. The file is not synced.
    ///
    /// # Errors
    /// Reading the state or writing the file failed.
    pub async fn write(self, file: File) -> Result<u64> {
        let Self { backup, replay, .. } = self;
        backup.show("writing the snapshot", 0, 0);
        blocking(move || replay.write(file, |done, total| backup.show("writing the snapshot", done, total)))
            .await
    }
}

impl Backup {
    /// Rebuilds the state of a point.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the backup does not have the point, [`Error::Broken`] if an object on the way to the point
    /// cannot be used, or the store or the temporary directory failed.
    pub async fn restore(&self, options: &RestoreOptions) -> Result<Restored> {
        self.restore_with_syntax(options, "--chain").await
    }

    /// Like [`restore`](Self::restore), for a user who chooses a chain with `chain_syntax`.
    ///
    /// The box lets this crate compile the restore, instead of each caller.
    pub fn restore_with_syntax<'a>(
        &'a self,
        options: &'a RestoreOptions,
        chain_syntax: &'a str,
    ) -> BoxFuture<'a, Result<Restored>> {
        Box::pin(self.restore_point(options).map_err(move |error| match error {
            Error::Ambiguous { reason, chains } => {
                Error::Invalid(format!("{reason}; choose one with {chain_syntax}: {chains}"))
            }
            error => error,
        }))
    }

    async fn restore_point(&self, options: &RestoreOptions) -> Result<Restored> {
        let mut catalog = match options.target {
            Target::Time(time) if !options.accept_older_state => self.catalog_reaching(time).await?,
            _ => self.catalog().await?,
        };
        let highest_revision = catalog.objects().map(|object| object.name.last).max().unwrap_or(0);
        options.chain.as_deref().map(|chain| catalog.select(chain)).transpose()?;
        let chains = catalog.candidates(options.target)?;
        match self.reach(&catalog, &chains, options).await {
            Ok(replay) => Ok(Restored { backup: self.clone(), replay, highest_revision }),
            Err(error @ Error::Broken { restorable: None, .. }) => {
                let route = chains[0].route_to(options.target);
                let before = route.map_or_else(|_| chains[0].first_time(), |route| route.snapshot.name.until);
                Err(error.after(self.last_point(&catalog, before).await?))
            }
            Err(error) => Err(error),
        }
    }

    /// The catalog of a backup that has something.
    pub(crate) async fn catalog(&self) -> Result<Catalog> {
        self.show("listing", 0, 0);
        let catalog = self.store.catalog().await?;
        match catalog.chains.is_empty() {
            true => Err(Error::Invalid(format!("there is no backup in {}", self.store.location()))),
            false => Ok(catalog),
        }
    }

    /// The catalog, after a short wait for the upload that covers a recent time. A restore often follows its mistake at once.
    async fn catalog_reaching(&self, time: i64) -> Result<Catalog> {
        let is_recent =
            (-times::millis(UPLOAD_WAIT)..RECENT_MILLIS).contains(&times::now().saturating_sub(time));
        let deadline = Instant::now() + UPLOAD_WAIT;
        loop {
            let catalog = self.catalog().await?;
            if !is_recent
                || catalog.chains.iter().any(|chain| chain.last_time() >= time)
                || Instant::now() >= deadline
            {
                return Ok(catalog);
            }
            self.show("waiting for the next upload", 0, 0);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Restores the target from the best of its candidates.
    async fn reach(&self, catalog: &Catalog, chains: &[&Chain], options: &RestoreOptions) -> Result<Replay> {
        if let Target::Revision(revision) = options.target {
            return self.reach_revision(chains, revision, options).await;
        }
        self.compare_histories(chains, options).await?;
        if let Target::Time(time) = options.target {
            let sighting = self.sighting(chains, time).await?;
            if sighting.obstacle.is_none() && !options.accept_older_state {
                self.prove(catalog, chains, &sighting, time).await?;
            }
            let route = sighting.chain.route_to(options.target)?;
            let limit = Limit { revision: sighting.revision, time };
            return self.follow(&route, limit, sighting.obstacle, options).await;
        }
        let route = furthest(chains)?.route_to(Target::Latest)?;
        self.follow(&route, Limit::NONE, route.gap(), options).await
    }

    /// Fails unless the chains of other lineages agree with the first chain in their last common revision.
    async fn compare_histories(&self, chains: &[&Chain], options: &RestoreOptions) -> Result<()> {
        let first = chains[0];
        for other in chains {
            if other.id.has_lineage_of(first.id) {
                continue;
            }
            let pair = [first, *other];
            let common = first.end().revision.min(other.end().revision);
            self.reach_revision(&pair, common, options).await.map_err(|error| match error {
                Error::Invalid(_) | Error::Ambiguous { .. } | Error::Broken { .. } => {
                    ambiguous("two chains of this time may have different histories", &pair)
                }
                error => error,
            })?;
        }
        Ok(())
    }

    /// Restores a revision from each chain, because only the keys show that the choice does not matter. A broken chain is
    /// passed over if another chain of its lineage has the revision.
    async fn reach_revision(
        &self,
        chains: &[&Chain],
        revision: i64,
        options: &RestoreOptions,
    ) -> Result<Replay> {
        let differ = || ambiguous(&format!("several chains have a revision {revision}"), chains);
        let mut kept = None::<Replay>;
        let mut whole = Vec::new();
        let mut broken = None;
        let mut keys = None;
        for chain in chains {
            let attempt = async {
                let route = chain.route_to(Target::Revision(revision))?;
                let lacking =
                    || Error::broken(format!("the objects that lead to revision {revision} are missing"));
                let obstacle = (revision > route.end.revision).then(|| route.gap().unwrap_or_else(lacking));
                self.follow(&route, Limit { revision, ..Limit::NONE }, obstacle, options).await
            };
            match attempt.await {
                Ok(replay) => {
                    whole.push(chain.id);
                    if chains.len() > 1 {
                        let digest = replay.digest(revision).await?;
                        if keys.replace(digest.clone()).is_some_and(|other| other != digest) {
                            return Err(differ());
                        }
                    }
                    kept.get_or_insert(replay);
                }
                Err(error @ Error::Broken { .. }) => broken = broken.or(Some(error)),
                Err(error) => return Err(error),
            }
        }
        let replay = kept.ok_or_else(|| broken.unwrap_or_else(differ))?;
        let is_known = |chain: &&Chain| whole.iter().any(|id| id.has_lineage_of(chain.id));
        if chains.iter().all(is_known) { Ok(replay) } else { Err(differ()) }
    }

    /// Replays a route up to a limit. An obstacle is returned after the replay, so that the point which it calls
    /// restorable has been restored once.
    async fn follow(
        &self,
        route: &Route,
        limit: Limit,
        obstacle: Option<Error>,
        options: &RestoreOptions,
    ) -> Result<Replay> {
        let mut replay = self.load(&route.snapshot).await?;
        replay.hashes.are_checked = !options.skip_hash_check;
        let replay = self.replay(replay, &within(route, limit), limit).await?;
        obstacle.map_or(Ok(()), |error| Err(error.after(Some(replay.point()))))?;
        Ok(replay)
    }

    /// Downloads and imports a snapshot.
    pub(crate) async fn load(&self, snapshot: &Object) -> Result<Replay> {
        let show = |done| self.show("reading the snapshot", done, snapshot.bytes);
        show(0);
        let name = snapshot.name;
        let file = self.download(snapshot, self.temp_file()?, show).await?;
        self.show("loading the snapshot", 0, 0);
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let directory = tempfile::Builder::new()
            .prefix("etcd-rs-backup-")
            .permissions(private)
            .tempdir_in(&self.temp_dir);
        let directory = directory.map_err(self.temp_error())?;
        blocking(move || Replay::load(name, file, directory)).await
    }

    /// Applies segments to the replay of a snapshot. An [`Error::Broken`] has its restorable point.
    pub(crate) async fn replay(
        &self,
        mut replay: Replay,
        segments: &[Object],
        limit: Limit,
    ) -> Result<Replay> {
        let base = replay.point();
        let total = segments.iter().map(|segment| segment.bytes).sum();
        let reads = segments.iter().copied().map(|object| {
            let backup = self.clone();
            async move { (object, joined(tokio::spawn(async move { backup.segment(&object).await }).await)) }
        });
        let (sender, mut received) = mpsc::channel(1);
        let read = async move {
            let mut reads = stream::iter(reads).buffered(READ_AHEAD);
            while let Some(segment) = reads.next().await
                && sender.send(segment).await.is_ok()
            {}
        };
        // One thread applies all segments. Each of many threads would keep the memory of its parts of the index.
        let backup = self.clone();
        let apply = blocking(move || {
            let mut done = 0;
            while let Some((Object { name, bytes }, segment)) = received.blocking_recv() {
                backup.show("applying changes", done, total);
                let before = Point {
                    revision: name.start.max(base.revision),
                    time: name.since.max(base.time),
                    ..base
                };
                let applied = Result::and_then(segment, |segment| replay.apply(segment, limit));
                applied.map_err(|error| error.after(Some(before)))?;
                done += bytes;
            }
            Ok(replay)
        });
        tokio::join!(read, apply).1
    }

    /// The last point that a snapshot from before this time leads to. It is found by restoring it.
    async fn last_point(&self, catalog: &Catalog, before: i64) -> Result<Option<Point>> {
        let mut routes = Vec::new();
        for chain in &catalog.chains {
            for (index, snapshot) in
                chain.snapshots.iter().enumerate().filter(|(_, snapshot)| snapshot.name.until < before)
            {
                // From the revision of the next snapshot on, a restore starts with that snapshot.
                let next = chain.snapshots.get(index + 1).map_or(i64::MAX, |next| next.name.last - 1);
                routes.extend((next >= snapshot.name.last).then_some((snapshot, chain, next)));
            }
        }
        routes.sort_by_key(|(snapshot, ..)| snapshot.name.until);
        while let Some((snapshot, chain, revision)) = routes.pop() {
            let limit = Limit { revision, ..Limit::NONE };
            let segments = within(&chain.route(snapshot), limit);
            match async { self.replay(self.load(snapshot).await?, &segments, limit).await }.await {
                Ok(replay) => return Ok(Some(replay.point())),
                Err(Error::Broken { restorable: None, .. }) => {}
                Err(Error::Broken { restorable, .. }) => return Ok(restorable),
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }
}

/// The segments that a replay needs. A restore to a revision reads no segment that begins at that revision, so it
/// works up to the start of a broken segment.
fn within(route: &Route, limit: Limit) -> Vec<Object> {
    let is_needed = |name: &Name| match limit.time {
        i64::MAX => name.start.max(route.snapshot.name.last) < limit.revision,
        time => name.start < limit.revision || (name.start == limit.revision && name.since < time),
    };
    route.segments.iter().filter(|segment| is_needed(&segment.name)).copied().collect()
}
