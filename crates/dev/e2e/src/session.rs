//! Clients of a member with an authentication token.

use api::etcdrs::v1::store_client::StoreClient;
use api::etcdserverpb as pb;
use api::etcdserverpb::auth_client::AuthClient;
use api::etcdserverpb::cluster_client::ClusterClient;
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::lease_client::LeaseClient;
use api::etcdserverpb::maintenance_client::MaintenanceClient;
use api::etcdserverpb::watch_client::WatchClient;
use api::v3electionpb::election_client::ElectionClient;
use api::v3lockpb::lock_client::LockClient;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::Member;

/// The clients of a member that send the same token, or none.
#[derive(Debug, Clone)]
pub struct Session {
    channel: Channel,
    token: Token,
}

/// Adds the token to each request.
#[derive(Debug, Clone, Default)]
pub struct Token(Option<MetadataValue<Ascii>>);

impl tonic::service::Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

/// A connection that sends the token.
pub type Shown = InterceptedService<Channel, Token>;

macro_rules! clients {
    ($($(#[$doc:meta])* $name:ident: $client:ident;)*) => {$(
        $(#[$doc])*
        pub fn $name(&self) -> $client<Shown> {
            $client::with_interceptor(self.channel.clone(), self.token.clone())
        }
    )*};
}

impl Session {
    /// Sends no token.
    pub fn anonymous(member: &Member) -> Self {
        Self { channel: member.channel(), token: Token::default() }
    }

    /// Sends this token, which need not be valid.
    ///
    /// # Panics
    /// If the token is not printable.
    pub fn with_token(member: &Member, token: &str) -> Self {
        Self::anonymous(member).showing(token)
    }

    /// Sends another token over the same connection.
    ///
    /// # Panics
    /// If the token is not printable.
    #[must_use]
    pub fn showing(&self, token: &str) -> Self {
        let token = token.parse().expect("a token is printable");
        Self { channel: self.channel.clone(), token: Token(Some(token)) }
    }

    /// Sends the same token over another connection.
    pub(crate) fn over(&self, channel: Channel) -> Self {
        Self { channel, token: self.token.clone() }
    }

    /// Logs in, and sends the resulting token.
    ///
    /// # Panics
    /// If the login fails.
    pub async fn login(member: &Member, name: &str, password: &str) -> Self {
        Self::with_token(member, &member.authenticate(name, password).await.expect("authenticate"))
    }

    clients! {
        /// A client of `etcdserverpb.KV`.
        kv: KvClient;
        /// A client of `etcdserverpb.Watch`.
        watch: WatchClient;
        /// A client of `etcdserverpb.Lease`.
        lease: LeaseClient;
        /// A client of `etcdserverpb.Cluster`.
        cluster: ClusterClient;
        /// A client of `etcdserverpb.Maintenance`.
        maintenance: MaintenanceClient;
        /// A client of `etcdserverpb.Auth`.
        auth: AuthClient;
        /// A client of `v3electionpb.Election`.
        election: ElectionClient;
        /// A client of `v3lockpb.Lock`.
        locks: LockClient;
        /// A client of `etcdrs.v1.Store`.
        store: StoreClient;
    }
}

impl Member {
    /// Logs in and returns the token.
    ///
    /// # Errors
    /// The status that the server returns.
    pub async fn authenticate(&self, name: &str, password: &str) -> Result<String, Status> {
        let request = pb::AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        Ok(Session::anonymous(self).auth().authenticate(request).await?.into_inner().token)
    }
}

/// Administrative requests, which panic if they fail.
impl Session {
    /// Adds a user with a password.
    pub async fn add_user(&self, name: &str, password: &str) {
        let name = name.to_owned();
        let password = password.to_owned();
        let request = pb::AuthUserAddRequest { name, password, ..Default::default() };
        self.auth().user_add(request).await.expect("user add");
    }

    /// Adds a role.
    pub async fn add_role(&self, name: &str) {
        self.auth().role_add(pb::AuthRoleAddRequest { name: name.to_owned() }).await.expect("role add");
    }

    /// Deletes a role.
    pub async fn delete_role(&self, role: &str) {
        let request = pb::AuthRoleDeleteRequest { role: role.to_owned() };
        self.auth().role_delete(request).await.expect("role delete");
    }

    /// Grants a role to a user.
    pub async fn grant_role(&self, user: &str, role: &str) {
        let request = pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
        self.auth().user_grant_role(request).await.expect("user grant role");
    }

    /// Grants a permission to a role.
    pub async fn permit(&self, role: &str, permission: api::authpb::Permission) {
        let request = pb::AuthRoleGrantPermissionRequest { name: role.to_owned(), perm: Some(permission) };
        self.auth().role_grant_permission(request).await.expect("role grant permission");
    }

    /// Adds the user root with this password, and enables authentication.
    pub async fn enable(&self, root_password: &str) {
        self.add_user("root", root_password).await;
        // A real etcd requires that the role exists.
        self.add_role("root").await;
        self.grant_role("root", "root").await;
        self.auth().auth_enable(pb::AuthEnableRequest {}).await.expect("auth enable");
    }
}
