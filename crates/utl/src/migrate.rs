//! `migrate`: changes the storage version of an etcd data directory.
//!
//! The versions differ in one record, `storageVersion` in the bucket `meta`: it is missing in 3.5, and holds
//! the version in 3.6 and 3.7. So a migration rewrites the file with that record changed, and logs each
//! intermediate version as etcdutl does.
//!
//! Unlike etcdutl, this does not check the log. etcd 3.5 may reject data of 3.6 if the last snapshot is older
//! than the downgrade of the cluster version. As etcd's documentation says, run `etcdctl downgrade enable` on
//! the running cluster first.
//!
//! etcd-rs has a storage format of its own, which a newer version upgrades at start. For such a directory the
//! command fails, so that no script assumes that etcd could start on it.

use std::cmp::Ordering;
use std::fs::File;
use std::path::Path;
use std::time::Duration;

use boltdb::Reader;
use ctl::command::{Command, Invocation};
use ctl::failure::{Failure, Result};
use ctl::flags::Flag;
use ctl::go::quote;

use super::data_dir::DataDir;
use super::database::{self, Access};
use super::rewrite::{self, Change};
use super::{log, required};

pub(crate) static COMMAND: Command = Command {
    name: "migrate",
    usage: "",
    short: "Migrates the data directory of a stopped etcd to another storage version",
    long: "The version can be newer or older. Data of etcd-rs needs no migration; the server migrates it when it starts.",
    flags: &[
        Flag::string("data-dir", "", "data directory of the member (required)"),
        Flag::bool(
            "force",
            "set the version even if the data cannot be migrated; etcd may then be unable to read it",
        ),
        Flag::string("target-version", "", "storage version to migrate to, as X.Y (required)"),
    ],
    action: ctl::run!(run),
};

const META: &[u8] = b"meta";
const STORAGE_VERSION: &[u8] = b"storageVersion";

/// A storage version of etcd: major and minor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Version(u64, u64);

/// The oldest supported version. Only newer ones store their version in a record.
const OLDEST: Version = Version(3, 5);
const NEWEST: Version = Version(3, 7);

impl std::fmt::Display for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}.0", self.0, self.1)
    }
}

impl Version {
    /// Parses `X.Y`.
    fn parse(text: &str) -> Result<Self> {
        if text.matches('.').count() != 1 {
            let text = quote(text.as_bytes());
            return Err(Failure::bad_args(format!(
                "wrong target version format, expected \"X.Y\", got {text}"
            )));
        }
        let wrong = |why: String| Failure::bad_args(format!("failed to parse target version: {why}"));
        let mut numbers = text.split('.').map(|part| {
            if part.len() > 1 && part.starts_with('0') {
                return Err(wrong(format!("{text} is not in dotted-tri format")));
            }
            ctl::go::parse_uint(part, 10).map_err(|error| wrong(error.to_string()))
        });
        let version = match (numbers.next(), numbers.next()) {
            (Some(major), Some(minor)) => Self(major?, minor?),
            _ => return Err(wrong(format!("{text} is not in dotted-tri format"))),
        };
        if version < OLDEST {
            let Self(major, minor) = version;
            return Err(Failure::bad_args(format!(
                "target version \"{major}.{minor}\" not supported. Minimal \"3.5\""
            )));
        }
        Ok(version)
    }

    /// The log field for this version, in etcdutl's format `X.Y`.
    fn field(self) -> (&'static str, log::Value) {
        ("storage-version", format!("{}.{}", self.0, self.1).as_str().into())
    }

    /// The value of the version record; `None` for 3.5, which has no record.
    fn record(self) -> Option<String> {
        (self > OLDEST).then(|| self.to_string())
    }
}

async fn run(invocation: Invocation) -> Result {
    required::flags(&invocation, &["data-dir", "target-version"])?;
    let (_, parsed) = invocation.session()?;
    let target = Version::parse(parsed.get("target-version").unwrap_or_default())?;
    let data_dir = parsed.get("data-dir").unwrap_or_default();
    migrate(Path::new(data_dir), target, parsed.on("force"), database::lock_timeout(&parsed)).await
}

