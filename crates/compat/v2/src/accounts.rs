//! The users and roles of the v2 API, which are separate from the v3 API's users and roles, and what they let a
//! request do.
//!
//! They are stored in etcd's JSON under keys that no path of a node can name:
//!
//! | key | holds |
//! |---|---|
//! | `__etcd_v2//enabled` | `true` while requests need a permission |
//! | `__etcd_v2//users/alice` | the user `alice` |
//! | `__etcd_v2//roles/ops` | the role `ops` |

use std::collections::BTreeSet;

use api::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::Refusal;
use crate::member::{Keyspace, Member};
use crate::path::PREFIX;
use crate::view::Consistency;
use crate::write::{delete, put_bytes, unchanged};

/// The user and the role that may do everything.
pub(crate) const ROOT: &str = "root";
/// The role of requests without a user.
pub(crate) const GUEST: &str = "guest";

const ENABLED: &str = "/enabled";
pub(crate) const USERS: &str = "/users/";
pub(crate) const ROLES: &str = "/roles/";

/// A list as Go writes it: `None` is `null`, which differs from an empty one.
pub(crate) type List = Option<Vec<String>>;

/// A user, or a request to change one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct User {
    pub(crate) user: String,
    /// The hash of the password; in a request, the password.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) password: String,
    pub(crate) roles: List,
    #[serde(skip_serializing_if = "is_empty")]
    pub(crate) grant: List,
    #[serde(skip_serializing_if = "is_empty")]
    pub(crate) revoke: List,
}

/// A role, or a request to change one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Role {
    pub(crate) role: String,
    pub(crate) permissions: Permissions,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) grant: Option<Permissions>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) revoke: Option<Permissions>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Permissions {
    pub(crate) kv: Patterns,
}

/// The paths that may be read and written. A star at the end stands for any text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Patterns {
    pub(crate) read: List,
    pub(crate) write: List,
}

/// Whether a list is missing or has no items.
pub(crate) fn is_empty(list: &List) -> bool {
    list.as_ref().is_none_or(Vec::is_empty)
}

impl Role {
    /// A role that may read and write all keys.
    pub(crate) fn with_all_keys(name: &str) -> Self {
        let all = Some(vec!["/*".to_owned()]);
        let permissions = Permissions { kv: Patterns { read: all.clone(), write: all } };
        Self { role: name.to_owned(), permissions, ..Self::default() }
    }

    fn permits(&self, wanted: &Wanted<'_>) -> bool {
        let patterns = &self.permissions.kv;
        let patterns = if wanted.is_write { &patterns.write } else { &patterns.read };
        self.role == ROOT || patterns.iter().flatten().any(|pattern| wanted.matches(pattern))
    }
}

impl Permissions {
    pub(crate) fn is_empty(&self) -> bool {
        is_empty(&self.kv.read) && is_empty(&self.kv.write)
    }
}

/// What a request to `/v2/keys` wants to do.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted<'a> {
    pub(crate) path: &'a str,
    /// Whether everything below the path is meant, too.
    pub(crate) recursive: bool,
    pub(crate) is_write: bool,
}

impl Wanted<'_> {
    fn matches(&self, pattern: &str) -> bool {
        match pattern.strip_suffix('*') {
            Some(prefix) => self.path.starts_with(prefix),
            None => !self.recursive && self.path == pattern,
        }
    }
}

/// The key that holds a record.
pub(crate) fn key(path: &str) -> Bytes {
    format!("{PREFIX}/{path}").into()
}

/// Whether a key holds a record.
pub(crate) fn is_key(key: &[u8]) -> bool {
    let path =
        key.strip_prefix(PREFIX.as_bytes()).and_then(|rest| rest.strip_prefix(b"/")).unwrap_or_default();
    [ENABLED, USERS, ROLES].iter().any(|record| path.starts_with(record.as_bytes()))
}

/// How a permitted request has named its user.
#[derive(Debug)]
pub(crate) enum Login {
    /// The request has no password. Unless the name in its certificate is a user, the client is a guest.
    Certificate(Option<String>),
    /// The request had the password of this user.
    Password(String),
    /// The request has credentials that were not checked, because no permission was needed.
    Unverified,
}

/// The client of a request.
#[derive(Debug)]
enum Client {
    /// The request names no user.
    Guest,
    /// The request's user or password is wrong.
    Unknown,
    User(User),
}

/// Whether requests need a permission.
pub(crate) async fn is_enabled(member: &impl Member) -> Result<bool, Refusal> {
    let enabled = read(&member.with_all_permissions(), ENABLED, Consistency::Local).await?;
    Ok(enabled.is_some_and(|(enabled, _)| enabled))
}

