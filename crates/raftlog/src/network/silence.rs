//! Withholds the heartbeats of a leader that has lost its quorum, so that another can be elected.
//!
//! A follower refuses all votes while it hears its leader, even if that leader gets no response. So an election timeout
//! after its last quorum, a leader alternates between silence and heartbeats. openraft's own silence would also hold
//! back entries and cancel snapshots, which may be what the quorum needs to return.
//!
//! openraft dates a response by its request. So a quorum that returns from a pause can commit an entry, and still count as
//! lost. Each commit therefore lets one heartbeat pass, whose response ends the silence. That delays no election much, because
//! openraft sends the commit to the followers anyway. Commits end soon without a quorum, because the leader accepts no writes.
//!
//! No guarantee depends on this: to raft, a withheld heartbeat is a lost message.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftMetrics;
use openraft::rt::Instant as _;
use openraft::type_config::alias::WatchReceiverOf;
use tokio::time::Instant;

use crate::config::Config;
use crate::pauses::Pauses;
use crate::raft::Raft;
use crate::types::{RaftLogId, TypeConfig};

/// The length of a silence, and of the time between two, in election timeouts.
///
/// The last heartbeat may be repeated for one election timeout, and an election takes at most two. A member that is cut
/// off together with the leader needs one and a half to forget it, and must then stay without a leader for more than two,
/// so that its clients go elsewhere.
const PHASE: u128 = 4;

/// What the silence knows about the heartbeats to one member.
pub(super) struct Heartbeats {
    /// When openraft created the client.
    since: Instant,
    /// The commit position at the time of the last heartbeat.
    committed: Option<RaftLogId>,
}

impl Heartbeats {
    pub(super) fn new() -> Self {
        Self { since: Instant::now(), committed: None }
    }
}

pub(crate) struct Silence {
    heartbeat: Duration,
    election_timeout: Duration,
    pauses: Arc<Pauses>,
    /// Set once openraft runs.
    metrics: OnceLock<WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>>,
}

impl Silence {
    pub(crate) fn new(config: &Config, pauses: Arc<Pauses>) -> Self {
        Self {
            heartbeat: config.heartbeat,
            election_timeout: config.election_timeout,
            pauses,
            metrics: OnceLock::new(),
        }
    }

    pub(crate) fn follow(&self, raft: &Raft) {
        self.metrics.get_or_init(|| raft.metrics());
    }

    /// Whether the next of these heartbeats must not be sent.
    pub(super) async fn withholds(&self, heartbeats: &mut Heartbeats) -> bool {
        let Some(metrics) = self.metrics.get() else { return false };
        let mut metrics = metrics.clone();
        let mut holds = |metrics: &RaftMetrics<TypeConfig>| {
            let before = std::mem::replace(&mut heartbeats.committed, metrics.cluster_committed);
            self.lasts(metrics, heartbeats.since) && before == metrics.cluster_committed
        };
        // With a high latency, openraft sends the next heartbeat before it has counted the last response.
        let ended = async { while holds(&metrics.borrow_and_update()) && metrics.changed().await.is_ok() {} };
        tokio::time::timeout(self.heartbeat, ended).await.is_err()
    }

    fn lasts(&self, metrics: &RaftMetrics<TypeConfig>, created: Instant) -> bool {
        let acknowledged = metrics.last_quorum_acked.map_or(Duration::MAX, |at| at.elapsed());
        let mut waited = acknowledged.min(created.elapsed());
        // A pause excuses only a leader that still had its quorum, so repeated pauses cannot prevent the silence.
        if let Some(pause) = self.pauses.last()
            && waited < pause.start.elapsed() + self.election_timeout
        {
            waited = waited.min(pause.end.elapsed());
        }
        let timeouts = waited.as_nanos() / self.election_timeout.as_nanos();
        timeouts.checked_sub(1).is_some_and(|lost| (lost / PHASE).is_multiple_of(2))
            && metrics.membership_config.voter_ids().ne([metrics.id])
    }
}