async fn migrate(data_dir: &Path, target: Version, force: bool, lock_timeout: Option<Duration>) -> Result {
    let file = match DataDir::find(data_dir)? {
        DataDir::Etcd(file) => file,
        DataDir::Own(_) => {
            return Err(Failure::error(format!(
                "{} is a data directory of etcd-rs, which needs no migration: a newer etcd-rs upgrades it when it \
                 starts. To migrate to etcd, save a snapshot",
                data_dir.display()
            )));
        }
    };
    let reader = database::open(&file, Access::Replace, lock_timeout).await?;
    let current = detect(&reader)?;
    match steps(current, target) {
        Ok(steps) if steps.is_empty() => {
            log::info("migrate", "storage version up-to-date", &[target.field()]);
            Ok(())
        }
        Ok(steps) => write(&file, &reader, target)
            .map(|()| steps.iter().for_each(|step| log_step(*step)))
            .map_err(Failure::error),
        Err(error) if force => {
            log::info(
                "migrate",
                "normal migrate failed, trying with force",
                &[("error", error.as_str().into())],
            );
            write(&file, &reader, target).map_err(Failure::error)?;
            match target.record() {
                Some(_) => log::warn("migrate", "forcefully set storage version", &[target.field()]),
                None => log::warn("migrate", "forcefully cleared storage version", &[]),
            }
            Ok(())
        }
        Err(error) => Err(Failure::error(error)),
    }
}

fn log_step(version: Version) {
    let version = version.to_string().as_str().into();
    log::info("migrate", "updated storage version", &[("new-storage-version", version)]);
}

fn write(file: &Path, reader: &Reader<File>, target: Version) -> boltdb::Result<()> {
    let record = target.record();
    let value = record.as_deref().map(str::as_bytes);
    rewrite::rewrite(file, reader, Some(&Change { bucket: META, key: STORAGE_VERSION, value }))?;
    Ok(())
}

/// The intermediate versions up to and including the target.
fn steps(current: Version, target: Version) -> Result<Vec<Version>, String> {
    for version in [current, target] {
        if version.0 != NEWEST.0 || !(OLDEST..=NEWEST).contains(&version) {
            return Err(format!("cannot create migration plan: version \"{version}\" is not supported"));
        }
    }
    let major = target.0;
    Ok(match current.cmp(&target) {
        Ordering::Less => (current.1 + 1..=target.1).map(|minor| Version(major, minor)).collect(),
        Ordering::Equal => Vec::new(),
        Ordering::Greater => (target.1..current.1).rev().map(|minor| Version(major, minor)).collect(),
    })
}

/// Detects the storage version of a file. A file without a version record is of 3.5 if it has the records
/// that 3.5 introduced.
fn detect(reader: &Reader<File>) -> Result<Version> {
    let meta = reader.bucket(META).map_err(Failure::error)?;
    let meta = meta.ok_or_else(|| Failure::error(boltdb::Error::Invalid))?;
    let value = |key: &[u8]| meta.get(key).map_err(Failure::error);
    if let Some(record) = value(STORAGE_VERSION)? {
        let text = String::from_utf8_lossy(&record).into_owned();
        let mut numbers = text.split('.').map(str::parse);
        return match (numbers.next(), numbers.next()) {
            (Some(Ok(major)), Some(Ok(minor))) => Ok(Version(major, minor)),
            _ => Err(Failure::error(format!("invalid storage version {}", quote(&record)))),
        };
    }
    if value(b"confState")?.is_none() {
        return Err(Failure::error("missing confstate information"));
    }
    match value(b"term")? {
        Some(term) if term.iter().any(|byte| *byte != 0) => Ok(OLDEST),
        _ => Err(Failure::error("missing term information")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_migration_passes_every_intermediate_version() {
        let names = |from, to| -> Result<Vec<String>, String> {
            Ok(steps(Version(3, from), Version(3, to))?.iter().map(ToString::to_string).collect())
        };
        assert_eq!(names(5, 7).unwrap(), ["3.6.0", "3.7.0"]);
        assert_eq!(names(7, 5).unwrap(), ["3.6.0", "3.5.0"]);
        assert_eq!(names(6, 6).unwrap(), [""; 0]);
        let unknown = "cannot create migration plan: version \"3.8.0\" is not supported";
        assert_eq!(names(7, 8).unwrap_err(), unknown);
    }
}
