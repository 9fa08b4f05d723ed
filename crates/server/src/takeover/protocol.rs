//! The protocol of a takeover, for one member, without I/O and without a clock.
//!
//! ```text
//! Greeting ─► Serving ─► Calling or Present ─► Stopping ─► Stopped ─► Converting ─► Converted ─► Swapped ─► finish
//!                │ ▲            └─────────────────┴─── give up ┴──────────┴────────────┘           └─► undo
//!                ▼ │
//!             Following ─► Swapped
//! ```
//!
//! Each member votes once in an attempt. A swap is the vote for the attempt, and is durable. A start of the old program is
//! the vote against it, so a crash and a return of the old image need no record. The new program starts only after a
//! majority has swapped. A member undoes its swap when no such majority is possible.
//!
//! # Safety
//!
//! No timeout is needed for these rules, so late messages and paused processes cannot break them.
//!
//! 1. A member swaps only if its old log ends as it has reported, and only after all members have equal conversions of the
//!    most up-to-date reported log. Either it has held its lock since the report, or it has read its log again.
//! 2. The old program cannot start on swapped data, and a member that has started the new program never undoes its swap.
//!
//! The new program commits only with a majority. That majority shares a member with each majority that has committed an old
//! entry. By rule 2 that member has stored the entry before its swap, and by rule 1 before its report. So the most
//! up-to-date log has the entry, and the old program commits nothing afterwards.
//!
//! # Progress
//!
//! Before its swap, a member gives up when another one is silent, and runs its child again. After its swap, it waits until a
//! majority has voted for the attempt, or so many against it that no majority is left. One of the two happens once
//! all members answer. A member that has voted against a successful attempt follows it: no old leader was elected
//! without a majority, so its log is unchanged. So it keeps its conversion until all members run the old program
//! again, and no new data is left to follow.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::names::Names;
use super::status::{Answer, Digest, Report, Stage, Status};

/// A greeting lasts this long after the first request. Until then, the others may have an old address of this member.
const GREETING: Duration = Duration::from_secs(2);
const GREETING_MAX: Duration = Duration::from_secs(30);
/// The time for the last response of a greeting to arrive.
const LINGER: Duration = Duration::from_millis(300);
/// The time between the roll calls of two members. It outlasts the stop of a child, so that only one child is down.
const CALL_GAP: Duration = Duration::from_secs(10);
const ROLL_CALL: Duration = Duration::from_secs(3);
/// Each roll call stops a child, so a member makes only a few until any member restarts.
const CALLS_MAX: u32 = 3;
/// A member counts as down if its last answer is older.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(1);
/// Beyond this number, a member forgets the ids that its child does not list.
const IDS_MAX: usize = 256;
/// An attempt ends if one of its members is silent for this long.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// What the member must do next, before it calls [`Protocol::next`] again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Abandon all work, release the lock, stop listening, and run the child. The text tells why an attempt has failed.
    Serve(Option<String>),
    /// Stop the child, and listen.
    Call,
    /// Stop the child at once, listen, and lock the old data. Then read the log for [`Protocol::read`].
    Stop,
    /// Discard an earlier conversion. Then convert for [`Protocol::converted`].
    Convert(Plan),
    /// Swap the directories, and call [`Protocol::swapped`].
    Swap,
    /// Swap the directories back, and start again.
    Undo,
    /// Record the decision, and start again on the new data.
    Finish,
    /// Delete the conversion of a failed attempt.
    Discard,
}

/// The input of all conversions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Plan {
    /// The member with the most up-to-date log.
    pub(super) source: u64,
    /// The term and the index of the last entry in the source's log.
    pub(super) log_end: (u64, u64),
    /// The highest term of all members.
    pub(super) term: u64,
    /// The lowest [`Report::base`] of all members. The source must provide the entries after it.
    pub(super) base: u64,
}

/// A durable conversion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Prepared {
    /// The attempt that has created the conversion.
    pub(super) attempt: u64,
    /// The end of this member's old log, as it was reported.
    pub(super) log_end: (u64, u64),
}

/// What a serving member waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    /// A list of members without learners and without members that have never started.
    Members,
    /// These members are not known to be ready.
    Ready(BTreeSet<u64>),
    /// The end of the delay, at this time. Most members wait longer, for their turn.
    Delay(Duration),
    /// These members do not answer.
    Answers(BTreeSet<u64>),
    /// An attempt has failed, and only a restart begins another.
    Restart,
}

