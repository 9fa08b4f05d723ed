//! Decides when a leader hands over, and to which voter. The policy does no I/O; `tests/policy/` has its scripts.
//!
//! | reason, the most urgent first | the successor |
//! |---|---|
//! | the leader was removed, or stops | is the best voter |
//! | a majority [cannot call](super::unreachable_leader) the leader | reaches a majority without it |
//! | the leader's disk has stalled | belongs to a majority with faster disks |
//! | the leader misses a voter that another one reaches | reaches more voters, and has kept up for a while with a disk that is not slower |
//! | a voter has a higher priority | has kept up likewise, and reaches as many voters |
//!
//! The reasons must not undo each other without end. So a member that has handed over for a fault of its own *rests*,
//! twice as long each time: it is then chosen only if writes would stop otherwise. All other transfers raise the priority.
//!
//! No guarantee depends on these decisions, because a transfer is an election of raft.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::network::reachability::Report;

/// The maximum number of entries that the next leader may be behind.
const LAG_MAX: u64 = 500;
/// How often the wait for a higher priority doubles after failed transfers, and how often a rest does.
const FAILURE_DOUBLINGS: u32 = 5;
const REST_DOUBLINGS: u32 = 8;

/// What a leader knows at one moment.
#[derive(Debug, Default)]
pub(crate) struct Facts {
    pub(crate) now: Duration,
    pub(crate) term: u64,
    /// The index of the leader's last entry.
    pub(crate) last: u64,
    pub(crate) is_removed: bool,
    /// How long the current write of the leader has lasted.
    pub(crate) writing_for: Duration,
    /// What the leader would report to another one.
    pub(crate) own: Report,
    /// The other voters.
    pub(crate) voters: BTreeMap<u64, Voter>,
}

/// What a leader knows of another voter.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Voter {
    /// The time since it has acknowledged the leader.
    pub(crate) silence: Option<Duration>,
    /// The index of its last entry.
    pub(crate) matched: Option<u64>,
    pub(crate) report: Option<Report>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    Removed,
    Unreachable,
    StalledDisk,
    MissedVoter,
    Priority,
}

/// A transfer that should begin now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Decision {
    pub(crate) to: u64,
    pub(crate) reason: Reason,
}

/// How often something has gone wrong in a row, and when it did last.
#[derive(Debug, Clone, Copy, Default)]
struct Setbacks {
    count: u32,
    last: Duration,
}

impl Setbacks {
    fn add(&mut self, now: Duration) {
        *self = Self { count: self.count.saturating_add(1), last: now };
    }

    /// Whether the backoff lasts, which is `first` after the first setback.
    fn backs_off(self, now: Duration, first: Duration, doublings_max: u32) -> bool {
        self.count > 0 && now < self.last + first * (1 << (self.count - 1).min(doublings_max))
    }
}

/// A voter that keeps up with the log.
#[derive(Debug, Clone, Copy)]
struct Streak {
    since: Duration,
    /// The voter must have the entry at `index` by the time `due`.
    index: u64,
    due: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct Policy {
    election_timeout: Duration,
    /// How long a voter with a higher priority must have kept up. The first rest is as long.
    probation: Duration,
    /// The term of the streaks.
    term: u64,
    streaks: BTreeMap<u64, Streak>,
    /// The failed transfers to each voter. Each has cost an election.
    failures: BTreeMap<u64, Setbacks>,
    /// The transfers for faults of this member.
    faults: Setbacks,
}

impl Policy {
    pub(crate) fn new(election_timeout: Duration, probation: Duration) -> Self {
        Self { election_timeout, probation, ..Self::default() }
    }

    /// Called regularly while this member leads.
    pub(crate) fn decide(&mut self, facts: &Facts) -> Option<Decision> {
        self.follow_streaks(facts);
        let decision = |reason, to: Option<u64>| Some(Decision { to: to?, reason });
        if facts.is_removed {
            return decision(Reason::Removed, self.successor(facts));
        }
        decision(Reason::Unreachable, self.if_unreachable(facts))
            .or_else(|| decision(Reason::StalledDisk, self.if_stalled(facts)))
            .or_else(|| decision(Reason::MissedVoter, self.by_reach(facts)))
            .or_else(|| decision(Reason::Priority, self.by_priority(facts)))
    }

    /// Records the end of a transfer.
    pub(crate) fn ended(&mut self, decision: Decision, has_moved: bool, now: Duration) {
        self.streaks.clear();
        if has_moved {
            self.failures.remove(&decision.to);
        } else {
            self.failures.entry(decision.to).or_default().add(now);
        }
        if decision.reason != Reason::Priority {
            // A fault that comes long after the longest rest is a new one.
            if now > self.faults.last + self.probation * (2 << REST_DOUBLINGS) {
                self.faults = Setbacks::default();
            }
            self.faults.add(now);
        }
    }

    /// Whether this member asks not to get the leadership.
    pub(crate) fn rests(&self, now: Duration) -> bool {
        self.faults.backs_off(now, self.probation, REST_DOUBLINGS)
    }

    /// The best voter, for a leader that must leave.
    pub(crate) fn successor(&self, facts: &Facts) -> Option<u64> {
        self.best(facts, |_, _| true)
    }

