//! The table of all methods that clients may call. The server, its JSON gateway and the gRPC proxy read it.

const READ: u8 = 0;
const WRITE: u8 = 1;
const KEYS: u8 = 2;
const LONG: u8 = 4;

/// Defines [`Method`]. A row has the name, the gRPC path, the JSON paths and the properties.
macro_rules! methods {
    ($($name:ident: $path:literal, $json:expr, $properties:expr;)+) => {
        /// A gRPC method.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Method {
            $(#[doc = concat!("`", $path, "`")] $name,)+
        }

        impl Method {
            /// All methods.
            pub const ALL: &[Self] = &[$(Self::$name),+];

            /// The method with this gRPC path.
            #[must_use]
            pub fn from_path(path: &str) -> Option<Self> {
                match path {
                    $($path => Some(Self::$name),)+
                    _ => None,
                }
            }

            /// The gRPC path, such as `/etcdserverpb.KV/Put`.
            #[must_use]
            pub const fn path(self) -> &'static str {
                match self {
                    $(Self::$name => $path,)+
                }
            }

            /// The paths at the JSON gateway. A relative path is below `/v3/`.
            #[must_use]
            pub const fn json_paths(self) -> &'static [&'static str] {
                match self {
                    $(Self::$name => &$json,)+
                }
            }

            const fn properties(self) -> u8 {
                match self {
                    $(Self::$name => $properties,)+
                }
            }
        }
    };
}

