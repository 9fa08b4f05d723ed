//! The Cluster service: MemberAdd, MemberRemove, MemberUpdate, MemberPromote, MemberList.
//!
//! The leader changes the membership. Any other member forwards the request, and responds when it has applied
//! the change itself.

use std::sync::Arc;

use api::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteResponse, MemberRemoveResponse, MemberUpdateResponse, ResponseHeader,
};
use api::internal::MembersChanged;
use api::internal::peer_request::Request;
use api::internal::peer_response::Response;
use api::status;
use bytes::Bytes;

use super::caller::Caller;
use super::{GrpcServer, ReadScope, decode, encode};
use crate::cluster::{membership, peer_client};
use crate::grpc::{Failure, Framed};

pub(super) async fn member_list(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    let request: MemberListRequest = decode(raw)?;
    if request.linearizable {
        server.read(ReadScope::Cluster).await?;
    }
    encode::response(
        &server.member,
        &MemberListResponse { header: header(server), members: server.member.members.list() },
    )
}

pub(super) async fn member_add(server: &Arc<GrpcServer>, caller: &Caller, raw: &Bytes) -> Framed {
    let request: MemberAddRequest = decode(raw)?;
    membership::peer_urls(&request.peer_ur_ls)?;
    server.root(caller).await?;
    let (MembersChanged { member, .. }, members) = changed(server, Request::MemberAdd(request)).await?;
    encode::response(&server.member, &MemberAddResponse { header: header(server), member, members })
}

pub(super) async fn member_remove(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    let (_, members) = changed(server, Request::MemberRemove(decode(raw)?)).await?;
    encode::response(&server.member, &MemberRemoveResponse { header: header(server), members })
}

pub(super) async fn member_update(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    let request = Request::MemberUpdate(decode(raw)?);
    // As in etcd, this waits for a leader until the client's deadline.
    server
        .waiting(async {
            let (_, members) = applied(server, server.peer_client.ask_leader(&request).await?).await?;
            encode::response(&server.member, &MemberUpdateResponse { header: header(server), members })
        })
        .await
}

pub(super) async fn member_promote(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    let request = Request::MemberPromote(decode(raw)?);
    let (_, members) = applied(server, server.peer_client.ask_leader_in_time(&request).await?).await?;
    encode::response(&server.member, &MemberPromoteResponse { header: header(server), members })
}

/// Responses of the Cluster service have no revision.
fn header(server: &GrpcServer) -> Option<ResponseHeader> {
    Some(server.member.header(0))
}

/// Asks the leader to add or remove a member. Returns the member list when this member has applied the
/// change. Without a leader, the cluster has no quorum and the call fails.
async fn changed(server: &GrpcServer, request: Request) -> Result<(MembersChanged, Vec<Member>), Failure> {
    let mut leadership = server.node.leadership();
    let led = leadership.wait_for(|leadership| leadership.leader.is_some());
    let led = tokio::time::timeout(server.limits.request_timeout, led).await;
    led.map_err(|_| status::UNHEALTHY)?.map_err(|_| status::STOPPED)?;
    let (answer, own) = (server.peer_client.ask_leader(&request).await?, server.member.member_id.get());
    let is_removed = matches!(request, Request::MemberRemove(removal) if removal.id == own);
    match applied(server, answer).await {
        // A refusal of another member may stop a removed member before it has applied its removal.
        Err(failure) if is_removed && failure == status::STOPPED.into() => {
            let mut members = server.member.members.list();
            members.retain(|member| member.id != own);
            Ok((MembersChanged::default(), members))
        }
        result => result,
    }
}

/// Waits until this member has applied the leader's change. Returns the change and the member list.
async fn applied(server: &GrpcServer, answer: Response) -> Result<(MembersChanged, Vec<Member>), Failure> {
    let Response::MembersChanged(changed) = answer else { return Err(peer_client::mismatched()) };
    let applied =
        tokio::time::timeout(server.limits.request_timeout, server.node.wait_applied(changed.index)).await;
    applied.map_err(|_| status::TIMEOUT)?.map_err(|_| status::STOPPED)?;
    Ok((changed, server.member.members.list()))
}
