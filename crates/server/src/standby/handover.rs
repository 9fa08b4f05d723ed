//! A handover, such as a failback: fences this cluster, and makes it the standby of one that has its data.

use api::etcdserverpb::AlarmType;
use api::internal::standby_command::Step;
use api::internal::{StandbyComparison, StandbyFollow, StandbyRecord, StandbySource};
use api::{MemberId, status};
use changes::Source;
use host::Host;
use state::Output;
use state::standby::{Fence, FenceKind, Phase};

use super::{RoleChange, Standby, cause, obstacles, within};
use crate::grpc::Failure;

/// A random tag other than 0.
pub(super) fn new_tag(host: Host) -> u32 {
    u32::try_from(host.random() % u64::from(Fence::TAG_MAX)).unwrap_or(0) + 1
}

impl Standby {
    /// Makes this cluster refuse writes.
    pub(crate) async fn fence(&self) -> Result<RoleChange, Failure> {
        let record = self.learn_role().await?;
        if record.phase() != Phase::Primary {
            return Err(Failure::precondition(
                "etcd-rs: cannot fence: this cluster is a standby, and takes no writes",
            ));
        }
        let fences = self.member.alarms.fences();
        if fences.contains(&Fence::last(FenceKind::Handover, &record)) {
            return Ok(RoleChange { is_new: false, revision: self.member.reader.revision() });
        }
        if !fences.is_empty() {
            return Err(Failure::precondition(
                "etcd-rs: cannot fence: another cluster has fenced this one, and may be the primary",
            ));
        }
        match self.propose(record.generation, Step::Fence(new_tag(self.member.host))).await? {
            Output::Revision(revision) => Ok(RoleChange { is_new: true, revision }),
            _ => Err(status::STANDBY_ROLE_CHANGED.into()),
        }
    }

    /// Makes this cluster the standby of the source with these endpoints.
    pub(crate) async fn follow_source(&self, endpoints: &[String]) -> Result<RoleChange, Failure> {
        let urls = self
            .link
            .dialer
            .options
            .urls(endpoints)
            .map_err(|why| Failure::invalid(format!("etcd-rs: {why}")))?;
        if urls.is_empty() {
            return Err(Failure::invalid("etcd-rs: the source needs at least one URL"));
        }
        self.learn_role().await?;
        let record = within(self.request_timeout, async { Ok::<_, Failure>(self.settled().await) }).await?;
        let revision = self.member.reader.revision();
        if record.phase() == Phase::Primary && self.member.alarms.fences().is_empty() {
            return Err(refusal("this cluster takes writes; fence it first with `standby fence`"));
        }
        let source = self.link.dialer.connect_any(&urls).await?;
        let named = StandbySource { urls, cluster_id: source.cluster() };
        let is_new = record.source.as_ref() != Some(&named) || !record.stopped.is_empty();
        if is_new {
            let is_fenced = self.check_source(&source, &record).await?;
            let comparison = match self
                .member
                .alarms
                .fences()
                .into_iter()
                .find(|fence| fence.kind == FenceKind::Handover)
            {
                None => self.compare_or_refuse(&source, revision).await?,
                Some(fence) => {
                    let leader = self.leader_of(&source, &named.urls).await;
                    tokio::select! {
                        biased;
                        never = self.keep_leases(&leader) => match never {},
                        compared = self.hand_over(&leader, revision, is_fenced.then_some(fence)) => compared?,
                    }
                }
            };
            let follow = StandbyFollow {
                source: Some(named),
                comparison: Some(comparison),
                tag: new_tag(self.member.host),
            };
            self.propose(record.generation, Step::Follow(follow)).await?;
        }
        // The leader disarms the source, too, so a client that goes now leaves nothing undone but the users.
        let generation = record.generation + u64::from(is_new);
        let member =
            within(self.request_timeout, async { Ok::<_, Failure>(self.link.member(generation).await) })
                .await?;
        self.disarm(&member).await?;
        // Equal auth revisions prove nothing for clusters that have changed their users separately.
        self.copy_users(&member).await?;
        Ok(RoleChange { is_new, revision })
    }

    async fn compare_or_refuse(&self, source: &Source, revision: i64) -> Result<StandbyComparison, Failure> {
        match self.compare(source, revision).await {
            Err(failure) if failure == status::COMPACTED.into() => Err(refusal(&format!(
                "the source has compacted revision {revision}; start a new standby with --standby-of"
            ))),
            compared => compared?.map_err(|difference| refusal(&difference)),
        }
    }

    /// Checks that the source has the keys and the leases of this cluster, which has fenced itself.
    async fn hand_over(
        &self,
        source: &Source,
        revision: i64,
        fence: Option<Fence>,
    ) -> Result<StandbyComparison, Failure> {
        let comparison = self.compare_or_refuse(source, revision).await?;
        if let Some(lost) = self.renew_all(source).await.map_err(|failure| refusal(cause(&failure)))? {
            return Err(refusal(&format!("the source lacks the lease {lost:x}")));
        }
        // This fence makes the leader renew the leases once more. A source that was not restored lacks it.
        if let Some(fence) = fence {
            within(
                self.request_timeout,
                source.client().raise_alarm(MemberId::new(fence.id()), AlarmType::Corrupt),
            )
            .await?;
        }
        Ok(comparison)
    }

    /// Returns whether this cluster has fenced the source.
    async fn check_source(&self, source: &Source, record: &StandbyRecord) -> Result<bool, Failure> {
        let status = self.status_of(source.client()).await?;
        if status.as_ref().is_some_and(|status| status.tag != 0 && status.tag == record.tag) {
            return Err(refusal("the URL belongs to this cluster"));
        }
        let alarms = self.alarms_of(source).await?;
        if let Some(why) = obstacles::refusal_of(status.as_ref(), &alarms, record) {
            return Err(refusal(&why));
        }
        // This cluster will disarm its fences at the source. No third cluster may take writes then.
        let passes_role_on = match &record.source {
            Some(followed) => followed.cluster_id == source.cluster(),
            None => self.member.alarms.fences().iter().all(|fence| {
                fence.tag == record.tag || status.as_ref().is_some_and(|status| status.tag == fence.tag)
            }),
        };
        if !alarms.is_empty() && !passes_role_on {
            return Err(refusal(
                "this cluster has fenced the source, and a third one was promoted since; follow that one",
            ));
        }
        Ok(!alarms.is_empty())
    }
}

fn refusal(reason: &str) -> Failure {
    Failure::precondition(format!("etcd-rs: cannot follow: {reason}"))
}
