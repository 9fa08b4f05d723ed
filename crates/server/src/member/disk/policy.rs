//! Decides what a member does about its disk space. The scripts in `tests/disk_policy` show the rules.
//!
//! ```text
//! free  ├─ write buffer ─┼─ reserve ─┼─ workspace ─┼─ lead ─┼─ …
//!         not flushed yet  for deletes  to rewrite
//!                                       table files
//! level ├──────── Full ──────────────┼ Scarce ┼─── Short ───┼─ Ample
//! ```
//!
//! The workspace is kept only from the store's own growth. If another program has taken it, refusing puts would not
//! bring it back. So the member holds a part of the workspace that increases as the store grows on a short disk. A store
//! that fills its disk stops in time for a rewrite, and a store of steady size continues down to the reserve.
//!
//! Room for a snapshot is never kept. Its lack is a warning.

#[cfg(test)]
mod tests;

use std::time::Duration;

use backend::Size;

use crate::clock::SLOW_TICK;

/// Stands for any amount of space.
pub(crate) const UNLIMITED: u64 = u64::MAX;
/// The reserve of an empty store: the log creates two files of about 4 MiB at once.
const RESERVE_BYTES_MIN: u64 = 8 << 20;
/// The default of `--disk-reserve-bytes`. A greater value is kept in full, because an operator has asked for it.
const RESERVE_BYTES_MAX: u64 = 64 << 20;
/// The reserve has one more byte for this many bytes of state.
const STATE_PER_RESERVE: u64 = 32;
/// The workspace that is held for each byte of growth. So the store may grow by a fifth of the remaining space.
const HELD_PER_GROWTH: u64 = 4;
/// The space that the log and the lists of files may take while table files are written. A small state needs less.
const MARGIN_BYTES_MAX: u64 = 8 << 20;
/// The entries that may arrive during a flush while the member catches up. No check holds them back.
const ARRIVING_BYTES: u64 = 32 << 20;
/// The log that is kept at the expense of the workspace. Any member may be the next leader, so each one keeps it.
const SHORT_LOG_BYTES: u64 = 48 << 20;
/// For this time a leader prefers the entries of an absent member to its whole workspace.
const SHORT_ABSENCE: Duration = Duration::from_secs(600);

/// With this much spare space, a disk that takes 1 GiB per second does not fill up between two slow checks.
const CALM_BYTES: u64 = SLOW_TICK.as_secs() << 30;

/// How little space a member has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    #[default]
    Ample,
    /// The workspace is missing, or will be soon.
    Short,
    /// The store has grown into its workspace.
    Scarce,
    /// Only the reserve is left.
    Full,
}

/// Another member, as far as it has told.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Peer {
    pub(crate) id: u64,
    pub(crate) is_voter: bool,
    /// `None` if the member does not respond or needs a snapshot. Members report `Full` as `Scarce`.
    pub(crate) level: Option<Level>,
}

/// What a decision depends on. Sizes are bytes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Facts {
    /// `--disk-reserve-bytes`; with 0 nothing is refused.
    pub(crate) reserve_max: u64,
    pub(crate) free: u64,
    /// The free space beside the log, if the log has its own disk.
    pub(crate) free_for_log: Option<u64>,
    pub(crate) state: Size,
    /// The size that counts towards the quota.
    pub(crate) live: u64,
    /// The files of the log that a purge can delete.
    pub(crate) log: u64,
    /// The table files that are being written. They replace other files or the write buffer.
    pub(crate) unfinished: u64,
    pub(crate) is_rewriting: bool,
    /// The part of a snapshot that has arrived.
    pub(crate) received: Option<u64>,
    /// The space that this member lacks for a snapshot that it has refused.
    pub(crate) snapshot_missing: u64,
    pub(crate) id: u64,
    pub(crate) is_ready: bool,
    pub(crate) is_voter: bool,
    pub(crate) is_leader: bool,
    pub(crate) peers: Vec<Peer>,
    /// How long this leader has missed a member that its log can still bring up to date.
    pub(crate) absence: Option<Duration>,
    /// Whether NOSPACE is raised, by anyone.
    pub(crate) has_alarm: bool,
    /// The members whose alarms may end without a client.
    pub(crate) raisers: Vec<u64>,
    /// Whether less than a tenth of the quota is free, or a refused request would still not fit.
    pub(crate) is_near_quota: bool,
}

