//! Users, roles and settings at one auth revision, and the permission checks against them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use api::authpb::{self, Permission};
use arc_swap::ArcSwap;

use crate::permission::{Access, Grants};
use crate::{Error, Result};

/// The user that must exist before authentication can be enabled, and the role that permits everything.
pub(crate) const ROOT: &str = "root";

/// The user that sends a request, and the auth revision at which that user was established.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The name of the user.
    pub username: Arc<str>,
    /// The auth revision at which the user was authenticated. A request with an older revision than the
    /// current one must authenticate again; 0 is never valid.
    pub revision: u64,
}

/// All users and roles, and whether authentication is enabled, at one moment. Immutable and shared.
///
/// The permissions of a user are computed at its first check, and kept until the user or one of its roles
/// changes.
#[derive(Clone, Debug)]
pub struct Rules {
    pub(crate) enabled: bool,
    pub(crate) revision: u64,
    pub(crate) users: BTreeMap<Arc<str>, Arc<User>>,
    pub(crate) roles: BTreeMap<Arc<str>, Arc<Role>>,
}

/// A user.
pub struct User {
    pub(crate) record: authpb::User,
    /// The union of the permissions of its roles. When a role changes, each `User` that holds it is replaced.
    grants: OnceLock<Grants>,
}

/// A role.
#[derive(Debug)]
pub struct Role {
    pub(crate) record: authpb::Role,
}

/// Returns the current [`Rules`] to any thread, without a lock.
#[derive(Clone, Debug)]
pub struct Reader(pub(crate) Arc<ArcSwap<Rules>>);

impl Reader {
    /// The current rules.
    #[must_use]
    pub fn rules(&self) -> Arc<Rules> {
        self.0.load_full()
    }
}

impl Rules {
    /// Whether authentication is enabled.
    #[must_use]
    pub const fn enabled(&self) -> bool {
        self.enabled
    }

    /// The auth revision: 1 at first, incremented by each change of users or roles and when authentication is
    /// disabled.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Checks that the identity may read or write all keys of a range. An empty `range_end` means the single
    /// key; a single zero byte means all keys from `key` on.
    ///
    /// # Errors
    /// With authentication enabled: [`Error::UserEmpty`] without an identity, [`Error::AuthOldRevision`] for
    /// one established before the last change, otherwise [`Error::PermissionDenied`], also for a deleted
    /// user.
    pub fn check(
        &self,
        identity: Option<&Identity>,
        access: Access,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<()> {
        if !self.enabled {
            return Ok(());
        }
        let identity = identity.filter(|identity| identity.revision > 0).ok_or(Error::UserEmpty)?;
        if identity.revision < self.revision {
            return Err(Error::AuthOldRevision);
        }
        let user = self.user(&identity.username).ok_or(Error::PermissionDenied)?;
        if user.is_root() || self.grants(user).cover(access, key, range_end) {
            Ok(())
        } else {
            Err(Error::PermissionDenied)
        }
    }

    /// Checks that the identity holds the role root. The revision of the identity is ignored.
    ///
    /// # Errors
    /// With authentication enabled: [`Error::UserEmpty`] without an identity, [`Error::UserNotFound`], or
    /// [`Error::PermissionDenied`] without the role root.
    pub fn check_root(&self, identity: Option<&Identity>) -> Result<()> {
        if !self.enabled || self.identified(identity)?.is_root() {
            Ok(())
        } else {
            Err(Error::PermissionDenied)
        }
    }

    /// Checks that the identity is an existing user. The revision of the identity is ignored.
    ///
    /// # Errors
    /// With authentication enabled: [`Error::UserEmpty`] without an identity, or [`Error::UserNotFound`].
    pub fn check_user(&self, identity: Option<&Identity>) -> Result<()> {
        if self.enabled { self.identified(identity).map(drop) } else { Ok(()) }
    }

    /// Checks that the identity may see the roles of a user. Each user sees its own roles, and the role root sees
    /// all.
    ///
    /// # Errors
    /// As [`check_root`](Self::check_root).
    pub fn check_user_get(&self, identity: Option<&Identity>, name: &str) -> Result<()> {
        let own = identity.map_or("", |identity| &identity.username) == name;
        if own { Ok(()) } else { self.check_root(identity) }
    }

    /// Checks that the identity may see the permissions of a role: it must hold that role or the role root.
    ///
    /// # Errors
    /// As [`check_root`](Self::check_root).
    pub fn check_role_get(&self, identity: Option<&Identity>, role: &str) -> Result<()> {
        let held = identity
            .and_then(|identity| self.user(&identity.username))
            .is_some_and(|user| user.roles().iter().any(|held| held == role));
        if held { Ok(()) } else { self.check_root(identity) }
    }

    /// Checks again after a local read, against the rules at that time. Otherwise a user that lost a
    /// permission during the read could see data written later.
    ///
    /// # Errors
    /// With authentication enabled: [`Error::UserEmpty`] without an identity; [`Error::AuthOldRevision`] for
    /// any revision but the current one. As in etcd, an identity with a newer revision may therefore write
    /// but not read.
    pub fn check_after_read(&self, identity: Option<&Identity>) -> Result<()> {
        if !self.enabled {
            return Ok(());
        }
        let identity = identity.ok_or(Error::UserEmpty)?;
        if identity.revision == self.revision { Ok(()) } else { Err(Error::AuthOldRevision) }
    }

    /// The user with this name.
    #[must_use]
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name).map(AsRef::as_ref)
    }

    /// The role with this name. The role root may be held without having a record.
    #[must_use]
    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name).map(AsRef::as_ref)
    }

    /// The names of all users, in byte order.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        self.users.keys().map(AsRef::as_ref)
    }

    /// The names of all roles that have a record, in byte order.
    pub fn roles(&self) -> impl Iterator<Item = &str> {
        self.roles.keys().map(AsRef::as_ref)
    }

    /// The user of this identity.
    fn identified(&self, identity: Option<&Identity>) -> Result<&User> {
        let identity = identity.filter(|identity| !identity.username.is_empty()).ok_or(Error::UserEmpty)?;
        self.user(&identity.username).ok_or(Error::UserNotFound)
    }

    fn grants<'a>(&self, user: &'a User) -> &'a Grants {
        user.grants.get_or_init(|| {
            let roles = user.record.roles.iter().filter_map(|role| self.role(role));
            Grants::new(roles.flat_map(|role| &role.record.key_permission))
        })
    }
}

