//! Checks that the audit log of a member has a line or a gap for each change.

use std::fs;
use std::path::PathBuf;

use bytes::Bytes;
use serde_json::Value;

use crate::machine::Machine;
use crate::trace::check;
use crate::world::{World, sleep};

/// The file of a member. The second one has none, because each member has its own setting.
pub(crate) fn path(world: &World, machine: &Machine) -> Option<PathBuf> {
    (world.scenario.has_audit_logs && machine.number != 2).then(|| format!("{machine}.audit").into())
}

/// Waits until the files of the members reach this revision.
pub(crate) async fn check(world: &World, revision: i64) {
    for machine in world.members() {
        let Some(path) = path(world, machine) else { continue };
        while check_lines(world, machine, &fs::read_to_string(&path).unwrap_or_default()) < revision {
            sleep(100).await;
        }
    }
}

/// Returns the last revision that is complete. A crash may lose the lines before a start.
fn check_lines(world: &World, machine: &Machine, text: &str) -> i64 {
    let history = world.history.get();
    let all = (Bytes::new(), Bytes::from_static(&[0xff]));
    // The changes of the revision `last` that have no line yet, unless a gap has that revision.
    let mut last = 0;
    let mut missing = Vec::new();
    let mut is_in_gap = false;
    for line in text.lines().map(|line| serde_json::from_str::<Value>(line).expect("a line is JSON")) {
        match (line["event"].as_str(), line["revision"].as_i64()) {
            (Some("start"), Some(revision)) => {
                check!(last == 0 || revision <= last, "{machine} lacks a gap before {line}");
                last = revision;
                missing = Vec::new();
                is_in_gap = false;
            }
            (Some("gap"), Some(revision)) => {
                let first = line["first_revision"].as_i64().expect("a gap has two ends");
                check!(
                    first <= last + i64::from(missing.is_empty() || line["result"] == "not_recorded"),
                    "{machine} lacks audit lines before {line}"
                );
                last = revision;
                missing = Vec::new();
                is_in_gap = true;
            }
            (Some(event @ ("put" | "delete")), Some(revision)) if revision != last || !is_in_gap => {
                if revision != last {
                    check!(
                        revision == last + 1 && missing.is_empty(),
                        "{machine} lacks audit lines before {line}"
                    );
                    last = revision;
                    missing = history.changes(&all, revision, revision);
                    is_in_gap = false;
                }
                let key = line["key"].as_str().unwrap_or_default();
                let found =
                    missing.iter().position(|kv| kv.key == key && (kv.version > 0) == (event == "put"));
                check!(found.is_some(), "{machine} has an audit line without a change: {line}");
                missing.swap_remove(found.unwrap_or_default());
            }
            _ => {}
        }
    }
    last - i64::from(!missing.is_empty())
}
