//! Members with disks, a network that loses and delays messages, and a model of raft for both programs.
//!
//! Most faults follow a change of a stage, because the stages of an attempt are short.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::super::{Action, Answer, Digest, Plan, Prepared, Protocol, Report, Stage, Status};

const TICK: Duration = Duration::from_millis(250);
const DELAY: Duration = Duration::from_secs(1);
const FAULTY_TICKS: u64 = 200;
const CALM_TICKS: u64 = 600;

/// A mistake in the code around the protocol, which has the effect of dropping one of its rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    /// Members report the ends of their logs as equal, so any log becomes the source.
    AnySource,
    /// All digests are equal.
    NoComparison,
    /// A start takes a stored conversion as the permission to use it.
    TrustsConversion,
    /// A start takes its own swap as the decision.
    TrustsSwap,
    /// A member follows a decision without reading its log again.
    FollowsBlindly,
    /// The operator can undo a swap after the new program has run.
    UndoesLate,
    /// The new program does not name its attempt.
    ForgetsAttempt,
}

impl Bug {
    /// Each bug, and the seed at which the search for it begins. A change of the simulation only lengthens the search.
    pub(super) const ALL: [(Self, u64); 7] = [
        (Self::AnySource, 13),
        (Self::NoComparison, 197),
        (Self::TrustsConversion, 63),
        (Self::TrustsSwap, 387),
        (Self::FollowsBlindly, 463),
        (Self::UndoesLate, 1184),
        (Self::ForgetsAttempt, 1),
    ];
}

/// The raft state of one program on one member.
#[derive(Clone, Debug, Default)]
struct Data {
    /// The attempt that has created it; 0 for the old data.
    attempt: u64,
    term: u64,
    /// The term and a unique number of each entry.
    log: Vec<(u64, u64)>,
    /// Whether the state differs from what the log says.
    is_corrupt: bool,
    /// Whether the disk was wiped. The member has no vote until a leader has filled it, as after its replacement.
    is_empty: bool,
}

