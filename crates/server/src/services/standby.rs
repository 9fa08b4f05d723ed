//! The places where the services meet a [standby](crate::standby), and its methods of the Store service.
//!
//! On a cluster that is no standby, each function for a request of a client only reads a flag.

use std::sync::Arc;

use ::state::standby::Phase;
use ::state::{Command, Permit};
use api::etcdrs::v1::standby_status_response::Role;
use api::etcdrs::v1::{
    StandbyChangeResponse, StandbyFenceRequest, StandbyFollowRequest, StandbyPromoteRequest,
    StandbyStatusRequest, StandbyStatusResponse,
};
use api::etcdserverpb::{
    AlarmType, CompactionRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, PutResponse, RangeRequest,
};
use api::internal::standby_command::Step;
use api::{LeaseId, status};
use bytes::Bytes;
use prost::Message as _;

use super::caller::Caller;
use super::{GrpcServer, decode, encode};
use crate::grpc::{Failure, Framed, PREFIX_BYTES, frame};
use crate::standby::{Forwarded, RoleChange};

impl GrpcServer {
    /// The barrier for a linearizable read of keys. On a standby it also waits for the writes of the source.
    pub(crate) async fn key_barrier(&self) -> Result<(), Failure> {
        self.barrier_of_keys(false).await
    }

    /// Like [`key_barrier`](Self::key_barrier). A fenced cluster still tells its revision, which its standby must reach.
    pub(super) async fn range_barrier(&self, request: &RangeRequest) -> Result<(), Failure> {
        self.barrier_of_keys(request.count_only && request.key == b"\0"[..] && request.range_end.is_empty())
            .await
    }

    async fn barrier_of_keys(&self, passes_fence: bool) -> Result<(), Failure> {
        // A promotion that is applied during the barrier may not be committed yet.
        let was_standby = self.member.standby.is_active();
        self.barrier().await?;
        if self.member.is_superseded() && !passes_fence {
            return Err(status::FENCED.into());
        }
        if was_standby || self.member.standby.is_active() {
            // The box keeps the future of each call small.
            Box::pin(self.standby.barrier()).await?;
        }
        Ok(())
    }

