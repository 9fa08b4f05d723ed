//! Alarms: raised and disarmed by log entries, stored in the replicated state. An active alarm rejects some
//! requests.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::{AtomicBool, Ordering};

use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::request_op::Request;
use api::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType, TxnRequest};
use api::internal::request::Command;
use api::internal::{Batch, QuotaAlarm};
use api::status::{self, Status};
use backend::{Backend, Table};
use bytes::Bytes;
use mvcc::WriteTxn;
use parking_lot::RwLock;
use prost::Message as _;

use crate::standby::{Fence, FenceKind};
use crate::{Output, ReplicatedState, nested_txn};

/// The active alarms of all members. Only the state machine writes them.
#[derive(Debug, Default)]
pub struct Alarms {
    /// Guards the set. Held only briefly.
    raised: RwLock<BTreeMap<(i32, u64), Origin>>,
    /// Whether the set has the fence of a promotion. Each linearizable read asks for it.
    is_superseded: AtomicBool,
}

/// Why an alarm is active. It is stored with the alarm, because it decides how the alarm is disarmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    /// A client or a check raised it. Only a client can disarm it.
    Request,
    /// A member raised it because its quota is exhausted or its disk is nearly full. The member disarms it
    /// once there is space again; a client can disarm it, too.
    Quota,
}

impl Origin {
    fn record(self) -> &'static [u8] {
        match self {
            Self::Request => &[],
            Self::Quota => &[1],
        }
    }

    fn of(record: &[u8]) -> Self {
        if record == Self::Quota.record() { Self::Quota } else { Self::Request }
    }
}

impl Alarms {
    /// Loads the alarms alone, for tools.
    ///
    /// # Errors
    /// Fails if the backend does.
    pub fn open(backend: &dyn Backend) -> backend::Result<Self> {
        let alarms = Self::default();
        alarms.reload(backend)?;
        Ok(alarms)
    }

    /// Reloads the alarms from the backend.
    pub(crate) fn reload(&self, backend: &dyn Backend) -> backend::Result<()> {
        let mut raised = BTreeMap::new();
        let mut records = backend.scan(Table::Alarm, &[], None)?;
        while let Some((key, origin)) = records.next()? {
            raised.extend(alarm_of(key).map(|alarm| (alarm, Origin::of(origin))));
        }
        drop(records);
        self.change(|all| *all = raised);
        Ok(())
    }

    fn change<T>(&self, change: impl FnOnce(&mut Raised) -> T) -> T {
        let result = change(&mut self.raised.write());
        let is_superseded = self.fences().iter().any(|fence| fence.kind == FenceKind::Promotion);
        self.is_superseded.store(is_superseded, Ordering::SeqCst);
        result
    }

    /// The alarms that are fences.
    pub fn fences(&self) -> Vec<Fence> {
        self.list(AlarmType::Corrupt).iter().filter_map(Fence::of).collect()
    }

    /// Whether a standby of this cluster may have been promoted. Then the keys and leases here may be out of date.
    pub fn is_superseded(&self) -> bool {
        self.is_superseded.load(Ordering::SeqCst)
    }

    /// Raises or disarms a fence.
    pub(crate) fn set_fence(&self, txn: &mut WriteTxn<'_>, fence: Fence, is_raised: bool) {
        let alarm = (i32::from(AlarmType::Corrupt), fence.id());
        self.change(|raised| match is_raised {
            true => raise(raised, txn, alarm, Origin::Request),
            false => _ = disarm(raised, txn, alarm),
        });
    }

    /// All alarms, or the alarms of one type.
    pub fn list(&self, only: impl Into<i32>) -> Vec<AlarmMember> {
        let only = only.into();
        self.raised
            .read()
            .keys()
            .filter(|(alarm, _)| only == i32::from(AlarmType::None) || *alarm == only)
            .map(|(alarm, member)| AlarmMember { member_id: *member, alarm: *alarm })
            .collect()
    }

    /// Whether any member has raised this alarm.
    pub fn is_raised(&self, alarm: AlarmType) -> bool {
        self.raised.read().keys().any(|(raised, _)| *raised == i32::from(alarm))
    }

    /// The members that raised NOSPACE because of their quota or disk.
    pub fn over_quota(&self) -> Vec<u64> {
        let raised = self.raised.read();
        let by_quota = raised.iter().filter(|(_, origin)| **origin == Origin::Quota);
        by_quota.map(|((_, member), _)| *member).collect()
    }

