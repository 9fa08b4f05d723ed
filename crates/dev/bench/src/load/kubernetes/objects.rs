//! The keys, sizes and values of Kubernetes objects. The sizes are those that an API server stores, with managed fields.

use std::cell::Cell;

use bytes::Bytes;

pub(super) const PODS: &str = "/registry/pods/";
pub(super) const NODES: &str = "/registry/minions/";
pub(super) const LEASES: &str = "/registry/leases/";
pub(super) const EVENTS: &str = "/registry/events/";

pub(super) const NODE_BYTES: usize = 4360;
pub(super) const LEASE_BYTES: usize = 340;
pub(super) const EVENT_BYTES: usize = 545;
/// The size of a role or another object that the API server creates for itself.
pub(super) const BUILT_IN_BYTES: usize = 720;

const NAMESPACES: usize = 25;
const APPLICATIONS: usize = 50;

/// A source of values that all differ.
#[derive(Debug)]
pub(super) struct Objects {
    value: fn(u64, usize) -> Bytes,
    made: Cell<u64>,
}

impl Objects {
    /// `value` makes a value from a number and a size.
    pub(super) const fn new(value: fn(u64, usize) -> Bytes) -> Self {
        Self { value, made: Cell::new(0) }
    }

    /// A new value of this size.
    pub(super) fn value(&self, bytes: usize) -> Bytes {
        (self.value)(self.number(), bytes)
    }

    /// A new key for an event of a pod.
    pub(super) fn event_key(&self, pod: usize) -> Bytes {
        format!("{EVENTS}{}.{:016x}", pod_name(pod), self.number()).into()
    }

    fn number(&self) -> u64 {
        self.made.replace(self.made.get() + 1)
    }
}

pub(super) fn pod_key(pod: usize) -> Bytes {
    format!("{PODS}{}", pod_name(pod)).into()
}

fn pod_name(pod: usize) -> String {
    format!("team-{:03}/app-{:03}-5f8b7c6d94-{pod:07}", pod % NAMESPACES, pod % APPLICATIONS)
}

/// The size of a running pod: 4 to 9 kB, for one to three containers.
pub(super) const fn pod_bytes(pod: usize) -> usize {
    let application = pod % APPLICATIONS;
    let containers = [1, 1, 2, 2, 3][pod % 5];
    1850 + 2100 * containers + 12 * application
}

pub(super) fn node_name(node: usize) -> String {
    format!("node-{node:05}.zone-{}.example", node % 3)
}

/// The number at a position in a scattered order of all numbers below `count`.
pub(super) const fn scattered(position: usize, count: usize) -> usize {
    const PRIME: usize = 2_654_435_761;
    position * PRIME % count
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn scattered_pods_have_distinct_keys_and_6_kb_on_average() {
        for count in [3000, 30_000] {
            let pods = || (0..count).map(|position| scattered(position, count));
            assert_eq!(pods().map(pod_key).collect::<BTreeSet<_>>().len(), count);
            assert!((5900..6000).contains(&(pods().map(pod_bytes).sum::<usize>() / count)));
        }
    }
}
