//! The configuration file: YAML with etcd's keys.
//!
//! The keys are the names of the flags, in any case. As in etcd, unknown keys are ignored and logged, and the
//! last value of a repeated key counts. TLS and discovery have their own sections. Lists can be written as
//! YAML lists or separated by commas. Durations have a unit; etcd's may also be in nanoseconds.
//!
//! The file may hold passwords, so errors name the line and the key, but not the value.
//!
//! ```yaml
//! name: node1
//! listen-peer-urls: http://10.0.0.1:2380
//! corrupt-check-time: 10m
//! peer-transport-security:
//!   cert-file: /etc/etcd/peer.crt
//! ```

#[cfg(any(test, feature = "fuzzing"))]
pub(super) mod fuzzing;
mod misplaced;
mod yaml;

use std::collections::BTreeMap;

use super::Given;
use super::secrets::HIDDEN;
use super::table::{self, Flag, Kind, flag, flags};
use super::value::{list, number, put};
use crate::Config;
use yaml::{Map, Node, Value, parse};

/// A section of the file, in which flags have other names.
struct Section {
    path: &'static [&'static str],
    /// Each key and the name of its flag.
    keys: &'static [(&'static str, &'static str)],
}

const SECTIONS: &[Section] = &[
    Section {
        path: &["client-transport-security"],
        keys: &[
            ("cert-file", "cert-file"),
            ("key-file", "key-file"),
            ("client-cert-file", "client-cert-file"),
            ("client-key-file", "client-key-file"),
            ("client-cert-auth", "client-cert-auth"),
            ("trusted-ca-file", "trusted-ca-file"),
            ("auto-tls", "auto-tls"),
            ("allowed-cn", "client-cert-allowed-cn"),
            ("allowed-hostname", "client-cert-allowed-hostname"),
        ],
    },
    Section {
        path: &["peer-transport-security"],
        keys: &[
            ("cert-file", "peer-cert-file"),
            ("key-file", "peer-key-file"),
            ("client-cert-file", "peer-client-cert-file"),
            ("client-key-file", "peer-client-key-file"),
            ("client-cert-auth", "peer-client-cert-auth"),
            ("trusted-ca-file", "peer-trusted-ca-file"),
            ("auto-tls", "peer-auto-tls"),
            ("allowed-cn", "peer-cert-allowed-cn"),
            ("allowed-hostname", "peer-cert-allowed-hostname"),
            ("skip-client-san-verification", "peer-skip-client-san-verification"),
        ],
    },
    Section {
        path: &["socket-options"],
        keys: &[("reuse-port", "socket-reuse-port"), ("reuse-address", "socket-reuse-address")],
    },
    Section { path: &["discovery-config"], keys: &[("token", "discovery-token")] },
    Section {
        path: &["discovery-config", "client"],
        keys: &[
            ("endpoints", "discovery-endpoints"),
            ("dial-timeout", "discovery-dial-timeout"),
            ("request-timeout", "discovery-request-timeout"),
            ("keepalive-time", "discovery-keepalive-time"),
            ("keepalive-timeout", "discovery-keepalive-timeout"),
        ],
    },
    Section {
        path: &["discovery-config", "client", "secure"],
        keys: &[
            ("cert", "discovery-cert"),
            ("key", "discovery-key"),
            ("cacert", "discovery-cacert"),
            ("insecure-transport", "discovery-insecure-transport"),
            ("insecure-skip-tls-verify", "discovery-insecure-skip-tls-verify"),
        ],
    },
    Section {
        path: &["discovery-config", "client", "auth"],
        keys: &[("username", "discovery-user"), ("password", "discovery-password")],
    },
];

/// Flags that are not allowed in the file. etcd ignores the last two in a file, and its own sample file
/// contains them.
const FLAGS_ONLY: &[&str] =
    &["config-file", "raft-read-timeout", "raft-write-timeout", "discovery-fallback", "v2-deprecation"];

/// Settings for which etcd has a key, but no flag.
const FILE_ONLY: &[Flag] = flags! {
    "client-cert-allowed-cn", Kind::List, "", [client_tls.settings.allowed_cns: list], "";
};

/// Keys whose empty value etcd ignores only in the file. etcd also ignores an empty list of URLs there.
const EMPTY_IS_UNSET: &[&str] = &["initial-cluster-state", "enable-v2"];

