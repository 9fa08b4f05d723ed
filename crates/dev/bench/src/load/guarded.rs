//! Updates as Kubernetes makes them: a put if the mod revision of the key is the one last seen.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result};
use api::etcdserverpb as pb;
use bytes::Bytes;

use crate::closed_loop::Load;
use crate::messages::{self, frame};

/// Writes each key once, and then keys at random. No key is in flight twice, so there must be a key for each slot.
pub(super) struct Guarded {
    /// Each key with its mod revision.
    keys: Vec<(Bytes, i64)>,
    unwritten: Range<usize>,
    /// The written keys that are not in flight.
    idle: Vec<usize>,
    /// The key of each slot.
    in_flight: HashMap<usize, usize>,
    /// The size of the value, by the number of the key.
    size: fn(usize) -> usize,
    /// Makes a value from a number and a size.
    pub(super) value: fn(u64, usize) -> Bytes,
    requests: u64,
    /// See [`Load::interval`].
    pub(super) interval: Duration,
}

impl Guarded {
    pub(super) fn new(keys: impl Iterator<Item = String>, size: fn(usize) -> usize) -> Self {
        let keys: Vec<_> = keys.map(|key| (key.into(), 0)).collect();
        let unwritten = 0..keys.len();
        let idle = Vec::new();
        let in_flight = HashMap::new();
        Self {
            keys,
            unwritten,
            idle,
            in_flight,
            size,
            value: messages::value_of,
            requests: 0,
            interval: Duration::ZERO,
        }
    }

    /// The small objects with which this number of nodes show that they are alive.
    pub(super) fn node_leases(nodes: usize) -> Self {
        let keys = (0..nodes).map(|node| format!("/registry/leases/node-{node:0>6}"));
        Self::new(keys, |_| messages::VALUE_BYTES)
    }
}

impl Load for Guarded {
    const WANTS_ANSWERS: bool = true;

    fn request(&mut self, slot: usize, out: &mut Vec<u8>) {
        self.requests += 1;
        let random = (self.requests.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as usize;
        let number = self.unwritten.next().unwrap_or_else(|| self.idle.swap_remove(random % self.idle.len()));
        self.in_flight.insert(slot, number);
        let (key, mod_revision) = &self.keys[number];
        let value = (self.value)(self.requests, (self.size)(number));
        let put = pb::request_op::Request::RequestPut(messages::put(key.clone(), messages::stamped(value)));
        frame(&messages::guarded(key, put, *mod_revision), out);
    }

    fn answer(&mut self, slot: usize, body: &[u8]) -> Result<()> {
        let number = self.in_flight.remove(&slot).context("a response without a request")?;
        self.idle.push(number);
        let answer: pb::TxnResponse = messages::unframed(body)?;
        self.keys[number].1 = if answer.succeeded {
            answer.header.context("a response without a header")?.revision
        } else {
            // An earlier load wrote the key; continue from its current revision.
            messages::conflicting_revision(answer)?
        };
        Ok(())
    }

    fn interval(&self) -> Duration {
        self.interval
    }
}
