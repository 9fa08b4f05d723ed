//! Runs the protocol in a seeded simulation. `TAKEOVER_SEEDS=1000000` runs more seeds, and `TAKEOVER_SEED=N` only that one.

mod world;

use std::collections::BTreeSet;
use std::time::Duration;

use self::world::{Bug, World};
use super::{Action, Answer, Names, Prepared, Protocol, Report, Stage, Status, Wait, plan};

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().unwrap())
}

#[test]
fn one_store_commits_and_keeps_every_write_and_serves_after_the_faults() {
    let all = || 0..variable("TAKEOVER_SEEDS").unwrap_or(400);
    let seeds = variable("TAKEOVER_SEED").map_or_else(all, |seed| seed..seed + 1);
    let is_sweep = seeds.end - seeds.start >= 400;
    let mut seen = BTreeSet::new();
    for seed in seeds {
        seen.extend(World::run(seed, None).unwrap_or_else(|why| panic!("seed {seed}: {why}")));
    }
    for path in
        ["finished", "undone", "followed", "gave up", "started undecided", "recalled", "wiped", "discarded"]
    {
        assert!(seen.contains(path) || !is_sweep, "no seed has reached the path: {path}");
    }
}

#[test]
fn the_simulation_finds_planted_bugs() {
    for (bug, first) in Bug::ALL {
        let found = (first..first + 4_000).find_map(|seed| Some((seed, World::run(seed, Some(bug)).err()?)));
        println!("{bug:?}: {found:?}");
        assert!(found.is_some(), "{bug:?}");
    }
}

const DELAY: Duration = Duration::from_secs(600);

fn status(id: u64, stage: Stage) -> Status {
    Status { id, stage, ready: BTreeSet::from([id]), ..Status::default() }
}

/// Member 1 of three, which has been greeted by the others at time 0.
fn greeted() -> Protocol {
    let mut protocol = Protocol::new(status(1, Stage::Serving), DELAY, None);
    protocol.set_members(Some(BTreeSet::from([1, 2, 3])));
    for id in [2, 3] {
        protocol.told(&status(id, Stage::Greeting), Duration::ZERO);
    }
    assert_eq!(protocol.next(Duration::ZERO, 7), None);
    protocol
}

fn next_with(protocol: &mut Protocol, answering: &[u64], now: Duration) -> Option<Action> {
    for id in answering {
        protocol.answered(*id, &Status::default(), &Answer::Old, now);
    }
    protocol.next(now, 7)
}

#[test]
fn a_roll_call_needs_the_whole_delay_and_an_answer_of_each_member() {
    assert_eq!(next_with(&mut greeted(), &[2, 3], DELAY), Some(Action::Call));
    assert_eq!(next_with(&mut greeted(), &[2, 3], DELAY / 2), None);
    assert_eq!(next_with(&mut greeted(), &[2], DELAY), None);
    let mut restarted = greeted();
    restarted.told(&status(3, Stage::Greeting), DELAY / 2);
    assert_eq!(next_with(&mut restarted, &[2, 3], DELAY), None);
    let mut with_learner = greeted();
    with_learner.set_members(None);
    assert_eq!(next_with(&mut with_learner, &[2, 3], DELAY), None);
}

#[test]
fn a_failed_roll_call_forgets_the_absent_member() {
    let mut protocol = greeted();
    next_with(&mut protocol, &[2, 3], DELAY).unwrap();
    protocol.told(&Status { attempt: 7, ..status(2, Stage::Present) }, DELAY);
    assert_eq!(protocol.next(DELAY, 8), None);
    assert!(matches!(protocol.next(2 * DELAY, 8), Some(Action::Serve(Some(why))) if why.ends_with(": 3")));
    assert_eq!(protocol.wait(3 * DELAY), Some(Wait::Ready(BTreeSet::from([3]))));
}

/// Regression: the shortest delay counted, while the other members announced their own.
#[test]
fn the_longest_delay_of_the_present_members_counts() {
    let mut protocol = greeted();
    let greet = |protocol: &mut Protocol, id, delay| {
        protocol.told(&Status { delay: Some(delay), ..status(id, Stage::Greeting) }, Duration::ZERO);
        protocol.wait(Duration::ZERO)
    };
    assert_eq!(greet(&mut protocol, 2, 2 * DELAY), Some(Wait::Delay(2 * DELAY)));
    assert!(protocol.may_begin_early(), "member 3 has sent no delay");
    assert_eq!(greet(&mut protocol, 3, DELAY / 2), Some(Wait::Delay(2 * DELAY)));
    assert!(!protocol.may_begin_early());
    assert_eq!(greet(&mut protocol, 2, DELAY / 2), Some(Wait::Delay(DELAY)));
    assert_eq!(greet(&mut protocol, 9, 2 * DELAY), Some(Wait::Delay(DELAY)));
}