    /// Why a member cannot take over. openraft does not check that.
    pub(crate) fn objection(&self, facts: &Facts, to: u64) -> Option<&'static str> {
        match facts.voters.get(&to) {
            None => Some("it is not a voter"),
            Some(voter) if !self.is_heard(voter) => Some("it did not respond recently"),
            Some(voter) => voter
                .matched
                .is_none_or(|index| index + LAG_MAX < facts.last)
                .then_some("it is too far behind"),
        }
    }

    fn is_heard(&self, voter: &Voter) -> bool {
        voter.silence.is_some_and(|silence| silence <= self.election_timeout / 2)
    }

    fn is_silent(&self, voter: &Voter) -> bool {
        voter.silence.is_none_or(|silence| silence > self.election_timeout)
    }

    fn is_slow(&self, report: Report) -> bool {
        report.write_time > self.election_timeout / 8
    }

    fn best(&self, facts: &Facts, is_wanted: impl Fn(u64, &Voter) -> bool) -> Option<u64> {
        let fit = facts.voters.iter().filter(|(id, _)| self.objection(facts, **id).is_none());
        let best = fit.filter(|(id, voter)| is_wanted(**id, voter)).max_by_key(|(_, voter)| {
            let report = voter.report.unwrap_or_default();
            (!report.rests, !self.is_slow(report), report.priority, voter.matched)
        });
        best.map(|(id, _)| *id)
    }

    /// Like [`best`](Self::best), without the voters that have just failed to take over.
    fn best_untried(&self, facts: &Facts, is_wanted: impl Fn(&Voter) -> bool) -> Option<u64> {
        let backs_off = |failures: &Setbacks| failures.backs_off(facts.now, 2 * self.election_timeout, 2);
        self.best(facts, |id, voter| is_wanted(voter) && !self.failures.get(&id).is_some_and(backs_off))
    }

    fn if_unreachable(&self, facts: &Facts) -> Option<u64> {
        let is_cut_off = |voter: &Voter| voter.report.is_some_and(|report| report.is_cut_off);
        let reaching = facts.voters.values().filter(|voter| self.is_heard(voter) && !is_cut_off(voter));
        if facts.is_majority(1 + reaching.count()) { None } else { self.best_untried(facts, is_cut_off) }
    }

    fn if_stalled(&self, facts: &Facts) -> Option<u64> {
        let stalled = Some(facts.writing_for).filter(|time| *time > self.election_timeout / 2)?;
        // The write of a follower may have lasted since its report.
        let is_faster = |voter: &Voter| {
            self.is_heard(voter)
                && voter.silence < Some(stalled / 2)
                && voter.report.is_some_and(|report| report.write_time < stalled / 4)
        };
        // A leader whose disk hangs has nothing to lose, and its successor may reach the voters that it does not.
        // A shorter write may only mean a slow disk, which the majority needs.
        let hangs = stalled > 5 * self.election_timeout;
        let hopes = facts.voters.values().filter(|voter| is_faster(voter) || hangs && !self.is_heard(voter));
        if !facts.is_majority(hopes.count()) {
            return None;
        }
        self.best_untried(facts, |voter| {
            is_faster(voter) && (hangs || !voter.report.unwrap_or_default().rests)
        })
    }

    fn reaches_more(&self, facts: &Facts, voter: &Voter) -> bool {
        voter.report.is_some_and(|report| report.reached > facts.own.reached)
            && facts.voters.values().any(|other| self.is_silent(other))
    }

    /// The clients of the missed voter have an outage, so the probation is shorter.
    fn by_reach(&self, facts: &Facts) -> Option<u64> {
        self.best(facts, |id, voter| {
            self.reaches_more(facts, voter) && self.has_kept_up(facts, id, self.probation / 2)
        })
    }

    fn by_priority(&self, facts: &Facts) -> Option<u64> {
        self.best(facts, |id, _| self.has_kept_up(facts, id, self.probation))
    }

    fn has_kept_up(&self, facts: &Facts, id: u64, time: Duration) -> bool {
        let doublings = self.failures.get(&id).map_or(0, |failures| failures.count.min(FAILURE_DOUBLINGS));
        self.streaks.get(&id).is_some_and(|streak| facts.now >= streak.since + time * (1 << doublings))
    }

    fn follow_streaks(&mut self, facts: &Facts) {
        let mut before = std::mem::take(&mut self.streaks);
        if std::mem::replace(&mut self.term, facts.term) != facts.term {
            before.clear();
        }
        for (id, voter) in &facts.voters {
            let report = voter.report.unwrap_or_default();
            let is_slower = self.is_slow(report) && report.write_time > 2 * facts.own.write_time;
            let reaches_fewer = (1..facts.own.reached).contains(&report.reached);
            let is_preferred = report.priority > facts.own.priority && !reaches_fewer;
            if !(is_preferred || self.reaches_more(facts, voter))
                || report.rests
                || report.is_cut_off
                || is_slower
                || self.is_silent(voter)
            {
                continue;
            }
            let new = Streak { since: facts.now, index: facts.last, due: facts.now + self.election_timeout };
            let streak = match before.get(id) {
                Some(streak) if voter.matched >= Some(streak.index) => Streak { since: streak.since, ..new },
                Some(streak) if facts.now < streak.due => *streak,
                _ => new,
            };
            self.streaks.insert(*id, streak);
        }
    }
}

impl Facts {
    fn is_majority(&self, count: usize) -> bool {
        2 * count > self.voters.len() + 1
    }
}

#[cfg(test)]
mod tests;
