//! What etcd stores: alarms, users, v2 keys, and the keys of clients that a pause harms.
//!
//! This reads the database while etcd writes it. A page may be reused meanwhile, so a failed read is repeated.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use api::etcdserverpb::{AlarmMember, AlarmType};
use api::mvccpb::KeyValue;
use boltdb::Reader;
use config::Config;
use datadir::takeover::{EtcdFacts, Obstacle};
use prost::Message as _;
use server::takeover::EtcdRelease;

use super::Severity::{Advice, Manual, Problem, Unchecked};
use super::cluster::MemberMetrics;
use super::{OTHER_WAYS, Report};

/// How many records the check reads. The clients that it looks for write all the time, so the first records show
/// their keys.
const RECORDS_READ: usize = 50_000;

#[derive(Debug, Default)]
struct Contents {
    facts: EtcdFacts,
    is_full: bool,
    has_patroni: bool,
    has_kubernetes: bool,
}

pub(super) fn examine(config: &Config, metrics: Option<&MemberMetrics>, report: &mut Report) {
    let database = config.data_dir.join("member/snap/db");
    if !database.exists() {
        return report.add(
            Manual,
            "data",
            format!("this host does not see {}", database.display()),
            OTHER_WAYS,
        );
    }
    let parts = ["member", "member/snap", "member/wal"].map(Path::new);
    if let Some(part) = parts.into_iter().find(|part| is_elsewhere(&config.data_dir, part)) {
        let text = format!(
            "{} is a link or a mount point, so the data would leave its disk",
            config.data_dir.join(part).display()
        );
        report.add(Problem, "data", text, "Name that disk in --data-dir or --wal-dir instead.");
    }
    let release = metrics.and_then(|metrics| metrics.release);
    let read = || read(config, release.is_none_or(EtcdRelease::has_v2_store));
    let contents = read().or_else(|_| read()).or_else(|_| read()).unwrap_or_else(|error| {
        report.add(
            Unchecked,
            "data",
            format!("alarms and clients, because the database cannot be read now: {error}"),
            "",
        );
        Contents::default()
    });
    for Obstacle { check, cause, remedy } in contents.facts.obstacles() {
        report.add(Problem, check, cause, remedy);
    }
    let has_open_member_list = release.is_none_or(EtcdRelease::lists_members_without_token);
    for Obstacle { check, cause, remedy } in contents.facts.risks(has_open_member_list, config.enable_v2) {
        report.add(Advice, check, cause, remedy);
        report.member.risks.push(cause.to_owned());
    }
    if contents.is_full {
        let action = "etcd-rs keeps the alarm until a tenth of the quota is free.";
        report.add(Advice, "alarms", "the alarm NOSPACE is raised", action);
    }
    let v2_root = metrics.map_or("", |metrics| &metrics.v2_root);
    if report.member.has_v2_keys && !contents.facts.has_auth {
        let action = "They stay available, and also show under __etcd_v2/ in the v3 API.";
        report.add(Advice, "v2", "the store has keys of the v2 API", action);
    }
    if contents.has_patroni || v2_root.contains("\"/service\"") {
        let action = "Run `patronictl pause` before the switch and `patronictl resume` after it, or enable failsafe_mode.";
        report.add(
            Advice,
            "clients",
            "Patroni uses this cluster, and may demote its primary during the pause",
            action,
        );
    }
    if contents.has_kubernetes {
        let action =
            "Running pods are unaffected. After a long pause, controllers lose their leases and restart.";
        report.add(Advice, "clients", "the Kubernetes API is down during the pause", action);
    }
    if let Some(minor) =
        metrics.map(|metrics| metrics.minor).filter(|minor| contents.facts.has_auth && *minor < 7)
    {
        let text = format!("etcd-rs checks permissions as etcd 3.7 does, which is stricter than 3.{minor}");
        report.add(Advice, "auth", text, "Test old clients first.");
    }
}

/// A takeover exchanges `member` with a new directory beside it.
fn is_elsewhere(data_dir: &Path, part: &Path) -> bool {
    let (Ok(parent), Ok(part)) = (fs::metadata(data_dir), fs::symlink_metadata(data_dir.join(part))) else {
        return false;
    };
    part.is_symlink() || part.dev() != parent.dev()
}

fn read(config: &Config, with_v2: bool) -> datadir::Result<Contents> {
    let facts = EtcdFacts::peek(&config.data_dir, config.wal_dir.as_deref(), with_v2)?;
    let mut contents = Contents { facts, ..Contents::default() };
    let reader = Reader::open(config.data_dir.join("member/snap/db"))?;
    if let Some(bucket) = reader.bucket(b"alarm")? {
        let mut cursor = bucket.cursor();
        while let Some(record) = cursor.next_record()? {
            contents.is_full |=
                AlarmMember::decode(record.key).is_ok_and(|member| member.alarm() == AlarmType::Nospace);
        }
    }
    let Some(bucket) = reader.bucket(b"key")? else { return Ok(contents) };
    let mut cursor = bucket.cursor();
    for _ in 0..RECORDS_READ {
        let Ok(Some(record)) = cursor.next_record() else { break };
        let KeyValue { key, value, .. } = KeyValue::decode(record.value).unwrap_or_default();
        contents.has_kubernetes |= key.starts_with(b"/registry/");
        contents.facts.has_left_v2_keys |= key.starts_with(b"__etcd_v2/");
        contents.has_patroni |= value.starts_with(b"{\"conn_url\":");
    }
    Ok(contents)
}