/// What a member has learnt in the current attempt.
#[derive(Debug, Default)]
struct Attempt {
    /// The member that has begun the roll call.
    caller: u64,
    /// When each other member has last shown that it takes part.
    heard: BTreeMap<u64, Duration>,
    /// The furthest stage that another member has responded with.
    furthest: Stage,
    /// The report of each stopped member. The conversion begins only when all members have reported.
    reports: BTreeMap<u64, Report>,
    /// The digest of each member's conversion. A member swaps only when all digests are equal.
    digests: BTreeMap<u64, Digest>,
    /// Whether each member has voted for the attempt.
    votes: BTreeMap<u64, bool>,
    /// Whether this member has seen the new program run on the data of this attempt, which proves the decision.
    is_decided: bool,
    /// Why the attempt cannot succeed, once this member knows a reason.
    failure: Option<String>,
}

#[derive(Debug)]
pub(super) struct Protocol {
    /// What this member tells the others.
    status: Status,
    /// The longest time for one stage of an attempt.
    pub(super) stage_max: Duration,
    pub(super) names: Names,
    /// The members, if they are all started voters.
    members: Option<BTreeSet<u64>>,
    /// This member's durable conversion. It outlasts a failed attempt, because the others may have decided for it.
    prepared: Option<Prepared>,
    /// The members that have run the old program since this member's last attempt.
    returned: BTreeSet<u64>,
    /// Whether the operator has asked for the old program while this member waits for a decision.
    is_recalled: bool,
    /// When the stage has begun. That is after its action, so the time of the action does not count.
    since: Option<Duration>,
    /// When the first request reached the peer port. The greeting lasts from then on.
    first_request: Option<Duration>,
    /// Since when all members have been ready.
    ready_since: Option<Duration>,
    /// When each member has last answered outside a greeting and an attempt.
    answered: BTreeMap<u64, Duration>,
    /// When each member has last answered in any stage.
    contacts: BTreeMap<u64, Duration>,
    /// When each member has first exchanged a status with this process.
    met: BTreeMap<u64, Duration>,
    /// The delay that each member has last sent.
    delays: BTreeMap<u64, Duration>,
    /// How many more roll calls this process may begin.
    calls_left: u32,
    /// The attempts that this member has joined. It takes part in each attempt only once.
    joined: BTreeSet<u64>,
    attempt: Attempt,
}

impl Protocol {
    /// A member that starts on its old data. `status` has its ids and its first stage.
    pub(super) fn new(status: Status, delay: Duration, prepared: Option<Prepared>) -> Self {
        Self {
            status: Status { delay: Some(delay), ..status },
            stage_max: Duration::from_secs(60),
            names: Names::default(),
            members: None,
            prepared,
            returned: BTreeSet::new(),
            is_recalled: false,
            since: None,
            first_request: None,
            ready_since: None,
            answered: BTreeMap::new(),
            contacts: BTreeMap::new(),
            met: BTreeMap::new(),
            delays: BTreeMap::new(),
            calls_left: CALLS_MAX,
            joined: BTreeSet::new(),
            attempt: Attempt::default(),
        }
    }

    /// A member that starts after its swap. `status` has its ids, the attempt and its members.
    pub(super) fn undecided(status: Status, is_recalled: bool) -> Self {
        let mut protocol = Self { is_recalled, ..Self::new(status, Duration::ZERO, None) };
        protocol.swapped();
        protocol
    }

    pub(super) const fn status(&self) -> &Status {
        &self.status
    }

    /// Sets whether this member has no obstacle.
    pub(super) fn set_ready(&mut self, is_ready: bool) {
        self.mark(self.status.id, is_ready);
    }

    /// Sets the members of the cluster; `None` if one is a learner or has never started.
    pub(super) fn set_members(&mut self, members: Option<BTreeSet<u64>>) {
        let members = members.filter(|members| members.contains(&self.status.id));
        if self.members != members {
            self.members = members;
            self.ready_since = None;
        }
    }

    /// Notes any request on the peer port.
    pub(super) fn touched(&mut self, now: Duration) {
        self.first_request.get_or_insert(now);
    }

