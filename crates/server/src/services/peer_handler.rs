//! Handles requests from other members: membership changes, lease renewals, hashes and status.

use std::sync::{Arc, OnceLock, Weak};

use api::internal::peer_request::Request;
use api::internal::peer_response::Response;
use api::internal::{LeasesKeptAlive, MemberStatus, PeerRequest, PeerResponse};
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use prost::Message as _;
use state::{FEATURES, MemberRole};

use super::store::member_facts;
use super::store::top::{self, LoadScope};
use super::{GrpcServer, decode};
use crate::cluster::membership::Membership;
use crate::cluster::peer_client::hash_kv;
use crate::cluster::{divergence, versions};
use crate::grpc::Failure;
use crate::maintenance::leases;
use crate::member::MemberState;

const NOT_RUNNING: &str = "the member is starting or stopping";

/// Handles requests from other members between [`connect`](Self::connect) and [`stop`](Self::stop).
#[derive(Debug, Default)]
pub(crate) struct PeerHandler {
    /// The state for the responses; `None` after [`stop`](Self::stop). The lock is held only to copy or
    /// change it. The raft node owns this handler, so the state must be released for the node to be dropped.
    source: RwLock<Option<HandlerSource>>,
    /// The state for the checks of each call, which go on after [`stop`](Self::stop) until the log has ended.
    life_of: Weak<MemberState>,
    /// The source of reports.
    pub(crate) server: OnceLock<Weak<GrpcServer>>,
}

#[derive(Clone, Debug)]
struct HandlerSource {
    member: Arc<MemberState>,
    membership: Option<Arc<Membership>>,
}

impl PeerHandler {
    /// Creates a handler that already knows the removed members. It refuses requests until it is connected.
    pub(crate) fn new(member: Arc<MemberState>) -> Arc<Self> {
        let life_of = Arc::downgrade(&member);
        Arc::new(Self {
            source: RwLock::new(Some(HandlerSource { member, membership: None })),
            life_of,
            server: OnceLock::new(),
        })
    }

    /// Begins to handle requests.
    pub(crate) fn connect(&self, membership: Arc<Membership>) {
        if let Some(source) = &mut *self.source.write() {
            source.membership = Some(membership);
        }
    }

    /// Stops handling requests, and releases the state.
    pub(crate) fn stop(&self) {
        self.source.write().take();
    }

    fn source(&self) -> Option<HandlerSource> {
        self.source.read().clone()
    }
}

impl raftlog::RequestHandler for PeerHandler {
    fn answer(&self, _from: u64, request: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let source = self.source();
        let server = self.server.get().cloned().unwrap_or_default();
        async move {
            let Some(HandlerSource { member, membership: Some(membership) }) = source else {
                return Err(NOT_RUNNING.to_owned());
            };
            let PeerRequest { request, facts, load } =
                PeerRequest::decode(request).map_err(|error| error.to_string())?;
            let request = request.ok_or("unknown request: this member may be older")?;
            let answer = answer(&member, &membership, request).await;
            let answer = answer.unwrap_or_else(|failure| Response::Refusal(failure.into()));
            let mut response = PeerResponse::default();
            if matches!(answer, Response::MemberStatus(_)) {
                let disk = member.disk.last();
                response.missing_bytes = disk.decision.missing;
                response.snapshot_missing_bytes = disk.facts.snapshot_missing;
            }
            response.response = Some(answer);
            if (facts || load.is_some())
                && let Some(server) = server.upgrade()
            {
                Box::pin(add_reports(&server, facts, load, &mut response)).await;
            }
            Ok(response.encode_to_vec().into())
        }
        .boxed()
    }

    fn is_removed(&self, id: u64) -> bool {
        let source = self.source.read();
        // A member that joins replays old removals. Its leader may have returned since, with --force-new-cluster.
        source.as_ref().is_some_and(|HandlerSource { member, .. }| {
            member.members.is_removed(id) && *member.signals.role().borrow() != MemberRole::Unknown
        })
    }

    fn incarnation(&self, stored: Option<u64>, new: u64) -> Result<u64, String> {
        let HandlerSource { member, .. } = self.source().ok_or(NOT_RUNNING)?;
        member.life.match_log(stored, new, member.applied.index()).map_err(|error| error.to_string())
    }

