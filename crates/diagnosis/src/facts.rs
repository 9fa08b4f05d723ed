//! What is known about a cluster. `None` means unknown. Quantities are floats, as in metrics, and sizes are bytes.

#![allow(
    missing_docs,
    reason = "the types are hidden, and a field has a comment where its name does not suffice"
)]

use std::collections::BTreeMap;
use std::time::Duration;

use api::etcdrs::v1::ClientLoad;
use api::etcdserverpb::{AlarmMember, Member};
use serde::{Deserialize, Serialize};

/// How long a member may take to apply what another one has applied. Under load, each member lags a little.
pub const CATCH_UP: Duration = Duration::from_secs(3);
pub const ELECTIONS_WINDOW: Duration = Duration::from_secs(15 * 60);
/// A longer fsync is a stall. This is a bucket bound of etcd's histogram.
pub const STALL_SECONDS: f64 = 1.024;
/// The number of expiring client certificates that a member reports.
const CLIENTS_MAX: usize = 100;
/// A name in [`MemberFacts::limits`], with milliseconds.
pub const HEARTBEAT: &str = "--heartbeat-interval";
/// A name in [`MemberFacts::limits`].
pub const MEMORY_LIMIT: &str = "the memory limit";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    Quorum,
    Alarms,
    Reachability,
    Agreement,
    Standby,
    Fsync,
    Cpu,
    RoundTrip,
    Lag,
    Elections,
    Clients,
    Writes,
    Reads,
    Errors,
    Watchers,
    Leases,
    Disk,
    Quota,
    Memory,
    Files,
    Certificates,
    Compaction,
    Auth,
    Tls,
    Voters,
    Versions,
    Limits,
    Clocks,
    Backup,
    Alerts,
}

#[derive(Clone, Debug, Default)]
pub struct ClusterFacts {
    pub members: Vec<SurveyedMember>,
    /// Whether the member list is unavailable: a proxy hides it, or, if there is no `read`, a login has timed out.
    pub is_partial: bool,
    /// The result of a linearizable read.
    pub read: Option<Result<(), String>>,
    /// Why a request that passes through the Raft log has failed.
    pub write_error: Option<String>,
    pub alarms: Option<Vec<AlarmMember>>,
    pub has_auth: Option<bool>,
    /// Whether the store has keys of Kubernetes.
    pub has_kubernetes: bool,
    /// The prefix that takes the most space, if the caller may see it.
    pub largest_prefix: Option<(String, f64)>,
}

/// A member as seen from outside, and its own facts.
#[derive(Clone, Debug, Default)]
pub struct SurveyedMember {
    pub id: u64,
    pub name: String,
    pub peer_url: Option<String>,
    pub has_started: bool,
    pub is_learner: bool,
    /// A new member is neither a learner nor a voter until it has caught up.
    pub is_voter: bool,
    pub presence: Presence,
    pub version: Option<String>,
    /// The entries that it lacks after [`CATCH_UP`].
    pub lag: Option<f64>,
    /// The members whose data differs from its own, each with the evidence.
    pub differences: Option<BTreeMap<u64, String>>,
    /// The member's wall clock in seconds since 1970, read within two seconds of the other members' clocks.
    pub clock: Option<i64>,
    pub facts: MemberFacts,
    /// Why the facts of a check are missing or incomplete.
    pub gaps: BTreeMap<Check, String>,
    /// Why other facts are missing.
    pub why_unknown: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Presence {
    #[default]
    Responds,
    /// With the last error.
    Unreachable(String),
    /// The member responds to a small message, while large ones time out. The text is the last error.
    OnlySmallMessages(String),
    /// The member runs, but has not opened its log. The text says what it waits for.
    Starting(String),
}

impl SurveyedMember {
    #[must_use]
    pub fn listed(member: &Member) -> Self {
        Self {
            id: member.id,
            name: member_name(member),
            peer_url: member.peer_ur_ls.first().cloned(),
            has_started: !member.name.is_empty(),
            is_learner: member.is_learner,
            is_voter: !member.is_learner,
            why_unknown: "the member does not report it".to_owned(),
            ..Self::default()
        }
    }

