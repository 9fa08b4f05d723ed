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
use crate::types::membership::Membership;
use crate::types::record;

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
    read_stopped(disk, config, async |log| {
        check_open(log, config, state).await?;
        Ok(log.positions().last.is_some())
    })
    .await
}

/// Returns the membership of `state`, and then those in the later entries of a stopped member's log, whether they are
/// committed or not. This changes no file. After a crash, the state alone may have an outdated membership.
///
/// # Errors
///
/// Fails if the log is in use or damaged.
pub async fn read_memberships(config: &Config, state: &Applied) -> Result<Vec<Membership>> {
    match RocksDisk::open_read_only(config.log_dir.as_ref().unwrap_or(&config.dir))? {
        Some(disk) => read_stopped(disk, config, async |log| memberships(log, state).await).await,
        None => Ok(Vec::new()),
    }
}

/// The membership of `state`, and then those in the later entries of `log`.
pub(crate) async fn memberships(log: &LogStore, state: &Applied) -> Result<Vec<Membership>> {
    let mut memberships = Vec::new();
    if let Some(stored) = state.membership.as_deref() {
        let stored = record::decode_stored_membership(stored).map_err(|e| Error::Core(e.to_string()))?;
        memberships.push(Membership::of_raft(stored.membership()));
    }
    let end = log.positions().last.map_or(0, |last| last.index + 1);
    let mut next = state.last.map_or(0, |last| last.index + 1);
    while next < end {
        let entries = log.read(next, end).await?;
        next = entries.last().map_or(end, |entry| entry.index + 1);
        let changes = entries.iter().filter_map(|entry| entry.payload.membership.as_deref());
        memberships.extend(changes.map(Membership::of_raft));
    }
    Ok(memberships)
}

async fn read_stopped<T>(
    disk: RocksDisk,
    config: &Config,
    read: impl AsyncFnOnce(&LogStore) -> Result<T>,
) -> Result<T> {
    let sole_voter = Arc::new(SoleVoter::new(config.id));
    let (log, writer) =
        LogStore::open(Host::REAL, Arc::new(disk), 0, Failure::new(), sole_voter, Arc::default())?;
    let found = read(&log).await;
    log.close();
    writer.join().await.map_err(|_| Error::Core("the writer panicked".to_owned()))?;
    found
}

/// Whether a cluster is [created](crate::node::founding) from this state.
fn precedes_log(config: &Config, state: &Applied) -> bool {
    config.bootstrap.contains_key(&config.id)
        && state.membership.is_none()
        && state.last.is_some_and(|last| last.index == 0)
}

async fn check_open(log: &LogStore, config: &Config, state: &Applied) -> Result<()> {
    let disk = &*log.shared.disk;
    let last = log.positions().last;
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
