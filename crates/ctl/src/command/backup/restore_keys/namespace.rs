//! The rules for a whole namespace: what it does without, and when it cannot be restored.
//!
//! A namespace is refused if it is terminating, now or in the source. Kubernetes would delete each object that returns to it.

use api::mvccpb::KeyValue;
use backup::{Backup, RestoreOptions, Restored, SnapshotFile, Target};
use client::Client;
use mvcc::RangeOptions;

use super::selection::Selection;
use super::this_command;
use crate::command::Session;
use crate::command::backup::with_progress;
use crate::failure::{Failure, Result};
use crate::kubernetes::{Object, ObjectKey, is_terminating};
use crate::signals::Signals;

/// Whether an object is an Event, or one that its controller creates again.
pub(super) fn is_transient(parts: ObjectKey<'_>, object: Option<&Object>) -> bool {
    match parts.resource {
        "events" => true,
        "pods" | "endpointslices" => {
            object.is_some_and(|object| object.owners.iter().any(|owner| owner.is_controller))
        }
        _ => false,
    }
}

/// Checks the live Namespaces.
pub(super) async fn refuse_terminating(session: &Session, client: &Client, selection: &Selection) -> Result {
    for name in &selection.namespaces {
        let live = session.within(client.get(selection.namespace_key(name))).await?;
        if live.kvs.iter().any(|kv| is_terminating(&kv.value)) {
            let text = format!("the namespace {name} is still terminating; nothing was written");
            let hint = format!(
                "Repeat the command when it is gone. `kubectl describe namespace {name}` shows what is left."
            );
            return Err(Failure::error(text).with_hint(hint));
        }
    }
    Ok(())
}

pub(super) fn check_file(file: &SnapshotFile, selection: &Selection) -> Result {
    for name in &selection.namespaces {
        if file.get(&selection.namespace_key(name))?.is_some_and(|kv| is_terminating(&kv.value)) {
            let text = format!("the namespace {name} is terminating in this snapshot; nothing was written");
            return Err(Failure::error(text).with_hint("Use an earlier snapshot."));
        }
    }
    Ok(())
}

/// Checks a point of a backup. The error names the last point before the deletion.
pub(super) async fn check_point(
    backup: &Backup,
    options: &RestoreOptions,
    restored: &Restored,
    selection: &Selection,
    signals: &mut Signals,
) -> Result {
    for name in &selection.namespaces {
        let key = RangeOptions::new(selection.namespace_key(name), "");
        let Some(version) = restored.range(&key)?.pop().filter(|kv| is_terminating(&kv.value)) else {
            continue;
        };
        let text =
            format!("the namespace {name} was terminating at {}; nothing was written", restored.point());
        let chain = options
            .chain
            .as_ref()
            .map(|_| format!(" --chain {}", restored.point().chain))
            .unwrap_or_default();
        let hint = match Box::pin(last_active(backup, options, restored, version, signals)).await {
            Ok(revision) => format!(
                "The last point before its deletion is revision {revision}. For a preview, run:\n  {}",
                this_command(&format!("--to-revision {revision}{chain}"))
            ),
            Err(failure) => format!("No earlier point was found: {}", failure.message.unwrap_or_default()),
        };
        return Err(Failure::error(text).with_hint(hint));
    }
    Ok(())
}

/// The revision before the first terminating version. If a state has compacted that history, an earlier state is rebuilt.
async fn last_active(
    backup: &Backup,
    options: &RestoreOptions,
    restored: &Restored,
    mut version: KeyValue,
    signals: &mut Signals,
) -> Result<i64> {
    let mut earlier = None::<Restored>;
    let mut options = options.clone();
    loop {
        let mut key = RangeOptions::new(version.key, "");
        key.revision = version.mod_revision - 1;
        if key.revision < earlier.as_ref().unwrap_or(restored).compact_revision() {
            drop(earlier);
            options.target = Target::Revision(key.revision);
            earlier = Some(with_progress(backup, signals, Box::pin(backup.restore(&options))).await?);
        }
        // Revision 0 would mean the current one.
        let before =
            (key.revision > 0).then(|| earlier.as_ref().unwrap_or(restored).range(&key)).transpose()?;
        match before.and_then(|mut kvs| kvs.pop()) {
            Some(before) if is_terminating(&before.value) => version = before,
            Some(_) => return Ok(key.revision),
            None => return Err(Failure::error("the namespace was terminating when its key was created")),
        }
    }
}
