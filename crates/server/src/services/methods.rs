//! How the member serves each [`Method`]: required permission, availability on learners, and handler.

use std::sync::Arc;

use api::Method;
use api::internal::auth_change::Change;
use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::caller::{Caller, Needs};
use super::store::{activity, builds, member_survey, prefix_quotas, space, standby, top, usage};
use super::{
    GrpcResponse, GrpcServer, auth, cluster, decode, election, health, kv, lease, lock, maintenance,
    range_stream, reflection, snapshot, watch,
};
use crate::grpc::{Failure, Framed, Frames, Messages};

/// A method with its handler.
pub(super) struct ServedMethod {
    pub(super) method: Method,
    pub(super) needs: Needs,
    pub(super) audited: Audited,
    /// Whether a learner serves it.
    pub(super) on_learner: bool,
    /// Whether the handler of a unary method reserves memory for a large response.
    reserves: bool,
    pub(super) handler: Handler,
}

/// What the audit log records of a method, besides its refusals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audited {
    /// The keys that it changes or reads.
    Keys,
    /// Each call with its result.
    Call,
    /// Nothing else: renewals, probes and monitoring.
    Refusal,
}

/// The function that serves a method.
#[derive(Clone, Copy)]
pub(super) enum Handler {
    /// One request, one response.
    Unary(for<'a> fn(&'a Arc<GrpcServer>, &'a Caller, Bytes) -> BoxFuture<'a, Framed>),
    /// A unary method that may send its key-value pairs without encoding the whole response, if the last argument allows it.
    Pairs(for<'a> fn(&'a Arc<GrpcServer>, &'a Caller, Bytes, bool) -> BoxFuture<'a, Answered>),
    /// A stream of requests and responses.
    Stream(for<'a> fn(&'a Arc<GrpcServer>, &'a Caller, &'a mut Messages<'_>) -> BoxFuture<'a, Opened>),
}

type Answered = Result<GrpcResponse, Failure>;

/// The response stream of a call, or the reason why it failed.
pub(super) type Opened = Result<Box<dyn Frames>, Failure>;

/// Returns the method with this path.
pub(super) fn find(path: &str) -> Option<&'static ServedMethod> {
    let method = Method::from_path(path)?;
    METHODS.iter().find(|served| served.method == method)
}

/// Whether a large response of this method holds a share. Any other response must be passed to the connection
/// whole, so that the limit of the connection counts it.
pub(crate) fn reserves_memory(path: &str) -> bool {
    find(path).is_some_and(|method| method.reserves)
}

