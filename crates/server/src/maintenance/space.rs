//! Monitors the quota and the disk space: warns before they are exhausted, raises the NOSPACE alarm, and
//! disarms it when there is space again.
//!
//! In etcd, NOSPACE stays until a client disarms it. Here the member that raised it because of its quota or
//! disk also disarms it. It does so once a tenth of the quota is free, so that the next put does not raise it
//! again, and either the disk space is no longer [scarce](crate::state::disk) or the cluster has a quorum
//! without this member again. An alarm raised by a client is only disarmed by a client. The leader disarms
//! the alarms of removed members.
//!
//! A member with a full disk stops, and the others continue without it. So the alarm is only raised for a
//! full disk if they would have no quorum. Before that, the member gives up the entries that its log keeps for
//! other members. A learner raises no alarm, because the cluster does not depend on it.

use std::sync::Arc;
use std::time::Duration;

use ::state::Command;
use api::etcdserverpb::AlarmType;
use api::internal::QuotaAlarm;
use futures_util::FutureExt as _;
use raftlog::Node;

use crate::cluster::peer_client::PeerClient;
use crate::state::MemberState;
use crate::state::disk::Room;

/// How often the quota and the disk are checked.
const INTERVAL: Duration = Duration::from_secs(1);
/// How often the disk is checked if less than [`NEAR_BYTES`] are spare. Writes through other members do not
/// wait for a check of this one.
const NEAR_INTERVAL: Duration = Duration::from_millis(50);
const NEAR_BYTES: u64 = 1 << 30;
/// The shortest time between two checks for waiting requests.
const WANTED_INTERVAL: Duration = Duration::from_millis(2);
/// Log a warning when this percentage of the quota is used, and again only after usage was below the second
/// one.
const WARN_PERCENT: (u64, u64) = (80, 70);

/// The limit of the log's files. The kept entries alone could take gigabytes, which each start reads.
const LOG_KIB_MAX: usize = 512 << 10;

/// Keeps the log within its limit, until the member stops.
pub(crate) async fn limit_log(host: host::Host, node: Node) {
    let bytes_max = host.limit("log KiB", LOG_KIB_MAX) << 10;
    loop {
        tokio::time::sleep(INTERVAL).await;
        // A node that has failed or was removed has closed its log, and the member reports why.
        if let Err(error) = node.limit_log(bytes_max).await
            && node.failed().now_or_never().is_none()
        {
            tracing::warn!(%error, "cannot free the disk space of the log");
        }
    }
}

/// Monitors the quota and the disk space of this member.
pub(crate) struct Space {
    pub(crate) member: Arc<MemberState>,
    pub(crate) node: Node,
    pub(crate) peer_client: PeerClient,
}

impl Space {
    /// Runs until the member stops. `disarms` is whether alarms are disarmed automatically.
    pub(crate) async fn watch(self, disarms: bool) {
        let (mut warning, mut applied) = (Warning::default(), self.node.applied());
        let mut due = self.member.clock.now() + INTERVAL;
        loop {
            let room = self.check_disk().await;
            if self.member.clock.now() >= due {
                self.check_quota(&mut warning);
                if disarms {
                    self.disarm().await;
                }
                due = self.member.clock.now() + INTERVAL;
            }
            let is_scarce = self.member.disk.is_scarce();
            let is_near = room.is_some_and(|room| room.spare < Some(NEAR_BYTES)) && !is_scarce;
            // Deletes go on under the alarm, and their entries use up the reserve until a check shrinks the log.
            let has_written = async {
                tokio::time::sleep(NEAR_INTERVAL).await;
                applied.changed().await
            };
            tokio::select! {
                () = tokio::time::sleep(if is_near { NEAR_INTERVAL } else { INTERVAL }) => {}
                Ok(()) = has_written, if is_scarce && self.member.alarms.is_raised(AlarmType::Nospace) => {}
                () = self.member.disk.check_wanted.notified() => tokio::time::sleep(WANTED_INTERVAL).await,
                () = self.member.signals.quota_exceeded.notified() => {
                    // There may be space again, for example after replaying old entries.
                    if self.member.quota.exceeded() {
                        raise_no_space(&self.member).await;
                    }
                }
            }
        }
    }

