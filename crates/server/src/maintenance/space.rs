//! Monitors the quota and the disk space: warns before they are exhausted, raises the NOSPACE alarm, and
//! disarms it when there is space again.
//!
//! In etcd, NOSPACE stays until a client disarms it. Here that holds only for an alarm that a client has raised. This
//! module collects the facts for the [policy](crate::member::disk::policy), and carries out its decisions. It runs
//! before the member is ready, because catching up needs disk space, too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::etcdserverpb::AlarmType;
use api::internal::QuotaAlarm;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use raftlog::Node;
use state::Command;
use tokio::time::Instant;

use super::member_reports;
use crate::clock::{Clock, SLOW_TICK};
use crate::member::MemberState;
use crate::member::disk::DiskCheck;
use crate::member::disk::policy::{Facts, Level, Peer};

/// How often the quota and the disk are checked, unless both have [ample
/// room](crate::member::disk::policy::Decision::is_calm).
const INTERVAL: Duration = Duration::from_secs(1);
/// How often the disk is checked while it could fill up within [`INTERVAL`].
const NEAR_INTERVAL: Duration = Duration::from_millis(50);
/// With less spare space, writes could fill it. Those through other members do not wait for a check of this one.
const NEAR_BYTES: u64 = 1 << 30;
/// With less, a snapshot, RocksDB or another program could fill it without a write.
const TIGHT_BYTES: u64 = 256 << 20;
/// The shortest time between two checks for waiting requests.
const WANTED_INTERVAL: Duration = Duration::from_millis(2);
/// Log a warning when this percentage of the quota is used, and again only after usage was below the second
/// one.
const WARN_PERCENT: (u64, u64) = (80, 70);
/// How long a member may take to respond if its silence would raise or end an alarm.
const ALARM_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the warning about the disk is repeated.
const WARN_INTERVAL: Duration = Duration::from_secs(600);

/// The limit of the log's files. The kept entries alone could take gigabytes, which each start reads.
const LOG_KIB_MAX: usize = 512 << 10;