impl ServedMethod {
    /// A method that learners refuse.
    const fn new(method: Method, needs: Needs, audited: Audited, handler: Handler) -> Self {
        Self { method, needs, audited, on_learner: false, reserves: false, handler }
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

/// A unary method: its name, what the caller needs, what is audited, and its handler.
macro_rules! unary {
    ($method:ident, $needs:ident, $audited:ident, $handler:path) => {
        ServedMethod::new(
            Method::$method,
            Needs::$needs,
            Audited::$audited,
            Handler::Unary(|server, caller, raw| {
                Box::pin(async move { $handler(server, caller, &raw).await })
            }),
        )
    };
}

/// A unary method that could be refused because users or roles were changed in the meantime. It is then
/// [repeated](GrpcServer::retry_on_stale_auth).
macro_rules! retried {
    ($method:ident, $needs:ident, $audited:ident, $handler:path) => {
        ServedMethod::new(
            Method::$method,
            Needs::$needs,
            Audited::$audited,
            Handler::Unary(|server, caller, raw| {
                Box::pin(server.retry_on_stale_auth(caller, raw, move |raw| $handler(server, caller, raw)))
            }),
        )
    };
}

/// A [repeated](GrpcServer::retry_on_stale_auth) method whose response may have many key-value pairs.
macro_rules! pairs {
    ($method:ident, $handler:path) => {
        ServedMethod::new(
            Method::$method,
            Needs::Request,
            Audited::Keys,
            Handler::Pairs(|server, caller, raw, in_parts| {
                let answer = move |raw| $handler(server, caller, raw, in_parts);
                Box::pin(server.retry_on_stale_auth(caller, raw, answer))
            }),
        )
        .reserving()
    };
}

/// A method that changes users or roles.
macro_rules! change {
    ($method:ident, $change:path) => {
        ServedMethod::new(
            Method::$method,
            Needs::Request,
            Audited::Call,
            Handler::Unary(|server, caller, raw| {
                Box::pin(async move { auth::change(server, caller, $change(decode(&raw)?)).await })
            }),
        )
    };
}

/// A streaming method.
macro_rules! stream {
    ($method:ident, $needs:ident, $audited:ident, $handler:path) => {
        ServedMethod::new(
            Method::$method,
            Needs::$needs,
            Audited::$audited,
            Handler::Stream(|server, caller, messages| {
                Box::pin(async move { $handler(server, caller, messages).await })
            }),
        )
    };
}

static METHODS: &[ServedMethod] = &[
    // The most frequent methods come first.
    // On a learner, the handler refuses linearizable ranges.
    pairs!(Range, kv::answer_range).on_learner(),
    retried!(Put, Request, Keys, kv::put).reserving(),
    retried!(Txn, Request, Keys, kv::txn).reserving(),
    pairs!(DeleteRange, kv::answer_delete),
    unary!(Compact, Root, Call, kv::compact),
    stream!(RangeStream, Request, Keys, range_stream::open),
    stream!(Watch, Request, Keys, watch::open),
    stream!(LeaseKeepAlive, Request, Refusal, lease::keep_alive),
    retried!(LeaseGrant, Request, Call, lease::grant),
    retried!(LeaseRevoke, User, Call, lease::revoke),
    unary!(LeaseTimeToLive, User, Refusal, lease::time_to_live).reserving(),
    retried!(LeaseLeases, User, Refusal, lease::leases).reserving(),
    unary!(MemberList, User, Refusal, cluster::member_list),
    // It requires the role root, but the handler checks the URLs first.
    unary!(MemberAdd, Request, Call, cluster::member_add),
    unary!(MemberRemove, Root, Call, cluster::member_remove),
    unary!(MemberUpdate, Root, Call, cluster::member_update),
    unary!(MemberPromote, Root, Call, cluster::member_promote),
    unary!(Status, User, Refusal, maintenance::status).on_learner(),
    // A user may read alarms; the handler requires the role root for changes.
    unary!(Alarm, User, Call, maintenance::alarm),
    unary!(Defragment, Root, Call, maintenance::defragment).on_learner(),
    unary!(Hash, Root, Call, maintenance::hash),
    unary!(HashKv, Root, Call, maintenance::hash_kv),
    unary!(MoveLeader, Root, Call, maintenance::move_leader),
    unary!(Downgrade, Root, Call, maintenance::downgrade),
    stream!(Snapshot, Root, Call, snapshot::open).on_learner(),
    // A client with a password logs in at each member that it defragments.
    unary!(Authenticate, Nothing, Call, auth::authenticate).on_learner(),
    // The handlers of the other Auth methods check the permissions after a barrier, because this member may
    // lag behind.
    change!(AuthEnable, Change::Enable),
    change!(AuthDisable, Change::Disable),
    unary!(AuthStatus, Request, Refusal, auth::auth_status),
    unary!(UserAdd, Request, Call, auth::user_add),
    unary!(UserGet, Request, Call, auth::user_get),
    unary!(UserList, Request, Call, auth::user_list),
    change!(UserDelete, Change::UserDelete),
    unary!(UserChangePassword, Request, Call, auth::user_change_password),
    change!(UserGrantRole, Change::UserGrantRole),
    change!(UserRevokeRole, Change::UserRevokeRole),
    change!(RoleAdd, Change::RoleAdd),
    unary!(RoleGet, Request, Call, auth::role_get),
    unary!(RoleList, Request, Call, auth::role_list),
    change!(RoleDelete, Change::RoleDelete),
    change!(RoleGrantPermission, Change::RoleGrantPermission),
    change!(RoleRevokePermission, Change::RoleRevokePermission),
    // Elections and locks use the member's own KV, Lease and Watch services, which check the caller's
    // permissions.
    unary!(Campaign, Request, Keys, election::campaign),
    unary!(Proclaim, Request, Keys, election::proclaim),
    unary!(Leader, Request, Keys, election::leader),
    unary!(Resign, Request, Keys, election::resign),
    stream!(Observe, Request, Keys, election::observe),
    unary!(Lock, Request, Keys, lock::lock),
    unary!(Unlock, Request, Keys, lock::unlock),
    // On a learner, the handler refuses linearizable requests.
    retried!(Usage, Request, Keys, usage::usage).on_learner(),
    unary!(Top, Root, Refusal, top::top).on_learner(),
    unary!(Activity, User, Refusal, activity::activity).on_learner(),
    retried!(SetQuota, Root, Call, prefix_quotas::set),
    retried!(RemoveQuota, Root, Call, prefix_quotas::remove),
    retried!(ListQuotas, User, Refusal, prefix_quotas::list),
    retried!(Space, Request, Keys, space::space).on_learner(),
    unary!(Load, Root, Refusal, top::load).on_learner(),
    retried!(SetLimits, Root, Call, prefix_quotas::set_limits),
    retried!(ListLimits, User, Refusal, prefix_quotas::list_limits),
    unary!(Builds, User, Refusal, builds::builds).on_learner(),
    unary!(StandbyStatus, User, Refusal, standby::status),
    unary!(StandbyPromote, Root, Call, standby::promote),
    unary!(StandbyFence, Root, Call, standby::fence),
    unary!(StandbyFollow, Root, Call, standby::follow),
    unary!(HealthCheck, Nothing, Refusal, health::check),
    unary!(HealthList, Nothing, Refusal, health::list),
    stream!(HealthWatch, Nothing, Refusal, health::watch),
    stream!(Reflection, Nothing, Refusal, reflection::open),
    stream!(ReflectionAlpha, Nothing, Refusal, reflection::open),
    unary!(StandbyForget, Root, Call, standby::forget),
    unary!(StandbyDetails, User, Refusal, standby::details),
    unary!(ClusterLoad, Root, Refusal, top::cluster_load).on_learner(),
    unary!(CheckCluster, User, Refusal, member_survey::check_cluster).on_learner(),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message as _;
    use prost_reflect::{Kind, MessageDescriptor};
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
        described.insert(Method::ReflectionAlpha.path().to_owned());
        let listed: BTreeSet<String> = METHODS.iter().map(|served| served.method.path().to_owned()).collect();
        assert_eq!(listed, described);
        assert_eq!([METHODS.len(), Method::ALL.len()], [listed.len(); 2]);
    }

    #[test]
    fn methods_that_read_or_change_everything_require_root() {
        let needs = |method: Method| find(method.path()).unwrap().needs;
        assert_eq!(needs(Method::Snapshot), Needs::Root);
        assert_eq!(needs(Method::Compact), Needs::Root);
        assert_eq!(needs(Method::Status), Needs::User);
        assert_eq!(needs(Method::Authenticate), Needs::Nothing);
        assert_eq!(needs(Method::HealthCheck), Needs::Nothing);
    }

    /// A namespace would pass a method on untranslated whose row does not say that it has keys.
    #[test]
    fn the_rows_agree_with_the_messages() {
        fn has_bytes(message: &MessageDescriptor) -> bool {
            message.fields().any(|field| match field.kind() {
                Kind::Message(inner) => has_bytes(&inner),
                kind => kind == Kind::Bytes,
            })
        }
        let other_bytes = [
            Method::Snapshot,
            Method::RoleGet,
            Method::RoleGrantPermission,
            Method::RoleRevokePermission,
            Method::Reflection,
            Method::StandbyDetails,
        ];
        for service in api::json::POOL.services() {
            for described in service.methods() {
                let method =
                    Method::from_path(&format!("/{}/{}", service.full_name(), described.name())).unwrap();
                let has_bytes = has_bytes(&described.input()) || has_bytes(&described.output());
                assert_eq!(method.has_keys(), has_bytes && !other_bytes.contains(&method), "{method:?}");
                assert!(method.is_long_lived() || !described.is_server_streaming(), "{method:?}");
            }
        }
    }
}
