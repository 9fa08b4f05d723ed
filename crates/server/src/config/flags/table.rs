//! The type of flags, and the table of all flags by section.

use super::value::{bare, choice, path_in_use};
use crate::config::Config;

/// Flags whose values are never logged. The user and the URLs may include a password, and the token lets
/// others join the cluster.
pub(super) const SECRETS: &[&str] = &[
    "discovery-user",
    "discovery-password",
    "discovery-token",
    "discovery-endpoints",
    "standby-user",
    "standby-password",
];

/// What the log shows in place of a secret value.
pub(super) const HIDDEN: &str = "(not shown)";

/// Applies the text of a flag to the configuration. The error says which values are allowed.
pub(super) type Set = fn(&mut Config, &str) -> Result<(), String>;

/// A flag. It is also an environment variable and a key of the configuration file.
pub(super) struct Flag {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    /// The default as it would be given on the command line.
    pub(super) default: &'static str,
    pub(super) help: &'static str,
    change: Set,
}

/// The type of a flag's values. In the configuration file, some can also be lists or maps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Any text.
    Text,
    /// The path of a file or directory.
    Path,
    /// URLs separated by commas.
    Urls,
    /// Strings separated by commas.
    List,
    /// `NAME=VALUE` pairs separated by commas, in the form for the help.
    Pairs(&'static str),
    /// One of these names, in any case.
    Choice(&'static [&'static str]),
    /// A whole number, with the unit for the help.
    Number(&'static str),
    /// A boolean. On the command line, the flag without a value means true.
    Switch,
    /// A duration with a unit. In the configuration file, a number without a unit is in nanoseconds.
    Duration,
}

pub(super) const fn flag(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    help: &'static str,
    change: Set,
) -> Flag {
    Flag { name, kind, default, help, change }
}

/// Defines flags: name, type, default, setting, help. A setting is a field of the [`Config`] with the function
/// that parses its value, or a function that changes the configuration.
macro_rules! flags {
    ($($name:literal, $kind:expr, $default:literal, [$($setting:tt)+], $help:literal;)*) => {
        &[$(flag($name, $kind, $default, $help, flags!(@ $($setting)+))),*]
    };
    (@ $($field:ident).+: $parse:expr) => {
        |config, value| put(&mut config.$($field).+, value, $parse)
    };
    (@ $change:expr) => {
        $change
    };
}
pub(super) use flags;

impl Flag {
    /// Applies a value to the configuration.
    ///
    /// # Errors
    /// The value is invalid. The text says which values are allowed.
    pub(super) fn set(&self, config: &mut Config, value: &str) -> Result<(), String> {
        let has_password =
            self.name.ends_with("-password") || (self.name.ends_with("-user") && value.contains(':'));
        let value = match self.kind {
            // Blanks and quotes may be part of a password.
            _ if has_password => value.trim_end_matches(['\r', '\n']),
            Kind::Path => path_in_use(value, bare(value))?,
            _ => bare(value),
        };
        match self.kind {
            // If the default is empty, an empty value selects it.
            Kind::Choice(names) if !(value.is_empty() && self.default.is_empty()) => {
                (self.change)(config, choice(value, names)?)
            }
            _ => (self.change)(config, value),
        }
    }
}

impl Kind {
    /// The placeholder for a value in the help.
    pub(super) fn placeholder(self) -> &'static str {
        match self {
            Self::Text => "TEXT",
            Self::Path => "PATH",
            Self::Urls => "URL,...",
            Self::List => "TEXT,...",
            Self::Choice(_) => "CHOICE",
            Self::Number(of) | Self::Pairs(of) => of,
            Self::Switch => "true|false",
            Self::Duration => "DURATION",
        }
    }
}

/// The flags by subject, in the order of the help.
pub(super) const SECTIONS: &[(&str, &[Flag])] = &[
    ("Member", super::member::FLAGS),
    ("Clustering", super::clustering::FLAGS),
    ("Discovery of the initial members", super::discovery::FLAGS),
    ("Standby", super::standby::FLAGS),
    ("Security", super::tls::FLAGS),
    ("Authentication", super::auth::FLAGS),
    ("Limits for clients", super::limits::FLAGS),
    ("Maintenance", super::maintenance::FLAGS),
    ("Monitoring", super::monitoring::FLAGS),
    ("Distributed tracing", super::traces::FLAGS),
    ("Logging", super::log::FLAGS),
    ("Accepted from etcd without effect", super::ignored::FLAGS),
];

/// Returns all flags.
pub(super) fn all() -> impl Iterator<Item = &'static Flag> {
    // Old names come first, so that current names override them.
    super::experimental::FLAGS.iter().chain(SECTIONS.iter().flat_map(|(_, flags)| *flags))
}
