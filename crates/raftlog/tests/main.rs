//! Tests of the public interface: one node, clusters of nodes, and replicas.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod cluster;
mod journal;
mod node;
mod replica;
