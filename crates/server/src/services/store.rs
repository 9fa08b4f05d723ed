//! The Store service, which etcd lacks: usage, load, quotas by prefix, checks of the cluster, and standbys.

pub(crate) mod activity;
pub(super) mod builds;
mod cpu_meter;
pub(super) mod member_facts;
pub(super) mod member_survey;
pub(super) mod prefix_quotas;
pub(super) mod space;
pub(crate) mod standby;
pub(super) mod top;
pub(crate) mod trends;
pub(super) mod usage;
