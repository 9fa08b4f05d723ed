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
//! An idle leader commits nothing, so a silent leader also sends pings, which keep no follower from voting. Once a quorum
//! responds, each member that has responded gets one heartbeat. It gets no second one in that silence, because a member
//! whose disk hangs responds to pings, too. So a leader that can only send or only receive stays silent, and a quorum that
//! accepts no heartbeats delays the election only once.
//!
//! No guarantee depends on this: to raft, a withheld heartbeat is a lost message.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftMetrics;
use openraft::rt::Instant as _;
use openraft::type_config::alias::WatchReceiverOf;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::confirmations::is_quorum;
use super::links::{Links, Purpose};
use super::wire::{self, PingMessage};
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
    member: u64,
    /// When openraft created the client.
    since: Instant,
    /// The commit position at the time of the last heartbeat.
    committed: Option<RaftLogId>,
    /// The last ping, which may be in flight.
    ping: Option<JoinHandle<()>>,
    /// Whether the responses to pings have let a heartbeat pass in this silence.
    has_retried: bool,
}

impl Heartbeats {
    pub(super) fn new(member: u64) -> Self {
        Self { member, since: Instant::now(), committed: None, ping: None, has_retried: false }
    }
}

pub(crate) struct Silence {
    heartbeat: Duration,
    election_timeout: Duration,
    pauses: Arc<Pauses>,
    links: Arc<Links>,
    /// When each member last responded to a ping of the silence.
    responses: watch::Sender<BTreeMap<u64, Instant>>,
    /// Set once openraft runs.
    metrics: OnceLock<WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>>,
}

impl Silence {
    pub(crate) fn new(config: &Config, pauses: Arc<Pauses>, links: Arc<Links>) -> Self {
        Self {
            heartbeat: config.heartbeat,
            election_timeout: config.election_timeout,
            pauses,
            links,
            responses: watch::Sender::default(),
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
        let mut responses = self.responses.subscribe();
        // With a high latency, openraft sends the next heartbeat before it has counted the last response.
        let ended = async {
            let mut is_first = true;
            while !self.passes(&metrics.borrow_and_update(), heartbeats) {
                if std::mem::take(&mut is_first) {
                    self.ping(heartbeats);
                }
                tokio::select! {
                    biased;
                    changed = metrics.changed() => if changed.is_err() { return },
                    _ = responses.changed() => {}
                }
            }
        };
        tokio::time::timeout(self.heartbeat, ended).await.is_err()
    }

    /// Whether a heartbeat may be sent now. The caller must then send it.
    fn passes(&self, metrics: &RaftMetrics<TypeConfig>, heartbeats: &mut Heartbeats) -> bool {
        let before = std::mem::replace(&mut heartbeats.committed, metrics.cluster_committed);
        if !self.lasts(metrics, heartbeats.since) {
            heartbeats.has_retried = false;
            return true;
        }
        let responses = self.responses.borrow();
        let responds = |id| responses.get(&id).is_some_and(|at| at.elapsed() < self.election_timeout);
        let retries = !heartbeats.has_retried
            && responds(heartbeats.member)
            && is_quorum(metrics.membership_config.membership(), |id| id == metrics.id || responds(id));
        heartbeats.has_retried |= retries;
        retries || before != metrics.cluster_committed
    }

    /// Sends a ping, unless one is in flight. It outlasts the withheld heartbeat, so a paused member responds as it resumes.
    fn ping(&self, heartbeats: &mut Heartbeats) {
        if heartbeats.ping.as_ref().is_some_and(|ping| !ping.is_finished()) {
            return;
        }
        let links = Arc::clone(&self.links);
        let responses = self.responses.clone();
        let member = heartbeats.member;
        let timeout = self.election_timeout;
        heartbeats.ping = Some(tokio::spawn(async move {
            let ping = links.unary::<_, PingMessage>(member, Purpose::Control, wire::PING, PingMessage {});
            if super::within(timeout, ping).await.is_ok() {
                responses.send_modify(|responses| responses.extend([(member, Instant::now())]));
            }
        }));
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