/// What the member does until the next check. Sizes are bytes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Decision {
    pub(crate) level: Level,
    /// The smallest live size since the level was `Ample`.
    base: Option<u64>,
    /// The space that would end the warning; 0 if there is no warning.
    pub(crate) missing: u64,
    /// The space that puts may take.
    pub(crate) spare: u64,
    /// The size to which the log must shrink.
    pub(crate) log_max: Option<u64>,
    pub(crate) can_flush: bool,
    /// Whether a rewrite of the tables fits.
    pub(crate) can_rewrite: bool,
    /// Whether the tables are rewritten after a compaction, without a request.
    pub(crate) rewrites: bool,
    /// Whether RocksDB's own compactions must wait, because they could fill the disk.
    pub(crate) pauses_compactions: bool,
    pub(crate) raises: bool,
    /// The members whose alarms end.
    pub(crate) disarms: Vec<u64>,
    /// Whether the disk and the quota are so far from their limits that the next check can wait for the slow tick.
    pub(crate) is_calm: bool,
}

/// Returns the decision that follows `last`.
pub(crate) fn decide(facts: &Facts, last: &Decision) -> Decision {
    let reserve = facts.reserve();
    let workspace = facts.state.workspace_bytes();
    // A rewrite leaves the dead records out. Small records take more space in a file than they count.
    let rewritten = workspace.min(facts.live + facts.live / 2);
    let margin = MARGIN_BYTES_MAX.min(facts.state.total_bytes / 2);
    let wanted = workspace.saturating_add(facts.reserve_max.max(workspace / HELD_PER_GROWTH));
    let lacking = facts.lacking(wanted, facts.reserve_max);

    // A member that catches up cannot throttle its writes. If the last check found ample free space, only another
    // program can have filled the disk.
    let has_grown_short = lacking > 0 && facts.follows() && !last.is_calm;
    let base = last.base.filter(|_| has_grown_short).map_or(facts.live, |base| base.min(facts.live));
    let in_use = if facts.is_rewriting { (rewritten + margin / 2).saturating_sub(reserve) } else { 0 };
    // The rewrite must still fit after the puts in flight and the deletes.
    let held = ((facts.live - base) * HELD_PER_GROWTH).min(rewritten + rewritten / 16).max(in_use);
    // The next put must not bring a level back that has just ended.
    let step = (reserve / 2).min(facts.reserve_max / 4);
    let reaches = |level, held| facts.spare(held) < Some(if last.level >= level { step } else { 0 });
    let level = match lacking {
        _ if facts.reserve_max == 0 => Level::Ample,
        _ if reaches(Level::Full, 0) => Level::Full,
        _ if reaches(Level::Scarce, held) => Level::Scarce,
        0 => Level::Ample,
        _ => Level::Short,
    };

    let needs_alarm = facts.needs_alarm(level);
    let is_dispensable = !facts.is_voter || facts.has_majority(false, |peer| peer == Some(Level::Ample));
    let arriving = if facts.is_ready { 0 } else { ARRIVING_BYTES };
    let can_flush = facts.free >= facts.state.unflushed_bytes + margin + arriving;
    let can_rewrite = facts.fits(rewritten + margin);
    let snapshot = if facts.peers.is_empty() { 0 } else { facts.state.total_bytes };
    Decision {
        level,
        base: Some(base),
        missing: lacking.max(facts.lacking(snapshot, 0)).max(facts.snapshot_missing),
        spare: match level {
            _ if facts.reserve_max == 0 => UNLIMITED,
            Level::Ample | Level::Short => facts.spare(held).unwrap_or(0),
            _ if needs_alarm || !facts.follows() => 0,
            Level::Scarce => facts.spare(0).unwrap_or(0),
            // The cluster goes on if this member stops.
            Level::Full => UNLIMITED,
        },
        log_max: Some(facts.log_max(wanted, held))
            .filter(|log_max| facts.reserve_max > 0 && can_flush && *log_max < facts.log),
        can_flush,
        can_rewrite,
        rewrites: can_rewrite && level > Level::Ample,
        // Most steps need less than half of the workspace. A member takes that risk if no alarm would stop the puts,
        // which fill its disk for certain without compactions.
        pauses_compactions: (facts.reserve_max > 0 || facts.received.is_some())
            && !facts.fits(workspace / if is_dispensable { 2 } else { 1 } + margin),
        raises: needs_alarm && !facts.has_alarm,
        disarms: facts
            .raisers
            .iter()
            .copied()
            .filter(|id| !needs_alarm && facts.ends_alarm(*id, level))
            .collect(),
        is_calm: lacking == 0
            && facts.spare(wanted) >= Some(CALM_BYTES)
            && !facts.has_alarm
            && !facts.is_near_quota,
    }
}