    /// Takes the status in a request. It may be old, so it counts neither as a report nor as a vote.
    pub(super) fn told(&mut self, peer: &Status, now: Duration) {
        if peer.id == self.status.id || peer.is_rollback != self.status.is_rollback {
            return;
        }
        self.touched(now);
        // Any process that reaches the port can invent ids.
        if self.met.len().max(self.status.ready.len()) >= IDS_MAX {
            let is_member = |id: &u64| self.members.as_ref().is_some_and(|members| members.contains(id));
            self.met.retain(|id, _| is_member(id));
            self.delays.retain(|id, _| is_member(id));
            self.status.ready.retain(|id| is_member(id) || *id == self.status.id);
        }
        self.met.entry(peer.id).or_insert(now);
        if self.status.finished == 0 && !self.status.is_rollback {
            self.status.finished = peer.finished;
        }
        self.delays.remove(&peer.id);
        self.delays.extend(peer.delay.map(|delay| (peer.id, delay)));
        if peer.stage == Stage::Greeting {
            self.ready_since = None;
            // A restart allows another attempt. The first member calls it, so that it begins when all logs say.
            self.calls_left = CALLS_MAX;
        }
        if [peer.stage, self.status.stage].contains(&Stage::Greeting) && self.status.stage < Stage::Calling {
            let own = self.status.id;
            self.status.ready.extend(peer.ready.iter().filter(|id| **id != own));
        }
        self.mark(peer.id, peer.is_ready());
        if self.status.is_in(peer.attempt) && self.status.members.contains(&peer.id) {
            if peer.is_in(self.status.attempt) {
                self.attempt.heard.insert(peer.id, now);
            } else if self.attempt.failure.is_none() {
                let name = self.names.one(peer.id);
                self.attempt.failure = Some(match peer.lost {
                    Some(id) if id == self.status.id => {
                        format!("member {name} gets no answer from this member")
                    }
                    Some(id) => self.lose(id),
                    None => format!("member {name} has given up; see its log"),
                });
            }
        }
    }

    /// Notes the cause of the failure for the other members, and returns it for the log.
    fn lose(&mut self, id: u64) -> String {
        self.status.lost = Some(id);
        format!("member {} does not answer", self.names.one(id))
    }

    /// Takes the response at the URL of member `id`. `asked` is the status that this member has sent in the request.
    pub(super) fn answered(&mut self, id: u64, asked: &Status, answer: &Answer, now: Duration) {
        self.contacts.insert(id, now);
        let attempt = self.status.attempt;
        let is_member = self.status.is_in(attempt) && self.status.members.contains(&id);
        // After this member's swap, all members have stopped for the attempt. Only then does a response of the old
        // program prove that it has started again.
        let is_after_swap = is_member && asked.attempt == attempt && asked.stage == Stage::Swapped;
        match answer {
            Answer::New(decided) if is_member && *decided == attempt => self.attempt.is_decided = true,
            Answer::New(decided) => {
                if self.status.stage <= Stage::Serving
                    && self.prepared.is_some_and(|prepared| prepared.attempt == *decided)
                {
                    self.attempt = Attempt { is_decided: true, ..Attempt::default() };
                }
            }
            Answer::Old => {
                self.answered.insert(id, now);
                // An earlier request may have reached the old program before it has stopped for the attempt.
                if asked.attempt == attempt && asked.stage <= Stage::Serving {
                    self.returned.insert(id);
                }
                if is_after_swap {
                    self.attempt.votes.insert(id, false);
                }
            }
            Answer::Parent(peer) => {
                self.told(peer, now);
                // A parent answers in this stage only if its child has failed.
                if peer.stage == Stage::Serving {
                    self.answered.insert(id, now);
                } else {
                    self.answered.remove(&id);
                }
                if is_member && peer.is_in(attempt) {
                    self.learn(peer);
                } else if is_after_swap {
                    self.attempt.votes.insert(id, false);
                } else if peer.stage == Stage::Calling && self.may_join(peer) {
                    self.join(peer.attempt, id, Stage::Present);
                }
            }
        }
    }

    fn may_join(&self, caller: &Status) -> bool {
        self.status.stage == Stage::Serving
            && self.status.is_ready()
            && !self.attempt.is_decided
            && caller.is_rollback == self.status.is_rollback
            && self.members.as_ref() == Some(&caller.members)
            && !self.joined.contains(&caller.attempt)
    }

