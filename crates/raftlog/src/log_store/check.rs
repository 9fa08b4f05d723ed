//! Checks the log of a stopped member without changing a file.

use std::sync::Arc;

use host::Host;

use super::disk::{Meta, RocksDisk};
use super::{LogStore, damaged};
use crate::application::Applied;
use crate::config::Config;
use crate::error::{Error, Result};
use crate::failure::Failure;
use crate::log_store::replay;
use crate::log_store::sole_voter::SoleVoter;

/// Checks that the log of `config` has everything that it acknowledged, and fits a state that has applied
/// `state`. This changes no file. Returns whether there is a log that was used.
///
/// [`Node::open`](crate::Node::open) refuses such a log, too, but it needs an open application. Call this
/// function first if opening the application changes its files.
///
/// # Errors
///
/// Fails if the log is in use, belongs to another member, is damaged, or does not fit the state.
pub async fn check_log(config: &Config, state: &Applied) -> Result<bool> {
    let dir = config.log_dir.as_ref().unwrap_or(&config.dir);
    let Some(disk) = RocksDisk::open_read_only(dir)? else {
        return match state.last.filter(|_| !precedes_log(config, state)) {
            Some(applied) => Err(Error::LogLost { path: dir.join("log"), last: None, applied }),
            None => Ok(false),
        };
    };
    let sole_voter = Arc::new(SoleVoter::new(config.id));
    let (log, writer) =
        LogStore::open(Host::REAL, Arc::new(disk), 0, Failure::new(), sole_voter, Arc::default())?;
    let checked = check_open(&log, config, state).await;
    log.close();
    writer.join().await.map_err(|_| Error::Core("the writer panicked".to_owned()))?;
    checked.map(|()| log.positions().last.is_some())
}

/// Whether a cluster is [created](crate::node::founding) from this state.
fn precedes_log(config: &Config, state: &Applied) -> bool {
    config.bootstrap.contains_key(&config.id)
        && state.membership.is_none()
        && state.last.is_some_and(|last| last.index == 0)
}

async fn check_open(log: &LogStore, config: &Config, state: &Applied) -> Result<()> {
    let (disk, last) = (&*log.shared.disk, log.positions().last);
    // A member writes its identity before any entry, and a vote before the entries of that term.
    if disk.meta(Meta::Identity)?.is_some() {
        log.identify(config.cluster_id, config.id, &*config.handler()).await?;
    } else if last.is_some() {
        return Err(damaged(disk, "it has entries, but no identity; a file is missing".to_owned()));
    }
    let term = log.vote().map_or(0, |vote| vote.leader_id.term);
    if let Some(last) = last.filter(|last| last.term > term) {
        return Err(damaged(
            disk,
            format!("it has entry {last}, but no vote of that term; a file is missing"),
        ));
    }
    if last.is_none() && precedes_log(config, state) {
        return Ok(());
    }
    replay::check(log, state.last).await
}
