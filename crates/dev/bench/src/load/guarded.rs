//! Updates as Kubernetes makes them: a put if the mod revision of the key is the one last seen.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, bail};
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
    /// The bytes of all keys and values so far.
    pub(super) bytes: u64,
    /// The highest revision so far.
    pub(super) revision: i64,
    /// See [`Load::interval`].
    pub(super) interval: Duration,
}

impl Guarded {
    pub(super) fn new(keys: impl Iterator<Item = String>, size: fn(usize) -> usize) -> Self {
        let keys: Vec<_> = keys.map(|key| (key.into(), 0)).collect();
        let (unwritten, idle, in_flight) = (0..keys.len(), Vec::new(), HashMap::new());
        Self {
            keys,
            unwritten,
            idle,
            in_flight,
            size,
            value: messages::value_of,
            requests: 0,
            bytes: 0,
            revision: 0,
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
        let ((key, mod_revision), value) =
            (&self.keys[number], (self.value)(self.requests, (self.size)(number)));
        let value = messages::stamped(value);
        self.bytes += (key.len() + value.len()) as u64;
        frame(&messages::guarded_put(key, value, *mod_revision), out);
    }

    fn answer(&mut self, slot: usize, body: &[u8]) -> Result<()> {
        let number = self.in_flight.remove(&slot).context("a response without a request")?;
        self.idle.push(number);
        let answer: pb::TxnResponse = messages::unframed(body)?;
        let revision = answer.header.context("a response without a header")?.revision;
        self.revision = self.revision.max(revision);
        if answer.succeeded {
            self.keys[number].1 = revision;
            return Ok(());
        }
        // An earlier load wrote the key; continue from its current revision.
        let first = answer.responses.into_iter().next().and_then(|op| op.response);
        let Some(pb::response_op::Response::ResponseRange(range)) = first else {
            bail!("a failed transaction without the result of its read");
        };
        self.keys[number].1 =
            range.kvs.first().context("the key of a failed comparison does not exist")?.mod_revision;
        Ok(())
    }

    fn interval(&self) -> Duration {
        self.interval
    }
}
