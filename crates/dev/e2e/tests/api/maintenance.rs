//! Hashes, alarms, quota, status, member list, health and restarts.

use std::os::unix::process::ExitStatusExt;

use api::etcdserverpb as pb;
use api::etcdserverpb::{AlarmType, alarm_request::AlarmAction};
use e2e::{IntoOp, Member, Settings, Target, delete, each_target, put, range, refused, revision};
use tonic::Code;

use etcd_rs_e2e as e2e;

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const CORRUPT: &str = "etcdserver: corrupt cluster";

async fn alarm(
    member: &Member,
    action: AlarmAction,
    member_id: u64,
    alarm: AlarmType,
) -> Vec<pb::AlarmMember> {
    let request = pb::AlarmRequest { action: action.into(), member_id, alarm: alarm.into() };
    member.maintenance().alarm(request).await.unwrap().into_inner().alarms
}

async fn status(member: &Member) -> pb::StatusResponse {
    member.maintenance().status(pb::StatusRequest {}).await.unwrap().into_inner()
}

async fn hash_kv(member: &Member, revision: i64) -> (u32, i64) {
    let answer = member.maintenance().hash_kv(pb::HashKvRequest { revision }).await.unwrap().into_inner();
    (answer.hash, answer.compact_revision)
}

/// Writes the revisions 2 to 11, whose hashes are known.
async fn write_known_history(member: &Member) {
    for value in ["1", "2"] {
        member.put("a", value).await;
    }
    member.put("b", "1").await;
    member.put("c", "1").await;
    member.delete("b").await;
    member.put("b", "2").await;
    member.put("d", "9").await;
    member.delete_with(delete("a", "c")).await;
    member.put("a", "3").await;
    member.put("c", "2").await;
    assert_eq!(member.revision().await, 11);
}