/// The contents of a configuration file.
#[derive(Debug)]
pub(super) struct Contents {
    pub(super) config: Config,
    pub(super) given: Given,
    /// Unknown keys with their lines.
    pub(super) unknown: Vec<(String, u64)>,
    /// The flags in the file with their lines.
    pub(super) lines: KeyLines,
}

pub(super) type KeyLines = Vec<(&'static str, u64)>;

/// Adds the file, and the lines of the flags that the error names, to the error of a check of several flags.
pub(super) fn locate(path: &str, lines: &KeyLines, error: &str) -> String {
    let words: Vec<&str> = error.split(|c: char| c != '-' && !c.is_ascii_alphanumeric()).collect();
    let named = lines.iter().filter(|(flag, _)| words.contains(&format!("--{flag}").as_str()));
    let lines: Vec<String> = named.map(|(_, line)| format!("line {line}")).collect();
    let place = if lines.is_empty() { String::new() } else { format!("{}: ", lines.join(", ")) };
    format!("{path}: {place}{error}")
}

/// Reads a configuration file.
///
/// # Errors
/// The file cannot be read, is not valid YAML, or has an invalid value. The text contains the line and the
/// allowed values.
pub(super) fn read(path: &str) -> Result<Contents, String> {
    let bytes = std::fs::read(path).map_err(|error| format!("open {path}: {}", go_text(&error)))?;
    let text = String::from_utf8(bytes).map_err(|_| format!("{path}: the file is not UTF-8 text"))?;
    contents(&text).map_err(|why| format!("{path}: {why}"))
}

/// Whether a configuration file is valid now, and does not force a new cluster. An empty file may be half written, and a pipe
/// may never end.
pub fn is_unforced_in(path: &std::path::Path) -> bool {
    let contents = path.to_str().filter(|_| path.is_file()).and_then(|path| read(path).ok());
    contents.is_some_and(|contents| !contents.lines.is_empty() && !contents.config.force_new_cluster)
}

/// The plain values at the top of a configuration file, by their keys in lower case. It checks no value. `None` if the text
/// is not valid YAML.
#[must_use]
pub fn values(text: &str) -> Option<BTreeMap<String, String>> {
    let value = |(key, node): (String, Node)| Some((key.to_lowercase(), word(&node.value)?.to_owned()));
    Some(parse(text).ok()?.into_iter().filter_map(value).collect())
}

/// Returns the system's error text without the error number, as in Go.
fn go_text(error: &std::io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_lowercase()
}

fn contents(text: &str) -> Result<Contents, String> {
    let keys = parse(text)?;
    let mut found = Found::default();
    found.search(&keys, &mut Vec::new())?;
    let mut config = Config::default();
    let mut given = Given::default();
    // The table has old names first, so that current names override them.
    for flag in all_flags() {
        for (_, path, node) in found.flags.iter().filter(|(found, ..)| found.name == flag.name) {
            let text = as_typed(flag, &node.value).map_err(|why| refused(path, node.line, why))?;
            flag.set(&mut config, &text).map_err(|why| refused(path, node.line, &why))?;
            given.add(flag, &text);
        }
    }
    for (path, node) in &found.unknown {
        misplaced::check(path, node, &given)?;
    }
    let unknown = found.unknown.iter().map(|(path, node)| (shown_key(path), node.line)).collect();
    let mut lines: KeyLines = found.flags.iter().map(|(flag, _, node)| (flag.name, node.line)).collect();
    lines.sort_by_key(|(_, line)| *line);
    Ok(Contents { config, given, unknown, lines })
}

fn all_flags() -> impl Iterator<Item = &'static Flag> {
    table::all().chain(FILE_ONLY)
}

/// Names an unknown key. A missing blank or quote turns a part of a password into a key.
fn shown_key(path: &[&str]) -> String {
    let is_name = |key: &str| key.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'));
    let mut shown = path.to_vec();
    if let [sections @ .., key] = &mut shown[..]
        && (!is_name(key) || sections.last().is_some_and(|section| section.eq_ignore_ascii_case("auth")))
    {
        *key = HIDDEN;
    }
    shown.join(".")
}

/// The keys of a file that have a value.
#[derive(Default)]
struct Found<'a> {
    flags: Vec<(&'static Flag, String, &'a Node)>,
    unknown: Vec<(Vec<&'a str>, &'a Node)>,
}

