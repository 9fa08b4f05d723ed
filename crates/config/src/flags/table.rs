//! The type of flags, and the table of all flags by section.

use api::GoDuration;

use super::secrets;
use super::value::{bare, choice, path_in_use, size};
use crate::{Config, url};

/// Flags with a default that an empty value selects, as in etcd. Templates write empty values for unset variables.
const EMPTY_IS_DEFAULT: &[&str] = &[
    "advertise-client-urls",
    "auto-compaction-retention",
    "distributed-tracing-address",
    "initial-advertise-peer-urls",
    "listen-client-urls",
    "listen-peer-urls",
    "log-format",
    "log-level",
    "log-outputs",
    "log-rotation-config-json",
    "metrics",
];

/// Applies the text of a flag to the settings. The error says which values are allowed.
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
    /// A number of bytes, which may have a unit.
    Size,
    /// A boolean. On the command line, the flag without a value means true.
    Switch,
    /// A duration with a unit. In the configuration file, etcd's durations may also be a number of nanoseconds.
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

/// Defines flags: name, type, default, setting, help. A setting has one of two forms:
///
/// | form | meaning |
/// |---|---|
/// | `[field: parse]` | a field of the [`Config`], with the function that parses its value |
/// | `[change]` | a function that changes the [`Config`] |
macro_rules! flags {
    ($($name:literal, $kind:expr, $default:literal, [$($setting:tt)+], $help:literal;)*) => {
        &[$(flags!(@ ($name, $kind, $default, $help) $($setting)+)),*]
    };
    (@ ($($row:expr),+) $($field:ident).+: $parse:expr) => {
        flag($($row),+, |config, value| put(&mut config.$($field).+, value, $parse))
    };
    (@ ($($row:expr),+) $change:expr) => {
        flag($($row),+, |config, value| ($change)(config, value))
    };
}
pub(super) use flags;

impl Flag {
    /// Whether etcd's lenient rules for durations apply. With our own flag, a mistake would turn a safeguard off.
    pub(super) fn is_duration_of_etcd(&self) -> bool {
        self.name != "watch-leaderless-timeout"
    }

    /// Applies a value to the settings.
    ///
    /// # Errors
    /// The value is invalid. The text says which values are allowed.
    pub(super) fn set(&self, config: &mut Config, value: &str) -> Result<(), String> {
        let has_password =
            self.name.ends_with("-password") || (self.name.ends_with("-user") && value.contains(':'));
        if has_password {
            // Blanks and quotes may be part of a password.
            return (self.change)(config, value.trim_end_matches(['\r', '\n']));
        }
        secrets::check(self.name, value)?;
        self.set_bare(config, value).map_err(|why| url::safe_error(value, why))
    }

    fn set_bare(&self, config: &mut Config, value: &str) -> Result<(), String> {
        let is_negative = |text| GoDuration::parse(text).is_ok_and(|duration| duration.to_std().is_none());
        let value = match (self.kind, bare(value)) {
            // A later error would quote the path, including the password of a URL.
            (Kind::Path, bare) if bare.contains("://") && bare.contains('@') => {
                return Err("must be a path".to_owned());
            }
            (Kind::Path, bare) => path_in_use(value, bare)?,
            (_, "") if EMPTY_IS_DEFAULT.contains(&self.name) => self.default,
            // etcd only tests whether a duration is above zero, so a negative duration acts like zero.
            (Kind::Duration, text) if self.is_duration_of_etcd() && is_negative(text) => "0s",
            (_, bare) => bare,
        };
        match self.kind {
            // If the default is empty, an empty value selects it.
            Kind::Choice(names) if !(value.is_empty() && self.default.is_empty()) => {
                (self.change)(config, choice(value, names)?)
            }
            Kind::Size if !value.is_empty() => (self.change)(config, &size(value)?.to_string()),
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
            Self::Size => "BYTES",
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
    ("Restore from a continuous backup", super::restore::FLAGS),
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
