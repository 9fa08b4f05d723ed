//! The auth commands of the raft log, applied to users and roles.

use std::ops::Deref;
use std::sync::Arc;

use api::authpb;
use api::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserChangePasswordRequest,
    AuthUserDeleteRequest, AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest,
};
use arc_swap::ArcSwap;
use backend::{Backend, WriteTx};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use parking_lot::Mutex;

use crate::permission::is_valid_range;
use crate::record;
use crate::rules::{ROOT, Reader, Role, Rules, User};
use crate::{Error, Result};

/// All users and roles of one member, and whether authentication is enabled.
///
/// The applier calls the commands in log order. A command has the same result on every member: it succeeds,
/// or returns an error and changes nothing. Records go into the caller's [`WriteTx`]. Every [`Reader`] sees
/// the new [`Rules`] at once, before that transaction is committed. The commands do not check the permissions
/// of the caller. Changing a user or role copies the two maps, but not the other records.
#[derive(Debug)]
pub struct AuthStore {
    rules: Arc<ArcSwap<Rules>>,
    /// Held while a command derives the new rules from the current ones.
    changing: Mutex<()>,
}

/// What a successful command did.
enum Outcome {
    /// The request changed users or roles: the auth revision is incremented.
    Changed,
    /// The request changed nothing, or nothing that counts for the auth revision.
    Same,
}

impl AuthStore {
    /// Loads users and roles.
    ///
    /// # Errors
    /// The backend failed, or contains an invalid record.
    pub fn open(backend: &dyn Backend) -> Result<Self> {
        let rules = Arc::new(ArcSwap::from_pointee(record::load(backend)?));
        Ok(Self { rules, changing: Mutex::new(()) })
    }

    /// Loads users and roles again, as after installing a snapshot.
    ///
    /// # Errors
    /// As [`AuthStore::open`]; the rules are then unchanged.
    pub fn reset(&self, backend: &dyn Backend) -> Result<()> {
        let rules = record::load(backend)?;
        let _changing = self.changing.lock();
        self.rules.store(Arc::new(rules));
        Ok(())
    }

    /// The current rules. They are borrowed, because counting references would cause contention between
    /// cores; clone the `Arc` to keep them.
    #[must_use]
    pub fn rules(&self) -> impl Deref<Target = Arc<Rules>> + use<> {
        self.rules.load()
    }

    /// Whether authentication is enabled. On the path of every request this is cheaper than
    /// [`rules`](Self::rules).
    #[must_use]
    pub fn enabled(&self) -> bool {
        self.rules.load().enabled
    }

    /// A handle that returns the current rules at any time.
    #[must_use]
    pub fn reader(&self) -> Reader {
        Reader(Arc::clone(&self.rules))
    }

    /// Enables authentication; does nothing if it is enabled. The auth revision does not change.
    ///
    /// # Errors
    /// [`Error::RootUserNotExist`]; [`Error::RootRoleNotExist`] if the user root does not hold the role root.
    pub fn enable(&self, tx: &mut WriteTx) -> Result<()> {
        self.change(tx, |rules, tx| {
            if !rules.enabled {
                let root = rules.user(ROOT).ok_or(Error::RootUserNotExist)?;
                if !root.is_root() {
                    return Err(Error::RootRoleNotExist);
                }
                rules.enabled = true;
                record::save_enabled(tx, true);
                record::save_revision(tx, rules.revision);
            }
            Ok(Outcome::Same)
        })
    }

    /// Disables authentication; does nothing if it is disabled. The caller must drop all simple tokens.
    ///
    /// # Errors
    /// None at present.
    pub fn disable(&self, tx: &mut WriteTx) -> Result<()> {
        self.change(tx, |rules, tx| {
            if !rules.enabled {
                return Ok(Outcome::Same);
            }
            rules.enabled = false;
            record::save_enabled(tx, false);
            Ok(Outcome::Changed)
        })
    }

    /// Adds a user. The request contains the password hash in base64: hashing here would give each member
    /// another salt.
    ///
    /// # Errors
    /// [`Error::UserEmpty`]; [`Error::UserAlreadyExist`]; [`Error::NoPasswordUser`] for a hash that is not
    /// base64.
    pub fn user_add(&self, tx: &mut WriteTx, request: &AuthUserAddRequest) -> Result<()> {
        self.change(tx, |rules, tx| {
            if request.name.is_empty() {
                return Err(Error::UserEmpty);
            }
            if rules.user(&request.name).is_some() {
                return Err(Error::UserAlreadyExist);
            }
            let options = request.options.unwrap_or_default();
            let password =
                if options.no_password { Bytes::new() } else { decode_hash(&request.hashed_password)? };
            let name = Bytes::copy_from_slice(request.name.as_bytes());
            let user = authpb::User { name, password, roles: Vec::new(), options: Some(options) };
            rules.put_user(tx, &request.name, user);
            Ok(Outcome::Changed)
        })
    }

