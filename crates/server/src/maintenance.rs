//! Background work: auto-compaction, flushes, lease expiry, and monitoring of the quota and the disk space.

pub(crate) mod auto_compaction;
pub(crate) mod flush;
pub(crate) mod leases;
pub(crate) mod member_reports;
pub(crate) mod rewrite;
pub(crate) mod space;
pub(crate) mod v2_compaction;
