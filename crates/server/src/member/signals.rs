//! Wakes the tasks that wait for a change of the replicated state. The Applier sends the signals.

use api::etcdserverpb::AlarmMember;
use state::MemberRole;
use tokio::sync::{Notify, watch};

use crate::grpc::KnownLeader;

/// The changes for which tasks wait.
#[derive(Debug)]
pub(crate) struct Signals {
    role: watch::Sender<MemberRole>,
    members: watch::Sender<()>,
    is_ready: watch::Sender<bool>,
    alarms: watch::Sender<Vec<AlarmMember>>,
    pub(crate) leader: KnownLeader,
    /// Notified when an applied write exceeds the quota.
    pub(crate) quota_exceeded: Notify,
    /// Notified when the record of the standby has changed.
    pub(crate) standby: watch::Sender<()>,
}

impl Signals {
    pub(crate) fn new(role: MemberRole) -> Self {
        Self {
            role: watch::Sender::new(role),
            members: watch::Sender::default(),
            is_ready: watch::Sender::new(false),
            alarms: watch::Sender::default(),
            leader: KnownLeader::default(),
            quota_exceeded: Notify::new(),
            standby: watch::Sender::default(),
        }
    }

    /// Whether the start is complete. Until then no port serves clients or reports readiness, and systemd is not notified.
    pub(crate) fn is_ready(&self) -> bool {
        *self.is_ready.borrow()
    }

    pub(crate) fn set_ready(&self) {
        self.is_ready.send_replace(true);
    }

    /// Waits until the member is ready, and an applied write has exceeded the quota. It is cancel safe.
    pub(crate) async fn over_quota(&self) {
        drop(self.is_ready.subscribe().wait_for(|is_ready| *is_ready).await);
        self.quota_exceeded.notified().await;
    }

    /// A receiver that is notified whenever an alarm or a fence begins or ends.
    pub(crate) fn alarms(&self) -> watch::Receiver<Vec<AlarmMember>> {
        self.alarms.subscribe()
    }

    /// Publishes the alarms, if they have changed.
    pub(crate) fn set_alarms(&self, alarms: Vec<AlarmMember>) {
        if *self.alarms.borrow() != alarms {
            self.alarms.send_replace(alarms);
        }
    }

    /// The role of this member, with notifications of changes.
    pub(crate) fn role(&self) -> watch::Receiver<MemberRole> {
        self.role.subscribe()
    }

    /// A receiver that is notified whenever a member's record changes.
    pub(crate) fn members(&self) -> watch::Receiver<()> {
        self.members.subscribe()
    }

    /// Publishes a change of the members, after which this member has `role`.
    pub(crate) fn members_changed(&self, role: MemberRole) {
        self.role.send_if_modified(|known| std::mem::replace(known, role) != role);
        self.members.send_replace(());
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;

    use api::etcdserverpb::{AlarmRequest, AlarmType, PutRequest};
    use futures_util::poll;
    use prost::Message as _;
    use state::Command;

    use crate::apply::testing::Member;

    /// Regression: a wait that had begun before the member was ready missed the quota until the next slow tick.
    #[tokio::test]
    async fn an_exceeded_quota_is_reported_as_soon_as_the_member_is_ready() {
        let member = Member::new(1, &Arc::default());
        let signals = &member.state.signals;
        let mut over_quota = pin!(signals.over_quota());
        signals.quota_exceeded.notify_one();
        assert!(poll!(&mut over_quota).is_pending(), "old entries are being replayed");
        signals.set_ready();
        assert!(poll!(&mut over_quota).is_ready());
        assert!(poll!(pin!(signals.over_quota())).is_pending());
    }

    /// The expiry of leases and the checks of the quota sleep for seconds.
    #[test]
    fn the_beginning_and_the_end_of_an_alarm_wake_its_waiters_and_other_entries_do_not() {
        let mut member = Member::new(1, &Arc::default());
        let mut alarms = member.state.signals.alarms();
        let alarm =
            |action| Command::alarm(&AlarmRequest { action, member_id: 1, alarm: AlarmType::Nospace.into() });
        let put =
            || Command::put(PutRequest { key: "key".into(), ..PutRequest::default() }.encode_to_vec().into());
        let wakes = [put(), alarm(1), put(), alarm(1), alarm(2), put()].map(|command| {
            member.apply(1, command.entry());
            let has_changed = alarms.has_changed().unwrap();
            alarms.mark_unchanged();
            has_changed
        });
        assert_eq!(wakes, [false, true, false, false, true, false]);
    }
}