/// The rules of a new store: no users, no roles, authentication disabled.
impl Default for Rules {
    fn default() -> Self {
        Self { enabled: false, revision: 1, users: BTreeMap::new(), roles: BTreeMap::new() }
    }
}

impl User {
    pub(crate) const fn new(record: authpb::User) -> Self {
        Self { record, grants: OnceLock::new() }
    }

    /// The roles of the user, in byte order.
    #[must_use]
    pub fn roles(&self) -> &[String] {
        &self.record.roles
    }

    /// The bcrypt hash of the password; if it is empty, no password is accepted.
    #[must_use]
    pub fn password_hash(&self) -> &[u8] {
        &self.record.password
    }

    /// Whether the user authenticates by certificate only.
    #[must_use]
    pub fn no_password(&self) -> bool {
        self.record.options.is_some_and(|options| options.no_password)
    }

    /// Whether the user holds the role root, which permits everything.
    #[must_use]
    pub fn is_root(&self) -> bool {
        self.holds(ROOT)
    }

    /// Whether the user holds this role.
    pub(crate) fn holds(&self, role: &str) -> bool {
        self.record.roles.iter().any(|held| held == role)
    }
}

impl Role {
    /// The permissions of the role, sorted by key; those with the same key are in the order in which they
    /// were granted.
    #[must_use]
    pub fn permissions(&self) -> &[Permission] {
        &self.record.key_permission
    }
}

/// Contains neither the password nor its hash.
impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User")
            .field("name", &self.record.name)
            .field("roles", &self.record.roles)
            .field("no_password", &self.no_password())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str, roles: &[&str]) -> (Arc<str>, Arc<User>) {
        let roles = roles.iter().map(|role| (*role).to_owned()).collect();
        let password = "the hash".into();
        let record = authpb::User { name: name.to_owned().into(), password, roles, options: None };
        (name.into(), Arc::new(User::new(record)))
    }

    #[test]
    fn debug_output_contains_no_password_hash() {
        let rules = Rules { users: [user("ann", &["r"])].into(), ..Rules::default() };
        let reader = Reader(Arc::new(ArcSwap::from_pointee(rules.clone())));
        let shown = format!(
            "{rules:?} {reader:?} {:?} {:?}",
            rules.user("ann"),
            rules.user("ann").unwrap().record.name
        );
        assert!(shown.contains("ann") && shown.contains("no_password: false"), "{shown}");
        assert!(!shown.contains("the hash"), "{shown}");
    }

    #[test]
    fn a_missing_role_permits_nothing() {
        let rules = Rules { enabled: true, users: [user("ann", &["gone"])].into(), ..Rules::default() };
        let ann = Identity { username: "ann".into(), revision: 1 };
        let answer = rules.check(Some(&ann), Access::Read, b"k", b"");
        assert!(matches!(answer, Err(Error::PermissionDenied)), "{answer:?}");
    }

    #[test]
    fn the_role_root_needs_no_record() {
        let rules = Rules { enabled: true, users: [user("any", &["root"])].into(), ..Rules::default() };
        let any = Identity { username: "any".into(), revision: 1 };
        rules.check(Some(&any), Access::Write, b"\0", b"\0").unwrap();
        rules.check_root(Some(&any)).unwrap();
        assert!(rules.role(ROOT).is_none());
    }

    #[test]
    fn permissions_are_computed_once_and_shared_with_later_rules() {
        let permission = Permission { perm_type: 2, key: "k".into(), range_end: "".into() };
        let record = authpb::Role { name: "r".into(), key_permission: vec![permission] };
        let rules = Rules {
            enabled: true,
            users: [user("ann", &["r"]), user("bob", &[])].into(),
            roles: [("r".into(), Arc::new(Role { record }))].into(),
            ..Rules::default()
        };
        let later = rules.clone();
        let ann = Identity { username: "ann".into(), revision: 1 };
        rules.check(Some(&ann), Access::Write, b"k", b"").unwrap();
        assert!(later.user("ann").unwrap().grants.get().is_some());
        assert!(later.user("bob").unwrap().grants.get().is_none(), "no check has used bob's permissions");
    }
}
