//! The flag names of etcd 3.5 and 3.6 that begin with `experimental-`. Tools such as kubeadm still use them.
//!
//! Each is another name of a flag or feature gate, on the command line, in the environment and in the
//! configuration file. The help omits them, and the log shows the current name. If both names are given, the
//! current one counts.

use super::features::gates;
use super::table::{self, Flag, Kind, flag};
use crate::Config;

/// A flag whose prefix was removed.
macro_rules! renamed {
    ($name:literal, $kind:expr, $default:literal) => {
        flag(concat!("experimental-", $name), $kind, $default, concat!("--", $name), |config, value| {
            set($name, config, value)
        })
    };
}

/// A flag that was replaced by a feature gate.
macro_rules! gated {
    ($name:literal, $gate:literal, $default:literal) => {
        flag(
            concat!("experimental-", $name),
            Kind::Switch,
            $default,
            concat!("--feature-gates=", $gate, "=true"),
            |config, value| gates(config, &format!("{}={value}", $gate)),
        )
    };
}

fn set(name: &str, config: &mut Config, value: &str) -> Result<(), String> {
    let flag = table::all().find(|flag| flag.name == name).expect("every old name has a current one");
    flag.set(config, value)
}

/// The help of each flag is its current name.
pub(super) const FLAGS: &[Flag] = &[
    renamed!("bootstrap-defrag-threshold-megabytes", Kind::Number("MEGABYTES"), "0"),
    renamed!("compact-hash-check-time", Kind::Duration, "1m0s"),
    renamed!("compaction-batch-limit", Kind::Number("REVISIONS"), "0"),
    renamed!("compaction-sleep-interval", Kind::Duration, "0s"),
    renamed!("corrupt-check-time", Kind::Duration, "0s"),
    renamed!("distributed-tracing-address", Kind::Text, "localhost:4317"),
    renamed!("distributed-tracing-instance-id", Kind::Text, ""),
    renamed!("distributed-tracing-sampling-rate", Kind::Number("PER-MILLION"), "0"),
    renamed!("distributed-tracing-service-name", Kind::Text, "etcd"),
    renamed!("downgrade-check-time", Kind::Duration, "5s"),
    renamed!("enable-distributed-tracing", Kind::Switch, "false"),
    renamed!("memory-mlock", Kind::Switch, "false"),
    renamed!("peer-skip-client-san-verification", Kind::Switch, "false"),
    renamed!("snapshot-catchup-entries", Kind::Number("ENTRIES"), "5000"),
    renamed!("warning-apply-duration", Kind::Duration, "100ms"),
    renamed!("warning-unary-request-duration", Kind::Duration, "300ms"),
    renamed!("watch-progress-notify-interval", Kind::Duration, "0s"),
    gated!("compact-hash-check-enabled", "CompactHashCheck", "false"),
    gated!("enable-lease-checkpoint", "LeaseCheckpoint", "true"),
    gated!("enable-lease-checkpoint-persist", "LeaseCheckpointPersist", "true"),
    gated!("initial-corrupt-check", "InitialCorruptCheck", "false"),
    gated!("stop-grpc-service-on-defrag", "StopGRPCServiceOnDefrag", "false"),
    gated!("txn-mode-write-with-shared-buffer", "TxnModeWriteWithSharedBuffer", "true"),
];

/// Returns the current name of an old flag.
pub(super) fn new_name(name: &str) -> Option<&'static str> {
    FLAGS.iter().find(|flag| flag.name == name).map(|flag| flag.help)
}