    pub(crate) fn responds(&self) -> bool {
        self.presence == Presence::Responds
    }
}

/// The name of a member, or its id if it has not started yet.
#[must_use]
pub fn member_name(member: &Member) -> String {
    if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() }
}

/// What a member knows about itself. Members of different versions exchange it, so fields keep their names, and a new
/// field needs a default.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberFacts {
    /// Seconds since 1970.
    pub now: i64,
    pub uptime_seconds: f64,
    /// The id of its leader, or 0.
    pub leader: Option<u64>,
    /// Whether entries wait, and none is committed.
    pub is_stuck: bool,
    /// Whether it reaches each peer.
    pub links: BTreeMap<u64, bool>,
    /// How often it has lost each peer within [`ELECTIONS_WINDOW`].
    pub disconnects: BTreeMap<u64, f64>,
    /// Why a new TLS connection to a peer fails.
    pub handshake_errors: BTreeMap<u64, String>,
    pub fsyncs: Option<Fsyncs>,
    pub writes: Option<Latency>,
    pub reads: Option<Latency>,
    /// The recent calls that [count](is_counted), by the name of their gRPC code.
    pub results: Option<BTreeMap<String, f64>>,
    /// The recent mean to each peer, in seconds.
    pub round_trips: BTreeMap<u64, f64>,
    /// The leader changes within [`ELECTIONS_WINDOW`].
    pub elections: Option<f64>,
    /// The throttled scheduler periods among the recent ones.
    pub throttling: Option<Share>,
    pub cpu: Option<CpuTime>,
    pub slow_watchers: Option<f64>,
    pub watchers: Option<Watchers>,
    /// A lower bound.
    pub leases: Option<f64>,
    pub clients: Option<Vec<ClientRate>>,
    pub quota: Option<Share>,
    /// The part of the used quota that a compaction frees.
    pub history_bytes: Option<f64>,
    /// The part of the used quota that a defragmentation frees.
    pub fragmented: f64,
    /// The used share of the fullest quota of a prefix.
    pub fullest_prefix: f64,
    pub disk: Option<DiskSpace>,
    /// The directory in which a takeover has left etcd's data.
    pub previous_data: Option<String>,
    /// The memory of the keys.
    pub memory: Option<Share>,
    /// Whether it budgets for all memory of its host.
    pub lacks_memory_limit: bool,
    pub files: Option<Share>,
    pub history: Option<History>,
    pub certificates: Option<Vec<Certificate>>,
    /// The certificates of connected clients that [expire soon](Certificate::of_clients).
    pub client_certificates: Vec<Certificate>,
    /// Why it does not use its changed TLS files.
    pub reload_errors: Option<Vec<String>>,
    /// How many certificates of clients it has rejected in the last minute, and the last reason.
    pub rejections: Option<(f64, String)>,
    pub listeners: Option<Listeners>,
    pub replication: Option<Replication>,
    /// The settings that should be equal on all voters.
    pub limits: BTreeMap<String, f64>,
}

impl MemberFacts {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

/// Whether the results of a method show how well applications are served. Locks and streams often end by cancellation.
#[must_use]
pub fn is_counted(method: &str) -> bool {
    ["Range", "Put", "DeleteRange", "Txn", "LeaseGrant", "LeaseRevoke", "Authenticate"].contains(&method)
}

/// The recent use of CPUs, in seconds per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CpuTime {
    pub running: f64,
    /// The time that its threads were runnable without a core.
    pub waiting: Option<f64>,
    pub cores: f64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Watchers {
    pub count: f64,
    pub streams: f64,
    /// The watchers that were recently cancelled for a compacted revision.
    pub compacted: Option<f64>,
}

/// The default describes a cluster that is no standby.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Replication {
    pub lag_seconds: f64,
    pub has_stopped: bool,
    /// Whether the old source of this cluster accepts writes.
    pub is_breached: bool,
}