/// Whether the client of a request may change users, roles and members.
pub(crate) async fn is_root(member: &impl Member, headers: &HeaderMap) -> Result<bool, Refusal> {
    if !is_enabled(member).await? {
        return Ok(true);
    }
    Ok(match identify(member, headers).await? {
        Client::User(user) => user.roles.iter().flatten().any(|role| role == ROOT),
        Client::Guest | Client::Unknown => false,
    })
}

/// Returns the login of a request if its client may read or write a node.
pub(crate) async fn may_use(
    member: &impl Member,
    headers: &HeaderMap,
    wanted: Wanted<'_>,
) -> Result<Option<Login>, Refusal> {
    let without_password =
        credentials(headers).is_none().then(|| Login::Certificate(member.certificate_user()));
    if !is_enabled(member).await? {
        return Ok(Some(without_password.unwrap_or(Login::Unverified)));
    }
    let client = identify(member, headers).await?;
    let login = without_password.unwrap_or_else(|| match &client {
        Client::User(user) => Login::Password(user.user.clone()),
        Client::Guest | Client::Unknown => Login::Unverified,
    });
    Ok(permits(member, client, wanted).await?.then_some(login))
}

/// Like [`may_use`], for a request that was permitted earlier. A new password does not matter.
pub(crate) async fn may_still_use(
    member: &impl Member,
    login: &Login,
    wanted: Wanted<'_>,
) -> Result<bool, Refusal> {
    if !is_enabled(member).await? {
        return Ok(true);
    }
    let client = match login {
        Login::Certificate(name) => named(member, name.as_deref()).await?.unwrap_or(Client::Guest),
        Login::Password(name) => named(member, Some(name)).await?.unwrap_or(Client::Unknown),
        Login::Unverified => Client::Unknown,
    };
    permits(member, client, wanted).await
}

