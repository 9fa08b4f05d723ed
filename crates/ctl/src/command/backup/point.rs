//! Reads the flags that select a point of a backup, and rebuilds the state of that point.

use std::time::Duration;

use backup::{Backup, RestoreOptions, Restored, Target, times};

use super::with_progress;
use crate::failure::{Failure, Result};
use crate::flags::Parsed;
use crate::go;
use crate::output::err_line;
use crate::signals::Signals;

/// A backup that runs saves an idle cluster every ten minutes.
const IDLE_DISTANCE_MILLIS_MAX: i64 = 11 * 60_000;

pub(super) fn options(parsed: &Parsed) -> Result<RestoreOptions> {
    let mut options = RestoreOptions::default();
    options.chain = parsed.get("chain").map(str::to_owned);
    options.skip_hash_check = parsed.on("skip-hash-check");
    options.target =
        match (parsed.get("to-time"), parsed.is_set("to-revision").then(|| parsed.int("to-revision"))) {
            (Some(_), Some(_)) => return Err(Failure::bad_args("give either --to-time or --to-revision")),
            (None, Some(..=0)) => return Err(Failure::bad_args("--to-revision must be at least 1")),
            (None, Some(revision)) => Target::Revision(revision),
            (Some(text), None) if text.trim() != "now" => Target::Time(time(text)?),
            (_, None) => Target::Latest,
        };
    Ok(options)
}

/// Reads `--to-time`, and says how it was understood.
fn time(text: &str) -> Result<i64> {
    let now = times::now();
    let time = times::parse(text, now).map_err(|error| Failure::bad_args(format!("--to-time: {error}")))?;
    if time > now + times::SKEW_MILLIS {
        let ahead = span(time - now);
        let time = times::format(time);
        return Err(Failure::bad_args(format!(
            "--to-time is {time}, {ahead} in the future; a time without a zone is UTC"
        )));
    }
    err_line(format!("--to-time is {}, {} ago", times::format(time), span(now.saturating_sub(time))));
    Ok(time)
}

/// A number of milliseconds, as whole seconds.
fn span(millis: i64) -> go::Duration {
    Duration::from_secs(millis.max(0).unsigned_abs() / 1000).into()
}

pub(super) async fn restore(
    backup: &Backup,
    options: &RestoreOptions,
    signals: &mut Signals,
) -> Result<Restored> {
    let restored = with_progress(backup, signals, Box::pin(backup.restore(options))).await?;
    let revision = restored.point().revision;
    let highest = restored.highest_revision();
    if options.target == Target::Latest && options.chain.is_none() && highest > revision {
        err_line(format!(
            "Warning: the newest state has revision {revision}, but an earlier chain reaches {highest}. If the cluster \
             lost its data, choose a point before that; see `backup list`"
        ));
    }
    let distance = times::now() - restored.point().time;
    if options.target == Target::Latest && distance > IDLE_DISTANCE_MILLIS_MAX {
        err_line(format!(
            "Warning: the newest point is {} old; later changes are not in the backup",
            span(distance)
        ));
    }
    Ok(restored)
}
