//! The Auth service: users, roles, permissions, and tokens.

use std::sync::Arc;

use ::auth::{Identity, Rules};
use api::authpb::{Permission, permission};
use api::etcdserverpb as pb;
use api::internal::AuthTokenAssign;
use api::internal::auth_change::Change;
use api::status::{self, Code};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use state::{Command, Output};

use super::caller::Caller;
use super::{GrpcServer, ReadScope, decode, encode, kv};
use crate::grpc::{Failure, Framed};

/// The role that has all permissions, whatever is granted to it.
const ROOT: &str = "root";

fn everything() -> Permission {
    Permission {
        perm_type: permission::Type::Readwrite.into(),
        key: Bytes::new(),
        range_end: Bytes::from_static(&[0]),
    }
}

type Header = Option<pb::ResponseHeader>;

/// Checks that the caller may make the change, and returns the command for it.
async fn authorize_write(server: &GrpcServer, caller: &Caller, change: Change) -> Result<Command, Failure> {
    let name_bytes = match &change {
        Change::UserAdd(user) => user.name.len(),
        Change::RoleAdd(role) => role.name.len(),
        _ => 0,
    };
    // The name is a key in snapshots.
    if name_bytes > boltdb::KEY_BYTES_MAX {
        return Err(Failure::invalid(format!(
            "etcd-rs: the name of a user or role may have {} bytes, not {name_bytes}",
            boltdb::KEY_BYTES_MAX
        )));
    }
    server.authorize_write(caller, Command::auth_change(change), |permit| permit.root()).await
}

/// Makes a change. The responses to all changes consist only of the header.
pub(super) async fn change(server: &Arc<GrpcServer>, caller: &Caller, change: Change) -> Framed {
    let command = authorize_write(server, caller, change).await?;
    match server.write_rules(command).await? {
        Output::Revision(revision) => {
            encode::frame(&pb::AuthEnableResponse { header: Some(server.member.header(revision)) })
        }
        other => Err(kv::mismatched(&other)),
    }
}

pub(super) async fn user_add(server: &Arc<GrpcServer>, caller: &Caller, raw: &Bytes) -> Framed {
    let mut request: pb::AuthUserAddRequest = decode(raw)?;
    let password = std::mem::take(&mut request.password);
    // Hashing is slow, so the permissions are checked first.
    authorize_write(server, caller, Change::UserAdd(request.clone())).await?;
    let without = request.options.as_ref().is_some_and(|options| options.no_password);
    request.hashed_password = if without { String::new() } else { hashed(server, caller, &password).await? };
    change(server, caller, Change::UserAdd(request)).await
}

pub(super) async fn user_change_password(server: &Arc<GrpcServer>, caller: &Caller, raw: &Bytes) -> Framed {
    let mut request: pb::AuthUserChangePasswordRequest = decode(raw)?;
    let password = std::mem::take(&mut request.password);
    authorize_write(server, caller, Change::UserChangePassword(request.clone())).await?;
    // An empty password keeps the hash that the client sent. If that is empty, too, the user cannot log in.
    if !password.is_empty() {
        request.hashed_password = hashed(server, caller, &password).await?;
    }
    change(server, caller, Change::UserChangePassword(request)).await
}

async fn hashed(server: &GrpcServer, caller: &Caller, password: &str) -> Result<String, Failure> {
    Ok(BASE64.encode(server.member.authenticator.hash(caller.connection, password).await?))
}

/// Reads the rules after a barrier, so that they include every acknowledged change. `judge` checks whether
/// the caller may read them.
async fn seen(
    server: &GrpcServer,
    caller: &Caller,
    scope: ReadScope,
    judge: impl Fn(&Rules, Option<&Identity>) -> ::auth::Result<()>,
) -> Result<(Arc<Rules>, Header), Failure> {
    // An invalid token is refused at once, even if there is no leader.
    server.identity(caller).await?;
    server.read(scope).await?;
    let (identity, rules) = server.identity(caller).await?;
    judge(&rules, identity.as_ref())?;
    Ok((rules, Some(server.member.header_now())))
}

pub(super) async fn auth_status(server: &GrpcServer, caller: &Caller, raw: &Bytes) -> Framed {
    decode::<pb::AuthStatusRequest>(raw)?;
    let (rules, header) = seen(server, caller, ReadScope::Rights, |_, _| Ok(())).await?;
    let enabled = rules.enabled();
    let auth_revision = rules.revision();
    encode::frame(&pb::AuthStatusResponse { header, enabled, auth_revision })
}

pub(super) async fn user_get(server: &GrpcServer, caller: &Caller, raw: &Bytes) -> Framed {
    let request: pb::AuthUserGetRequest = decode(raw)?;
    let judge = |rules: &Rules, identity: Option<&Identity>| rules.check_user_get(identity, &request.name);
    let (rules, header) = seen(server, caller, ReadScope::Users, judge).await?;
    let user = rules.user(&request.name).ok_or(status::USER_NOT_FOUND)?;
    encode::frame(&pb::AuthUserGetResponse { header, roles: user.roles().to_vec() })
}

pub(super) async fn user_list(server: &GrpcServer, caller: &Caller, raw: &Bytes) -> Framed {
    decode::<pb::AuthUserListRequest>(raw)?;
    let (rules, header) = seen(server, caller, ReadScope::Users, Rules::check_root).await?;
    let users = rules.users().map(str::to_owned).collect();
    encode::frame(&pb::AuthUserListResponse { header, users })
}

