//! The order in which the objects of namespaces are written.
//!
//! The garbage collector deletes an object whose owner is missing, so owners come first. The Namespace comes last. Until it
//! exists, the API server lets no controller create an object that would take the place of a restored one.

use std::collections::{BTreeSet, HashMap};

use prost::bytes::Bytes;

use crate::kubernetes::{Object, ObjectKey, Owner};

/// The stage of the Namespaces.
const LAST_STAGE: u8 = 4;

#[derive(Default)]
pub(super) struct Order {
    pub(super) waves: Vec<Wave>,
    /// The objects that are known to own another one.
    pub(super) owners: BTreeSet<Bytes>,
}

/// Keys that may be written at once, when all earlier waves are written.
pub(super) struct Wave {
    pub(super) keys: Vec<Bytes>,
    /// Whether an earlier wave may have their owners.
    pub(super) is_owned: bool,
}

/// An object that is to be written.
pub(super) struct Node {
    key: Bytes,
    /// What an owner reference has of this object: its UID, or its name if the UID is encrypted.
    id: String,
    owners: Vec<Owner>,
    /// A guess for objects without readable owners. Objects of a higher stage come after all of a lower one.
    stage: u8,
}

impl Node {
    pub(super) fn new(key: &Bytes, parts: ObjectKey<'_>, object: Option<Object>) -> Self {
        let stage = match parts.resource {
            _ if parts.is_namespace() => LAST_STAGE,
            _ if object.is_some() => 0,
            "replicasets" | "jobs" | "controllerrevisions" => 2,
            "pods" | "endpointslices" | "secrets" | "configmaps" => 3,
            _ => 1,
        };
        let (id, owners) =
            object.map_or_else(|| (parts.name.to_owned(), Vec::new()), |object| (object.uid, object.owners));
        // What a Namespace owns must still come before the Namespace.
        let id = if parts.is_namespace() { String::new() } else { id };
        Self { key: key.clone(), id, owners, stage }
    }
}

pub(super) fn order(nodes: &[Node]) -> Order {
    let mut by_id = HashMap::<&str, Vec<usize>>::new();
    for (at, node) in nodes.iter().enumerate().filter(|(_, node)| !node.id.is_empty()) {
        by_id.entry(&node.id).or_default().push(at);
    }
    let mut dependents = vec![Vec::new(); nodes.len()];
    let mut waits_for = vec![0_usize; nodes.len()];
    for (at, node) in nodes.iter().enumerate() {
        for owner in node
            .owners
            .iter()
            .filter_map(|owner| by_id.get(&*owner.uid).or(by_id.get(&*owner.name)))
            .flatten()
        {
            dependents[*owner].push(at);
            waits_for[at] += 1;
        }
    }
    // The stage and the depth of each node. Objects that own each other keep what their other owners have given them.
    let mut ranks: Vec<_> = nodes.iter().map(|node| (node.stage, 0_usize)).collect();
    let mut ready: Vec<_> = (0..nodes.len()).filter(|at| waits_for[*at] == 0).collect();
    while let Some(owner) = ready.pop() {
        let (stage, depth) = ranks[owner];
        for &at in &dependents[owner] {
            ranks[at] = ranks[at].max((stage, depth + 1));
            waits_for[at] -= 1;
            ready.extend((waits_for[at] == 0).then_some(at));
        }
    }
    let mut ranked: Vec<_> = ranks.into_iter().zip(nodes).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    let waves = ranked.chunk_by(|one, other| one.0 == other.0).enumerate().map(|(number, wave)| Wave {
        keys: wave.iter().map(|(_, node)| node.key.clone()).collect(),
        is_owned: number > 0 && wave[0].0.0 < LAST_STAGE,
    });
    let owners = nodes.iter().zip(&dependents).filter(|(_, dependents)| !dependents.is_empty());
    Order { waves: waves.collect(), owners: owners.map(|(node, _)| node.key.clone()).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::Root;

    /// Each object is a path and the names of its owners; `None` if it is encrypted. Returns the names in each wave.
    fn order(objects: &[(&str, Option<&str>)]) -> String {
        let node = |(path, owners): &(&str, Option<&str>)| {
            let key = Bytes::from(format!("/{path}"));
            let parts = Root::new(b"").parse(&key).unwrap();
            let owner =
                |name: &str| Owner { name: name.into(), uid: format!("uid of {name}"), is_controller: false };
            let object = owners.map(|owners| Object {
                uid: format!("uid of {}", parts.name),
                owners: owners.split_whitespace().map(owner).collect(),
                ..Object::default()
            });
            Node::new(&key, parts, object)
        };
        let name = |key: &Bytes| str::from_utf8(key).unwrap().rsplit('/').next().unwrap().to_owned();
        let waves = super::order(&Vec::from_iter(objects.iter().map(node))).waves;
        Vec::from_iter(waves.iter().map(|wave| Vec::from_iter(wave.keys.iter().map(name)).join(" ")))
            .join(", ")
    }

    #[test]
    fn owners_come_first_and_the_namespace_last() {
        let objects = [
            ("configmaps/n/both", Some("set app")),
            ("deployments/n/web", Some("app")),
            ("example.com/apps/n/app", Some("")),
            ("namespaces/n", Some("")),
            ("replicasets/n/set", Some("web")),
            ("secrets/n/orphan", Some("gone n")),
        ];
        assert_eq!(order(&objects), "app orphan, web, set, both, n");
    }

    #[test]
    fn an_encrypted_owner_is_found_by_its_name() {
        let objects = [
            ("deployments/n/web", Some("app")),
            ("example.com/apps/n/app", None),
            ("namespaces/n", None),
            ("replicasets/n/set", None),
            ("roles/n/role", Some("")),
            ("secrets/n/token", None),
        ];
        assert_eq!(order(&objects), "role, app, web, set, token, n");
    }

    #[test]
    fn objects_that_own_each_other_are_written() {
        assert_eq!(
            order(&[("roles/n/a", Some("b")), ("roles/n/b", Some("a")), ("roles/n/c", Some("c"))]),
            "a b c"
        );
    }
}
