//! Logs the version, the arguments and the changed settings at startup.

use std::time::Duration;

use serde_json::{Map, Value};

use super::table::{Flag, Kind};
use super::value::{bare, boolean, list, number, size};
use super::{ETCD_VERSION, commit, secrets};

/// The settings that differ from their defaults, by the names of their flags.
pub(super) type ChangedSettings = Map<String, Value>;

/// Returns the value of a flag for the log, with the JSON type that etcd's log has for it. Secrets are hidden.
pub(super) fn logged_value(flag: &Flag, typed: &str) -> Value {
    let text = &*secrets::shown(flag.name, bare(typed));
    if text == secrets::HIDDEN {
        return text.into();
    }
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
        args = secrets::shown_arguments(std::env::args_os().map(|arg| arg.to_string_lossy().into_owned()))
            .join(" "),
        flattened,
        "starting an etcd server"
    );
}
