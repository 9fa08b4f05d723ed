//! The Cluster service: MemberAdd, MemberRemove, MemberUpdate, MemberPromote, MemberList.
//!
//! The leader changes the membership. Any other member forwards the request, and responds when it has applied
//! the change itself.

use std::sync::Arc;

use api::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteResponse, MemberRemoveResponse, MemberUpdateResponse, ResponseHeader,
};
use api::internal::peer_request::Request;
use api::internal::peer_response::Response;
use api::status;
use bytes::Bytes;
use config::url::Url;
use futures_util::FutureExt as _;

use super::caller::Caller;
use super::{GrpcServer, ReadScope, decode, encode};
use crate::cluster::{membership, peer_client};
use crate::grpc::{Failure, Framed};
use crate::propose::read;

pub(super) async fn member_list(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    let request: MemberListRequest = decode(raw)?;
    if request.linearizable {
        server.read(ReadScope::Cluster).await?;
    }
    encode::frame(&MemberListResponse { header: header(server), members: server.member.members.list() })
}

pub(super) async fn member_add(server: &Arc<GrpcServer>, caller: &Caller, raw: &Bytes) -> Framed {
    let request: MemberAddRequest = decode(raw)?;
    membership::peer_urls(&request.peer_ur_ls)?;
    server.root(caller).await?;
    let Changed { added: member, members } = add_or_remove(server, Request::MemberAdd(request)).await?;
    encode::frame(&MemberAddResponse { header: header(server), member, members })
}

pub(super) async fn member_remove(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    let members = add_or_remove(server, Request::MemberRemove(decode(raw)?)).await?.members;
    encode::frame(&MemberRemoveResponse { header: header(server), members })
}

pub(super) async fn member_update(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    let request = Request::MemberUpdate(decode(raw)?);
    // As in etcd, this waits for a leader until the client's deadline.
    server
        .waiting(async {
            let members = change(server, &request, server.peer_client.ask_leader(&request)).await?.members;
            encode::frame(&MemberUpdateResponse { header: header(server), members })
        })
        .await
}

pub(super) async fn member_promote(server: &Arc<GrpcServer>, _: &Caller, raw: &Bytes) -> Framed {
    let request = Request::MemberPromote(decode(raw)?);
    let members = change(server, &request, server.peer_client.ask_leader_in_time(&request)).await?.members;
    encode::frame(&MemberPromoteResponse { header: header(server), members })
}

/// Responses of the Cluster service have no revision.
fn header(server: &GrpcServer) -> Option<ResponseHeader> {
    Some(server.member.header(0))
}

/// Asks the leader to add or remove a member. Without a leader, the cluster has no quorum and the call fails.
async fn add_or_remove(server: &GrpcServer, request: Request) -> Result<Changed, Failure> {
    let mut leadership = server.node.leadership();
    let led = leadership.wait_for(|leadership| leadership.leader.is_some());
    let led = tokio::time::timeout(server.limits.request_timeout, led).await;
    led.map_err(|_| status::UNHEALTHY)?.map_err(|_| status::STOPPED)?;
    change(server, &request, server.peer_client.ask_leader(&request)).await
}

/// The result of a change.
struct Changed {
    added: Option<Member>,
    members: Vec<Member>,
}

/// Runs `ask`, which sends `request` to the leader, and waits until this member has applied the change.
///
/// The change may be committed although the leader's response is lost, or a member has stopped. The committed
/// membership then decides. The request is never sent again.
async fn change(
    server: &GrpcServer,
    request: &Request,
    ask: impl Future<Output = Result<Response, Failure>>,
) -> Result<Changed, Failure> {
    let timeout = server.limits.request_timeout;
    let held_before = effect(server, request).is_some();
    let applied = async {
        let Response::MembersChanged(changed) = ask.await? else { return Err(peer_client::mismatched()) };
        let applied = tokio::time::timeout(timeout, server.node.wait_applied(changed.index)).await;
        applied.map_err(|_| status::TIMEOUT)?.map_err(|_| status::STOPPED)?;
        Ok(Changed { added: changed.member, members: server.member.members.list() })
    };
    let unknown =
        [status::TIMEOUT_DUE_TO_CONNECTION_LOST, status::TIMEOUT_DUE_TO_LEADER_FAIL, status::STOPPED];
    match applied.await {
        Err(failure) if !held_before && unknown.map(Failure::from).contains(&failure) => {
            if effect(server, request).is_none() {
                // On a removed member, this ends with the refusal that tells it so.
                read::barrier(&server.node, timeout).await.ok();
            }
            effect(server, request).ok_or(failure)
        }
        result => result,
    }
}

/// The result of `request`, if the membership that this member knows to be committed fulfils it.
fn effect(server: &GrpcServer, request: &Request) -> Option<Changed> {
    let mut added = None;
    let mut members = server.member.members.list();
    let holds = match request {
        Request::MemberAdd(new) => {
            let urls = membership::peer_urls(&new.peer_ur_ls).ok()?;
            let is_new = |member: &&Member| {
                member.is_learner == new.is_learner
                    && member.peer_ur_ls.iter().eq(urls.iter().map(Url::as_str))
            };
            added = members.iter().find(is_new).cloned();
            added.is_some()
        }
        Request::MemberRemove(old) => {
            members.retain(|member| member.id != old.id);
            // A refusal of another member may stop a removed member before it has applied its removal.
            let failure = server.node.failed().now_or_never();
            server.member.members.is_removed(old.id)
                || matches!(failure, Some(raftlog::Error::Removed { member }) if member == old.id)
        }
        Request::MemberUpdate(new) => {
            members.iter().any(|member| member.id == new.id && member.peer_ur_ls == new.peer_ur_ls)
        }
        Request::MemberPromote(new) => members.iter().any(|member| member.id == new.id && !member.is_learner),
        _ => false,
    };
    holds.then_some(Changed { added, members })
}