each_target! {
    everywhere + proxy;

    /// The hash at every revision is the same as in etcd.
    async fn hashes_match_etcd(member) {
        write_known_history(&member).await;
        for (at, hash) in [
            (1, 1_084_519_789), (2, 2_587_454_935), (3, 535_221_974), (4, 1_662_700_350), (5, 303_662_770),
            (6, 2_242_937_166), (7, 999_755_042), (8, 1_329_825_914), (9, 483_172_329), (10, 3_553_821_528),
            (11, 3_894_908_886), (0, 3_894_908_886),
        ] {
            assert_eq!(hash_kv(&member, at).await, (hash, -1), "at {at}");
        }
    }

    /// Hashes of future and compacted revisions are rejected.
    async fn hashes_of_future_and_compacted_revisions_are_rejected(member) {
        write_known_history(&member).await;
        let hash = async |revision| member.maintenance().hash_kv(pb::HashKvRequest { revision }).await;
        let future = "etcdserver: mvcc: required revision is a future revision";
        refused(hash(12).await, Code::OutOfRange, future);
        member.compact(6).await;
        let compacted = "etcdserver: mvcc: required revision has been compacted";
        refused(hash(5).await, Code::OutOfRange, compacted);
    }

    /// The status has the leader, the log position and the database size.
    async fn status_has_leader_log_position_and_size(member) {
        let before = status(&member).await;
        let header = before.header.unwrap();
        assert_eq!((before.leader, header.revision), (header.member_id, 1));
        assert_eq!(before.raft_term, header.raft_term);
        assert!(before.db_size > 0 && before.db_size_in_use > 0 && before.db_size_in_use <= before.db_size);
        assert!(!before.is_learner && before.errors.is_empty());
        assert_eq!(before.version.split('.').count(), 3, "{}", before.version);
        member.put("a", "1").await;
        // A real etcd responds to a put shortly before it updates its applied index.
        let after = e2e::eventually("a status after the put", async || {
            Some(status(&member).await).filter(|after| after.raft_applied_index > before.raft_applied_index)
        });
        let after = after.await;
        assert!(after.raft_index > before.raft_index);
        assert!(after.raft_applied_index <= after.raft_index);
    }

    /// The member list has the member with its URLs. Its header has no revision.
    async fn the_member_lists_itself(member) {
        member.put("a", "1").await;
        let answer = member.cluster().member_list(pb::MemberListRequest::default()).await.unwrap().into_inner();
        let header = answer.header.unwrap();
        assert_eq!((header.revision, answer.members.len()), (0, 1));
        let listed = &answer.members[0];
        assert_eq!((listed.id, &*listed.name, listed.is_learner), (header.member_id, "default", false));
        assert_eq!(listed.client_ur_ls, [member.advertised_url()]);
        assert_eq!(listed.peer_ur_ls.len(), 1);
    }

    /// The gRPC health service reports the member as serving, and any other service as unknown.
    async fn grpc_health_is_served(member) {
        use api::health::{HealthCheckRequest, health_check_response::ServingStatus};
        let check = async |service: &str| member.health().check(HealthCheckRequest { service: service.into() }).await;
        assert_eq!(check("").await.unwrap().into_inner().status(), ServingStatus::Serving);
        refused(check("nothing").await, Code::NotFound, "unknown service");
    }

    /// Alarms can be raised and disarmed manually, by member and type.
    async fn alarms_are_raised_and_disarmed(member) {
        let none = async || alarm(&member, AlarmAction::Get, 0, AlarmType::None).await;
        assert_eq!(none().await, []);
        let raised = pb::AlarmMember { member_id: 42, alarm: AlarmType::Nospace.into() };
        assert_eq!(alarm(&member, AlarmAction::Activate, 42, AlarmType::Nospace).await, [raised]);
        assert_eq!(alarm(&member, AlarmAction::Activate, 42, AlarmType::Nospace).await, [raised]);
        assert_eq!(none().await, [raised]);
        assert_eq!(alarm(&member, AlarmAction::Get, 0, AlarmType::Corrupt).await, []);
        assert_eq!(alarm(&member, AlarmAction::Deactivate, 41, AlarmType::Nospace).await, []);
        assert_eq!(alarm(&member, AlarmAction::Deactivate, 42, AlarmType::Nospace).await, [raised]);
        assert_eq!(none().await, []);
    }

    /// An alarm of an unknown type can be raised like any other, and is listed with its own type.
    async fn alarms_of_an_unknown_type_are_listed(member) {
        alarm(&member, AlarmAction::Activate, 42, AlarmType::Nospace).await;
        let unknown = async |action: AlarmAction| {
            let request = pb::AlarmRequest { action: action.into(), member_id: 42, alarm: 9 };
            member.maintenance().alarm(request).await.unwrap().into_inner().alarms
        };
        assert_eq!(unknown(AlarmAction::Get).await, []);
        let raised = pb::AlarmMember { member_id: 42, alarm: 9 };
        assert_eq!(unknown(AlarmAction::Activate).await, [raised]);
        assert_eq!(unknown(AlarmAction::Get).await, [raised]);
        assert_eq!(alarm(&member, AlarmAction::Get, 0, AlarmType::None).await.len(), 2);
        // Newer versions sometimes have two spaces between the fields.
        let errors = status(&member).await.errors;
        let shown = |error: &String| error.split_whitespace().eq(["memberID:42", "alarm:9"]);
        assert!(errors.iter().any(shown), "{errors:?}");
    }

    /// With a NOSPACE alarm, writes that need space are rejected; reads and deletes work.
    async fn the_nospace_alarm_rejects_only_writes_that_need_space(member) {
        member.grant(1, 100).await;
        member.put("a", "1").await;
        member.put("b", "1").await;
        alarm(&member, AlarmAction::Activate, 1, AlarmType::Nospace).await;
        refused(member.kv().put(put("c", "1")).await, Code::ResourceExhausted, NO_SPACE);
        let txn = |op| pb::TxnRequest { success: vec![], failure: vec![op], compare: vec![] };
        refused(member.kv().txn(txn(put("c", "1").op())).await, Code::ResourceExhausted, NO_SPACE);
        let grant = pb::LeaseGrantRequest { id: 2, ttl: 100 };
        refused(member.lease().lease_grant(grant).await, Code::ResourceExhausted, NO_SPACE);
        member.kv().txn(txn(delete("b", "").op())).await.unwrap();
        assert_eq!(member.delete("a").await, 1);
        member.compact(4).await;
        member.lease().lease_revoke(pb::LeaseRevokeRequest { id: 1 }).await.unwrap();
        assert_eq!(status(&member).await.errors.len(), 1);
        alarm(&member, AlarmAction::Deactivate, 1, AlarmType::Nospace).await;
        member.put("c", "1").await;
    }

    /// With a CORRUPT alarm, all writes are rejected; reads work.
    async fn the_corrupt_alarm_rejects_all_writes(member) {
        member.grant(1, 100).await;
        member.put("a", "1").await;
        alarm(&member, AlarmAction::Activate, 1, AlarmType::Corrupt).await;
        refused(member.kv().put(put("a", "2")).await, Code::DataLoss, CORRUPT);
        refused(member.kv().delete_range(delete("a", "")).await, Code::DataLoss, CORRUPT);
        let write = pb::TxnRequest { success: vec![put("a", "2").op()], ..Default::default() };
        refused(member.kv().txn(write).await, Code::DataLoss, CORRUPT);
        refused(member.kv().compact(pb::CompactionRequest { revision: 2, physical: false }).await, Code::DataLoss, CORRUPT);
        refused(member.lease().lease_revoke(pb::LeaseRevokeRequest { id: 1 }).await, Code::DataLoss, CORRUPT);
        assert_eq!(&member.get("a").await.unwrap().value[..], b"1");
        alarm(&member, AlarmAction::Deactivate, 1, AlarmType::Corrupt).await;
        member.put("a", "2").await;
    }

    /// The status lists alarms with their members. An alarm without a member, as when no majority has the
    /// same data, is listed with its type alone.
    async fn status_lists_the_alarms(member) {
        alarm(&member, AlarmAction::Activate, 42, AlarmType::Nospace).await;
        alarm(&member, AlarmAction::Activate, 0, AlarmType::Corrupt).await;
        let errors = status(&member).await.errors;
        // Older versions have a trailing space, and some builds double the other one.
        let mut errors: Vec<_> = errors.iter().map(|error| error.trim_end().replace("  ", " ")).collect();
        errors.sort_unstable();
        assert_eq!(errors, ["alarm:CORRUPT", "memberID:42 alarm:NOSPACE"]);
    }

    /// An alarm survives a restart.
    async fn alarms_survive_a_restart(member) {
        let mut member = member;
        alarm(&member, AlarmAction::Activate, 9, AlarmType::Nospace).await;
        member.stop("TERM").await;
        member.launch().await;
        refused(member.kv().put(put("c", "1")).await, Code::ResourceExhausted, NO_SPACE);
        assert_eq!(alarm(&member, AlarmAction::Get, 0, AlarmType::None).await.len(), 1);
    }

    /// Defragmenting returns an empty response and keeps all data.
    async fn defragmenting_keeps_all_data(member) {
        write_known_history(&member).await;
        member.compact(9).await;
        let before = hash_kv(&member, 11).await;
        let answer = member.maintenance().defragment(pb::DefragmentRequest {}).await.unwrap().into_inner();
        assert_eq!(answer.header, None);
        assert_eq!(hash_kv(&member, 11).await, before);
    }

    /// The hash of the whole store is stable while nothing is written.
    async fn the_whole_hash_is_stable(member) {
        member.put("a", "1").await;
        let hash = async || {
            let answer = member.maintenance().hash(pb::HashRequest {}).await.unwrap().into_inner();
            (answer.hash, revision(answer.header.as_ref()))
        };
        let first = hash().await;
        assert_eq!((hash().await, first.1), (first, 2));
        member.put("a", "2").await;
        assert_ne!(hash().await.0, first.0);
    }

    /// A member that is stopped by a signal keeps its keys, history and revisions.
    async fn data_survives_a_restart(member) {
        let mut member = member;
        write_known_history(&member).await;
        member.compact(4).await;
        let before = (hash_kv(&member, 9).await, hash_kv(&member, 11).await);
        let ids = |answer: &pb::RangeResponse| answer.header.map(|header| (header.cluster_id, header.member_id));
        let first = member.range(range("a", "z")).await;
        for signal in ["TERM", "INT"] {
            let ended = member.stop(signal).await;
            if let Some(ended) = ended {
                let number = if signal == "TERM" { 15 } else { 2 };
                assert_eq!(ended.signal(), Some(number), "{ended:?}");
            }
            member.launch().await;
            let again = member.range(range("a", "z")).await;
            assert_eq!((&again.kvs, ids(&again)), (&first.kvs, ids(&first)));
            assert_eq!((hash_kv(&member, 9).await, hash_kv(&member, 11).await), before);
        }
        assert_eq!(revision(member.put("a", "4").await.header.as_ref()), 12);
        assert_eq!(member.get("a").await.unwrap().create_revision, 10);
    }
}

