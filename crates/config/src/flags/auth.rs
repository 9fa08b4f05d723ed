//! Flags for authentication: tokens and passwords.

use std::time::Duration;

use super::table::{Flag, Kind, flag, flags};
use super::value::{number, path, put, sorted_list, unless_zero};

pub(super) const FLAGS: &[Flag] = flags! {
    "auth-token", Kind::Text, "simple", [auth_token: token],
        "Kind of authentication tokens: simple, or jwt,sign-method=METHOD,pub-key=FILE,priv-key=FILE,ttl=5m.";
    "auth-token-ttl", Kind::Number("SECONDS"), "300",
        [auth_token_ttl: |v| unless_zero(number(v), 300).map(Duration::from_secs)],
        "Time after its last use at which a simple token expires.";
    "auth-root-password-file", Kind::Path, "", [auth_root_password_file: path],
        "If authentication is disabled at the start, give root this password and enable authentication before \
         serving clients. A restore sets the password, too (only in etcd-rs).";
    "auth-root-users", Kind::List, "", [auth_root_users: sorted_list],
        "With --auth-root-password-file: further users with the role root and without a password. They are created \
         when authentication is enabled, and after a restore (only in etcd-rs).";
    "bcrypt-cost", Kind::Number("4..31"), "10", [bcrypt_cost: number],
        "Cost of hashing passwords with bcrypt; each step doubles the time.";
};

/// Checks the kind. The options of JWTs are checked when the member starts, since they name files.
fn token(value: &str) -> Result<String, String> {
    match value.split(',').next() {
        Some("" | "simple" | "jwt") => Ok(value.to_owned()),
        _ => Err("must be simple, or jwt with its options".to_owned()),
    }
}
