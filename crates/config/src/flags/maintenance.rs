//! Flags for background work: compaction, the quota, and comparing the data of members.

use std::time::Duration;

use super::table::{Flag, Kind, flag, flags};
use super::value::{boolean, duration, go_duration, number, put, text, unless_zero};
use crate::QUOTA_BYTES_DEFAULT;

fn retention(value: &str) -> Result<String, String> {
    let value = value.trim();
    if value.parse::<u64>().is_err() && go_duration(value).is_err() {
        return Err("must be a whole number or a duration such as 30m".to_owned());
    }
    text(value)
}

fn quota(value: &str) -> Result<Option<u64>, String> {
    match number::<i64>(value)? {
        0 => Ok(Some(QUOTA_BYTES_DEFAULT)),
        // A negative number means no quota.
        bytes => Ok(u64::try_from(bytes).ok()),
    }
}

fn positive(value: &str) -> Result<Duration, String> {
    match duration(value)? {
        Duration::ZERO => Err("must be greater than 0".to_owned()),
        interval => Ok(interval),
    }
}

pub(super) const FLAGS: &[Flag] = flags! {
    "auto-compaction-mode", Kind::Choice(&["periodic", "revision"]), "periodic", [auto_compaction.mode: text],
        "Whether --auto-compaction-retention is a time or a number of revisions.";
    "auto-compaction-retention", Kind::Text, "0", [auto_compaction.retention: retention],
        "History to keep: a duration such as 30m, or a number of hours or of revisions (0: all history).";
    "compaction-batch-limit", Kind::Number("REVISIONS"), "0",
        [compaction_batch_limit: |v| unless_zero(number(v), 1000)],
        "Maximum number of revisions that a compaction deletes in one batch (0: 1000).";
    "compaction-sleep-interval", Kind::Duration, "0s",
        [compaction_sleep_interval: |v| unless_zero(duration(v), Duration::from_millis(10))],
        "Pause between two batches of a compaction (0: 10ms).";
    "quota-backend-bytes", Kind::Size, "0", [quota_backend_bytes: quota],
        "Size of the data above which writes are rejected with a NOSPACE alarm (0: 2 GiB; negative: no \
         quota).";
    "quota-auto-disarm", Kind::Switch, "true", [quota_auto_disarm: boolean],
        "Disarm a NOSPACE alarm when a tenth of the quota is free again, unless a user raised it (only in etcd-rs).";
    "disk-reserve-bytes", Kind::Size, "67108864", [disk_reserve_bytes: number],
        "Maximum disk space that is kept free for deletes; a small store keeps less, unless the value is \
         above the default. If no quorum of members has its reserve, a NOSPACE alarm is raised (0: no alarm; \
         only in etcd-rs).";
    "corrupt-check-time", Kind::Duration, "0s", [corrupt_check_time: duration],
        "Interval at which the leader compares the data of all members (0: never).";
    "compact-hash-check-time", Kind::Duration, "1m0s", [compact_hash_check_time: positive],
        "Interval at which the leader compares the members' compaction hashes, with --feature-gates=CompactHashCheck=true.";
};