    /// Returns an error if an active alarm rejects the command.
    pub fn admit(&self, command: &Command) -> Result<(), Status> {
        if self.raised.read().is_empty() {
            return Ok(());
        }
        if self.is_raised(AlarmType::Corrupt) && changes_keys(command) {
            return Err(status::CORRUPT);
        }
        if self.is_raised(AlarmType::Nospace) && takes_space(command) {
            return Err(status::NO_SPACE);
        }
        Ok(())
    }

    /// Like [`admit`](Self::admit), for an encoded entry that was not applied yet.
    pub fn admit_entry(&self, entry: &Bytes) -> Result<(), Status> {
        if self.raised.read().is_empty() {
            return Ok(());
        }
        let batch = Batch::decode(entry.clone()).unwrap_or_default();
        batch
            .requests
            .iter()
            .filter_map(|request| request.command.as_ref())
            .try_for_each(|command| self.admit(command))
    }
}

/// Whether the command can change keys, their history or the set of leases.
pub(crate) fn changes_keys(command: &Command) -> bool {
    matches!(
        command,
        Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::ExemptPut(_)
            | Command::ExemptTxn(_)
            | Command::Compaction(_)
            | Command::LeaseGrant(_)
            | Command::LeaseRevoke(_)
            | Command::LeaseExpire(_)
    )
}

/// An [exempt](crate::compaction_key) command does not count.
fn takes_space(command: &Command) -> bool {
    match command {
        Command::Put(_) | Command::LeaseGrant(_) => true,
        Command::Txn(request) => nested_txn::decode(request).is_ok_and(|request| puts(&request)),
        _ => false,
    }
}

/// Whether either branch puts a key.
fn puts(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).any(|op| match &op.request {
        Some(Request::RequestPut(_)) => true,
        Some(Request::RequestTxn(nested)) => puts(nested),
        _ => false,
    })
}

/// The database key of an alarm.
pub fn alarm_key(alarm: i32, member: u64) -> [u8; 12] {
    let mut key = [0; 12];
    key[..4].copy_from_slice(&alarm.to_be_bytes());
    key[4..].copy_from_slice(&member.to_be_bytes());
    key
}

/// The alarm and the member encoded in a database key.
pub fn alarm_of(key: &[u8]) -> Option<(i32, u64)> {
    let (alarm, member) = key.split_first_chunk()?;
    Some((i32::from_be_bytes(*alarm), u64::from_be_bytes(member.try_into().ok()?)))
}

pub(crate) fn apply(state: &ReplicatedState, txn: &mut WriteTxn<'_>, request: &AlarmRequest) -> Output {
    let revision = txn.revision();
    let alarm = AlarmMember { member_id: request.member_id, alarm: request.alarm };
    let key = (alarm.alarm, alarm.member_id);
    let alarms = match AlarmAction::try_from(request.action) {
        Ok(AlarmAction::Get) => state.alarms.list(request.alarm),
        Ok(AlarmAction::Activate) if request.alarm != i32::from(AlarmType::None) => {
            state.alarms.change(|raised| raise(raised, txn, key, Origin::Request));
            vec![alarm]
        }
        Ok(AlarmAction::Deactivate) if state.alarms.change(|raised| disarm(raised, txn, key)) => vec![alarm],
        _ => Vec::new(),
    };
    Output::Alarms { revision, alarms }
}

/// Raises or disarms the NOSPACE alarm of a member because of its quota or disk.
pub(crate) fn apply_quota(state: &ReplicatedState, txn: &mut WriteTxn<'_>, request: &QuotaAlarm) -> Output {
    let alarm = (i32::from(AlarmType::Nospace), request.member_id);
    let mut raised = state.alarms.raised.write();
    if request.raised {
        raise(&mut raised, txn, alarm, Origin::Quota);
    } else if raised.get(&alarm) == Some(&Origin::Quota) {
        disarm(&mut raised, txn, alarm);
    }
    Output::Revision(txn.revision())
}

/// Stores the NOSPACE alarm of a member as one that ends when there is space again. For imported alarms, since
/// etcd's format does not record why an alarm was raised.
pub fn import_quota_alarm(tx: &mut backend::WriteTx, member: u64) {
    tx.put(Table::Alarm, &alarm_key(AlarmType::Nospace.into(), member), Origin::Quota.record());
}

type Raised = BTreeMap<(i32, u64), Origin>;

