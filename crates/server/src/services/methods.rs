//! The table of all gRPC methods: path, required permission, availability on learners, and handler.

use std::sync::Arc;

use api::internal::auth_change::Change;
use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::caller::Caller;
use super::{
    GrpcServer, activity, auth, builds, cluster, decode, election, health, kv, lease, lock, maintenance,
    prefix_quotas, range_stream, reflection, snapshot, space, standby, top, usage, watch,
};
use crate::grpc::{Failure, Framed, Frames, Messages};

/// A gRPC method.
pub(super) struct Method {
    pub(super) path: &'static str,
    pub(super) needs: Needs,
    /// Whether a learner serves it.
    pub(super) on_learner: bool,
    /// Whether the handler of a unary method reserves memory for a large response.
    reserves: bool,
    pub(super) handler: Handler,
}

/// What a caller needs while authentication is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Needs {
    Nothing,
    /// The handler checks the permissions for the keys or names in the request.
    Request,
    /// Any valid user.
    User,
    /// The role root.
    Root,
}

/// The function that serves a method.
#[derive(Clone, Copy)]
pub(super) enum Handler {
    /// One request, one response.
    Unary(for<'a> fn(&'a Arc<GrpcServer>, &'a Caller, Bytes) -> BoxFuture<'a, Framed>),
    /// The unary method Range, which sends a large response while it reads it.
    Range,
    /// A stream of requests and responses.
    Stream(for<'a> fn(&'a Arc<GrpcServer>, &'a Caller, &'a mut Messages<'_>) -> BoxFuture<'a, Opened>),
}

/// The response stream of a call, or the reason why it failed.
pub(super) type Opened = Result<Box<dyn Frames>, Failure>;

/// Returns the method with this path.
pub(super) fn find(path: &str) -> Option<&'static Method> {
    METHODS.iter().find(|method| method.path == path)
}

/// Whether a large response of this method holds a share. Any other response must be passed to the connection
/// whole, so that the limit of the connection counts it.
pub(crate) fn reserves_memory(path: &str) -> bool {
    find(path).is_some_and(|method| method.reserves)
}

/// Returns the service name of each method.
pub(super) fn services() -> impl Iterator<Item = &'static str> {
    METHODS.iter().filter_map(|method| method.path.trim_start_matches('/').split('/').next())
}

impl Method {
    /// A method that learners refuse.
    const fn new(path: &'static str, needs: Needs, handler: Handler) -> Self {
        Self { path, needs, on_learner: false, reserves: false, handler }
    }

    /// The same method, served by learners, too.
    const fn on_learner(self) -> Self {
        Self { on_learner: true, ..self }
    }

    /// The same method, whose handler reserves memory for its response.
    const fn reserving(self) -> Self {
        Self { reserves: true, ..self }
    }
}

/// A unary method: its path, what the caller needs, and its handler.
macro_rules! unary {
    ($path:literal, $needs:ident, $handler:path) => {
        Method::new(
            $path,
            Needs::$needs,
            Handler::Unary(|server, caller, raw| {
                Box::pin(async move { $handler(server, caller, &raw).await })
            }),
        )
    };
}

/// A unary method that could be refused because users or roles were changed in the meantime. It is then
/// [repeated](GrpcServer::retry_on_stale_auth).
macro_rules! retried {
    ($path:literal, $needs:ident, $handler:path) => {
        Method::new(
            $path,
            Needs::$needs,
            Handler::Unary(|server, caller, raw| {
                Box::pin(server.retry_on_stale_auth(caller, raw, move |raw| $handler(server, caller, raw)))
            }),
        )
    };
}

/// A method that changes users or roles.
macro_rules! change {
    ($path:literal, $change:path) => {
        Method::new(
            $path,
            Needs::Request,
            Handler::Unary(|server, caller, raw| {
                Box::pin(async move { auth::change(server, caller, $change(decode(&raw)?)).await })
            }),
        )
    };
}

/// A streaming method.
macro_rules! stream {
    ($path:expr, $needs:ident, $handler:path) => {
        Method::new(
            $path,
            Needs::$needs,
            Handler::Stream(|server, caller, messages| {
                Box::pin(async move { $handler(server, caller, messages).await })
            }),
        )
    };
}

