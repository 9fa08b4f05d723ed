//! Takes over from the source. Any member can do that, and an attempt survives a change of the leader.
//!
//! ```text
//! checks ──► commit `begin` ──► raise the fence ──► read the final state, and reach it ──► commit `promote`
//!            └───────────────────── members hold writes and renewals ─────────────────────┘
//! ```

use std::time::Duration;

use ::state::standby::{Fence, FenceKind, Phase};
use api::etcdserverpb::{AlarmType, LeaseCheckpoint};
use api::internal::standby_command::Step;
use api::internal::{StandbyPromotion, StandbyRecord};
use api::{LeaseId, MemberId};
use changes::{LeaseList, Observation, Source};
use client::Client;
use futures_util::{StreamExt as _, stream};
use prost::Message as _;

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
const FORCED_RAISE: i64 = 1_000_000_000;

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
        self.prepare(&member).await.map_err(|failure| refusal(cause(&failure)))?;
        // The preparation may have taken minutes.
        self.check_obstacles(&record, counts_watchers).await?;

        let fence = self.record().fences + 1;
        self.propose(record.generation, Step::Begin(fence)).await?;
        let attempt = StandbyRecord { fences: fence, ..StandbyRecord::clone(&record) };
        let taken = within(
            ATTEMPT_TIMEOUT,
            Box::pin(self.take_over(&member, Fence::last(FenceKind::Promotion, &attempt))),
        )
        .await;
        let Err(failure) = taken else {
            return Ok(RoleChange { is_new: true, revision: self.record().final_revision });
        };

        // The step `promote` may have been committed nevertheless. The abort is then refused.
        drop(self.propose(record.generation, Step::Abort(fence)).await);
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

    /// Makes this cluster take writes, whatever the source does.
    pub(crate) async fn force(&self) -> Result<RoleChange, Failure> {
        let record = self.learn_role().await?;
        if record.phase() == Phase::Primary {
            return self.promoted_before(&record);
        }
        self.propose(record.generation, Step::Force(FORCED_RAISE)).await?;
        tracing::warn!("promoted the standby without a fence; the source must not take writes any more");
        Ok(RoleChange { is_new: true, revision: self.record().final_revision + FORCED_RAISE })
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

    /// Does the slow work while the source still takes writes.
    async fn prepare(&self, member: &SourceMember) -> Result<(), Failure> {
        self.verify(member).await?;
        if self.has_users_of(&member.source).await? != Some(true) {
            self.copy_users(member).await?;
        }
        // The change stream misses an id that was granted again, with another TTL, between two of its polls.
        let (_, leases) = self.list_leases(&member.source, |_| true).await?;
        let observation = Observation { leases: Some(leases), ..Observation::default() };
        self.propose(member.generation, Step::Observation(observation.encode_to_vec().into())).await?;
        Ok(())
    }

    async fn take_over(&self, member: &SourceMember, fence: Fence) -> Result<(), Failure> {
        let (source, client) = (&member.source, member.source.client());
        client.raise_alarm(MemberId::new(fence.id()), AlarmType::Corrupt).await?;
        tracing::info!(fence = format!("{:x}", fence.id()), "fenced the source");
        let drained = async {
            let last = client.get("\0").count_only().await?.header.unwrap_or_default();
            let revision = last.revision;
            self.reach(revision).await?;
            // A list of leases is no linearizable read. But the member that has served one has all grants.
            let (responder, leases) = self.list_leases(source, |id| !self.member.lessor.contains(id)).await?;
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
        let remaining = async { Ok(self.remaining_times(client).await) };
        let ((revision, leases), (), (), quotas, remaining) =
            tokio::try_join!(drained, is_only_fence, has_users, quotas, remaining)?;
        let observation =
            Observation { leases: Some(leases), quotas, ..Observation::default() }.encode_to_vec().into();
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

    /// Reads the remaining times of as many long leases as the time allows.
    async fn remaining_times(&self, client: &Client) -> Vec<LeaseCheckpoint> {
        let (lessor, seconds) =
            (&self.member.lessor, self.member.host.limit("long lease seconds", LONG_LEASE_SECONDS));
        let mut long = lessor.leases();
        long.retain(|id| lessor.granted_ttl(*id).is_some_and(|ttl| ttl.unsigned_abs() > seconds as u64));
        let lookups = stream::iter(long).map(|id| async move {
            let response =
                client.lease_time_to_live(id, false).await.ok().filter(|lease| lease.granted_ttl > 0)?;
            // The source rounds down.
            Some(LeaseCheckpoint { id: id.get(), remaining_ttl: response.ttl.max(0).saturating_add(1) })
        });
        let in_time = lookups.buffer_unordered(LOOKUPS_IN_FLIGHT).take_until(tokio::time::sleep(LOOKUP_TIME));
        in_time.filter_map(std::future::ready).collect().await
    }

    /// Aborts each attempt that takes too long, because its member has failed or its client has gone.
    pub(super) async fn abort_stalled_attempts(&self) {
        loop {
            let attempt = self.record_where(|record| record.phase() == Phase::Promoting).await;
            let is_over =
                |now: &StandbyRecord| now.phase() != Phase::Promoting || now.fences != attempt.fences;
            let mut patience = ATTEMPT_TIMEOUT;
            while tokio::time::timeout(patience, self.record_where(is_over)).await.is_err() {
                drop(self.propose(attempt.generation, Step::Abort(attempt.fences)).await);
                patience = RETRY;
            }
        }
    }
}

fn refusal(reason: &str) -> Failure {
    Failure::precondition(format!("etcd-rs: cannot promote: {reason}"))
}
