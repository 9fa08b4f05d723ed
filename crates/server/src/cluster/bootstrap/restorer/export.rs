//! Reads a continuous backup. The clients of the clouds are large, so only the feature `program` includes them.

#![cfg_attr(not(feature = "program"), allow(unused, clippy::unused_async, reason = "each call only fails"))]

use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[cfg(feature = "program")]
use backup::{Backup, Keys, Point, Range, RestoreOptions, Store, Target, times};

use super::RestorePlan;
use super::gap::{SavedPoint, SavedRange};
use crate::cluster::ids::request_number;
use config::Config;

#[cfg(not(feature = "program"))]
const UNSUPPORTED: &str = "reading a backup needs the feature `program` of etcd-rs-server";

/// A running backup observes the cluster each second, and loses less than this many milliseconds of writes.
const PAUSE_MILLIS: i64 = 10_000;

/// A point of a backup, as a snapshot.
pub(super) struct Exported {
    pub(super) snapshot: PathBuf,
    /// The point in words.
    pub(super) point: String,
    /// The distance to the highest revision that clients are known to have seen.
    pub(super) revisions_behind: i64,
    /// The distance to the revision of a cluster that has [raised](state::raise) it by the clock, and is not saved yet.
    pub(super) revisions_behind_clock: i64,
}

/// A location for a message, without a password or a token.
pub(super) fn printable(location: &str) -> &str {
    #[cfg(feature = "program")]
    let printable = Store::printable(location);
    #[cfg(not(feature = "program"))]
    let printable = "the location";
    printable
}

/// The ids of the clusters that were saved to a location.
pub(super) async fn clusters(location: &str) -> Result<Vec<u64>, String> {
    #[cfg(feature = "program")]
    let clusters = async { Store::open(location)?.clusters().await }.await;
    #[cfg(not(feature = "program"))]
    let clusters = Err(UNSUPPORTED);
    clusters.map_err(|error| error.to_string())
}

/// What the backup of a plan can restore, and the time that its request names. A relative time refers to `now`.
pub(super) async fn survey(
    config: &Config,
    plan: &RestorePlan,
    now: Duration,
) -> Result<(Vec<SavedRange>, Option<i64>), String> {
    #[cfg(feature = "program")]
    let surveyed = list_ranges(config, plan, now).await;
    #[cfg(not(feature = "program"))]
    let surveyed = Err(UNSUPPORTED);
    surveyed.map_err(|error| error.to_string())
}

/// A backup that was stopped may catch up in the same chain. It then has the revisions of that pause, but not their times.
/// So a range is split at the pause in which the requested time lies. The last revisions of a range may have no time either.
#[cfg(feature = "program")]
async fn list_ranges(
    config: &Config,
    plan: &RestorePlan,
    now: Duration,
) -> backup::Result<(Vec<SavedRange>, Option<i64>)> {
    let saved = |point: Point| SavedPoint {
        cluster: point.chain.cluster,
        chain: point.chain.to_string(),
        revision: point.revision,
        timed_revision: point.revision,
        time: point.time,
        text: point.to_string(),
    };
    let time = requested_time(plan, now)?;
    let store = Store::open(&plan.location)?;
    let catalog = store.catalog().await?;
    let listed = catalog.ranges();
    let mut ranges = Vec::new();
    let last_end = listed.iter().map(|range| range.to.time).filter(|end| Some(*end) < time).max();
    for Range { from, to, .. } in listed {
        let is_last = Some(to.time) == last_end;
        let mut around = None;
        if let Some(time) = time.filter(|time| is_last || (from.time..to.time).contains(time)) {
            let backup = Backup::new(store.clone(), keys(config)?, PathBuf::new());
            around = match backup.observations_around(&catalog, from.chain, time).await {
                // The export reports an object that the point needs.
                Err(backup::Error::Broken { .. }) => None,
                found => found?.filter(|(before, _)| is_last || time - before.time > PAUSE_MILLIS),
            };
        }
        match around {
            Some((before, _)) if is_last => {
                ranges.push([saved(from), SavedPoint { timed_revision: before.revision, ..saved(to) }]);
            }
            Some((before, Some(after))) => ranges.extend([[from, before].map(saved), [after, to].map(saved)]),
            _ => ranges.push([from, to].map(saved)),
        }
    }
    Ok((ranges, time))
}

