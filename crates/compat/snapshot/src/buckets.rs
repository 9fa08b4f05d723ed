//! The names of etcd's buckets.

#![expect(missing_docs, reason = "each constant is the name of its bucket")]

pub const ALARM: &[u8] = b"alarm";
pub const AUTH: &[u8] = b"auth";
pub const AUTH_ROLES: &[u8] = b"authRoles";
pub const AUTH_USERS: &[u8] = b"authUsers";
pub const CLUSTER: &[u8] = b"cluster";
pub const KEY: &[u8] = b"key";
pub const LEASE: &[u8] = b"lease";
pub const MEMBERS: &[u8] = b"members";
pub const MEMBERS_REMOVED: &[u8] = b"members_removed";
pub const META: &[u8] = b"meta";
pub const PREFIX_QUOTAS: &[u8] = b"prefix_quotas";

/// Keys in the bucket `meta`.
pub const SCHEDULED_COMPACT_REV: &[u8] = b"scheduledCompactRev";
pub(crate) const FINISHED_COMPACT_REV: &[u8] = b"finishedCompactRev";
