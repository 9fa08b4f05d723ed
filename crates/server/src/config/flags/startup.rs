//! Logs the version, the arguments and the changed settings at startup.

use std::time::Duration;

use serde_json::{Map, Value};

use super::table::{Flag, Kind};
use super::table::{HIDDEN, SECRETS};
use super::value::{bare, boolean, list, number, size};
use super::{ETCD_VERSION, commit};

/// The settings that differ from their defaults, by the names of their flags.
pub(super) type ChangedSettings = Map<String, Value>;

/// Returns the value of a flag for the log, with the JSON type that etcd's log has for it. Secrets are hidden.
pub(super) fn logged_value(flag: &Flag, typed: &str) -> Value {
    if SECRETS.contains(&flag.name) {
        return HIDDEN.into();
    }
    let text = bare(typed);
    let value = match flag.kind {
        Kind::Number("MILLISECONDS") => {
            number::<u64>(text).map(|millis| format!("{:?}", Duration::from_millis(millis)).into())
        }
        Kind::Number(_) => number::<i64>(text).map(Value::from),
        Kind::Size => size(text).and_then(|bytes| number::<i64>(&bytes.to_string())).map(Value::from),
        Kind::Switch => boolean(text).map(Value::from),
        Kind::Urls | Kind::List => list(text).map(Value::from),
        _ => Ok(text.into()),
    };
    value.unwrap_or_else(|_| text.into())
}

/// Logs the first message of the server, with the settings that differ from their defaults.
pub(super) fn log_start(settings: &ChangedSettings) {
    let flattened = Value::from(settings.clone()).to_string();
    tracing::info!(
        etcd_rs_version = env!("CARGO_PKG_VERSION"),
        etcd_version = ETCD_VERSION,
        git_sha = commit(),
        args = without_secrets(std::env::args()).join(" "),
        flattened,
        "starting an etcd server"
    );
}

/// Returns the arguments without the values of secret flags.
fn without_secrets(arguments: impl Iterator<Item = String>) -> Vec<String> {
    let mut is_value_secret = false;
    let shown = arguments.map(|argument| {
        if std::mem::take(&mut is_value_secret) {
            return HIDDEN.to_owned();
        }
        let (flag, value) =
            argument.split_once('=').map_or((&*argument, None), |(flag, value)| (flag, Some(value)));
        if !flag.starts_with('-') || !SECRETS.contains(&flag.trim_start_matches('-')) {
            return argument;
        }
        is_value_secret = value.is_none();
        if is_value_secret { argument } else { format!("{flag}={HIDDEN}") }
    });
    shown.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_secret_flags_are_not_logged() {
        let shown = |line: &str| without_secrets(line.split(' ').map(str::to_owned)).join(" ");
        assert_eq!(
            shown("etcd-rs --name a -discovery-password hidden --discovery-user=root:hidden --max-wals=5"),
            "etcd-rs --name a -discovery-password (not shown) --discovery-user=(not shown) --max-wals=5"
        );
        assert_eq!(
            shown("etcd-rs --discovery-token=hidden --discovery-endpoints http://root:hidden@a:1 --name a"),
            "etcd-rs --discovery-token=(not shown) --discovery-endpoints (not shown) --name a"
        );
    }
}