    /// Proposes a change of users or quotas. A fence lets such a command pass, but the cluster that takes over may not
    /// get it, so it is not acknowledged.
    pub(super) async fn propose_unfenced(&self, command: Command) -> ::state::ApplyResult {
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

/// Passes a write to the source, and returns the framed response. `None` means that the caller must propose `command`.
pub(super) async fn forward(
    server: &GrpcServer,
    caller: &Caller,
    (path, raw): (&'static str, &Bytes),
    command: &Command,
    ask: impl Fn(Permit<'_>) -> ::auth::Result<()>,
) -> Result<Option<Bytes>, Failure> {
    if !server.member.standby.is_active() {
        return Ok(None);
    }
    Box::pin(write(server, caller, (path, raw), command, ask))
        .await?
        .map(|forwarded| response(server, &forwarded))
        .transpose()
}

async fn write(
    server: &GrpcServer,
    caller: &Caller,
    (path, raw): (&'static str, &Bytes),
    command: &Command,
    ask: impl Fn(Permit<'_>) -> ::auth::Result<()>,
) -> Result<Option<Forwarded>, Failure> {
    server.member.proposals.admit(command)?;
    if !server.member.alarms.list(AlarmType::None).is_empty() {
        server.member.alarms.admit_entry(&command.entry())?;
    }
    // The source applies the write as root, so this replaces the check at apply. It needs the current keys of leases.
    let authorize = || async {
        if server.authorize(caller, |permit| permit.root()).await.is_ok() {
            return Ok(());
        }
        server.standby.barrier().await?;
        server.authorize(caller, &ask).await
    };
    server.standby.write(path, raw.clone(), authorize).await
}

/// The source's response with the header of this member.
fn response(server: &GrpcServer, Forwarded { revision, fields }: &Forwarded) -> Framed {
    let only_header = PutResponse { header: Some(server.member.header(*revision)), prev_kv: None };
    let header = encode::response(&server.member, &only_header)?.slice(PREFIX_BYTES..);
    Ok(frame::framed(header.len() + fields.len(), |out| out.extend([header, fields.clone()])))
}

/// Like [`forward`], for a compaction. The response is sent when this member has compacted, too.
pub(super) async fn compact(
    server: &GrpcServer,
    caller: &Caller,
    command: &Command,
    request: &CompactionRequest,
) -> Result<Option<Bytes>, Failure> {
    // The source must not compact revisions that the standby lacks.
    server.key_barrier().await?;
    if request.revision > server.member.reader.revision() {
        return Err(status::FUTURE_REV.into());
    }
    let raw = request.encode_to_vec().into();
    let call = ("/etcdserverpb.KV/Compact", &raw);
    let Some(response) = forward(server, caller, call, command, |_| Ok(())).await? else {
        return Ok(None);
    };
    server.member.proposals.propose(Command::standby(0, Step::Compact(request.revision))).await?;
    if request.physical {
        server.member.compactions.idle().await;
    }
    Ok(Some(response))
}

/// Like [`forward`], for a grant. `renew` renews a lease on this cluster.
///
/// The change stream may miss that the id of an ended lease was granted again. So if the client has chosen the id, the
/// response waits until the standby has that TTL.
pub(super) async fn grant<F: Future<Output = Result<i64, Failure>>>(
    server: &GrpcServer,
    caller: &Caller,
    command: &Command,
    raw: &Bytes,
    renew: impl FnOnce(i64) -> F,
) -> Result<Option<Bytes>, Failure> {
    let call = ("/etcdserverpb.Lease/LeaseGrant", raw);
    let Some(forwarded) = write(server, caller, call, command, |permit| permit.user()).await? else {
        return Ok(None);
    };
    if decode::<LeaseGrantRequest>(raw)?.id != 0 {
        let LeaseGrantResponse { id, ttl, .. } = decode(&forwarded.fields)?;
        loop {
            let record = tokio::time::timeout(server.limits.request_timeout, server.standby.settled()).await;
            let record = record.map_err(|_| status::TIMEOUT)?;
            if record.phase() == Phase::Primary {
                if renew(id).await? < ttl {
                    return Err(status::STANDBY_ROLE_CHANGED.into());
                }
                break;
            }
            let step = Step::Grant(LeaseGrantRequest { id, ttl });
            match server.member.proposals.propose(Command::standby(record.generation, step)).await {
                Err(status::STANDBY_ROLE_CHANGED) => {}
                result => break result.map(drop)?,
            }
        }
    }
    response(server, &forwarded).map(Some)
}

/// Renews leases at the source, and returns their TTLs. `None` means that the cluster is no standby.
pub(super) async fn renew(server: &GrpcServer, ids: &[i64]) -> Result<Option<Vec<i64>>, Failure> {
    if !server.member.standby.is_active() {
        return Ok(None);
    }
    let ids: &Vec<_> = &ids.iter().copied().map(LeaseId::new).collect();
    let renewed =
        Box::pin(server.standby.ask(|client| async move { client.lease_keep_alive_each(ids).await })).await?;
    Ok(renewed.map(|responses| responses.iter().map(|response| response.ttl).collect()))
}

/// Asks the source for the remaining time of a lease. `None` means that the cluster is no standby.
pub(super) async fn time_to_live(
    server: &GrpcServer,
    request: &LeaseTimeToLiveRequest,
) -> Result<Option<LeaseTimeToLiveResponse>, Failure> {
    if !server.member.standby.is_active() {
        return Ok(None);
    }
    let (id, keys) = (LeaseId::new(request.id), request.keys);
    let found =
        Box::pin(server.standby.ask(|client| async move { client.lease_time_to_live(id, keys).await }))
            .await?;
    Ok(found.map(|found| LeaseTimeToLiveResponse { header: Some(server.member.header_now()), ..found }))
}

/// The leases of the source, or of this member if the cluster is no standby.
pub(super) async fn leases(server: &GrpcServer) -> Result<Vec<LeaseId>, Failure> {
    if server.member.standby.is_active()
        && let Some(found) =
            Box::pin(server.standby.ask(|client| async move { client.leases().await })).await?
    {
        return Ok(found.leases.iter().map(|lease| LeaseId::new(lease.id)).collect());
    }
    Ok(server.member.lessor.leases())
}

/// What this member knows of the role without a call.
pub(crate) fn known_status(server: &GrpcServer) -> StandbyStatusResponse {
    let record = server.member.standby.record();
    let role = match record.phase() {
        Phase::Primary if server.member.alarms.fences().is_empty() => Role::Primary,
        Phase::Primary => Role::Fenced,
        _ if !record.stopped.is_empty() => Role::Stopped,
        Phase::Following => Role::Following,
        Phase::Promoting => Role::Promoting,
    };
    let (source_revision, lag) = server.standby.lag();
    let comparison = record.comparison.unwrap_or_default();
    StandbyStatusResponse {
        header: Some(server.member.header_now()),
        role: role.into(),
        source: record.source.clone().unwrap_or_default().urls,
        source_revision,
        lag_seconds: lag.as_secs_f64(),
        compared_time: comparison.time,
        compared_revision: comparison.revision,
        obstacles: if record.phase() == Phase::Primary {
            Vec::new()
        } else {
            server.standby.known_obstacles(&record)
        },
        tag: record.tag,
    }
}

pub(super) async fn status(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    let StandbyStatusRequest { check, serializable } = decode(raw)?;
    if !serializable {
        server.barrier().await?;
    }
    let record = server.member.standby.record();
    if check && record.phase() != Phase::Primary {
        let obstacles = server.standby.obstacles(&record, true).await;
        return encode::response(
            &server.member,
            &StandbyStatusResponse { obstacles, ..known_status(server) },
        );
    }
    encode::response(&server.member, &known_status(server))
}

pub(super) async fn promote(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    let StandbyPromoteRequest { force, ignore_watchers } = decode(raw)?;
    let standby = &server.standby;
    change(server, async {
        if force { standby.force().await } else { standby.promote(!ignore_watchers).await }
    })
    .await
}

pub(super) async fn fence(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    decode::<StandbyFenceRequest>(raw)?;
    change(server, server.standby.fence(&server.peer_client)).await
}

pub(super) async fn follow(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    let StandbyFollowRequest { source } = decode(raw)?;
    change(server, server.standby.follow_source(&server.peer_client, &source)).await
}

async fn change(
    server: &GrpcServer,
    change: impl Future<Output = Result<RoleChange, Failure>> + Send,
) -> Framed {
    let change = Box::pin(change);
    let changed = async {
        let RoleChange { is_new, revision } = change.await?;
        let header = Some(server.member.header_now());
        encode::response(&server.member, &StandbyChangeResponse { header, changed: is_new, revision })
    };
    server.waiting(changed).await
}
