//! The way of each read and write, by the role of the member and of its cluster. The handlers know no role.
//!
//! | role | [`read`](GrpcServer::read) of keys | [`write`](GrpcServer::write) |
//! |---|---|---|
//! | primary | waits for the log | is proposed |
//! | learner | is [refused](GrpcServer::admit_role) | is refused |
//! | standby | also waits for the source | goes to the [`source`] |
//! | behind the fence of a promotion | is refused | is refused when it is applied |
//!
//! On a primary, each role costs the check of one flag.

pub(super) mod compaction_key;
pub(super) mod leases;
mod source;

use api::Method;
use api::etcdserverpb::{AlarmType, RangeRequest};
use api::status::{self, Status};
use bytes::Bytes;
use http::HeaderMap;
use http::header::USER_AGENT;
use state::{ApplyResult, Command, Output, Permit};

use super::GrpcServer;
use super::caller::Caller;
use crate::grpc::Failure;
use crate::maintenance::space;
use crate::{propose, spans};

/// What a linearizable read is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadScope {
    /// Keys, or anything that is computed from them.
    Keys,
    /// Only the revision. A fenced cluster still tells it, because its standby must reach it.
    Revision,
    /// Users and roles, as a client lists them. A standby has a copy.
    Users,
    /// The rules by which this cluster judges its own callers, also behind a fence.
    Rights,
    /// What this cluster has in any role, such as its members.
    Cluster,
}

impl ReadScope {
    pub(super) fn of_range(request: &RangeRequest) -> Self {
        let has_no_keys = request.count_only && request.key == b"\0"[..] && request.range_end.is_empty();
        if has_no_keys { Self::Revision } else { Self::Keys }
    }

    /// A list of quotas has their usage. But a standby copies the limits after it has raised its fence.
    pub(super) const fn of_quotas(caller: &Caller) -> Self {
        if caller.may_be_standby { Self::Cluster } else { Self::Keys }
    }
}

/// Whether this may be a standby that lists the limits.
pub(super) fn may_be_standby(method: Method, headers: &HeaderMap) -> bool {
    method == Method::ListLimits && (headers.contains_key(api::STANDBY) || may_be_unnamed_standby(headers))
}

/// A standby of 0.2.0 does not name itself, and could not be promoted if it were refused. So all callers with its gRPC
/// library count, unless they ask for current quotas.
fn may_be_unnamed_standby(headers: &HeaderMap) -> bool {
    headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"tonic/"))
        && !headers.contains_key(api::CURRENT_QUOTAS)
}

/// The result of a write.
pub(super) enum Written {
    /// This cluster has applied the command.
    Applied(Output),
    /// The source has applied the request. This is the framed response.
    Forwarded(Bytes),
}

impl GrpcServer {
    /// Refuses a call on a learner, unless learners serve it.
    pub(super) fn admit_role(&self, on_learner: bool) -> Result<(), Failure> {
        if !on_learner && self.member.refuses_as_learner() {
            return Err(status::NOT_SUPPORTED_FOR_LEARNER.into());
        }
        Ok(())
    }

    /// Waits until this member has every write in the scope that was acknowledged before.
    pub(crate) async fn read(&self, scope: ReadScope) -> Result<(), Failure> {
        // A promotion that is applied during the barrier may not be committed yet.
        let was_standby = self.member.standby.is_active();
        self.barrier().await.map_err(|failure| self.as_in_etcd(scope, failure))?;
        if matches!(scope, ReadScope::Keys | ReadScope::Users) && self.member.is_superseded() {
            return Err(status::FENCED.into());
        }
        if matches!(scope, ReadScope::Keys | ReadScope::Revision)
            && (was_standby || self.member.standby.is_active())
        {
            // The box keeps the future of each call small.
            Box::pin(self.standby.barrier()).await?;
        }
        Ok(())
    }