    fn learn(&mut self, peer: &Status) {
        let attempt = &mut self.attempt;
        attempt.furthest = attempt.furthest.max(peer.stage);
        attempt.reports.extend(peer.report.clone().map(|report| (peer.id, report)));
        attempt.digests.extend(peer.digest.clone().map(|digest| (peer.id, digest)));
        if peer.stage == Stage::Swapped {
            attempt.votes.insert(peer.id, true);
        }
        if peer.stage == Stage::Calling {
            // The absent members are forgotten, so that no other member repeats the call.
            let own = self.status.id;
            self.status.ready.retain(|id| *id == own);
            self.status.ready.extend(peer.ready.iter().filter(|id| **id != own));
        }
    }

    /// Takes the result of [`Action::Stop`].
    pub(super) fn read(&mut self, report: Result<Report, String>) {
        match report {
            Ok(report) => {
                self.attempt.reports.insert(self.status.id, report.clone());
                if self.status.stage == Stage::Stopping {
                    self.status.report = Some(report);
                    self.enter(Stage::Stopped);
                }
            }
            Err(why) => self.attempt.failure = Some(why),
        }
    }

    /// Takes the result of [`Action::Convert`].
    pub(super) fn converted(&mut self, digest: Result<Digest, String>) {
        match digest {
            Ok(digest) => {
                let attempt = self.status.attempt;
                self.prepared =
                    self.status.report.as_ref().map(|report| Prepared { attempt, log_end: report.log_end });
                self.attempt.digests.insert(self.status.id, digest.clone());
                self.status.digest = Some(digest);
                self.enter(Stage::Converted);
            }
            Err(why) => self.attempt.failure = Some(why),
        }
    }

    /// Takes the result of [`Action::Swap`].
    pub(super) fn swapped(&mut self) {
        if let Some(prepared) = self.prepared {
            self.status.attempt = prepared.attempt;
        }
        self.attempt.votes.insert(self.status.id, true);
        self.enter(Stage::Swapped);
    }

    /// Returns the next action, if one is due. `random` is a new number other than 0.
    pub(super) fn next(&mut self, now: Duration, random: u64) -> Option<Action> {
        let since = *self.since.get_or_insert(now);
        match self.status.stage {
            // A failure to read the log is repeated, but not at once.
            Stage::Serving if self.attempt.is_decided && now < since + SILENCE_MAX => None,
            Stage::Greeting | Stage::Serving if self.attempt.is_decided => {
                self.enter(Stage::Following);
                Some(Action::Stop)
            }
            Stage::Greeting => self.has_greeted(since, now).then(|| self.serve(None)),
            Stage::Serving if self.prepared.is_some() && self.have_all_returned() => {
                self.prepared = None;
                Some(Action::Discard)
            }
            Stage::Serving => self.call(now, random),
            Stage::Following => self.follow(),
            Stage::Calling if self.others().all(|id| self.attempt.heard.contains_key(&id)) => {
                Some(self.stop())
            }
            Stage::Calling => (now >= since + ROLL_CALL).then(|| {
                let absent = self.names.list(self.others().filter(|id| !self.attempt.heard.contains_key(id)));
                self.serve(Some(format!("these members have not answered the roll call: {absent}")))
            }),
            Stage::Present if self.attempt.furthest >= Stage::Stopping => Some(self.stop()),
            Stage::Present => self.is_silent(self.attempt.caller, since, now).then(|| self.serve(None)),
            Stage::Swapped => self.decide(since, now),
            _ => self.advance(since, now).unwrap_or_else(|why| Some(self.serve(Some(why)))),
        }
    }

    /// Why a serving member does not begin a roll call; `None` if it does.
    pub(super) fn wait(&self, now: Duration) -> Option<Wait> {
        let Some(members) = &self.members else { return Some(Wait::Members) };
        if !members.is_subset(&self.status.ready) {
            return Some(Wait::Ready(members - &self.status.ready));
        }
        if self.calls_left == 0 {
            return Some(Wait::Restart);
        }
        let earlier = members.range(..self.status.id).map(|_| CALL_GAP).sum();
        let due = self.ready_since.unwrap_or(now).saturating_add(self.delay());
        if now < due.saturating_add(earlier) {
            return Some(Wait::Delay(due));
        }
        let is_up = |id: &u64| self.answered.get(id).is_some_and(|time| now < *time + ANSWER_AGE_MAX);
        let down: BTreeSet<u64> =
            members.iter().copied().filter(|id| *id != self.status.id && !is_up(id)).collect();
        (!down.is_empty()).then_some(Wait::Answers(down))
    }

