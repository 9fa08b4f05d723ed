//! Promotes the standby. Any member can do that, and an attempt survives a change of the leader.
//!
//! ```text
//! checks ──► commit `begin` ──► raise the fence ──► read the final state, and reach it ──► commit `promote`
//!            └───────────────────── members hold writes and renewals ─────────────────────┘
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use api::etcdserverpb::{AlarmType, LeaseCheckpoint, LeaseTimeToLiveResponse};
use api::internal::standby_command::Step;
use api::internal::{StandbyPromotion, StandbyRecord};
use api::{LeaseId, MemberId};
use changes::{Lease, LeaseList, Observation, Source};
use client::Client;
use futures_util::{StreamExt as _, stream};
use prost::Message as _;
use state::records::Regrants;
use state::standby::{Fence, FenceKind, Phase};

use super::link::SourceMember;
use super::{RETRY, RoleChange, Standby, cause, within};
use crate::grpc::Failure;

/// An attempt is aborted after this time, which is less than the timeout of the writes that wait for it.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// A lease with a longer TTL keeps its remaining time. Shorter ones begin again, as after a change of the leader.
const LONG_LEASE_SECONDS: usize = 300;
/// The time for reading the remaining times, during which writes wait. The leases that are left get their full TTL.
const LOOKUP_TIME: Duration = Duration::from_millis(100);
const LOOKUPS_IN_FLIGHT: usize = 16;
/// A forced promotion raises the revision beyond any that clients can have seen at the source.
pub(super) const FORCED_RAISE: i64 = 1_000_000_000;
/// How long a forced promotion tries to fence the source and to get its last writes.
const FORCED_TIMEOUT: Duration = Duration::from_secs(3);
/// After this time an attempt renews the leases at the source, because it holds the renewals of clients.
const STALL_TIME: Duration = Duration::from_millis(250);
/// The number of regranted leases that an attempt looks up. Further ones keep their longer TTL.
const REGRANTS_MAX: usize = 1000;

/// An attempt that this member has begun. If its command ends early, the attempt is aborted at once.
struct PromotionAttempt<'a> {
    standby: &'a Standby,
    fence: Fence,
}

impl Drop for PromotionAttempt<'_> {
    fn drop(&mut self) {
        self.standby.abandoned.send_replace(self.fence.number);
    }
}

impl Standby {
    /// Fences the source, and makes this cluster take the writes.
    pub(crate) async fn promote(&self, counts_watchers: bool) -> Result<RoleChange, Failure> {
        self.learn_role().await?;
        let record = within(self.request_timeout, async { Ok::<_, Failure>(self.settled().await) }).await?;
        if record.phase() == Phase::Primary {
            return self.promoted_before(&record);
        }
        self.check_obstacles(&record, counts_watchers).await?;
        let member =
            within(self.link.patience, async { Ok::<_, Failure>(self.link.member(record.generation).await) });
        let member = member.await?;
        let regranted = self.prepare(&member).await.map_err(|failure| refusal(cause(&failure)))?;
        // The preparation may have taken minutes.
        self.check_obstacles(&record, counts_watchers).await?;

        let attempt = self.begin(&record).await?;
        let taken =
            within(ATTEMPT_TIMEOUT, Box::pin(self.complete_promotion(&member, attempt.fence, &regranted)))
                .await;
        let Err(failure) = taken else {
            let revision = self.record().final_revision;
            if !member.source.is_etcd() {
                // The guard repeats this.
                drop(self.seal(&member.source).await);
            }
            return Ok(RoleChange { is_new: true, revision });
        };

        // The step `promote` may have been committed nevertheless. The abort is then refused.
        drop(self.propose(record.generation, Step::Abort(attempt.fence.number)).await);
        let now = self.record();
        if now.phase() == Phase::Primary {
            return Ok(RoleChange { is_new: true, revision: now.final_revision });
        }
        let is_undone = now.phase() == Phase::Following
            && self.disarm(&member).await.is_ok()
            && self.alarms_of(&member.source).await.is_ok_and(|alarms| alarms.is_empty());
        let outcome =
            if is_undone { "The source takes writes again" } else { "`standby status` shows the outcome" };
        Err(Failure::unavailable(format!("etcd-rs: the promotion failed: {}. {outcome}", cause(&failure))))
    }

