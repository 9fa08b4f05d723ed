//! Flags for logging: level, format and destination.

use std::path::PathBuf;

use serde::Deserialize;
use tracing_subscriber::filter::LevelFilter;

use super::table::{Flag, Kind, flag, flags};
use super::value::{boolean, path, put, sorted_list};
use crate::logging::output::OLD_AUDIT_FILES;
use crate::{LogFormat, LogOutput, LogRotation};

pub(super) const FLAGS: &[Flag] = flags! {
    "log-level", Kind::Choice(LEVELS), "info", [log_level: level],
        "Lowest level to log.";
    "log-format", Kind::Choice(&["json", "console"]), "json",
        [log_format: |v| Ok(if v == "json" { LogFormat::Json } else { LogFormat::Console })],
        "Format of log lines: JSON objects, or human-readable columns.";
    "log-outputs", Kind::List, "default", [log_outputs: outputs],
        "Where to log: stderr (also default), stdout, systemd/journal, or paths of files.";
    "enable-log-rotation", Kind::Switch, "false", [enable_log_rotation: boolean],
        "Rotate the log file. --log-outputs must then have one file.";
    "log-rotation-config-json", Kind::Text, r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#,
        [log_rotation: rotation],
        "When to rotate (maxsize in MB), how many days and how many files to keep (0: all). File names are in UTC.";
    "audit-log", Kind::Path, "", [audit_log: path],
        "File, or stdout, for the audit log: JSON lines that record who changed each key, logins, and \
         rejected requests (only in etcd-rs).";
    "audit-reads", Kind::List, "", [audit_reads: sorted_list],
        "Prefixes whose reads and watches the audit log records, too; * for all keys (only in etcd-rs).";
    "audit-log-rotation-config-json", Kind::Text, "",
        [audit_log_rotation: |v| if v.is_empty() { Ok(None) } else { rotation_keeping(OLD_AUDIT_FILES, v).map(Some) }],
        "Like --log-rotation-config-json. maxbackups is 9 unless it is set. The files take at most a tenth of the data disk (only in etcd-rs).";
    "logger", Kind::Choice(&["zap", "capnslog"]), "zap", [|_, _| Ok(())],
        "Kind of log lines. They are always structured, for which zap is etcd's name.";
};

fn level(value: &str) -> Result<LevelFilter, String> {
    Ok(match value {
        "debug" => LevelFilter::DEBUG,
        "info" => LevelFilter::INFO,
        "warn" | "warning" => LevelFilter::WARN,
        _ => LevelFilter::ERROR,
    })
}

const LEVELS: &[&str] = &["debug", "info", "warn", "warning", "error", "dpanic", "panic", "fatal"];

/// Parses outputs that are separated by commas, and removes duplicates.
fn outputs(value: &str) -> Result<Vec<LogOutput>, String> {
    let mut names: Vec<&str> = value.split(',').map(str::trim).filter(|name| !name.is_empty()).collect();
    names.sort_unstable();
    names.dedup();
    if names.len() > 1 && names.contains(&"default") {
        return Err("multi logoutput for \"default\" is not supported yet".to_owned());
    }
    let output = |name| match name {
        "default" | "stderr" => LogOutput::Stderr,
        "stdout" => LogOutput::Stdout,
        "systemd/journal" => LogOutput::Journal,
        path => LogOutput::File(PathBuf::from(path)),
    };
    Ok(names.into_iter().map(output).collect())
}

/// The rotation settings in JSON. `localtime` is accepted but has no effect.
#[derive(Default, Deserialize)]
#[serde(default)]
struct RotationJson {
    maxsize: u64,
    maxage: u64,
    maxbackups: Option<usize>,
    compress: bool,
}

fn rotation(value: &str) -> Result<LogRotation, String> {
    rotation_keeping(0, value)
}

/// `backups` is the default of `maxbackups`.
fn rotation_keeping(backups: usize, value: &str) -> Result<LogRotation, String> {
    // Go matches the names in any case.
    let written: RotationJson = serde_json::from_str(&value.to_lowercase()).map_err(|error| {
        let what = if error.is_data() { "invalid" } else { "improperly formatted" };
        format!("{what} log rotation config: {error}")
    })?;
    let megabytes = if written.maxsize == 0 { 100 } else { written.maxsize };
    Ok(LogRotation {
        max_bytes: megabytes.saturating_mul(1024 * 1024),
        max_days: written.maxage,
        max_backups: written.maxbackups.unwrap_or(backups),
        compress: written.compress,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_outputs_are_names_or_paths() {
        let file = LogOutput::File("/var/log/etcd.log".into());
        assert_eq!(outputs("stdout,/var/log/etcd.log,stdout"), Ok(vec![file, LogOutput::Stdout]));
        assert_eq!(outputs("systemd/journal"), Ok(vec![LogOutput::Journal]));
        assert_eq!(
            outputs("default,stdout").unwrap_err(),
            "multi logoutput for \"default\" is not supported yet"
        );
    }

    #[test]
    fn log_rotation_settings_are_parsed_from_json() {
        let default = LogRotation::default();
        assert_eq!(rotation("{}"), Ok(default));
        let some = r#"{"MaxSize": 1, "maxAge": 2, "maxbackups": 3, "localtime": true, "compress": true}"#;
        let expected = LogRotation { max_bytes: 1024 * 1024, max_days: 2, max_backups: 3, compress: true };
        assert_eq!(rotation(some), Ok(expected));
        assert!(rotation("{").unwrap_err().starts_with("improperly formatted log rotation config: "));
        assert!(rotation(r#"{"maxsize": "x"}"#).unwrap_err().starts_with("invalid log rotation config: "));
    }

    /// Regression: `{"compress":true}` made the audit log keep all files.
    #[test]
    fn only_maxbackups_changes_the_number_of_files() {
        for (name, backups) in [("maxsize", 9), ("maxage", 9), ("maxbackups", 0)] {
            assert_eq!(
                rotation_keeping(9, &format!(r#"{{"{name}":0,"compress":true}}"#)).unwrap().max_backups,
                backups
            );
        }
    }
}