    /// Like [`wait`](Self::wait), for the log. A member that is down matters more than the delay, and than the readiness of
    /// others, which an interrupted roll call may have erased.
    pub(super) fn logged_wait(&self, now: Duration) -> Option<Wait> {
        let is_down = |id: &u64| {
            let last = self.contacts.get(id).copied().unwrap_or_default();
            *id != self.status.id && now >= last + SILENCE_MAX
        };
        let down: BTreeSet<u64> = self.members.iter().flatten().copied().filter(is_down).collect();
        match self.wait(now) {
            Some(Wait::Delay(_) | Wait::Ready(_)) if !down.is_empty() => Some(Wait::Answers(down)),
            wait => wait,
        }
    }

    /// The members whose votes are unknown, if this member has waited long for them.
    pub(super) fn overdue_votes(&self, now: Duration) -> Option<String> {
        let missing = || self.names.list(self.others().filter(|id| !self.attempt.votes.contains_key(id)));
        (now >= self.since? + SILENCE_MAX).then(missing)
    }

    /// Whether a member may call the roll before the longest delay has ended.
    pub(super) fn may_begin_early(&self) -> bool {
        self.members.iter().flatten().any(|id| *id != self.status.id && !self.delays.contains_key(id))
    }

    /// The longest delay of all members. A member still answers an earlier roll call, because a refusal would waste the caller's stop.
    fn delay(&self) -> Duration {
        let delays = self.members.iter().flatten().filter_map(|id| self.delays.get(id).copied());
        delays.chain(self.status.delay).max().unwrap_or_default()
    }

    fn have_all_returned(&self) -> bool {
        let has_returned = |id: &u64| *id == self.status.id || self.returned.contains(id);
        self.members.as_ref().is_some_and(|members| members.iter().all(has_returned))
    }

    fn has_greeted(&self, since: Duration, now: Duration) -> bool {
        let has_met =
            |id: &u64| *id == self.status.id || self.met.get(id).is_some_and(|at| now >= *at + LINGER);
        self.members.as_ref().is_some_and(|members| members.iter().all(has_met))
            || self.first_request.is_some_and(|first| now >= first + GREETING)
            || now >= since + GREETING_MAX
    }

    fn call(&mut self, now: Duration, attempt: u64) -> Option<Action> {
        match self.wait(now) {
            Some(Wait::Delay(_)) => _ = self.ready_since.get_or_insert(now),
            // After a member was down, the others take their turns again.
            Some(_) => self.ready_since = None,
            None => {
                let own = self.status.id;
                self.calls_left -= 1;
                self.status.ready = BTreeSet::from([own]);
                self.join(attempt, own, Stage::Calling);
                return Some(if self.status.members.len() == 1 { self.stop() } else { Action::Call });
            }
        }
        None
    }

    fn join(&mut self, attempt: u64, caller: u64, stage: Stage) {
        self.joined.insert(attempt);
        self.returned.clear();
        self.status.lost = None;
        self.status.attempt = attempt;
        self.status.members = self.members.clone().unwrap_or_default();
        self.attempt = Attempt { caller, ..Attempt::default() };
        self.enter(stage);
    }

    /// The attempt pauses the cluster from here on, so it is not repeated without a restart.
    fn stop(&mut self) -> Action {
        self.calls_left = 0;
        self.enter(Stage::Stopping);
        Action::Stop
    }

    /// Goes from the stop to the swap. An error ends the attempt.
    fn advance(&mut self, since: Duration, now: Duration) -> Result<Option<Action>, String> {
        let stage = self.status.stage;
        let count = self.status.members.len();
        let attempt = &self.attempt;
        // Another member swaps only after it has seen equal digests from all members.
        if stage == Stage::Converted && (attempt.is_decided || attempt.furthest == Stage::Swapped) {
            return Ok(Some(Action::Swap));
        }
        if stage == Stage::Converted {
            compare(&self.status, &attempt.digests, &self.names)?;
        }
        if let Some(why) = &attempt.failure {
            return Err(why.clone());
        }
        if stage == Stage::Converted && attempt.digests.len() == count {
            return Ok(Some(Action::Swap));
        }
        if stage == Stage::Stopped && attempt.reports.len() == count {
            let plan = plan(&self.status.members, &attempt.reports, &self.names)?;
            // All members have their old data, so no earlier attempt has succeeded.
            self.prepared = None;
            self.enter(Stage::Converting);
            return Ok(Some(Action::Convert(plan)));
        }
        let silent = self.others().find(|id| self.is_silent(*id, since, now));
        match silent {
            Some(id) => Err(self.lose(id)),
            None if now >= since + self.stage_max => {
                Err(format!("a step has taken more than {} seconds", self.stage_max.as_secs()))
            }
            None => Ok(None),
        }
    }

