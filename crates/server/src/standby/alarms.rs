//! The alarms of the source, as the clients of a standby see them, and the fences that a client must not disarm.

use std::sync::atomic::Ordering;

use api::MemberId;
use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use api::internal::StandbyRecord;
use changes::Source;
use state::standby::{Fence, FenceKind, Phase};

use super::{Standby, within};
use crate::grpc::Failure;

impl Standby {
    /// The alarms of this cluster, and its source's alarms except the fences.
    pub(crate) fn alarms(&self) -> Vec<AlarmMember> {
        let mut alarms = self.member.alarms.list(AlarmType::None);
        if self.member.standby.is_active() {
            alarms.extend(self.link.alarms.borrow().iter());
        }
        alarms
    }

    /// Reads the alarms of the source once a tick.
    pub(super) async fn watch_alarms(&self, record: &StandbyRecord) {
        let is_foreign = |fence: Fence| fence.kind == FenceKind::Promotion && fence.tag != record.tag;
        loop {
            let member = self.link.member(record.generation).await;
            if let Ok(mut alarms) = self.reported_alarms(&member.source).await {
                // An etcd-rs refuses stale reads by itself.
                let is_superseded =
                    member.source.is_etcd() && alarms.iter().filter_map(Fence::of).any(is_foreign);
                self.link.is_superseded.store(is_superseded, Ordering::SeqCst);
                alarms.retain(|alarm| Fence::of(alarm).is_none());
                self.link.alarms.send_replace(alarms);
            }
            tokio::time::sleep(self.tick).await;
        }
    }

    /// The alarms in the status of a member, which may lag. Unlike the call for alarms, this is no entry in its log.
    async fn reported_alarms(&self, source: &Source) -> Result<Vec<AlarmMember>, Failure> {
        let status = within(self.link.patience, source.client().status()).await?;
        Ok(status.errors.iter().filter_map(|error| parse(error)).collect())
    }

    /// The fences that a member reports.
    pub(super) async fn fences_of(&self, source: &Source) -> Result<Vec<Fence>, Failure> {
        Ok(self.reported_alarms(source).await?.iter().filter_map(Fence::of).collect())
    }

    /// Lists or disarms alarms of the source for a client. Fences are left alone.
    pub(crate) async fn forward_alarm(&self, request: &AlarmRequest) -> Result<Vec<AlarmMember>, Failure> {
        let record = self.record();
        let Some(member) = self.link.current().filter(|_| record.phase() == Phase::Following) else {
            return Ok(Vec::new());
        };
        let client = member.source.client();
        // The alarms of this cluster must be usable without the source.
        let listed = within(self.link.patience, client.alarms()).await;
        let mut alarms = listed.map_or_else(|_| self.link.alarms.borrow().clone(), |listed| listed.alarms);
        alarms.retain(|alarm| Fence::of(alarm).is_none() && [0, alarm.alarm].contains(&request.alarm));
        let named = AlarmMember { member_id: request.member_id, alarm: request.alarm };
        match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => Ok(alarms),
            Ok(AlarmAction::Deactivate) if alarms.contains(&named) => {
                self.check_rights()?;
                let disarmed = client.disarm(MemberId::new(named.member_id), named.alarm());
                let disarmed = within(self.request_timeout, disarmed).await?.alarms;
                self.link.alarms.send_modify(|alarms| alarms.retain(|alarm| *alarm != named));
                Ok(disarmed)
            }
            _ => Ok(Vec::new()),
        }
    }

    /// Refuses to disarm a fence. A caller who means it names the fence with the type NONE, which no routine does. Returns
    /// the request to propose.
    pub(crate) fn admit_alarm(request: AlarmRequest) -> Result<AlarmRequest, Failure> {
        let alarm = AlarmType::Corrupt.into();
        let is_fence = Fence::of(&AlarmMember { member_id: request.member_id, alarm }).is_some();
        match request.alarm {
            _ if !is_fence || request.action() != AlarmAction::Deactivate => Ok(request),
            named if named == i32::from(AlarmType::None) => Ok(AlarmRequest { alarm, ..request }),
            _ => Err(Failure::precondition(
                "etcd-rs: this alarm is a fence, so another cluster may be the primary. `etcd-rs-ctl standby follow` \
                 makes this cluster its standby. If no other cluster will take writes, use `etcd-rs-ctl alarm disarm \
                 --force`",
            )),
        }
    }
}

/// Reads an alarm in protobuf's text format.
fn parse(text: &str) -> Option<AlarmMember> {
    let field = |name| text.split_once(name).and_then(|(_, rest)| rest.split_whitespace().next());
    let member_id = field("memberID:").map_or(Some(0), |id| id.parse().ok())?;
    Some(AlarmMember { member_id, alarm: AlarmType::from_str_name(field("alarm:")?)?.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_are_read_from_the_errors_of_a_status() {
        let texts = [
            "memberID:7 alarm:NOSPACE ",
            "memberID: 8  alarm: CORRUPT",
            "alarm:NOSPACE",
            "alarm:",
            "no leader",
        ];
        let found = texts.map(|text| parse(text).map(|alarm| (alarm.member_id, alarm.alarm)));
        assert_eq!(found, [Some((7, 1)), Some((8, 2)), Some((0, 1)), None, None]);
    }
}