    async fn begin(&self, record: &StandbyRecord) -> Result<PromotionAttempt<'_>, Failure> {
        let begun = StandbyRecord { fences: self.record().fences + 1, ..record.clone() };
        self.propose(record.generation, Step::Begin(begun.fences)).await?;
        Ok(PromotionAttempt { standby: self, fence: Fence::last(FenceKind::Promotion, &begun) })
    }

    /// Makes this cluster take writes, whatever the source does.
    ///
    /// A reused lease ID may keep its old TTL: if that was longer, or if the lease has no keys and was granted on
    /// the lost source.
    pub(crate) async fn force(&self) -> Result<RoleChange, Failure> {
        let record = self.learn_role().await?;
        if record.phase() == Phase::Primary {
            return self.promoted_before(&record);
        }
        // Only the guard needs the sample, so a failure must not stop the promotion.
        drop(within(FORCED_TIMEOUT, self.note_sample(record.generation)).await);
        // The link of a standby that has stopped may have no member.
        let named = record.source.clone().unwrap_or_default();
        let source = match self.link.current() {
            Some(member) => Some(member.source.clone()),
            None => within(self.link.patience, self.link.dialer.connect_any(&named.urls)).await.ok(),
        };
        let source = source.filter(|source| source.cluster() == named.cluster_id);
        let attempt = if source.is_some() { self.begin(&record).await.ok() } else { None };
        if let Some((source, attempt)) = source.as_ref().zip(attempt.as_ref()) {
            drop(within(FORCED_TIMEOUT, self.rescue(source, record.generation, attempt.fence)).await);
        }
        let raise = self.forced_raise(source.as_ref()).await;
        self.propose(record.generation, Step::Force(raise)).await?;
        let revision = self.record().final_revision + raise;
        let is_fenced = if let Some(source) = &source { self.seal(source).await.is_ok() } else { false };
        tracing::warn!(is_fenced, "promoted the standby by force; the source must not take writes any more");
        Ok(RoleChange { is_new: true, revision })
    }

    /// The number of revisions that a forced promotion skips. A restore or a forced start may have [raised](state::raise) the
    /// revision of the source. The source then tells that revision, or this standby has stopped.
    async fn forced_raise(&self, source: Option<&Source>) -> i64 {
        let mut seen = 0;
        if let Some(source) = source {
            seen = within(FORCED_TIMEOUT, source.revision()).await.unwrap_or(0);
        }
        if seen == 0 && !self.record().stopped.is_empty() {
            seen = state::raise::clock_revision(self.member.host.unix_time());
        }
        let behind = seen.saturating_sub(self.member.reader.revision());
        if behind > FORCED_RAISE / 2 { behind.saturating_add(FORCED_RAISE) } else { FORCED_RAISE }
    }

    /// Fences the source, and gets its last writes and leases, without any check.
    async fn rescue(&self, source: &Source, generation: u64, fence: Fence) -> Result<(), Failure> {
        source.client().raise_alarm(MemberId::new(fence.id()), AlarmType::Corrupt).await?;
        self.reach(source.revision().await?).await?;
        self.copy_leases(source, generation).await.map(drop)
    }

    /// The result for a cluster that is no standby.
    fn promoted_before(&self, record: &StandbyRecord) -> Result<RoleChange, Failure> {
        if !self.member.alarms.fences().is_empty() {
            return Err(refusal("this cluster is fenced; `standby follow` makes it a standby"));
        }
        if record.generation == 0 {
            return Err(refusal("this cluster is not a standby"));
        }
        Ok(RoleChange { is_new: false, revision: record.final_revision })
    }

    async fn check_obstacles(&self, record: &StandbyRecord, counts_watchers: bool) -> Result<(), Failure> {
        match &self.obstacles(record, counts_watchers).await[..] {
            [] => Ok(()),
            obstacles => Err(refusal(&obstacles.join("; "))),
        }
    }

    /// Does the slow work while the source still takes writes. Returns the leases whose TTL must shrink.
    async fn prepare(&self, member: &SourceMember) -> Result<BTreeSet<i64>, Failure> {
        self.verify(member).await?;
        if self.has_users_of(&member.source).await? != Some(true) {
            self.copy_users(member).await?;
        }
        let regranted = self.copy_leases(&member.source, member.generation).await?;
        self.note_sample(member.generation).await?;
        Ok(regranted)
    }

    /// The change stream misses an id that was granted again, with another TTL, between two of its polls. Returns the
    /// leases that still have a longer TTL here.
    async fn copy_leases(&self, source: &Source, generation: u64) -> Result<BTreeSet<i64>, Failure> {
        let (_, leases) = self.list_leases(source, |_| true).await?;
        let shorter = leases.granted.iter().filter(|lease| Some(lease.ttl) < self.ttl_of(lease.id));
        let shorter = shorter.map(|lease| lease.id).take(REGRANTS_MAX).collect();
        let observation = Observation { leases: Some(leases), ..Observation::default() };
        self.propose(generation, Step::Observation(observation.encode_to_vec().into())).await?;
        Ok(shorter)
    }

    fn ttl_of(&self, id: i64) -> Option<i64> {
        self.member.lessor.granted_ttl(LeaseId::new(id))
    }

    async fn complete_promotion(
        &self,
        member: &SourceMember,
        fence: Fence,
        regranted: &BTreeSet<i64>,
    ) -> Result<(), Failure> {
        let source = &member.source;
        let client = member.source.client();
        client.raise_alarm(MemberId::new(fence.id()), AlarmType::Corrupt).await?;
        tracing::info!(fence = format!("{:x}", fence.id()), "fenced the source");
        let drained = async {
            let last = client.get("\0").count_only().await?.header.unwrap_or_default();
            let revision = last.revision;
            self.reach(revision).await?;
            // A list of leases is no linearizable read. But the member that has served one has all grants.
            let (responder, leases) = self
                .list_leases(source, |id| !self.member.lessor.contains(id) || regranted.contains(&id.get()))
                .await?;
            if responder != last.member_id {
                return Err(Failure::unavailable("another member of the source has taken the connection"));
            }
            Ok((revision, leases))
        };
        let is_only_fence = async {
            let fences: Vec<_> = self.alarms_of(source).await?.iter().map(Fence::of).collect();
            match fences.contains(&Some(fence))
                && fences.iter().all(|one| one.is_some_and(|one| one.tag == fence.tag))
            {
                true => Ok(()),
                false => Err(Failure::unavailable("the alarms of the source have changed")),
            }
        };
        let has_users = async {
            match self.has_users_of(source).await? {
                Some(false) => Err(Failure::unavailable("the users of the source have changed")),
                _ => Ok(()),
            }
        };
        let quotas = async { Ok(source.quotas().await?) };
        let found = async { Ok(self.look_up_leases(client).await) };
        let ((revision, mut leases), (), (), quotas, found) =
            tokio::try_join!(drained, is_only_fence, has_users, quotas, found)?;
        let mut regrants = Regrants::default();
        regrants.leases.extend(leases.granted.iter().filter(|lease| regranted.contains(&lease.id)));
        let longer =
            found.iter().filter(|lease| self.ttl_of(lease.id).is_some_and(|ttl| ttl < lease.granted_ttl));
        leases.granted.extend(longer.map(|lease| Lease::new(lease.id, lease.granted_ttl)));
        leases.granted.sort_unstable_by_key(|lease| lease.id);
        let seconds = self.member.host.limit("long lease seconds", LONG_LEASE_SECONDS) as u64;
        // The source rounds down.
        let remaining = found
            .iter()
            .filter(|lease| lease.granted_ttl.unsigned_abs() > seconds)
            .map(|lease| LeaseCheckpoint { id: lease.id, remaining_ttl: lease.ttl.max(0).saturating_add(1) })
            .collect();
        let observation = Observation { leases: Some(leases), quotas, ..Observation::default() };
        let observation = [observation.encode_to_vec(), regrants.encode_to_vec()].concat().into();
        let promotion = StandbyPromotion { fence: fence.number, revision, observation, remaining };
        self.propose(member.generation, Step::Promote(promotion)).await?;
        Ok(())
    }

    /// Lists the leases of the source, with the TTL of those that are `wanted`. Also returns the id of the member
    /// that has responded.
    async fn list_leases(
        &self,
        source: &Source,
        wanted: impl Fn(LeaseId) -> bool,
    ) -> Result<(u64, LeaseList), Failure> {
        let response = within(self.request_timeout, source.client().leases()).await?;
        let mut ids: Vec<i64> = response.leases.iter().map(|lease| lease.id).collect();
        ids.sort_unstable();
        let wanted: Vec<_> = ids.iter().copied().filter(|id| wanted(LeaseId::new(*id))).collect();
        let mut granted = source.leases(wanted).await?;
        granted.retain(|lease| lease.ttl > 0);
        Ok((response.header.unwrap_or_default().member_id, LeaseList { ids, granted }))
    }

    /// Reads the granted and the remaining time of as many leases as the time allows, the longest first.
    async fn look_up_leases(&self, client: &Client) -> Vec<LeaseTimeToLiveResponse> {
        let mut ids = self.member.lessor.leases();
        ids.sort_by_cached_key(|id| std::cmp::Reverse(self.ttl_of(id.get())));
        let lookups =
            stream::iter(ids).map(|id| async move { client.lease_time_to_live(id, false).await.ok() });
        let in_time = lookups.buffer_unordered(LOOKUPS_IN_FLIGHT).take_until(tokio::time::sleep(LOOKUP_TIME));
        in_time.filter_map(std::future::ready).collect().await
    }

    /// Aborts each attempt that takes too long, because its member has failed or its client has gone.
    pub(super) async fn abort_stalled_attempts(&self) {
        loop {
            let attempt = self.record_where(|record| record.phase() == Phase::Promoting).await;
            let kept = async {
                tokio::time::sleep(STALL_TIME).await;
                let member = self.link.member(attempt.generation).await;
                // An etcd-rs stops the time of its leases by itself.
                if member.source.is_etcd() {
                    let urls = attempt.source.clone().unwrap_or_default().urls;
                    match self.keep_leases(&self.leader_of(&member.source, &urls).await).await {}
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                () = self.end_attempt(&attempt) => {}
                () = Box::pin(kept) => {}
            }
        }
    }

    async fn end_attempt(&self, attempt: &StandbyRecord) {
        let is_over = |now: &StandbyRecord| now.phase() != Phase::Promoting || now.fences != attempt.fences;
        let mut abandoned = self.abandoned.subscribe();
        tokio::select! {
            biased;
            _ = self.record_where(is_over) => {}
            () = async { drop(abandoned.wait_for(|fence| *fence == attempt.fences).await) } => {}
            () = tokio::time::sleep(ATTEMPT_TIMEOUT) => {}
        }
        while !is_over(&self.record()) {
            drop(self.propose(attempt.generation, Step::Abort(attempt.fences)).await);
            drop(tokio::time::timeout(RETRY, self.record_where(is_over)).await);
        }
        // The leader would do this only at its next tick.
        if let Some(member) = self.link.current() {
            drop(within(self.tick, Box::pin(self.disarm(&member))).await);
        }
    }
}

fn refusal(reason: &str) -> Failure {
    Failure::precondition(format!("etcd-rs: cannot promote: {reason}"))
}