// New rows go to the end, so that the variants keep their numbers.
methods! {
    Range: "/etcdserverpb.KV/Range", ["kv/range"], READ | KEYS;
    Put: "/etcdserverpb.KV/Put", ["kv/put"], WRITE | KEYS;
    Txn: "/etcdserverpb.KV/Txn", ["kv/txn"], WRITE | KEYS;
    DeleteRange: "/etcdserverpb.KV/DeleteRange", ["kv/deleterange"], WRITE | KEYS;
    Compact: "/etcdserverpb.KV/Compact", ["kv/compaction"], WRITE;
    RangeStream: "/etcdserverpb.KV/RangeStream", [], READ | KEYS | LONG;
    Watch: "/etcdserverpb.Watch/Watch", ["watch"], READ | KEYS | LONG;
    LeaseKeepAlive: "/etcdserverpb.Lease/LeaseKeepAlive", ["lease/keepalive"], WRITE | LONG;
    LeaseGrant: "/etcdserverpb.Lease/LeaseGrant", ["lease/grant"], WRITE;
    LeaseRevoke: "/etcdserverpb.Lease/LeaseRevoke", ["lease/revoke", "kv/lease/revoke"], WRITE;
    LeaseTimeToLive: "/etcdserverpb.Lease/LeaseTimeToLive", ["lease/timetolive", "kv/lease/timetolive"], READ | KEYS;
    LeaseLeases: "/etcdserverpb.Lease/LeaseLeases", ["lease/leases", "kv/lease/leases"], READ;
    MemberList: "/etcdserverpb.Cluster/MemberList", ["cluster/member/list"], READ;
    MemberAdd: "/etcdserverpb.Cluster/MemberAdd", ["cluster/member/add"], WRITE;
    MemberRemove: "/etcdserverpb.Cluster/MemberRemove", ["cluster/member/remove"], WRITE;
    MemberUpdate: "/etcdserverpb.Cluster/MemberUpdate", ["cluster/member/update"], WRITE;
    MemberPromote: "/etcdserverpb.Cluster/MemberPromote", ["cluster/member/promote"], WRITE;
    Status: "/etcdserverpb.Maintenance/Status", ["maintenance/status"], READ;
    Alarm: "/etcdserverpb.Maintenance/Alarm", ["maintenance/alarm"], WRITE;
    Defragment: "/etcdserverpb.Maintenance/Defragment", ["maintenance/defragment"], WRITE;
    Hash: "/etcdserverpb.Maintenance/Hash", ["maintenance/hash"], READ;
    HashKv: "/etcdserverpb.Maintenance/HashKV", ["maintenance/hashkv"], READ;
    MoveLeader: "/etcdserverpb.Maintenance/MoveLeader", ["maintenance/transfer-leadership"], WRITE;
    Downgrade: "/etcdserverpb.Maintenance/Downgrade", ["maintenance/downgrade"], WRITE;
    Snapshot: "/etcdserverpb.Maintenance/Snapshot", ["maintenance/snapshot"], READ | LONG;
    Authenticate: "/etcdserverpb.Auth/Authenticate", ["auth/authenticate"], WRITE;
    AuthEnable: "/etcdserverpb.Auth/AuthEnable", ["auth/enable"], WRITE;
    AuthDisable: "/etcdserverpb.Auth/AuthDisable", ["auth/disable"], WRITE;
    AuthStatus: "/etcdserverpb.Auth/AuthStatus", ["auth/status"], READ;
    UserAdd: "/etcdserverpb.Auth/UserAdd", ["auth/user/add"], WRITE;
    UserGet: "/etcdserverpb.Auth/UserGet", ["auth/user/get"], READ;
    UserList: "/etcdserverpb.Auth/UserList", ["auth/user/list"], READ;
    UserDelete: "/etcdserverpb.Auth/UserDelete", ["auth/user/delete"], WRITE;
    UserChangePassword: "/etcdserverpb.Auth/UserChangePassword", ["auth/user/changepw"], WRITE;
    UserGrantRole: "/etcdserverpb.Auth/UserGrantRole", ["auth/user/grant"], WRITE;
    UserRevokeRole: "/etcdserverpb.Auth/UserRevokeRole", ["auth/user/revoke"], WRITE;
    RoleAdd: "/etcdserverpb.Auth/RoleAdd", ["auth/role/add"], WRITE;
    RoleGet: "/etcdserverpb.Auth/RoleGet", ["auth/role/get"], READ;
    RoleList: "/etcdserverpb.Auth/RoleList", ["auth/role/list"], READ;
    RoleDelete: "/etcdserverpb.Auth/RoleDelete", ["auth/role/delete"], WRITE;
    RoleGrantPermission: "/etcdserverpb.Auth/RoleGrantPermission", ["auth/role/grant"], WRITE;
    RoleRevokePermission: "/etcdserverpb.Auth/RoleRevokePermission", ["auth/role/revoke"], WRITE;
    Campaign: "/v3electionpb.Election/Campaign", ["election/campaign"], WRITE | KEYS | LONG;
    Proclaim: "/v3electionpb.Election/Proclaim", ["election/proclaim"], WRITE | KEYS;
    Leader: "/v3electionpb.Election/Leader", ["election/leader"], READ | KEYS;
    Resign: "/v3electionpb.Election/Resign", ["election/resign"], WRITE | KEYS;
    Observe: "/v3electionpb.Election/Observe", ["election/observe"], READ | KEYS | LONG;
    Lock: "/v3lockpb.Lock/Lock", ["lock/lock"], WRITE | KEYS | LONG;
    Unlock: "/v3lockpb.Lock/Unlock", ["lock/unlock"], WRITE | KEYS;
    Usage: "/etcdrs.v1.Store/Usage", ["/etcdrs/v1/usage"], READ | KEYS;
    Top: "/etcdrs.v1.Store/Top", ["/etcdrs/v1/top"], READ | KEYS;
    Activity: "/etcdrs.v1.Store/Activity", ["/etcdrs/v1/activity"], READ;
    SetQuota: "/etcdrs.v1.Store/SetQuota", ["/etcdrs/v1/quota/set"], WRITE | KEYS;
    RemoveQuota: "/etcdrs.v1.Store/RemoveQuota", ["/etcdrs/v1/quota/remove"], WRITE | KEYS;
    ListQuotas: "/etcdrs.v1.Store/ListQuotas", ["/etcdrs/v1/quota/list"], READ | KEYS;
    Space: "/etcdrs.v1.Store/Space", ["/etcdrs/v1/space"], READ | KEYS;
    Load: "/etcdrs.v1.Store/Load", ["/etcdrs/v1/load"], READ | KEYS;
    SetLimits: "/etcdrs.v1.Store/SetLimits", ["/etcdrs/v1/limits/set"], WRITE | KEYS;
    ListLimits: "/etcdrs.v1.Store/ListLimits", ["/etcdrs/v1/limits/list"], READ | KEYS;
    Builds: "/etcdrs.v1.Store/Builds", ["/etcdrs/v1/builds"], READ;
    StandbyStatus: "/etcdrs.v1.Store/StandbyStatus", ["/etcdrs/v1/standby/status"], READ;
    StandbyPromote: "/etcdrs.v1.Store/StandbyPromote", ["/etcdrs/v1/standby/promote"], WRITE;
    StandbyFence: "/etcdrs.v1.Store/StandbyFence", ["/etcdrs/v1/standby/fence"], WRITE;
    StandbyFollow: "/etcdrs.v1.Store/StandbyFollow", ["/etcdrs/v1/standby/follow"], WRITE;
    HealthCheck: "/grpc.health.v1.Health/Check", [], READ;
    HealthList: "/grpc.health.v1.Health/List", [], READ;
    HealthWatch: "/grpc.health.v1.Health/Watch", [], READ | LONG;
    Reflection: "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", [], READ | LONG;
    ReflectionAlpha: "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", [], READ | LONG;
    StandbyForget: "/etcdrs.v1.Store/StandbyForget", ["/etcdrs/v1/standby/forget"], WRITE;
    StandbyDetails: "/etcdrs.v1.Store/StandbyDetails", ["/etcdrs/v1/standby/details"], READ;
    ClusterLoad: "/etcdrs.v1.Store/ClusterLoad", ["/etcdrs/v1/cluster/load"], READ | KEYS;
    CheckCluster: "/etcdrs.v1.Store/CheckCluster", ["/etcdrs/v1/cluster/check"], READ;
}

impl Method {
    /// The full name of the service, and the name of the method in it.
    #[must_use]
    pub fn names(self) -> (&'static str, &'static str) {
        self.path()[1..].split_once('/').unwrap_or_default()
    }

    /// Whether a call may change something.
    #[must_use]
    pub const fn is_write(self) -> bool {
        self.properties() & WRITE != 0
    }

    /// Whether requests or responses have keys that a namespace must translate. As in etcd, permissions do not count.
    #[must_use]
    pub const fn has_keys(self) -> bool {
        self.properties() & KEYS != 0
    }

    /// Whether a call may last as long as the client wants.
    #[must_use]
    pub const fn is_long_lived(self) -> bool {
        self.properties() & LONG != 0
    }
}