static METHODS: &[Method] = &[
    // The most frequent methods come first.
    // On a learner, the handler refuses linearizable ranges.
    Method::new(kv::RANGE, Needs::Request, Handler::Range).on_learner().reserving(),
    retried!("/etcdserverpb.KV/Put", Request, kv::put).reserving(),
    retried!("/etcdserverpb.KV/Txn", Request, kv::txn).reserving(),
    retried!("/etcdserverpb.KV/DeleteRange", Request, kv::delete_range).reserving(),
    unary!("/etcdserverpb.KV/Compact", Root, kv::compact),
    stream!("/etcdserverpb.KV/RangeStream", Request, range_stream::open),
    stream!("/etcdserverpb.Watch/Watch", Request, watch::open),
    stream!("/etcdserverpb.Lease/LeaseKeepAlive", Request, lease::keep_alive),
    retried!("/etcdserverpb.Lease/LeaseGrant", Request, lease::grant),
    retried!("/etcdserverpb.Lease/LeaseRevoke", User, lease::revoke),
    unary!("/etcdserverpb.Lease/LeaseTimeToLive", User, lease::time_to_live).reserving(),
    retried!("/etcdserverpb.Lease/LeaseLeases", User, lease::leases).reserving(),
    unary!("/etcdserverpb.Cluster/MemberList", User, cluster::member_list),
    // It requires the role root, but the handler checks the URLs first.
    unary!("/etcdserverpb.Cluster/MemberAdd", Request, cluster::member_add),
    unary!("/etcdserverpb.Cluster/MemberRemove", Root, cluster::member_remove),
    unary!("/etcdserverpb.Cluster/MemberUpdate", Root, cluster::member_update),
    unary!("/etcdserverpb.Cluster/MemberPromote", Root, cluster::member_promote),
    unary!("/etcdserverpb.Maintenance/Status", User, maintenance::status).on_learner(),
    // A user may read alarms; the handler requires the role root for changes.
    unary!("/etcdserverpb.Maintenance/Alarm", User, maintenance::alarm),
    unary!("/etcdserverpb.Maintenance/Defragment", Root, maintenance::defragment),
    unary!("/etcdserverpb.Maintenance/Hash", Root, maintenance::hash),
    unary!("/etcdserverpb.Maintenance/HashKV", Root, maintenance::hash_kv),
    unary!("/etcdserverpb.Maintenance/MoveLeader", Root, maintenance::move_leader),
    unary!("/etcdserverpb.Maintenance/Downgrade", Root, maintenance::downgrade),
    stream!("/etcdserverpb.Maintenance/Snapshot", Root, snapshot::open).on_learner(),
    unary!("/etcdserverpb.Auth/Authenticate", Nothing, auth::authenticate),
    // The handlers of the other Auth methods check the permissions after a barrier, because this member may
    // lag behind.
    change!("/etcdserverpb.Auth/AuthEnable", Change::Enable),
    change!("/etcdserverpb.Auth/AuthDisable", Change::Disable),
    unary!("/etcdserverpb.Auth/AuthStatus", Request, auth::auth_status),
    unary!("/etcdserverpb.Auth/UserAdd", Request, auth::user_add),
    unary!("/etcdserverpb.Auth/UserGet", Request, auth::user_get),
    unary!("/etcdserverpb.Auth/UserList", Request, auth::user_list),
    change!("/etcdserverpb.Auth/UserDelete", Change::UserDelete),
    unary!("/etcdserverpb.Auth/UserChangePassword", Request, auth::user_change_password),
    change!("/etcdserverpb.Auth/UserGrantRole", Change::UserGrantRole),
    change!("/etcdserverpb.Auth/UserRevokeRole", Change::UserRevokeRole),
    change!("/etcdserverpb.Auth/RoleAdd", Change::RoleAdd),
    unary!("/etcdserverpb.Auth/RoleGet", Request, auth::role_get),
    unary!("/etcdserverpb.Auth/RoleList", Request, auth::role_list),
    change!("/etcdserverpb.Auth/RoleDelete", Change::RoleDelete),
    change!("/etcdserverpb.Auth/RoleGrantPermission", Change::RoleGrantPermission),
    change!("/etcdserverpb.Auth/RoleRevokePermission", Change::RoleRevokePermission),
    // Elections and locks use the member's own KV, Lease and Watch services, which check the caller's
    // permissions.
    unary!("/v3electionpb.Election/Campaign", Request, election::campaign),
    unary!("/v3electionpb.Election/Proclaim", Request, election::proclaim),
    unary!("/v3electionpb.Election/Leader", Request, election::leader),
    unary!("/v3electionpb.Election/Resign", Request, election::resign),
    stream!("/v3electionpb.Election/Observe", Request, election::observe),
    unary!("/v3lockpb.Lock/Lock", Request, lock::lock),
    unary!("/v3lockpb.Lock/Unlock", Request, lock::unlock),
    // On a learner, the handler refuses linearizable requests.
    retried!("/etcdrs.v1.Store/Usage", Request, usage::usage).on_learner(),
    unary!("/etcdrs.v1.Store/Top", Root, top::top).on_learner(),
    unary!("/etcdrs.v1.Store/Activity", User, activity::activity).on_learner(),
    retried!("/etcdrs.v1.Store/SetQuota", Root, prefix_quotas::set),
    retried!("/etcdrs.v1.Store/RemoveQuota", Root, prefix_quotas::remove),
    retried!("/etcdrs.v1.Store/ListQuotas", User, prefix_quotas::list),
    retried!("/etcdrs.v1.Store/Space", Request, space::space).on_learner(),
    unary!("/etcdrs.v1.Store/Load", Root, top::load).on_learner(),
    retried!("/etcdrs.v1.Store/SetLimits", Root, prefix_quotas::set_limits),
    retried!("/etcdrs.v1.Store/ListLimits", User, prefix_quotas::list_limits),
    unary!("/etcdrs.v1.Store/Builds", User, builds::builds).on_learner(),
    unary!("/etcdrs.v1.Store/StandbyStatus", User, standby::status),
    unary!("/etcdrs.v1.Store/StandbyPromote", Root, standby::promote),
    unary!("/etcdrs.v1.Store/StandbyFence", Root, standby::fence),
    unary!("/etcdrs.v1.Store/StandbyFollow", Root, standby::follow),
    unary!("/grpc.health.v1.Health/Check", Nothing, health::check),
    unary!("/grpc.health.v1.Health/List", Nothing, health::list),
    stream!(health::WATCH, Nothing, health::watch),
    stream!(reflection::PATH, Nothing, reflection::open),
    stream!(reflection::PATH_ALPHA, Nothing, reflection::open),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message as _;
    use prost_types::FileDescriptorSet;

    use super::*;

    /// A method of the API without an entry would be refused as unknown.
    #[test]
    fn the_table_contains_every_method_of_the_api_once() {
        let set = FileDescriptorSet::decode(api::DESCRIPTORS).unwrap();
        let mut described: BTreeSet<String> =
            set.file
                .iter()
                .flat_map(|file| file.service.iter().map(move |service| (file, service)))
                .flat_map(|(file, service)| {
                    service.method.iter().map(move |method| {
                        format!("/{}.{}/{}", file.package(), service.name(), method.name())
                    })
                })
                .collect();
        // The older reflection protocol has the same messages, but no descriptor.
        described.insert(reflection::PATH_ALPHA.to_owned());
        let listed: BTreeSet<String> = METHODS.iter().map(|method| method.path.to_owned()).collect();
        assert_eq!(listed, described);
        assert_eq!(listed.len(), METHODS.len());
    }

    #[test]
    fn methods_that_read_or_change_everything_require_root() {
        let needs = |path| find(path).unwrap().needs;
        assert_eq!(needs("/etcdserverpb.Maintenance/Snapshot"), Needs::Root);
        assert_eq!(needs("/etcdserverpb.KV/Compact"), Needs::Root);
        assert_eq!(needs("/etcdserverpb.Maintenance/Status"), Needs::User);
        assert_eq!(needs("/etcdserverpb.Auth/Authenticate"), Needs::Nothing);
        assert_eq!(needs("/grpc.health.v1.Health/Check"), Needs::Nothing);
    }
}
