//! What the commands know about the keys and values of Kubernetes.
//!
//! A built-in object is stored as a mark and a `runtime.Unknown` in protobuf, which has the type and the encoded object. A
//! custom resource is stored as JSON. The API server may encrypt either.

mod key;
mod object;
mod schema;
#[cfg(test)]
pub(crate) mod testing;
mod tree;
mod wire;

pub(crate) use self::key::{ObjectKey, Root};
pub(crate) use self::object::{Address, Object, Owner, encryption, is_terminating};
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use self::tree::DEPTH_MAX;
pub(crate) use self::tree::tree;
