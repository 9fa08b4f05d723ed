//! etcd's wire protocol: protobuf messages, error codes and texts, ids.
//!
//! `cargo xtask codegen` generates the messages from `proto/`. The generated code is committed, so building
//! needs no protoc. Byte fields are [`bytes::Bytes`], so a decoded message shares the buffer it was decoded
//! from. The features `client` and `server` add the gRPC stubs, and `json` adds messages as JSON.
//!
//! The crate also defines what all other crates must write identically: the ids ([`LeaseId`], [`MemberId`],
//! [`ClusterId`]), Go's notation of durations ([`GoDuration`]) and, in [`status`], the codes and texts of
//! etcd's errors. [`Method`] lists the methods. The crate contains no other behaviour.
//!
//! ```
//! use etcd_rs_api::{LeaseId, mvccpb::KeyValue};
//! use prost::Message;
//!
//! let kv = KeyValue { key: "a".into(), mod_revision: 2, ..Default::default() };
//! assert_eq!(KeyValue::decode(kv.encode_to_vec().as_slice()).unwrap(), kv);
//! assert_eq!(LeaseId::new(0x694d_a203_842f_e33d).to_string(), "694da203842fe33d");
//! ```

#[cfg(any(feature = "client", feature = "server"))]
mod codec;
mod duration;
mod ids;
#[cfg(feature = "json")]
pub mod json;
mod methods;
pub mod status;

#[cfg(any(feature = "client", feature = "server"))]
pub use codec::{Verbatim, decode};
pub use duration::{DurationError, GoDuration};
pub use ids::{ClusterId, LeaseId, MemberId};
pub use methods::Method;

/// The metadata with which a standby or a backup names itself. A fenced cluster lists its limits for such a caller.
pub const STANDBY: &str = "etcd-rs-standby";

/// The metadata with which a client on tonic asks for current quotas. Without it, a fenced cluster takes such a client
/// for a standby of 0.2.0, and lists the quotas that it had at the fence.
pub const CURRENT_QUOTAS: &str = "etcd-rs-current-quotas";

/// The descriptors of all services offered to clients, as an encoded `google.protobuf.FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");

macro_rules! generated {
    ($(#[$doc:meta])* $module:ident, $file:literal) => {
        $(#[$doc])*
        #[allow(missing_docs, clippy::all, clippy::pedantic, clippy::restriction, clippy::nursery,
            unused_qualifications, unreachable_pub, elided_lifetimes_in_paths, missing_debug_implementations,
            reason = "generated; the documentation is in `proto/`")]
        pub mod $module {
            include!(concat!("generated/", $file));
        }
    };
}

generated!(
    /// Keys and events, as stored and as sent to clients.
    mvccpb, "mvccpb.rs");
generated!(
    /// Users, roles and permissions.
    authpb, "authpb.rs");
generated!(
    /// The client API: KV, Watch, Lease, Cluster, Maintenance, Auth.
    etcdserverpb, "etcdserverpb.rs");
generated!(
    /// Locks.
    v3lockpb, "v3lockpb.rs");
generated!(
    /// Elections.
    v3electionpb, "v3electionpb.rs");
generated!(
    /// The gRPC health service.
    health, "grpc.health.v1.rs");
generated!(
    /// The gRPC reflection service.
    reflection, "grpc.reflection.v1.rs");

/// Calls that etcd does not have.
pub mod etcdrs {
    generated!(
        /// What fills the store.
        v1, "etcdrs.v1.rs");
}

generated!(
    /// The messages that members of an etcd-rs cluster exchange and replicate; clients never see them.
    internal, "etcdrs.rs");