async fn permits(member: &impl Member, client: Client, wanted: Wanted<'_>) -> Result<bool, Refusal> {
    // As in etcd, guests need no permission for what is below the path.
    let (roles, wanted) = match client {
        Client::User(user) => (user.roles.unwrap_or_default(), wanted),
        Client::Guest => (vec![GUEST.to_owned()], Wanted { recursive: false, ..wanted }),
        Client::Unknown => return Ok(false),
    };
    let member = member.with_all_permissions();
    for name in roles {
        if role(&member, &name, Consistency::Local).await?.is_some_and(|(role, _)| role.permits(&wanted)) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn credentials(headers: &HeaderMap) -> Option<&HeaderValue> {
    headers.get(AUTHORIZATION).filter(|value| !value.is_empty())
}

/// The user with this name, if it exists.
async fn named(member: &impl Member, name: Option<&str>) -> Result<Option<Client>, Refusal> {
    let Some(name) = name else { return Ok(None) };
    let user = user(&member.with_all_permissions(), name, Consistency::Local).await?;
    Ok(user.map(|(user, _)| Client::User(user)))
}

async fn identify(member: &impl Member, headers: &HeaderMap) -> Result<Client, Refusal> {
    let Some(credentials) = credentials(headers) else {
        return Ok(named(member, member.certificate_user().as_deref()).await?.unwrap_or(Client::Guest));
    };
    let Some((name, password)) = basic_credentials(credentials) else { return Ok(Client::Unknown) };
    let user = user(&member.with_all_permissions(), &name, Consistency::Local).await?.map(|(user, _)| user);
    let is_right = member.verify(&name, user.as_ref().map(|user| &*user.password), &password).await?;
    Ok(user.filter(|_| is_right).map_or(Client::Unknown, Client::User))
}

/// Reads a name and a password from the header of HTTP's basic authentication.
#[must_use]
pub fn basic_credentials(credentials: &HeaderValue) -> Option<(String, String)> {
    let (scheme, encoded) = credentials.to_str().ok()?.split_once(' ')?;
    let decoded = STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let (name, password) = std::str::from_utf8(&decoded).ok()?.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

/// Reads a user, and the revision of its key.
pub(crate) async fn user(
    member: &impl Keyspace,
    name: &str,
    consistency: Consistency,
) -> Result<Option<(User, i64)>, Refusal> {
    let found = read(member, &format!("{USERS}{name}"), consistency).await?;
    Ok(found.map(|(user, revision)| (with_root_role(user), revision)))
}

/// Gives the root user its role.
pub(crate) fn with_root_role(mut user: User) -> User {
    if user.user == ROOT && !user.roles.iter().flatten().any(|role| role == ROOT) {
        user.roles.get_or_insert_default().push(ROOT.to_owned());
    }
    user
}

/// Reads a role, and the revision of its key. The root role has none.
pub(crate) async fn role(
    member: &impl Keyspace,
    name: &str,
    consistency: Consistency,
) -> Result<Option<(Role, i64)>, Refusal> {
    if name == ROOT {
        return Ok(Some((Role::with_all_keys(ROOT), 0)));
    }
    read(member, &format!("{ROLES}{name}"), consistency).await
}

async fn read<T: DeserializeOwned>(
    member: &impl Keyspace,
    path: &str,
    consistency: Consistency,
) -> Result<Option<(T, i64)>, Refusal> {
    let serializable = consistency == Consistency::Local;
    let range = RangeRequest { key: key(path), serializable, ..RangeRequest::default() };
    let answer: RangeResponse = member.call("/etcdserverpb.KV/Range", range).await?;
    let Some(kv) = answer.kvs.into_iter().next() else { return Ok(None) };
    // The error of the parser may quote the hash of a password.
    let record =
        serde_json::from_slice(&kv.value).map_err(|_| Refusal::internal(format!("{path} is invalid")))?;
    Ok(Some((record, kv.mod_revision)))
}

/// Returns the names of all users or roles, in order.
pub(crate) async fn names(member: &impl Keyspace, directory: &str) -> Result<BTreeSet<String>, Refusal> {
    // `0` follows the slash.
    let end = key(&format!("{}0", directory.trim_end_matches('/')));
    let range =
        RangeRequest { key: key(directory), range_end: end, keys_only: true, ..RangeRequest::default() };
    let answer: RangeResponse = member.call("/etcdserverpb.KV/Range", range).await?;
    let name = |key: &Bytes| String::from_utf8_lossy(key).rsplit('/').next().map(str::to_owned);
    Ok(answer.kvs.iter().filter_map(|kv| name(&kv.key)).collect())
}

/// Turns on or off that requests need a permission.
pub(crate) async fn set_enabled(member: &impl Keyspace, enabled: bool) -> Result<(), Refusal> {
    write(member, ENABLED, Some(&enabled), None).await.map(drop)
}

/// Writes a record, or deletes it, if its key still has this revision; 0 if it must not exist. Returns
/// whether it had.
pub(crate) async fn replace<T: Serialize>(
    member: &impl Keyspace,
    path: &str,
    record: Option<&T>,
    revision: i64,
) -> Result<bool, Refusal> {
    write(member, path, record, Some(revision)).await
}

async fn write<T: Serialize>(
    member: &impl Keyspace,
    path: &str,
    record: Option<&T>,
    revision: Option<i64>,
) -> Result<bool, Refusal> {
    let key = key(path);
    let change = match record {
        Some(record) => {
            let json = serde_json::to_vec(record).map_err(Refusal::internal)?;
            put_bytes(key.clone(), json.into(), 0)
        }
        None => delete((key.clone(), Bytes::new())),
    };
    let compare = revision.map(|revision| unchanged(key, revision)).into_iter().collect();
    let txn = TxnRequest { compare, success: vec![change], failure: Vec::new() };
    let answer: TxnResponse = member.call("/etcdserverpb.KV/Txn", txn).await?;
    Ok(answer.succeeded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_any_text_and_is_needed_for_a_tree() {
        let role = Role {
            permissions: Permissions {
                kv: Patterns { read: Some(vec!["/a/*".into(), "/b".into()]), write: None },
            },
            ..Role::default()
        };
        let permits = |path, recursive| role.permits(&Wanted { path, recursive, is_write: false });
        assert!(permits("/a/b", false) && permits("/a/b", true) && permits("/b", false));
        assert!(!permits("/a", false) && !permits("/b", true) && !permits("/b/c", false));
        assert!(!role.permits(&Wanted { path: "/b", recursive: false, is_write: true }));
    }

    #[test]
    fn basic_credentials_are_a_name_and_a_password() {
        let read = |text: &'static str| basic_credentials(&HeaderValue::from_static(text));
        assert_eq!(read("Basic YWxpY2U6YTpi"), Some(("alice".to_owned(), "a:b".to_owned())));
        assert_eq!(read("basic YWxpY2U6"), Some(("alice".to_owned(), String::new())));
        for other in ["Bearer YWxpY2U6YTpi", "Basic YWxpY2U=", "Basic ?", "token.1"] {
            assert_eq!(read(other), None, "{other}");
        }
    }
}
