use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::{AlarmRequest, AlarmType, LeaseGrantRequest, PutRequest};
use api::internal::auth_change::Change;
use api::internal::standby_users::Record as UserRecord;
use api::internal::{HistoryQuota, StandbyComparison, StandbyUsers};
use api::mvccpb::{Event as KeyEvent, KeyValue};
use api::status::Status;
use backend::MemBackend;

use super::*;
use crate::records::{LeaseList, Revision};
use crate::testing::Member;
use crate::{AppliedMeta, Command, STANDBY};

/// A member that restarts before each entry, so that each test also checks what is stored.
struct Restarting(Arc<MemBackend>);

impl Restarting {
    /// An empty standby in generation 1, with the tag 7 and one fence behind it.
    fn following() -> Self {
        let member = Self(Arc::default());
        member.step(Step::Fence(7)).unwrap();
        member.step(follow_at(1)).unwrap();
        member
    }

    fn state(&self) -> Arc<crate::ReplicatedState> {
        Member::new(1, &self.0).state
    }

    fn record(&self) -> Arc<StandbyRecord> {
        self.state().standby.record()
    }

    fn apply(&self, command: &Command) -> Result<(), Status> {
        Member::new(1, &self.0).apply(1, command.entry()).responses.remove(0).1.map(drop)
    }

    fn step(&self, step: Step) -> Result<(), Status> {
        self.apply(&Command::standby(self.record().generation, step))
    }
}

fn follow_at(revision: i64) -> Step {
    let comparison = Some(StandbyComparison { revision, time: 0 });
    Step::Follow(StandbyFollow { source: Some(Default::default()), comparison, tag: 9 })
}

/// Puts of one key, with these revisions and versions.
fn puts(puts: &[(i64, i64)]) -> Step {
    let mut bytes = Vec::new();
    for &(revision, version) in puts {
        let kv = KeyValue {
            key: "k".into(),
            create_revision: 2,
            mod_revision: revision,
            version,
            ..Default::default()
        };
        let event = KeyEvent { kv: Some(kv), ..KeyEvent::default() };
        Record::Revision(Revision::new(revision, vec![event])).write(&mut bytes);
    }
    Step::Revisions(bytes.into())
}

fn leases(ids: &[i64], granted: &[Lease]) -> Bytes {
    let leases = Some(LeaseList { ids: ids.to_vec(), granted: granted.to_vec() });
    Observation { leases, ..Observation::default() }.encode_to_vec().into()
}

fn promotion(fence: u32, revision: i64) -> StandbyPromotion {
    StandbyPromotion { fence, revision, observation: leases(&[], &[]), remaining: Vec::new() }
}

fn put() -> Command {
    Command::put(PutRequest { key: "k".into(), ..PutRequest::default() }.encode_to_vec().into())
}

#[test]
fn only_records_change_a_standby() {
    let member = Restarting::following();
    let fence = Fence::last(FenceKind::Promotion, &member.record());
    let alarm = AlarmRequest { action: 1, member_id: fence.id(), alarm: AlarmType::Corrupt.into() };
    for command in [
        put(),
        Command::delete_range(Bytes::new()),
        Command::txn(Bytes::new()),
        Command::compaction(&Default::default()),
        Command::lease_grant(&LeaseGrantRequest { id: 1, ttl: 9 }),
        Command::lease_revoke(&Default::default()),
        Command::lease_expire(&Default::default()),
        Command::lease_checkpoint(&Default::default()),
        Command::auth_change(Change::RoleAdd(Default::default())),
        Command::prefix_quota_set(&Default::default()),
        Command::history_quota_set(&Default::default()),
        Command::alarm(&alarm),
    ] {
        let refusal = member.apply(&command).unwrap_err();
        assert!([status::STANDBY, status::STANDBY_ROLE_CHANGED].contains(&refusal), "{command:?}: {refusal}");
    }
    assert_eq!(AppliedMeta::open(&*member.0).unwrap().features, STANDBY);
}

