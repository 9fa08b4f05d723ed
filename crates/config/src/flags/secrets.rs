//! Keeps secrets in the settings out of errors and the log.

use crate::url;

/// Flags whose values are never shown. The user and the URLs may include a password, and the token lets
/// others join the cluster.
const SECRET_FLAGS: &[&str] = &[
    "discovery-user",
    "discovery-password",
    "discovery-token",
    "discovery-endpoints",
    "standby-user",
    "standby-password",
];

/// What errors and the log show in place of a secret.
pub(super) const HIDDEN: &str = "(not shown)";

/// Whether the value of a flag, or a part that has lost its quotes, may be a secret.
pub(super) fn is_secret(flag: &str) -> bool {
    SECRET_FLAGS.contains(&flag) || flag == "auth-token"
}

/// Returns the value of a flag as errors and the log may show it. The flag may be unknown.
pub(super) fn shown(flag: &str, value: &str) -> String {
    if flag == "auth-token" {
        // Users put a key where the options take the path of its file.
        return match value.split_once(',') {
            None if matches!(value, "" | "simple" | "jwt") => value.to_owned(),
            Some((kind @ ("simple" | "jwt"), _)) => format!("{kind},{HIDDEN}"),
            _ => HIDDEN.to_owned(),
        };
    }
    let may_be_password = flag.ends_with("-password-file") && !std::path::Path::new(value).exists();
    if is_secret(flag) || may_be_password || check(flag, value).is_err() {
        return HIDDEN.to_owned();
    }
    let value = url::replace_credentials(value, &format!("{HIDDEN}@"));
    // The query of a bucket's URL may have a signature.
    match value.split_once('?') {
        Some((url, _)) if url.contains("://") => format!("{url}?{HIDDEN}"),
        _ => value,
    }
}

/// What is wrong with a value for which [`has_lines_after_carriage_returns`] is true.
pub(super) const CARRIAGE_RETURNS: &str =
    "includes the next lines of an environment file whose lines end with CR; save that file with LF";

/// Whether a value includes further settings. A shell and Docker do not take CR alone for a line end, so the first variable
/// of such a file gets all others.
pub(super) fn has_lines_after_carriage_returns(value: &str) -> bool {
    value.split('\r').skip(1).any(|line| !line.starts_with('\n') && line.trim_start().starts_with("ETCD_"))
}

/// Rejects a value that has got a secret by mistake, because later errors quote paths and names.
///
/// # Errors
/// The value is a key, or includes further lines of an environment file.
pub(super) fn check(flag: &str, value: &str) -> Result<(), String> {
    let is_hex_key = |word: &str| word.len() == 64 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    // A password or a token may look like the lines of a key.
    let names_file = ["-file", "-key", "-cert", "-cacert"].iter().any(|end| flag.ends_with(end));
    if value.contains("-----BEGIN")
        || (names_file && tls::is_key_text(value))
        || (flag == "backup-key-file" && value.split_whitespace().any(is_hex_key))
    {
        return Err("has a key or a certificate; give the path of its file".to_owned());
    }
    if has_lines_after_carriage_returns(value) {
        return Err(CARRIAGE_RETURNS.to_owned());
    }
    if value.lines().skip(1).any(|line| line.contains("ETCD_")) {
        return Err("includes the next lines of an environment file; close its quotes".to_owned());
    }
    Ok(())
}

/// Returns the arguments of a process as the log may show them.
pub(super) fn shown_arguments(arguments: impl Iterator<Item = String>) -> Vec<String> {
    let mut flag = String::new();
    let show = |argument: String| {
        let before = std::mem::take(&mut flag);
        if !argument.starts_with('-') || is_secret(&before) || check(&before, &argument).is_err() {
            return shown(&before, &argument);
        }
        if let Some((name, value)) = argument.split_once('=') {
            return format!("{name}={}", shown(name.trim_start_matches('-'), value));
        }
        argument.trim_start_matches('-').clone_into(&mut flag);
        argument
    };
    arguments.map(show).collect()
}

#[cfg(test)]
mod tests;
