//! The key that kube-apiserver updates before each compaction.
//!
//! A full store that refused this put would never be compacted. So the member that receives it may propose it as an
//! *exempt* command. Applying that differs from an ordinary write in one way: NOSPACE and the quotas do not refuse it.
//! Permissions, fences and CORRUPT do.
//!
//! The exemption is part of the entry, so all members decide alike.

use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::{PutRequest, TxnRequest};

/// The key. It has no prefix, whatever `--etcd-prefix` says.
pub const KEY: &[u8] = b"compact_rev_key";
/// Its value is a revision in decimal.
const VALUE_BYTES_MAX: usize = 64;

/// Whether this put may be exempt. With `ignore_value` it would copy a value of any size.
#[must_use]
pub fn is_put(put: &PutRequest) -> bool {
    put.key == KEY && put.value.len() <= VALUE_BYTES_MAX && !put.ignore_value && put.lease == 0
}

/// Whether this transaction may be exempt: it puts the key, and no other. A full store accepts its other operations anyway.
#[must_use]
pub fn is_txn(txn: &TxnRequest) -> bool {
    let ops = || txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref());
    ops().any(|op| matches!(op, Op::RequestPut(_)))
        && ops().all(|op| match op {
            Op::RequestPut(put) => is_put(put),
            Op::RequestRange(_) | Op::RequestDeleteRange(_) => true,
            Op::RequestTxn(_) => false,
        })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::etcdserverpb::alarm_request::AlarmAction;
    use api::etcdserverpb::{AlarmRequest, AlarmType, DeleteRangeRequest, RequestOp};
    use api::internal::{HistoryQuota, PrefixQuota};
    use prost::Message as _;

    use super::*;
    use crate::Command;
    use crate::testing::Member;

    fn put() -> PutRequest {
        PutRequest { key: KEY.into(), value: "9223372036854775807".into(), ..PutRequest::default() }
    }

    fn txn(success: Vec<Op>, failure: Vec<Op>) -> TxnRequest {
        let [success, failure] =
            [success, failure].map(|ops| ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect());
        TxnRequest { compare: Vec::new(), success, failure }
    }

    #[test]
    fn only_a_small_put_of_the_key_may_be_exempt() {
        let own = Op::RequestPut(put());
        let delete = Op::RequestDeleteRange(DeleteRangeRequest::default());
        assert!(is_put(&put()) && is_txn(&txn(vec![own.clone()], vec![delete.clone()])));
        assert!(!is_txn(&txn(vec![delete], Vec::new())));
        for other in [
            PutRequest { key: "compact_rev_key/".into(), ..put() },
            PutRequest { value: vec![0; 65].into(), ..put() },
            PutRequest { ignore_value: true, ..put() },
            PutRequest { lease: 1, ..put() },
        ] {
            assert!(!is_put(&other), "{other:?}");
            let other = Op::RequestPut(other);
            let nested = Op::RequestTxn(txn(vec![other.clone()], Vec::new()));
            for (success, failure) in [
                (vec![own.clone(), other.clone()], Vec::new()),
                (vec![own.clone()], vec![other]),
                (vec![own.clone(), nested], Vec::new()),
            ] {
                assert!(!is_txn(&txn(success, failure)));
            }
        }
    }

    #[test]
    fn an_exempt_command_passes_each_quota_but_no_other_alarm() {
        let alarm = |alarm: AlarmType| {
            Command::alarm(&AlarmRequest {
                action: AlarmAction::Activate.into(),
                member_id: 9,
                alarm: alarm.into(),
            })
        };
        let quota = |keys| Some(PrefixQuota { keys, ..PrefixQuota::default() });
        let commands = [
            Command::put(put().encode_to_vec().into()),
            Command::txn(txn(vec![Op::RequestPut(put())], Vec::new()).encode_to_vec().into()),
        ];
        for (obstacle, passes) in [
            (alarm(AlarmType::Nospace), true),
            (Command::history_quota_set(&HistoryQuota { quota: quota(0), history_bytes: 1 }), true),
            (Command::history_quota_set(&HistoryQuota { quota: quota(1), history_bytes: 0 }), true),
            (alarm(AlarmType::Corrupt), false),
        ] {
            for command in &commands {
                let mut member = Member::new(1, &Arc::default());
                let [other, new] = ["other", "new"]
                    .map(|key| Command::put(PutRequest { key: key.into(), ..put() }.encode_to_vec().into()));
                for entry in [&other, &other, &obstacle, command] {
                    member.apply(1, entry.entry());
                }
                assert_eq!(member.state.reader.revision(), 3, "{obstacle:?}");
                // The exemption of one request does not cover the others of its entry.
                member.apply(1, [new.entry(), command.clone().exempt().entry(), new.entry()].concat().into());
                assert_eq!(member.state.reader.revision(), 3 + i64::from(passes), "{obstacle:?}");
            }
        }
    }
}
