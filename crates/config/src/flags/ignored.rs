//! Flags of etcd that have no effect here. They are accepted so that etcd's command lines work. The help and
//! the log give the reason.

use super::features::why_fixed;
use super::table::{Flag, Kind, flag};
use super::value::{boolean, duration, number, put};
use crate::Config;

fn any_number(_: &mut Config, value: &str) -> Result<(), String> {
    number::<i64>(value).map(drop)
}

fn any_count(_: &mut Config, value: &str) -> Result<(), String> {
    number::<u64>(value).map(drop)
}

fn any_switch(_: &mut Config, value: &str) -> Result<(), String> {
    boolean(value).map(drop)
}

fn any_duration(_: &mut Config, value: &str) -> Result<(), String> {
    duration(value).map(drop)
}

fn any_text(_: &mut Config, _: &str) -> Result<(), String> {
    Ok(())
}

const WALS: &str = "No effect: the log is truncated automatically.";
const SNAPSHOTS: &str = "No effect: a member keeps no snapshot files.";
const BATCHES: &str = "No effect: each batch of log entries is one write to the database.";
const FREELIST: &str = "No effect: the database is not bbolt.";
const DEFRAG: &str = "No effect: disk space is freed in the background.";
const MLOCK: &str = "No effect: memory is not locked.";
const FSYNC: &str = "No effect: writes are always synced before they are acknowledged.";
const REUSE: &str = "No effect: SO_REUSEADDR is always set.";
const STREAMS: &str = "No effect: heartbeats detect broken peer connections.";
const PINGS: &str = "No effect: clients may ping at any rate.";
const V2: &str = "No effect: there is no v2 store.";

/// The stages of the removal of the v2 store, from etcd 3.5 to 3.7.
const V2_STAGES: &[&str] =
    &["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"];

pub(super) const FLAGS: &[Flag] = &[
    flag("max-wals", Kind::Number("FILES"), "5", WALS, any_count),
    flag("max-snapshots", Kind::Number("FILES"), "5", SNAPSHOTS, any_count),
    flag("backend-batch-limit", Kind::Number("OPERATIONS"), "0", BATCHES, any_number),
    flag("backend-batch-interval", Kind::Duration, "0s", BATCHES, any_duration),
    flag("backend-bbolt-freelist-type", Kind::Text, "map", FREELIST, any_text),
    flag("bootstrap-defrag-threshold-megabytes", Kind::Number("MEGABYTES"), "0", DEFRAG, any_count),
    flag("memory-mlock", Kind::Switch, "false", MLOCK, any_switch),
    flag("unsafe-no-fsync", Kind::Switch, "false", FSYNC, any_switch),
    flag("socket-reuse-address", Kind::Switch, "false", REUSE, any_switch),
    flag("raft-read-timeout", Kind::Duration, "5s", STREAMS, any_duration),
    flag("raft-write-timeout", Kind::Duration, "5s", STREAMS, any_duration),
    flag("grpc-keepalive-min-time", Kind::Duration, "5s", PINGS, |c, v| {
        put(&mut c.grpc_keepalive_min_time, v, duration)
    }),
    flag("v2-deprecation", Kind::Choice(V2_STAGES), "", V2, any_text),
    flag("discovery-fallback", Kind::Choice(&["exit", "proxy"]), "exit", V2, |_, v| match v {
        "proxy" => {
            Err("v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"".into())
        }
        _ => Ok(()),
    }),
];

/// Returns why a flag or feature gate has no effect, if that is the case.
pub(super) fn reason(name: &str) -> Option<&'static str> {
    FLAGS.iter().find(|flag| flag.name == name).map(|flag| flag.help).or_else(|| why_fixed(name))
}