impl Data {
    fn end(&self) -> (u64, u64) {
        (self.log.last().map_or(0, |entry| entry.0), self.log.len() as u64)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Place {
    #[default]
    Old,
    Swapped,
    New,
}

#[derive(Debug, Default)]
struct Node {
    old: Data,
    new: Option<(Prepared, Data)>,
    place: Place,
    parent: Option<Protocol>,
    /// Whether a program runs on the data, as a child or alone.
    is_running: bool,
    is_leader: bool,
    /// The action whose result is still missing.
    work: Option<Action>,
    paused_until: u64,
    cut_until: u64,
    /// The tick at which the node starts with the new image.
    restart_at: Option<u64>,
}

impl Node {
    fn data(&mut self) -> &mut Data {
        match (self.place, &mut self.new) {
            (Place::New, Some((_, data))) => data,
            _ => &mut self.old,
        }
    }
}

/// A request, or its response.
struct Message {
    from: usize,
    to: usize,
    /// The number of starts of the sender. A response does not reach a later process.
    process: u64,
    asked: Status,
    answer: Option<Answer>,
}

#[derive(Default)]
pub(super) struct World {
    random: u64,
    bug: Option<Bug>,
    tick: u64,
    /// The percentage of stage changes after which a fault occurs.
    fault_rate: u64,
    /// Whether the operator recalls undecided members. That may strand a member, so one store need not serve on all.
    has_recalls: bool,
    /// Whether one member may still lose its disk. A second loss could take a majority's only copy of a write.
    may_wipe: bool,
    nodes: Vec<Node>,
    processes: Vec<u64>,
    messages: BTreeMap<u64, Vec<Message>>,
    /// The longest log that a leader has acknowledged, and the attempt of that leader's data.
    acknowledged: (Vec<(u64, u64)>, u64),
    last_commit: u64,
    paths: BTreeSet<&'static str>,
}

impl World {
    /// Returns the paths that the run has taken, or the broken invariant.
    pub(super) fn run(seed: u64, bug: Option<Bug>) -> Result<BTreeSet<&'static str>, String> {
        let mut world = Self { random: seed, bug, ..Self::default() };
        let count = [1, 2, 3, 3, 3, 3, 4, 5][world.pick(8)];
        world.fault_rate = [3, 10, 25][world.pick(3)];
        world.has_recalls = world.chance(30);
        for _ in 0..count {
            let restart_at = Some(world.below(12));
            world.nodes.push(Node { is_running: true, restart_at, ..Node::default() });
        }
        world.processes = vec![0; count];
        world.may_wipe = count > 2 && world.chance(30);
        let has_corruption = count > 1 && world.chance(5);
        world.nodes[0].old.is_corrupt = has_corruption;
        while world.tick < FAULTY_TICKS && !world.is_all(Place::New) {
            world.step()?;
        }
        world.fault_rate = 0;
        world.settle(|world| world.is_all(Place::Old) || world.is_all(Place::New))?;
        if world.is_all(Place::Old) && !has_corruption && !world.has_recalls {
            // A failed attempt leaves no conversion. A further attempt may succeed meanwhile.
            world.settle(|world| {
                world.is_all(Place::New) || world.nodes.iter().all(|node| node.new.is_none())
            })?;
            // The log asks for a restart.
            for number in 0..count {
                world.nodes[number].restart_at = Some(world.tick + 12 * number as u64);
            }
            world.settle(|world| world.is_all(Place::New))?;
        }
        Ok(world.paths)
    }

    fn settle(&mut self, is_done: fn(&Self) -> bool) -> Result<(), String> {
        for _ in 0..CALM_TICKS {
            self.step()?;
            if is_done(self) && self.last_commit == self.tick {
                return Ok(());
            }
        }
        let places: Vec<_> = self
            .nodes
            .iter()
            .map(|node| (node.place, node.parent.as_ref().map(|parent| parent.wait(self.now()))))
            .collect();
        // A planted bug must break safety, unless it only hinders progress.
        let is_excused = self.paths.contains("recalled")
            // A wiped member forgets its vote. That may strand another member, but a majority must serve.
            || (self.paths.contains("wiped") && self.last_commit == self.tick)
            || self.bug.is_some_and(|bug| ![Bug::TrustsSwap, Bug::ForgetsAttempt].contains(&bug));
        if is_excused { Ok(()) } else { Err(format!("no store serves on all: {places:?}")) }
    }

    fn is_all(&self, place: Place) -> bool {
        let is_idle = |parent: &Protocol| parent.status().stage == Stage::Serving;
        let serves =
            |node: &Node| node.is_running && node.restart_at.is_none() && node.parent.iter().all(is_idle);
        self.nodes.iter().all(|node| node.place == place && serves(node))
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }

    fn pick(&mut self, count: usize) -> usize {
        usize::try_from(self.below(count as u64)).unwrap()
    }

    fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    fn is_faulty(&mut self, percent: u64) -> bool {
        self.fault_rate > 0 && self.chance(percent)
    }

    fn now(&self) -> Duration {
        TICK * u32::try_from(self.tick).unwrap()
    }

    fn members(&self) -> BTreeSet<u64> {
        (1..=self.nodes.len() as u64).collect()
    }

    fn step(&mut self) -> Result<(), String> {
        self.tick += 1;
        for number in 0..self.nodes.len() {
            if self.nodes[number].restart_at.is_some_and(|at| at <= self.tick) {
                self.start(number);
            }
            if self.nodes[number].paused_until <= self.tick {
                self.drive(number);
            }
        }
        while let Some(messages) = self.messages.remove(&self.tick) {
            messages.into_iter().for_each(|message| self.deliver(message));
        }
        if self.is_faulty(1) {
            let number = self.pick(self.nodes.len());
            self.fault(number);
        }
        let number = self.pick(self.nodes.len());
        self.campaign(number);
        (0..self.nodes.len()).try_for_each(|number| self.lead(number))
    }

    fn fault(&mut self, number: usize) {
        let span = [4, 12, 50][self.pick(3)];
        let until = self.tick + 1 + self.below(span);
        if self.may_wipe && self.chance(30) {
            self.may_wipe = false;
            self.paths.insert("wiped");
            self.crash(number);
            let old = Data { is_empty: true, ..Data::default() };
            self.nodes[number] = Node { old, restart_at: Some(until), ..Node::default() };
            return;
        }
        match self.below(6) {
            0 => self.nodes[number].paused_until = until,
            1 | 2 => self.nodes[number].cut_until = until,
            kind => {
                self.crash(number);
                let node = &mut self.nodes[number];
                // The old image returns, which fails on swapped data.
                node.is_running = kind > 3 && node.place == Place::Old;
                node.restart_at = Some(until);
            }
        }
    }

    fn crash(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        node.parent = None;
        node.work = None;
        node.is_running = false;
        node.is_leader = false;
        self.processes[number] += 1;
    }

    /// Lets a wiped member choose the program of its peers. Returns whether it has reached one.
    fn choose_program(&mut self, number: usize) -> bool {
        let peers = (0..self.nodes.len())
            .filter(|peer| self.nodes[*peer].is_running && self.is_linked(number, *peer));
        let peers: Vec<usize> = peers.collect();
        let attempt = peers.into_iter().map(|peer| self.nodes[peer].data().attempt).max();
        let node = &mut self.nodes[number];
        if let Some(attempt) = attempt.filter(|attempt| *attempt != 0) {
            let data = Data { attempt, is_empty: true, ..Data::default() };
            node.new = Some((Prepared { attempt, log_end: (0, 0) }, data));
            node.place = Place::New;
        }
        attempt.is_some()
    }

    /// Starts the new image.
    fn start(&mut self, number: usize) {
        self.crash(number);
        let node = &self.nodes[number];
        if node.place == Place::Old && node.old.is_empty && !self.choose_program(number) {
            self.nodes[number].restart_at = Some(self.tick + 1);
            return;
        }
        let members = self.members();
        let is_recalled = self.has_recalls && self.is_faulty(70);
        let node = &mut self.nodes[number];
        let prepared = node.new.as_ref().map(|(prepared, _)| *prepared);
        node.restart_at = None;
        node.place = match (node.place, self.bug) {
            (Place::Old, Some(Bug::TrustsConversion)) if prepared.is_some() => Place::New,
            (Place::Swapped, Some(Bug::TrustsSwap)) => Place::New,
            (Place::New, Some(Bug::UndoesLate)) if is_recalled => Place::Old,
            (place, _) => place,
        };
        let status = Status { id: number as u64 + 1, ..Status::default() };
        match node.place {
            Place::Old => {
                let parent = node.parent.insert(Protocol::new(status, DELAY, prepared));
                parent.set_members(Some(members));
                parent.set_ready(true);
            }
            Place::Swapped => {
                let status = Status { attempt: prepared.unwrap().attempt, members, ..status };
                node.parent = Some(Protocol::undecided(status, is_recalled));
                self.paths.insert(if is_recalled { "recalled" } else { "started undecided" });
            }
            Place::New => node.is_running = true,
        }
    }

    fn drive(&mut self, number: usize) {
        let stage = |world: &Self| world.nodes[number].parent.as_ref().map(|parent| parent.status().stage);
        let (Some(before), now, random) = (stage(self), self.now(), 1 + self.below(u64::MAX)) else { return };
        if self.chance(60) {
            self.work(number);
        }
        if let Some(action) = self.nodes[number].parent.as_mut().unwrap().next(now, random) {
            self.act(number, action);
        }
        let after = stage(self);
        let weight =
            if after >= Some(Stage::Converted) { 3 } else { u64::from(after != Some(Stage::Serving)) };
        if after != Some(before) && self.chance(self.fault_rate * weight) {
            let victim = if self.chance(70) { number } else { self.pick(self.nodes.len()) };
            self.fault(victim);
        }
        // A recall matters only if a decision stays unknown for long.
        if self.has_recalls && after.is_none() && self.is_faulty(70) {
            self.nodes[number].cut_until = self.tick + 80;
            for other in 0..self.nodes.len() {
                if other != number && self.nodes[other].place != Place::Old && self.chance(70) {
                    self.crash(other);
                    self.nodes[other].restart_at = Some(self.tick + 1);
                }
            }
        }
        let Some(asked) = self.nodes[number].parent.as_ref().map(|parent| parent.status().clone()) else {
            return;
        };
        for to in (0..self.nodes.len()).filter(|to| *to != number) {
            let process = self.processes[number];
            self.send(Message { from: number, to, process, asked: asked.clone(), answer: None });
        }
    }

    fn act(&mut self, number: usize, action: Action) {
        let node = &mut self.nodes[number];
        let parent = node.parent.as_mut().unwrap();
        match action {
            Action::Serve(failure) => {
                self.paths.extend(failure.map(|_| "gave up"));
                node.work = None;
                node.is_running = true;
            }
            Action::Call => {
                node.is_running = false;
                node.is_leader = false;
            }
            Action::Stop => {
                node.is_running = false;
                node.is_leader = false;
                node.work = Some(action);
            }
            Action::Convert(_) => {
                node.new = None;
                node.work = Some(action);
            }
            Action::Swap => {
                self.paths.extend((parent.status().stage == Stage::Following).then_some("followed"));
                node.place = Place::Swapped;
                parent.swapped();
            }
            Action::Discard => {
                node.new = None;
                self.paths.insert("discarded");
            }
            Action::Undo | Action::Finish => {
                let (place, path) =
                    if action == Action::Undo { (Place::Old, "undone") } else { (Place::New, "finished") };
                node.place = place;
                self.paths.insert(path);
                self.start(number);
            }
        }
    }

    fn work(&mut self, number: usize) {
        let members = self.members();
        let fails = self.is_faulty(2);
        let node = &mut self.nodes[number];
        let parent = node.parent.as_mut().unwrap();
        match node.work.take() {
            Some(Action::Stop) if fails || node.old.is_empty => {
                parent.read(Err("the log is unreadable".to_owned()));
            }
            Some(Action::Stop) => {
                let log_end = match (self.bug, &node.new) {
                    (Some(Bug::AnySource), _) => (0, 0),
                    (Some(Bug::FollowsBlindly), Some((stored, _)))
                        if parent.status().stage == Stage::Following =>
                    {
                        stored.log_end
                    }
                    _ => node.old.end(),
                };
                parent.read(Ok(Report { log_end, term: node.old.term, members, ..Report::default() }));
            }
            Some(Action::Convert(_)) if fails => parent.converted(Err("the disk is full".to_owned())),
            Some(Action::Convert(plan)) => self.convert(number, plan),
            _ => {}
        }
    }

    fn convert(&mut self, number: usize, plan: Plan) {
        let own = self.nodes[number].parent.as_ref().unwrap().status().clone();
        let source = &self.nodes[usize::try_from(plan.source).unwrap() - 1];
        let is_offered = source.parent.as_ref().is_some_and(|parent| parent.status().is_in(own.attempt));
        let log = source.old.log.clone();
        let node = &mut self.nodes[number];
        if !is_offered {
            node.work = Some(Action::Convert(plan));
            return;
        }
        let data = Data { attempt: own.attempt, term: plan.term, log, ..node.old.clone() };
        let hash = u64::from(data.is_corrupt && self.bug != Some(Bug::NoComparison));
        node.new = Some((Prepared { attempt: own.attempt, log_end: own.report.unwrap().log_end }, data));
        node.parent.as_mut().unwrap().converted(Ok(Digest::from([("keys".to_owned(), hash)])));
    }

    fn is_linked(&self, one: usize, other: usize) -> bool {
        one == other || [one, other].iter().all(|number| self.nodes[*number].cut_until <= self.tick)
    }

    fn send(&mut self, message: Message) {
        if self.is_linked(message.from, message.to) && !self.is_faulty(5) {
            let delay = if self.is_faulty(4) { self.below(60) } else { u64::from(self.chance(20)) };
            self.messages.entry(self.tick + delay).or_default().push(message);
        }
    }

    fn deliver(&mut self, mut message: Message) {
        let now = self.now();
        let number = if message.answer.is_some() { message.from } else { message.to };
        let node = &mut self.nodes[number];
        if node.paused_until > self.tick {
            return self.messages.entry(node.paused_until).or_default().push(message);
        }
        if let Some(answer) = &message.answer {
            if let Some(parent) = node.parent.as_mut().filter(|_| self.processes[number] == message.process) {
                parent.answered(message.to as u64 + 1, &message.asked, answer, now);
            }
            return;
        }
        message.answer = Some(match (node.is_running, node.place, &mut node.parent) {
            (true, Place::New, _) if self.bug == Some(Bug::ForgetsAttempt) => Answer::New(0),
            (true, Place::New, _) => Answer::New(node.data().attempt),
            (true, _, _) => Answer::Old,
            (false, _, Some(parent)) => {
                parent.told(&message.asked, now);
                Answer::Parent(Box::new(parent.status().clone()))
            }
            (false, _, None) => return,
        });
        self.send(message);
    }

    /// The running members of the same store that a member reaches in this tick, including itself.
    fn reached(&mut self, number: usize) -> Vec<usize> {
        let attempt = self.nodes[number].data().attempt;
        let count = self.nodes.len();
        let reaches = |other: &usize| {
            let is_linked = self.is_linked(number, *other) && (*other == number || !self.is_faulty(25));
            let node = &mut self.nodes[*other];
            is_linked && node.is_running && node.data().attempt == attempt
        };
        (0..count).filter(reaches).collect()
    }

    fn campaign(&mut self, number: usize) {
        if !self.nodes[number].is_running || self.nodes[number].data().is_empty {
            return;
        }
        let mut voters = self.reached(number);
        if voters.iter().any(|voter| self.nodes[*voter].is_leader) {
            return;
        }
        let end = self.nodes[number].data().end();
        voters.retain(|voter| {
            let data = self.nodes[*voter].data();
            !data.is_empty && data.end() <= end
        });
        if 2 * voters.len() > self.nodes.len() {
            let term = 1 + voters.iter().map(|voter| self.nodes[*voter].data().term).max().unwrap();
            voters.into_iter().for_each(|voter| self.nodes[voter].data().term = term);
            self.nodes[number].is_leader = true;
        }
    }

    /// A leader appends a write, and acknowledges it if a majority has stored it.
    fn lead(&mut self, number: usize) -> Result<(), String> {
        if !self.nodes[number].is_leader {
            return Ok(());
        }
        let reached = self.reached(number);
        let term = self.nodes[number].data().term;
        if reached.iter().any(|other| self.nodes[*other].data().term > term) {
            self.nodes[number].is_leader = false;
            return Ok(());
        }
        let write = self.below(u64::MAX);
        self.nodes[number].data().log.push((term, write));
        let leader = self.nodes[number].data().clone();
        let has_majority = 2 * reached.iter().filter(|other| !self.nodes[**other].data().is_empty).count()
            > self.nodes.len();
        for other in reached.iter().filter(|other| **other != number) {
            let node = &mut self.nodes[*other];
            if node.data().is_empty {
                node.data().is_empty = !has_majority;
                node.data().is_corrupt = leader.is_corrupt;
            }
            node.is_leader = false;
            node.data().term = term;
            node.data().log.clone_from(&leader.log);
            if leader.attempt != 0 && node.data().is_corrupt != leader.is_corrupt {
                return Err("the new store has members with different data".to_owned());
            }
        }
        if !has_majority {
            return Ok(());
        }
        let (log, attempt) = &self.acknowledged;
        if ![0, leader.attempt].contains(attempt) {
            return Err("two stores commit".to_owned());
        }
        if leader.log.get(..log.len()).is_none_or(|kept| kept.last() != log.last()) {
            return Err("an acknowledged write is lost".to_owned());
        }
        self.acknowledged = (leader.log, leader.attempt);
        self.last_commit = self.tick;
        Ok(())
    }
}
