//! Finds the keys that must not be written, because another client changes them meanwhile.
//!
//! A deleted key has no revision that a transaction could compare. So the keys are listed before the source is read, which may
//! outlast a compaction.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use client::Client;

use super::selection::Selection;
use crate::command::Session;
use crate::command::history::since_compaction;
use crate::command::key_range::KeyRange;
use crate::command::restore::deletion::{current_revision, each_key, scan};
use crate::failure::{Failure, Result};
use crate::output::err_line;

/// etcd's gRPC proxy never reports the end of the past events.
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Meanwhile {
    /// The revision of the cluster after which a change protects its key.
    pub(super) since: i64,
    /// False for a first preview, which has no earlier state to protect.
    is_guarded: bool,
    /// The selected keys that the cluster has had at that revision or later. A first preview lists only what it needs.
    pub(super) existed: BTreeSet<Vec<u8>>,
}

impl Meanwhile {
    /// Notes the keys that existed at the revision `since`, which is the current one by default.
    pub(super) async fn begin(
        session: &Session,
        client: &Client,
        selection: &Selection,
        since: Option<i64>,
        writes: bool,
    ) -> Result<Self> {
        let outline = selection.outline();
        // This read comes first, because its revision protects all later writes.
        let first = client.get(outline[0].start.clone()).keys_only();
        let current = session.within(first).await?.header.unwrap_or_default().revision;
        let is_guarded = writes || since.is_some();
        let since = since.unwrap_or(current);
        let mut existed = BTreeSet::new();
        let needs_keys = is_guarded || selection.deletes_newer || !selection.namespaces.is_empty();
        for range in outline.iter().filter(|_| needs_keys) {
            let note = |key: &[u8]| existed.extend(selection.contains(key).then(|| key.to_vec()));
            each_key(session, client, range, since.max(1), note)
                .await
                .map_err(|error| explained(error, since))?;
        }
        Ok(Self { since, is_guarded, existed })
    }

    /// Notes the keys that were created after that revision and deleted again.
    pub(super) async fn note_deleted(
        &mut self,
        session: &Session,
        client: &Client,
        selection: &Selection,
    ) -> Result {
        let since = self.since;
        let existed = RefCell::new(&mut self.existed);
        for range in selection.outline().iter().filter(|_| self.is_guarded) {
            let until = current_revision(session, client, range, 0).await?;
            let read = async |compacted: i64| {
                let note =
                    |_, key: Vec<u8>| existed.borrow_mut().extend(selection.contains(&key).then_some(key));
                scan(session, client, range, compacted.max(since) + 1, until, note)
                    .await
                    .map(|()| compacted <= since)
            };
            if !tokio::time::timeout(SCAN_TIMEOUT, since_compaction(read)).await.unwrap_or(Ok(false))? {
                err_line(format!(
                    "Warning: a key that was created and deleted after revision {since} may come back"
                ));
            }
        }
        Ok(())
    }

    /// Whether the cluster has had a key in the range. A command that is continued may have deleted that key already.
    pub(super) fn has_seen(&self, range: &KeyRange) -> bool {
        self.existed.range(range.start.to_vec()..).next().is_some_and(|key| range.contains(key))
    }

    /// Whether a client has changed a key, whose revision is now `mod_revision`. A missing key has none.
    pub(super) fn has_changed(&self, key: &[u8], mod_revision: Option<i64>) -> bool {
        self.is_guarded && mod_revision.map_or_else(|| self.existed.contains(key), |put| put > self.since)
    }
}

fn explained(error: client::Error, since: i64) -> Failure {
    if !error.is(api::status::COMPACTED) && !error.is(api::status::FUTURE_REV) {
        return error.into();
    }
    Failure::error(format!(
        "the cluster does not have revision {since}, so the changes after it are unknown; nothing was written"
    ))
    .with_hint("For a new preview, leave out --unchanged-since and --yes.")
}
