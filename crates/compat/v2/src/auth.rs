//! The routes below `/v2/auth`: users, roles, and whether requests need a permission. Status codes and texts
//! are the same as in etcd 3.4.

use std::collections::BTreeSet;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::accounts::{
    self, GUEST, List, Permissions, ROLES, ROOT, Role, USERS, User, replace, role, user, with_root_role,
};
use crate::error::Refusal;
use crate::form::decode;
use crate::member::Member;
use crate::members::{line, message, refuse, unauthorized};
use crate::service::{Body, allowed, json, text};
use crate::view::Consistency::{Linearizable, Local};

/// Why a request to `/v2/auth` fails.
#[derive(Debug)]
enum AuthError {
    Refused(StatusCode, String),
    Member(Refusal),
}

type Result<T> = std::result::Result<T, AuthError>;

impl From<Refusal> for AuthError {
    fn from(refusal: Refusal) -> Self {
        Self::Member(refusal)
    }
}

/// Refuses a change, with etcd's prefix.
fn fail<T>(status: StatusCode, text: impl std::fmt::Display) -> Result<T> {
    Err(AuthError::Refused(status, format!("auth: {text}")))
}

/// Refuses a malformed request.
fn malformed<T>(text: &str) -> Result<T> {
    Err(AuthError::Refused(StatusCode::BAD_REQUEST, text.to_owned()))
}

/// A user with the permissions of its roles.
#[derive(Serialize)]
struct UserWithRoles {
    user: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    roles: Vec<Role>,
}

/// Serves the path `/v2/auth/` followed by `rest`.
pub(crate) async fn serve<M: Member>(member: &M, request: &Request<Bytes>, rest: &str) -> Response<Body> {
    let rest = decode(rest.as_bytes(), false).ok().and_then(|rest| String::from_utf8(rest).ok());
    let rest = rest.unwrap_or_default();
    let (kind, name) = rest.trim_end_matches('/').split_once('/').unwrap_or((rest.trim_end_matches('/'), ""));
    let methods = if kind == "enable" || !name.is_empty() {
        &[Method::GET, Method::PUT, Method::DELETE][..]
    } else {
        &[Method::GET]
    };
    if !(rest == "enable" || ["users", "roles"].contains(&kind)) {
        return text(StatusCode::NOT_FOUND, "404 page not found\n");
    }
    if name.contains('/') {
        return message(StatusCode::BAD_REQUEST, "Invalid path");
    }
    if let Err(refused) = allowed(request, methods) {
        return refused;
    }
    let is_public = kind == "enable" && request.method() == Method::GET;
    match accounts::is_root(member, request.headers()).await {
        Ok(is_root) if is_root || is_public => {}
        Ok(_) => return unauthorized(),
        Err(refusal) => return refuse(&refusal),
    }
    let body = request.body();
    let answered = match (kind, name, request.method()) {
        ("enable", _, &Method::GET) => enabled(member).await,
        ("enable", _, &Method::PUT) => enable(member).await,
        ("enable", ..) => disable(member).await,
        ("users", "", _) => list_users(member).await,
        ("users", name, &Method::GET) => get_user(member, name).await,
        ("users", name, &Method::PUT) => put_user(member, name, body).await,
        ("users", name, _) => delete_user(member, name).await,
        (_, "", _) => list_roles(member).await,
        (_, name, &Method::GET) => {
            existing_role(member, name).await.map(|(role, _)| line(StatusCode::OK, &role))
        }
        (_, name, &Method::PUT) => put_role(member, name, body).await,
        (_, name, _) => delete_role(member, name).await,
    };
    answered.unwrap_or_else(|error| match error {
        AuthError::Refused(status, text) => message(status, text),
        AuthError::Member(refusal) => refuse(&refusal),
    })
}

/// The response to a change that returns nothing.
fn done() -> Response<Body> {
    json(StatusCode::OK, Bytes::new())
}

/// Reads the first JSON value of a body. As in Go, what follows is ignored.
fn parse<T: DeserializeOwned + Default>(body: &[u8]) -> Result<T> {
    match serde_json::Deserializer::from_slice(body).into_iter::<Option<T>>().next() {
        Some(Ok(value)) => Ok(value.unwrap_or_default()),
        _ => malformed("Invalid JSON in request body."),
    }
}

async fn enabled<M: Member>(member: &M) -> Result<Response<Body>> {
    let enabled = accounts::is_enabled(member).await?;
    Ok(line(StatusCode::OK, &serde_json::json!({ "enabled": enabled })))
}

