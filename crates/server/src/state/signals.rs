//! Wakes the tasks that wait for a change of the replicated state. The Applier sends the signals.

use std::sync::atomic::{AtomicBool, Ordering};

use ::state::MemberRole;
use tokio::sync::{Notify, watch};

use crate::grpc::KnownLeader;

/// The changes for which tasks wait.
#[derive(Debug)]
pub(crate) struct Signals {
    role: watch::Sender<MemberRole>,
    members: watch::Sender<()>,
    is_ready: AtomicBool,
    pub(crate) leader: KnownLeader,
    /// Notified when another member has published its incarnation after an upgrade.
    pub(crate) member_upgraded: Notify,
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
            is_ready: AtomicBool::new(false),
            leader: KnownLeader::default(),
            member_upgraded: Notify::new(),
            quota_exceeded: Notify::new(),
            standby: watch::Sender::default(),
        }
    }

    /// Whether the start is complete. Until then no port serves clients or reports readiness, and systemd is not notified.
    pub(crate) fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Acquire)
    }

    pub(crate) fn set_ready(&self) {
        self.is_ready.store(true, Ordering::Release);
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
