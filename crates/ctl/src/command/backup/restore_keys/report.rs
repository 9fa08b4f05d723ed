//! Prints what happens to each key, and the totals.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use prost::bytes::Bytes;
use serde_json::{Value, json};

use super::source::Source;
use crate::command::backup::counted;
use crate::command::say;
use crate::failure::{Failure, Result};
use crate::go::{printable, quote};
use crate::output::out;
use crate::progress::{self, Progress};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    Created,
    Updated,
    Deleted,
    /// The cluster has the same value and lease.
    Unchanged,
    /// The source does not have the key, and it stays.
    Newer,
    /// The live object has the name of the old one, but another UID.
    Recreated,
    /// An Event, or an object that its controller creates again.
    Transient,
    /// Without its lease, a lock would be held for ever.
    LeaseEnded,
    /// Kubernetes would delete the object again.
    Terminating,
    EncryptedNamespace,
    AddressInUse,
    /// Another client has changed the key after it was compared, or after `--unchanged-since`.
    Conflict,
    /// The value fitted into a put, but does not fit into a transaction.
    TooLarge,
    /// The object was created, and is gone again.
    Collected,
}

/// Each outcome with its field in JSON and its words in a line.
const OUTCOMES: [(Outcome, &str, &str); 14] = [
    (Outcome::Created, "created", "create"),
    (Outcome::Updated, "updated", "update"),
    (Outcome::Deleted, "deleted", "delete"),
    (Outcome::Unchanged, "unchanged", "unchanged"),
    (Outcome::Newer, "newer", "keep (did not exist then)"),
    (Outcome::Recreated, "recreated", "keep (was created again)"),
    (Outcome::Transient, "transient", "leave out (transient)"),
    (Outcome::LeaseEnded, "lease_ended", "leave out (its lease has ended)"),
    (Outcome::Terminating, "terminating", "leave out (Kubernetes was deleting it)"),
    (Outcome::EncryptedNamespace, "encrypted_namespace", "leave out (encrypted, so it may be terminating)"),
    (Outcome::AddressInUse, "address_in_use", "leave out (its IP or node port is in use)"),
    (Outcome::Conflict, "conflict", "leave out (changed meanwhile)"),
    (Outcome::TooLarge, "too_large", "leave out (too large for a transaction)"),
    (Outcome::Collected, "collected", "deleted again by Kubernetes"),
];

impl Outcome {
    pub(super) const fn is_write(self) -> bool {
        matches!(self, Self::Created | Self::Updated | Self::Deleted)
    }

    /// Whether `--diff` shows the old value. A user may have to apply a value by hand that was left out.
    pub(super) fn has_diff(self) -> bool {
        self.is_listed() && self != Self::Newer
    }

    /// The other outcomes are only counted.
    const fn is_listed(self) -> bool {
        !matches!(self, Self::Unchanged | Self::Transient)
    }

    const fn remedy(self) -> Option<&'static str> {
        Some(match self {
            Self::AddressInUse => {
                "Delete the Service that has the IP or node port, and repeat. --diff shows the old Service."
            }
            Self::Conflict => {
                "Other clients have changed these keys. For a new preview, leave out --unchanged-since and --yes."
            }
            Self::Collected => {
                "The garbage collector has deleted restored owners. Restart kube-controller-manager, and repeat the command \
                 without --unchanged-since."
            }
            _ => return None,
        })
    }

    fn names(self) -> (&'static str, &'static str) {
        let (_, field, words) =
            OUTCOMES.iter().find(|(known, ..)| *known == self).expect("each outcome is listed");
        (field, words)
    }
}

pub(super) struct Change {
    pub(super) key: Bytes,
    pub(super) outcome: Outcome,
    /// Whether the source has the key.
    pub(super) is_old: bool,
    /// Whether the command fails if Kubernetes does not keep the object: `--exact-key` names it, or it has dependents.
    pub(super) is_essential: bool,
    /// For an object of a selected namespace: its kind, or its resource if it is encrypted.
    pub(super) kind: Option<String>,
    pub(super) diff: Option<String>,
}

type Counts = BTreeMap<Outcome, u64>;

pub(super) struct Report {
    /// The listed keys by the field of their outcome, and the diffs. `None` if lines are printed instead.
    json: Option<BTreeMap<&'static str, Vec<Value>>>,
    counts: Counts,
    kinds: BTreeMap<String, Counts>,
    /// The outcomes that fail the command.
    failures: Counts,
    /// The objects of namespaces that were created since the last [`take_created`](Self::take_created).
    created: Vec<Bytes>,
    /// The numbers of the source's keys that are compared, and that are selected.
    compared: u64,
    selected: u64,
    progress: Progress,
}