async fn enable<M: Member>(member: &M) -> Result<Response<Body>> {
    if accounts::is_enabled(member).await? {
        return fail(StatusCode::CONFLICT, "already enabled");
    }
    if user(member, ROOT, Linearizable).await?.is_none() {
        return fail(StatusCode::CONFLICT, "No root user available, please create one");
    }
    if role(member, GUEST, Linearizable).await?.is_none() {
        // If it fails, another client was faster.
        replace(member, &format!("{ROLES}{GUEST}"), Some(&Role::with_all_keys(GUEST)), 0).await?;
    }
    accounts::set_enabled(member, true).await?;
    Ok(done())
}

async fn disable<M: Member>(member: &M) -> Result<Response<Body>> {
    if !accounts::is_enabled(member).await? {
        return fail(StatusCode::CONFLICT, "already disabled");
    }
    accounts::set_enabled(member, false).await?;
    Ok(done())
}

async fn list_users<M: Member>(member: &M) -> Result<Response<Body>> {
    let mut users = Vec::new();
    for name in accounts::names(member, USERS).await? {
        if let Some((user, _)) = user(member, &name, Local).await? {
            let mut roles = Vec::new();
            for name in user.roles.iter().flatten() {
                roles.extend(role(member, name, Local).await?.map(|(role, _)| role));
            }
            users.push(UserWithRoles { user: user.user, roles });
        }
    }
    let users = Some(users).filter(|users| !users.is_empty());
    Ok(line(StatusCode::OK, &serde_json::json!({ "users": users })))
}

async fn get_user<M: Member>(member: &M, name: &str) -> Result<Response<Body>> {
    let (user, _) = existing_user(member, name).await?;
    let mut roles = Vec::new();
    for name in user.roles.iter().flatten() {
        roles.push(existing_role(member, name).await?.0);
    }
    Ok(line(StatusCode::OK, &UserWithRoles { user: user.user, roles }))
}

async fn existing_user<M: Member>(member: &M, name: &str) -> Result<(User, i64)> {
    match user(member, name, Linearizable).await? {
        Some(found) => Ok(found),
        None => fail(StatusCode::NOT_FOUND, format_args!("User {name} does not exist.")),
    }
}

async fn existing_role<M: Member>(member: &M, name: &str) -> Result<(Role, i64)> {
    match role(member, name, Linearizable).await? {
        Some(found) => Ok(found),
        None => fail(StatusCode::NOT_FOUND, format_args!("Role {name} does not exist.")),
    }
}

async fn put_user<M: Member>(member: &M, name: &str, body: &[u8]) -> Result<Response<Body>> {
    let wanted: User = parse(body)?;
    if wanted.user != name {
        return malformed("User JSON name does not match the name in the URL");
    }
    let is_change = !accounts::is_empty(&wanted.grant) || !accounts::is_empty(&wanted.revoke);
    let has_roles = !accounts::is_empty(&wanted.roles);
    if is_change && has_roles {
        return malformed("User JSON contains both roles and grant/revoke");
    }
    let (status, changed) = if has_roles {
        (StatusCode::OK, create_user(member, wanted).await?)
    } else if is_change || user(member, name, Linearizable).await?.is_some() {
        (StatusCode::OK, update_user(member, &wanted).await?)
    } else {
        (StatusCode::CREATED, create_user(member, wanted).await?)
    };
    Ok(line(status, &User { password: String::new(), ..changed }))
}

async fn create_user<M: Member>(member: &M, wanted: User) -> Result<User> {
    let mut user = with_root_role(wanted);
    let name = user.user.clone();
    if user.password.is_empty() {
        let text = format_args!("Cannot create user {name} with an empty password");
        return fail(StatusCode::BAD_REQUEST, text);
    }
    user.password = member.hash(&user.password).await?;
    if !replace(member, &format!("{USERS}{name}"), Some(&user), 0).await? {
        return fail(StatusCode::CONFLICT, format_args!("User {name} already exists."));
    }
    Ok(user)
}

async fn update_user<M: Member>(member: &M, wanted: &User) -> Result<User> {
    let name = &wanted.user;
    let password = if wanted.password.is_empty() { None } else { Some(member.hash(&wanted.password).await?) };
    loop {
        let (old, revision) = existing_user(member, name).await?;
        let mut roles: BTreeSet<String> = old.roles.iter().flatten().cloned().collect();
        for role in wanted.grant.iter().flatten() {
            if !roles.insert(role.clone()) {
                let text = format_args!("Granting duplicate role {role} for user {name}");
                return fail(StatusCode::CONFLICT, text);
            }
        }
        for role in wanted.revoke.iter().flatten() {
            if !roles.remove(role) {
                let text = format_args!("Revoking ungranted role {role} for user {name}");
                return fail(StatusCode::CONFLICT, text);
            }
        }
        let new = User {
            user: name.clone(),
            password: password.clone().unwrap_or_else(|| old.password.clone()),
            roles: Some(roles.into_iter().collect()),
            ..User::default()
        };
        if new == old {
            let text = "User not updated. Use grant/revoke/password to update the user.";
            return fail(StatusCode::BAD_REQUEST, text);
        }
        if replace(member, &format!("{USERS}{name}"), Some(&new), revision).await? {
            return Ok(new);
        }
    }
}