/// Some events, and their total duration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Latency {
    pub count: f64,
    pub seconds: f64,
}

impl Latency {
    #[must_use]
    pub fn since(self, before: Self) -> Self {
        Self { count: self.count - before.count, seconds: self.seconds - before.seconds }
    }

    #[must_use]
    pub fn mean(self) -> Option<f64> {
        (self.count > 0.0).then(|| self.seconds / self.count)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Fsyncs {
    pub latency: Latency,
    /// The number of fsyncs in the last minute that took over [`STALL_SECONDS`].
    pub stalls: f64,
    /// The age of the fsync in progress.
    pub current_seconds: f64,
}

/// A limit that is not positive means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Share {
    pub used: f64,
    pub limit: f64,
}

impl Share {
    pub(crate) fn percent(self) -> f64 {
        if self.limit > 0.0 { (100.0 * self.used / self.limit).floor() } else { 0.0 }
    }
}

/// The calls and bytes of a client, per second.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClientRate {
    pub name: String,
    pub calls: f64,
    pub bytes: f64,
}

impl From<ClientLoad> for ClientRate {
    fn from(load: ClientLoad) -> Self {
        let address = if load.address.is_empty() { "a local socket" } else { &load.address };
        let user =
            if load.user.is_empty() { "the client".to_owned() } else { format!("user {:?}", load.user) };
        Self {
            name: format!("{user} at {address}"),
            calls: load.reads + load.writes + load.refused,
            bytes: load.bytes,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DiskSpace {
    pub free: f64,
    /// What would end the member's warning.
    pub missing: f64,
    /// What it lacks for a snapshot that it needs.
    pub snapshot_missing: f64,
    pub is_full: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct History {
    pub revision: f64,
    pub compact_revision: f64,
    pub keys: f64,
    /// Seconds since 1970; 0 if this process has not compacted.
    pub compacted_at: f64,
    /// Whether auto-compaction is known to be on, or a standby follows the compactions of its source.
    pub is_automatic: bool,
    /// Whether something may compact without being known: an etcd hides its settings, and Kubernetes begins late.
    #[serde(default)]
    pub may_be_automatic: bool,
}

/// A [`tls::Validity`] with the place that it is from.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Certificate {
    pub source: String,
    pub subject: String,
    pub not_before: i64,
    pub not_after: i64,
    pub is_spare: bool,
}

impl Certificate {
    /// `chain` and `trusted` are the flags that name the files.
    #[must_use]
    pub fn list(validities: Vec<tls::Validity>, chain: &str, trusted: &str) -> Vec<Self> {
        let convert = |tls::Validity { subject, not_before, not_after, is_trusted, is_spare, .. }| {
            let source = if is_trusted { trusted } else { chain }.to_owned();
            Self { source, subject, not_before, not_after, is_spare }
        };
        validities.into_iter().map(convert).collect()
    }

    /// Selects those that may cause a finding from the certificates of connected clients, which are in the order of their
    /// expiry.
    #[must_use]
    pub fn of_clients(validities: Vec<tls::Validity>, now: i64) -> Vec<Self> {
        let is_due = |client: &Self| crate::rules::client_severity(client, now).is_some();
        Self::list(validities, "", "").into_iter().filter(is_due).take(CLIENTS_MAX).collect()
    }

    /// Whether a client is expected to renew it often. Its connections then outlive it as a matter of course.
    #[must_use]
    pub const fn is_short_lived(&self) -> bool {
        self.not_after.saturating_sub(self.not_before) < 30 * 86_400
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Listeners {
    pub client_urls: Vec<String>,
    pub peer_urls: Vec<String>,
    /// Whether the client URLs with TLS demand a certificate.
    pub verifies_clients: Option<bool>,
    pub verifies_peers: Option<bool>,
}