impl Report {
    pub(super) fn new(is_json: bool, selected: u64) -> Self {
        Self {
            json: is_json.then(BTreeMap::new),
            counts: Counts::new(),
            kinds: BTreeMap::new(),
            failures: Counts::new(),
            created: Vec::new(),
            compared: 0,
            selected,
            progress: Progress::logged("restoring keys"),
        }
    }

    pub(super) fn add(&mut self, Change { key, outcome, is_old, is_essential, kind, diff }: Change) {
        *self.counts.entry(outcome).or_default() += 1;
        if let Some(kind) = kind {
            self.created.extend((outcome == Outcome::Created).then(|| key.clone()));
            *self.kinds.entry(kind).or_default().entry(outcome).or_default() += 1;
        }
        let is_failure = matches!(outcome, Outcome::AddressInUse | Outcome::Conflict | Outcome::TooLarge);
        if is_failure || (is_essential && matches!(outcome, Outcome::Terminating | Outcome::Collected)) {
            *self.failures.entry(outcome).or_default() += 1;
        }
        let (field, words) = outcome.names();
        match &mut self.json {
            _ if !outcome.is_listed() => {}
            Some(json) => {
                let key = BASE64.encode(key);
                if let Some(diff) = diff {
                    json.entry("diffs").or_default().push(json!({ "key": key, "diff": diff }));
                }
                json.entry(field).or_default().push(key.into());
            }
            // A closed pipe must not end the writes halfway. The summary reports it.
            None => self
                .progress
                .print_above(|| drop(out(format!("{words} {}\n{}", quote(&key), diff.unwrap_or_default())))),
        }
        self.compared += u64::from(is_old);
        let part = progress::part(self.compared, self.selected);
        self.progress.show(Some(part), || format!("{} of {}", self.compared, counted(self.selected, "key")));
    }

    pub(super) fn take_created(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.created)
    }

    fn count(&self, outcome: Outcome) -> u64 {
        self.counts.get(&outcome).copied().unwrap_or(0)
    }

    pub(super) fn changes(&self) -> u64 {
        self.counts.iter().filter(|(outcome, _)| outcome.is_write()).map(|(_, count)| count).sum()
    }

    pub(super) fn print(&mut self, source: &Source, is_written: bool, since: i64) -> Result {
        self.progress.hide();
        if let Some(mut lists) = self.json.take() {
            let mut json = json!({ "point": source.json(), "written": is_written, "unchanged_since": since });
            for (outcome, field, _) in OUTCOMES {
                let list = Value::from(lists.remove(field).unwrap_or_default());
                json[field] = if outcome.is_listed() { list } else { self.count(outcome).into() };
            }
            json["diffs"] = lists.remove("diffs").unwrap_or_default().into();
            let fields = |counts: &Counts| {
                Value::from_iter(counts.iter().map(|(outcome, count)| (outcome.names().0, *count)))
            };
            json["kinds"] = self.kinds.iter().map(|(kind, counts)| (kind, fields(counts))).collect();
            return say(json.to_string());
        }
        for (kind, counts) in &self.kinds {
            let counts = Vec::from_iter(
                counts.iter().map(|(outcome, count)| format!("{count} {}", outcome.names().1)),
            );
            say(format!("{}: {}", printable(kind.as_bytes()), counts.join(", ")))?;
        }
        if !self.kinds.is_empty() {
            say("Only objects return. The data of deleted volumes does not.")?;
        }
        if self.count(Outcome::Recreated) > 0 {
            say("--delete-newer replaces the objects that were created again, and deletes all newer ones.")?;
        }
        let verb = if is_written { "Changed" } else { "Would change" };
        let changes = counted(self.changes(), "key");
        say(format!("{verb} {changes} to {source}; {} unchanged", self.count(Outcome::Unchanged)))
    }

    pub(super) fn verdict(&self) -> Result {
        let failure = match self.failures.values().sum::<u64>() {
            0 => return Ok(()),
            count => Failure::error(format!("could not write {}", counted(count, "key"))),
        };
        let hints = Vec::from_iter(self.failures.keys().filter_map(|outcome| outcome.remedy()));
        Err(if hints.is_empty() { failure } else { failure.with_hint(hints.join("\n")) })
    }
}
