//! Notices about the configuration. They are collected while it is read, and logged when logging is set up.

use std::net::IpAddr;
use std::path::PathBuf;

use super::startup;

/// The largest recommended request limit, as in etcd. Larger requests delay all others.
pub(super) const REQUEST_BYTES_RECOMMENDED: usize = 10 * 1024 * 1024;

/// Notices about the configuration, to be logged at startup.
#[derive(Debug, Default)]
pub struct StartupNotices {
    notices: Vec<StartupNotice>,
    /// The settings that differ from their defaults, without secrets.
    pub(super) settings: startup::ChangedSettings,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum StartupNotice {
    /// The configuration was read from this file only.
    FromFile(PathBuf),
    /// The file contains an unknown key. Its value may be secret and is not logged.
    UnknownKey { key: String, line: u64 },
    /// An environment variable was used. The value is without secrets.
    Used { name: String, value: String },
    /// The name of an unknown variable that begins with `ETCD_`. Its value may be a secret of another program
    /// and is not logged.
    Unrecognized(String),
    /// A flag without effect was given.
    Unneeded { flag: String, why: &'static str },
    /// A flag was given by its old name.
    Renamed { flag: String, now: &'static str },
    /// The request limit, in bytes, is larger than recommended.
    LargeRequests(usize),
    /// The member has the default name.
    DefaultName,
    /// The member listens on all addresses and advertises this host, because no other was configured.
    DefaultHost(IpAddr),
    /// The data directory was not configured, and this default is used.
    DefaultDataDir(PathBuf),
}

impl StartupNotices {
    pub(super) fn push(&mut self, notice: StartupNotice) {
        self.notices.push(notice);
    }

    /// The flags, variables and keys that are given, but unknown or without effect.
    #[doc(hidden)]
    #[must_use]
    pub fn ignored(&self) -> Vec<String> {
        let name = |notice: &StartupNotice| match notice {
            StartupNotice::UnknownKey { key: name, .. } | StartupNotice::Unrecognized(name) => {
                Some(name.clone())
            }
            StartupNotice::Unneeded { flag, .. } => Some(format!("--{flag}")),
            _ => None,
        };
        self.notices.iter().filter_map(name).collect()
    }

    /// Logs the start of the server, and then the notices, with etcd's messages where it has them.
    pub fn log(&self) {
        startup::log_start(&self.settings);
        for notice in &self.notices {
            notice.log();
        }
    }

    #[cfg(test)]
    pub(super) fn contains(&self, notice: &StartupNotice) -> bool {
        self.notices.contains(notice)
    }
}

impl StartupNotice {
    fn log(&self) {
        match self {
            Self::FromFile(path) => tracing::info!(
                path = %path.display(),
                "loaded server configuration, other configuration command line flags and environment variables \
                 will be ignored if provided"
            ),
            Self::UnknownKey { key, line } => {
                tracing::warn!(key, line, "ignored unknown key in configuration file");
            }
            Self::Used { name, value } => tracing::info!(
                variable_name = name,
                variable_value = value,
                "recognized and used environment variable"
            ),
            Self::Unrecognized(name) => {
                tracing::warn!(environment_variable = name, "unrecognized environment variable");
            }
            Self::Unneeded { flag, why } => tracing::warn!(flag, why, "flag has no effect"),
            Self::Renamed { flag, now } => {
                tracing::warn!(
                    "--{flag} is deprecated in v3.6 and will be decommissioned in v3.7. Use '{now}' instead."
                );
            }
            Self::LargeRequests(bytes) => tracing::warn!(
                max_request_bytes = bytes,
                recommended_request_bytes = REQUEST_BYTES_RECOMMENDED,
                "exceeded recommended request limit"
            ),
            Self::DefaultName => tracing::warn!(
                "it isn't recommended to use default name, please set a value for --name. Please note that etcd \
                 might run into issue when multiple members have the same default name"
            ),
            Self::DefaultHost(host) => {
                tracing::info!(host = %host, "detected default host for advertise");
            }
            Self::DefaultDataDir(path) => {
                tracing::warn!(data_dir = %path.display(), "'data-dir' was empty; using default");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Seek as _};
    use std::sync::Arc;

    use crate::flags::{Parsed, parse};

    /// The log of a start with these arguments and variables.
    fn logged(arguments: &[&str], variables: &[(&str, &str)]) -> String {
        let environment: Vec<_> =
            variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let arguments = arguments.iter().map(|argument| (*argument).to_owned());
        let Ok(Parsed::Config(_, notices)) = parse(arguments, &environment) else {
            panic!("the arguments are valid")
        };
        let file = Arc::new(tempfile::tempfile().unwrap());
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(Arc::clone(&file)).finish();
        tracing::subscriber::with_default(subscriber, || notices.log());
        let mut written = &*file;
        let mut log = String::new();
        written.rewind().unwrap();
        written.read_to_string(&mut log).unwrap();
        log
    }

    /// The log showed the values of all variables that begin with `ETCD_`, including the password for the
    /// discovery endpoints.
    #[test]
    fn secret_settings_are_not_logged() {
        let variables = [
            ("ETCD_NAME", "infra1"),
            ("ETCD_DISCOVERY_USER", "registrar:hidden"),
            ("ETCD_DISCOVERY_PASSWORD", "hidden"),
            ("ETCD_DISCOVERY_TOKEN", "hidden"),
            ("ETCD_DISCOVERY_ENDPOINTS", "http://registrar:hidden@127.0.0.1:1"),
            ("ETCD_ROOT_PASSWORD", "hidden"),
        ];
        let log = logged(&[], &variables);
        assert!(log.contains("infra1") && !log.contains("hidden"), "{log}");
        assert!(variables.iter().all(|(name, _)| log.contains(name)), "{log}");
        let log = logged(&["--discovery-token=hidden", "--discovery-endpoints=hidden:1"], &[]);
        assert!(log.contains(r#"discovery-token\":\"(not shown)"#) && !log.contains("hidden"), "{log}");
    }

    /// The log showed the names and values of the program, such as `client-tls.settings.cert-file` and
    /// `LevelFilter::DEBUG`.
    #[test]
    fn changed_settings_have_the_names_of_flags_and_the_types_of_etcd() {
        let arguments = [
            "--trusted-ca-file=/ca",
            "--log-level",
            "debug",
            "--heartbeat-interval=100",
            "--quota-backend-bytes=-1",
            "--pre-vote=no",
            "--host-whitelist=a,b",
        ];
        let environment = [("ETCD_ELECTION_TIMEOUT".to_owned(), "2_000".to_owned())];
        let Ok(Parsed::Config(_, notices)) = parse(arguments.into_iter().map(str::to_owned), &environment)
        else {
            panic!("the arguments are valid")
        };
        let expected = serde_json::json!({
            "trusted-ca-file": "/ca", "log-level": "debug", "quota-backend-bytes": -1, "pre-vote": false,
            "host-whitelist": ["a", "b"], "election-timeout": "2s",
        });
        assert_eq!(serde_json::Value::from(notices.settings), expected);
    }
}
