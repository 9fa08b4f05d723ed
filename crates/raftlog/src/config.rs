//! The configuration of a node.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::dial::{Dial, NoHandler, RequestHandler, Tcp};
use crate::error::{Error, Result};

/// The address of a member, as stored in the membership.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Member {
    /// The URLs at which the other members reach this one.
    pub peer_urls: Vec<String>,
}

/// The configuration of a [`Node`](crate::Node). Start with [`Config::new`] and change what differs.
#[derive(Clone)]
pub struct Config {
    /// The id of this member. An id must never be reused in a cluster, not even after its member was removed.
    pub id: u64,
    /// The id of the cluster. A directory that belongs to another cluster or member is refused.
    pub cluster_id: u64,
    /// The data directory, created if it does not exist. The node uses its subdirectories `log` and
    /// `snapshot`.
    pub dir: PathBuf,
    /// A different parent directory for `log`, for example on a separate disk.
    pub log_dir: Option<PathBuf>,
    /// The voters of a new cluster; must be the same on each of them. Only used if the log is empty. Leave it
    /// empty for a member that joins an existing cluster.
    pub bootstrap: BTreeMap<u64, Member>,
    /// The interval of the leader's heartbeats.
    pub heartbeat: Duration,
    /// How long a follower waits for the leader, at least, before it starts an election.
    pub election_timeout: Duration,
    /// Whether a member checks that it could win before it starts an election (pre-vote). This prevents a
    /// member that was disconnected from disturbing a working leader. After a failed election it always checks.
    pub pre_vote: bool,
    /// Whether a restarted voter campaigns within one election timeout. Otherwise it waits for one to two, which gives a
    /// distant leader time to reach it. A sole voter never waits.
    pub early_election: bool,
    /// Whether a leader is replaced at once when a majority of the voters finds its port closed. Otherwise its
    /// followers wait for an election timeout.
    pub immediate_failover: bool,
    /// The number of applied entries after which the application is flushed and the log is purged. Default: 100,000.
    pub snapshot_entries: u64,
    /// The number of applied bytes after which the same happens. This limits the time to read the log at
    /// startup if entries are large. Default: 256 MiB.
    pub snapshot_bytes: u64,
    /// The number of entries kept in the log before the flushed position, for members that are slightly
    /// behind.
    pub keep_entries: u64,
    /// The maximum size of all proposals that are not applied yet. Further proposals are refused.
    pub pending_bytes_max: u64,
    /// The maximum size of recent entries kept in memory. Entries in memory are applied and sent to other
    /// members without reading the disk.
    pub cache_bytes: usize,
    /// Creates connections to other members. Default: plain TCP.
    pub dial: Arc<dyn Dial>,
    /// The URLs at which this member listens. The others use only its URLs in the membership, and refuse a process
    /// that they do not find there. But if one of those is here with `https` instead of `http`, they try TLS first.
    pub advertised_urls: Vec<String>,
    /// Handles requests from the applications on other members, knows the removed members, and compares
    /// states.
    pub answer: Option<Arc<dyn RequestHandler>>,
    /// After this time a proposal fails as soon as there is no leader. The proposals and reads of a
    /// [`Replica`](crate::Replica) fail then in any case. Default: 7 s.
    pub proposal_timeout: Duration,
    /// Makes this member the only one in its cluster when it opens, whatever the membership was. The bytes
    /// become the data of the entry that does this. Use it if the majority of a cluster is lost permanently.
    /// The other members must never be started again with their old data.
    pub force_new_cluster: Option<Bytes>,
    /// Admits a member that no other member can call, for example after a move or behind NAT. It then takes part over
    /// the connections that it opens. A copy of its directory may take its place while it is down, which can lose entries.
    pub skip_url_verification: bool,
    /// The members that a joining member greets until its log has a membership that lists it. Only a member that cannot
    /// be called needs them.
    pub contacts: BTreeMap<u64, Member>,
    /// The size of the entries from the leader that may wait for the disk. The default is 64 MiB. Below 16 MiB, the log
    /// also has fewer write buffers.
    pub received_bytes_max: usize,
    /// Whether [`check_log`](crate::check_log) has just accepted the log. The start then does not read all entries again.
    #[doc(hidden)]
    pub is_log_checked: bool,
    /// Whether the application may apply nothing for seconds. As the leader, the node then keeps serving the other members.
    #[doc(hidden)]
    pub application_pauses: bool,
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("id", &self.id)
            .field("cluster_id", &self.cluster_id)
            .field("dir", &self.dir)
            .field("bootstrap", &self.bootstrap)
            .field("heartbeat", &self.heartbeat)
            .field("election_timeout", &self.election_timeout)
            .field("dial", &self.dial)
            .finish_non_exhaustive()
    }
}