/// A put above the quota is rejected and raises an alarm, which rejects all further puts.
async fn the_quota_raises_the_alarm(target: Target) {
    let settings = Settings { quota_backend_bytes: Some(1_000_000), ..Default::default() };
    let member = Member::start_with(target, settings).await;
    // The last value that fits must leave less than a tenth free; otherwise the alarm would be disarmed
    // automatically.
    let value = "x".repeat(95_000);
    let mut number = 0;
    // etcd updates its file size only with each commit, every 100 ms.
    let refusal = e2e::eventually("a put beyond the quota", async || {
        number += 1;
        member.kv().put(put(&format!("k{number}"), &value)).await.err()
    });
    let refusal = refusal.await;
    assert_eq!((refusal.code(), refusal.message()), (Code::ResourceExhausted, NO_SPACE));
    let member_id = status(&member).await.header.unwrap().member_id;
    let raised = pb::AlarmMember { member_id, alarm: AlarmType::Nospace.into() };
    let alarms = e2e::eventually("the alarm", async || {
        let alarms = alarm(&member, AlarmAction::Get, 0, AlarmType::None).await;
        (!alarms.is_empty()).then_some(alarms)
    });
    assert_eq!(alarms.await, [raised]);
    refused(member.kv().put(put("small", "x")).await, Code::ResourceExhausted, NO_SPACE);
}