#[test]
fn a_repeated_revision_is_skipped_a_gap_is_refused_and_a_misfit_stops_the_standby() {
    let member = Restarting::following();
    member.step(puts(&[(2, 1), (3, 2)])).unwrap();
    member.step(puts(&[(3, 2), (4, 3)])).unwrap();
    member.step(puts(&[(6, 5)])).unwrap_err();
    assert_eq!((member.state().reader.revision(), member.record().stopped.as_str()), (4, ""));
    member.step(puts(&[(5, 4), (6, 9), (7, 10)])).unwrap();
    assert!(member.record().stopped.starts_with("revision 6 does not fit"));
    for step in [puts(&[(6, 5)]), Step::Begin(2)] {
        member.step(step).unwrap_err();
    }
    assert_eq!(member.state().reader.revision(), 5);
}

/// Late and repeated steps of two attempts arrive in every order.
#[test]
fn the_fence_of_a_promotion_is_never_obsolete_before_or_after_it() {
    let steps = [2, 3].map(|n| [Step::Begin(n), Step::Abort(n), Step::Promote(promotion(n, 1))]);
    let steps = steps.as_flattened();
    let mut promotions = 0;
    for order in 0..steps.len().pow(4) {
        let mut member = Member::new(1, &Restarting::following().0);
        let mut records = Vec::new();
        for place in 0..4 {
            let step = steps[order / steps.len().pow(place) % steps.len()].clone();
            member.apply(1, Command::standby(1, step).entry());
            records.push(member.state.standby.record());
        }
        let last = member.state.standby.record();
        if last.phase() == Phase::Primary {
            promotions += 1;
            let fence = Fence::last(FenceKind::Promotion, &last);
            assert!(!records.iter().any(|record| fence.is_obsolete(record)), "{order}");
        }
    }
    assert!(promotions > 0);
}

#[test]
fn a_promotion_needs_all_revisions_and_leases_and_replaces_the_checkpoints() {
    let member = Restarting(Arc::default());
    for id in [1, 2, 3] {
        member.apply(&Command::lease_grant(&LeaseGrantRequest { id, ttl: 1000 })).unwrap();
    }
    let checkpoints = vec![LeaseCheckpoint { id: 1, remaining_ttl: 5 }];
    member
        .apply(&Command::lease_checkpoint(&api::etcdserverpb::LeaseCheckpointRequest { checkpoints }))
        .unwrap();
    for step in [Step::Fence(7), follow_at(1), Step::Begin(2)] {
        member.step(step).unwrap();
    }
    let remaining = vec![LeaseCheckpoint { id: 2, remaining_ttl: 70 }];
    let with =
        |observation| StandbyPromotion { observation, remaining: remaining.clone(), ..promotion(2, 1) };
    member.step(Step::Promote(promotion(2, 2))).unwrap_err();
    member.step(Step::Promote(with(leases(&[1, 2, 4], &[])))).unwrap_err();
    member.step(Step::Promote(with(leases(&[1, 2, 4], &[Lease::new(4, 40)])))).unwrap();

    let lessor = &member.state().lessor;
    lessor.promote(Duration::ZERO, Duration::ZERO);
    let left = |id| {
        lessor.time_to_live(LeaseId::new(id), Duration::ZERO, false).ok().map(|lease| lease.remaining_ttl)
    };
    assert_eq!([1, 2, 3, 4].map(left), [Some(1000), Some(70), None, Some(40)]);
    member.apply(&put()).unwrap();
    assert_eq!(AppliedMeta::open(&*member.0).unwrap().features, 0);
    member.apply(&Command::standby(1, puts(&[(3, 2)]))).unwrap_err();
}

