//! Finds the keys that `restore-keys` must not create, because another client may delete them meanwhile.
//!
//! A deleted key has no revision that a transaction could compare. So the keys are listed before the replay, which may
//! outlast a compaction.

use std::cell::RefCell;
use std::time::Duration;

use backup::KeyOptions;
use client::Client;

use crate::command::Session;
use crate::command::history::since_compaction;
use crate::command::restore::deletion::{current_revision, each_key, scan};
use crate::failure::{Failure, Result};
use crate::output::err_line;

/// etcd's gRPC proxy never reports the end of the past events.
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);

/// Notes the keys that existed at the revision `unchanged_since`.
pub(super) async fn note_existing(session: &Session, client: &Client, keys: &mut KeyOptions) -> Result {
    let since = keys.unchanged_since.max(1);
    let listed = each_key(session, client, &keys.prefix, since, |key| _ = keys.existed.insert(key.to_vec()));
    listed.await.map_err(|error| match error.is(api::status::COMPACTED) || error.is(api::status::FUTURE_REV) {
        true => Failure::error(format!(
            "the cluster does not have revision {since}, so the changes after it are unknown; nothing was written"
        ))
        .with_hint("For a new preview, leave out --unchanged-since and --yes."),
        false => error.into(),
    })
}

/// Notes the keys that were created after that revision and deleted again.
pub(super) async fn note_deleted(session: &Session, client: &Client, keys: &mut KeyOptions) -> Result {
    let prefix = &keys.prefix;
    let since = keys.unchanged_since;
    let existed = RefCell::new(&mut keys.existed);
    let until = current_revision(session, client, prefix, 0).await?;
    let read = async |compacted: i64| {
        let add = |_, key| _ = existed.borrow_mut().insert(key);
        scan(session, client, prefix, compacted.max(since) + 1, until, add).await.map(|()| compacted <= since)
    };
    if !tokio::time::timeout(SCAN_TIMEOUT, since_compaction(read)).await.unwrap_or(Ok(false))? {
        err_line(format!("Warning: a key that was created and deleted after revision {since} may come back"));
    }
    Ok(())
}
