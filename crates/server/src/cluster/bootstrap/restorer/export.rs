//! Reads a continuous backup. The clients of the clouds are large, so only the feature `program` includes them.

#![cfg_attr(not(feature = "program"), allow(unused, clippy::unused_async, reason = "each call only fails"))]

use std::path::{Path, PathBuf};
use std::time::Duration;

#[cfg(feature = "program")]
use backup::{Backup, Keys, Point, RestoreOptions, Store, Target, times};

use super::RestorePlan;
use crate::cluster::ids::request_number;
use crate::config::Settings;

#[cfg(not(feature = "program"))]
const UNSUPPORTED: &str = "reading a backup needs the feature `program` of etcd-rs-server";

/// A point of a backup, as a snapshot.
pub(super) struct Exported {
    pub(super) snapshot: PathBuf,
    /// The point in words.
    pub(super) point: String,
    /// The distance to the highest revision that clients are known to have seen.
    pub(super) revisions_behind: i64,
}

/// The ids of the clusters that were saved to a location.
pub(super) async fn clusters(location: &str) -> Result<Vec<u64>, String> {
    #[cfg(feature = "program")]
    let clusters = async { Store::open(location)?.clusters().await }.await;
    #[cfg(not(feature = "program"))]
    let clusters = Err(UNSUPPORTED);
    clusters.map_err(|error| error.to_string())
}

/// Writes the point of a plan into `directory`. A relative time refers to `now`.
pub(super) async fn export(
    settings: &Settings,
    plan: &RestorePlan,
    now: Duration,
    directory: &Path,
) -> Result<Exported, String> {
    #[cfg(feature = "program")]
    let exported = write_snapshot(settings, plan, now, directory).await;
    #[cfg(not(feature = "program"))]
    let exported = Err(UNSUPPORTED);
    exported.map_err(|error| error.to_string())
}

#[cfg(feature = "program")]
async fn write_snapshot(
    settings: &Settings,
    plan: &RestorePlan,
    now: Duration,
    directory: &Path,
) -> backup::Result<Exported> {
    let (request, now) = (&plan.request, i64::try_from(now.as_millis()).unwrap_or_default());
    let mut options = RestoreOptions::default();
    options.chain.clone_from(&request.chain);
    options.skip_hash_check = request.skip_hash_check;
    options.target = match request.time.as_deref().map(|text| times::parse(text, now)).transpose()? {
        Some(time) if time > now + times::SKEW_MILLIS => {
            let time = times::format(time);
            return Err(backup::Error::Invalid(format!(
                "{time} is in the future; a time without a zone is UTC"
            )));
        }
        Some(time) => Target::Time(time),
        None => request.revision.map_or(Target::Latest, Target::Revision),
    };
    let keys = settings.backup_key_file.as_deref().map_or_else(|| Ok(Keys::none()), Keys::read)?;
    let backup = Backup::new(Store::open(&plan.location)?, keys, directory.to_owned());
    let restored = backup.restore_with_syntax(&options, "@chain=CHAIN in the request").await?;
    let (point, mut highest) = (restored.point(), restored.highest_revision());
    if options.target == Target::Latest && options.chain.is_none() && highest > point.revision {
        check_newest(plan, point).await?;
    }
    if let Some(time) = restored.stale_users().map(times::format) {
        tracing::warn!(
            time,
            "users and roles are those of an earlier time, because no snapshot has their next change"
        );
    }
    if plan.saved_number.is_some() && plan.location != settings.backup_location {
        let own = Store::open(&settings.backup_location)?.catalog().await?;
        highest = own.ranges().iter().map(|range| range.to.revision).fold(highest, i64::max);
    }
    let snapshot = directory.join("snapshot.db");
    let failed = |source| backup::Error::Io { what: format!("cannot create {}", snapshot.display()), source };
    restored.write(std::fs::File::create_new(&snapshot).map_err(failed)?).await?;
    Ok(Exported {
        snapshot,
        point: point.to_string(),
        revisions_behind: highest.saturating_sub(point.revision),
    })
}

/// Fails if the revision went back before the newest point. The backup may have saved an empty member, which has neither
/// the keys nor the users. A cluster that a request has founded began empty on purpose.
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