#[test]
fn a_late_lookup_does_not_shorten_a_lease_that_was_granted_again() {
    let member = Restarting::following();
    member.step(Step::Grant(LeaseGrantRequest { id: 1, ttl: 60 })).unwrap();
    member.step(Step::Observation(leases(&[1], &[Lease::new(1, 5)]))).unwrap();
    assert_eq!(member.state().lessor.granted_ttl(LeaseId::new(1)), Some(60));
}

#[test]
fn a_forced_promotion_raises_the_revision_and_compacts_the_history() {
    let member = Restarting::following();
    member.step(puts(&[(2, 1), (3, 2)])).unwrap();
    member.step(Step::Force(1000)).unwrap();
    member.apply(&put()).unwrap();
    let state = member.state();
    assert_eq!((state.reader.revision(), state.reader.compact_revision()), (1004, 1003));
    assert_eq!((state.reader.get("k").unwrap().unwrap().version, member.record().final_revision), (3, 3));
}

#[test]
fn a_cluster_follows_only_if_it_was_fenced_at_the_compared_revision() {
    let member = Restarting(Arc::default());
    member.step(follow_at(1)).unwrap_err();
    member.apply(&put()).unwrap();
    let fence = Fence { kind: FenceKind::Promotion, tag: 0xab_cdef, number: 0x12 };
    assert_eq!(fence.id(), 0xfe4c_edab_cdef_0012);
    let alarm = AlarmRequest { action: 1, member_id: fence.id(), alarm: AlarmType::Corrupt.into() };
    member.apply(&Command::alarm(&alarm)).unwrap();
    assert!(member.state().alarms.is_superseded() && member.state().alarms.fences() == [fence]);
    member.step(follow_at(1)).unwrap_err();
    member.step(follow_at(2)).unwrap();
    assert!(member.state().standby.is_active() && !member.state().alarms.is_superseded());
}

#[test]
fn users_and_quotas_are_replaced_as_a_whole() {
    let member = Restarting::following();
    let users = |name: &'static str, stored: &'static str| {
        let value = api::authpb::User { name: name.into(), ..Default::default() }.encode_to_vec().into();
        Step::Users(StandbyUsers {
            users: vec![UserRecord { key: stored.into(), value }],
            ..Default::default()
        })
    };
    for name in ["a", "b"] {
        let quota = Some(PrefixQuota { prefix: name.into(), bytes: 1, keys: 0 });
        let quotas = Some(QuotaList { quotas: vec![HistoryQuota { quota, history_bytes: 2 }] });
        let observation = Observation { quotas, ..Observation::default() };
        member.step(Step::Observation(observation.encode_to_vec().into())).unwrap();
        member.step(users(name, name)).unwrap();
    }
    member.step(users("c", "another name")).unwrap();
    let state = member.state();
    assert_eq!(Vec::from_iter(state.users.rules().users()), ["b"]);
    assert_eq!(Vec::from_iter(state.prefix_quotas.read().iter().map(|quota| quota.prefix.clone())), ["b"]);
    assert!(member.record().stopped.starts_with("the users of the source are invalid"));
}

#[test]
fn notes_add_up_within_their_generation() {
    let member = Restarting::following();
    let life = SourceNotes { life: Some("life".into()), ..SourceNotes::default() };
    let forgotten = SourceNotes { is_forgotten: true, ..SourceNotes::default() }.into_step();
    member.step(life.clone().into_step()).unwrap();
    member.step(SourceNotes { kept: Some("here".to_owned()), ..SourceNotes::default() }.into_step()).unwrap();
    member.step(Step::Force(10)).unwrap();
    assert_eq!([1, 2].map(|generation| member.state().standby.notes(generation).life), [life.life, None]);
    member.apply(&Command::standby(1, forgotten.clone())).unwrap_err();
    assert!(member.state().standby.old_source(2).is_some());
    member.step(forgotten.clone()).unwrap();
    assert!(member.state().standby.old_source(2).is_none());
    let Step::Observation(bytes) = forgotten else { panic!("notes travel as an observation") };
    assert!(Observation::decode(bytes).unwrap().is_idle());
}
