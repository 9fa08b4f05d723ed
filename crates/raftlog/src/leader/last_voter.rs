//! Lets the last voter campaign when its leader has removed itself.
//!
//! openraft would wait for the lease of that leader. A transfer may not come, because the removed member may have stopped,
//! and the application may refuse its calls. No guarantee depends on the time of an election.

use std::time::Duration;

use openraft::metrics::RaftServerMetrics;
use tokio::time::Instant;

use crate::types::{TypeConfig, Vote};

#[derive(Debug, Default)]
pub(super) struct LastVoter {
    /// Since when this member is the only voter, and follows another member.
    since: Option<Instant>,
    /// The leader against which it has campaigned. openraft publishes the next vote only after a sync.
    opposed: Option<Vote>,
}

impl LastVoter {
    /// Whether to campaign now. The old leader gets `patience` to commit its change, so that its caller has a response.
    pub(super) fn campaigns(&mut self, metrics: &RaftServerMetrics<TypeConfig>, patience: Duration) -> bool {
        let RaftServerMetrics { id, vote, membership_config, committed_membership_config, .. } = metrics;
        if !vote.committed || vote.leader_id.voted_for == *id || membership_config.voter_ids().ne([*id]) {
            self.since = None;
            return false;
        }
        let has_waited = self.since.get_or_insert_with(Instant::now).elapsed() >= patience;
        (has_waited || committed_membership_config == membership_config)
            && self.opposed.replace(*vote) != Some(*vote)
    }
}