    /// Deletes a user. The caller must drop its simple tokens.
    ///
    /// # Errors
    /// [`Error::InvalidAuthMgmt`] for root while authentication is enabled; [`Error::UserNotFound`].
    pub fn user_delete(&self, tx: &mut WriteTx, request: &AuthUserDeleteRequest) -> Result<()> {
        self.change(tx, |rules, tx| {
            if rules.enabled && request.name == ROOT {
                return Err(Error::InvalidAuthMgmt);
            }
            rules.users.remove(request.name.as_str()).ok_or(Error::UserNotFound)?;
            record::delete_user(tx, &request.name);
            Ok(Outcome::Changed)
        })
    }

    /// Changes the password of a user. The hash has the same format as in [`user_add`](Self::user_add); with an
    /// empty hash no password is accepted any more. A user created without a password stays without one. The caller
    /// must drop the user's simple tokens.
    ///
    /// # Errors
    /// [`Error::UserNotFound`]; [`Error::NoPasswordUser`] for a hash that is not base64.
    pub fn user_change_password(
        &self,
        tx: &mut WriteTx,
        request: &AuthUserChangePasswordRequest,
    ) -> Result<()> {
        self.change(tx, |rules, tx| {
            let user = rules.user(&request.name).ok_or(Error::UserNotFound)?;
            let password =
                if user.no_password() { Bytes::new() } else { decode_hash(&request.hashed_password)? };
            let user = authpb::User { password, ..user.record.clone() };
            rules.put_user(tx, &request.name, user);
            Ok(Outcome::Changed)
        })
    }

    /// Grants a role to a user; does nothing if the user holds it.
    ///
    /// # Errors
    /// [`Error::UserNotFound`]; [`Error::RoleNotFound`], except for the role root.
    pub fn user_grant_role(&self, tx: &mut WriteTx, request: &AuthUserGrantRoleRequest) -> Result<()> {
        self.change(tx, |rules, tx| {
            let user = rules.user(&request.user).ok_or(Error::UserNotFound)?;
            if request.role != ROOT && rules.role(&request.role).is_none() {
                return Err(Error::RoleNotFound);
            }
            if user.holds(&request.role) {
                return Ok(Outcome::Same);
            }
            let mut user = user.record.clone();
            user.roles.push(request.role.clone());
            user.roles.sort_unstable();
            rules.put_user(tx, &request.user, user);
            Ok(Outcome::Changed)
        })
    }

    /// Revokes a role from a user.
    ///
    /// # Errors
    /// [`Error::InvalidAuthMgmt`] for the role root of the user root while authentication is enabled;
    /// [`Error::UserNotFound`]; [`Error::RoleNotGranted`].
    pub fn user_revoke_role(&self, tx: &mut WriteTx, request: &AuthUserRevokeRoleRequest) -> Result<()> {
        self.change(tx, |rules, tx| {
            if rules.enabled && request.name == ROOT && request.role == ROOT {
                return Err(Error::InvalidAuthMgmt);
            }
            let user = rules.user(&request.name).ok_or(Error::UserNotFound)?;
            if !user.holds(&request.role) {
                return Err(Error::RoleNotGranted);
            }
            rules.put_user(tx, &request.name, user.without(&request.role));
            Ok(Outcome::Changed)
        })
    }

    /// Adds a role without permissions.
    ///
    /// # Errors
    /// [`Error::RoleEmpty`]; [`Error::RoleAlreadyExist`].
    pub fn role_add(&self, tx: &mut WriteTx, request: &AuthRoleAddRequest) -> Result<()> {
        self.change(tx, |rules, tx| {
            if request.name.is_empty() {
                return Err(Error::RoleEmpty);
            }
            if rules.role(&request.name).is_some() {
                return Err(Error::RoleAlreadyExist);
            }
            let name = Bytes::copy_from_slice(request.name.as_bytes());
            rules.put_role(tx, &request.name, authpb::Role { name, key_permission: Vec::new() });
            Ok(Outcome::Changed)
        })
    }

