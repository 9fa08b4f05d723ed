//! Users, roles and authentication.
//!
//! Changes are not retried when the connection breaks, because they may have taken effect. The caller must
//! check this.

use api::authpb::{Permission, UserAddOptions};
use api::etcdserverpb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse, AuthRoleAddRequest,
    AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse, AuthRoleGetRequest,
    AuthRoleGetResponse, AuthRoleGrantPermissionRequest, AuthRoleGrantPermissionResponse,
    AuthRoleListRequest, AuthRoleListResponse, AuthRoleRevokePermissionRequest,
    AuthRoleRevokePermissionResponse, AuthStatusRequest, AuthStatusResponse, AuthUserAddRequest,
    AuthUserAddResponse, AuthUserChangePasswordRequest, AuthUserChangePasswordResponse,
    AuthUserDeleteRequest, AuthUserDeleteResponse, AuthUserGetRequest, AuthUserGetResponse,
    AuthUserGrantRoleRequest, AuthUserGrantRoleResponse, AuthUserListRequest, AuthUserListResponse,
    AuthUserRevokeRoleRequest, AuthUserRevokeRoleResponse,
};
use bytes::Bytes;

use crate::retry::{Repeat, unary};
use crate::{Client, Result};

impl Client {
    /// Enables authentication. There must be a user `root` with the role `root`.
    ///
    /// # Errors
    /// Any of [`Error`](crate::Error), as for all methods below.
    pub async fn auth_enable(&self) -> Result<AuthEnableResponse> {
        unary!(self, Repeat::Unsafe, auth.auth_enable(AuthEnableRequest {})).await
    }

    /// Disables authentication. Users and roles are kept.
    pub async fn auth_disable(&self) -> Result<AuthDisableResponse> {
        unary!(self, Repeat::Unsafe, auth.auth_disable(AuthDisableRequest {})).await
    }

    /// Whether authentication is enabled.
    pub async fn auth_status(&self) -> Result<AuthStatusResponse> {
        unary!(self, Repeat::Harmless, auth.auth_status(AuthStatusRequest {})).await
    }

    /// Adds a user.
    pub async fn user_add(
        &self,
        name: impl Into<String>,
        password: impl Into<String>,
    ) -> Result<AuthUserAddResponse> {
        self.add_user(name.into(), password.into(), false).await
    }

    /// Adds a user without a password, which can only authenticate with a client certificate.
    pub async fn user_add_without_password(&self, name: impl Into<String>) -> Result<AuthUserAddResponse> {
        self.add_user(name.into(), String::new(), true).await
    }

    async fn add_user(
        &self,
        name: String,
        password: String,
        no_password: bool,
    ) -> Result<AuthUserAddResponse> {
        let options = Some(UserAddOptions { no_password });
        let request = AuthUserAddRequest { name, password, options, ..Default::default() };
        unary!(self, Repeat::Unsafe, auth.user_add(request)).await
    }

    /// Deletes a user.
    pub async fn user_delete(&self, name: impl Into<String>) -> Result<AuthUserDeleteResponse> {
        unary!(self, Repeat::Unsafe, auth.user_delete(AuthUserDeleteRequest { name: name.into() })).await
    }

    /// The roles of a user.
    pub async fn user(&self, name: impl Into<String>) -> Result<AuthUserGetResponse> {
        unary!(self, Repeat::Harmless, auth.user_get(AuthUserGetRequest { name: name.into() })).await
    }

    /// All users.
    pub async fn users(&self) -> Result<AuthUserListResponse> {
        unary!(self, Repeat::Harmless, auth.user_list(AuthUserListRequest {})).await
    }

    /// Changes the password of a user.
    pub async fn user_change_password(
        &self,
        name: impl Into<String>,
        password: impl Into<String>,
    ) -> Result<AuthUserChangePasswordResponse> {
        let request = AuthUserChangePasswordRequest {
            name: name.into(),
            password: password.into(),
            ..Default::default()
        };
        unary!(self, Repeat::Unsafe, auth.user_change_password(request)).await
    }

    /// Grants a role to a user.
    pub async fn user_grant_role(
        &self,
        user: impl Into<String>,
        role: impl Into<String>,
    ) -> Result<AuthUserGrantRoleResponse> {
        let request = AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
        unary!(self, Repeat::Unsafe, auth.user_grant_role(request)).await
    }

    /// Revokes a role from a user.
    pub async fn user_revoke_role(
        &self,
        user: impl Into<String>,
        role: impl Into<String>,
    ) -> Result<AuthUserRevokeRoleResponse> {
        let request = AuthUserRevokeRoleRequest { name: user.into(), role: role.into() };
        unary!(self, Repeat::Unsafe, auth.user_revoke_role(request)).await
    }

    /// Adds a role without permissions.
    pub async fn role_add(&self, name: impl Into<String>) -> Result<AuthRoleAddResponse> {
        unary!(self, Repeat::Unsafe, auth.role_add(AuthRoleAddRequest { name: name.into() })).await
    }

    /// Deletes a role, and revokes it from all users.
    pub async fn role_delete(&self, role: impl Into<String>) -> Result<AuthRoleDeleteResponse> {
        unary!(self, Repeat::Unsafe, auth.role_delete(AuthRoleDeleteRequest { role: role.into() })).await
    }

    /// The permissions of a role.
    pub async fn role(&self, role: impl Into<String>) -> Result<AuthRoleGetResponse> {
        unary!(self, Repeat::Harmless, auth.role_get(AuthRoleGetRequest { role: role.into() })).await
    }

    /// All roles.
    pub async fn roles(&self) -> Result<AuthRoleListResponse> {
        unary!(self, Repeat::Harmless, auth.role_list(AuthRoleListRequest {})).await
    }

    /// Grants a permission to a role. Replaces an existing permission for the same range.
    pub async fn role_grant_permission(
        &self,
        role: impl Into<String>,
        permission: Permission,
    ) -> Result<AuthRoleGrantPermissionResponse> {
        let request = AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(permission) };
        unary!(self, Repeat::Unsafe, auth.role_grant_permission(request)).await
    }

    /// Revokes a role's permission for exactly this range. An empty `range_end` means a single key.
    pub async fn role_revoke_permission(
        &self,
        role: impl Into<String>,
        key: impl Into<Bytes>,
        range_end: impl Into<Bytes>,
    ) -> Result<AuthRoleRevokePermissionResponse> {
        let request = AuthRoleRevokePermissionRequest {
            role: role.into(),
            key: key.into(),
            range_end: range_end.into(),
        };
        unary!(self, Repeat::Unsafe, auth.role_revoke_permission(request)).await
    }
}
