use std::sync::Arc;

use api::etcdserverpb::Member;
use api::internal::{MemberAdd, MemberPublish, MemberRemove, MembersFound, MembersKeep};
use backend::MemBackend;

use super::*;
use crate::{Command, ReplicatedState, testing};

/// A member that has applied `log`. Its own log has this incarnation.
fn member(id: u64, incarnation: u64, start: Option<u64>, log: &[Command]) -> Arc<ReplicatedState> {
    let backend = Arc::new(MemBackend::new());
    let mut tx = backend.begin();
    tx.put(Table::Meta, KEY, &LifeRecord { start, ..LifeRecord::default() }.encode_to_vec());
    backend.commit(tx).unwrap();
    let mut first = testing::Member::new(id, &backend);
    for command in log {
        first.apply(1, command.entry());
    }
    // The member restarts, so the record comes from its files.
    let member = testing::Member::new(id, &backend).state;
    assert_eq!(member.life.match_log(Some(incarnation), 5, 1), Ok(incarnation));
    member
}

fn record(id: u64) -> Member {
    Member { id, client_ur_ls: vec!["url".to_owned()], ..Member::default() }
}

fn publish(id: u64, incarnation: u64) -> Command {
    Command::member_publish(&MemberPublish { member: Some(record(id)), incarnation })
}

/// The log of a cluster of the members 1 to 3 in which `started` have run. Their incarnations are `life` plus their
/// ids.
fn log(life: u64, started: &[u64]) -> Vec<Command> {
    let members = (1..=3).map(|id| Member { id, ..Member::default() }).collect();
    let found = Command::members_found(&MembersFound { members });
    [found].into_iter().chain(started.iter().map(|id| publish(*id, life + id))).collect()
}

fn call(from: &ReplicatedState, to: &ReplicatedState) -> Result<(), String> {
    let introduction = from.life.introduction(&from.members);
    to.life.admit(&to.members, from.member_id.get(), &introduction).map_err(|error| error.to_string())
}

const MAJORITIES: [&[u64]; 4] = [&[1, 2], &[1, 3], &[2, 3], &[1, 2, 3]];

#[test]
fn members_of_one_life_admit_each_other_however_far_they_lag() {
    for start in [None, Some(7)] {
        let mut log = log(10, &[1, 2, 3]);
        log.push(Command::member_remove(&MemberRemove { id: 3 }));
        for forced in [77, 78] {
            log.push(Command::members_keep(&MembersKeep { member: Some(record(1)), mark: forced }));
        }
        log.extend([Command::member_add(&MemberAdd { member: Some(record(4)) }), publish(4, 14)]);
        let leader = member(1, 11, start, &log);
        for (id, applied) in
            [2, 3, 4].into_iter().flat_map(|id| (0..=log.len()).map(move |applied| (id, applied)))
        {
            // A member that joins has no state before it applies an entry.
            let other = member(id, 10 + id, start.filter(|_| applied > 0), &log[..applied]);
            assert_eq!((call(&leader, &other), call(&other, &leader)), (Ok(()), Ok(())), "{id} at {applied}");
        }
    }
}

#[test]
fn two_lives_from_the_same_data_refuse_each_other_whichever_members_ran_in_them() {
    for (old, new) in MAJORITIES.into_iter().flat_map(|old| MAJORITIES.map(|new| (old, new))) {
        for (a, b) in old.iter().flat_map(|a| new.iter().map(move |b| (*a, *b))).filter(|(a, b)| a != b) {
            let a = member(a, 10 + a, None, &log(10, old));
            let b = member(b, 20 + b, None, &log(20, new));
            for refusal in [call(&a, &b).unwrap_err(), call(&b, &a).unwrap_err()] {
                assert!(refusal.contains("different lives") && refusal.contains("aside"), "{refusal}");
            }
        }
    }
}

#[test]
fn a_restored_member_refuses_the_old_life_before_it_has_applied_anything() {
    let restored = member(1, 21, Some(7), &[]);
    // The same backup was restored before; another backup was; an older version wrote the data.
    for old in [
        member(2, 12, Some(7), &log(10, &[1, 2])),
        member(2, 12, Some(8), &[]),
        member(2, 12, None, &log(10, &[])),
    ] {
        assert!(call(&restored, &old).is_err() && call(&old, &restored).is_err());
    }
    assert_eq!(call(&restored, &member(2, 22, Some(7), &[])), Ok(()));
    assert_eq!(restored.life.admit(&restored.members, 2, &[]), Ok(()), "a stopping member sends no record");
}

/// Regression: an initial member that was not restored applied the log of the restored members to its empty state.
#[test]
fn an_empty_initial_member_meets_only_a_life_that_started_empty() {
    let empty = member(3, 23, None, &[]);
    empty.life.found();
    for applied in 0..=3 {
        for (start, is_admitted) in [(None, true), (Some(7), false)] {
            let other = member(1, 21, start, &log(20, &[1, 2])[..applied]);
            other.life.found();
            assert_eq!([call(&other, &empty).is_ok(), call(&empty, &other).is_ok()], [is_admitted; 2]);
        }
    }
}

#[test]
fn a_forced_member_refuses_a_member_that_joined_the_old_cluster_after_its_data_ends() {
    let mut old = log(10, &[1, 2, 3]);
    let mut forced = log(10, &[1, 2, 3]);
    let join = [Command::member_add(&MemberAdd { member: Some(record(4)) }), publish(4, 14)];
    old.extend(join.clone());
    forced.push(Command::members_keep(&MembersKeep { member: Some(record(1)), mark: 77 }));
    let survivor = member(1, 11, None, &forced);
    assert!(call(&member(4, 14, None, &old), &survivor).unwrap_err().contains("--force-new-cluster"));
    forced.extend(join);
    assert_eq!(call(&member(4, 14, None, &forced), &survivor), Ok(()), "it joined the new cluster");
}

#[test]
fn a_log_is_refused_with_the_state_of_another_life() {
    let backend = MemBackend::new();
    let mut tx = backend.begin();
    Life::begin(&mut tx, MemberId::new(1), 21, 7, false);
    backend.commit(tx).unwrap();
    let life = Life::open(&backend, MemberId::new(1)).unwrap();
    let own = life.match_log(None, 5, 0).unwrap();
    assert_eq!(life.match_log(Some(own), 5, 0), Ok(own));
    assert!(life.match_log(Some(own ^ 1), 5, 9).is_err());
    assert!(life.match_log(Some(0), 5, 0).is_err(), "the log is older than the restored state");
    assert_eq!(life.match_log(Some(0), 5, 9), Ok(own), "an older version has run on the restored state");
}

#[test]
fn a_standby_tells_a_restore_from_a_change_of_members() {
    let record = |start, incarnations: &[(u64, u64)], forced_mark| {
        let incarnations = incarnations.iter().copied().collect();
        LifeRecord { start: Some(start), incarnations, forced_mark, ..LifeRecord::default() }.encode_to_vec()
    };
    let is_same = |found: &[u8]| Life::is_same(&record(0, &[(1, 11)], 0), found);
    assert_eq!(is_same(&record(0, &[(1, 11), (2, 12)], 0)), Some(true));
    assert_eq!(is_same(&record(7, &[(2, 12)], 0)), Some(false), "restored");
    assert_eq!(is_same(&record(0, &[(1, 21)], 0)), Some(false), "founded again");
    assert_eq!(is_same(&record(0, &[(1, 11)], 5)), None, "forced");
    assert_eq!(is_same(&record(0, &[(2, 12)], 0)), None, "no common member");
    assert_eq!(is_same(&[]), None, "an etcd");
}