    fn decide(&self, since: Duration, now: Duration) -> Option<Action> {
        let count = |vote| self.attempt.votes.values().filter(|cast| **cast == vote).count();
        let members = self.status.members.len();
        if self.attempt.is_decided || 2 * count(true) > members {
            return Some(Action::Finish);
        }
        let is_lost = 2 * (members - count(false)) <= members;
        (is_lost || (self.is_recalled && now >= since + SILENCE_MAX)).then_some(Action::Undo)
    }

    fn follow(&mut self) -> Option<Action> {
        let why = match (self.attempt.reports.get(&self.status.id), &self.attempt.failure) {
            (Some(report), _) if self.prepared.is_some_and(|prepared| prepared.log_end == report.log_end) => {
                return Some(Action::Swap);
            }
            (Some(_), _) => {
                self.prepared = None;
                "this member has stored entries since its conversion".to_owned()
            }
            (None, failure) => failure.clone()?,
        };
        Some(self.serve(Some(why)))
    }

    fn serve(&mut self, failure: Option<String>) -> Action {
        self.status.report = None;
        self.status.digest = None;
        self.ready_since = None;
        self.attempt = Attempt::default();
        self.enter(Stage::Serving);
        Action::Serve(failure)
    }

    const fn enter(&mut self, stage: Stage) {
        self.status.stage = stage;
        self.since = None;
    }

    fn mark(&mut self, id: u64, is_ready: bool) {
        if is_ready {
            self.status.ready.insert(id);
        } else {
            self.status.ready.remove(&id);
        }
    }

    fn others(&self) -> impl Iterator<Item = u64> {
        self.status.members.iter().copied().filter(|id| *id != self.status.id)
    }

    fn is_silent(&self, id: u64, since: Duration, now: Duration) -> bool {
        now >= self.attempt.heard.get(&id).map_or(since, |heard| since.max(*heard)) + SILENCE_MAX
    }
}

/// Chooses the source, as an election would.
fn plan(members: &BTreeSet<u64>, reports: &BTreeMap<u64, Report>, names: &Names) -> Result<Plan, String> {
    let mut life = BTreeMap::new();
    let mut plan = Plan { source: 0, log_end: (0, 0), term: 0, base: u64::MAX };
    for (&id, report) in reports {
        if report.members != *members {
            return Err(format!("the log of member {} has other voters than the roll call", names.one(id)));
        }
        if report.life.iter().any(|(key, value)| life.entry(key).or_insert(value) != &value) {
            return Err(format!(
                "member {} has data from another life of the cluster, as before a restore",
                names.one(id)
            ));
        }
        if report.log_end >= plan.log_end {
            plan.source = id;
            plan.log_end = report.log_end;
        }
        plan.term = plan.term.max(report.term);
        plan.base = plan.base.min(report.base);
    }
    Ok(plan)
}

fn compare(own: &Status, digests: &BTreeMap<u64, Digest>, names: &Names) -> Result<(), String> {
    let ours = &digests[&own.id];
    let Some((id, theirs)) = digests.iter().find(|(_, theirs)| *theirs != ours) else { return Ok(()) };
    let parts: BTreeSet<&str> = ours.keys().chain(theirs.keys()).map(String::as_str).collect();
    let parts: Vec<&str> = parts.into_iter().filter(|part| ours.get(*part) != theirs.get(*part)).collect();
    // In a rollback all members convert the same snapshot, so their binaries or settings differ.
    let remedy = if own.is_rollback {
        "Run one release of etcd-rs and of etcd on all members, with the same --v2-deprecation"
    } else {
        "Replace the member that differs from the majority"
    };
    Err(format!(
        "the data of members {} and {} differs ({}). {remedy}",
        names.one(own.id),
        names.one(*id),
        parts.join(", ")
    ))
}
