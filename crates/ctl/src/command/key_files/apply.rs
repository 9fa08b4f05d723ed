//! Writes the changes of an import. Each transaction compares its keys with the revisions that the plan has seen.
//!
//! A cluster does not tell its limits. So all changes are first tried as one transaction, and a refused one is split.

use client::{Client, Compare, Delete, Op, Put, Txn};

use super::plan::{BATCH, ImportPlan, is_too_large, look_up};
use super::spool::{SpooledKey, take_batch};
use crate::command::Session;
use crate::failure::{Failure, Result};
use crate::go::quote;
use crate::output::err_line;
use crate::progress::{self, Progress};
use crate::signals::Signals;

/// The weight above which one transaction is not tried.
const ATOMIC_BYTES_MAX: usize = 16 << 20;

/// Returns whether the import was atomic.
pub(super) async fn apply(plan: &mut ImportPlan<'_>) -> Result<bool> {
    let total = plan.changes();
    let mut signals = Signals::listen()?;
    let mut written = 0;
    let outcome = tokio::select! {
        outcome = write_all(plan, total, &mut written) => outcome,
        () = signals.next() => Err(Failure::interrupted("interrupted")),
    };
    let state =
        format!("The cluster has confirmed {written} of {total} changes. --dry-run shows what is left.");
    outcome.map_err(|failure| failure.with_hint(state))
}

async fn write_all(plan: &mut ImportPlan<'_>, total: u64, written: &mut u64) -> Result<bool> {
    let ImportPlan { session, client, puts, deletes, largest: Some(largest), .. } = plan else {
        return Ok(true);
    };
    // An interrupted rename leaves both keys instead of none.
    let mut changes = puts.sorted().chain(deletes.sorted()).peekable();
    let first = take_batch(&mut changes, (usize::MAX, ATOMIC_BYTES_MAX))?;
    if changes.peek().is_none() && write(session, client, &first).await? {
        return Ok(true);
    }
    // No key has this revision, so the cluster checks the size and writes nothing.
    largest.mod_revision = -1;
    let tried = session.within(client.txn(transaction(std::slice::from_ref(largest)))).await;
    tried.map_err(|error| refused(largest, error))?;
    err_line(format!(
        "The {total} changes do not fit one transaction, so this import is not atomic. If it stops, run it again."
    ));
    let mut changes = first.into_iter().map(Ok).chain(changes).peekable();
    let mut shown = Progress::new();
    while changes.peek().is_some() {
        let batch = take_batch(&mut changes, BATCH)?;
        let mut rest = &batch[..];
        let mut count = batch.len();
        while let Some(part) = rest.chunks(count).next() {
            if write(session, client, part).await? {
                rest = &rest[part.len()..];
                *written += part.len() as u64;
            } else {
                count = part.len() / 2;
            }
        }
        shown.show(Some(progress::part(*written, total)), || format!("{written} of {total} changes"));
    }
    shown.hide();
    Ok(false)
}

/// Returns `false` if these are several changes that do not fit one transaction.
async fn write(session: &Session, client: &Client, changes: &[SpooledKey]) -> Result<bool> {
    match session.within(client.txn(transaction(changes))).await {
        Ok(response) if response.succeeded => Ok(true),
        Ok(response) => {
            let stored =
                look_up(session, client, changes, response.header.map_or(0, |header| header.revision)).await;
            let revisions = stored.into_iter().flatten().map(|kv| kv.map_or(0, |kv| kv.mod_revision));
            let changed = changes.iter().zip(revisions).find(|(change, now)| change.mod_revision != *now);
            let key = changed.map_or_else(|| "a key".to_owned(), |(change, _)| quote(&change.key));
            Err(Failure::error(format!(
                "another client has changed {key} during the import; that change was kept, but another import would overwrite it"
            )))
        }
        Err(error) if changes.len() > 1 && is_too_large(&error) => Ok(false),
        Err(error) => Err(refused(&changes[0], error)),
    }
}

fn refused(change: &SpooledKey, error: client::Error) -> Failure {
    if !is_too_large(&error) {
        return error.into();
    }
    let key = quote(&change.key);
    let bytes = change.value.as_ref().map_or(0, Vec::len);
    let owner = if error.to_string().contains("trying to send") { "this client" } else { "the cluster" };
    Failure::invalid_input(format!(
        "{key} with its {bytes} bytes exceeds {owner}'s --max-request-bytes: {error}"
    ))
}

fn transaction(changes: &[SpooledKey]) -> Txn {
    let compares =
        changes.iter().map(|change| Compare::mod_revision(change.key.clone()).equal(change.mod_revision));
    Txn::new().when(compares).then(changes.iter().map(|SpooledKey { key, value, .. }| match value {
        Some(value) => Op::from(Put::new(key.clone(), value.clone())),
        None => Delete::new(key.clone()).into(),
    }))
}
