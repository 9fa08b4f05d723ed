//! Refuses a key that restricts access, but is in a place where it has no effect.
//!
//! Other unknown keys are only logged. Without one of these, the member would serve callers that its operator has meant to
//! keep out. The names of the flags suggest the wrong places: the top level, or `peer-` inside the peers' section.

use super::yaml::Node;
use super::{all_flags, as_typed, path_of};
use crate::flags::Given;
use crate::flags::startup::logged_value;

/// The names under which users write a restriction, and its flags for clients and for peers.
const RESTRICTIONS: &[(&[&str], [&str; 2])] = &[
    (&["client-cert-auth", "cert-auth"], ["client-cert-auth", "peer-client-cert-auth"]),
    (&["trusted-ca-file", "client-trusted-ca-file"], ["trusted-ca-file", "peer-trusted-ca-file"]),
    (
        &["allowed-cn", "cert-allowed-cn", "client-cert-allowed-cn"],
        ["client-cert-allowed-cn", "peer-cert-allowed-cn"],
    ),
    (
        &["allowed-hostname", "cert-allowed-hostname", "client-cert-allowed-hostname"],
        ["client-cert-allowed-hostname", "peer-cert-allowed-hostname"],
    ),
    (&["crl-file", "client-crl-file"], ["client-crl-file", "peer-crl-file"]),
];

/// Checks the unknown key at `path`.
///
/// # Errors
/// The key asks for a restriction that the file does not have in the right place.
pub(super) fn check(path: &[&str], node: &Node, given: &Given) -> Result<(), String> {
    let (section, key) = match path {
        [key] => ("", key),
        [section, key] => (*section, key),
        _ => return Ok(()),
    };
    let key = key.to_ascii_lowercase().replace('_', "-");
    let name = key.strip_prefix("peer-").unwrap_or(&key);
    let is_for_peers = name != key || section.eq_ignore_ascii_case("peer-transport-security");
    let Some((_, flags)) = RESTRICTIONS.iter().find(|(names, _)| names.contains(&name)) else {
        return Ok(());
    };
    let flag = all_flags()
        .find(|flag| flag.name == flags[usize::from(is_for_peers)])
        .expect("a restriction is a flag");
    let is_harmless = as_typed(flag, &node.value).is_ok_and(|text| {
        let value = logged_value(flag, &text);
        text.is_empty() || value == false || given.settings.get(flag.name) == Some(&value)
    });
    if is_harmless {
        return Ok(());
    }
    let place = match path_of(flag.name)[..] {
        [section, key] => format!("{key}, indented below {section}"),
        _ => format!("{} at the top level", flag.name),
    };
    Err(format!(
        "line {}: {} has no effect in this place, so the member would not restrict its callers. Write it as {place}",
        node.line,
        path.join(".")
    ))
}