impl<'a> Found<'a> {
    /// Searches the file, or the section at `path`.
    fn search(&mut self, keys: &'a Map, path: &mut Vec<&'a str>) -> Result<(), String> {
        for (key, node) in keys.iter().filter(|(_, node)| node.value != Value::Null) {
            path.push(key);
            if is_section(path) {
                if node.value == Value::Scalar(String::new()) {
                    path.pop();
                    continue;
                }
                let Value::Map(keys) = &node.value else {
                    let why = "must have keys of its own, indented below it";
                    return Err(refused(&path.join("."), node.line, why));
                };
                self.search(keys, path)?;
            } else if let Some(flag) = flag_of(path) {
                let may_be_empty = flag.kind == Kind::Urls || EMPTY_IS_UNSET.contains(&flag.name);
                if !may_be_empty || node.value != Value::Scalar(String::new()) {
                    self.flags.push((flag, path.join("."), node));
                }
            } else {
                self.unknown.push((path.clone(), node));
            }
            path.pop();
        }
        Ok(())
    }
}

fn refused(path: &str, line: u64, why: &str) -> String {
    format!("line {line}: invalid value for {path}: {why}")
}

fn is_section(path: &[&str]) -> bool {
    SECTIONS.iter().any(|section| section.path.len() >= path.len() && same(&section.path[..path.len()], path))
}

/// Returns the flag for a key and its sections.
fn flag_of(path: &[&str]) -> Option<&'static Flag> {
    let (key, outer) = path.split_last()?;
    let name = if outer.is_empty() {
        Some(*key).filter(|key| !is_elsewhere(key))
    } else {
        let section = SECTIONS.iter().find(|section| same(section.path, outer))?;
        section.keys.iter().find(|(known, _)| known.eq_ignore_ascii_case(key)).map(|(_, flag)| *flag)
    };
    all_flags().find(|flag| flag.name.eq_ignore_ascii_case(name.unwrap_or_default()))
}

/// Whether a flag is allowed only in a section, or not in the file at all.
fn is_elsewhere(name: &str) -> bool {
    let in_sections = SECTIONS.iter().flat_map(|section| section.keys).map(|(_, flag)| flag);
    FLAGS_ONLY.iter().chain(in_sections).any(|flag| flag.eq_ignore_ascii_case(name))
}

fn same(known: &[&str], path: &[&str]) -> bool {
    known.len() == path.len() && known.iter().zip(path).all(|(known, key)| known.eq_ignore_ascii_case(key))
}

/// Converts a value to its form on the command line.
fn as_typed(flag: &Flag, value: &Value) -> Result<String, &'static str> {
    let joined = |words: Option<Vec<String>>| Ok(words.ok_or("must be a list of texts")?.join(","));
    match (flag.kind, value) {
        // etcd reads a bare number as nanoseconds. Our own flag requires a unit.
        (Kind::Duration, Value::Scalar(text)) if flag.is_duration_of_etcd() => {
            Ok(number::<u64>(text).map_or_else(|_| text.clone(), |nanoseconds| format!("{nanoseconds}ns")))
        }
        (_, Value::Scalar(text)) => Ok(text.clone()),
        (Kind::Urls | Kind::List | Kind::Pairs(_), Value::List(items)) => {
            joined(items.iter().map(|item| word(&item.value).map(str::to_owned)).collect())
        }
        (Kind::Pairs(_), Value::Map(entries)) => joined(
            entries.iter().map(|(name, node)| Some(format!("{name}={}", word(&node.value)?))).collect(),
        ),
        _ => Err("must be a single value"),
    }
}

fn word(value: &Value) -> Option<&str> {
    if let Value::Scalar(text) = value { Some(text) } else { None }
}

/// The path of the key that sets a flag.
fn path_of(flag: &str) -> Vec<&str> {
    let inside = |section: &Section| {
        let (key, _) = section.keys.iter().find(|(_, known)| *known == flag)?;
        Some(section.path.iter().copied().chain([*key]).collect())
    };
    SECTIONS.iter().find_map(inside).unwrap_or_else(|| vec![flag])
}

/// A file that sets one flag.
#[cfg(test)]
pub(super) fn with_setting(flag: &str, value: &str) -> String {
    path_of(flag).iter().rfold(format!("{value:?}"), |inner, key| format!("{{{key}: {inner}}}"))
}

#[cfg(test)]
mod tests;
