//! `undelete --prefix`: creates the keys of one deletion again, or of all since a revision.
//!
//! Each key has its own transaction, which writes only if the key does not exist. So the limits of a transaction
//! do not limit the number of keys, and an interrupted command can be repeated.

use std::cell::Cell;
use std::future::ready;

use api::status;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use client::{Client, Compare, LeaseId, Put, Txn};
use futures_util::{StreamExt as _, stream};

use super::deletion::{self, Deletion, Scope};
use super::terminating;
use crate::command::{Session, say};
use crate::failure::{Failure, Result};
use crate::go::quote;
use crate::output::err_line;
use crate::printer::Format;
use crate::progress::{self, Progress};

/// The number of keys in flight. With the largest values they fit into a member's 64 MiB for proposals.
const IN_FLIGHT: usize = 32;
/// How many of the keys that were left out for one reason are named. JSON has all of them.
const NAMED_MAX: usize = 10;

/// Why a key was not created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeftOut {
    Exists,
    /// A later revision has deleted the key again, which the command does not undo.
    DeletedAgain,
    /// Nested transactions have created and deleted the key in one revision.
    NoValue,
    /// The key would have ended with its lease. Without the lease, a lock would be held for ever.
    LeaseEnded,
    /// Each version that the history still has would be deleted again by Kubernetes.
    Terminating,
    /// The value fitted into a put, but does not fit into a transaction.
    TooLarge,
}

/// Each reason with its field in JSON and its text.
const REASONS: [(LeftOut, &str, &str); 6] = [
    (LeftOut::Exists, "exists", "exists again"),
    (LeftOut::DeletedAgain, "deleted_again", "was deleted again later"),
    (LeftOut::NoValue, "no_value", "did not exist before the deletion"),
    (LeftOut::LeaseEnded, "lease_ended", "its lease has ended"),
    (LeftOut::Terminating, "terminating", "Kubernetes would delete each version that is left"),
    (LeftOut::TooLarge, "too_large", "too large for a transaction"),
];

/// What has happened to the keys of a deletion.
struct UndeleteReport<'a> {
    deletion: &'a Deletion,
    restored: usize,
    left_out: Vec<(&'a [u8], LeftOut)>,
}

pub(super) async fn undelete(session: &Session, prefix: &[u8], scope: Scope) -> Result {
    if !matches!(session.format(), Format::Simple | Format::Json) {
        return Err(Failure::bad_feature(
            "undelete --prefix supports only the output formats simple and json",
        ));
    }
    let client = session.connect().await?;
    let mut deletion = deletion::find(session, &client, prefix, scope).await?;
    deletion.narrow_others(session, &client, prefix).await?;
    let (report, error) = create_all(session, &client, &deletion).await;
    let is_since = matches!(scope, Scope::Since(_));
    report.print(session.format(), is_since)?;
    let revision = deletion.revision;
    if let Some(error) = error {
        let flag = if is_since { "since" } else { "rev" };
        let hint = format!("To continue, repeat the command with --{flag}={revision}.");
        let is_final = error.is(status::COMPACTED);
        let failure = deletion::failure(error, revision);
        return Err(if is_final { failure } else { failure.with_hint(hint) });
    }
    if let Some(key) = report.keys(LeftOut::TooLarge).next() {
        return Err(Failure::error(format!(
            "some values are too large for a transaction; read them with `get --rev={}` and put them",
            deletion.keys[key] - 1
        )));
    }
    if report.keys(LeftOut::Terminating).next().is_some() {
        let message =
            "the history has some objects only with a deletion timestamp, so they were not restored";
        return Err(Failure::error(message).with_hint(terminating::REMEDY));
    }
    Ok(())
}

