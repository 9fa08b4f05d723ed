//! Bootstrap, membership, calls between members, the cluster version, and the detection of diverged members.

pub(crate) mod bootstrap;
pub(crate) mod clock_drift;
pub(crate) mod divergence;
pub(crate) mod downgrade;
pub(crate) mod http_client;
pub(crate) mod ids;
pub(crate) mod join_call;
pub(crate) mod leader_log;
pub(crate) mod leaderless;
pub(crate) mod membership;
pub(crate) mod peer;
pub(crate) mod peer_client;
pub(crate) mod publish;
pub(crate) mod staleness;
pub(crate) mod starting_status;
pub(crate) mod versions;