async fn delete_user<M: Member>(member: &M, name: &str) -> Result<Response<Body>> {
    if name == ROOT && accounts::is_enabled(member).await? {
        return fail(StatusCode::FORBIDDEN, "Cannot delete root user while auth is enabled.");
    }
    while let Some((_, revision)) = user(member, name, Linearizable).await? {
        if replace::<User>(member, &format!("{USERS}{name}"), None, revision).await? {
            return Ok(done());
        }
    }
    fail(StatusCode::NOT_FOUND, format_args!("User {name} does not exist"))
}

async fn list_roles<M: Member>(member: &M) -> Result<Response<Body>> {
    let mut names = accounts::names(member, ROLES).await?;
    names.insert(ROOT.to_owned());
    let mut roles = Vec::new();
    for name in names {
        roles.extend(role(member, &name, Local).await?.map(|(role, _)| role));
    }
    Ok(line(StatusCode::OK, &serde_json::json!({ "roles": roles })))
}

async fn put_role<M: Member>(member: &M, name: &str, body: &[u8]) -> Result<Response<Body>> {
    let wanted: Role = parse(body)?;
    if wanted.role != name {
        return malformed("Role JSON name does not match the name in the URL");
    }
    let is_change = [&wanted.grant, &wanted.revoke].into_iter().flatten().any(|change| !change.is_empty());
    if is_change && !wanted.permissions.is_empty() {
        return malformed("Role JSON contains both permissions and grant/revoke");
    }
    check_role(name)?;
    if is_change {
        return Ok(line(StatusCode::OK, &update_role(member, &wanted).await?));
    }
    if !replace(member, &format!("{ROLES}{name}"), Some(&wanted), 0).await? {
        return fail(StatusCode::CONFLICT, format_args!("Role {name} already exists."));
    }
    Ok(line(StatusCode::CREATED, &wanted))
}

/// Refuses changes of the root role.
fn check_role(name: &str) -> Result<()> {
    if name == ROOT {
        return fail(StatusCode::FORBIDDEN, format_args!("Cannot modify role {name}: is root role."));
    }
    Ok(())
}

async fn update_role<M: Member>(member: &M, wanted: &Role) -> Result<Role> {
    let name = &wanted.role;
    loop {
        let (old, revision) = existing_role(member, name).await?;
        let mut permissions = old.permissions.clone();
        for (change, is_grant) in [(&wanted.grant, true), (&wanted.revoke, false)] {
            if let Some(change) = change {
                permissions = changed(&permissions, change, is_grant)?;
            }
        }
        let new = Role { role: name.clone(), permissions, ..Role::default() };
        if new == old {
            let text = "Role not updated. Use grant/revoke to update the role.";
            return fail(StatusCode::BAD_REQUEST, text);
        }
        if replace(member, &format!("{ROLES}{name}"), Some(&new), revision).await? {
            return Ok(new);
        }
    }
}

/// Adds or removes permissions. As in etcd, it is an error only to add what is there.
fn changed(old: &Permissions, change: &Permissions, is_grant: bool) -> Result<Permissions> {
    let merge = |old: &List, change: &List, kind: &str| {
        let mut patterns: BTreeSet<String> = old.iter().flatten().cloned().collect();
        for pattern in change.iter().flatten() {
            if !is_grant {
                patterns.remove(pattern);
            } else if !patterns.insert(pattern.clone()) {
                let text = format_args!("Granting duplicate {kind} permission {pattern}");
                return fail(StatusCode::CONFLICT, text);
            }
        }
        Ok(Some(patterns.into_iter().collect()))
    };
    let kv = accounts::Patterns {
        read: merge(&old.kv.read, &change.kv.read, "read")?,
        write: merge(&old.kv.write, &change.kv.write, "write")?,
    };
    Ok(Permissions { kv })
}

async fn delete_role<M: Member>(member: &M, name: &str) -> Result<Response<Body>> {
    check_role(name)?;
    while let Some((_, revision)) = role(member, name, Linearizable).await? {
        if replace::<Role>(member, &format!("{ROLES}{name}"), None, revision).await? {
            return Ok(done());
        }
    }
    fail(StatusCode::NOT_FOUND, format_args!("Role {name} doesn't exist."))
}