/// Regression: the log said that all members were ready, while one was down.
#[test]
fn the_log_names_a_member_that_is_down_during_the_delay() {
    let mut protocol = greeted();
    next_with(&mut protocol, &[3], DELAY / 2);
    assert_eq!(protocol.logged_wait(DELAY / 2), Some(Wait::Answers(BTreeSet::from([2]))));
    next_with(&mut protocol, &[2], DELAY / 2);
    assert_eq!(protocol.logged_wait(DELAY / 2), Some(Wait::Delay(DELAY)));
}

/// Member 1 of three, which has stopped for attempt 7 at the end of the delay.
fn stopping() -> Protocol {
    let mut protocol = greeted();
    next_with(&mut protocol, &[2, 3], DELAY).unwrap();
    for id in [2, 3] {
        protocol.told(&Status { attempt: 7, ..status(id, Stage::Present) }, DELAY);
    }
    assert_eq!(protocol.next(DELAY, 8), Some(Action::Stop));
    assert_eq!(protocol.next(DELAY, 8), None);
    protocol
}

/// Regression: a member blamed the healthy peer that had noticed the loss first.
#[test]
fn a_failed_attempt_names_the_lost_member() {
    let failure = |why: &str| Some(Action::Serve(Some(why.to_owned())));
    let mut first = stopping();
    first.told(&Status { attempt: 7, ..status(3, Stage::Stopped) }, 2 * DELAY);
    assert_eq!(first.next(2 * DELAY, 8), failure("member 2 does not answer"));
    assert_eq!(first.status().lost, Some(2));
    for (lost, why) in [
        (Some(2), "member 2 does not answer"),
        (Some(1), "member 3 gets no answer from this member"),
        (None, "member 3 has given up; see its log"),
    ] {
        let mut later = stopping();
        later.told(&Status { attempt: 7, lost, ..status(3, Stage::Serving) }, DELAY);
        assert_eq!(later.next(DELAY, 8), failure(why));
    }
}

/// Regression: only the restarted member called again, at its late turn, and the others advised a further restart.
#[test]
fn after_a_failure_the_restart_of_any_member_lets_the_first_one_call() {
    let mut protocol = stopping();
    protocol.read(Err("unreadable".to_owned()));
    protocol.next(DELAY, 8).unwrap();
    protocol.told(&status(3, Stage::Serving), DELAY);
    assert_eq!(protocol.wait(DELAY), Some(Wait::Restart));
    protocol.told(&status(3, Stage::Greeting), DELAY);
    assert_eq!(protocol.next(DELAY, 8), None);
    assert_eq!(protocol.wait(DELAY), Some(Wait::Delay(2 * DELAY)));
    assert_eq!(next_with(&mut protocol, &[2, 3], 2 * DELAY), Some(Action::Call));
}

#[test]
fn a_conversion_is_discarded_only_after_all_members_have_run_the_old_program_again() {
    let prepared = Some(Prepared { attempt: 5, log_end: (1, 1) });
    let own = Status { attempt: 5, ..status(1, Stage::Serving) };
    let mut protocol = Protocol::new(own.clone(), DELAY, prepared);
    protocol.set_members(Some(BTreeSet::from([1, 2, 3])));
    protocol.answered(2, &own, &Answer::Old, Duration::ZERO);
    for late in [Status { attempt: 4, ..own.clone() }, Status { stage: Stage::Present, ..own.clone() }] {
        protocol.answered(3, &late, &Answer::Old, Duration::ZERO);
        assert_eq!(protocol.next(Duration::ZERO, 7), None);
    }
    protocol.answered(3, &own, &Answer::Old, Duration::ZERO);
    assert_eq!(protocol.next(Duration::ZERO, 7), Some(Action::Discard));
    assert_eq!(protocol.next(Duration::ZERO, 7), None);
}

#[test]
fn invented_ids_are_forgotten_but_members_are_not() {
    let mut protocol = greeted();
    for id in 10..10_000 {
        protocol.told(&status(id, Stage::Greeting), Duration::ZERO);
    }
    assert!(protocol.status().ready.len() < 1000 && protocol.met.len() < 1000);
    assert!(matches!(protocol.wait(Duration::ZERO), Some(Wait::Delay(_))));
}

#[test]
fn other_voters_or_another_life_in_a_log_end_the_attempt() {
    let report = |members: &[u64], life: &[(u64, u64)]| Report {
        members: members.iter().copied().collect(),
        life: life.iter().copied().collect(),
        ..Report::default()
    };
    let beside = |other| {
        plan(&[1, 2].into(), &[(1, report(&[1, 2], &[(1, 5), (2, 6)])), (2, other)].into(), &Names::default())
    };
    beside(report(&[1, 2], &[(2, 6)])).unwrap();
    beside(report(&[1, 2], &[(2, 9)])).unwrap_err();
    beside(report(&[1, 2, 3], &[])).unwrap_err();
}
