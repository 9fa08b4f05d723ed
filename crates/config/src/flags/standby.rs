//! Flags of a standby.

use super::table::{Flag, Kind, flag, flags};
use super::value::{list, path, put, text};
use crate::url;

/// Rejects credentials while the list is one text, because a password may have a comma.
fn source_urls(value: &str) -> Result<Vec<String>, String> {
    if url::replace_credentials(value, "") != value {
        return Err("a URL must not contain a user".to_owned());
    }
    list(value)
}

pub(super) const FLAGS: &[Flag] = flags! {
    "standby-of", Kind::List, "", [standby.of: source_urls],
        "Client URLs of an etcd or etcd-rs. A new cluster replicates that source, and forwards writes to it \
         until `standby promote` (only in etcd-rs, like the flags below).";
    "standby-cacert", Kind::Path, "", [standby.cacert: path],
        "CA certificates that verify the source of a standby.";
    "standby-cert", Kind::Path, "", [standby.cert: path],
        "Client certificate for the source.";
    "standby-key", Kind::Path, "", [standby.key: path],
        "Private key of --standby-cert.";
    "standby-user", Kind::Text, "", [standby.user: text],
        "User of the source with the role root, or USER:PASSWORD.";
    "standby-password", Kind::Text, "", [standby.password: text],
        "Password of --standby-user.";
};