    /// Measures the disk, raises the alarm if necessary, and admits the requests that fit.
    async fn check_disk(&self) -> Option<Room> {
        let disk = &self.member.disk;
        let mut room = self.measure().await?;
        if room.shrinks_log {
            if let Err(error) = self.node.shrink_log().await {
                tracing::warn!(%error, "cannot free the disk space of the log");
            }
            room = self.measure().await?;
        }
        disk.record(room);
        if disk.is_scarce() && !self.member.alarms.is_raised(AlarmType::Nospace) {
            if !self.is_indispensable().await {
                disk.admit_all();
                return Some(room);
            }
            tracing::warn!("less than a majority of the members has enough disk space; raising alarm");
            let request = QuotaAlarm { member_id: self.member.member_id.get(), raised: true };
            // If this fails, the next check tries again.
            drop(self.member.proposals.propose(Command::quota_alarm(&request)).await);
        }
        disk.admit(room);
        Some(room)
    }

    /// The result is `None` if the backend fails or the runtime shuts down.
    async fn measure(&self) -> Option<Room> {
        let member = Arc::clone(&self.member);
        let has_peers = member.members.list().len() > 1;
        let measured =
            member.host.blocking(move || member.disk.measure(&*member.backend.get(), has_peers)).await;
        measured
            .ok()?
            .inspect_err(|error| tracing::warn!(%error, "cannot determine the size of the state"))
            .ok()
    }

    /// Whether the members with enough disk space are no majority without this one. A member that does not
    /// respond does not count.
    async fn is_indispensable(&self) -> bool {
        let (own, voting) = (self.member.member_id.get(), self.node.voters());
        if !voting.contains(&own) {
            return false;
        }
        let mut voters = self.member.members.list();
        voters.retain(|voter| voting.contains(&voter.id));
        let asked = voters.iter().filter(|voter| voter.id != own).map(|voter| async {
            self.peer_client.status(voter).await.is_some_and(|status| !status.disk_scarce)
        });
        let roomy = futures_util::future::join_all(asked).await.into_iter().filter(|roomy| *roomy).count();
        roomy < voters.len() / 2 + 1
    }

    fn check_quota(&self, warning: &mut Warning) {
        if let Some(limit) = self.member.quota.limit()
            && warning.begins(self.member.reader.live_bytes(), limit)
        {
            tracing::warn!(
                live_bytes = self.member.reader.live_bytes(),
                quota_backend_bytes = limit,
                "the quota is nearly exhausted; compact, or delete keys"
            );
        }
    }

    async fn disarm(&self) {
        let leads = self.node.leadership().borrow().is_leader;
        for id in ended(&self.member, leads) {
            let is_own = id == self.member.member_id.get();
            if is_own && self.member.disk.is_scarce() && self.is_indispensable().await {
                continue;
            }
            let request = QuotaAlarm { member_id: id, raised: false };
            // If this fails, the next check tries again.
            if self.member.proposals.propose(Command::quota_alarm(&request)).await.is_ok() {
                tracing::info!(member_id = id, "there is enough space again; disarmed the alarm");
            }
        }
    }
}

/// Raises NOSPACE because of this member's quota, unless it is already raised or this member is a learner.
pub(crate) async fn raise_no_space(member: &MemberState) {
    let _raising = member.raising_alarm.lock().await;
    if member.alarms.is_raised(AlarmType::Nospace) || member.members.is_learner() {
        return;
    }
    tracing::warn!("message exceeded backend quota; raising alarm");
    let request = QuotaAlarm { member_id: member.member_id.get(), raised: true };
    // If this fails, the next write over the quota tries again.
    drop(member.proposals.propose(Command::quota_alarm(&request)).await);
}

/// The members whose alarms this member should disarm: itself, if its quota has enough space again, and
/// removed members if it is the leader.
fn ended(member: &MemberState, leads: bool) -> Vec<u64> {
    let mut members = member.alarms.over_quota();
    members.retain(|id| {
        if *id == member.member_id.get() {
            member.quota.has_ample_room()
        } else {
            leads && member.members.get(*id).is_none()
        }
    });
    members
}

/// Logs one warning each time the quota fills up.
#[derive(Debug, Default)]
struct Warning {
    given: bool,
}

impl Warning {
    fn begins(&mut self, live: u64, limit: u64) -> bool {
        let passed = |percent: u64| u128::from(live) * 100 >= u128::from(limit) * u128::from(percent);
        let begins = !self.given && passed(WARN_PERCENT.0);
        self.given = begins || self.given && passed(WARN_PERCENT.1);
        begins
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_warning_is_logged_each_time_the_quota_fills_up() {
        let mut warning = Warning::default();
        let given: Vec<u64> = [0, 79, 80, 100, 120, 75, 81, 70, 90, 69, 79, 80, 80]
            .into_iter()
            .filter(|live| warning.begins(*live, 100))
            .collect();
        assert_eq!(given, [80, 80]);
    }
}