/// Keeps the log within its limit, until the member stops.
pub(crate) async fn limit_log(clock: Clock, node: Node) {
    let bytes_max = clock.host.limit("log KiB", LOG_KIB_MAX) << 10;
    loop {
        clock.tick(if node.log_bytes() < bytes_max as u64 / 8 { SLOW_TICK } else { INTERVAL }).await;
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
    member: Arc<MemberState>,
    node: Node,
    /// The levels of the other members that apply entries, as last reported.
    levels: BTreeMap<u64, Level>,
    absent_since: Option<Instant>,
    warned: Option<Instant>,
}

impl Space {
    pub(crate) fn new(member: Arc<MemberState>, node: Node) -> Self {
        Self { member, node, levels: BTreeMap::new(), absent_since: None, warned: None }
    }

    /// Runs until the member stops. `disarms` is whether alarms are disarmed automatically.
    pub(crate) async fn watch(mut self, disarms: bool) {
        let mut warning = Warning::default();
        let mut applied = self.node.applied();
        let clock = self.member.clock;
        let mut alarms = self.member.signals.alarms();
        let mut due = clock.now() + INTERVAL;
        loop {
            let is_due = clock.now() >= due;
            let check = self.check_disk(is_due).await;
            if is_due {
                self.check_quota(&mut warning);
                if let Some(check) = check.as_ref().filter(|_| disarms) {
                    self.disarm(&check.decision.disarms).await;
                }
                due = clock.next_tick(INTERVAL);
            }
            let is_refusing =
                self.member.disk.is_scarce() && self.member.alarms.is_raised(AlarmType::Nospace);
            let spare = check.as_ref().map_or(u64::MAX, |check| check.free().min(check.decision.spare));
            let interval = match check {
                Some(check) if check.decision.is_calm => SLOW_TICK,
                _ if spare < TIGHT_BYTES && !is_refusing => NEAR_INTERVAL,
                _ => INTERVAL,
            };
            let earliest = Instant::now() + NEAR_INTERVAL;
            let has_written = async {
                applied.changed().await.ok()?;
                tokio::time::sleep_until(earliest).await;
                Some(())
            };
            tokio::select! {
                () = clock.tick(interval) => {}
                // Deletes go on under the alarm, and their entries use up the reserve until a check shrinks the log.
                Some(()) = has_written, if is_refusing || spare < NEAR_BYTES => {}
                () = self.member.disk.check_wanted.notified() => tokio::time::sleep(WANTED_INTERVAL).await,
                // An alarm ends the slow ticks.
                _ = alarms.changed() => {}
                () = self.member.signals.over_quota() => {
                    // There may be space again, for example after replaying old entries.
                    if self.member.quota.exceeded() {
                        raise_no_space(&self.member, 0).await;
                    }
                }
            }
        }
    }

    /// Measures the disk, raises the alarm if necessary, and admits the requests that fit.
    async fn check_disk(&mut self, is_due: bool) -> Option<DiskCheck> {
        self.absent_since = self.node.misses_member().then(|| self.absent_since.unwrap_or_else(Instant::now));
        let mut check = self.measure().await?;
        if let Some(log_max) = check.decision.log_max {
            if let Err(error) = self.node.shrink_log_to(usize::try_from(log_max).unwrap_or(usize::MAX)).await
            {
                tracing::warn!(%error, "cannot free the disk space of the log");
            }
            check = self.measure().await?;
        }
        let DiskCheck { facts, decision, .. } = &check;
        let is_worse = decision.level > self.member.disk.last().decision.level.max(Level::Short);
        // Of two members that fill up together, at least one sees the other's level, because each records before it asks.
        self.member.disk.record(&check);
        if is_worse || decision.raises || is_due && (decision.level > Level::Ample || facts.has_alarm) {
            let is_decisive = decision.level == Level::Full || facts.has_alarm;
            self.levels = self.ask(&facts.peers, if is_decisive { ALARM_TIMEOUT } else { INTERVAL }).await;
            // A new measurement would count the log's growth, without a chance to shrink it.
            check = check.with_peers(self.peers());
            self.member.disk.record(&check);
        } else if is_due {
            self.levels.clear();
        }
        self.warn(&check);
        if check.decision.raises {
            tracing::warn!("less than a majority of the members has enough disk space; raising alarm");
            let request = QuotaAlarm { member_id: self.member.member_id.get(), raised: true };
            // If this fails, the next check tries again.
            drop(self.member.proposals.propose(Command::quota_alarm(&request)).await);
        }
        self.member.disk.admit(&check);
        if let Some(audit) = self.member.audit.get() {
            audit.reserve_disk(check.free().saturating_sub(check.decision.spare));
        }
        Some(check)
    }

    /// The result is `None` if the backend fails or the runtime shuts down.
    async fn measure(&self) -> Option<DiskCheck> {
        let member = Arc::clone(&self.member);
        let id = self.member.member_id.get();
        let facts = Facts {
            live: member.reader.live_bytes(),
            log: self.node.log_bytes(),
            is_rewriting: member.disk.rewriting.try_lock().is_err(),
            snapshot_missing: self.node.snapshot_missing_bytes(),
            id,
            is_ready: member.signals.is_ready(),
            is_voter: self.node.voters().contains(&id),
            is_leader: self.node.leadership().borrow().is_leader,
            peers: self.peers(),
            absence: self.absent_since.map(|since| since.elapsed()),
            // An alarm that is raised between these two reads must not end before the peers were asked.
            raisers: member.alarms.over_quota(),
            has_alarm: member.alarms.is_raised(AlarmType::Nospace),
            is_near_quota: !member.quota.has_ample_room() || !fits_refused_request(&member),
            ..Facts::default()
        };
        let checked = member.host.blocking(move || member.disk.check(&*member.backend.get(), facts)).await;
        checked
            .ok()?
            .inspect_err(|error| tracing::warn!(%error, "cannot determine the size of the state"))
            .ok()
    }

    fn peers(&self) -> Vec<Peer> {
        let own = self.member.member_id.get();
        let voters = self.node.voters();
        let ids = self.member.members.list().into_iter().map(|member| member.id).filter(|id| *id != own);
        ids.map(|id| Peer { id, is_voter: voters.contains(&id), level: self.levels.get(&id).copied() })
            .collect()
    }

    /// The levels of the voters that respond and need no snapshot.
    async fn ask(&self, peers: &[Peer], timeout: Duration) -> BTreeMap<u64, Level> {
        let asked = peers.iter().filter(|peer| peer.is_voter).map(|peer| async move {
            let (status, disk) = member_reports::ask(&self.node, peer.id, timeout).await?;
            let level = match disk.missing_bytes {
                _ if disk.snapshot_missing_bytes > 0 => return None,
                _ if status.disk_scarce => Level::Scarce,
                0 => Level::Ample,
                _ => Level::Short,
            };
            Some((peer.id, level))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    fn warn(&mut self, check: &DiskCheck) {
        if check.decision.missing > 0 && self.warned.is_none_or(|warned| warned.elapsed() >= WARN_INTERVAL) {
            self.warned = Some(Instant::now());
            tracing::warn!(
                free_bytes = check.free(),
                missing_bytes = check.decision.missing,
                "disk space is low: a snapshot or a rewrite of the data may not fit; enlarge the disk or free space on it"
            );
        }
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

    async fn disarm(&self, members: &[u64]) {
        for &id in members {
            let request = QuotaAlarm { member_id: id, raised: false };
            // If this fails, the next check tries again.
            if self.member.proposals.propose(Command::quota_alarm(&request)).await.is_ok() {
                tracing::info!(member_id = id, "there is enough space again; disarmed the alarm");
            }
        }
    }
}

/// Whether the largest request that the current alarm has refused would fit into the quota now.
fn fits_refused_request(member: &MemberState) -> bool {
    // Otherwise a request is being refused.
    member.refused_cost.try_lock().is_ok_and(|mut cost| {
        forget_ended_alarm(member, &mut cost);
        member.quota.has_room(*cost)
    })
}

fn forget_ended_alarm(member: &MemberState, refused_cost: &mut u64) {
    if !member.alarms.is_raised(AlarmType::Nospace) {
        *refused_cost = 0;
    }
}

/// Raises NOSPACE because of this member's quota, unless it is already raised or this member is a learner. It stays until
/// a request of the refused `cost` fits, unless that request exceeds the whole quota.
pub(crate) async fn raise_no_space(member: &MemberState, cost: u64) {
    let mut refused_cost = member.refused_cost.lock().await;
    forget_ended_alarm(member, &mut refused_cost);
    if member.quota.limit().is_some_and(|limit| cost < limit) {
        *refused_cost = cost.max(*refused_cost);
    }
    if member.alarms.is_raised(AlarmType::Nospace) || member.members.is_learner() {
        return;
    }
    tracing::warn!(
        request_bytes = cost,
        live_bytes = member.reader.live_bytes(),
        quota_backend_bytes = member.quota.limit(),
        "message exceeded backend quota; raising alarm"
    );
    let request = QuotaAlarm { member_id: member.member_id.get(), raised: true };
    // If this fails, the next write over the quota tries again.
    drop(member.proposals.propose(Command::quota_alarm(&request)).await);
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