    /// Deletes a role, and revokes it from all users.
    ///
    /// # Errors
    /// [`Error::InvalidAuthMgmt`] for root while authentication is enabled; [`Error::RoleNotFound`].
    pub fn role_delete(&self, tx: &mut WriteTx, request: &AuthRoleDeleteRequest) -> Result<()> {
        self.change(tx, |rules, tx| {
            if rules.enabled && request.role == ROOT {
                return Err(Error::InvalidAuthMgmt);
            }
            rules.roles.remove(request.role.as_str()).ok_or(Error::RoleNotFound)?;
            record::delete_role(tx, &request.role);
            for user in rules.users.values_mut().filter(|user| user.holds(&request.role)) {
                let record = user.without(&request.role);
                record::save_user(tx, &record);
                *user = Arc::new(User::new(record));
            }
            Ok(Outcome::Changed)
        })
    }

    /// Grants a permission to a role. If the first permission with this key has the same range end, its type
    /// changes; otherwise the permission is added. This is what etcd does.
    ///
    /// # Errors
    /// [`Error::PermissionNotGiven`]; [`Error::InvalidAuthMgmt`] for an invalid range;
    /// [`Error::RoleNotFound`].
    pub fn role_grant_permission(
        &self,
        tx: &mut WriteTx,
        request: &AuthRoleGrantPermissionRequest,
    ) -> Result<()> {
        self.change(tx, |rules, tx| {
            let granted = request.perm.as_ref().ok_or(Error::PermissionNotGiven)?;
            if !is_valid_range(&granted.key, &granted.range_end) {
                return Err(Error::InvalidAuthMgmt);
            }
            let mut role = rules.role(&request.name).ok_or(Error::RoleNotFound)?.record.clone();
            let all = &mut role.key_permission;
            let first = all.partition_point(|one| one.key < granted.key);
            match all.get_mut(first) {
                Some(one) if one.key == granted.key && one.range_end == granted.range_end => {
                    one.perm_type = granted.perm_type;
                }
                _ => {
                    let behind = all.partition_point(|one| one.key <= granted.key);
                    all.insert(behind, granted.clone());
                }
            }
            rules.put_role(tx, &request.name, role);
            Ok(Outcome::Changed)
        })
    }

    /// Revokes all permissions of a role that have exactly this key and range end.
    ///
    /// # Errors
    /// [`Error::RoleNotFound`]; [`Error::PermissionNotGranted`].
    pub fn role_revoke_permission(
        &self,
        tx: &mut WriteTx,
        request: &AuthRoleRevokePermissionRequest,
    ) -> Result<()> {
        self.change(tx, |rules, tx| {
            let mut role = rules.role(&request.role).ok_or(Error::RoleNotFound)?.record.clone();
            let before = role.key_permission.len();
            role.key_permission.retain(|one| one.key != request.key || one.range_end != request.range_end);
            if role.key_permission.len() == before {
                return Err(Error::PermissionNotGranted);
            }
            rules.put_role(tx, &request.role, role);
            Ok(Outcome::Changed)
        })
    }

    /// Runs a command on a copy of the rules, and publishes the copy unless the command fails. Commands check
    /// everything before they write, so that an error leaves no record in the transaction.
    fn change(
        &self,
        tx: &mut WriteTx,
        command: impl FnOnce(&mut Rules, &mut WriteTx) -> Result<Outcome>,
    ) -> Result<()> {
        let _changing = self.changing.lock();
        let mut rules = Rules::clone(&self.rules.load());
        if let Outcome::Changed = command(&mut rules, tx)? {
            rules.revision += 1;
            record::save_revision(tx, rules.revision);
        }
        self.rules.store(Arc::new(rules));
        Ok(())
    }
}

impl Rules {
    fn put_user(&mut self, tx: &mut WriteTx, name: &str, record: authpb::User) {
        record::save_user(tx, &record);
        self.users.insert(name.into(), Arc::new(User::new(record)));
    }

    /// Replaces each user that holds the role, so that its permissions are computed again.
    fn put_role(&mut self, tx: &mut WriteTx, name: &str, record: authpb::Role) {
        record::save_role(tx, &record);
        self.roles.insert(name.into(), Arc::new(Role { record }));
        for user in self.users.values_mut().filter(|user| user.holds(name)) {
            *user = Arc::new(User::new(user.record.clone()));
        }
    }
}

impl User {
    fn without(&self, role: &str) -> authpb::User {
        let mut record = self.record.clone();
        record.roles.retain(|held| held != role);
        record
    }
}

fn decode_hash(hash: &str) -> Result<Bytes> {
    BASE64_STANDARD.decode(hash).map(Bytes::from).map_err(|_| Error::NoPasswordUser)
}
