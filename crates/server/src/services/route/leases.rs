//! Calls about the time of leases, which only the leader of the primary cluster knows.

use std::iter;

use api::etcdserverpb::{LeaseKeepAliveRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use api::internal::LeasesKeepAlive;
use api::internal::peer_request::Request;
use api::internal::peer_response::Response;
use api::{LeaseId, status};

use super::ReadScope;
use crate::cluster::peer_client;
use crate::grpc::Failure;
use crate::maintenance::leases;
use crate::services::GrpcServer;

/// The leases of the source, or of this member if the cluster is not a standby.
pub(crate) async fn list(server: &GrpcServer) -> Result<Vec<LeaseId>, Failure> {
    if server.member.standby.is_active()
        && let Some(found) =
            Box::pin(server.standby.ask(|client| async move { client.leases().await })).await?
    {
        return Ok(found.leases.iter().map(|lease| LeaseId::new(lease.id)).collect());
    }
    Ok(server.member.lessor.leases())
}

/// The remaining time of a lease.
pub(crate) async fn time_to_live(
    server: &GrpcServer,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Failure> {
    let id = LeaseId::new(request.id);
    let keys = request.keys;
    let own = |response| LeaseTimeToLiveResponse { header: Some(server.member.header_now()), ..response };
    if server.member.standby.is_active()
        && let Some(response) =
            Box::pin(server.standby.ask(|client| async move { client.lease_time_to_live(id, keys).await }))
                .await?
    {
        return Ok(own(response));
    }
    match leases::time_to_live(&server.member, &server.node, &request).await {
        Err(failure) if failure == status::NOT_PRIMARY_LESSOR.into() => {}
        known => return known,
    }
    let asked = server.peer_client.ask_leader_in_time(&Request::LeaseTimeToLive(request)).await?;
    let Response::LeaseTimeToLive(response) = asked else { return Err(peer_client::mismatched()) };
    if keys {
        // The leader may have applied more than this member: new keys on the lease, and revoked permissions.
        server.read(ReadScope::Cluster).await?;
    }
    Ok(own(response))
}

/// Renews leases, with the result of [`renew_together`].
pub(crate) async fn renew(server: &GrpcServer, ids: &[i64]) -> Result<Vec<Option<i64>>, Failure> {
    if server.member.standby.is_active() {
        let ids: &Vec<_> = &ids.iter().copied().map(LeaseId::new).collect();
        let renewed =
            Box::pin(server.standby.ask(|client| async move { client.lease_keep_alive_each(ids).await }));
        if let Some(responses) = renewed.await? {
            return Ok(responses.iter().map(|response| Some(response.ttl)).collect());
        }
    }
    renew_together(ids, |ids| renew_many(server, ids), |id| renew_alone(server, id)).await
}

/// Renews leases with as few requests as possible. Returns their new times to live, beginning with the first
/// lease; `None` if a lease must be renewed on its own.
async fn renew_together<M, A>(
    leases: &[i64],
    many: impl Fn(Vec<i64>) -> M,
    alone: impl Fn(i64) -> A,
) -> Result<Vec<Option<i64>>, Failure>
where
    M: Future<Output = Option<Vec<i64>>>,
    A: Future<Output = Result<i64, Failure>>,
{
    let known = |ttls: Vec<i64>| ttls.into_iter().map(|ttl| (ttl >= 0).then_some(ttl));
    if let Some(ttls) = many(leases.to_vec()).await {
        return Ok(known(ttls).collect());
    }
    let first = alone(leases[0]).await?;
    // The leader may just have changed, so request the others together again.
    let others = many(leases[1..].to_vec()).await.unwrap_or_default();
    Ok(iter::once(Some(first)).chain(known(others)).collect())
}

/// Asks the leader to renew several leases. Returns `None` if the leader does not respond, or was replaced.
async fn renew_many(server: &GrpcServer, ids: Vec<i64>) -> Option<Vec<i64>> {
    let count = ids.len();
    if count < 2 {
        return None;
    }
    let leader = server.node.leadership().borrow().leader?;
    match server.peer_client.ask_as_leader(leader, Request::LeasesKeepAlive(LeasesKeepAlive { ids })).await {
        Ok(Response::LeasesKeptAlive(renewed)) if renewed.ttls.len() == count => Some(renewed.ttls),
        _ => None,
    }
}

/// Renews one lease, on this member or the leader. If the lease is being revoked, this waits for the result.
pub(super) async fn renew_alone(server: &GrpcServer, id: i64) -> Result<i64, Failure> {
    match leases::renew(&server.member, &server.node, id, server.limits.request_timeout).await {
        Err(failure) if failure == status::NOT_PRIMARY_LESSOR.into() => {}
        renewed => return renewed.map(|renewed| renewed.ttl),
    }
    match server
        .peer_client
        .ask_leader_in_time(&Request::LeaseKeepAlive(LeaseKeepAliveRequest { id }))
        .await?
    {
        Response::LeaseKeepAlive(response) => Ok(response.ttl),
        _ => Err(peer_client::mismatched()),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use futures_util::FutureExt as _;

    use super::*;

    /// After a leader change, the leases of a stream were renewed one after the other, and many expired.
    #[test]
    fn after_a_leader_change_leases_are_renewed_together_again() {
        let leases: Vec<i64> = (0..1000).collect();
        let asked = RefCell::new(Vec::new());
        let many = async |ids: Vec<i64>| {
            asked.borrow_mut().push(ids.len());
            // The leader has just changed. Later, lease 7 is being revoked.
            (asked.borrow().len() > 1).then(|| ids.iter().map(|id| if *id == 7 { -1 } else { 60 }).collect())
        };
        let alone = async |id| {
            asked.borrow_mut().push(1);
            Ok(id + 5)
        };
        let renewed = renew_together(&leases, many, alone).now_or_never().unwrap().unwrap();
        assert_eq!(*asked.borrow(), [1000, 1, 999]);
        assert_eq!((renewed.len(), renewed[0], renewed[7], renewed[8]), (1000, Some(5), None, Some(60)));
    }
}
