//! The words with which the log names members, and the direction of an attempt.

use std::collections::BTreeMap;

use datadir::MemberRecord;
use datadir::takeover::Store;

/// The names of the members, by their ids.
#[derive(Clone, Debug, Default)]
pub(super) struct Names(BTreeMap<u64, String>);

impl Names {
    pub(super) fn of(members: &[MemberRecord]) -> Self {
        let named = members.iter().filter(|member| !member.name.is_empty());
        Self(named.map(|member| (member.id, member.name.clone())).collect())
    }

    /// Names need not be unique, so the id follows.
    pub(super) fn one(&self, id: u64) -> String {
        self.0.get(&id).map_or_else(|| format!("{id:x}"), |name| format!("{name} ({id:x})"))
    }

    pub(super) fn list(&self, ids: impl IntoIterator<Item = u64>) -> String {
        ids.into_iter().map(|id| self.one(id)).collect::<Vec<_>>().join(", ")
    }
}

/// The change that leads to `target`.
pub(super) const fn change(target: Store) -> &'static str {
    match target {
        Store::Etcd => "rollback",
        Store::EtcdRs => "takeover",
    }
}
