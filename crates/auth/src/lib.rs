//! Authentication and authorization: users, roles, permissions, passwords and tokens.
//!
//! A user holds roles, and a role permits reading or writing ranges of keys. A user has the union of the
//! permissions of its roles; a user with the role `root` may do everything. While authentication is off,
//! every request is permitted. Each change of users or roles increments the *auth revision*; an [`Identity`]
//! established at an older revision is refused.
//!
//! - [`AuthStore`] applies the commands from the raft log, with the same result on every member. It writes
//!   the records to the transaction that the caller commits.
//! - [`Rules`] is an immutable view of users and roles for permission checks; a [`Reader`] returns the
//!   current one without a lock. The applier checks each entry against the current rules. A local read is
//!   checked before and [after the read](Rules::check_after_read).
//! - [`Tokens`] finds the user of a token, and [`Passwords`] verifies passwords. The `Debug` output of both
//!   contains no secrets.
//!
//! Callers pass in the time. [`Passwords`] has threads of its own, because bcrypt is slow by design, and
//! [`Tokens`] reads the key files of JWTs. Random numbers (salts, tokens, the key of the password cache) come
//! from the operating system. They are drawn before an entry is proposed, never while one is applied.
//!
//! ```
//! use api::authpb::{Permission, permission::Type};
//! use api::etcdserverpb::{
//!     AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
//! };
//! use backend::{Backend, MemBackend};
//! use etcd_rs_auth::{Access, AuthStore, Error, Identity};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let backend = MemBackend::new();
//! let store = AuthStore::open(&backend)?;
//! let mut tx = backend.begin();
//! for name in ["root", "ann"] {
//!     store.user_add(&mut tx, &AuthUserAddRequest { name: name.into(), ..Default::default() })?;
//!     store.role_add(&mut tx, &AuthRoleAddRequest { name: name.into() })?;
//!     store.user_grant_role(&mut tx, &AuthUserGrantRoleRequest { user: name.into(), role: name.into() })?;
//! }
//! let perm = Some(Permission { perm_type: Type::Read.into(), key: "a".into(), range_end: "b".into() });
//! store.role_grant_permission(&mut tx, &AuthRoleGrantPermissionRequest { name: "ann".into(), perm })?;
//! store.enable(&mut tx)?;
//! backend.commit(tx)?;
//!
//! let rules = store.reader().rules();
//! let ann = Identity { username: "ann".into(), revision: rules.revision() };
//! assert!(rules.check(Some(&ann), Access::Read, b"a1", b"a9").is_ok());
//! assert!(matches!(rules.check(Some(&ann), Access::Write, b"a1", b""), Err(Error::PermissionDenied)));
//! assert!(matches!(rules.check(None, Access::Read, b"a1", b""), Err(Error::UserEmpty)));
//! # Ok(())
//! # }
//! ```

mod error;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod password;
mod permission;
mod record;
mod rules;
mod store;
mod token;

pub use error::{Error, Result};
pub use password::{DEFAULT_BCRYPT_COST, Passwords};
pub use permission::{Access, is_valid_range};
pub use rules::{Identity, Reader, Role, Rules, User};
pub use store::AuthStore;
pub use token::{Now, Tokens};
