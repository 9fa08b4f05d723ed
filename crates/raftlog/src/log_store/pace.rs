//! How long the disk of the log takes. Only the choice of a leader depends on this, and no guarantee.

use std::time::Duration;

use tokio::time::Instant;

/// An election needs a sync of the candidate and one of a voter, which may have to finish another first.
const SYNCS_PER_ELECTION: u32 = 3;

#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// When the current write began.
    writing: Option<Instant>,
    last_write: Duration,
    /// When a vote for a candidate became durable, unless a leader is known since.
    voted: Option<Instant>,
}

impl Pace {
    pub(super) fn begin_write(&mut self) {
        self.writing = Some(Instant::now());
    }

    pub(super) fn end_write(&mut self) {
        self.last_write = self.writing.take().map_or(Duration::ZERO, |begun| begun.elapsed());
    }

    pub(super) fn vote_saved(&mut self, has_leader: bool) {
        self.voted = (!has_leader).then(Instant::now);
    }

    /// The duration of the current write, if there is one.
    pub(crate) fn writing_for(&self) -> Option<Duration> {
        self.writing.map(|begun| begun.elapsed())
    }

    /// The duration of the current write or of the last one, whichever is longer.
    pub(crate) fn write_time(&self) -> Duration {
        self.last_write.max(self.writing_for().unwrap_or_default())
    }

    /// Whether the election in which this member has voted may still wait for disks like its own, at most for `limit`. It
    /// then neither requests nor grants a pre-vote, because the next election would end that one.
    pub(crate) fn awaits_election(&self, limit: Duration) -> bool {
        self.voted.is_some_and(|voted| voted.elapsed() < limit.min(SYNCS_PER_ELECTION * self.last_write))
    }
}