/// The quota is checked before the arguments and the permissions.
async fn the_quota_is_checked_before_arguments_and_permissions(target: Target) {
    let settings = Settings { quota_backend_bytes: Some(1_000_000), ..Default::default() };
    let member = Member::start_with(target, settings).await;
    e2e::Session::anonymous(&member).enable("root").await;
    refused(member.kv().put(put("", "x")).await, Code::InvalidArgument, "etcdserver: key is not provided");
    refused(member.kv().put(put("a", "x")).await, Code::InvalidArgument, "etcdserver: user name is empty");
    let large = put("", &"x".repeat(1_000_000));
    let txn = pb::TxnRequest { success: vec![large.clone().op()], ..Default::default() };
    refused(member.kv().txn(txn).await, Code::ResourceExhausted, NO_SPACE);
    refused(member.kv().put(large).await, Code::ResourceExhausted, NO_SPACE);
}

/// Creates one test per target for functions that start a member with their own settings.
macro_rules! with_settings {
    ($($body:ident)+) => {$(
        mod $body {
            use super::Target;
            use etcd_rs_e2e::run_alone;

            #[test]
            fn in_process() {
                run_alone(super::$body(Target::InProcess));
            }

            #[test]
            fn binary() {
                run_alone(super::$body(Target::Binary));
            }

            #[test]
            fn real_etcd() {
                run_alone(super::$body(Target::Real));
            }
        }
    )+};
}

with_settings! {
    the_quota_raises_the_alarm
    the_quota_is_checked_before_arguments_and_permissions
}

mod newer {
    //! Behaviour of newer versions of etcd.

    use std::fs;

    use super::{hash_kv, status, write_known_history};
    use api::etcdserverpb as pb;
    use e2e::{Member, Target, delete, each_target, refused};
    use etcd_rs_e2e as e2e;
    use tonic::Code;