impl Config {
    /// The default configuration, for a member that joins an existing cluster.
    pub fn new(id: u64, cluster_id: u64, dir: impl Into<PathBuf>) -> Self {
        Self {
            id,
            cluster_id,
            dir: dir.into(),
            log_dir: None,
            bootstrap: BTreeMap::new(),
            heartbeat: Duration::from_millis(100),
            election_timeout: Duration::from_millis(1000),
            pre_vote: true,
            early_election: true,
            immediate_failover: true,
            snapshot_entries: 100_000,
            snapshot_bytes: 256 << 20,
            keep_entries: 5000,
            pending_bytes_max: 256 << 20,
            cache_bytes: 64 << 20,
            dial: Arc::new(Tcp),
            advertised_urls: Vec::new(),
            answer: None,
            proposal_timeout: Duration::from_secs(7),
            force_new_cluster: None,
            skip_url_verification: false,
            contacts: BTreeMap::new(),
            received_bytes_max: 64 << 20,
            is_log_checked: false,
            application_pauses: false,
        }
    }

    /// The default configuration for a new cluster with this member only. The cluster is created if the log
    /// is empty.
    pub fn single(id: u64, cluster_id: u64, dir: impl Into<PathBuf>) -> Self {
        Self { bootstrap: BTreeMap::from([(id, Member::default())]), ..Self::new(id, cluster_id, dir) }
    }

    /// The application's handler, or one that refuses all requests.
    pub(crate) fn handler(&self) -> Arc<dyn RequestHandler> {
        self.answer.clone().unwrap_or_else(|| Arc::new(NoHandler))
    }

    /// How long a member may take to write entries or a vote, and to confirm them.
    pub(crate) fn confirm_timeout(&self) -> Duration {
        5 * self.election_timeout.max(Duration::from_secs(1))
    }

    /// Converts the configuration to openraft's.
    pub(crate) fn openraft(&self) -> Result<openraft::Config> {
        let millis = |what: &str, duration: Duration| {
            u64::try_from(duration.as_millis())
                .ok()
                .filter(|millis| (1..=3_600_000).contains(millis))
                .ok_or_else(|| Error::Config(format!("{what} of {duration:?} is out of range")))
        };
        let heartbeat = millis("heartbeat", self.heartbeat)?;
        let election = millis("election timeout", self.election_timeout)?;
        // openraft starts an election after `max + rand(min..max)`: it adds its leader lease, which is `max`,
        // to a random timeout. That is 1.2 to 2 election timeouts, so `leader::silent_leader` makes the first attempt.
        let election_min = (election / 5).max(heartbeat + 1);
        if election_min >= election {
            return Err(Error::Config(format!(
                "an election timeout of {election} ms is too short for a heartbeat of {heartbeat} ms"
            )));
        }
        let mut config = openraft::Config {
            cluster_name: format!("{:x}", self.cluster_id),
            heartbeat_interval: heartbeat,
            election_timeout_min: election_min,
            election_timeout_max: election,
            enable_pre_vote: Some(self.pre_vote),
            enable_elect: self.early_election,
            enable_leader_restore: Some(false),
            // A member that returns with an older copy of its directory gets the entries again. Until then the
            // cluster has one copy too few of them. Stopping the member would not help: it may have voted without
            // them before the leader noticed, and the cluster would stay one copy short.
            allow_log_reversion: Some(true),
            // `network::silence` withholds only heartbeats instead.
            quorum_loss_probe_interval: None,
            snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(self.snapshot_entries.max(1)),
            replication_lag_threshold: self.snapshot_entries.saturating_mul(2).max(self.keep_entries + 1),
            max_in_snapshot_log_to_keep: self.keep_entries,
            purge_batch_size: 1024.min(self.snapshot_entries.max(1)),
            // The policy chooses the successor of a removed leader before. This ends the leadership in any case.
            removed_leader_step_down: openraft::StepDownPolicy::After(election / 4),
            max_payload_entries: 4096,
            ..Default::default()
        };
        if self.application_pauses {
            // openraft does nothing while this queue is full. Its items are only ranges of the log.
            config.state_machine_channel_size = Some(1 << 20);
        }
        config.validate().map_err(|error| Error::Config(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_configuration_is_valid() {
        let config = Config::single(1, 1, "unused").openraft().unwrap();
        assert_eq!((config.election_timeout_min, config.election_timeout_max), (200, 1000));
    }

    #[test]
    fn zero_snapshot_entries_are_accepted() {
        let config = Config { snapshot_entries: 0, ..Config::single(1, 1, "unused") };
        assert_eq!(config.openraft().unwrap().snapshot_policy, openraft::SnapshotPolicy::LogsSinceLast(1));
    }

    #[test]
    fn an_election_timeout_close_to_the_heartbeat_is_refused() {
        let mut config = Config::single(1, 1, "unused");
        config.election_timeout = Duration::from_millis(101);
        assert!(matches!(config.openraft(), Err(Error::Config(_))));
        config.election_timeout = Duration::MAX;
        assert!(matches!(config.openraft(), Err(Error::Config(_))));
    }
}