/// Creates the keys until the first error. The requests in flight are awaited, so that they are in the report.
async fn create_all<'a>(
    session: &Session,
    client: &Client,
    deletion: &'a Deletion,
) -> (UndeleteReport<'a>, Option<client::Error>) {
    let mut report = UndeleteReport { deletion, restored: 0, left_out: Vec::new() };
    let has_failed = Cell::new(false);
    let mut first_error = None;
    let mut results = stream::iter(deletion.keys.keys())
        .take_while(|_| ready(!has_failed.get()))
        .map(|key| async move { (key, create(session, client, key, deletion).await) })
        .buffered(IN_FLIGHT);
    let mut shown = Progress::new();
    let total = deletion.keys.len();
    while let Some((key, result)) = results.next().await {
        match result {
            Ok(None) => report.restored += 1,
            Ok(Some(reason)) => report.left_out.push((key, reason)),
            Err(error) => {
                has_failed.set(true);
                first_error.get_or_insert(error);
            }
        }
        let done = report.restored + report.left_out.len();
        shown.show(Some(progress::part(done as u64, total as u64)), || format!("{done} of {total} keys"));
    }
    shown.hide();
    (report, first_error)
}

/// Creates a key with the value and the lease that it had before the deletion began.
async fn create(
    session: &Session,
    client: &Client,
    key: &[u8],
    deletion: &Deletion,
) -> client::Result<Option<LeftOut>> {
    if deletion.deleted_again.contains(key) {
        return Ok(Some(LeftOut::DeletedAgain));
    }
    let before = session.within(client.get(key.to_vec()).revision(deletion.keys[key] - 1)).await?;
    let Some(old) = before.kvs.into_iter().next() else { return Ok(Some(LeftOut::NoValue)) };
    let Some(old) = terminating::last_active(session, client, old).await? else {
        return Ok(Some(LeftOut::Terminating));
    };
    let absent = Compare::create_revision(old.key.clone()).equal(0);
    let put = Put::new(old.key, old.value).lease(LeaseId::new(old.lease));
    match session.within(client.txn(Txn::new().when([absent]).then([put]))).await {
        Ok(response) => Ok((!response.succeeded).then_some(LeftOut::Exists)),
        Err(error) if error.is(status::LEASE_NOT_FOUND) => Ok(Some(LeftOut::LeaseEnded)),
        Err(error) if error.is(status::REQUEST_TOO_LARGE) => Ok(Some(LeftOut::TooLarge)),
        Err(error) => Err(error),
    }
}

impl UndeleteReport<'_> {
    fn keys(&self, reason: LeftOut) -> impl Iterator<Item = &[u8]> {
        self.left_out.iter().filter(move |(_, known)| *known == reason).map(|(key, _)| *key)
    }

    fn print(&self, format: Format, is_since: bool) -> Result {
        let revision = self.deletion.revision;
        let deleted = self.deletion.keys.len();
        let restored = self.restored;
        let mut others: Vec<_> = self.deletion.others.iter().collect();
        others.sort_by_key(|(_, revision)| -**revision);
        if format == Format::Json {
            let mut json =
                serde_json::json!({ "revision": revision, "deleted": deleted, "restored": restored });
            for (reason, field, _) in REASONS {
                json[field] = self.keys(reason).map(|key| BASE64.encode(key)).collect();
            }
            if !others.is_empty() {
                let other =
                    |(key, revision)| serde_json::json!({ "key": BASE64.encode(key), "revision": revision });
                json["other_deletions"] = others.into_iter().map(other).collect();
            }
            return say(json.to_string());
        }
        for (reason, _, text) in REASONS {
            let mut keys = self.keys(reason);
            keys.by_ref()
                .take(NAMED_MAX)
                .for_each(|key| err_line(format!("Left out {}: {text}", quote(key))));
            match keys.count() {
                0 => {}
                more => err_line(format!("Left out {more} more for the same reason")),
            }
        }
        for (key, revision) in others.iter().take(NAMED_MAX) {
            err_line(format!("Left out {}: belongs to the deletion --rev={revision}", quote(key)));
        }
        if others.len() > NAMED_MAX {
            err_line(format!("Left out {} more of other deletions", others.len() - NAMED_MAX));
        }
        if let Some((_, oldest)) = others.last() {
            let oldest = revision.min(**oldest);
            err_line(format!(
                "The prefix lost {} more {} in other revisions. To undo all these deletions, use --since={oldest}.",
                others.len(),
                noun(others.len())
            ));
        }
        let later = if is_since { " and later ones" } else { "" };
        say(format!(
            "Restored {restored} of {deleted} {} that revision {revision}{later} deleted",
            noun(deleted)
        ))
    }
}

const fn noun(count: usize) -> &'static str {
    if count == 1 { "key" } else { "keys" }
}
