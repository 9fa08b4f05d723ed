//! The keys that the flags select. No value is needed for that, because values may be encrypted.

use std::collections::BTreeSet;

use super::meanwhile::Meanwhile;
use super::source::Source;
use crate::command::key_range::KeyRange;
use crate::failure::{Failure, Result};
use crate::flags::Parsed;
use crate::go::quote;
use crate::kubernetes::{Object, ObjectKey, Root};

#[derive(Clone, Debug)]
pub(super) struct Selection {
    pub(super) prefixes: Vec<Vec<u8>>,
    pub(super) exact_keys: BTreeSet<Vec<u8>>,
    pub(super) namespaces: BTreeSet<String>,
    pub(super) root: Root,
    /// Whether the selected keys that the source lacks are deleted.
    pub(super) deletes_newer: bool,
    /// The ranges of the prefixes and the exact keys. No two overlap, so no key is compared twice.
    pub(super) ranges: Vec<KeyRange>,
}

impl Selection {
    pub(super) fn parse(parsed: &Parsed) -> Result<Self> {
        let flags = ["prefix", "exact-key", "namespace"];
        let values = flags.map(|flag| parsed.all(flag));
        if values.iter().all(Vec::is_empty) {
            return Err(Failure::bad_args("backup restore-keys needs --prefix, --exact-key or --namespace"));
        }
        // An empty prefix is mostly a variable that is not set, and would roll all keys back.
        if let Some((flag, _)) =
            flags.iter().zip(&values).find(|(_, values)| values.iter().any(Vec::is_empty))
        {
            return Err(Failure::bad_args(format!("--{flag} must not be empty")));
        }
        let [prefixes, exact_keys, namespaces] = values;
        let mut ranges = Vec::<KeyRange>::new();
        let of_prefixes = prefixes.iter().map(|prefix| KeyRange::prefix(prefix));
        for range in of_prefixes.chain(exact_keys.iter().map(|key| KeyRange::key(key))) {
            if !ranges.iter().any(|other| other.includes(&range)) {
                ranges.retain(|other| !range.includes(other));
                ranges.push(range);
            }
        }
        Ok(Self {
            prefixes,
            exact_keys: exact_keys.into_iter().collect(),
            namespaces: namespaces.iter().map(|name| namespace(name)).collect::<Result<_>>()?,
            root: Root::new(&parsed.all("etcd-prefix").pop().unwrap_or_else(|| "/registry".into())),
            deletes_newer: parsed.on("delete-newer"),
            ranges,
        })
    }

    /// Ranges without overlaps that have all selected keys. They may have others, too.
    pub(super) fn outline(&self) -> Vec<KeyRange> {
        let mut outline = self.ranges.clone();
        let objects = KeyRange::prefix(&self.root.join(""));
        if !self.namespaces.is_empty() && !outline.iter().any(|range| range.includes(&objects)) {
            outline.retain(|range| !objects.includes(range));
            outline.push(objects);
        }
        outline
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.ranges.iter().any(|range| range.contains(key)) || self.in_namespace(key).is_some()
    }

    /// The parts of a key that `--namespace` selects.
    pub(super) fn in_namespace<'k>(&self, key: &'k [u8]) -> Option<ObjectKey<'k>> {
        self.root.parse(key).filter(|parts| parts.scope().is_some_and(|name| self.namespaces.contains(name)))
    }

    /// Whether a live object of a namespace stays, because it is another object than the old one. Replacing it would orphan its
    /// dependents, and for a claim release its volume.
    pub(super) fn keeps(&self, key: &[u8], old: &Object, live_uid: &str) -> bool {
        old.uid != live_uid
            && !self.deletes_newer
            && !self.exact_keys.contains(key)
            && self.in_namespace(key).is_some()
    }

    pub(super) fn namespace_key(&self, name: &str) -> Vec<u8> {
        self.root.join(&format!("namespaces/{name}"))
    }

    /// Fails if a flag has nothing to restore or to delete, because the flag or the point is then a mistake.
    pub(super) fn expect_keys(&self, source: &Source, meanwhile: &Meanwhile) -> Result {
        let is_idle = |range: KeyRange| {
            let deletes = self.deletes_newer && meanwhile.has_seen(&range);
            Ok::<_, Failure>(!deletes && source.keys(&range, 1)?.is_empty())
        };
        for prefix in &self.prefixes {
            if is_idle(KeyRange::prefix(prefix))? {
                return Err(source.lacks(&format!("key with prefix {}", quote(prefix))));
            }
        }
        for key in &self.exact_keys {
            if is_idle(KeyRange::key(key))? {
                return Err(source.lacks(&format!("key {}", quote(key))));
            }
        }
        for name in &self.namespaces {
            let key = self.namespace_key(name);
            if source.get(&key)?.is_none() {
                let hint = format!("Its key would be {}. --etcd-prefix selects another prefix.", quote(&key));
                return Err(source.lacks(&format!("namespace {name}")).with_hint(hint));
            }
        }
        Ok(())
    }
}

fn namespace(name: &[u8]) -> Result<String> {
    if !name.iter().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-')) {
        return Err(Failure::bad_args(format!(
            "{} is no namespace: a name has only a-z, 0-9 and -. For several namespaces, repeat --namespace",
            quote(name)
        )));
    }
    Ok(String::from_utf8_lossy(name).into_owned())
}