pub(super) async fn role_get(server: &GrpcServer, caller: &Caller, raw: &Bytes) -> Framed {
    let request: pb::AuthRoleGetRequest = decode(raw)?;
    let judge = |rules: &Rules, identity: Option<&Identity>| rules.check_role_get(identity, &request.role);
    let (rules, header) = seen(server, caller, ReadScope::Users, judge).await?;
    let role = rules.role(&request.role).ok_or(status::ROLE_NOT_FOUND)?;
    let perm = if request.role == ROOT { vec![everything()] } else { role.permissions().to_vec() };
    encode::frame(&pb::AuthRoleGetResponse { header, perm })
}

pub(super) async fn role_list(server: &GrpcServer, caller: &Caller, raw: &Bytes) -> Framed {
    decode::<pb::AuthRoleListRequest>(raw)?;
    let (rules, header) = seen(server, caller, ReadScope::Users, Rules::check_root).await?;
    let roles = rules.roles().map(str::to_owned).collect();
    encode::frame(&pb::AuthRoleListResponse { header, roles })
}

pub(super) async fn authenticate(server: &Arc<GrpcServer>, caller: &Caller, raw: &Bytes) -> Framed {
    log_in(server, caller, raw).await.map_err(|failure| repeatable(failure, caller.until.is_some()))
}

/// Gives a temporary failure of a login the code Unavailable, and a text that etcd does not have.
///
/// Go's client logs in before it resumes a watch. It turns each of etcd's texts into an error without a code, and then gives
/// the watch up. A caller that requires a leader has got its `no leader` before the login began.
fn repeatable(failure: Failure, has_deadline: bool) -> Failure {
    let is_temporary = failure.code == Code::Unavailable
        || failure == status::REQUEST_TOO_MANY_REQUESTS.into()
        || (failure == status::CONTEXT_DEADLINE_EXCEEDED.into() && !has_deadline);
    if is_temporary {
        Failure::unavailable(format!("etcd-rs: cannot log in now: {}", failure.text))
    } else {
        failure
    }
}

/// Issues a token for a user and password. This member verifies the password, and then a proposal announces
/// the token to all members. If the users were changed in the meantime, the password is verified again.
async fn log_in(server: &Arc<GrpcServer>, caller: &Caller, raw: &Bytes) -> Framed {
    let request: pb::AuthenticateRequest = decode(raw)?;
    let users = &server.member.users;
    loop {
        server.read(ReadScope::Cluster).await?;
        // The rules stay in memory while the password waits for verification.
        let rules = Arc::clone(&users.rules());
        if !rules.enabled() {
            return Err(status::AUTH_NOT_ENABLED.into());
        }
        let user = rules.user(&request.name);
        if user.is_some_and(::auth::User::no_password) {
            server.member.refusals.failed_login(&request.name, caller.address);
            return Err(status::AUTH_NO_PASSWORD_USER.into());
        }
        let stored = user.map(::auth::User::password_hash);
        if !server
            .member
            .authenticator
            .verify(caller.connection, &request.name, stored, &request.password)
            .await?
        {
            server.member.refusals.failed_login(&request.name, caller.address);
            return Err(status::AUTH_FAILED.into());
        }
        let prefix = users.tokens.prefix()?;
        let assign = AuthTokenAssign { username: request.name.clone(), prefix: prefix.clone() };
        let index = match server
            .member
            .proposals
            .propose(caller.command(Command::auth_change(Change::TokenAssign(assign))))
            .await?
        {
            Output::TokenAssigned { index } => index,
            other => return Err(kv::mismatched(&other)),
        };
        if users.rules().revision() != rules.revision() {
            continue;
        }
        let identity = Identity { username: request.name.as_str().into(), revision: rules.revision() };
        let token = users.tokens.issue(&prefix, index, &identity, server.member.authenticator.now())?;
        let token = if users.tokens.is_simple() {
            Box::pin(server.token_form.mark(server, &token)).await
        } else {
            token
        };
        return encode::frame(&pb::AuthenticateResponse { header: Some(server.member.header_now()), token });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_temporary_failure_of_a_login_loses_the_text_of_etcd() {
        for temporary in [
            status::TIMEOUT,
            status::TIMEOUT_DUE_TO_LEADER_FAIL,
            status::STOPPED,
            status::REQUEST_TOO_MANY_REQUESTS,
            status::CONTEXT_DEADLINE_EXCEEDED,
        ] {
            let failure = repeatable(temporary.into(), false);
            assert_eq!(failure.code, Code::Unavailable);
            assert!(failure.text.ends_with(temporary.text()), "{failure:?}");
            assert!(status::ALL.iter().all(|known| known.text() != failure.text), "{failure:?}");
        }
        for lasting in [status::AUTH_FAILED, status::AUTH_NOT_ENABLED, status::AUTH_NO_PASSWORD_USER] {
            assert_eq!(repeatable(lasting.into(), false), lasting.into());
        }
        let given_up = Failure::from(status::CONTEXT_DEADLINE_EXCEEDED);
        assert_eq!(repeatable(given_up.clone(), true), given_up);
    }
}
