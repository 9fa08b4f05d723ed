//! Translates the changed keys of a revision into changes of nodes.

use std::sync::OnceLock;

use api::mvccpb::event::EventType;
use api::mvccpb::{Event as KeyEvent, KeyValue};
use bytes::Bytes;
use prost::Message as _;

use crate::node::{Action, Change, Event, Stored};
use crate::path::{NodePath, Place, place};
use crate::write::removed;

/// A place in the order of all occurrences.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cursor {
    pub(crate) revision: i64,
    /// Only a client of the v3 API changes several nodes in one revision.
    ordinal: usize,
}

impl Cursor {
    /// The place before all occurrences of a revision.
    pub(crate) const fn at(revision: i64) -> Self {
        Self { revision, ordinal: 0 }
    }

    pub(crate) const fn next(self) -> Self {
        Self { ordinal: self.ordinal + 1, ..self }
    }
}

/// What a revision did to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Created,
    Replaced,
    Deleted,
}

impl Effect {
    fn of(event: &KeyEvent, kv: &KeyValue) -> Self {
        match event.r#type() {
            EventType::Delete => Self::Deleted,
            EventType::Put if kv.create_revision == kv.mod_revision => Self::Created,
            EventType::Put => Self::Replaced,
        }
    }
}

/// The changed keys of a node. Both keys change if a directory replaces a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Effects {
    pub(crate) file: Option<Effect>,
    pub(crate) directory: Option<Effect>,
}

/// A change of a node. It has no values, so it is small; they are read when a client waits for the change.
#[derive(Debug)]
pub(crate) struct Occurrence {
    pub(crate) cursor: Cursor,
    pub(crate) path: NodePath,
    pub(crate) effects: Effects,
    /// `None` if a lease has ended, or a client of the v3 API has changed the keys.
    action: Option<Action>,
    /// The response, if it is short. The first waiter creates it for all waiters.
    pub(crate) line: OnceLock<Bytes>,
}

impl Occurrence {
    /// Whether the node was deleted with all nodes below it.
    pub(crate) fn deletes_directory(&self) -> bool {
        self.effects.directory == Some(Effect::Deleted)
    }

    /// Whether the time to live has ended. For statistics: the deletion of a file in a full store counts, too.
    pub(crate) fn is_expiry(&self) -> bool {
        self.action.map_or(self.effects.file == Some(Effect::Deleted), |action| action == Action::Expire)
    }

    /// The event for a client that may see these of the effects, from the node before and after them.
    pub(crate) fn event(
        &self,
        visible: Effects,
        before: Option<&Stored>,
        after: Option<Stored>,
        now: i64,
    ) -> Event {
        let revision = self.cursor.revision;
        let action = match self.action {
            // A directory that the client may not see has replaced the file.
            Some(_) if after.is_none() && visible != self.effects => Action::Delete,
            Some(action) => action,
            None if after.is_some() => Action::Set,
            None if before.is_some_and(|node| node.lease != 0) => Action::Expire,
            None => Action::Delete,
        };
        let created = before.map_or(0, |node| node.created);
        let node = after.map_or_else(
            || removed(&self.path, action, visible.directory.is_some(), revision, created),
            |node| Stored { modified: revision, ..node }.view(now),
        );
        Event { action, node: Some(node), prev_node: before.map(|node| node.view(now)) }
    }
}

/// Returns what happened in these revisions, without the renewals of a time to live.
pub(crate) fn occurrences(events: &[KeyEvent]) -> impl Iterator<Item = Occurrence> {
    let revision = |event: &KeyEvent| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
    let revisions = events.chunk_by(move |one, next| revision(one) == revision(next));
    revisions.flat_map(move |events| in_revision(events, revision(&events[0])))
}

fn in_revision(events: &[KeyEvent], revision: i64) -> Vec<Occurrence> {
    let mut recorded = None;
    let mut nodes = Vec::new();
    // The key of the last deleted directory. The deletions of its content follow, and belong to it.
    let mut deleted: Option<&Bytes> = None;
    for event in events {
        let Some(kv) = &event.kv else { continue };
        let effect = Effect::of(event, kv);
        if effect == Effect::Deleted && deleted.is_some_and(|directory| kv.key.starts_with(directory)) {
            continue;
        }
        match place(&kv.key) {
            Some(Place::File(path)) => nodes.push((path, Effects { file: Some(effect), directory: None })),
            Some(Place::Directory(path)) => {
                if effect == Effect::Deleted {
                    deleted = Some(&kv.key);
                }
                nodes.push((path, Effects { file: None, directory: Some(effect) }));
            }
            Some(Place::Event(directory)) if effect != Effect::Deleted => {
                let decoded = Change::decode(kv.value.clone()).ok();
                recorded = decoded.map(|change| (directory.child(&change.name), change)).or(recorded);
            }
            _ => {}
        }
    }
    let occurrence = |ordinal, path, effects, action| Occurrence {
        cursor: Cursor { revision, ordinal },
        path,
        effects,
        action,
        line: OnceLock::new(),
    };
    match recorded {
        None => (nodes.into_iter().enumerate())
            .map(|(ordinal, (path, effects))| occurrence(ordinal, path, effects, None))
            .collect(),
        Some((_, change)) if change.refresh => Vec::new(),
        Some((path, change)) => {
            // The other nodes are directories that were created above it.
            let own = || nodes.iter().filter(|(changed, _)| *changed == path).map(|(_, effects)| effects);
            let effects = Effects {
                file: own().find_map(|effects| effects.file),
                directory: own().find_map(|effects| effects.directory),
            };
            vec![occurrence(0, path, effects, Some(change.action()))]
        }
    }
}