#[cfg(feature = "program")]
fn keys(config: &Config) -> backup::Result<Keys> {
    config.backup_key_file.as_deref().map_or_else(|| Ok(Keys::none()), Keys::read)
}

#[cfg(feature = "program")]
fn requested_time(plan: &RestorePlan, now: Duration) -> backup::Result<Option<i64>> {
    let now = i64::try_from(now.as_millis()).unwrap_or_default();
    match plan.request.time.as_deref().map(|text| times::parse(text, now)).transpose()? {
        Some(time) if time > now + times::SKEW_MILLIS => {
            let time = times::format(time);
            Err(backup::Error::Invalid(format!("{time} is in the future; a time without a zone is UTC")))
        }
        time => Ok(time),
    }
}

/// Writes the point of a plan into `directory`. A relative time refers to `now`.
pub(super) async fn export(
    config: &Config,
    plan: &RestorePlan,
    now: Duration,
    directory: &Path,
) -> Result<Exported, String> {
    #[cfg(feature = "program")]
    let exported = write_snapshot(config, plan, now, directory).await;
    #[cfg(not(feature = "program"))]
    let exported = Err(UNSUPPORTED);
    exported.map_err(|error| error.to_string())
}

#[cfg(feature = "program")]
async fn write_snapshot(
    config: &Config,
    plan: &RestorePlan,
    now: Duration,
    directory: &Path,
) -> backup::Result<Exported> {
    let request = &plan.request;
    let mut options = RestoreOptions::default();
    options.chain.clone_from(&request.chain);
    options.skip_hash_check = request.skip_hash_check;
    // A request compares the point with the members' data instead.
    options.accept_older_state = true;
    options.target = match requested_time(plan, now)? {
        Some(time) => Target::Time(time),
        None => request.revision.map_or(Target::Latest, Target::Revision),
    };
    let backup = Backup::new(Store::open(&plan.location)?, keys(config)?, directory.to_owned());
    let restored = backup.restore_with_syntax(&options, "@chain=CHAIN in the request").await?;
    let point = restored.point();
    let mut highest = restored.highest_revision();
    if options.target == Target::Latest && options.chain.is_none() && highest > point.revision {
        check_newest(plan, point).await?;
    }
    if let Some(time) = restored.stale_users().map(times::format) {
        tracing::warn!(
            time,
            "users and roles are those of an earlier time, because no snapshot has their next change"
        );
    }
    if plan.saved_number.is_some() && plan.location != config.backup_location {
        let own = Store::open(&config.backup_location)?.catalog().await?;
        highest = own.ranges().iter().map(|range| range.to.revision).fold(highest, i64::max);
    }
    let revisions_behind_clock = restored.revisions_behind_clock();
    let snapshot = directory.join("snapshot.db");
    let failed = |source| backup::Error::Io { what: format!("cannot create {}", snapshot.display()), source };
    let file = std::fs::File::options().write(true).create_new(true).mode(0o600).open(&snapshot);
    restored.write(file.map_err(failed)?).await?;
    Ok(Exported {
        snapshot,
        point: point.to_string(),
        revisions_behind: highest.saturating_sub(point.revision),
        revisions_behind_clock,
    })
}

/// Fails if the revision went back before the newest point. The backup may have saved an empty member, which has neither
/// the keys nor the users. A cluster that a request has bootstrapped began empty on purpose.
#[cfg(feature = "program")]
async fn check_newest(plan: &RestorePlan, newest: Point) -> backup::Result<()> {
    if request_number(newest.chain.cluster) > 0 {
        return Ok(());
    }
    let ranges = Store::open(&plan.location)?.catalog().await?.ranges();
    // The source of a copy keeps running, so the newest chain may have grown.
    let higher = (ranges.iter().map(|range| range.to))
        .filter(|end| end.revision > newest.revision && end.time < newest.time);
    let Some(earlier) = higher.max_by_key(|end| end.time) else { return Ok(()) };
    let number = plan.request.number.max(plan.saved_number.unwrap_or(0) + 1);
    let named = plan.request.cluster.map(|cluster| format!("@cluster={cluster:x}")).unwrap_or_default();
    Err(backup::Error::Invalid(format!(
        "the revision went back, so the backup may have saved a cluster that had lost its data. Request \
         {number}@chain={}{named} for the state before that, {earlier}. Request {number}@chain={}{named} for the newest \
         point, {newest}",
        earlier.chain, newest.chain
    )))
}