/// Raises an alarm. An active alarm is not changed.
fn raise(raised: &mut Raised, txn: &mut WriteTxn<'_>, (alarm, member): (i32, u64), origin: Origin) {
    if let Entry::Vacant(vacant) = raised.entry((alarm, member)) {
        vacant.insert(origin);
        txn.tx().put(Table::Alarm, &alarm_key(alarm, member), origin.record());
        tracing::warn!(member_id = member, alarm = name(alarm), "alarm raised");
    }
}

/// Disarms an alarm, and returns whether it was active.
fn disarm(raised: &mut Raised, txn: &mut WriteTxn<'_>, (alarm, member): (i32, u64)) -> bool {
    let was_raised = raised.remove(&(alarm, member)).is_some();
    if was_raised {
        txn.tx().delete(Table::Alarm, &alarm_key(alarm, member));
        tracing::warn!(member_id = member, alarm = name(alarm), "alarm disarmed");
    }
    was_raised
}

fn name(alarm: i32) -> &'static str {
    AlarmType::try_from(alarm).map_or("unknown", |alarm| alarm.as_str_name())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use backend::MemBackend;

    use super::*;
    use crate::testing::Member;

    #[test]
    fn alarm_keys_round_trip() {
        assert_eq!(alarm_of(&alarm_key(2, 0x8e9e_05c5_2164_694d)), Some((2, 0x8e9e_05c5_2164_694d)));
        assert_eq!(alarm_of(b"short"), None);
    }

    #[test]
    fn nospace_rejects_puts_and_corrupt_rejects_all_writes() {
        let put = Command::Put(Bytes::new());
        let delete = Command::DeleteRange(Bytes::new());
        let txn = |failure| {
            let request = TxnRequest { compare: vec![], success: vec![], failure };
            Command::Txn(request.encode_to_vec().into())
        };
        let op = |request| api::etcdserverpb::RequestOp { request: Some(request) };
        let nested_put = op(Request::RequestTxn(TxnRequest {
            compare: vec![],
            success: vec![op(Request::RequestPut(api::etcdserverpb::PutRequest::default()))],
            failure: vec![],
        }));
        let raised = |alarm: AlarmType| Alarms {
            raised: RwLock::new([((i32::from(alarm), 1), Origin::Request)].into()),
            ..Alarms::default()
        };
        assert_eq!(Alarms::default().admit(&put), Ok(()));
        assert_eq!(raised(AlarmType::Nospace).admit(&put), Err(status::NO_SPACE));
        assert_eq!(raised(AlarmType::Nospace).admit(&delete), Ok(()));
        assert_eq!(raised(AlarmType::Nospace).admit(&txn(vec![])), Ok(()));
        assert_eq!(raised(AlarmType::Nospace).admit(&txn(vec![nested_put])), Err(status::NO_SPACE));
        assert_eq!(raised(AlarmType::Corrupt).admit(&delete), Err(status::CORRUPT));
        assert_eq!(raised(AlarmType::Corrupt).admit(&txn(vec![])), Err(status::CORRUPT));
    }

    #[test]
    fn only_alarms_raised_by_the_quota_are_disarmed_by_it() {
        let backend = Arc::new(MemBackend::new());
        // Applies one command after a restart. Returns the members with alarms, and those with alarms raised
        // by the quota.
        let apply = |command: crate::Command| -> (Vec<u64>, Vec<u64>) {
            Member::new(1, &backend).apply(1, command.entry());
            let state = Member::new(1, &backend).state;
            let raised = state.alarms.list(AlarmType::None).iter().map(|alarm| alarm.member_id).collect();
            (raised, state.alarms.over_quota())
        };
        let by_quota = |member_id, raised| crate::Command::quota_alarm(&QuotaAlarm { member_id, raised });
        let by_hand = |action: AlarmAction, member_id| {
            let alarm = AlarmType::Nospace.into();
            crate::Command::alarm(&AlarmRequest { action: action.into(), member_id, alarm })
        };
        assert_eq!(apply(by_quota(1, true)), (vec![1], vec![1]));
        assert_eq!(apply(by_hand(AlarmAction::Activate, 2)), (vec![1, 2], vec![1]));
        assert_eq!(apply(by_quota(2, true)), (vec![1, 2], vec![1]));
        assert_eq!(apply(by_quota(2, false)), (vec![1, 2], vec![1]));
        assert_eq!(apply(by_quota(1, false)), (vec![2], vec![]));
        assert_eq!(apply(by_quota(3, true)), (vec![2, 3], vec![3]));
        assert_eq!(apply(by_hand(AlarmAction::Deactivate, 3)), (vec![2], vec![]));
        assert_eq!(apply(by_hand(AlarmAction::Deactivate, 2)), (vec![], vec![]));
    }
}
