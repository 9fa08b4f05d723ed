//! Applies changes of users, roles and permissions, and assigns tokens, which every member must know.

use api::internal::auth_change::Change;
use api::internal::request::Command;
use api::internal::{AuthTokenAssign, Batch, Request};
use api::status;
use auth::{Identity, Now};
use mvcc::WriteTxn;
use tracing::info;

use super::Context;
use crate::{ApplyResult, Error, Output, Users, standby};

const LOGGED_KEY_BYTES: usize = 1024;

/// Whether this entry changes permissions, or promotes a standby. Such a request is always alone in its entry; see
/// [`Command`](crate::Command).
pub(crate) fn changes_rules(entry: &Batch) -> bool {
    let change = |request: &Request| match &request.command {
        Some(Command::AuthChange(request)) => !matches!(request.change, Some(Change::TokenAssign(_))),
        Some(Command::Standby(request)) => request.step.as_ref().is_some_and(standby::begins_batch),
        _ => false,
    };
    entry.requests.iter().any(change)
}

/// Applies a change. New rules are active before the batch is committed. Readers check the rules again after
/// reading, so the rules they check are never older than the data. The data is not older than the rules
/// either, because everything before this entry is already committed.
pub(super) fn apply(
    cx: Context<'_>,
    txn: &mut WriteTxn<'_>,
    index: u64,
    identity: Option<&Identity>,
    change: &Change,
) -> Result<Output, Error> {
    let Users { store, tokens } = &cx.state.users;
    if let Change::TokenAssign(request) = change {
        return Ok(assign(cx, index, request)?);
    }
    store.rules().check_root(identity)?;
    let enabled = store.rules().enabled();
    let tx = txn.tx();
    match change {
        Change::Enable(_) => store.enable(tx),
        Change::Disable(_) => store.disable(tx),
        Change::UserAdd(request) => store.user_add(tx, request),
        Change::UserDelete(request) => store.user_delete(tx, request),
        Change::UserChangePassword(request) => store.user_change_password(tx, request),
        Change::UserGrantRole(request) => store.user_grant_role(tx, request),
        Change::UserRevokeRole(request) => store.user_revoke_role(tx, request),
        Change::RoleAdd(request) => store.role_add(tx, request),
        Change::RoleDelete(request) => store.role_delete(tx, request),
        Change::RoleGrantPermission(request) => store.role_grant_permission(tx, request),
        Change::RoleRevokePermission(request) => store.role_revoke_permission(tx, request),
        Change::TokenAssign(_) => Ok(()),
    }?;
    match change {
        Change::UserDelete(request) => tokens.drop_user(&request.name),
        Change::UserChangePassword(request) => tokens.drop_user(&request.name),
        Change::Disable(_) if enabled => {
            tokens.drop_all();
            info!("disabled authentication");
        }
        Change::Enable(_) if !enabled => info!("enabled authentication"),
        _ => {}
    }
    log(change, identity.map(|identity| &*identity.username));
    Ok(Output::Revision(txn.revision()))
}

/// Logs a change of a user or role with etcd's message and fields, and with the user who made it.
fn log(change: &Change, by: Option<&str>) {
    let text = |key: &[u8]| key[..key.len().min(LOGGED_KEY_BYTES)].escape_ascii().to_string();
    match change {
        Change::UserAdd(user) => info!(user_name = user.name, by, "added a user"),
        Change::UserDelete(user) => info!(user_name = user.name, by, "deleted a user"),
        Change::UserChangePassword(user) => info!(user_name = user.name, by, "changed a password of a user"),
        Change::UserGrantRole(grant) => {
            info!(user_name = grant.user, added_role_name = grant.role, by, "granted a role to a user");
        }
        Change::UserRevokeRole(grant) => {
            info!(user_name = grant.name, revoked_role_name = grant.role, by, "revoked a role from a user");
        }
        Change::RoleAdd(role) => info!(role_name = role.name, by, "created a role"),
        Change::RoleDelete(role) => info!(role_name = role.role, by, "deleted a role"),
        Change::RoleGrantPermission(grant) => {
            let permission = grant.perm.clone().unwrap_or_default();
            // etcd calls the role a user here.
            info!(
                user_name = grant.name,
                permission_name = permission.perm_type().as_str_name(),
                key = text(&permission.key),
                range_end = text(&permission.range_end),
                by,
                "granted/updated a permission to a user"
            );
        }
        Change::RoleRevokePermission(grant) => {
            let key = text(&grant.key);
            let range_end = text(&grant.range_end);
            info!(role_name = grant.role, key, range_end, by, "revoked a permission on range");
        }
        Change::Enable(_) | Change::Disable(_) | Change::TokenAssign(_) => {}
    }
}

/// Assigns a token. The proposing member checked the password, but the user may have been deleted since.
fn assign(cx: Context<'_>, index: u64, request: &AuthTokenAssign) -> ApplyResult {
    let rules = cx.state.users.rules();
    if !rules.enabled() {
        return Err(status::AUTH_NOT_ENABLED);
    }
    match rules.user(&request.username) {
        None => Err(status::AUTH_FAILED),
        Some(user) if user.no_password() => Err(status::AUTH_NO_PASSWORD_USER),
        Some(_) => {
            // Only simple tokens are assigned, and they expire by the monotonic clock.
            let now = Now { monotonic: (cx.token_now)(), ..Now::default() };
            cx.state.users.tokens.assign(&request.prefix, &request.username, index, now);
            Ok(Output::TokenAssigned { index })
        }
    }
}
