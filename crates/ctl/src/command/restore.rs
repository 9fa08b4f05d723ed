//! `restore` and `undelete`: write an old value of a key back.
//!
//! The write is a transaction that fails if the key was changed since it was read.

pub(super) mod deletion;
mod prefix;
mod terminating;

use api::etcdserverpb::PutResponse;
use api::mvccpb::KeyValue;
use client::{Client, Compare, LeaseId, Put, Txn};

use self::deletion::Scope;
use super::history::{self, missing, value};
use super::{Command, Invocation, Session};
use crate::failure::{Failure, Result};
use crate::flags::{Flag, Parsed};
use crate::go::quote;
use crate::output::err_line;
use crate::printer::Answer;

pub(super) static RESTORE: Command = Command {
    name: "restore",
    usage: "--rev=<revision> <key>",
    short: "Sets a key to the value that it had at a revision",
    long: "Sets a key to the value that it had at a revision.\n\
           \n\
           A key that exists keeps its lease. 'history' lists the revisions. To restore\n\
           a whole cluster from a file, use 'snapshot restore'.",
    flags: &[Flag::int("rev", "the revision with the value to write back")],
    action: run!(restore),
};

pub(super) static UNDELETE: Command = Command {
    name: "undelete",
    usage: "[options] <key>",
    short: "Creates deleted keys again with their last values",
    long: "Creates a deleted key again with its last value, and without a lease. It is\n\
           too late if the cluster was compacted after the key was deleted.\n\
           \n\
           With --prefix, undoes the latest deletion of keys with that prefix. The keys\n\
           get their leases back. A key is left out if it exists again, was deleted again,\n\
           or its lease has ended. The keys are written one by one; an interrupted command\n\
           can be retried. Kubernetes deletes each object in a revision of its own, and\n\
           --since undoes all those deletions.\n\
           \n\
           A Kubernetes object gets its last version without a deletion timestamp, unless\n\
           it is encrypted. Kubernetes deletes it again if its owner is missing.\n\
           \n\
           --write-out=json reports the revision, the counts deleted and restored, and the\n\
           keys that were left out, in base64: exists, deleted_again, other_deletions,\n\
           lease_ended, no_value, terminating and too_large.",
    flags: &[
        Flag::bool("prefix", "undo a deletion of keys with this prefix"),
        Flag::int("rev", "with --prefix, the revision of the deletion (0: latest)"),
        Flag::int("since", "with --prefix, undo all deletions from this revision on"),
    ],
    action: run!(undelete),
};

async fn restore(invocation: Invocation) -> Result {
    let [key] = invocation.args() else {
        return Err(Failure::bad_args("restore command requires one key as its argument"));
    };
    let key = key.clone();
    let revision = invocation.parsed.int("rev");
    if revision <= 0 {
        return Err(Failure::bad_args("restore command requires a revision, as --rev=<revision>"));
    }
    let (session, client) = invocation.connect().await?;
    let then = match session.within(client.get(key.clone()).revision(revision)).await {
        Err(error) if error.is(api::status::COMPACTED) => {
            return Err(Failure::error(format!(
                "revision {revision} is compacted; `history` shows what is left of the key"
            )));
        }
        then => then?,
    };
    let Some(old) = then.kvs.into_iter().next() else {
        return Err(Failure::error(format!("key {} did not exist at revision {revision}", quote(&key))));
    };
    let active = last_active(&session, &client, old.clone()).await?;
    if active.mod_revision != old.mod_revision {
        return Err(Failure::error(format!(
            "at revision {revision}, key {} has a deletion timestamp, so Kubernetes would delete it; nothing was written",
            quote(&key)
        ))
        .with_hint(format!("For the version before, repeat the command with --rev={}.", active.mod_revision)));
    }
    let now = session.within(client.get(key)).await?;
    write(&session, &client, old, now.kvs.first()).await
}

async fn undelete(invocation: Invocation) -> Result {
    let [key] = invocation.args() else {
        return Err(Failure::bad_args("undelete command requires one key as its argument"));
    };
    let key = key.clone();
    match scope(&invocation.parsed)? {
        scope if invocation.parsed.on("prefix") => {
            return prefix::undelete(&invocation.session()?.0, &key, scope).await;
        }
        Scope::Latest => {}
        Scope::At(_) => {
            return Err(Failure::bad_args(
                "--rev requires --prefix; `restore` writes an old value of one key",
            ));
        }
        Scope::Since(_) => return Err(Failure::bad_args("--since requires --prefix")),
    }
    let (session, client) = invocation.connect().await?;
    // The deletion, and the value before it.
    let history = history::read(&session, &client, &key, 2).await?;
    let last = history.events.back().ok_or_else(|| missing(&key, &history))?;
    if value(last).is_some() {
        return Err(Failure::error(format!(
            "key {} exists; `restore` sets it to an older value",
            quote(&key)
        )));
    }
    let Some(old) = history.events.iter().rev().find_map(value) else {
        return Err(missing(&key, &history));
    };
    let last_revision = old.mod_revision;
    let old = last_active(&session, &client, old).await?;
    let revision = old.mod_revision;
    let lease = old.lease;
    write(&session, &client, old, None).await?;
    if revision != last_revision {
        err_line(format!(
            "The key has its value of revision {revision}, from before Kubernetes began to delete it."
        ));
    }
    if lease != 0 {
        err_line(format!("The key had lease {}; now it has none.", LeaseId::new(lease)));
    }
    Ok(())
}

/// The deletions that the flags of `undelete` select.
fn scope(parsed: &Parsed) -> Result<Scope> {
    match (parsed.int("rev"), parsed.is_set("since").then(|| parsed.int("since"))) {
        (..0, _) => Err(Failure::bad_args("--rev must not be negative")),
        (0, None) => Ok(Scope::Latest),
        (revision, None) => Ok(Scope::At(revision)),
        (0, Some(..=0)) => Err(Failure::bad_args("--since must be at least 1")),
        (0, Some(revision)) => Ok(Scope::Since(revision)),
        (_, Some(_)) => Err(Failure::bad_args("give either --rev or --since")),
    }
}

async fn last_active(session: &Session, client: &Client, version: KeyValue) -> Result<KeyValue> {
    let key = quote(&version.key);
    terminating::last_active(session, client, version).await?.ok_or_else(|| {
        Failure::error(format!(
            "key {key} has a deletion timestamp, so Kubernetes would delete it, and the history has no earlier version; \
             nothing was written"
        ))
        .with_hint(terminating::REMEDY)
    })
}

/// Writes an old value, unless the key has changed since it was `now`.
async fn write(session: &Session, client: &Client, old: KeyValue, now: Option<&KeyValue>) -> Result {
    let unchanged = Compare::mod_revision(old.key.clone()).equal(now.map_or(0, |kv| kv.mod_revision));
    let mut put = Put::new(old.key.clone(), old.value);
    if now.is_some() {
        put = put.ignore_lease();
    }
    let response = session.within(client.txn(Txn::new().when([unchanged]).then([put]))).await?;
    if !response.succeeded {
        return Err(Failure::error(format!(
            "key {} was changed in the meantime; nothing was written",
            quote(&old.key)
        )));
    }
    session.print(&Answer::Put(&PutResponse { header: response.header, prev_kv: None }))
}