impl Facts {
    fn reserve(&self) -> u64 {
        if self.reserve_max > RESERVE_BYTES_MAX {
            return self.reserve_max;
        }
        self.reserve_max.min(RESERVE_BYTES_MIN + self.state.total_bytes / STATE_PER_RESERVE)
    }

    /// Whether this member applies new entries. Otherwise it would see neither its alarm nor the time to end it.
    fn follows(&self) -> bool {
        self.is_ready && self.snapshot_missing == 0
    }

    /// The free space once the files that are being written have replaced their sources.
    fn settled(&self) -> u64 {
        self.free.saturating_add(self.unfinished + self.received.unwrap_or(0))
    }

    /// The write buffer, the reserve and `more`.
    fn needed(&self, more: u64) -> u64 {
        self.reserve().saturating_add(self.state.unflushed_bytes).saturating_add(more)
    }

    /// The space for puts beside `held`; `None` if they have taken more.
    fn spare(&self, held: u64) -> Option<u64> {
        let beside_log = self.free_for_log.unwrap_or(UNLIMITED).checked_sub(self.reserve());
        self.settled().checked_sub(self.needed(held)).min(beside_log)
    }

    /// What is missing, even after a purge of the log, to have these amounts beyond the reserve.
    fn lacking(&self, beside_state: u64, beside_log: u64) -> u64 {
        let for_state = self.needed(beside_state).saturating_sub(self.settled());
        let for_log = |free| self.reserve().saturating_add(beside_log).saturating_sub(free);
        match self.free_for_log {
            None => for_state.saturating_sub(self.log),
            Some(free) => for_state.max(for_log(free).saturating_sub(self.log)),
        }
    }

    /// Whether new table files of this size fit now.
    fn fits(&self, bytes: u64) -> bool {
        // A snapshot has about the size of the state.
        let expected = self.received.map_or(0, |received| self.state.total_bytes.saturating_sub(received));
        self.free >= bytes.saturating_add(expected + self.state.unflushed_bytes)
    }

    /// The log may take what is not `wanted`. It may also take half of what is not `held`, because an absent member needs
    /// less space for entries than for a snapshot.
    fn log_max(&self, wanted: u64, held: u64) -> u64 {
        let (free, wanted, held) = match self.free_for_log {
            None => (self.settled(), self.needed(wanted), self.needed(held)),
            Some(free) => (free, self.reserve().saturating_add(self.reserve_max), self.reserve()),
        };
        let beside = |bytes| free.saturating_add(self.log).saturating_sub(bytes);
        let is_awaited = self.absence.is_some_and(|absence| absence < SHORT_ABSENCE);
        beside(wanted).max((beside(held) / 2).min(if is_awaited { UNLIMITED } else { SHORT_LOG_BYTES }))
    }

    /// Whether the voters that count are a majority.
    fn has_majority(&self, counts_own: bool, counts: impl Fn(Option<Level>) -> bool) -> bool {
        let voters = || self.peers.iter().filter(|peer| peer.is_voter);
        let counted =
            voters().filter(|peer| counts(peer.level)).count() + usize::from(self.is_voter && counts_own);
        2 * counted > voters().count() + usize::from(self.is_voter)
    }

    /// Whether this member lacks room, and the members with room are no majority.
    fn needs_alarm(&self, level: Level) -> bool {
        // While puts fit, the restart of another member is no reason to refuse them.
        let has_room = |peer: Option<Level>| peer.map_or(level < Level::Full, |peer| peer < Level::Scarce);
        level >= Level::Scarce && self.is_voter && self.follows() && !self.has_majority(false, has_room)
    }

    /// A member that applies entries ends its own alarm, because only it knows its quota. The leader ends the others.
    ///
    /// Each check decides again. So the next check corrects a proposal that arrives late, or was made before a pause.
    fn ends_alarm(&self, raiser: u64, level: Level) -> bool {
        let has_room = |peer: Option<Level>| peer.is_some_and(|peer| peer < Level::Scarce);
        match self.peers.iter().find(|peer| peer.id == raiser) {
            _ if !self.follows() => false,
            _ if raiser == self.id => !self.is_near_quota,
            // The member was removed.
            None => self.is_leader,
            Some(peer) => {
                self.is_leader
                    && peer.level.is_none()
                    && !self.is_near_quota
                    && self.has_majority(level < Level::Scarce, has_room)
            }
        }
    }
}