    each_target! {
        ours + proxy;

        /// Hashes of a compacted history match etcd 3.6 and later, before and after a restart. (For a
        /// revision that was just compacted, etcd returns a cached hash until it is restarted.)
        async fn hashes_of_a_compacted_history_match_etcd(member) {
            let mut member = member;
            write_known_history(&member).await;
            for (at, hashes) in [
                (6, &[(6, 1_795_996_822), (7, 2_056_626_873), (8, 1_922_625_940), (9, 578_974_470), (10, 3_844_311_172), (0, 2_722_079_843)][..]),
                (8, &[(8, 1_922_625_940), (9, 3_095_334_691), (10, 673_754_719), (0, 2_666_140_945)]),
                (9, &[(9, 2_068_938_802), (10, 2_905_625_499), (0, 3_820_535_310)]),
                (11, &[(11, 3_820_535_310), (0, 3_820_535_310)]),
            ] {
                member.compact(at).await;
                for restarted in [false, true] {
                    if restarted {
                        member.stop("TERM").await;
                        member.launch().await;
                    }
                    for (revision, hash) in hashes {
                        let found = hash_kv(&member, *revision).await;
                        assert_eq!(found, (*hash, at), "at {revision}, compacted at {at}, restarted: {restarted}");
                    }
                }
            }
        }

        /// The response has the revision of the hash, which the client does not know if it requests the
        /// latest one.
        async fn a_hash_has_its_revision(member) {
            write_known_history(&member).await;
            member.compact(6).await;
            for (asked, told) in [(0, 11), (11, 11), (9, 9), (6, 6)] {
                let request = pb::HashKvRequest { revision: asked };
                let answer = member.maintenance().hash_kv(request).await.unwrap().into_inner();
                assert_eq!(answer.hash_revision, told, "asked for {asked}");
            }
        }

        /// etcd #20650: a defragmentation aborted a snapshot that was being sent. The snapshot must be
        /// complete and of the time when it started, although all its data was then deleted, compacted and
        /// defragmented.
        async fn a_defragmentation_does_not_affect_a_running_snapshot(member) {
            // Much more than fits into the buffers between server and client, so that most of the snapshot
            // has yet to be read.
            for key in 0..8 {
                member.put(&key.to_string(), &"x".repeat(1 << 20)).await;
            }
            let before = hash_kv(&member, 0).await;
            let mut stream = member.maintenance().snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
            let mut snapshot = stream.message().await.unwrap().unwrap().blob.to_vec();
            assert_eq!(member.delete_with(delete("0", "9")).await.deleted, 8);
            member.compact(10).await;
            member.maintenance().defragment(pb::DefragmentRequest {}).await.unwrap();
            while let Some(piece) = stream.message().await.unwrap() {
                snapshot.extend_from_slice(&piece.blob);
            }
            let path = member.scratch().join("snapshot");
            fs::write(&path, snapshot).unwrap();
            let (mut restored, output) = Member::restored(Target::Binary, &path, &[]);
            assert!(output.status.success(), "{output:?}");
            restored.launch().await;
            assert_eq!(hash_kv(&restored, 0).await, before);
        }

        /// The status also has the quota, the storage version and the downgrade state.
        async fn status_has_quota_and_storage_version(member) {
            let status = status(&member).await;
            assert_eq!(status.db_size_quota, 2_147_483_648);
            assert!(!status.storage_version.is_empty());
            assert!(!status.downgrade_info.unwrap().enabled);
        }

        /// An unknown alarm action is ignored. (etcd crashes.)
        async fn an_unknown_alarm_action_is_ignored(member) {
            let request = pb::AlarmRequest { action: 9, ..Default::default() };
            match member.maintenance().alarm(request).await {
                Ok(answer) => assert_eq!(answer.into_inner().alarms, []),
                Err(status) => assert_eq!(status.code(), Code::InvalidArgument),
            }
            member.put("a", "1").await;
        }

        /// The health service can list its services.
        async fn health_is_listed(member) {
            let listed = member.health().list(api::health::HealthListRequest {}).await.unwrap().into_inner();
            assert_eq!(listed.statuses[""].status, 1);
            let result = member.health().check(api::health::HealthCheckRequest { service: "x".into() }).await;
            refused(result, Code::NotFound, "unknown service");
        }
    }
}