    /// Waits until this member has applied every write that its cluster has acknowledged before.
    async fn barrier(&self) -> Result<(), Failure> {
        let _span = spans::below_current("read_index");
        let barrier = propose::read::barrier(&self.node, self.limits.request_timeout).await;
        barrier.map_err(|status| {
            self.member.counters.read_indexes_failed.add(1);
            status.into()
        })
    }

    /// etcd reads users and rights by a proposal, which fails with another status than a read if there is no leader.
    fn as_in_etcd(&self, scope: ReadScope, failure: Failure) -> Failure {
        let is_late_proposal =
            matches!(scope, ReadScope::Users | ReadScope::Rights) && failure == status::TIMEOUT.into();
        let is_leaderless = self.node.leadership().borrow().leader.is_none();
        if is_late_proposal && is_leaderless { status::CONTEXT_DEADLINE_EXCEEDED.into() } else { failure }
    }

    /// Changes keys, their history or leases. `command` is the authorized form of the `call`, `cost` is the space that it
    /// needs, and `ask` checks its permission.
    pub(super) async fn write(
        &self,
        caller: &Caller,
        call: (Method, &Bytes),
        cost: u64,
        command: Command,
        ask: impl Fn(Permit<'_>) -> ::auth::Result<()>,
    ) -> Result<Written, Failure> {
        if self.member.standby.is_active()
            && let Some(response) = Box::pin(source::write(self, caller, call, &command, ask)).await?
        {
            return Ok(Written::Forwarded(response));
        }
        Ok(Written::Applied(propose(self, cost, self.with_author(caller, command)).await?))
    }

    /// Proposes a change of users or quotas. A fence lets such a command pass, but the cluster that takes over may not
    /// get it, so it is not acknowledged.
    pub(super) async fn write_rules(&self, command: Command) -> ApplyResult {
        let generation = self.member.standby.record().generation;
        let check = || match self.member.alarms.fences().is_empty() {
            true if self.member.standby.record().generation == generation => Ok(()),
            true => Err(status::STANDBY_ROLE_CHANGED),
            false => Err(status::FENCED),
        };
        check()?;
        let output = self.member.proposals.propose(command).await?;
        check().map(|()| output)
    }
}

/// Checks that the data fits into the quota.
pub(super) async fn admit(server: &GrpcServer, cost: u64) -> Result<(), Status> {
    if server.member.quota.has_room(cost) {
        return Ok(());
    }
    Box::pin(raise_no_space(server, cost)).await;
    Err(status::NO_SPACE)
}

/// Proposes a request that needs space. Applying it fails if there is none, but the entry itself would use up
/// the rest of a nearly full disk, on any member. So it is refused here.
async fn propose(server: &GrpcServer, cost: u64, command: Command) -> ApplyResult {
    let member = &server.member;
    let ticket = (cost > 0).then(|| member.disk.ticket(cost));
    if let Some(ticket) = &ticket {
        let is_full = || member.alarms.is_raised(AlarmType::Nospace);
        if !ticket.is_admitted() {
            let admitted = tokio::time::timeout(server.limits.request_timeout, ticket.wait(is_full));
            Box::pin(admitted).await.map_err(|_| status::TIMEOUT)?;
        }
        if is_full() {
            // Another member may already have acknowledged the end of the alarm.
            Box::pin(propose::read::barrier(&server.node, server.limits.request_timeout)).await?;
            if is_full() {
                return Err(status::NO_SPACE);
            }
        }
    }
    let answer = server.member.proposals.propose(command).await;
    if answer.as_ref().is_err_and(|refusal| *refusal == status::NO_SPACE) {
        // This is rare. The box keeps the future of each call small.
        Box::pin(raise_no_space(server, cost)).await;
    }
    answer
}

/// Raises the NOSPACE alarm. As in etcd, this happens before the call fails, so a client that gets the error
/// can see the alarm.
async fn raise_no_space(server: &GrpcServer, cost: u64) {
    drop(
        tokio::time::timeout(server.limits.request_timeout, space::raise_no_space(&server.member, cost))
            .await,
    );
}
