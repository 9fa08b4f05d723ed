//! The methods of the Store service that show and change the role of a [standby](crate::standby).

use std::sync::Arc;

use api::etcdrs::v1::standby_status_response::Role;
use api::etcdrs::v1::{
    StandbyChangeResponse, StandbyDetailsRequest, StandbyDetailsResponse, StandbyFenceRequest,
    StandbyFollowRequest, StandbyForgetRequest, StandbyPromoteRequest, StandbyStatusRequest,
    StandbyStatusResponse,
};
use bytes::Bytes;
use state::standby::Phase;

use crate::grpc::{Failure, Framed};
use crate::services::caller::Caller;
use crate::services::{GrpcServer, ReadScope, decode, encode};
use crate::standby::RoleChange;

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
            server.standby.breach().into_iter().collect()
        } else {
            server.standby.known_obstacles(&record)
        },
        tag: record.tag,
    }
}

pub(crate) async fn status(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    let StandbyStatusRequest { check, serializable } = decode(raw)?;
    if !serializable {
        server.read(ReadScope::Cluster).await?;
    }
    let record = server.member.standby.record();
    if check && record.phase() != Phase::Primary {
        let obstacles = server.standby.obstacles(&record, true).await;
        // The reason of a stop during the check matters more.
        if server.member.standby.record().stopped == record.stopped {
            return encode::frame(&StandbyStatusResponse { obstacles, ..known_status(server) });
        }
    }
    encode::frame(&known_status(server))
}

pub(crate) async fn promote(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    let StandbyPromoteRequest { force, ignore_watchers } = decode(raw)?;
    let standby = &server.standby;
    change(server, async {
        if force { standby.force().await } else { standby.promote(!ignore_watchers).await }
    })
    .await
}

pub(crate) async fn fence(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    decode::<StandbyFenceRequest>(raw)?;
    change(server, server.standby.fence()).await
}

pub(crate) async fn follow(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    let StandbyFollowRequest { source } = decode(raw)?;
    change(server, server.standby.follow_source(&source)).await
}

pub(crate) async fn forget(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    decode::<StandbyForgetRequest>(raw)?;
    change(server, server.standby.forget()).await
}

pub(crate) async fn details(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    decode::<StandbyDetailsRequest>(raw)?;
    let member = &server.member;
    let mut response = StandbyDetailsResponse {
        header: Some(member.header_now()),
        warnings: server.standby.warnings(),
        ..StandbyDetailsResponse::default()
    };
    if !member.host.acts_as_etcd() {
        response.life = member.life.for_standby(&member.members);
    }
    encode::frame(&response)
}

async fn change(
    server: &GrpcServer,
    change: impl Future<Output = Result<RoleChange, Failure>> + Send,
) -> Framed {
    let change = Box::pin(change);
    let changed = async {
        let RoleChange { is_new, revision } = change.await?;
        let header = Some(server.member.header_now());
        encode::frame(&StandbyChangeResponse { header, changed: is_new, revision })
    };
    server.waiting(changed).await
}