    fn introduction(&self) -> Bytes {
        self.life_of.upgrade().map_or_else(Bytes::new, |member| member.life.introduction(&member.members))
    }

    fn admit(&self, from: u64, introduction: &[u8]) -> Result<(), String> {
        let member = self.life_of.upgrade().ok_or(NOT_RUNNING)?;
        member.life.admit(&member.members, from, introduction).map_err(|error| error.to_string())
    }

    fn leader_priority(&self) -> u32 {
        self.life_of.upgrade().map_or(0, |member| member.leader_priority)
    }

    fn beacon(&self) -> Bytes {
        self.source().map_or_else(Bytes::new, |source| source.member.applied.beacon().encode())
    }

    fn heard(&self, _from: u64, beacon: Bytes) {
        if let Some(source) = self.source() {
            divergence::check_heartbeat(&source.member, beacon);
        }
    }
}

async fn answer(
    member: &Arc<MemberState>,
    membership: &Membership,
    request: Request,
) -> Result<Response, Failure> {
    match request {
        Request::MemberAdd(request) => membership.add(request).await.map(Response::MembersChanged),
        Request::MemberRemove(request) => membership.remove(request.id).await.map(Response::MembersChanged),
        Request::MemberUpdate(request) => membership.update(request).await.map(Response::MembersChanged),
        Request::MemberPromote(request) => membership.promote(request.id).await.map(Response::MembersChanged),
        Request::LeaseKeepAlive(request) => {
            leases::renew(member, membership.node(), request.id, membership.timeout())
                .await
                .map(Response::LeaseKeepAlive)
        }
        Request::LeasesKeepAlive(request) => {
            let ttls = leases::renew_many(member, membership.node(), &request.ids).await?;
            let ttls = ttls.into_iter().map(|ttl| ttl.unwrap_or(-1)).collect();
            Ok(Response::LeasesKeptAlive(LeasesKeptAlive { ttls }))
        }
        Request::LeaseTimeToLive(request) => {
            leases::time_to_live(member, membership.node(), &request).await.map(Response::LeaseTimeToLive)
        }
        Request::HashKv(request) => hash_kv(member, &request).await.map(Response::HashKv),
        Request::MemberStatus(_) => Ok(Response::MemberStatus(member_status(member))),
        Request::Diverged(diverged) => Ok(Response::Fenced(divergence::told(member, diverged).await)),
    }
}

async fn add_reports(server: &GrpcServer, facts: bool, load: Option<Bytes>, response: &mut PeerResponse) {
    if facts {
        response.facts = member_facts::collect(server).await.encode().into();
    }
    if let Some(Ok(request)) = load.as_ref().map(decode) {
        let measured = top::measure(server, request, LoadScope::Local).await;
        response.load = measured.ok().map(|load| load.encode_to_vec().into());
    }
}

/// What this member tells others about itself.
fn member_status(member: &MemberState) -> MemberStatus {
    MemberStatus {
        version: versions::own(),
        hashes: member.applied.hashes().records(),
        disk_scarce: member.disk.is_scarce(),
        features: FEATURES,
        etcd_rs_version: env!("CARGO_PKG_VERSION").to_owned(),
        git_sha: config::flags::commit().to_owned(),
        leader_priority: member.leader_priority,
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::Member;
    use api::internal::{MemberRemove, MembersFound};
    use raftlog::RequestHandler as _;
    use state::Command;

    use super::*;
    use crate::apply::testing;

    #[test]
    fn a_member_that_joins_does_not_stop_its_leader_by_an_old_removal() {
        let refuses_the_leader = |id| {
            let mut joined = testing::Member::new(id, &Arc::default());
            let members = (1..=3).map(|id| Member { id, ..Member::default() }).collect();
            joined.apply(1, Command::members_found(&MembersFound { members }).entry());
            joined.apply(1, Command::member_remove(&MemberRemove { id: 1 }).entry());
            PeerHandler::new(joined.state).is_removed(1)
        };
        assert!(refuses_the_leader(2));
        assert!(!refuses_the_leader(4), "the next entries may be those of --force-new-cluster");
    }
}
