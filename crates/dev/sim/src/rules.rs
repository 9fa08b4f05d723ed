//! The rules of raft, checked on the disks and the network after each step. A broken rule rarely reaches a client,
//! because that takes further faults at the right moments.

use std::collections::{BTreeMap, BTreeSet};

use raftlog::LogId;
use xxhash_rust::xxh3::xxh3_64;

use crate::machine::Machine;
use crate::system;
use crate::trace::{self, check};
use crate::world::World;

/// The default checks nothing, as during a restore, which uses terms and indexes again.
#[derive(Default)]
pub(crate) struct Rules {
    is_on: bool,
    /// The voters, and since when. There are none during a change, which has more than one majority.
    voters: Vec<&'static Machine>,
    since: u64,
    /// The term, the candidate and the machine of each vote that was on a disk before its candidate had won.
    votes: BTreeSet<(u64, u64, usize)>,
    /// The leader of each term, and the newest term when the rules were switched on.
    leaders: BTreeMap<u64, u64>,
    first_term: u64,
    /// The hash of each entry, and the last entry of each machine.
    entries: BTreeMap<LogId, u64>,
    ends: BTreeMap<usize, Option<LogId>>,
    /// The newest entry that a member has applied.
    applied: Option<LogId>,
}

fn term(machine: &Machine) -> u64 {
    machine.state.get().disks.log.vote().map_or(0, |(term, ..)| term)
}

impl Rules {
    pub(crate) fn forget_voters(&mut self) {
        self.voters.clear();
    }

    /// Called while no change of the membership is in progress.
    pub(crate) fn learn_voters(&mut self, world: &World) {
        if self.voters.is_empty() {
            self.is_on = true;
            self.voters = world.voters();
            self.since = system::now();
            self.first_term = world.machines().into_iter().map(term).max().unwrap_or(0);
        }
    }

    fn check_majority(&self, rule: &str, agrees: impl Fn(&Machine) -> bool) {
        if self.voters.len() > 1 {
            let count = self.voters.iter().filter(|voter| agrees(voter)).count();
            let all = self.voters.len();
            check!(2 * count > all, "raft: {rule}, but only {count} of {all} voters have");
            trace::count(&format!("rule: {rule}"));
        }
    }

    /// Checks what a machine has written to its log.
    pub(crate) fn stepped(&mut self, machine: &Machine) {
        if !self.is_on || machine.is_retired() {
            return;
        }
        let log = machine.state.get().disks.log.clone();
        match log.vote() {
            Some((term, leader, true)) if term > 0 => self.elected(term, leader),
            vote => self.votes.extend(vote.map(|(term, candidate, _)| (term, candidate, machine.number))),
        }
        let written = self
            .applied
            .filter(|applied| log.last().is_some_and(|last| last < *applied && last.index > applied.index));
        let precedes_older =
            |applied: LogId| log.entry(applied.index).is_some_and(|(term, _)| term == applied.term);
        check!(!written.is_some_and(precedes_older), "raft: the terms in the log of {machine} decrease");
        let before = self.ends.insert(machine.number, log.last()).flatten();
        let Some(last) = log.last().filter(|last| Some(*last) != before) else { return };
        for index in before.map_or(0, |before| before.index).min(last.index).max(1)..=last.index {
            let Some((term, entry)) = log.entry(index) else { continue };
            let position = LogId { term, index };
            let hash = xxh3_64(&entry);
            check!(
                *self.entries.entry(position).or_insert(hash) == hash,
                "raft: there are two entries {position}"
            );
        }
    }

    fn elected(&mut self, in_term: u64, leader: u64) {
        match self.leaders.insert(in_term, leader) {
            Some(known) => check!(known == leader, "raft: term {in_term} has two leaders"),
            // A later vote may have replaced this one within a step.
            None if in_term > self.first_term => self
                .check_majority("a majority must have synced its vote", |voter| {
                    self.votes.contains(&(in_term, leader, voter.number)) || term(voter) > in_term
                }),
            None => {}
        }
    }

    /// Checks an entry that a member applies.
    pub(crate) fn applies(&mut self, entry: LogId) {
        if self.is_on && Some(entry) > self.applied {
            self.applied = Some(entry);
            self.check_majority("a majority must have synced an applied entry", |voter| {
                voter.state.get().disks.log.last() >= Some(entry)
            });
        }
    }

    pub(crate) fn applied(&self) -> Option<LogId> {
        self.applied
    }

    /// Checks that a member that begins to serve has what was [applied](Self::applied) before its start.
    pub(crate) fn serves(&self, machine: &Machine, before: Option<LogId>) {
        let own = machine.state.get().disks.state.applied();
        check!(
            !self.is_on || own >= before,
            "{machine} serves at {own:?}, before it has caught up with {before:?}"
        );
    }

    /// Checks a linearizable response of `machine` to a call that began at `begun`.
    pub(crate) fn answered(&self, world: &World, machine: &Machine, begun: u64) {
        if self.since <= begun {
            self.check_majority("a majority must have spoken during a read", |voter| {
                world.network.get().news(machine.number).has_of(voter.number, begun)
            });
        }
    }
}
